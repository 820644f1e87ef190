//! Releases the advisory locks of sessions.
//!
//! A release deletes the records, and only then tells the owner. So the next in the queue finds no
//! record, and its grant names a write that follows the last holder's work. Each release runs in a
//! task of its own, which a session awaits only if an owner is in its region.
//!
//! Whoever takes a lock first awaits the releases of that lock on its node. It then finds the lock
//! free, and no deletion can hit a newer record of the same session.
//!
//! A released lock has no claim, so its record expires if the deletion fails or hangs.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{BoxFuture, Either, Shared, join_all, select};
use meridian_sql_ir::catalog::keys::AdvisoryLock;
use meridian_sql_ir::store::{Attempts, Store, Validation};
use meridian_sql_types::SqlResult;
use meridian_types::LockerId;
use parking_lot::Mutex;

use super::handover::{Deletion, Deletions, Handover};
use super::session::{AtOwner, Owner, SessionLock};

/// How many records one transaction deletes.
const CHUNK: usize = 1_000;
/// With more unfinished releases, sessions await theirs.
const MAX_UNAWAITED: usize = 1_024;

/// The end of a release. The first poll starts its task.
type Completion = Shared<BoxFuture<'static, SqlResult<()>>>;

/// The releases of one database on this node.
#[derive(Clone, Default)]
pub struct Releases {
    /// Their numbers ascend.
    pending: Arc<Mutex<Vec<PendingRelease>>>,
    deletions: Arc<Mutex<Deletions>>,
}

/// What a session has left to a release that is not finished.
struct PendingRelease {
    number: u64,
    names: BTreeSet<AdvisoryLock>,
    lockers: Vec<LockerId>,
    completion: Completion,
}

/// Locks that a session no longer holds.
pub(super) struct Release {
    pub(super) store: Arc<dyn Store>,
    pub(super) owner: Owner,
    pub(super) records: Vec<SessionLock>,
    /// What holds each of them at its owner. Empty if the session has ended.
    pub(super) at_owners: Vec<AtOwner>,
    /// For each of them, a snapshot that has the work of its earlier holders.
    pub(super) seen_from: Vec<u64>,
    /// That of the releasing statement, if it is its own. Otherwise that of the deletion serves: an
    /// older one may lack what the client has done under the lock, even through other sessions.
    pub(super) snapshot: Option<u64>,
}

impl Release {
    /// `on_far` learns if all owners are in other regions.
    async fn run(self, on_far: oneshot::Sender<()>, deletions: &Mutex<Deletions>) -> SqlResult<()> {
        let mut deletion = pin!(self.delete(deletions));
        let result = match select(deletion.as_mut(), pin!(self.has_only_far_owners())).await {
            Either::Left((result, _)) => result,
            Either::Right((are_far, deletion)) => {
                if are_far {
                    _ = on_far.send(());
                }
                deletion.await
            }
        };
        join_all(self.at_owners.iter().map(|at_owner| at_owner.held.release_all())).await;
        result
    }

    async fn has_only_far_owners(&self) -> bool {
        for (named, at_owner) in self.records.iter().zip(&self.at_owners) {
            if !at_owner.is_far(*named).await {
                return false;
            }
        }
        true
    }

    async fn delete(&self, deletions: &Mutex<Deletions>) -> SqlResult<()> {
        for (records, seen_from) in self.records.chunks(CHUNK).zip(self.seen_from.chunks(CHUNK)) {
            let Some(deleted) = delete_records(&*self.store, self.owner, records).await? else {
                continue;
            };
            let snapshot = self.snapshot.unwrap_or(deleted.snapshot);
            let mut deletions = deletions.lock();
            for (position, holder) in deleted.holders {
                let deletion = Deletion {
                    at: deleted.at,
                    seen_from: snapshot.max(seen_from[position]),
                    taken_in: (self.owner, seen_from[position]),
                };
                deletions.note(holder, deletion);
            }
        }
        Ok(())
    }
}

impl Releases {
    /// Starts a release, and awaits it unless its owners are in other regions.
    pub(super) async fn start(&self, release: Release) -> SqlResult<()> {
        let (on_far, is_far) = oneshot::channel();
        let has_room = self.pending.lock().len() < MAX_UNAWAITED;
        match select(self.add(release, on_far), is_far).await {
            Either::Left((result, _)) => result,
            Either::Right((Ok(()), _)) if has_room => Ok(()),
            Either::Right((_, completion)) => completion.await,
        }
    }

    /// Leaves a release to [`Self::finish_all`], or to the next who takes one of its locks.
    pub(super) fn leave(&self, release: Release) {
        drop(self.add(release, oneshot::channel().0));
    }

    fn add(&self, release: Release, on_far: oneshot::Sender<()>) -> Completion {
        let names = release.records.iter().map(|named| named.name).collect();
        let lockers = release.at_owners.iter().map(|at_owner| at_owner.id).collect();
        let mut pending = self.pending.lock();
        let number = pending.last().map_or(0, |last| last.number + 1);
        let (unfinished, store) = (Arc::downgrade(&self.pending), release.store.clone());
        let deletions = self.deletions.clone();
        let task = async move {
            let result = release.run(on_far, &deletions).await;
            if let Err(error) = &result {
                tracing::warn!(%error, "advisory locks could not be released, and are left to expire");
            }
            if let Some(unfinished) = unfinished.upgrade() {
                unfinished.lock().retain(|other| other.number != number);
            }
            result
        };
        let completion = async move { store.spawn(task.boxed()).await }.boxed().shared();
        pending.push(PendingRelease {
            number,
            names,
            lockers,
            completion: completion.clone(),
        });
        completion
    }

    /// Awaits the releases of a lock, whatever their results. Then tells what those of this node
    /// mean for a session with this snapshot.
    pub(super) async fn finish(&self, named: SessionLock, owner: Owner, snapshot: u64) -> Handover {
        join_all(self.completions(|release| release.names.contains(&named.name))).await;
        self.deletions.lock().handover(named, owner, snapshot)
    }

    /// Starts the releases of sessions that have ended, and awaits these and all others.
    pub async fn finish_all(&self) -> SqlResult<()> {
        join_all(self.completions(|_| true)).await.into_iter().collect()
    }

    /// The lockers whose locks are released, although owners may still list them.
    pub(crate) fn lockers(&self) -> BTreeSet<LockerId> {
        let pending = self.pending.lock();
        pending
            .iter()
            .flat_map(|release| &release.lockers)
            .copied()
            .collect()
    }

    fn completions(&self, is_wanted: impl Fn(&PendingRelease) -> bool) -> Vec<Completion> {
        let pending = self.pending.lock();
        let wanted = pending.iter().filter(|release| is_wanted(release));
        wanted.map(|release| release.completion.clone()).collect()
    }
}

/// A transaction that has deleted records.
pub(super) struct Deleted {
    /// Their positions among the wanted ones, and their holder keys.
    holders: Vec<(usize, Bytes)>,
    /// That of its first attempt.
    snapshot: u64,
    at: u64,
}

/// Deletes up to [`CHUNK`] records of a session, except those that another session has taken.
/// `None`: there are none, or the store tells no timestamps.
pub(super) async fn delete_records(
    store: &dyn Store,
    owner: Owner,
    records: &[SessionLock],
) -> SqlResult<Option<Deleted>> {
    let keys: Vec<[Bytes; 2]> = records.iter().map(|named| named.record_keys(&owner)).collect();
    let (mut attempts, mut snapshot) = (Attempts::unlimited(), None);
    loop {
        let txn = store.begin(attempts.begin).await?;
        // Taking a record over writes both of its keys, so that conflicts with this.
        let found = txn.get(keys.iter().map(|[holder, _]| holder.clone()).collect(), false);
        let mut holders = Vec::new();
        for (position, ([holder, stamp], found)) in keys.iter().zip(found.await?).enumerate() {
            if found.as_deref() == Some(&owner[..]) {
                txn.delete(holder.clone()).await?;
                txn.delete(stamp.clone()).await?;
                holders.push((position, holder.clone()));
            }
        }
        snapshot = snapshot.or(txn.validation().and_then(Validation::snapshot));
        match txn.commit().await {
            Err(error) if attempts.retry_after(&error) => continue,
            result => result?,
        }
        let times = snapshot.zip(txn.validation().and_then(Validation::committed_at));
        return Ok(times.map(|(snapshot, at)| Deleted {
            holders,
            snapshot,
            at,
        }));
    }
}
