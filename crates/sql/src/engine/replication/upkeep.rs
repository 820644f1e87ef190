//! The background work for replication slots.

use futures::StreamExt;
use futures::future::{BoxFuture, Either, select};
use meridian_sql_executor::slots::{Listing, Slot};
use meridian_sql_ir::store::{Committed, Store};
use meridian_sql_types::SqlResult;
use meridian_sql_types::error::state;

use super::sender::unconfirmed;
use crate::engine::{Engine, Engines};

/// After a takeover, the session of a temporary slot has restored its lock within this time.
const RENEWAL_MS: u64 = 5_000;
/// Slots that lag less are not checked: their consumers would notice a loss.
const BEHIND_NANOS: u64 = 30_000_000_000;
const PROBE_TIMEOUT_MS: u64 = 10_000;

/// What the replication slots of all databases need.
#[derive(Clone, Copy, Debug)]
pub struct SlotHold {
    /// The snapshot in which they were read.
    pub snapshot: u64,
    /// The commits after this timestamp. `None`: there is no slot that is not lost.
    pub confirmed: Option<u64>,
}

impl Engine {
    /// The timestamp after which the slots of this database need the commits.
    pub(in crate::engine) async fn oldest_slot(&self) -> SqlResult<Option<u64>> {
        let database = self.known_catalog().database.number;
        // A node that has just started may not know the cluster version yet.
        let listing = Listing::records(&*self.store).await?;
        let oldest = listing.map_or(Some(0), |listing| listing.oldest(Some(database)));
        Ok(oldest.map(|position| position.saturating_sub(1)))
    }
}

impl Engines {
    /// What the journal must retain. `None`: the cluster version has no slots.
    pub fn needed_by_slots(&self) -> BoxFuture<'_, SqlResult<Option<SlotHold>>> {
        Box::pin(async move {
            let Some(listing) = Listing::records(&*self.first.store).await? else {
                return Ok(None);
            };
            Ok(Some(SlotHold {
                snapshot: listing.snapshot,
                confirmed: listing.oldest(None).map(|position| position.saturating_sub(1)),
            }))
        })
    }

    /// Deletes the records of slots that have ended, and marks those whose changes are gone, so
    /// that neither hold the journal back. Must be called about every minute.
    pub fn check_slots(&self) -> BoxFuture<'_, SqlResult<()>> {
        Box::pin(async move {
            let store = &*self.first.store;
            let Some(listing) = Listing::with_users(store).await? else {
                return Ok(());
            };
            let slots = listing.slots.iter().cloned();
            let (mut existing, ended): (Vec<Slot>, Vec<Slot>) = slots.partition(|slot| listing.exists(slot));
            remove_ended(store, ended).await?;
            existing.retain(|slot| {
                !slot.is_lost && slot.confirmed.saturating_add(BEHIND_NANOS) < listing.snapshot
            });
            existing.sort_by_key(|slot| slot.confirmed);
            for slot in existing {
                // All databases share the journal, so the later slots are complete too.
                if !is_trimmed(store, &slot).await? {
                    break;
                }
                slot.mark_lost(store, slot.confirmed).await?;
            }
            Ok(())
        })
    }
}

async fn remove_ended(store: &dyn Store, ended: Vec<Slot>) -> SqlResult<()> {
    if ended.is_empty() {
        return Ok(());
    }
    store.sleep(RENEWAL_MS).await;
    let Some(listing) = Listing::with_users(store).await? else {
        return Ok(());
    };
    for slot in ended {
        if !listing.exists(&slot) {
            slot.remove(store).await?;
        }
    }
    Ok(())
}

/// Reads the beginning of a slot's changes. Without an answer, it is not known to be trimmed.
async fn is_trimmed(store: &dyn Store, slot: &Slot) -> SqlResult<bool> {
    let (mut feed, mut timeout) = (unconfirmed(store, slot), store.sleep(PROBE_TIMEOUT_MS));
    loop {
        match select(feed.next(), &mut timeout).await {
            Either::Left((Some(Ok(Committed::Through(through))), _)) if through < slot.confirmed => {}
            Either::Left((Some(Err(error)), _)) if error.code == state::SNAPSHOT_TOO_OLD => return Ok(true),
            Either::Left((Some(Err(error)), _)) => return Err(error),
            Either::Left(_) | Either::Right(_) => return Ok(false),
        }
    }
}
