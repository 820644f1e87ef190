//! Trigger functions.

use std::sync::Arc;

use meridian_sql_executor::TriggerCall;
use meridian_sql_ir::catalog::Routine;
use meridian_sql_ir::expr::Row;
use meridian_sql_types::value::Array;
use meridian_sql_types::{Datum, Oid, SqlResult};

use super::body::{Body, trigger_parameters};
use super::conversions::shape_of;
use super::locals::Locals;
use super::machine::Machine;
use super::results::Results;
use super::spi::Spi;

/// Runs the function of a trigger. Returns its row, with the columns of the table, or `None` for
/// NULL.
pub async fn call_trigger(
    spi: &impl Spi,
    routine: &Arc<Routine>,
    call: TriggerCall<'_>,
) -> SqlResult<Option<Row>> {
    let TriggerCall {
        relation,
        trigger,
        event,
        old,
        new,
    } = call;
    // Plans depend on the trigger, because it names the transition tables.
    let (body, generation, env) = Body::of(spi, routine, &[trigger.oid], |catalog| {
        trigger_parameters(shape_of(catalog, relation.oid().row_type().into()))
    })
    .await?;
    let mut locals = Locals::new(spi, &body, env)?;
    let shape = locals.declared(0)?.ty.clone();
    let fields = shape.fields.clone().unwrap_or_default();
    let record = |row: Option<Row>| row.map(|row| locals.record(row, &fields)).unwrap_or_default();
    let schema = locals.env.catalog.object(relation.schema());
    let count = trigger.arguments.len();
    let arguments = (count > 0).then(|| Array {
        element: Oid::TEXT,
        dimensions: vec![(0, count)],
        values: trigger
            .arguments
            .iter()
            .map(|text| Datum::text(text.as_str()))
            .collect(),
    });
    // In the order of `trigger_parameters`.
    let values = [
        record(new),
        record(old),
        Datum::text(trigger.name.as_str()),
        Datum::text(trigger.timing.name()),
        Datum::text(trigger.level()),
        Datum::text(event.name()),
        Datum::Oid(relation.oid()),
        Datum::text(relation.name()),
        Datum::text(schema.map_or("", |schema| schema.name())),
        Datum::Int4(i32::try_from(count).unwrap_or(i32::MAX)),
        arguments
            .map(|array| Datum::Array(array.into()))
            .unwrap_or_default(),
    ];
    locals.receive_first(values)?;
    let mut results = Results::new(routine, shape, Vec::new(), None);
    Ok(match Machine::new(locals, generation).run(&mut results).await? {
        Datum::Record(row) => Some(row.to_vec()),
        _ => None,
    })
}
