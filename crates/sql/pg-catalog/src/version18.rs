//! The system relations of PostgreSQL 18, as changes of those of 15, and its new functions that
//! read the catalog.

mod columns;
mod functions;

use meridian_sql_ir::catalog::PG_CATALOG;
use meridian_sql_ir::system::Relation;
use meridian_sql_ir::system::revision::{Derive, Revision, Value};
use meridian_sql_types::Oid;

pub(super) use self::functions::FUNCTIONS;
use crate::declare::{NULL, relation};

/// They describe processes, buffers and files that Meridian does not have.
static ADDED: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_aios = 14_755, is_restricted = true;
        empty;
        pid: int4, io_id: int4, io_generation: int8, state: text, operation: text, off: int8,
        length: int8, target: text, handle_data_len: int2, raw_result: int4, result: text,
        target_desc: text, f_sync: bool, f_localmem: bool, f_buffered: bool,
    },
    relation! {
        PG_CATALOG.pg_stat_checkpointer = 14_697;
        |_| for _ in [()];
        num_timed: int8 = 0, num_requested: int8 = 0, num_done: int8 = 0,
        restartpoints_timed: int8 = 0, restartpoints_req: int8 = 0, restartpoints_done: int8 = 0,
        write_time: float8 = 0.0, sync_time: float8 = 0.0, buffers_written: int8 = 0,
        slru_written: int8 = 0, stats_reset: timestamptz = NULL,
    },
    relation! {
        PG_CATALOG.pg_stat_io = 14_701;
        empty;
        backend_type: text, object: text, context: text, reads: int8, read_bytes: numeric,
        read_time: float8, writes: int8, write_bytes: numeric, write_time: float8, writebacks: int8,
        writeback_time: float8, extends: int8, extend_bytes: numeric, extend_time: float8,
        hits: int8, evictions: int8, reuses: int8, fsyncs: int8, fsync_time: float8,
        stats_reset: timestamptz,
    },
];

/// A change of the columns of a relation.
enum Change {
    /// Removes the columns with these names, which spaces separate.
    Remove(&'static str),
    /// Adds columns of one type behind a column, or at the start if its name is empty. One that
    /// exists already is replaced.
    Add(&'static str, &'static str, Oid, Derive),
}

/// The relations that are new or differ in version 18. `older`: those of version 15.
///
/// They are assembled once for the process, and never freed.
pub fn relations(older: &[&'static Relation]) -> Vec<&'static Relation> {
    let changed = older.iter().filter_map(|base| {
        let mut all = columns::CHANGES.iter();
        let (_, changes) = all.find(|(names, _)| names.split_whitespace().any(|name| name == base.name))?;
        Some(&*Box::leak(Box::new(revised(base, changes))))
    });
    changed.chain(ADDED).collect()
}

fn revised(base: &'static Relation, changes: &[Change]) -> Relation {
    let kept = base.columns.iter().copied().zip((0..).map(Value::Kept));
    let mut all = Vec::from_iter(kept);
    for change in changes {
        let (Change::Remove(names) | Change::Add(_, names, ..)) = change;
        all.retain(|((known, _), _)| names.split_whitespace().all(|name| name != *known));
        if let Change::Add(after, names, ty, derive) = change {
            let at = all
                .iter()
                .position(|((known, _), _)| known == after)
                .map_or(0, |at| at + 1);
            let added = names
                .split_whitespace()
                .map(|name| ((name, *ty), Value::Derived(*derive)));
            all.splice(at..at, added);
        }
    }
    let (columns, values): (Vec<_>, Vec<_>) = all.into_iter().unzip();
    Relation {
        columns: columns.leak(),
        revision: Some(Box::leak(Box::new(Revision { base, values }))),
        ..*base
    }
}
