//! The progress of writing statements and commits, on all nodes.
//!
//! As in PostgreSQL, everyone sees which sessions are at work. What they do is shown to those with
//! the privileges of their users.
//!
//! | phase | `done` counts |
//! |---|---|
//! | `writing`, `sending`, `rewriting table`, `building index` | rows |
//! | `cascading` | rows that foreign keys have changed |
//! | `checking constraints` | queued checks, or rows of the table |
//! | `staging`, `waiting`, `validating`, `folding` | keys of a large commit |
//! | `changing the schema`, `committing` | nothing |

use meridian_sql_ir::catalog::PG_CATALOG;
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::system::{Needs, Relation, SYS};
use meridian_sql_types::context::backend_pid;
use meridian_sql_types::progress::{Activity, Report};
use meridian_sql_types::roles::READ_ALL_STATS;
use meridian_sql_types::value::Interval;
use meridian_sql_types::{Datum, Oid};

use crate::declare::relation;

pub(super) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_stat_progress_copy = 12322, needs = Needs::Progress;
        |env| for (report, shown) in reports(env).filter(|(report, _)| is_copy(&report.activity));
        pid: int4 = backend_pid(report.session),
        datid: oid = env.catalog.database.oid(),
        datname: name = &env.context.database,
        relid: oid = shown.map(|it| it.table),
        command: text = shown.map(|it| &*it.command),
        type: text = shown.map(|_| "PIPE"),
        bytes_processed: int8 = shown.map(|it| it.bytes),
        bytes_total: int8 = shown.map(|_| 0_i64),
        tuples_processed: int8 = shown.map(|it| it.copied),
        tuples_excluded: int8 = shown.map(|it| it.excluded),
    },
    relation! {
        SYS.progress = 13_901, needs = Needs::Progress;
        |env| for (report, shown) in reports(env);
        pid: int4 = backend_pid(report.session),
        usename: name = &report.user,
        command: text = shown.map(|it| &*it.command),
        relid: oid = shown.map(|it| it.table).filter(|table| *table != Oid(0)),
        relname: name = shown.and_then(|it| env.catalog.table(it.table)).map(|table| &table.name),
        phase: text = shown.map(|it| &*it.phase),
        done: int8 = shown.map(|it| it.done),
        total: int8 = shown.and_then(|it| it.total),
        query_start: timestamptz = shown.map(|it| Datum::TimestampTz(it.began)),
        elapsed: interval = shown.map(|it| elapsed(it, env)),
    },
];

/// Each with its activity, if the user may see that.
fn reports(env: &Env) -> impl Iterator<Item = (&Report, Option<&Activity>)> {
    let (roles, user) = (&env.context.roles, &env.context.user);
    env.catalog.progress.iter().map(move |report| {
        let may_see =
            roles.is_superuser(user) || roles.has(user, &report.user) || roles.has(user, READ_ALL_STATS);
        (report, may_see.then_some(&report.activity))
    })
}

fn is_copy(activity: &Activity) -> bool {
    activity.command.starts_with("COPY")
}

fn elapsed(activity: &Activity, env: &Env) -> Interval {
    Interval {
        micros: env.context.clock_time().saturating_sub(activity.began).max(0),
        ..Interval::default()
    }
}
