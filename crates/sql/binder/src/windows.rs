//! Calls with OVER, window definitions and frames.

use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::function::Implementation;
use meridian_sql_ir::logical::{Bound, Frame, FrameUnit, SortKey, WindowCall, free_columns};
use meridian_sql_parser::ast::{self, FrameBound, Location, NamedWindow};
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use crate::calls::{Clauses, Resolved};

use crate::{Binder, Clause};

/// A window with all that it inherits.
struct Window {
    partition: Vec<Expr>,
    order: Vec<SortKey>,
    frame: Frame,
}

impl Binder<'_> {
    pub(crate) fn window_call(
        &mut self,
        call: Resolved,
        clauses: Clauses<'_>,
        over: &ast::Over,
        location: Location,
    ) -> SqlResult<Expr> {
        if !self.is_lenient() {
            check_clauses(&call, &clauses)?;
        }
        // Checked early, because the definition of a window could name that window.
        if !self.level.clause.allows_windows() {
            return Err(invalid(format!(
                "window functions are not allowed in {}",
                self.level.clause.name()
            )));
        }
        let Window {
            partition,
            order,
            frame,
        } = self.with_named_windows(|binder, named| match over {
            ast::Over::Window(window) => binder.window(window, named),
            ast::Over::Named(name) => {
                let (window, earlier) =
                    find(&name.value, named).map_err(|error| binder.at(error, name.location))?;
                binder.window(window, earlier)
            }
        })?;
        let properties = self.common_properties(&call.args);
        self.require_agreement(properties.collation)?;
        let window = WindowCall {
            function: call.function,
            args: call.args,
            filter: clauses.filter,
            partition,
            order,
            frame,
        };
        let result = self.add_window(window, call.ty, location)?;
        Ok(self.describe_result(result, properties))
    }

    /// Checks the WINDOW clause, including the windows that no call uses.
    pub(crate) fn check_named_windows(&mut self) -> SqlResult<()> {
        if self.is_lenient() {
            return Ok(());
        }
        self.with_named_windows(|binder, named| {
            for (index, NamedWindow { name, window }) in named.iter().enumerate() {
                let (earlier, _) = named.split_at(index);
                if earlier.iter().any(|other| other.name == *name) {
                    return Err(binder.at(
                        invalid(format!("window \"{}\" is already defined", name.value)),
                        window.location,
                    ));
                }
                let window = binder.window(window, earlier)?;
                let order = window.order.into_iter().map(|key| key.expr);
                binder.level.window_keys.extend(order.chain(window.partition));
            }
            Ok(())
        })
    }

    fn with_named_windows<T>(&mut self, work: impl FnOnce(&mut Self, &[NamedWindow]) -> T) -> T {
        let named = std::mem::take(&mut self.level.named_windows);
        let result = self.in_clause(Clause::WindowDefinition, |binder| work(binder, &named));
        self.level.named_windows = named;
        result
    }

    /// `named`: the windows that it can extend.
    fn window(&mut self, written: &ast::Window, named: &[NamedWindow]) -> SqlResult<Window> {
        let ast::Window {
            base,
            partition_by,
            order_by,
            frame,
            location,
        } = written;
        let bound = self.nested(|binder| {
            let (mut partition, mut order) = (Vec::new(), Vec::new());
            if let Some(name) = base {
                let (definition, earlier) = find(&name.value, named)?;
                let base = binder.window(definition, earlier)?;
                if !binder.is_lenient() {
                    check_extension(
                        written,
                        &name.value,
                        !base.order.is_empty(),
                        definition.frame.is_some(),
                    )?;
                }
                (partition, order) = (base.partition, base.order);
            }
            if !order_by.is_empty() {
                order = binder.sort_keys(order_by)?;
            }
            for key in partition_by {
                let value = binder.expr(key)?;
                let value = binder.settled(value)?;
                binder
                    .require_equality(value.ty)
                    .map_err(|error| binder.at(error, key.start()))?;
                partition.push(binder.equality_key(value)?);
            }
            let frame = binder.frame(frame.as_ref(), &order)?;
            Ok(Window {
                partition,
                order,
                frame,
            })
        });
        bound.map_err(|error| self.at(error, *location))
    }

    fn frame(&mut self, frame: Option<&ast::Frame>, order: &[SortKey]) -> SqlResult<Frame> {
        let Some(ast::Frame {
            units,
            start,
            end,
            exclusion,
        }) = frame
        else {
            // Without ORDER BY all rows are peers, so both mean the whole partition.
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
        let unit = *units;
        if unit == FrameUnit::Groups && order.is_empty() && !self.is_lenient() {
            return Err(invalid("GROUPS mode requires an ORDER BY clause"));
        }
        Ok(Frame {
            unit,
            start: self.frame_bound(start, unit, order)?,
            end: self.frame_bound(end.as_ref().unwrap_or(&FrameBound::CurrentRow), unit, order)?,
            exclude: *exclusion,
        })
    }

    fn frame_bound(&mut self, bound: &FrameBound, unit: FrameUnit, order: &[SortKey]) -> SqlResult<Bound> {
        Ok(match bound {
            FrameBound::UnboundedPreceding => Bound::Start,
            FrameBound::Preceding(offset) => Bound::Preceding(self.frame_offset(offset, unit, order)?),
            FrameBound::CurrentRow => Bound::Current,
            FrameBound::Following(offset) => Bound::Following(self.frame_offset(offset, unit, order)?),
            FrameBound::UnboundedFollowing => Bound::End,
        })
    }

    fn frame_offset(&mut self, written: &ast::Expr, unit: FrameUnit, order: &[SortKey]) -> SqlResult<Expr> {
        let (clause, key) = match (unit, order) {
            (FrameUnit::Rows, _) => ("window ROWS", None),
            (FrameUnit::Groups, _) => ("window GROUPS", None),
            (FrameUnit::Range, [key]) => ("window RANGE", Some(key.expr.ty.oid)),
            (FrameUnit::Range, _) => {
                return Err(invalid(
                    "RANGE with offset PRECEDING/FOLLOWING requires exactly one ORDER BY column",
                ));
            }
        };
        let construct = clause.trim_start_matches("window ");
        let offset = self.in_clause(Clause::Plain(clause), |binder| binder.expr(written))?;
        let offset = match key {
            Some(key) => self.range_offset(offset, key),
            None => self.argument_of(offset, Oid::INT8, construct),
        };
        let offset = offset.map_err(|error| self.at(error, written.start()))?;
        if free_columns(&offset).into_iter().any(|id| self.is_local(id)) {
            let message = format!("argument of {construct} must not contain variables");
            return Err(self.error_at(state::INVALID_COLUMN_REFERENCE, message, written.start()));
        }
        Ok(offset)
    }

    /// Converts an offset to the type of the distances between values of the sort key.
    fn range_offset(&mut self, offset: Expr, key: Oid) -> SqlResult<Expr> {
        let unsupported = |types: String| {
            let message =
                format!("RANGE with offset PRECEDING/FOLLOWING is not supported for column type {types}");
            SqlError::no_feature(message)
        };
        let distance = match key {
            Oid::INT2 | Oid::INT4 | Oid::INT8 => Oid::INT8,
            Oid::FLOAT4 | Oid::FLOAT8 => Oid::FLOAT8,
            Oid::NUMERIC => Oid::NUMERIC,
            Oid::DATE | Oid::TIME | Oid::TIMETZ | Oid::TIMESTAMP | Oid::TIMESTAMPTZ | Oid::INTERVAL => {
                Oid::INTERVAL
            }
            _ => return Err(unsupported(self.type_name(key))),
        };
        if !self.is_implicit(offset.ty.oid, distance) {
            let types = format!(
                "{} and offset type {}",
                self.type_name(key),
                self.type_name(offset.ty.oid)
            );
            return Err(unsupported(types).hint(format!("Cast the offset to {}.", self.type_name(distance))));
        }
        let offset = match (offset.ty.oid, distance) {
            (Oid::UNKNOWN, Oid::INT8) => self.implicitly(offset, key)?,
            _ => offset,
        };
        self.implicitly(offset, distance)
    }
}

/// The window with this name, and those defined before it.
fn find<'w>(name: &str, named: &'w [NamedWindow]) -> SqlResult<(&'w ast::Window, &'w [NamedWindow])> {
    let found = named
        .iter()
        .enumerate()
        .find(|(_, known)| known.name.value == name);
    let (index, found) = found.ok_or_else(|| SqlError::undefined_object("window", name))?;
    Ok((&found.window, named.split_at(index).0))
}

/// A window can only add to the one that it extends.
fn check_extension(
    window: &ast::Window,
    base: &str,
    base_has_order: bool,
    base_has_frame: bool,
) -> SqlResult<()> {
    if !window.partition_by.is_empty() {
        Err(invalid(format!(
            "cannot override PARTITION BY clause of window \"{base}\""
        )))
    } else if base_has_order && !window.order_by.is_empty() {
        Err(invalid(format!(
            "cannot override ORDER BY clause of window \"{base}\""
        )))
    } else if base_has_frame {
        Err(invalid(format!(
            "cannot copy window \"{base}\" because it has a frame clause"
        )))
    } else {
        Ok(())
    }
}

fn check_clauses(call: &Resolved, clauses: &Clauses<'_>) -> SqlResult<()> {
    let message = if clauses.within_group {
        return Err(SqlError::wrong_object(format!(
            "window function {} cannot have WITHIN GROUP",
            call.function.name
        )));
    } else if clauses.distinct {
        "DISTINCT is not implemented for window functions"
    } else if !clauses.order_by.is_empty() {
        "aggregate ORDER BY is not implemented for window functions"
    } else if clauses.filter.is_some() && matches!(call.function.implementation, Implementation::Window(_)) {
        "FILTER is not implemented for non-aggregate window functions"
    } else {
        return Ok(());
    };
    Err(SqlError::no_feature(message))
}

fn invalid(message: impl Into<String>) -> SqlError {
    SqlError::new(state::WINDOWING_ERROR, message)
}
