//! RETURN, RETURN NEXT and RETURN QUERY.

use futures::TryStreamExt;
use meridian_sql_executor::{BATCH, BATCH_BYTES, Output};
use meridian_sql_ir::catalog::Routine;
use meridian_sql_ir::expr::Row;
use meridian_sql_parser::plpgsql::{Slot, Source};
use meridian_sql_types::error::state;
use meridian_sql_types::memory::size;
use meridian_sql_types::variables::{Fields, Shape};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

use super::locals::{Locals, Typed};
use super::spi::Spi;

/// What a call must return, and where that goes.
pub(super) struct Results<'a> {
    routine: &'a Routine,
    shape: Shape,
    /// The variables that are output parameters.
    outputs: Vec<Slot>,
    out: Option<&'a mut Output>,
    /// Results that are yet to be sent, and their size.
    batch: Vec<Row>,
    bytes: usize,
}

impl<'a> Results<'a> {
    pub(super) fn new(
        routine: &'a Routine,
        shape: Shape,
        outputs: Vec<Slot>,
        out: Option<&'a mut Output>,
    ) -> Self {
        Self {
            routine,
            shape,
            outputs,
            out,
            batch: Vec::new(),
            bytes: 0,
        }
    }

    async fn add(&mut self, value: Datum) {
        self.bytes += size::heap(&value);
        self.batch.push(vec![value]);
        if self.batch.len() >= BATCH || self.bytes >= BATCH_BYTES {
            self.send().await;
        }
    }

    async fn send(&mut self) {
        self.bytes = 0;
        if let Some(out) = self.out.as_mut().filter(|_| !self.batch.is_empty()) {
            out.send(std::mem::take(&mut self.batch)).await;
        }
    }

    /// Sends what is left. The value of RETURN is returned if it has nowhere to go.
    pub(super) async fn finish(mut self, value: Datum) -> Datum {
        if !self.routine.returns_set && self.out.is_some() {
            self.batch.push(vec![value]);
            self.send().await;
            return Datum::Null;
        }
        self.send().await;
        value
    }

    /// The result of a body that has ended, with the value of RETURN or without one.
    pub(super) async fn last(
        &mut self,
        locals: &Locals<'_, impl Spi>,
        value: Option<Typed>,
    ) -> SqlResult<Datum> {
        if value.is_some() || !self.routine.returns_set && !self.outputs.is_empty() {
            locals.spi.check_result(&self.shape)?;
        }
        let title = &locals.body.title;
        let is_trigger = self.routine.result == Oid::TRIGGER;
        match value {
            Some(value) => self.converted(locals, value).await.map_err(|error| {
                error.within(&format!(
                    "PL/pgSQL function {title} {}",
                    match is_trigger {
                        true => "during function exit",
                        false => "while casting return value to function's return type",
                    }
                ))
            }),
            None if self.routine.returns_set => Ok(Datum::Null),
            None if !self.outputs.is_empty() => self.of_outputs(locals),
            None if self.routine.result == Oid::VOID => Ok(Datum::text("")),
            None => {
                let kind = if is_trigger {
                    "trigger procedure"
                } else {
                    "function"
                };
                let error = SqlError::new(
                    state::FUNCTION_EXECUTED_NO_RETURN_STATEMENT,
                    format!("control reached end of {kind} without RETURN"),
                );
                Err(error.within(&format!("PL/pgSQL function {title}")))
            }
        }
    }

    /// RETURN NEXT
    pub(super) async fn next(
        &mut self,
        locals: &Locals<'_, impl Spi>,
        value: Option<Typed>,
    ) -> SqlResult<()> {
        let value = match value {
            Some(value) => self.converted(locals, value).await?,
            None => self.of_outputs(locals)?,
        };
        locals.spi.check_result(&self.shape)?;
        let value = match (value, &self.shape.fields) {
            (Datum::Null, Some(fields)) => locals.record(vec![Datum::Null; fields.len()], fields),
            (value, _) => value,
        };
        self.add(value).await;
        Ok(())
    }

    /// RETURN QUERY. Returns the number of rows.
    pub(super) async fn query(&mut self, locals: &Locals<'_, impl Spi>, source: &Source) -> SqlResult<u64> {
        const MISMATCH: &str = "structure of query does not match function result type";
        let (columns, mut rows) = locals.open(source).await?;
        locals.spi.check_result(&self.shape)?;
        match &self.shape.fields {
            Some(fields) => compare(locals, &columns, fields, MISMATCH, true)?,
            None if self.shape.is_row() => {}
            None => compare(
                locals,
                &columns,
                &[(String::new(), self.shape.ty)],
                MISMATCH,
                true,
            )?,
        }
        let mut count = 0;
        while let Some(batch) = rows.try_next().await? {
            for mut row in batch {
                let value = match columns.first().filter(|_| !self.shape.is_row()) {
                    Some((_, ty)) => {
                        locals
                            .spi
                            .cast(row.pop().unwrap_or_default(), *ty, self.shape.ty)
                            .await?
                    }
                    None => locals.converted_row(row, &columns, &self.shape).await?,
                };
                self.add(value).await;
                count += 1;
            }
        }
        Ok(count)
    }

    fn of_outputs(&self, locals: &Locals<'_, impl Spi>) -> SqlResult<Datum> {
        let values = self.outputs.iter().map(|slot| Ok(locals.value(*slot)?.clone()));
        let mut values = values.collect::<SqlResult<Row>>()?;
        Ok(
            match self
                .shape
                .fields
                .as_ref()
                .filter(|_| self.routine.returns_outputs())
            {
                Some(fields) => locals.record(values, fields),
                None => values.pop().unwrap_or_default(),
            },
        )
    }

    async fn converted(&mut self, locals: &Locals<'_, impl Spi>, (value, shape): Typed) -> SqlResult<Datum> {
        let has_type = shape.ty == self.shape.ty && shape.ty.oid != Oid::RECORD;
        match has_type || value.is_null() && self.routine.result == Oid::TRIGGER {
            true => Ok(value),
            false => Box::pin(self.coerced(locals, (value, shape))).await,
        }
    }

    /// Unlike an assignment, RETURN needs a row to fit.
    async fn coerced(&mut self, locals: &Locals<'_, impl Spi>, (value, shape): Typed) -> SqlResult<Datum> {
        let is_trigger = self.routine.result == Oid::TRIGGER;
        match (&value, &self.shape.fields) {
            (Datum::Record(_), Some(fields)) if shape.ty != self.shape.ty || shape.ty.oid == Oid::RECORD => {
                let what = match is_trigger {
                    true => "returned row structure does not match the structure of the triggering table",
                    false if self.routine.returns_set => "wrong record type supplied in RETURN NEXT",
                    false => "returned record type does not match expected record type",
                };
                let given: Fields = locals.with_fields(&value, &shape)?.fields.unwrap_or_default();
                compare(locals, &given, fields, what, !shape.is_dynamic())?;
            }
            (Datum::Record(_) | Datum::Null, _) => {}
            _ if self.shape.is_row() => {
                let what = "cannot return non-composite value from function returning composite type";
                return Err(SqlError::type_mismatch(what));
            }
            _ => {}
        }
        locals.converted((value, shape), &self.shape).await
    }
}

/// Refuses columns that differ from the expected ones. `has_types`: their types are exact.
fn compare(
    locals: &Locals<'_, impl Spi>,
    given: &[(String, Type)],
    expected: &[(String, Type)],
    what: &str,
    has_types: bool,
) -> SqlResult<()> {
    let base = |(_, ty): &(String, Type)| locals.env.catalog.base_type(*ty).oid;
    let mut pairs = given.iter().zip(expected).zip(1..);
    let detail = match pairs.find(|((given, expected), _)| has_types && base(given) != base(expected)) {
        Some((((_, given), (_, expected)), number)) => format!(
            "Returned type {} does not match expected type {} in column {number}.",
            locals.type_with_modifier(*given)?,
            locals.type_with_modifier(*expected)?
        ),
        None if given.len() == expected.len() => return Ok(()),
        None => format!(
            "Number of returned columns ({}) does not match expected column count ({}).",
            given.len(),
            expected.len()
        ),
    };
    Err(SqlError::type_mismatch(what).detail(detail))
}
