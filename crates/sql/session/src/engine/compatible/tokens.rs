//! Keeps online changes out of the only attempt of a transaction with a token.
//!
//! It can pass what its last snapshot shows, but nothing that commits between that and its own
//! commit. Its lock on a table stops no online change, so both take the table's *commit gate* as
//! their last lock. That is held only for a commit, so no timeout applies.
//!
//! Gates cost a round trip, so a small commit takes them only if its snapshot shows an incomplete
//! index of its tables, or a warning.

mod warning;

use std::collections::BTreeSet;

use meridian_sql_executor::lock_on;
use meridian_sql_ir::catalog::{Index, keys};
use meridian_sql_ir::features::Feature;
use meridian_sql_types::{Context, SqlResult};
use meridian_types::{Key, KeyRange, Lock, LockMode};

use crate::engine::Engine;
use crate::engine::locks::UNTIMED;
use crate::engine::transaction::TransactionState;

fn commit_gate(storage: u32, mode: LockMode) -> Lock {
    lock_on(keys::lock_marker(storage, u64::MAX - 1), mode)
}

impl Engine {
    /// Takes the last snapshot of a transaction with a token that has no gates yet. If that shows
    /// an online change, it takes them and another snapshot. The result is [`Self::refresh`]'s.
    pub(in crate::engine) async fn refresh_past_builders(
        &self,
        open: &mut TransactionState,
        context: &Context,
    ) -> SqlResult<bool> {
        if !open.may_take_gates() {
            return self.refresh(open).await;
        }
        open.workspace.expect_after_refresh(vec![keys::change_warning()]);
        if !self.refresh(open).await? {
            return Ok(false);
        }
        if !open.expects_builders() && !self.has_warning(&open.workspace.committed()).await? {
            return Ok(true);
        }
        open.lock_out_builders(context).await?;
        self.refresh(open).await
    }
}

impl TransactionState {
    /// With a token: whether it needs [`Self::lock_out_builders`] even without a warning.
    pub(in crate::engine) fn expects_builders(&self) -> bool {
        let may_take_gates = self.may_take_gates();
        let is_built = |storage: u32| {
            self.backfilled(storage).next().is_some()
                && (may_take_gates || self.workspace.has_weak_locks() && self.has_written(storage))
        };
        // A large commit takes too long to rely on a warning.
        may_take_gates && self.workspace.is_large() || self.gated_tables().into_iter().any(is_built)
    }

    fn may_take_gates(&self) -> bool {
        self.scope.held.count() > 0 && Feature::OnlineChanges.is_enabled(&*self.txn)
    }

    fn gated_tables(&self) -> BTreeSet<u32> {
        let used = self.scope.locks.uses().into_iter().map(|used| used.lock.storage);
        used.filter(|storage| self.is_open_to_others(*storage)).collect()
    }

    /// With a token: keeps builders from its keys and from the versions of its tables, so that its
    /// next snapshot shows all that they write there before the commit.
    pub(in crate::engine) async fn lock_out_builders(&self, context: &Context) -> SqlResult<()> {
        let held = &self.scope.held;
        if self.needs_commit_locks() {
            self.take_commit_locks(context).await?;
        }
        held.note_outdated(self.take_write_locks(context).await?);
        if Feature::OnlineChanges.is_enabled(&*self.txn) {
            let (mut gates, mut versions) = (Vec::new(), Vec::new());
            for storage in self.gated_tables() {
                // In a mode for rows, overlapping commits would pass a waiting change forever.
                gates.push(commit_gate(storage, LockMode::AccessShare));
                versions.push(KeyRange::point(Key(keys::table_version(storage))));
            }
            let grant = held.take(gates, versions, UNTIMED).await?;
            held.note_outdated(grant.unwrap_or_default().newest.0);
        }
        Ok(())
    }

    /// For an online change that is about to write the versions of these tables. It has warned
    /// the tokens, or its index is in the catalog.
    pub(in crate::engine) async fn lock_out_tokens(&self, tables: BTreeSet<u32>) -> SqlResult<()> {
        let gates = Vec::from_iter(
            tables
                .into_iter()
                .map(|storage| commit_gate(storage, LockMode::ForUpdate)),
        );
        self.scope.held.take(gates, Vec::new(), UNTIMED).await.map(drop)
    }

    /// Whether a builder may write this key.
    pub(in crate::engine) fn is_backfilled_key(&self, key: &[u8]) -> bool {
        let entry = keys::storage(key).zip(keys::index_of(key));
        entry.is_some_and(|(storage, id)| self.backfilled(storage).any(|index| index.id == id))
    }

    fn backfilled(&self, storage: u32) -> impl Iterator<Item = &Index> {
        let indexes = self
            .shared_table(storage)
            .into_iter()
            .flat_map(|table| &table.indexes);
        indexes.filter(|index| index.is_building)
    }
}
