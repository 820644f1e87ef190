//! Index builds and other jobs. No session owns one: each process can continue any of them.

use meridian_sql_ir::catalog::{Job, JobState, PG_CATALOG};
use meridian_sql_ir::system::{Needs, Relation, SYS};
use meridian_sql_types::Datum;

use crate::declare::relation;
use crate::dependencies;

pub(super) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_stat_progress_create_index = 12312, needs = Needs::Jobs;
        |env| for job in env.catalog.jobs.iter().filter(|job| job.state == JobState::Running);
        pid: int4 = 0,
        datid: oid = env.catalog.database.oid(),
        datname: name = &env.context.database,
        relid: oid = job.table,
        index_relid: oid = job.index,
        command: text = "CREATE INDEX CONCURRENTLY",
        phase: text = if job.position.is_empty() { "initializing" } else { "building index" },
        lockers_total: int8 = 0,
        lockers_done: int8 = 0,
        current_locker_pid: int8 = 0,
        blocks_total: int8 = 0,
        blocks_done: int8 = 0,
        tuples_total: int8 = job.rows_total.max(job.rows_done),
        tuples_done: int8 = job.rows_done,
        partitions_total: int8 = 0,
        partitions_done: int8 = 0,
    },
    // As in Aurora DSQL.
    relation! {
        SYS.jobs = 13_900, needs = Needs::Jobs;
        |env| for job in &env.catalog.jobs;
        job_id: text = job.index.to_string(),
        status: text = status(job),
        details: text = failure(job),
        job_type: text = if job.is_validation { "VALIDATE_CONSTRAINT" } else { "INDEX_BUILD" },
        class_id: oid = dependencies::PG_CLASS,
        object_id: oid = if job.is_validation { job.table } else { job.index },
        object_name: text = &job.name,
        start_time: timestamptz = Datum::TimestampTz(job.began),
        update_time: timestamptz = Datum::TimestampTz(job.changed),
    },
];

fn status(job: &Job) -> &'static str {
    match job.state {
        JobState::Running if job.builder == 0 => "submitted",
        JobState::Running => "processing",
        JobState::Done => "completed",
        JobState::Dropped => "cancelled",
        JobState::Failed { .. } => "failed",
    }
}

fn failure(job: &Job) -> Option<String> {
    let JobState::Failed { message, detail, .. } = &job.state else {
        return None;
    };
    Some(
        detail
            .as_ref()
            .map_or_else(|| message.clone(), |detail| format!("{message} {detail}")),
    )
}
