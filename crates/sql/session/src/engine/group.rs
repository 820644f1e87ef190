//! READ COMMITTED: statements that have arrived together await another region once (R23b).
//!
//! A statement that is about to await a far owner first *rehearses* those behind it, only to learn
//! their locks, and tries these along with its own. Each statement of this *group* then runs as if
//! it had come alone, with its own snapshot, and finds its locks granted. So no answer depends on
//! a rehearsal: if that was wrong, the statement asks for what it lacks.
//!
//! | module | purpose |
//! |---|---|
//! | `plain` | which statements can be rehearsed |
//! | `rehearsal` | runs them, and undoes that |

mod plain;
mod rehearsal;

use std::collections::VecDeque;

use meridian_sql_executor::Effects;
use meridian_sql_parser::ast;
use meridian_sql_types::SqlResult;
use meridian_sql_types::context::backend_pid;
use meridian_sql_types::session::{Statement, Upcoming};

pub(super) use self::plain::{is_foreseeable, is_plain};
use self::rehearsal::Rehearsal;
use super::client::EngineSession;
use super::frame::Frame;
use super::plans::StatementPlan;
use crate::syntax;

/// What a transaction knows of its next statements.
#[derive(Default)]
pub(super) struct Group {
    /// Those behind the statement that runs.
    pub(super) upcoming: Option<Box<dyn Upcoming>>,
    /// The members that have not ended, the running one first. Each has the sequence values that
    /// its rehearsal has taken, if any.
    members: VecDeque<Option<Effects>>,
    /// Whether a conflict has left such values unused. Rehearsals then take no more.
    has_left_gap: bool,
}

impl Group {
    pub(super) fn is_running(&self) -> bool {
        !self.members.is_empty()
    }

    /// The sequence values for the running statement.
    pub(super) fn values(&self) -> Effects {
        self.members.front().cloned().flatten().unwrap_or_default()
    }

    /// The running statement restarts. Its lock may serve to order the sequence values of the later
    /// ones, so these must not be older than the commit that it has met.
    pub(super) fn restart(&mut self) {
        if let Some(position) = self.members.iter().skip(1).position(Option::is_some) {
            self.truncate(position + 1);
        }
    }

    fn truncate(&mut self, length: usize) {
        self.has_left_gap |= self.members.iter().skip(length).any(Option::is_some);
        self.members.truncate(length);
    }
}

impl EngineSession {
    /// Whether a statement may become the first of a group.
    pub(super) fn may_begin_group(&self, statement: &Statement) -> bool {
        let Some(ast::Statement::Dml(dml)) = syntax::tree(statement) else {
            return false;
        };
        !matches!(dml, ast::Dml::Query(_)) && !self.block.group.is_running() && self.is_read_committed()
    }

    /// Comes between the first run of a statement and its request for locks.
    pub(super) async fn begin_group(
        &mut self,
        frame: &Frame,
        plan: &StatementPlan,
        upcoming: Box<dyn Upcoming>,
    ) -> SqlResult<()> {
        let Some(open) = &self.open else { return Ok(()) };
        // Cursors would follow the rehearsed writes, and can keep the snapshot from advancing.
        if frame.run.attempt > 0
            || !open.locks_writes()
            || open.changes_schema()
            || self.has_portals()
            || !is_plain(plan)
        {
            return Ok(());
        }
        let Some(own) = frame
            .run
            .needed_locks(&frame.env, |storage| open.is_open_to_others(storage))
        else {
            return Ok(());
        };
        let skipping = open.may_skip_grants().then_some(&*plan.plan);
        if !frame.run.awaits_far_owner(&own, skipping, &frame.env).await? {
            return Ok(());
        }
        let group = &mut self.block.group;
        let rehearsal = Rehearsal::new(&self.engine, open, frame, !group.has_left_gap);
        let rehearsed = Box::pin(rehearsal.run(upcoming)).await?;
        group.members.push_back(None);
        group.members.extend(rehearsed.values);
        let granted = frame.run.lock_group(own, rehearsed.locks, &frame.env).await?;
        group.truncate(1 + granted);
        tracing::debug!(
            pid = backend_pid(open.scope.held.session()),
            granted,
            "later statements have their locks"
        );
        Ok(())
    }

    /// Comes after a statement that has succeeded.
    pub(super) async fn leave_group(&mut self) {
        let group = &mut self.block.group;
        group.upcoming = None;
        if group.members.pop_front().is_some() && !group.is_running() {
            self.end_group().await;
        }
    }

    /// Releases what was locked for statements that have not needed it, or will not run.
    pub(super) async fn end_group(&mut self) {
        self.block.group.upcoming = None;
        self.block.group.truncate(0);
        if let Some(open) = self.open.as_ref().filter(|open| open.locks_writes()) {
            open.scope.held.release_ahead().await;
        }
    }
}
