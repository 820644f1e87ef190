//! READ COMMITTED: a repeated write of one row by its primary key needs no new snapshot.
//!
//! It runs in the last one, and locks all that it has read. If the grant names no later write, a
//! new snapshot would have shown the same. In every other case it restarts in a new one:
//!
//! | in the old snapshot | why that is no answer |
//! |---|---|
//! | it finds no row, or fails | no lock tells whether the cause is still there |
//! | a lock is not free | the row may be gone, or the key a duplicate, and PostgreSQL would not wait |
//!
//! The catalog is not read either, so the transaction must have run the same plan before. It then
//! holds the table's lock, with which PostgreSQL does not look for new definitions either.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use meridian_sql_ir::catalog::Catalog;
use meridian_sql_ir::plan::{KeyMatch, Modify, Operation, Plan};
use meridian_sql_parser::ast;
use meridian_sql_types::SqlResult;
use meridian_sql_types::error::Refusal;
use meridian_sql_types::session::Prepared;

use crate::engine::client::EngineSession;
use crate::engine::frame::Frame;
use crate::engine::group::is_plain;
use crate::engine::plans::StatementPlan;
use crate::engine::statement::Outcome;
use crate::engine::transaction::no_transaction;

/// The timestamp of a restart that no known write has caused.
pub(super) const NO_WRITE: u64 = 0;
/// The same plan is looked for among so many of the last statements.
const RECENT_STEPS: usize = 16;
/// Well below the number of locks from which a transaction leaves written keys unlocked.
const MAX_LOCKS: usize = 10_000;

/// Whether the statements of a transaction reuse snapshots.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::engine) enum Reuse {
    #[default]
    Possible,
    /// The running statement does, and its locks have yet to confirm that.
    Unconfirmed,
    /// One has restarted. Its successors would probably run twice too.
    GivenUp,
}

impl EngineSession {
    /// Decides whether a statement runs in the last snapshot.
    pub(in crate::engine) fn reuses_snapshot(
        &mut self,
        prepared: &Arc<Prepared>,
        tree: &ast::Statement,
    ) -> bool {
        if self.block.reuse != Reuse::GivenUp {
            let is_write = matches!(tree, ast::Statement::Dml(dml) if !matches!(dml, ast::Dml::Query(_)));
            self.block.reuse = match is_write && self.may_reuse(prepared) {
                true => Reuse::Unconfirmed,
                false => Reuse::Possible,
            };
        }
        self.block.reuse == Reuse::Unconfirmed
    }

    fn may_reuse(&self, prepared: &Arc<Prepared>) -> bool {
        let Some(open) = self.open.as_ref().filter(|open| open.locks_writes()) else {
            return false;
        };
        let has_run = |plan: &StatementPlan| {
            let mut recent = open.log.steps.iter().rev().take(RECENT_STEPS);
            recent.any(|step| std::ptr::eq(step.plan.as_ptr(), plan))
        };
        let plan = self.cached_plan(prepared, &open.catalog, has_run);
        plan.is_some_and(|plan| writes_one_row(&plan, &open.catalog))
            && self.is_read_committed()
            && self.last_conflict.is_none()
            && !open.is_refreshing
            && !open.changes_schema()
            && self.engine.known_catalog().version <= open.before.version
            // A rollback to a savepoint may have released the table.
            && open.log.is_complete()
            && open.scope.held.count() < MAX_LOCKS
            // The commit checks the advisory locks that the session held at the snapshot.
            && open.locks.all().is_empty()
            // A portal can prevent the restart, and a group asks for its locks in its own way.
            && !self.has_portals()
            && self.block.group.upcoming.is_none()
            && !self.block.group.is_running()
    }

    /// Comes after the run in an old snapshot. Makes the statement outdated unless its locks
    /// confirm its outcome, which is then replaced, so that it waits for nothing.
    pub(in crate::engine) async fn confirm_reuse(
        &mut self,
        frame: &Frame,
        plan: &StatementPlan,
        started: SqlResult<Outcome>,
    ) -> SqlResult<Outcome> {
        self.block.reuse = Reuse::GivenUp;
        let open = self.open.as_ref().ok_or_else(no_transaction)?;
        let (run, held) = (&frame.run, &open.scope.held);
        if started.is_ok()
            && run.affected.load(Ordering::Relaxed) == 1
            // Its parameters may have chosen another plan.
            && writes_one_row(plan, &open.catalog)
            && let Some(own) = run.needed_locks(|storage| open.is_open_to_others(storage))
            && run.try_writes(own, &frame.env).await?
        {
            match held.take_outdated() {
                Some(newest) => held.note_outdated(newest),
                None => self.block.reuse = Reuse::Possible,
            }
            return started;
        }
        held.note_outdated(NO_WRITE);
        Err(Refusal::Outdated.error())
    }
}

/// Whether a plan writes at most one row, and then reads only what it locks.
fn writes_one_row(planned: &StatementPlan, catalog: &Catalog) -> bool {
    let Some(Plan::Modify(modify)) = below_projections(&planned.plan) else {
        return false;
    };
    let has_one_row = match (&modify.operation, below_projections(&modify.input)) {
        (Operation::Insert(None), Some(Plan::Values(rows))) => rows.len() == 1,
        (Operation::Update(_) | Operation::Delete, Some(Plan::Scan(scan))) => {
            scan.index == 0
                && scan.reads_single_keys()
                && scan.prefix.iter().all(|key| matches!(key, KeyMatch::Equal(_)))
        }
        _ => false,
    };
    has_one_row
        && !planned.properties.may_have_effects
        && is_plain(planned)
        && modify.check_options.is_empty()
        && !searches_other_rows(modify, catalog)
}

/// The first operator that is no projection. `None` if there is a subquery down to there.
fn below_projections(mut plan: &Plan) -> Option<&Plan> {
    while plan.subplans().is_empty() {
        match plan {
            Plan::Project(input, _) => plan = input,
            _ => return Some(plan),
        }
    }
    None
}

/// Whether a write may look for duplicates or referencing rows that have no single key.
fn searches_other_rows(modify: &Modify, catalog: &Catalog) -> bool {
    let Modify { table, rules, .. } = modify;
    let may_remove_key = || match &modify.operation {
        Operation::Insert(_) => false,
        Operation::Update(set) => {
            let assigned: Vec<usize> = set.iter().map(|(position, _)| *position).collect();
            !rules.changed_unique_indexes(table, &assigned).is_empty()
        }
        Operation::Delete | Operation::Merge(_) => true,
    };
    table.indexes.iter().any(|index| index.is_deferrable)
        || !rules.outdated_indexes.is_empty()
        || catalog.references_to(table.oid).next().is_some() && may_remove_key()
}
