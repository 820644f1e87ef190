//! Moves the start of a new slot past the writers whose events are outdated: see [`Coverage`].

use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::catalog::{self, Catalog, keys};
use meridian_sql_ir::events::Coverage;
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::store::{Begin, CommitOptions};
use meridian_sql_types::backends::WaitEvent;
use meridian_sql_types::{Context, SqlResult};
use meridian_types::{LockMode, LockWait};

use super::stored::{ATTEMPTS, change_key};
use super::{Reserved, Slots, Writers};
use crate::locks::lock_timeout;
use crate::{HeldLocks, Tenure, Waiting, lock_on, table_lock};

/// How many fences one commit writes.
const CHUNK: usize = 1_000;
/// The pause between two questions for writers grows with the wait, within these bounds.
const MIN_PAUSE_MS: u64 = 5;
const MAX_PAUSE_MS: u64 = 500;

/// What the session that creates a slot waits with.
pub struct Creator<'a> {
    /// Finds the open writers.
    pub writers: &'a dyn Writers,
    /// A new holder of locks.
    pub held: HeldLocks,
    /// Any committed catalog of its database.
    pub catalog: &'a Arc<Catalog>,
    /// Its context.
    pub context: &'a Context,
}

impl Slots {
    /// Gives a slot a start after which all commits have the events of its snapshot's publications.
    pub async fn settle(&self, reserved: &mut Reserved, creator: &Creator<'_>) -> SqlResult<()> {
        loop {
            let coverage = Coverage::read(&*reserved.pin).await?;
            if coverage.is_settled() {
                return Ok(());
            }
            let latest = catalog::load(&*reserved.pin, creator.catalog).await?;
            let (held, tables) = (&creator.held, published_storage(&latest));
            let waiting = Waiting::of(creator.context);
            let _shown = creator.context.backend.show_wait(WaitEvent::Relation);
            // Locks also show the writers of processes that cannot be asked, and deadlocks.
            if !tables.is_empty() && Feature::OnlineChanges.is_enabled(&*reserved.pin) {
                let locks = Vec::from_iter(tables.iter().map(|table| table_lock(*table, LockMode::Share)));
                held.wait_for_holders(locks, waiting).await?;
            }
            self.wait_for_writers(creator, coverage.changed, waiting.timeout_ms)
                .await?;
            self.fence(held, &tables, coverage.changed).await?;
            let (pin, start) = self.locate().await?;
            reserved.pin = pin.into();
            reserved.start = start;
        }
    }

    /// No owner knows of this wait, so it ends as soon as it could be part of a deadlock.
    async fn wait_for_writers(&self, creator: &Creator<'_>, version: u64, timeout_ms: u64) -> SqlResult<()> {
        let database = creator.catalog.database.number;
        let mut waited_ms: u64 = 0;
        while creator.writers.has_older(database, version).await && !self.blocks_others().await? {
            if (1..=waited_ms).contains(&timeout_ms) {
                return Err(lock_timeout());
            }
            let pause_ms = (waited_ms / 4).clamp(MIN_PAUSE_MS, MAX_PAUSE_MS);
            self.store.sleep(pause_ms).await;
            waited_ms += pause_ms;
        }
        Ok(())
    }

    async fn blocks_others(&self) -> SqlResult<bool> {
        let entries = self.store.locks().await?;
        let mut waits = entries.iter().filter_map(|entry| entry.waiting.as_ref());
        Ok(waits.any(|wait| wait.blocked_by.contains(&self.session)))
    }

    /// Refuses the writers that were outdated by the changes up to this version.
    async fn fence(&self, held: &HeldLocks, tables: &[u32], version: u64) -> SqlResult<()> {
        // Others hold a gate only for one commit.
        let waiting = Waiting {
            wait: LockWait::Patiently,
            tenure: Tenure::Firm,
            timeout_ms: 0,
        };
        for chunk in tables.chunks(CHUNK) {
            let fences = Vec::from_iter(chunk.iter().copied().map(keys::fence));
            let gates = Vec::from_iter(
                chunk
                    .iter()
                    .map(|table| lock_on(keys::commit_gate(*table), LockMode::ForUpdate)),
            );
            held.take(gates, Vec::new(), waiting).await?;
            let written = self.write_back(&fences).await;
            held.release_all().await;
            written?;
        }
        let raise =
            |old: Option<Bytes>| -> SqlResult<Option<Bytes>> { Ok(old.max(Some(Coverage::encode(version)))) };
        change_key(&*self.store, keys::settled_publications(), &raise)
            .await
            .map(drop)
    }

    /// Writes fences as they are, so that the writers of their tables need a newer snapshot.
    async fn write_back(&self, fences: &[Bytes]) -> SqlResult<()> {
        let mut attempts = 1;
        let mut begin = Begin::default();
        loop {
            let txn = self.store.begin(begin).await?;
            let values = txn.get(fences.to_vec(), false).await?;
            for (key, value) in fences.iter().zip(values) {
                match value {
                    Some(value) => txn.put(key.clone(), value).await?,
                    None => txn.delete(key.clone()).await?,
                }
            }
            // A fold holds its fence until it ends, and commits with a token are waiting.
            if let Some(validation) = txn.validation() {
                validation.set_commit_options(CommitOptions {
                    ignores_locks: true,
                    ..CommitOptions::default()
                });
            }
            match txn.commit().await {
                Err(error) if error.is_refusal() && attempts < ATTEMPTS => {
                    attempts += 1;
                    begin = Begin::after(&error);
                }
                result => return result,
            }
        }
    }
}

/// Ascending, which is the order in which writers take their gates.
fn published_storage(catalog: &Catalog) -> Vec<u32> {
    let tables = catalog.tables_in(catalog.publications());
    let mut storage = Vec::from_iter(tables.iter().map(|table| table.storage));
    storage.sort_unstable();
    storage
}
