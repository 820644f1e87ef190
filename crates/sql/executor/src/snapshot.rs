//! Hides the writes of a statement from its own scans (Halloween protection).
//!
//! All parts of a statement see the tables as they were before it, but a transaction sees its own
//! writes immediately. So the scans of a statement that reads after writing use a frozen view of
//! the transaction. One with a data-modifying WITH query or a subquery in RETURNING also remembers
//! the rows that it has written, because only one of its parts may change each.

use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::plan::Plan;
use meridian_sql_ir::store::Transaction;
use meridian_sql_types::{SqlError, SqlResult};
use meridian_types::LockMode;
use parking_lot::Mutex;

use crate::locks::LAST_TURN;
use crate::modify::activity;
use crate::spill::{KeySet, Probe};
use crate::write::{Unfinished, Writer};
use crate::{ExecutionContext, Rows, produce};

/// Does nothing outside of [`Plan::Snapshot`].
#[derive(Default)]
pub(crate) struct Snapshot(Mutex<Option<Box<State>>>);

struct State {
    /// The keys of rows.
    written: KeySet,
    writes: u64,
    unfinished: Vec<Unfinished>,
}

impl Snapshot {
    pub(crate) fn is_active(&self) -> bool {
        self.0.lock().is_some()
    }

    /// Notes that the row with this key is written.
    pub(crate) fn record(&self, key: &Bytes) -> SqlResult<()> {
        let Some(state) = &mut *self.0.lock() else {
            return Ok(());
        };
        state.writes += 1;
        state.written.add(key)
    }

    /// How many rows the statement has written.
    pub(crate) fn writes(&self) -> u64 {
        self.0.lock().as_ref().map_or(0, |state| state.writes)
    }

    /// Whether the statement has written the row with this key.
    pub(crate) async fn has_written(&self, key: &Bytes) -> SqlResult<bool> {
        let probe = self.0.lock().as_ref().map(|state| state.written.probe(key));
        probe.unwrap_or(Probe::Known(false)).finds(key).await
    }

    /// Keeps the foreign keys of a writer for the end of the statement, or hands it back.
    pub(crate) fn defer<'r>(&self, writer: Writer<'r>) -> Option<Writer<'r>> {
        let Some(state) = &mut *self.0.lock() else {
            return Some(writer);
        };
        state.unfinished.push(writer.suspend());
        None
    }
}

impl ExecutionContext {
    /// What scans read.
    pub(crate) fn reader(&self) -> &dyn Transaction {
        &**self.frozen.get().unwrap_or(&self.txn)
    }

    /// From now on, its scans see no further writes of the transaction.
    pub fn freeze(&self) -> SqlResult<()> {
        if self.frozen.get().is_none() {
            let view = self.frozen_view()?;
            self.frozen.get_or_init(|| view);
        }
        Ok(())
    }

    /// For a statement inside this one whose scans read another view.
    #[must_use]
    pub fn reading(&self, view: Arc<dyn Transaction>) -> Self {
        let mut inner = self.nested();
        inner.frozen = view.into();
        inner
    }

    pub(crate) fn frozen_view(&self) -> SqlResult<Arc<dyn Transaction>> {
        let view = self.txn.frozen();
        view.ok_or_else(|| SqlError::internal("the transaction cannot hide writes from a statement"))
    }

    /// Notes the locks on all tables that a plan writes. PostgreSQL takes them before any row.
    fn want_targets(&self, plan: &Plan) {
        plan.for_each_input(&mut |input| self.want_targets(input));
        if let Plan::Modify(modify) = plan {
            self.want_lock(&keys::table_version(modify.table.storage), LockMode::RowExclusive);
        }
    }

    pub(crate) fn in_snapshot<'a>(&'a self, input: &'a Plan, env: Arc<Env>) -> Rows<'a> {
        produce(move |mut out| async move {
            let first = first_modify(input).map(|modify| activity(modify, &env));
            let _shown = first.and_then(|first| env.context.progress.begin(first));
            self.want_targets(input);
            self.freeze()?;
            let state = State {
                written: KeySet::new(self, &env),
                writes: 0,
                unfinished: Vec::new(),
            };
            *self.snapshot.0.lock() = Some(Box::new(state));
            out.forward(self.rows(input, env.clone())).await?;
            // Foreign keys see all writes.
            let state = self.snapshot.0.lock().take();
            for unfinished in state.map(|state| state.unfinished).unwrap_or_default() {
                unfinished.resume(self).finish().await?;
            }
            if !self.after_events.is_empty() {
                Box::pin(self.fire_after(&env)).await?;
            }
            self.reach_turn(LAST_TURN);
            Ok(())
        })
    }
}

/// The statement itself if it writes, and otherwise the first WITH query that does.
fn first_modify(plan: &Plan) -> Option<&meridian_sql_ir::plan::Modify> {
    let mut found = plan.main_modify();
    if found.is_none() {
        plan.for_each_input(&mut |input| found = found.or_else(|| first_modify(input)));
    }
    found
}
