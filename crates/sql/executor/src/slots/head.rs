//! The head of the log: a stored, recent [`Anchor`], from which the current position is counted.
//!
//! It is valid while a slot is, since only then the journal keeps what follows it. The commit that
//! creates the first valid slot writes it anew. Its value is the format (1) and the anchor.
//!
//! Storing it is a commit too, which must not cause the next one, or no cluster would rest.

use std::pin::pin;

use bytes::Bytes;
use futures::future::{Either, select};
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::{Attempts, Store, Transaction};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::stored::ATTEMPTS;
use super::{Anchor, Listing, Slot, Slots, WalReader, present};

const FORMAT: u8 = 1;
/// A younger head stays, so that the nodes do not all store one. Storing one takes less than this.
const FRESH_NANOS: u64 = 5_000_000_000;
/// The jobs that a commit wakes run within this time. A later run without a newer commit was woken
/// by the leases that readers add to the journal. It moves the head, so that those can be trimmed.
const NOTICED_NANOS: u64 = 60_000_000_000;
/// After so long, the head is stored as far as it has come.
const ADVANCE_TIMEOUT_MS: u64 = 60_000;

fn encode(head: Anchor) -> Bytes {
    let mut out = vec![FORMAT];
    head.encode(&mut out);
    out.into()
}

pub(super) fn decode(value: &[u8]) -> SqlResult<Anchor> {
    let head = value.strip_prefix(&[FORMAT]).and_then(Anchor::decode);
    head.ok_or_else(|| {
        SqlError::new(state::DATA_CORRUPTED, "the stored WAL position cannot be read")
            .hint("Use the version of Meridian that has written it, or a later one.")
    })
}

impl Listing {
    /// The latest stored anchor. `None`: positions are not being counted.
    fn latest(&self) -> Option<Anchor> {
        let of_slots = self.valid().map(|slot| slot.restart).max()?;
        Some(self.head?.max(of_slots))
    }

    /// Returns the first anchor of a slot that `txn`, which has read this listing, creates.
    pub(super) async fn admit(&self, txn: &dyn Transaction) -> SqlResult<Anchor> {
        txn.check_at_commit(keys::wal_head()).await?;
        let idlest = self.valid().min_by_key(|slot| slot.confirmed);
        if let Some((latest, other)) = self.latest().zip(idlest) {
            // After a moment without slots, someone may have been given the time as a position.
            txn.check_at_commit(keys::slot(&other.name)).await?;
            return Ok(latest);
        }
        let now = Anchor::timed(self.snapshot + 1);
        if self.may_count || self.head.is_some() {
            txn.put(keys::wal_head(), encode(now)).await?;
        }
        Ok(now)
    }

    /// For when the commits after the latest anchor are gone, as after a restore.
    async fn mark_all_lost(&self, store: &dyn Store) -> SqlResult<()> {
        for slot in &self.slots {
            slot.mark_lost(store, slot.restart.at).await?;
        }
        Ok(())
    }
}

impl Slots {
    /// A read-only transaction that sees all acknowledged commits, and the anchor after them.
    pub(super) async fn locate(&self) -> SqlResult<(Box<dyn Transaction>, Anchor)> {
        let store = &*self.store;
        loop {
            let (txn, snapshot) = present(store).await?;
            let listing = Listing::read(&*txn).await?;
            let Some(latest) = listing.latest() else {
                return Ok((txn, Anchor::timed(snapshot + 1)));
            };
            let own = self.located.lock().filter(|(from, _)| *from == latest);
            let mut reader = WalReader::new(store, own.map_or(latest, |(_, found)| found));
            match reader.anchor_at(snapshot + 1).await {
                Ok(found) => {
                    *self.located.lock() = Some((latest, found));
                    return Ok((txn, found));
                }
                Err(error) if error.code == state::SNAPSHOT_TOO_OLD => listing.mark_all_lost(store).await?,
                Err(error) => return Err(error),
            }
        }
    }

    /// The anchor after all acknowledged commits.
    pub async fn current(&self) -> SqlResult<Anchor> {
        let (txn, anchor) = self.locate().await?;
        txn.rollback().await;
        Ok(anchor)
    }
}

/// Moves the head to the present, and with it the slots that have confirmed every event, so that
/// they do not hold the journal back. After an upgrade, it begins the counting.
///
/// `last_commit`: the timestamp of the cluster's newest commit, if that is known.
pub async fn advance_head(store: &dyn Store, last_commit: Option<u64>) -> SqlResult<()> {
    let Some(listing) = Listing::records(store).await? else {
        return Ok(());
    };
    let now = listing.snapshot + 1;
    let is_fresh = listing.head.is_some_and(|head| head.at + FRESH_NANOS > now);
    if is_fresh || !listing.may_count || listing.valid().next().is_none() {
        return Ok(());
    }
    let next = match listing.latest() {
        Some(latest) => next_head(store, latest, last_commit, now).await,
        None => Ok(Some(Anchor::timed(now))),
    };
    match next {
        Ok(Some(head)) => replace_head(store, listing.head, head).await,
        Ok(None) => Ok(()),
        Err(error) if error.code == state::SNAPSHOT_TOO_OLD => listing.mark_all_lost(store).await,
        Err(error) => Err(error),
    }
}

/// The anchor of the present. `None`: nothing but the head was committed since it was counted.
async fn next_head(
    store: &dyn Store,
    latest: Anchor,
    last_commit: Option<u64>,
    now: u64,
) -> SqlResult<Option<Anchor>> {
    let may_be_own = |at: &u64| *at < latest.at + FRESH_NANOS && now < at + NOTICED_NANOS;
    if let Some(last_commit) = last_commit.filter(may_be_own) {
        let mut reader = WalReader::new(store, latest);
        while reader.anchor.at <= last_commit {
            match reader.step().await? {
                // A commit that is in the log without events has stored the head.
                Some(commit) if commit.timestamp == last_commit && commit.events.is_empty() => {
                    return Ok(None);
                }
                Some(_) => break,
                None => {}
            }
        }
    }
    count(store, latest, now).await.map(Some)
}

/// Stores the head and the slots that follow it in one commit, unless it is no longer `old`.
async fn replace_head(store: &dyn Store, old: Option<Anchor>, head: Anchor) -> SqlResult<()> {
    let mut attempts = Attempts::at_most(ATTEMPTS);
    loop {
        // Dropping it rolls it back.
        let txn = store.begin(attempts.begin).await?;
        let listing = Listing::read(&*txn).await?;
        if listing.head != old {
            return Ok(());
        }
        txn.put(keys::wal_head(), encode(head)).await?;
        for slot in listing.valid() {
            if Some(slot.confirmed) == head.counted && slot.restart < head {
                let following = Slot {
                    restart: head,
                    ..slot.clone()
                };
                txn.put(keys::slot(&slot.name), following.encode()).await?;
            }
        }
        match txn.commit().await {
            Err(error) if attempts.retry_after(&error) => {}
            result => return result,
        }
    }
}

/// Counts up to the timestamp `to`, or as far as time allows.
async fn count(store: &dyn Store, from: Anchor, to: u64) -> SqlResult<Anchor> {
    let mut reader = WalReader::new(store, from);
    let timeout = store.sleep(ADVANCE_TIMEOUT_MS);
    if let Either::Left((anchor, _)) = select(pin!(reader.anchor_at(to)), timeout).await {
        return anchor;
    }
    Ok(reader.anchor)
}
