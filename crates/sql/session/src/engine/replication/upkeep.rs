//! The background work for replication slots.

use std::collections::BTreeMap;
use std::pin::pin;

use futures::future::{BoxFuture, Either, select};
use meridian_sql_executor::slots::{Listing, Slot, WalReader, advance_head};
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::catalog::subscriptions::{Status, Subscription};
use meridian_sql_ir::liveness::Clock;
use meridian_sql_ir::records::load_range;
use meridian_sql_ir::store::{Begin, Store};
use meridian_sql_jobs::Job;
use meridian_sql_types::SqlResult;
use meridian_sql_types::error::state;

use crate::engine::{Engine, Engines};

/// After an outage, the lock or claim of a temporary slot is restored within this time.
const RENEWAL_MS: u64 = 5_000;
/// Slots that lag less are not checked: their consumers would notice a loss.
const BEHIND_NANOS: u64 = 30_000_000_000;
const PROBE_TIMEOUT_MS: u64 = 10_000;

/// What the replication slots of all databases need, and what operators are told of replication.
#[derive(Clone, Debug)]
pub struct SlotHold {
    /// The snapshot in which they were read.
    pub snapshot: u64,
    /// For each slot that is not lost, the timestamp from which it needs the commits.
    pub valid_slots: BTreeMap<String, u64>,
    /// The names of the others.
    pub lost_slots: Vec<String>,
    /// The subscriptions that have not got past their last error.
    pub failing_subscriptions: Vec<String>,
    /// Whether the subscriptions could be read. If not, none is listed as failing.
    pub is_complete: bool,
}

impl Engine {
    /// The timestamp after which the slots of this database need the commits.
    pub(in crate::engine) async fn oldest_slot(&self) -> SqlResult<Option<u64>> {
        let database = self.known_catalog().database.number;
        // A node that has just started may not know the cluster version yet.
        let Some(listing) = Listing::records(&*self.store).await? else {
            return Ok(Some(0));
        };
        let own = listing.valid().filter(|slot| slot.database == database);
        Ok(own.map(|slot| slot.restart.at.saturating_sub(1)).min())
    }
}

impl Engines {
    /// What the journal must retain. `None`: the cluster version has no slots.
    pub fn needed_by_slots(&self) -> BoxFuture<'_, SqlResult<Option<SlotHold>>> {
        Box::pin(async move {
            let Some(listing) = Listing::records(&*self.first.store).await? else {
                return Ok(None);
            };
            // The hold must not depend on subscriptions.
            let failing = failing_subscriptions(&*self.first.store).await;
            if let Err(error) = &failing {
                tracing::debug!(sqlstate = error.code, "the subscriptions cannot be read");
            }
            let lost = listing.slots.iter().filter(|slot| slot.is_lost);
            Ok(Some(SlotHold {
                snapshot: listing.snapshot,
                valid_slots: listing
                    .valid()
                    .map(|slot| (slot.name.clone(), slot.restart.at))
                    .collect(),
                lost_slots: lost.map(|slot| slot.name.clone()).collect(),
                is_complete: failing.is_ok(),
                failing_subscriptions: failing.unwrap_or_default(),
            }))
        })
    }

    /// Stores the current LSN. Must be called after commits while there are slots. `last_commit`:
    /// the timestamp of the cluster's newest one, if that is known.
    pub fn advance_wal_head(&self, last_commit: Option<u64>) -> BoxFuture<'_, SqlResult<()>> {
        Box::pin(advance_head(&*self.first.store, last_commit))
    }

    /// Deletes the records of slots that have ended, and marks those whose changes are gone, so
    /// that neither hold the journal back.
    pub fn check_slots<'a>(&'a self, job: &'a Job) -> BoxFuture<'a, SqlResult<()>> {
        Box::pin(async move {
            let (store, clock) = (&*self.first.store, &self.first.clock);
            let Some(listing) = Listing::with_users(store, clock()).await? else {
                return Ok(());
            };
            if listing.slots.iter().any(|slot| listing.may_end_silently(slot)) {
                job.wake();
            }
            let slots = listing.slots.iter().cloned();
            let (mut existing, ended): (Vec<Slot>, Vec<Slot>) = slots.partition(|slot| listing.exists(slot));
            remove_ended(store, clock, ended).await?;
            existing.retain(|slot| {
                !slot.is_lost && slot.restart.at.saturating_add(BEHIND_NANOS) < listing.snapshot
            });
            existing.sort_by_key(|slot| slot.restart.at);
            for slot in existing {
                // All databases share the journal, so the later slots are complete too.
                if !is_trimmed(store, &slot).await? {
                    break;
                }
                slot.mark_lost(store, slot.restart.at).await?;
            }
            Ok(())
        })
    }
}

async fn failing_subscriptions(store: &dyn Store) -> SqlResult<Vec<String>> {
    let txn = store.begin(Begin::default()).await?;
    let mut names = Vec::new();
    for subscription in load_range::<Subscription>(&*txn, keys::subscriptions(None)).await? {
        let status = Status::load(&*txn, subscription.oid).await?;
        let is_wanted = subscription.is_enabled || subscription.disables_on_error;
        if is_wanted && status.failure.is_some() {
            names.push(subscription.name);
        }
    }
    txn.rollback().await;
    Ok(names)
}

async fn remove_ended(store: &dyn Store, clock: &Clock, ended: Vec<Slot>) -> SqlResult<()> {
    if ended.is_empty() {
        return Ok(());
    }
    store.sleep(RENEWAL_MS).await;
    let Some(listing) = Listing::with_users(store, clock()).await? else {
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
    let mut reader = WalReader::new(store, slot.restart);
    let reading = pin!(reader.anchor_at(slot.restart.at + 1));
    match select(reading, store.sleep(PROBE_TIMEOUT_MS)).await {
        Either::Left((Err(error), _)) if error.code == state::SNAPSHOT_TOO_OLD => Ok(true),
        Either::Left((Err(error), _)) => Err(error),
        Either::Left(_) | Either::Right(_) => Ok(false),
    }
}
