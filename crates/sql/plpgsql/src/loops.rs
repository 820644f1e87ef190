//! FOR and FOREACH.

use std::sync::Arc;

use futures::TryStreamExt;
use meridian_sql_ir::expr::Row;
use meridian_sql_parser::ast::Direction;
use meridian_sql_parser::plpgsql::{Instruction, Iteration, Op, Slot, Source, Sql, Target};
use meridian_sql_types::value::Array;
use meridian_sql_types::variables::{Fields, Shape};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

use super::locals::Locals;
use super::spi::{LoopSource, Reader, Spi};

/// The errors for a first value, a last one and a step that are NULL.
pub(super) const NULL_BOUNDS: [&str; 3] = [
    "lower bound of FOR loop cannot be null",
    "upper bound of FOR loop cannot be null",
    "BY value of FOR loop cannot be null",
];

/// A loop that is running.
pub(super) struct Loop {
    items: Items,
    /// Whether its body has run.
    is_found: bool,
}

enum Items {
    Integers {
        next: i64,
        last: i64,
        /// Negative with REVERSE.
        step: i64,
    },
    Rows {
        batch: std::vec::IntoIter<Row>,
        rest: LoopSource,
        columns: Fields,
    },
    Cursor {
        name: String,
        /// Its variable, if that was NULL before.
        unnamed: Option<Slot>,
    },
    Elements {
        array: Arc<Array>,
        /// The position of the next value.
        next: usize,
        /// The dimensions of each item, and its type.
        slice: usize,
        ty: Type,
    },
}

impl Loop {
    /// `start`: the address of its [`Op::Next`].
    pub(super) async fn begin(
        locals: &mut Locals<'_, impl Spi>,
        iteration: &Iteration,
        start: usize,
    ) -> SqlResult<Self> {
        let items = match iteration {
            Iteration::Integers {
                first,
                last,
                step,
                is_reverse,
            } => {
                let next = locals.integer(*first, NULL_BOUNDS[0]).await?;
                let last = locals.integer(*last, NULL_BOUNDS[1]).await?;
                let step = match step {
                    Some(step) => locals.integer(*step, NULL_BOUNDS[2]).await?,
                    None => 1,
                };
                return Self::counting([next, last, step], *is_reverse);
            }
            Iteration::Rows(source) => {
                let reader = loop_reader(&locals.body.program.code, start);
                let (columns, rest) = locals.open_loop(source, reader).await?;
                let batch = Vec::new().into_iter();
                Items::Rows { batch, rest, columns }
            }
            Iteration::Cursor { cursor, query } => {
                let reader = loop_reader(&locals.body.program.code, start);
                Items::Cursor {
                    unnamed: locals.value(*cursor)?.is_null().then_some(*cursor),
                    name: locals.open_cursor(*cursor, query, None, reader).await?,
                }
            }
            Iteration::Elements { array, slice, target } => elements(locals, *array, *slice, target).await?,
        };
        Ok(Self {
            items,
            is_found: false,
        })
    }

    /// A loop over integers.
    pub(super) fn counting([next, last, step]: [i64; 3], is_reverse: bool) -> SqlResult<Self> {
        if step <= 0 {
            let what = "BY value of FOR loop must be greater than zero";
            return Err(SqlError::invalid_value(what));
        }
        let step = if is_reverse { -step } else { step };
        Ok(Self {
            items: Items::Integers { next, last, step },
            is_found: false,
        })
    }

    /// Like [`Self::advance`]. `None`: the next item must be waited for, or converted.
    #[inline]
    pub(super) fn advance_directly(
        &mut self,
        locals: &mut Locals<'_, impl Spi>,
        targets: &[Target],
    ) -> SqlResult<Option<bool>> {
        let has_item = match (&mut self.items, targets) {
            (Items::Integers { next, last, step }, [target]) => {
                let value = i32::try_from(*next).ok();
                let value = value.filter(|_| if *step > 0 { *next <= *last } else { *next >= *last });
                *next += *step;
                if let Some(value) = value
                    && !locals.replace_integer(target.slot, i64::from(value))
                {
                    locals.set(target.slot, Datum::Int4(value))?;
                }
                value.is_some()
            }
            (Items::Rows { batch, columns, .. }, [Target { slot, field: None }])
                if is_record(&locals.declared(*slot)?.ty) =>
            {
                let Some(mut row) = batch.next() else {
                    return Ok(None);
                };
                row.resize(columns.len(), Datum::Null);
                let record = locals.record(row, columns);
                locals.set_typed(*slot, (record, Shape::record(columns.clone())))?;
                true
            }
            (Items::Rows { batch, columns, .. }, _) if take_as_they_are(locals, targets, columns) => {
                let Some(row) = batch.next() else {
                    return Ok(None);
                };
                for (target, value) in targets.iter().zip(row) {
                    locals.set(target.slot, value)?;
                }
                true
            }
            (
                Items::Elements {
                    array,
                    next,
                    slice,
                    ty,
                },
                [target],
            ) if takes_as_it_is(locals, target, *ty) => {
                let found = item(array, next, *slice);
                found
                    .map(|value| locals.set(target.slot, value))
                    .transpose()?
                    .is_some()
            }
            _ => return Ok(None),
        };
        self.is_found |= has_item;
        Ok(Some(has_item))
    }

    /// Assigns the next item, and returns whether there is one.
    pub(super) async fn advance(
        &mut self,
        locals: &mut Locals<'_, impl Spi>,
        targets: &[Target],
    ) -> SqlResult<bool> {
        let has_item = self.assign_next(locals, targets).await?;
        self.is_found |= has_item;
        Ok(has_item)
    }

    async fn assign_next(
        &mut self,
        locals: &mut Locals<'_, impl Spi>,
        targets: &[Target],
    ) -> SqlResult<bool> {
        let (row, columns) = match &mut self.items {
            Items::Integers { .. } => return Err(SqlError::internal("a loop has several counters")),
            Items::Rows { batch, rest, columns } => {
                match rest {
                    _ if batch.len() > 0 => {}
                    LoopSource::Rows(rest) => {
                        while batch.len() == 0
                            && let Some(rows) = rest.try_next().await?
                        {
                            *batch = rows.into_iter();
                        }
                    }
                    LoopSource::Locked(rest) => *batch = locals.spi.fetch_locked(&**rest).await?.into_iter(),
                }
                (batch.next(), columns.clone())
            }
            Items::Cursor { name, .. } => {
                let fetched = locals.spi.fetch(name, Direction::By(1)).await?;
                (fetched.last, fetched.columns)
            }
            Items::Elements {
                array,
                next,
                slice,
                ty,
            } => {
                let Some(item) = item(array, next, *slice) else {
                    return Ok(false);
                };
                return match (targets, &item) {
                    ([target], _) => locals.assign_target(target, &[], (item, (*ty).into())).await,
                    (_, Datum::Record(record)) => {
                        let fields = locals.with_fields(&item, &(*ty).into())?.fields;
                        locals
                            .assign_row(targets, Some(record.to_vec()), &fields.unwrap_or_default())
                            .await
                    }
                    (_, Datum::Null) => locals.assign_row(targets, None, &Fields::default()).await,
                    _ => Err(SqlError::type_mismatch(
                        "cannot assign non-composite value to a row variable",
                    )),
                }
                .map(|()| true);
            }
        };
        let has_row = row.is_some();
        // After a loop the targets keep its last row, or are NULL.
        if has_row || !self.is_found {
            locals.assign_row(targets, row, &columns).await?;
        }
        Ok(has_row)
    }

    pub(super) fn end(self, locals: &mut Locals<'_, impl Spi>) -> SqlResult<()> {
        if let Items::Cursor { name, unnamed } = self.items {
            locals.spi.close_cursor(&name)?;
            if let Some(variable) = unnamed {
                locals.set(variable, Datum::Null)?;
            }
        }
        locals.set_found(self.is_found)
    }
}

/// How the loop at this address reads its rows.
fn loop_reader(code: &[Instruction], start: usize) -> Reader {
    let Some(Op::Next { to: end, .. }) = code.get(start).map(|first| &first.op) else {
        return cursor_reader(code);
    };
    let inside = start..*end;
    let body = code.get(inside.clone()).unwrap_or_default();
    let may_stop = body.iter().any(|instruction| match &instruction.op {
        Op::Jump { to, .. } => !inside.contains(to),
        op => matches!(op, Op::Return(_)),
    });
    Reader {
        may_stop,
        ..cursor_reader(body)
    }
}

/// How code reads a cursor that it opens.
pub(super) fn cursor_reader(code: &[Instruction]) -> Reader {
    let may_commit = |instruction: &Instruction| match &instruction.op {
        // Its text may be a CALL.
        Op::Execute { source, .. } => matches!(source, Source::Dynamic { .. }),
        op => matches!(op, Op::EndTransaction { .. } | Op::Call(_)),
    };
    Reader {
        may_stop: true,
        may_commit: code.iter().any(may_commit),
    }
}

fn is_record(declared: &Shape) -> bool {
    declared.ty.oid == Oid::RECORD && declared.is_dynamic()
}

/// Whether a target is a scalar variable of this type.
fn takes_as_it_is(locals: &Locals<'_, impl Spi>, target: &Target, ty: Type) -> bool {
    let declared = locals.declared(target.slot);
    target.field.is_none() && declared.is_ok_and(|declared| declared.ty.ty == ty && !declared.ty.is_row())
}

fn take_as_they_are(locals: &Locals<'_, impl Spi>, targets: &[Target], columns: &Fields) -> bool {
    let mut pairs = targets.iter().zip(columns.iter());
    targets.len() == columns.len() && pairs.all(|(target, (_, ty))| takes_as_it_is(locals, target, *ty))
}

async fn elements(
    locals: &Locals<'_, impl Spi>,
    array: Sql,
    slice: usize,
    target: &Target,
) -> SqlResult<Items> {
    let (value, shape) = locals.evaluate(array).await?;
    if value.is_null() {
        return Err(SqlError::null_value("FOREACH expression must not be null"));
    }
    let (Datum::Array(array), Some(element)) = (value, locals.element_type(shape.ty.oid)?) else {
        let ty = locals.type_name(shape.ty.oid)?;
        return Err(SqlError::type_mismatch(format!(
            "FOREACH expression must yield an array, not type {ty}"
        )));
    };
    let dimensions = array.dimensions.len();
    if slice > dimensions {
        let what = format!("slice dimension ({slice}) is out of the valid range 0..{dimensions}");
        return Err(SqlError::array_subscript(what));
    }
    let ty = match (slice, locals.element_type(locals.target_type(target)?.oid)?) {
        (0, None) => Type {
            oid: element,
            ..shape.ty
        },
        (0, Some(_)) => {
            return Err(SqlError::type_mismatch(
                "FOREACH loop variable must not be of an array type",
            ));
        }
        (_, None) => {
            return Err(SqlError::type_mismatch(
                "FOREACH ... SLICE loop variable must be of an array type",
            ));
        }
        (_, Some(_)) => shape.ty,
    };
    Ok(Items::Elements {
        array,
        next: 0,
        slice,
        ty,
    })
}

/// The element or the slice at a position, which then moves past it.
fn item(array: &Array, position: &mut usize, slice: usize) -> Option<Datum> {
    let dimensions = array
        .dimensions
        .get(array.dimensions.len().checked_sub(slice)?..)?;
    let count: usize = dimensions.iter().map(|(_, length)| length).product();
    let values = array.values.get(*position..*position + count.max(1))?;
    *position += values.len();
    match slice {
        0 => values.first().cloned(),
        _ => Some(Datum::Array(Arc::new(Array {
            element: array.element,
            dimensions: dimensions.to_vec(),
            values: values.to_vec(),
        }))),
    }
}
