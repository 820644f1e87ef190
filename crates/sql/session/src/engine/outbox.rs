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
            let ages = marks.iter().map(|(_, value)| age(value, now));
            if let Some(oldest) = ages.filter(|age| *age < KEPT_MICROS).max() {
                self.jobs.garbage.wake_in(KEPT_MICROS.saturating_sub(oldest));
            }
            from = [last.as_ref(), &[0]].concat().into();
            self.advance_marks(&*txn, &marks, now).await?;
            if !try_commit(&*txn).await? {
                self.jobs.garbage.wake();
            }
        }
    }

    /// Empties the generation whose turn it is. The job runs again at the turn of the next one that
    /// has keys.
    async fn clear_generation(&self, now: i64) -> SqlResult<()> {
        let txn = self.store.begin(Begin::default()).await?;
        let mut has_cleared = false;
        if has_keys(&*txn, &keys::outbox()).await? {
            for later in (0..keys::GENERATIONS).map(|turns| turns * keys::GENERATION_MICROS) {
                // The one before the present one may have commits in flight.
                let start = keys::outbox_generation(now.saturating_add(later - 2 * keys::GENERATION_MICROS));
                if !has_keys(&*txn, &start).await? {
                    continue;
                }
                if later > 0 {
                    let passed = now.rem_euclid(keys::GENERATION_MICROS);
                    self.jobs.garbage.wake_in(later - passed);
                    break;
                }
                let end = keys::prefix_end(&start);
                txn.clear(start.into(), end).await?;
                has_cleared = true;
            }
        }
        if !has_cleared {
            txn.rollback().await;
        } else if !try_commit(&*txn).await? {
            self.jobs.garbage.wake();
        }
        Ok(())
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

async fn has_keys(txn: &dyn Transaction, prefix: &[u8]) -> SqlResult<bool> {
    let found = first_keys(txn, Bytes::copy_from_slice(prefix), keys::prefix_end(prefix), 1).await?;
    Ok(!found.is_empty())
}

/// How long ago the mark with this value was found; 0 while it is empty.
fn age(value: &[u8], now: i64) -> i64 {
    let micros = value.get(8..).and_then(|mut time| time.try_get_i64().ok());
    micros.map_or(0, |micros| now.saturating_sub(micros))
}

/// Whether no slot can need the parts whose mark has this value.
pub fn is_obsolete(mut found: &[u8], oldest_slot: Option<u64>, now: i64) -> bool {
    let is_passed = |snapshot| oldest_slot.is_none_or(|position| position >= snapshot);
    age(found, now) >= KEPT_MICROS && found.try_get_u64().is_ok_and(is_passed)
}
