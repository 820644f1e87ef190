//! `pg_stat_database` and `pg_stat_database_conflicts`.

use meridian_sql_executor::ExecutionContext;
use meridian_sql_ir::catalog::{Database, PG_CATALOG};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::system::{Needs, Relation};
use meridian_sql_pg_catalog::declare::{NO_OID, NULL, relation};
use meridian_sql_types::tally::DatabaseCounts;
use meridian_sql_types::{Oid, SqlResult};

use super::{milliseconds, time};
use crate::tables::DatabaseFigures;

/// The first row is PostgreSQL's for the objects that all databases share.
async fn databases(
    run: &ExecutionContext,
    env: &Env,
) -> SqlResult<Vec<(Oid, Option<String>, DatabaseCounts)>> {
    let listed = Database::listed(&*run.txn, env.catalog.database.number).await?;
    let figures = DatabaseFigures::gather(run, env).await?;
    let mut rows = vec![(NO_OID, None, DatabaseCounts::default())];
    for database in listed {
        let oid = database.oid();
        rows.push((oid, Some(database.name), figures.of(oid)));
    }
    Ok(rows)
}

pub(crate) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_stat_database = 12266;
        async |run, env| let all = databases(run, env).await?;
        for (database, called, counts) in all;
        datid: oid = database,
        datname: name = called,
        numbackends: int4 = counts.backends as usize,
        xact_commit: int8 = counts.commits,
        xact_rollback: int8 = counts.rollbacks,
        blks_read: int8 = 0,
        blks_hit: int8 = 0,
        tup_returned: int8 = counts.relations.returned,
        tup_fetched: int8 = counts.relations.fetched,
        tup_inserted: int8 = counts.relations.inserted,
        tup_updated: int8 = counts.relations.updated,
        tup_deleted: int8 = counts.relations.deleted,
        conflicts: int8 = 0,
        temp_files: int8 = counts.temp_files,
        temp_bytes: int8 = counts.temp_bytes,
        deadlocks: int8 = counts.deadlocks,
        checksum_failures: int8 = NULL,
        checksum_last_failure: timestamptz = NULL,
        blk_read_time: float8 = milliseconds(0),
        blk_write_time: float8 = milliseconds(0),
        session_time: float8 = milliseconds(counts.session_micros),
        active_time: float8 = milliseconds(counts.active_micros),
        idle_in_transaction_time: float8 = milliseconds(counts.idle_in_transaction_micros),
        sessions: int8 = counts.sessions,
        sessions_abandoned: int8 = counts.abandoned,
        sessions_fatal: int8 = counts.fatal,
        sessions_killed: int8 = counts.killed,
        stats_reset: timestamptz = time(counts.reset),
    },
    // These are the conflicts of a standby with recovery, and not those between transactions.
    relation! {
        PG_CATALOG.pg_stat_database_conflicts = 12271, needs = Needs::Databases;
        |env| for database in &env.catalog.databases;
        datid: oid = database.oid(),
        datname: name = &database.name,
        confl_tablespace: int8 = 0,
        confl_lock: int8 = 0,
        confl_snapshot: int8 = 0,
        confl_bufferpin: int8 = 0,
        confl_deadlock: int8 = 0,
    },
];
