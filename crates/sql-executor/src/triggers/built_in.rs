//! The built-in trigger functions, and `pg_trigger_depth`.

use futures::future::{BoxFuture, ready};
use meridian_sql_ir::catalog::{Event, Timing};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_types::error::state;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::TriggerCall;
use crate::referential_actions::is_identical;
use crate::waiting::{WaitingFunction, declare};

const SUPPRESS: &str = "suppress_redundant_updates_trigger";

pub(crate) static FUNCTIONS: &[WaitingFunction] = &[
    WaitingFunction {
        descriptor: declare("pg_trigger_depth", &[], Oid::INT4),
        call: |run, _, _| Box::pin(ready(Ok(Datum::Int4(run.trigger.depth)))),
    },
    WaitingFunction {
        descriptor: declare(SUPPRESS, &[], Oid::TRIGGER),
        call: |_, _, _| called_directly(SUPPRESS),
    },
];

fn misused(function: &str, how: &str) -> SqlError {
    let what = format!("{function}: must be called {how}");
    SqlError::new(state::TRIGGER_PROTOCOL_VIOLATED, what)
}

fn called_directly(function: &str) -> BoxFuture<'static, SqlResult<Datum>> {
    Box::pin(ready(Err(misused(function, "as trigger"))))
}

pub(super) fn call(name: &str, call: TriggerCall<'_>, _: &Env) -> SqlResult<Option<Row>> {
    match name {
        SUPPRESS => suppress_redundant_update(call),
        _ => Err(SqlError::unsupported(format!("the trigger function {name}"))),
    }
}

fn suppress_redundant_update(call: TriggerCall<'_>) -> SqlResult<Option<Row>> {
    match (call.old, call.new) {
        _ if call.event != Event::Update => Err(misused(SUPPRESS, "on update")),
        _ if call.trigger.timing != Timing::Before => Err(misused(SUPPRESS, "before update")),
        (Some(old), Some(new)) => Ok((!is_identical(&old, &new)).then_some(new)),
        _ => Err(misused(SUPPRESS, "for each row")),
    }
}
