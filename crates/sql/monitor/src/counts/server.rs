//! What monitors ask about PostgreSQL's buffers, write-ahead log, files and recovery. SQL nodes
//! have none of these, so nothing has happened to them since the node has started.

use meridian_sql_functions::Rows;
use meridian_sql_ir::catalog::PG_CATALOG;
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::privileges::refusal;
use meridian_sql_ir::system::Relation;
use meridian_sql_pg_catalog::arguments::rows_of;
use meridian_sql_pg_catalog::databases::TABLESPACES;
use meridian_sql_pg_catalog::declare::{NULL, relation};
use meridian_sql_types::error::state;
use meridian_sql_types::roles::MONITOR;
use meridian_sql_types::types::numeric;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::milliseconds;
use crate::tables::started_at;

pub(crate) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_stat_archiver = 12285;
        async |run, _env| let started = started_at(run)?;
        for since in [started];
        archived_count: int8 = 0,
        last_archived_wal: text = NULL,
        last_archived_time: timestamptz = NULL,
        failed_count: int8 = 0,
        last_failed_wal: text = NULL,
        last_failed_time: timestamptz = NULL,
        stats_reset: timestamptz = Datum::TimestampTz(since),
    },
    relation! {
        PG_CATALOG.pg_stat_bgwriter = 12289;
        async |run, _env| let started = started_at(run)?;
        for since in [started];
        checkpoints_timed: int8 = 0,
        checkpoints_req: int8 = 0,
        checkpoint_write_time: float8 = milliseconds(0),
        checkpoint_sync_time: float8 = milliseconds(0),
        buffers_checkpoint: int8 = 0,
        buffers_clean: int8 = 0,
        maxwritten_clean: int8 = 0,
        buffers_backend: int8 = 0,
        buffers_backend_fsync: int8 = 0,
        buffers_alloc: int8 = 0,
        stats_reset: timestamptz = Datum::TimestampTz(since),
    },
    relation! {
        PG_CATALOG.pg_stat_wal = 12293;
        async |run, _env| let started = started_at(run)?;
        for since in [started];
        wal_records: int8 = 0,
        wal_fpi: int8 = 0,
        wal_bytes: numeric = Datum::Numeric(numeric::finite(0_i32.into(), 0)),
        wal_buffers_full: int8 = 0,
        wal_write: int8 = 0,
        wal_sync: int8 = 0,
        wal_write_time: float8 = milliseconds(0),
        wal_sync_time: float8 = milliseconds(0),
        stats_reset: timestamptz = Datum::TimestampTz(since),
    },
    relation! {
        PG_CATALOG.pg_stat_slru = 12232;
        empty;
        name: text, blks_zeroed: int8, blks_hit: int8, blks_read: int8, blks_written: int8,
        blks_exists: int8, flushes: int8, truncates: int8, stats_reset: timestamptz,
    },
];

const FILES: &[(&str, Oid)] = &[
    ("name", Oid::TEXT),
    ("size", Oid::INT8),
    ("modification", Oid::TIMESTAMPTZ),
];

pub(crate) static FUNCTIONS: &[Descriptor] = &[
    Descriptor::catalog_set("pg_ls_archive_statusdir", &[], FILES, no_files).volatile(),
    // The files to which statements spill have no names.
    Descriptor::catalog_set("pg_ls_tmpdir", &[], FILES, no_files).volatile(),
    Descriptor::catalog_set("pg_ls_tmpdir", &[Oid::OID], FILES, no_files).volatile(),
    Descriptor::catalog_set("pg_ls_waldir", &[], FILES, no_files).volatile(),
    Descriptor::catalog("pg_last_wal_receive_lsn", &[], Oid::PG_LSN, |_, _| Ok(NULL)).volatile(),
    Descriptor::catalog("pg_last_wal_replay_lsn", &[], Oid::PG_LSN, |_, _| Ok(NULL)).volatile(),
    Descriptor::catalog("pg_is_wal_replay_paused", &[], Oid::BOOL, not_in_recovery).volatile(),
];

fn no_files(env: &Env, args: &[Datum]) -> SqlResult<Rows> {
    let (roles, user) = (&env.context.roles, &env.context.user);
    if !roles.is_superuser(user) && !roles.has(user, MONITOR) {
        let what = format!("must be superuser or a member of {MONITOR} to list the files of the server");
        return Err(refusal(&env.context, what));
    }
    match args {
        [Datum::Oid(oid)] if TABLESPACES.iter().all(|(known, _)| known != oid) => {
            let what = format!("tablespace with OID {oid} does not exist");
            Err(SqlError::new(state::UNDEFINED_OBJECT, what))
        }
        _ => Ok(rows_of(Vec::new())),
    }
}

fn not_in_recovery(_: &Env, _: &[Datum]) -> SqlResult<Datum> {
    let error = SqlError::new(
        state::OBJECT_NOT_IN_PREREQUISITE_STATE,
        "recovery is not in progress",
    );
    Err(error.hint("Ask pg_is_in_recovery() first."))
}
