//! A listing does not tell which rows a bulk locker holds (R23d), may be cut off, or may show new
//! holders each time. The publisher of a layer then locks all its rows, which holds up no writer of
//! other rows.

use meridian_sql_ir::catalog::keys;
use meridian_sql_types::SqlResult;
use meridian_sql_types::error::Refusal;
use meridian_sql_types::random::identifier;
use meridian_types::limits::MAX_BATCH_KEYS;
use meridian_types::{LockEntry, LockList, LockRequest, LockerId, MAX_PACKED_BYTES, TableKey};

use super::write_lock;
use crate::buffer::ALL;
use crate::commit::Commit;
use crate::layer::Layer;

/// The list, and the set of the locker.
const COPIES: usize = 2;

/// Whether another session has packed locks in a table of the layer.
pub(super) fn meets_packed(entries: &[LockEntry], database: u32, session: u64, layer: &Layer) -> bool {
    entries
        .iter()
        .filter(|entry| entry.locker.is_bulk() && entry.locker.session != session)
        .filter_map(|entry| TableKey::parse(&entry.lock.key.0))
        .any(|key| key.database == database && layer.covers(key.storage))
}

impl Commit {
    /// Locks the rows, unique keys and guard keys of its layer, or its tables if they are too many.
    pub(super) async fn lock_all_rows(&mut self, layer: &Layer) -> SqlResult<()> {
        // The holders may be waiting for its fences.
        self.waits.end().await;
        let (mut writes, mut all) = (self.workspace.writes_within(&ALL), LockList::default());
        let mut memory = self.workspace.buffer.budget.reserve(0)?;
        while let Some((key, version)) = writes.next().await? {
            if self.is_lockable(&key, layer) {
                all.push(&write_lock(key, version.value.is_none()));
            }
            if all.size_bytes() > MAX_PACKED_BYTES || memory.set(COPIES * all.size_bytes()).is_err() {
                drop((all, memory));
                return self.lock_tables(layer).await;
            }
        }
        let id = LockerId::bulk(self.waits.session, identifier());
        let Some(locker) = self.workspace.shared.store().locker(id) else {
            return Err(Refusal::LocksUnavailable.error());
        };
        self.waits.bulk_locker = Some(locker.clone());
        self.waits.bulk_memory = Some(Box::new(memory));
        let mut rest = all.locks();
        loop {
            let request = LockRequest {
                locks: rest.by_ref().take(MAX_BATCH_KEYS).collect(),
                watched: Vec::new(),
                wait: self.wait_for_rows(),
                is_firm: true,
            };
            if request.locks.is_empty() {
                self.waits.has_all_rows = true;
                return Ok(());
            }
            if !self.lock_with(locker.clone(), request, true).await? {
                self.waits.end().await;
                return Err(Refusal::LocksUnavailable.error());
            }
        }
    }

    /// Whether a written key is in the layer, and others may have locked it.
    fn is_lockable(&self, key: &[u8], layer: &Layer) -> bool {
        let Some((parsed, index)) = TableKey::parse(key).zip(keys::index_of(key)) else {
            return false;
        };
        let catalog = self.horizon.catalog.as_ref();
        layer.covers(parsed.storage)
            && !parsed.is_control()
            && !catalog.is_some_and(|catalog| catalog.is_derived_index(parsed.storage, index))
    }
}
