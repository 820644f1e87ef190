//! Window functions.

use sqlparser::ast::{self, WindowFrameBound, WindowFrameUnits, WindowSpec, WindowType};

use super::names::object_name;
use super::{Binder, Clause, Scope, ident};
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::{Expr, Kind, Slot};
use meridian_sql_ir::plan::{Bound, Exclude, Frame, FrameUnit, SortKey, WindowCall, WindowFunction};
use crate::syntax::adapt::EXCLUDE;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

impl Binder<'_> {
    /// A call with OVER.
    pub(crate) fn window_call(
        &mut self,
        function: &ast::Function,
        over: &WindowType,
        scope: &Scope,
        clause: &mut Clause,
    ) -> SqlResult<Expr> {
        let (_, name) = object_name(&function.name);
        if clause.windows.is_none() {
            let what = format!("window functions are not allowed in {}", clause.name);
            return Err(SqlError::new(state::WINDOWING_ERROR, what));
        }
        let spec = match over {
            WindowType::WindowSpec(spec) => spec.clone(),
            WindowType::NamedWindow(name) => self
                .named_window(&ident(name))
                .map_err(|error| error.at(self.position(name.span)))?,
        };
        let (exclude, base) = excluded(spec.window_name.as_ref());
        let spec = match &base {
            Some(base) => {
                let base = self.named_window(base)?;
                WindowSpec {
                    window_name: None,
                    partition_by: base.partition_by,
                    order_by: if spec.order_by.is_empty() {
                        base.order_by
                    } else {
                        spec.order_by
                    },
                    window_frame: spec.window_frame,
                }
            }
            None => spec,
        };
        let call = self.bound_call(function, scope, clause)?;
        if call.is_distinct {
            return Err(SqlError::new(
                state::FEATURE_NOT_SUPPORTED,
                "DISTINCT is not implemented for window functions",
            ));
        }
        let mut partition = Vec::new();
        for part in &spec.partition_by {
            let part = self.expr(part, scope, clause)?;
            partition.push(self.settled(part)?);
        }
        let mut order = self.sort_keys(&spec.order_by, scope, clause)?;
        let (function, args, ty) = self.window_function(&name, call.args)?;
        let mut frame = self.frame(&spec, &mut order, scope, clause)?;
        frame.exclude = exclude;
        let known = clause.windows.get_or_insert_default();
        known.push(WindowCall {
            function,
            args,
            filter: call.filter,
            partition,
            order,
            frame,
        });
        Ok(Expr {
            kind: Kind::Slot(Slot::Window, known.len() - 1),
            ty,
        })
    }

    fn named_window(&self, name: &str) -> SqlResult<WindowSpec> {
        let found = self.windows.iter().find(|(known, _)| known == name);
        found.map(|(_, spec)| spec.clone()).ok_or_else(|| {
            SqlError::new(
                state::UNDEFINED_OBJECT,
                format!("window \"{name}\" does not exist"),
            )
        })
    }

    fn window_function(
        &mut self,
        name: &str,
        args: Vec<Expr>,
    ) -> SqlResult<(WindowFunction, Vec<Expr>, Type)> {
        let int8: Type = Oid::INT8.into();
        let float8: Type = Oid::FLOAT8.into();
        let function = match (name, args.len()) {
            ("row_number", 0) => return Ok((WindowFunction::RowNumber, args, int8)),
            ("rank", 0) => return Ok((WindowFunction::Rank, args, int8)),
            ("dense_rank", 0) => return Ok((WindowFunction::DenseRank, args, int8)),
            ("percent_rank", 0) => return Ok((WindowFunction::PercentRank, args, float8)),
            ("cume_dist", 0) => return Ok((WindowFunction::CumeDist, args, float8)),
            ("ntile", 1) => {
                let args = args
                    .into_iter()
                    .map(|arg| self.coerce(arg, Oid::INT4.into(), CastContext::Implicit));
                return Ok((
                    WindowFunction::Ntile,
                    args.collect::<SqlResult<_>>()?,
                    Oid::INT4.into(),
                ));
            }
            ("lag", 1..=3) => WindowFunction::Lag,
            ("lead", 1..=3) => WindowFunction::Lead,
            ("first_value", 1) => WindowFunction::FirstValue,
            ("last_value", 1) => WindowFunction::LastValue,
            ("nth_value", 2) => WindowFunction::NthValue,
            _ => {
                let (aggregate, args, ty) = self.find_aggregate(name, args)?;
                return Ok((WindowFunction::Aggregate(aggregate), args, ty.into()));
            }
        };
        let mut args = args.into_iter();
        let value = args.next().unwrap_or_else(|| Expr::null(Oid::TEXT));
        let mut value = self.settled(value)?;
        let offset = args.next();
        let mut default = args.next();
        // The default has the type of the value, or a wider one.
        if let Some(given) = default.take() {
            let (mut both, _) = self.unify(vec![value, given], name)?;
            default = both.pop();
            value = both.pop().unwrap_or_else(|| Expr::null(Oid::TEXT));
        }
        let ty = value.ty;
        let mut bound = vec![value];
        if let Some(offset) = offset {
            bound.push(self.coerce(offset, Oid::INT4.into(), CastContext::Implicit)?);
        }
        bound.extend(default);
        Ok((function, bound, ty))
    }

    fn frame(
        &mut self,
        spec: &WindowSpec,
        order: &mut [SortKey],
        scope: &Scope,
        clause: &mut Clause,
    ) -> SqlResult<Frame> {
        let Some(frame) = &spec.window_frame else {
            // Without ORDER BY all rows are equal, so both mean the whole partition.
            let end = if order.is_empty() {
                Bound::End
            } else {
                Bound::Current
            };
            return Ok(Frame {
                unit: FrameUnit::Range,
                start: Bound::Start,
                end,
                exclude: None,
            });
        };
        let unit = match frame.units {
            WindowFrameUnits::Rows => FrameUnit::Rows,
            WindowFrameUnits::Range => FrameUnit::Range,
            WindowFrameUnits::Groups => FrameUnit::Groups,
        };
        let distance = match order {
            [key] if unit == FrameUnit::Range => self.distance(key, frame)?,
            _ => None,
        };
        let mut bound = |bound: &WindowFrameBound| {
            let mut offset = |offset: &ast::Expr| {
                let offset = self.expr(offset, scope, clause)?;
                match (unit, distance) {
                    (FrameUnit::Range, Some(ty)) => self.coerce(offset, ty.into(), CastContext::Implicit),
                    (FrameUnit::Range, None) => self.settled(offset),
                    _ => self.coerce(offset, Oid::INT8.into(), CastContext::Implicit),
                }
            };
            Ok::<_, SqlError>(match bound {
                WindowFrameBound::CurrentRow => Bound::Current,
                WindowFrameBound::Preceding(None) => Bound::Start,
                WindowFrameBound::Following(None) => Bound::End,
                WindowFrameBound::Preceding(Some(expr)) => Bound::Preceding(offset(expr)?),
                WindowFrameBound::Following(Some(expr)) => Bound::Following(offset(expr)?),
            })
        };
        let start = bound(&frame.start_bound)?;
        let end = match &frame.end_bound {
            Some(end) => bound(end)?,
            None => Bound::Current,
        };
        if matches!(start, Bound::End) || matches!(end, Bound::Start) {
            return Err(SqlError::new(
                state::WINDOWING_ERROR,
                "the frame ends before it starts",
            ));
        }
        Ok(Frame {
            unit,
            start,
            end,
            exclude: None,
        })
    }
}

impl Binder<'_> {
    /// The type of distances between values that are sorted by, if the frame has any. The key gets
    /// the type from which they can be subtracted.
    fn distance(&mut self, key: &mut SortKey, frame: &ast::WindowFrame) -> SqlResult<Option<Oid>> {
        let has_offset = |bound: &WindowFrameBound| {
            matches!(
                bound,
                WindowFrameBound::Preceding(Some(_)) | WindowFrameBound::Following(Some(_))
            )
        };
        if !has_offset(&frame.start_bound) && !frame.end_bound.as_ref().is_some_and(has_offset) {
            return Ok(None);
        }
        let (ty, distance) = match key.expr.ty.oid {
            Oid::INT2 | Oid::INT4 | Oid::INT8 => (Oid::INT8, Oid::INT8),
            Oid::FLOAT4 | Oid::FLOAT8 => (Oid::FLOAT8, Oid::FLOAT8),
            Oid::NUMERIC => (Oid::NUMERIC, Oid::NUMERIC),
            Oid::DATE => (Oid::TIMESTAMP, Oid::INTERVAL),
            ty @ (Oid::TIME | Oid::TIMETZ | Oid::TIMESTAMP | Oid::TIMESTAMPTZ | Oid::INTERVAL) => {
                (ty, Oid::INTERVAL)
            }
            ty => {
                let what = format!(
                    "RANGE with offset PRECEDING/FOLLOWING is not supported for column type {}",
                    self.type_name(ty)
                );
                return Err(SqlError::new(state::FEATURE_NOT_SUPPORTED, what));
            }
        };
        let old = std::mem::replace(&mut key.expr, Expr::null(ty));
        key.expr = self.coerce(old, ty.into(), CastContext::Implicit)?;
        Ok(Some(distance))
    }
}

/// What the frame of a window leaves out, and the window that it extends. The parser gets both as
/// one name.
fn excluded(name: Option<&ast::Ident>) -> (Option<Exclude>, Option<String>) {
    let name = name.map(ident);
    let Some(text) = name.as_deref().and_then(|name| name.strip_prefix(EXCLUDE)) else {
        return (None, name);
    };
    let all = [
        ("CURRENT ROW", Exclude::Current),
        ("GROUP", Exclude::Group),
        ("TIES", Exclude::Ties),
    ];
    let found = all.into_iter().find_map(|(shown, exclude)| {
        let base = text.strip_prefix(shown)?.strip_prefix(' ');
        Some((Some(exclude), base.map(str::to_owned)))
    });
    found.unwrap_or((None, None))
}

/// A number for an offset, refused if it is NULL or negative.
pub(crate) fn check_offset(value: &Datum, what: &str) -> SqlResult<i64> {
    match value.as_int() {
        Some(value) if value >= 0 => Ok(value),
        Some(_) => {
            let what = format!("frame {what} offset must not be negative");
            Err(SqlError::new(state::INVALID_PRECEDING_OR_FOLLOWING_SIZE, what))
        }
        None => Err(SqlError::new(
            state::NULL_VALUE_NOT_ALLOWED,
            format!("frame {what} offset must not be null"),
        )),
    }
}
