//! Reads and changes the records of slots, in transactions of their own: as in PostgreSQL, no
//! rollback undoes the change of a slot.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_sql_ir::catalog::databases::FIRST;
use meridian_sql_ir::catalog::{Database, keys};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::liveness::AT_REST;
use meridian_sql_ir::store::{Attempts, Begin, Store, Transaction, read_range};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult, random};
use meridian_types::LockEntry;

use super::{Anchor, Slot, head};

/// How often a change is tried under conflicts on the same key.
pub(super) const ATTEMPTS: usize = 100;

/// A read-only transaction that sees all acknowledged commits, and its snapshot.
pub async fn present(store: &dyn Store) -> SqlResult<(Box<dyn Transaction>, u64)> {
    let txn = store.begin(Begin::only_reading()).await?;
    txn.get(vec![keys::catalog_version()], false).await?;
    let snapshot = txn.validation().and_then(|validation| validation.snapshot());
    Ok((txn, snapshot.ok_or_else(too_early)?))
}

pub(super) fn too_early() -> SqlError {
    Feature::Replication.refusal("replication")
}

/// A number that tells the cluster from others. It is drawn when it is first needed.
pub async fn system_identifier(store: &dyn Store) -> SqlResult<String> {
    let drawn = Bytes::from((random::identifier() >> 1).to_string());
    let keep = |old: Option<Bytes>| -> SqlResult<Option<Bytes>> { Ok(old.or_else(|| Some(drawn.clone()))) };
    let stored = change_key(store, keys::system_identifier(), &keep).await?;
    Ok(String::from_utf8_lossy(&stored.unwrap_or_default()).into_owned())
}

/// Gives the new state for the old one. `None`: it does not exist.
pub(super) type Decide<'a, T> = &'a (dyn Fn(Option<T>) -> SqlResult<Option<T>> + Sync);

async fn change_key(store: &dyn Store, key: Bytes, decide: Decide<'_, Bytes>) -> SqlResult<Option<Bytes>> {
    let mut attempts = Attempts::at_most(ATTEMPTS);
    loop {
        // Dropping it rolls it back.
        let txn = store.begin(attempts.begin).await?;
        let old = txn.get(vec![key.clone()], false).await?.pop().flatten();
        let new = decide(old.clone())?;
        match new.clone() {
            _ if new == old => return Ok(new),
            Some(value) => txn.put(key.clone(), value).await?,
            None => txn.delete(key.clone()).await?,
        }
        match txn.commit().await {
            Err(error) if attempts.retry_after(&error) => {}
            result => return result.map(|()| new),
        }
    }
}

/// Creates, changes or deletes a slot atomically, and returns what it has become.
pub(super) async fn change(
    store: &dyn Store,
    name: &str,
    decide: Decide<'_, Slot>,
) -> SqlResult<Option<Slot>> {
    let decode = |value: Option<Bytes>| value.map(|value| Slot::decode(name, &value)).transpose();
    let on_bytes = |old: Option<Bytes>| -> SqlResult<Option<Bytes>> {
        Ok(decide(decode(old)?)?.map(|slot| slot.encode()))
    };
    decode(change_key(store, keys::slot(name), &on_bytes).await?)
}

/// Writes the record of a new slot, which `decide` makes from the old one and its first anchor.
pub(super) async fn insert(
    store: &dyn Store,
    name: &str,
    decide: &(dyn Fn(Option<&Slot>, Anchor) -> SqlResult<Slot> + Sync),
) -> SqlResult<Slot> {
    let mut attempts = Attempts::at_most(ATTEMPTS);
    loop {
        let txn = store.begin(attempts.begin).await?;
        let listing = Listing::read(&*txn).await?;
        let anchor = listing.admit(&*txn).await?;
        let slot = decide(listing.slots.iter().find(|slot| slot.name == name), anchor)?;
        txn.put(keys::slot(name), slot.encode()).await?;
        match txn.commit().await {
            Err(error) if attempts.retry_after(&error) => {}
            result => return result.map(|()| slot),
        }
    }
}

impl Slot {
    /// Deletes the record, unless the slot has another consumer or owner by now.
    pub async fn remove(&self, store: &dyn Store) -> SqlResult<()> {
        let is_other = |old: &Self| (old.generation, old.owner) != (self.generation, self.owner);
        let decide = |old: Option<Self>| -> SqlResult<Option<Self>> { Ok(old.filter(is_other)) };
        change(store, &self.name, &decide).await.map(drop)
    }

    /// Records that transactions are gone, unless the slot has another consumer by now, or has
    /// advanced beyond this timestamp.
    pub async fn mark_lost(&self, store: &dyn Store, at: u64) -> SqlResult<()> {
        let decide = |mut old: Option<Self>| -> SqlResult<Option<Self>> {
            if let Some(old) = &mut old {
                old.is_lost |= old.generation == self.generation && old.restart.at <= at;
            }
            Ok(old)
        };
        change(store, &self.name, &decide).await.map(drop)
    }
}

/// The slots of all databases in one snapshot.
pub struct Listing {
    /// That snapshot.
    pub snapshot: u64,
    /// All records, also those of slots that have [ended](Self::exists).
    pub slots: Vec<Slot>,
    pub(super) head: Option<Anchor>,
    /// Whether all nodes understand positions that count bytes.
    pub(super) may_count: bool,
    databases: Vec<Database>,
    /// Empty without slots.
    locks: Vec<LockEntry>,
    /// By the name of its slot, the session and the expiry of each claim that holds.
    claims: BTreeMap<String, (u64, i64)>,
}

impl Listing {
    /// Reads the records and the head, without the databases.
    pub(super) async fn read(txn: &dyn Transaction) -> SqlResult<Self> {
        let prefix = keys::slot("");
        let head_key = keys::wal_head();
        let mut slots = Vec::new();
        let mut head = None;
        for (key, value) in read_range(txn, (prefix.clone(), keys::prefix_end(&head_key))).await? {
            if let Some(name) = key.strip_prefix(&*prefix) {
                slots.push(Slot::decode(&String::from_utf8_lossy(name), &value)?);
            } else if key == head_key {
                head = Some(head::decode(&value)?);
            }
        }
        let validation = txn.validation().ok_or_else(too_early)?;
        Ok(Self {
            snapshot: validation.snapshot().ok_or_else(too_early)?,
            slots,
            head,
            may_count: Feature::CountedLsns.is_enabled(txn),
            databases: Vec::new(),
            locks: Vec::new(),
            claims: BTreeMap::new(),
        })
    }

    /// Reads the records. `None`: the cluster version has no slots.
    pub async fn records(store: &dyn Store) -> SqlResult<Option<Self>> {
        Self::load(store, None).await
    }

    /// The same, with the sessions that use them. `now`: the time of the node.
    pub async fn with_users(store: &dyn Store, now: i64) -> SqlResult<Option<Self>> {
        let listing = Self::records(store).await?;
        if listing.as_ref().is_none_or(|listing| listing.slots.is_empty()) {
            return Ok(listing);
        }
        // Claims are read after the locks, so a user that exchanges its lock is not missed.
        let locks = store.locks().await?;
        let listing = Self::load(store, Some(now)).await?;
        Ok(listing.map(|listing| Self { locks, ..listing }))
    }

    /// With a time, it also finds the claims that hold.
    async fn load(store: &dyn Store, now: Option<i64>) -> SqlResult<Option<Self>> {
        let (txn, _) = match present(store).await {
            Err(error) if error.code == state::FEATURE_NOT_SUPPORTED => return Ok(None),
            present => present?,
        };
        if !Feature::Replication.is_enabled(&*txn) {
            return Ok(None);
        }
        let mut listing = Self::read(&*txn).await?;
        if !listing.slots.is_empty() {
            listing.databases = Database::load_all(&*txn).await?;
            listing
                .databases
                .extend(Database::named(&*txn, FIRST, false).await?);
        }
        for slot in &listing.slots {
            if let Some((claim, now)) = slot.claim.zip(now) {
                let expiry = claim.expiry(&*txn).await?;
                if now <= expiry {
                    listing.claims.insert(slot.name.clone(), (claim.session, expiry));
                }
            }
        }
        txn.rollback().await;
        Ok(Some(listing))
    }

    /// The database of a slot, unless that was dropped.
    pub fn database(&self, slot: &Slot) -> Option<&Database> {
        let mut all = self.databases.iter();
        all.find(|database| database.number == slot.database)
    }

    /// The session that has the slot. Needs [`Self::with_users`].
    pub(super) fn user(&self, name: &str) -> Option<u64> {
        // The holder of the lock may be waiting for the end of the claim.
        if let Some((session, _)) = self.claims.get(name) {
            return Some(*session);
        }
        let key = keys::slot_lock(name);
        let mut held = self.locks.iter().filter(|entry| entry.waiting.is_none());
        held.find(|entry| entry.lock.key.0 == key)
            .map(|entry| entry.locker.session)
    }

    /// A slot ends with its database, and a temporary one with its session. Its record is deleted
    /// later. Needs [`Self::with_users`].
    pub fn exists(&self, slot: &Slot) -> bool {
        self.database(slot).is_some() && (slot.owner.is_none() || slot.owner == self.user(&slot.name))
    }

    /// Whether a temporary slot can end without a further commit. Needs [`Self::with_users`].
    pub fn may_end_silently(&self, slot: &Slot) -> bool {
        slot.owner.is_some() && !matches!(self.claims.get(&slot.name), Some((_, AT_REST)))
    }

    /// The slots that are not lost.
    pub fn valid(&self) -> impl Iterator<Item = &Slot> {
        self.slots.iter().filter(|slot| !slot.is_lost)
    }
}
