//! The head of the log: a stored, recent [`Anchor`], from which the current position is counted.
//!
//! It is valid while a slot is, since only then the journal keeps what follows it. The commit that
//! creates the first valid slot writes it anew. Its value is the format (1) and the anchor.

use std::pin::pin;

use bytes::Bytes;
use futures::future::{Either, select};
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::{Store, Transaction};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::stored::{change, change_key};
use super::{Anchor, Listing, Slot, Slots, WalReader, present};

const FORMAT: u8 = 1;
/// A younger head was just advanced by another node.
const FRESH_NANOS: u64 = 5_000_000_000;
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
pub async fn advance_head(store: &dyn Store) -> SqlResult<()> {
    let Some(listing) = Listing::records(store).await? else {
        return Ok(());
    };
    let now = listing.snapshot + 1;
    let is_fresh = listing.head.is_some_and(|head| head.at + FRESH_NANOS > now);
    if is_fresh || !listing.may_count || listing.valid().next().is_none() {
        return Ok(());
    }
    let head = match listing.latest() {
        None => Anchor::timed(now),
        Some(latest) => match count(store, latest, now).await {
            Err(error) if error.code == state::SNAPSHOT_TOO_OLD => return listing.mark_all_lost(store).await,
            counted => counted?,
        },
    };
    let replace = |old: Option<Bytes>| -> SqlResult<Option<Bytes>> {
        let is_unchanged = old == listing.head.map(encode);
        Ok(if is_unchanged { Some(encode(head)) } else { old })
    };
    change_key(store, keys::wal_head(), &replace).await?;
    for slot in &listing.slots {
        if slot.is_lost || Some(slot.confirmed) != head.counted {
            continue;
        }
        let follow = |mut old: Option<Slot>| -> SqlResult<Option<Slot>> {
            if let Some(old) = old.as_mut().filter(|old| old.confirmed == slot.confirmed) {
                old.restart = old.restart.max(head);
            }
            Ok(old)
        };
        change(store, &slot.name, &follow).await?;
    }
    Ok(())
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
