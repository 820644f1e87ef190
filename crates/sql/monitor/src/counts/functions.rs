//! The functions that return single figures of the views, and those that reset them.

use futures::future::{BoxFuture, ready};
use meridian_sql_executor::{ExecutionContext, WaitingFunction, declare, void};
use meridian_sql_ir::catalog::Object;
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::system::Scope;
use meridian_sql_pg_catalog::arguments::oid_at;
use meridian_sql_types::tally::DatabaseCounts;
use meridian_sql_types::{Datum, Oid, SqlResult};

use super::{milliseconds, time};
use crate::tables::{self, DatabaseFigures, Detail, Figures, RelationFigures};

type Call<'a> = BoxFuture<'a, SqlResult<Datum>>;

macro_rules! of_relation {
    ($name:literal, $result:ident, $detail:ident, $figure:expr) => {
        WaitingFunction {
            descriptor: declare($name, &[Oid::OID], Oid::$result).stable(),
            call: |run, env, args| of_relation(run, env, oid_at(args, 0), Detail::$detail, $figure),
        }
    };
}

macro_rules! of_database {
    ($name:literal, $result:ident, $figure:expr) => {
        WaitingFunction {
            descriptor: declare($name, &[Oid::OID], Oid::$result).stable(),
            call: |run, env, args| of_database(run, env, oid_at(args, 0), $figure),
        }
    };
}

/// A figure that has no meaning here, as the views show it.
macro_rules! constant {
    ($name:literal, $result:ident, $value:expr) => {
        WaitingFunction {
            descriptor: declare($name, &[Oid::OID], Oid::$result).stable(),
            call: |_, _, _| done(Ok($value)),
        }
    };
}

#[rustfmt::skip]
pub(crate) static FUNCTIONS: &[WaitingFunction] = &[
    of_relation!("pg_stat_get_numscans", INT8, Counts, |it| count(it.totals.counts.scans)),
    of_relation!("pg_stat_get_tuples_returned", INT8, Counts, |it| count(it.totals.counts.returned)),
    of_relation!("pg_stat_get_tuples_fetched", INT8, Counts, |it| count(it.totals.counts.fetched)),
    of_relation!("pg_stat_get_tuples_inserted", INT8, Counts, |it| count(it.totals.counts.inserted)),
    of_relation!("pg_stat_get_tuples_updated", INT8, Counts, |it| count(it.totals.counts.updated)),
    of_relation!("pg_stat_get_tuples_deleted", INT8, Counts, |it| count(it.totals.counts.deleted)),
    of_relation!("pg_stat_get_live_tuples", INT8, Rows, |it| Datum::Int8(it.live)),
    of_relation!("pg_stat_get_mod_since_analyze", INT8, Rows, |it| Datum::Int8(it.modified)),
    of_relation!("pg_stat_get_vacuum_count", INT8, Counts, |it| count(it.totals.vacuums.count)),
    of_relation!("pg_stat_get_last_vacuum_time", TIMESTAMPTZ, Counts, |it| time(it.totals.vacuums.last)),
    of_relation!("pg_stat_get_analyze_count", INT8, Counts, |it| count(it.totals.analyzes.count)),
    of_relation!("pg_stat_get_last_analyze_time", TIMESTAMPTZ, Counts, |it| time(it.totals.analyzes.last)),
    of_relation!("pg_stat_get_autoanalyze_count", INT8, Counts, |it| count(it.totals.autoanalyzes.count)),
    of_relation!("pg_stat_get_last_autoanalyze_time", TIMESTAMPTZ, Rows, |it| time(it.totals.autoanalyzes.last)),
    of_database!("pg_stat_get_db_numbackends", INT4, |it| Datum::Int4(it.backends as i32)),
    of_database!("pg_stat_get_db_xact_commit", INT8, |it| count(it.commits)),
    of_database!("pg_stat_get_db_xact_rollback", INT8, |it| count(it.rollbacks)),
    of_database!("pg_stat_get_db_tuples_returned", INT8, |it| count(it.relations.returned)),
    of_database!("pg_stat_get_db_tuples_fetched", INT8, |it| count(it.relations.fetched)),
    of_database!("pg_stat_get_db_tuples_inserted", INT8, |it| count(it.relations.inserted)),
    of_database!("pg_stat_get_db_tuples_updated", INT8, |it| count(it.relations.updated)),
    of_database!("pg_stat_get_db_tuples_deleted", INT8, |it| count(it.relations.deleted)),
    of_database!("pg_stat_get_db_temp_files", INT8, |it| count(it.temp_files)),
    of_database!("pg_stat_get_db_temp_bytes", INT8, |it| count(it.temp_bytes)),
    of_database!("pg_stat_get_db_deadlocks", INT8, |it| count(it.deadlocks)),
    of_database!("pg_stat_get_db_sessions", INT8, |it| count(it.sessions)),
    of_database!("pg_stat_get_db_sessions_abandoned", INT8, |it| count(it.abandoned)),
    of_database!("pg_stat_get_db_sessions_fatal", INT8, |it| count(it.fatal)),
    of_database!("pg_stat_get_db_sessions_killed", INT8, |it| count(it.killed)),
    of_database!("pg_stat_get_db_session_time", FLOAT8, |it| milliseconds(it.session_micros)),
    of_database!("pg_stat_get_db_active_time", FLOAT8, |it| milliseconds(it.active_micros)),
    of_database!("pg_stat_get_db_idle_in_transaction_time", FLOAT8, |it| milliseconds(it.idle_in_transaction_micros)),
    of_database!("pg_stat_get_db_stat_reset_time", TIMESTAMPTZ, |it| time(it.reset)),
    constant!("pg_stat_get_tuples_hot_updated", INT8, count(0)),
    constant!("pg_stat_get_dead_tuples", INT8, count(0)),
    constant!("pg_stat_get_ins_since_vacuum", INT8, count(0)),
    constant!("pg_stat_get_autovacuum_count", INT8, count(0)),
    constant!("pg_stat_get_db_blocks_fetched", INT8, count(0)),
    constant!("pg_stat_get_db_blocks_hit", INT8, count(0)),
    constant!("pg_stat_get_db_conflict_all", INT8, count(0)),
    constant!("pg_stat_get_db_conflict_tablespace", INT8, count(0)),
    constant!("pg_stat_get_db_conflict_lock", INT8, count(0)),
    constant!("pg_stat_get_db_conflict_snapshot", INT8, count(0)),
    constant!("pg_stat_get_db_conflict_bufferpin", INT8, count(0)),
    constant!("pg_stat_get_db_conflict_startup_deadlock", INT8, count(0)),
    constant!("pg_stat_get_db_blk_read_time", FLOAT8, milliseconds(0)),
    constant!("pg_stat_get_db_blk_write_time", FLOAT8, milliseconds(0)),
    constant!("pg_stat_get_blocks_fetched", INT8, Datum::Null),
    constant!("pg_stat_get_blocks_hit", INT8, Datum::Null),
    constant!("pg_stat_get_last_autovacuum_time", TIMESTAMPTZ, Datum::Null),
    constant!("pg_stat_get_db_checksum_failures", INT8, Datum::Null),
    constant!("pg_stat_get_db_checksum_last_failure", TIMESTAMPTZ, Datum::Null),
    WaitingFunction {
        descriptor: declare("pg_stat_reset", &[], Oid::VOID),
        call: |run, env, _| reset(run, env, None),
    },
    WaitingFunction {
        descriptor: declare("pg_stat_reset_single_table_counters", &[Oid::OID], Oid::VOID),
        call: |run, env, args| reset(run, env, Some(oid_at(args, 0))),
    },
    // Readers always get the pending counts of all sessions.
    WaitingFunction {
        descriptor: declare("pg_stat_force_next_flush", &[], Oid::VOID),
        call: |_, _, _| done(Ok(void())),
    },
    WaitingFunction {
        descriptor: declare("pg_postmaster_start_time", &[], Oid::TIMESTAMPTZ).stable(),
        call: |run, _, _| done(tables::started_at(run).map(Datum::TimestampTz)),
    },
    // A node reads its configuration only when it starts.
    WaitingFunction {
        descriptor: declare("pg_conf_load_time", &[], Oid::TIMESTAMPTZ).stable(),
        call: |run, _, _| done(tables::started_at(run).map(Datum::TimestampTz)),
    },
];

fn count(count: u64) -> Datum {
    Datum::Int8(count.try_into().unwrap_or(i64::MAX))
}

fn done<'a>(result: SqlResult<Datum>) -> Call<'a> {
    Box::pin(ready(result))
}

fn of_relation<'a>(
    run: &'a ExecutionContext,
    env: &'a Env,
    oid: Oid,
    detail: Detail,
    figure: fn(Figures) -> Datum,
) -> Call<'a> {
    Box::pin(async move {
        let scope = Scope::from_iter(env.catalog.holders(oid).map(Object::oid));
        let figures = RelationFigures::gather(run, env, &scope, detail).await?;
        Ok(figure(figures.of(oid)))
    })
}

fn of_database<'a>(
    run: &'a ExecutionContext,
    env: &'a Env,
    oid: Oid,
    figure: fn(DatabaseCounts) -> Datum,
) -> Call<'a> {
    Box::pin(async move { Ok(figure(DatabaseFigures::gather(run, env).await?.of(oid))) })
}

fn reset<'a>(run: &'a ExecutionContext, env: &'a Env, relation: Option<Oid>) -> Call<'a> {
    let (name, argument) = match relation {
        Some(oid) => ("pg_stat_reset_single_table_counters", oid.to_string()),
        None => ("pg_stat_reset", String::new()),
    };
    let work: Call<'a> = Box::pin(async move { tables::reset(run, env, relation).await.map(|()| void()) });
    Box::pin(run.once(format!("{name}({argument})"), work))
}
