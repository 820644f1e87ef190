//! `Expire`: gives values that a transaction has written a time to live or a lease.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use meridian_rpc::KvError;
use meridian_rpc::error::{KvResult, check_limit};
use meridian_rpc::shorten::ShortKey;
use meridian_rpc::v1::ExpireRequest;
use meridian_types::{Key, KeyRange, limits};
use tokio::time::Instant;

use super::records::{self, Queue};
use super::stored::Stored;
use super::{VERSION, Writes, is_own, rules};
use crate::processor::Processor;
use crate::txn::Txn;

impl Processor {
    /// Buffers the records of these expiries. If one is refused, no write changes.
    pub(crate) fn expire<'a>(
        &'a self,
        txn: &'a Arc<Txn>,
        requests: &'a [ExpireRequest],
        deadline: Instant,
    ) -> BoxFuture<'a, KvResult<()>> {
        Box::pin(expire(self, txn, requests, deadline))
    }
}

async fn expire(
    processor: &Processor,
    txn: &Arc<Txn>,
    requests: &[ExpireRequest],
    deadline: Instant,
) -> KvResult<()> {
    processor.check_version("an expiry", VERSION)?;
    check_limit("expiries of one call", requests.len(), limits::MAX_TXN_KEYS)?;
    let _busy = txn.enter()?;
    let now = processor.env.clock.now().latest;
    let mut own = Writes::new();
    let mut leases: BTreeMap<u64, BTreeSet<Key>> = BTreeMap::new();
    for request in requests {
        rules::check_expiring(&request.key)?;
        let key = Key(request.key.clone());
        // That write has also shown the user's permission.
        if txn.own_write(&key).flatten().is_none() {
            return Err(KvError::invalid(format!(
                "the transaction has not set key {}: set it first, and then its expiry",
                ShortKey(&key)
            )));
        }
        match (request.ttl_ms, request.lease) {
            (ttl_ms, 0) => {
                let ttl = rules::check_ttl(ttl_ms, Duration::from_millis(1))?;
                own.extend(rules::set_ttl(&key, ttl, now));
                processor.reapers.wake(Queue::Keys);
            }
            (0, lease) => {
                own.extend(rules::attach(&key, lease));
                leases.entry(lease).or_default().insert(key);
            }
            _ => return Err(KvError::invalid("ttl_ms and lease exclude each other")),
        }
    }
    let mut writes = Writes::new();
    for (lease, keys) in leases {
        let at = txn.fix_snapshot(processor, deadline).await?;
        let stored = Stored::new(processor, at, deadline);
        check_lease(&stored, txn, lease).await?;
        writes.extend(make_room(&stored, txn, lease, keys).await?);
    }
    // Last, because making room may delete an older expiry of the same key.
    writes.extend(own);
    txn.write_expiries(writes)
}

/// Refuses a lease that has ended or is not the user's, and has the commit check that again.
async fn check_lease(stored: &Stored<'_>, txn: &Txn, lease: u64) -> KvResult<()> {
    let key = records::grant_key(lease);
    let grant = stored.records(vec![key.clone()]).await?.pop().flatten();
    if !grant.is_some_and(|(grant, _)| is_own(&txn.rights, &grant.user)) {
        return Err(KvError::invalid(format!(
            "lease {lease:016x} has ended, or is not this user's: get a new one"
        )));
    }
    txn.note_read(KeyRange::point(key))
}

/// Refuses new keys beyond the limit of a lease. Keys that were deleted or overwritten do not
/// count: returns the writes that remove their attachments, if the room is needed.
///
/// The commit does not check the other attachments, so that attaching causes no conflicts.
async fn make_room(stored: &Stored<'_>, txn: &Txn, lease: u64, mut own: BTreeSet<Key>) -> KvResult<Writes> {
    let attached = stored.attached(lease, rules::KEYS_PER_ENDING).await?;
    let mut older: BTreeSet<Key> = attached.into_iter().collect();
    for (attachment, value) in txn.own_writes(&records::attachments(lease)) {
        let key = records::key_of(attachment.as_ref());
        older.remove(&key);
        if value.is_some() {
            own.insert(key);
        }
    }
    older.retain(|key| !own.contains(key));
    let (mut count, mut writes) = (own.len() + older.len(), Writes::new());
    if count > limits::MAX_LEASE_KEYS {
        let states = stored.states(older.into_iter().collect()).await?;
        for state in states.iter().filter(|state| !state.is_held_by(lease)) {
            count -= 1;
            writes.push((records::attachment_key(lease, &state.key), None));
            let expiry = records::expiry_key(&state.key);
            if state.names(lease) && txn.own_write(&expiry).is_none() {
                writes.push((expiry, None));
            }
        }
    }
    check_limit("the number of keys of a lease", count, limits::MAX_LEASE_KEYS)?;
    Ok(writes)
}
