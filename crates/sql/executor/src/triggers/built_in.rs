//! The built-in trigger functions, and `pg_trigger_depth`.

use futures::future::{BoxFuture, ready};
use meridian_sql_functions::text_search::{Indexer, language};
use meridian_sql_ir::catalog::{Event, Timing};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_types::error::state;
use meridian_sql_types::types::text_search::configurations;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::TriggerCall;
use crate::referential_actions::is_identical;
use crate::waiting::{WaitingFunction, declare};

const SUPPRESS: &str = "suppress_redundant_updates_trigger";
const INDEX: &str = "tsvector_update_trigger";
const INDEX_BY_COLUMN: &str = "tsvector_update_trigger_column";

pub(crate) static FUNCTIONS: &[WaitingFunction] = &[
    WaitingFunction {
        descriptor: declare("pg_trigger_depth", &[], Oid::INT4),
        call: |run, _, _| Box::pin(ready(Ok(Datum::Int4(run.trigger.depth)))),
    },
    WaitingFunction {
        descriptor: declare(SUPPRESS, &[], Oid::TRIGGER),
        call: |_, _, _| called_directly(SUPPRESS),
    },
    WaitingFunction {
        descriptor: declare(INDEX, &[], Oid::TRIGGER),
        call: |_, _, _| called_directly(INDEX),
    },
    WaitingFunction {
        descriptor: declare(INDEX_BY_COLUMN, &[], Oid::TRIGGER),
        call: |_, _, _| called_directly(INDEX_BY_COLUMN),
    },
];

fn misused(function: &str, how: &str) -> SqlError {
    let what = format!("{function}: must be called {how}");
    SqlError::new(state::TRIGGER_PROTOCOL_VIOLATED, what)
}

fn called_directly(function: &str) -> BoxFuture<'static, SqlResult<Datum>> {
    Box::pin(ready(Err(misused(function, "as trigger"))))
}

/// `assigned`: the positions, among the visible columns, of those that SET names.
pub(super) fn call(
    name: &str,
    call: TriggerCall<'_>,
    assigned: &[usize],
    env: &Env,
) -> SqlResult<Option<Row>> {
    match name {
        SUPPRESS => suppress_redundant_update(call),
        INDEX | INDEX_BY_COLUMN => update_tsvector(name, call, assigned, env).map(Some),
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

/// The position and the value of the column that an argument names. `role` and `kind`: what errors
/// call the column and its types.
fn argument_column<'a>(
    call: &'a TriggerCall<'_>,
    name: &str,
    role: &str,
    (types, kind): (&[Oid], &str),
) -> SqlResult<(usize, &'a Datum)> {
    let mut columns = call.relation.columns().zip(call.new.iter().flatten()).enumerate();
    match columns.find(|(_, (column, _))| column.name == name) {
        Some((position, (column, value))) if types.contains(&column.ty.oid) => Ok((position, value)),
        Some(_) => {
            let what = format!("column \"{name}\" is not of {kind} type");
            Err(SqlError::type_mismatch(what))
        }
        None => {
            let what = format!("{role} \"{name}\" does not exist");
            Err(SqlError::new(state::UNDEFINED_COLUMN, what))
        }
    }
}

/// The text search configuration that an argument names, directly or through a column.
fn configuration(function: &str, call: &TriggerCall<'_>, name: &str) -> SqlResult<Oid> {
    if function == INDEX {
        let what = format!("text search configuration name \"{name}\" must be schema-qualified");
        return match name.contains('.') {
            true => configurations::find(name, Oid::REGCONFIG),
            false => Err(SqlError::invalid_value(what)),
        };
    }
    match argument_column(
        call,
        name,
        "configuration column",
        (&[Oid::REGCONFIG], "regconfig"),
    )? {
        (_, Datum::Oid(oid)) => Ok(*oid),
        _ => {
            let what = format!("configuration column \"{name}\" must not be null");
            Err(SqlError::null_value(what))
        }
    }
}

/// Gives a column the `tsvector` of other columns, unless an UPDATE assigns none of them.
fn update_tsvector(function: &str, call: TriggerCall<'_>, assigned: &[usize], env: &Env) -> SqlResult<Row> {
    if call.trigger.timing != Timing::Before || call.new.is_none() {
        return Err(misused(function, "before each inserted or updated row"));
    }
    let (target, named, sources) = match call.trigger.arguments.as_slice() {
        [target, named, sources @ ..] if !sources.is_empty() => (target, named, sources),
        _ => {
            return Err(misused(
                function,
                "with a tsvector column, a configuration and text columns",
            ));
        }
    };
    let (target, _) = argument_column(&call, target, "tsvector column", (&[Oid::TSVECTOR], "tsvector"))?;
    let language = language(configuration(function, &call, named)?, Oid::REGCONFIG)?;
    let (mut texts, mut is_needed) = (Vec::new(), call.old.is_none());
    for name in sources {
        let types = [Oid::TEXT, Oid::VARCHAR, Oid::BPCHAR];
        let (position, value) = argument_column(&call, name, "column", (&types, "a character"))?;
        is_needed |= assigned.contains(&position);
        texts.extend(value.as_text());
    }
    let mut indexer = Indexer::new(&env.context, language);
    for text in texts.into_iter().filter(|_| is_needed) {
        indexer.add(text)?;
    }
    let mut new = call.new.unwrap_or_default();
    if let Some(slot) = new.get_mut(target).filter(|_| is_needed) {
        *slot = indexer.finish()?;
    }
    Ok(new)
}
