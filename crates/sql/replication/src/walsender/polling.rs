//! `pg_logical_slot_peek_binary_changes` and its siblings, for consumers that poll with SQL.

use meridian_sql_executor::slots::{PLUGIN, require_slot_user};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::function::{Descriptor, Implementation, WaitingSetCall};
use meridian_sql_pg_catalog::declare::{AnyExecutionContext, run_of};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::command::Options;
use super::options::Output;
use super::pgoutput::read_begin;
use super::sender::Sender;

const TEXTS: Oid = Oid(1009);

/// The functions, for the registry. Each has an overload for options that come as an array.
pub fn slot_functions() -> impl Iterator<Item = Descriptor> {
    const BINARY: &[(&str, Oid)] = &[("lsn", Oid::PG_LSN), ("xid", Oid::XID), ("data", Oid::BYTEA)];
    const TEXT: &[(&str, Oid)] = &[("lsn", Oid::PG_LSN), ("xid", Oid::XID), ("data", Oid::TEXT)];
    let declare = |name: &'static str, columns: &'static [(&'static str, Oid)], call: WaitingSetCall| {
        let with = |args: &'static [Oid]| {
            Descriptor::new(name, args, Oid::RECORD, Implementation::WaitingSet(call))
                .named(&["slot_name", "upto_lsn", "upto_nchanges", "options"])
                .returning(columns)
                .with_nulls()
                .volatile()
        };
        [
            with(&[Oid::NAME, Oid::PG_LSN, Oid::INT4, Oid::TEXT]).variadic(),
            with(&[Oid::NAME, Oid::PG_LSN, Oid::INT4, TEXTS]).defaults(&["{}"]),
        ]
    };
    let all = [
        declare("pg_logical_slot_peek_binary_changes", BINARY, |run, env, args| {
            Box::pin(changes(run, env, args, false))
        }),
        declare("pg_logical_slot_get_binary_changes", BINARY, |run, env, args| {
            Box::pin(changes(run, env, args, true))
        }),
        declare("pg_logical_slot_peek_changes", TEXT, |_, env, _| {
            Box::pin(refuse_text(env, "peek"))
        }),
        declare("pg_logical_slot_get_changes", TEXT, |_, env, _| {
            Box::pin(refuse_text(env, "get"))
        }),
    ];
    all.into_iter().flatten()
}

/// The only plugin has no textual output.
async fn refuse_text(env: &Env, verb: &str) -> SqlResult<Vec<Row>> {
    require_slot_user(&env.context)?;
    let what = format!(
        "logical decoding output plugin \"{PLUGIN}\" produces binary output, but function \
         \"pg_logical_slot_{verb}_changes(name,pg_lsn,integer,text[])\" expects textual data"
    );
    Err(SqlError::no_feature(what).hint(format!("Use pg_logical_slot_{verb}_binary_changes.")))
}

fn options(args: &[Datum]) -> SqlResult<Options> {
    let args = match args {
        [Datum::Array(array)] => &array.values[..],
        _ => args,
    };
    let option = |pair: &[Datum]| match pair {
        [name, value] => Some((name.as_text()?.to_owned(), Some(value.as_text()?.to_owned()))),
        _ => None,
    };
    let options: Option<Options> = args.chunks(2).map(option).collect();
    options.ok_or_else(|| {
        let what = format!("the options of {PLUGIN} must be pairs of a name and a value, without nulls");
        SqlError::invalid_value(what)
    })
}

/// Whole transactions, up to the position that is asked for, or until there are enough rows.
async fn changes(
    run: &AnyExecutionContext,
    env: &Env,
    args: &[Datum],
    consumes: bool,
) -> SqlResult<Vec<Row>> {
    let run = run_of(run)?;
    let slots = &run.session.locks.slots;
    let context = &env.context;
    require_slot_user(context)?;
    let [Datum::Text(name), upto_lsn, upto_rows, rest @ ..] = args else {
        return Err(SqlError::null_value("slot name must not be null"));
    };
    let output = Output::of(&options(rest)?)?;
    if consumes && let Some(rows) = run.consumed_earlier(name)? {
        return Ok(rows);
    }
    let active = slots.acquire(name, env.catalog.database.number).await?;
    let mut end = slots.current().await?.position();
    if let Datum::Opaque(_, bytes) = upto_lsn
        && let Some(upto @ 1..) = bytes.first_chunk().map(|bytes| u64::from_be_bytes(*bytes))
    {
        end = end.min(upto);
    }
    let max_rows = match upto_rows {
        Datum::Int4(rows @ 1..) => *rows as usize,
        _ => usize::MAX,
    };
    let mut reached = active.slot.confirmed;
    let store = run.session.store.clone();
    let mut sender = Sender::new(store, context.clone(), env.catalog.clone(), active, 0, output)?;
    let mut rows: Vec<Row> = Vec::new();
    let mut held = run.memory.hold();
    let mut xid = 0;
    let mut descriptions = Vec::new();
    while reached < end {
        let step = sender.step().await?;
        let Some(message) = step.data else {
            reached = reached.max(step.position);
            if rows.len() >= max_rows {
                break;
            }
            continue;
        };
        if step.position == 0 {
            descriptions.push(message);
            continue;
        }
        if let Some((last, begun)) = read_begin(&message) {
            if last >= end {
                break;
            }
            xid = begun;
        }
        // Here, a description has the position of its change.
        for data in descriptions.drain(..).chain([message]) {
            let lsn = Datum::Opaque(Oid::PG_LSN, step.position.to_be_bytes().into());
            let row = vec![lsn, Datum::Oid(Oid(xid)), Datum::Bytea(data)];
            held.add_row(&row, size_of::<Row>())?;
            rows.push(row);
        }
    }
    if consumes {
        // The caller counts its copy only when the changes are gone.
        run.memory.hold().add_rows(&rows)?;
        sender.progress.confirm(reached).await?;
        run.keep_consumed(name, rows.clone(), held);
    }
    Ok(rows)
}
