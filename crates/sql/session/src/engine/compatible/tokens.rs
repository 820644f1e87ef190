//! Keeps online changes out of the only attempt of a transaction with a token.
//!
//! It can pass what its last snapshot shows, but nothing that commits between that and its own
//! commit. Its lock on a table stops no online change, so both take the table's *commit gate* as
//! their last lock. That is held only for a commit, so no timeout applies.

use std::collections::BTreeSet;

use meridian_sql_executor::lock_on;
use meridian_sql_ir::catalog::{Index, keys};
use meridian_sql_ir::features::Feature;
use meridian_sql_types::{Context, SqlResult};
use meridian_types::{Key, KeyRange, Lock, LockMode};

use crate::engine::locks::UNTIMED;
use crate::engine::transaction::TransactionState;

fn commit_gate(storage: u32, mode: LockMode) -> Lock {
    lock_on(keys::lock_marker(storage, u64::MAX - 1), mode)
}

impl TransactionState {
    /// With a token: keeps builders from its keys and from the versions of its tables, so that its
    /// next snapshot shows all that they write there before the commit.
    pub(in crate::engine) async fn lock_out_builders(&self, context: &Context) -> SqlResult<()> {
        let held = &self.scope.held;
        let mut tables = BTreeSet::from_iter(self.scope.locks.uses().iter().map(|used| used.lock.storage));
        tables.retain(|storage| self.is_open_to_others(*storage));
        let is_built =
            |storage: &u32| self.has_written(*storage) && self.backfilled(*storage).next().is_some();
        let meets_backfill = self.workspace.has_weak_locks() && tables.iter().any(is_built);
        let has_gates = Feature::OnlineChanges.is_enabled(&*self.txn) && !tables.is_empty();
        if !(meets_backfill || has_gates && held.count() > 0) {
            return Ok(());
        }
        if self.needs_commit_locks() {
            self.take_commit_locks(context).await?;
        }
        held.note_outdated(self.take_write_locks(context).await?);
        if has_gates {
            let (mut gates, mut versions) = (Vec::new(), Vec::new());
            for storage in tables {
                gates.push(commit_gate(storage, LockMode::ForKeyShare));
                versions.push(KeyRange::point(Key(keys::table_version(storage))));
            }
            let grant = held.take(gates, versions, UNTIMED).await?;
            held.note_outdated(grant.unwrap_or_default().newest.0);
        }
        Ok(())
    }

    /// For an online change that is about to write the versions of these tables.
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
