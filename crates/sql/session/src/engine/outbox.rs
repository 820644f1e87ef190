//! Deletes the [row events](meridian_sql_ir::events) that replication slots no longer need.
//!
//! Slots read the keys of the outbox from the journal, so storage need not keep those. But they
//! read staged parts from storage. The mark of such parts is empty at first. It then gets the
//! snapshot and the time (eight bytes each) at which it was found, which are after its commit.

use bytes::{Buf, Bytes};
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::records::try_commit;
use meridian_sql_ir::store::{Begin, KeyValue, Transaction, Validation, first_keys};
use meridian_sql_types::SqlResult;

use super::Engine;

/// Staged parts stay at least this long, for a slot that is being created at an earlier position.
pub const KEPT_MICROS: i64 = 600_000_000;
/// How many marks one transaction handles.
const MARKS: u64 = 1_000;

impl Engine {
    /// Empties a generation of the outbox, and hands staged parts over to garbage collection.
    pub(super) async fn trim_outbox(&self) -> SqlResult<()> {
        let (now, mut from) = ((self.clock)(), Bytes::from_static(keys::RETAINED_EVENTS));
        let cleared = self.clear_generation(now).await;
        loop {
            let txn = self.store.begin(Begin::default()).await?;
            let marks = first_keys(&*txn, from, keys::prefix_end(keys::RETAINED_EVENTS), MARKS).await?;
            let Some((last, _)) = marks.last() else {
                txn.rollback().await;
                return cleared;
            };
            // An older mark waits only for a slot, whose progress is a commit.
            if marks.iter().any(|(_, value)| !is_obsolete(value, None, now)) {
                self.jobs.garbage.wake();
            }
            from = [last.as_ref(), &[0]].concat().into();
            self.advance_marks(&*txn, &marks, now).await?;
            if !try_commit(&*txn).await? {
                self.jobs.garbage.wake();
            }
        }
    }

    async fn clear_generation(&self, now: i64) -> SqlResult<()> {
        // The one before the present one may have commits in flight.
        let start = keys::outbox_generation(now.saturating_sub(2 * keys::GENERATION_MICROS));
        let (end, start) = (keys::prefix_end(&start), Bytes::from(start));
        let txn = self.store.begin(Begin::default()).await?;
        let is_empty = first_keys(&*txn, keys::outbox(), keys::prefix_end(&keys::outbox()), 1)
            .await?
            .is_empty();
        if !is_empty {
            self.jobs.garbage.wake();
        }
        if is_empty || first_keys(&*txn, start.clone(), end.clone(), 1).await?.is_empty() {
            txn.rollback().await;
            return Ok(());
        }
        txn.clear(start, end).await?;
        try_commit(&*txn).await.map(drop)
    }

    /// `txn` has read the marks.
    async fn advance_marks(&self, txn: &dyn Transaction, marks: &[KeyValue], now: i64) -> SqlResult<()> {
        let Some(snapshot) = txn.validation().and_then(Validation::snapshot) else {
            return Ok(());
        };
        let oldest_slot = self.oldest_slot().await?;
        for (mark, value) in marks {
            if value.is_empty() {
                let found = [snapshot.to_be_bytes(), now.to_be_bytes()].concat();
                txn.put(mark.clone(), found.into()).await?;
            } else if is_obsolete(value, oldest_slot, now)
                && let Some(storage) = keys::retained_storage(mark)
            {
                txn.put(keys::garbage(storage), Bytes::new()).await?;
                txn.delete(mark.clone()).await?;
            }
        }
        Ok(())
    }
}

/// Whether no slot can need the parts whose mark has this value.
pub fn is_obsolete(mut found: &[u8], oldest_slot: Option<u64>, now: i64) -> bool {
    let (Ok(snapshot), Ok(micros)) = (found.try_get_u64(), found.try_get_i64()) else {
        return false;
    };
    now.saturating_sub(micros) >= KEPT_MICROS && oldest_slot.is_none_or(|position| position >= snapshot)
}
