//! The sessions of this process, and the functions that cancel and end them.

use meridian_sql_ir::catalog::PG_CATALOG;
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::privileges::inquiry::role_oid;
use meridian_sql_ir::privileges::refusal;
use meridian_sql_ir::system::Relation;
use meridian_sql_types::backends::{Backend, BackendState};
use meridian_sql_types::context::backend_pid;
use meridian_sql_types::error::state;
use meridian_sql_types::roles::{READ_ALL_STATS, SIGNAL_BACKEND};
use meridian_sql_types::session::{Notice, TransactionStatus};
use meridian_sql_types::types::text;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use crate::system::declare::{NULL, relation};

pub(super) static RELATIONS: &[Relation] = &[relation! {
    PG_CATALOG.pg_stat_activity = 12222;
    |env| for (session, shown) in sessions(env);
    datid: oid = session.database_oid,
    datname: name = &session.database,
    pid: int4 = backend_pid(session.session),
    leader_pid: int4 = NULL,
    usesysid: oid = role_oid(&env.context, &session.user),
    usename: name = &session.user,
    application_name: text = &session.application,
    client_addr: inet = address(env, &session.address).filter(|_| shown),
    client_hostname: text = NULL,
    client_port: int4 = NULL,
    backend_start: timestamptz = shown.then_some(Datum::TimestampTz(session.began)),
    xact_start: timestamptz = session.transaction_began.filter(|_| shown).map(Datum::TimestampTz),
    query_start: timestamptz = session.query_began.filter(|_| shown).map(Datum::TimestampTz),
    state_change: timestamptz = shown.then_some(Datum::TimestampTz(session.changed)),
    wait_event_type: text = session.waits.filter(|_| shown).map(|_| "Client"),
    wait_event: text = session.waits.filter(|_| shown).map(|_| "ClientRead"),
    state: text = shown.then_some(match session.waits {
        None => "active",
        Some(TransactionStatus::Idle) => "idle",
        Some(TransactionStatus::Open) => "idle in transaction",
        Some(TransactionStatus::Failed) => "idle in transaction (aborted)",
    }),
    backend_xid: text = NULL,
    backend_xmin: text = NULL,
    query_id: int8 = NULL,
    query: text = if shown { session.query.as_str() } else { "<insufficient privilege>" },
    backend_type: text = shown.then_some("client backend"),
}];

pub(super) static FUNCTIONS: &[Descriptor] = &[
    Descriptor::catalog("current_query", &[], Oid::TEXT, |env, _| {
        Ok(env.context.query.clone().map_or(Datum::Null, Datum::Text))
    })
    .volatile(),
    Descriptor::catalog("pg_cancel_backend", &[Oid::INT4], Oid::BOOL, cancel).volatile(),
    Descriptor::catalog("pg_terminate_backend", &[Oid::INT4], Oid::BOOL, terminate).volatile(),
    Descriptor::catalog(
        "pg_terminate_backend",
        &[Oid::INT4, Oid::INT8],
        Oid::BOOL,
        terminate,
    )
    .volatile(),
];

/// Each with whether the user may see what it does.
fn sessions(env: &Env) -> Vec<(BackendState, bool)> {
    let (roles, user) = (&env.context.roles, &env.context.user);
    let sees_all = roles.is_superuser(user) || roles.has(user, READ_ALL_STATS);
    let all = env.context.backend.all().into_iter().map(|backend| {
        let mut session = backend.state();
        // Its connection string may have the password for another server.
        let lower = session.query.to_ascii_lowercase();
        let words = || lower.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        if words().any(|word| word == "subscription") && words().any(|word| word == "connection") {
            session.query = meridian_sql_parser::redact(&session.query);
        }
        let is_shown = sees_all || roles.has(user, &session.user);
        (session, is_shown)
    });
    all.collect()
}

pub(super) fn address(env: &Env, address: &str) -> Option<Datum> {
    text::parse(address, Oid::INET.into(), &env.context).ok()
}

fn cancel(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    signal(env, args, Backend::cancel)
}

fn terminate(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    if args.get(1).and_then(Datum::as_int).is_some_and(i64::is_negative) {
        let what = "\"timeout\" must not be negative";
        return Err(SqlError::new(state::NUMERIC_VALUE_OUT_OF_RANGE, what));
    }
    signal(env, args, Backend::terminate)
}

fn signal(env: &Env, args: &[Datum], send: fn(&Backend)) -> SqlResult<Datum> {
    let (context, pid) = (&env.context, args.first().and_then(Datum::as_int).unwrap_or(0));
    let mut all = context.backend.all().into_iter();
    let Some(target) = all.find(|backend| i64::from(backend_pid(backend.state().session)) == pid) else {
        let what = format!("PID {pid} is not a session of this SQL node");
        context.objects.notify(Notice {
            severity: "WARNING",
            error: SqlError::new("01000", what).hint("If it still exists, connect to its node."),
        });
        return Ok(Datum::Bool(false));
    };
    let (roles, user, owner) = (&context.roles, &context.user, target.state().user);
    let needed = match () {
        () if roles.is_superuser(user) => None,
        () if roles.is_superuser(&owner) => Some("a superuser".to_owned()),
        () if roles.has(user, &owner) || roles.has(user, SIGNAL_BACKEND) => None,
        () => Some(format!("a member of its role or of {SIGNAL_BACKEND}")),
    };
    if let Some(needed) = needed {
        return Err(refusal(
            context,
            format!("must be {needed} to signal this session"),
        ));
    }
    send(&target);
    Ok(Datum::Bool(true))
}
