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

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{BoxFuture, Either, Shared, join_all, select};
use meridian_sql_ir::catalog::keys::AdvisoryLock;
use meridian_sql_ir::store::{Attempts, Store};
use meridian_sql_types::SqlResult;
use meridian_types::LockerId;
use parking_lot::Mutex;

use super::session::{AtOwner, Owner, SessionLock, TRY};
use crate::locks::{Tenure, Waiting};

/// How many records one transaction deletes.
const CHUNK: usize = 1_000;
/// With more unfinished releases, sessions await theirs.
const MAX_UNAWAITED: usize = 1_024;

/// The end of a release. The first poll starts its task.
type Completion = Shared<BoxFuture<'static, SqlResult<()>>>;

/// The unfinished releases of one database on this node, with ascending numbers.
pub(crate) struct Releases(pub(super) Arc<Mutex<Vec<PendingRelease>>>);

/// What a session has left to a release that is not finished.
pub struct PendingRelease {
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
    /// Set if the locks were taken in the present snapshot: that snapshot, and where to note them.
    pub(super) within: Option<(u64, Arc<OwnReleases>)>,
}

/// The locks that a session has taken and released in one snapshot, with the timestamps of the
/// releases. Taking such a lock again must not mistake these for the work of another holder.
#[derive(Default)]
pub(super) struct OwnReleases(Mutex<(u64, BTreeMap<AdvisoryLock, u64>)>);

impl OwnReleases {
    pub(super) fn timestamp(&self, name: AdvisoryLock, snapshot: u64) -> Option<u64> {
        let (known, all) = &*self.0.lock();
        all.get(&name).copied().filter(|_| *known == snapshot)
    }

    /// The release of an earlier snapshot may end after that of a later one.
    fn note(&self, name: AdvisoryLock, snapshot: u64, timestamp: u64) {
        let (known, all) = &mut *self.0.lock();
        if snapshot > *known {
            *known = snapshot;
            all.clear();
        }
        if snapshot == *known {
            all.insert(name, timestamp);
        }
    }
}

impl Release {
    /// `on_far` learns if all owners are in other regions.
    async fn run(self, on_far: oneshot::Sender<()>) -> SqlResult<()> {
        let mut deletion = pin!(delete_records(&*self.store, self.owner, &self.records));
        let result = match select(deletion.as_mut(), pin!(self.has_only_far_owners())).await {
            Either::Left((result, _)) => result,
            Either::Right((are_far, deletion)) => {
                if are_far {
                    _ = on_far.send(());
                }
                deletion.await
            }
        };
        if result.is_ok() {
            self.note_timestamps().await;
        }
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

    async fn note_timestamps(&self) {
        let Some((snapshot, own)) = &self.within else {
            return;
        };
        let waiting = Waiting {
            wait: TRY,
            tenure: Tenure::Firm,
            timeout_ms: 0,
        };
        for (named, at_owner) in self.records.iter().zip(&self.at_owners) {
            let asked = at_owner
                .held
                .take(vec![named.at_owner()], super::traces(named.name), waiting);
            if let Ok(Some(grant)) = asked.await {
                own.note(named.name, *snapshot, grant.newest.0);
            }
        }
    }
}

impl Releases {
    /// Starts a release, and awaits it unless its owners are in other regions.
    pub(super) async fn start(&self, release: Release) -> SqlResult<()> {
        let (on_far, is_far) = oneshot::channel();
        let has_room = self.0.lock().len() < MAX_UNAWAITED;
        match select(self.add(release, on_far), is_far).await {
            Either::Left((result, _)) => result,
            Either::Right((Ok(()), _)) if has_room => Ok(()),
            Either::Right((_, completion)) => completion.await,
        }
    }

    /// Leaves a release to [`finish_releases`], or to the next who takes one of its locks.
    pub(super) fn leave(&self, release: Release) {
        drop(self.add(release, oneshot::channel().0));
    }

    fn add(&self, release: Release, on_far: oneshot::Sender<()>) -> Completion {
        let names = release.records.iter().map(|named| named.name).collect();
        let lockers = release.at_owners.iter().map(|at_owner| at_owner.id).collect();
        let mut left = self.0.lock();
        let number = left.last().map_or(0, |last| last.number + 1);
        let (unfinished, store) = (Arc::downgrade(&self.0), release.store.clone());
        let task = async move {
            let result = release.run(on_far).await;
            if let Err(error) = &result {
                tracing::warn!(%error, "advisory locks could not be released, and are left to expire");
            }
            if let Some(unfinished) = unfinished.upgrade() {
                unfinished.lock().retain(|left| left.number != number);
            }
            result
        };
        let completion = async move { store.spawn(task.boxed()).await }.boxed().shared();
        left.push(PendingRelease {
            number,
            names,
            lockers,
            completion: completion.clone(),
        });
        completion
    }

    /// Awaits the releases of a lock, whatever their results. Returns whether there were any.
    pub(super) async fn finish(&self, name: AdvisoryLock) -> bool {
        let completions = completions(&self.0, |left| left.names.contains(&name));
        !join_all(completions).await.is_empty()
    }

    /// The lockers whose locks are released, although owners may still list them.
    pub(crate) fn lockers(&self) -> BTreeSet<LockerId> {
        let left = self.0.lock();
        left.iter().flat_map(|left| &left.lockers).copied().collect()
    }
}

fn completions(
    left: &Mutex<Vec<PendingRelease>>,
    is_wanted: impl Fn(&PendingRelease) -> bool,
) -> Vec<Completion> {
    let left = left.lock();
    let wanted = left.iter().filter(|left| is_wanted(left));
    wanted.map(|left| left.completion.clone()).collect()
}

/// Starts the releases of sessions that have ended, and awaits these and all others.
pub async fn finish_releases(left: &Mutex<Vec<PendingRelease>>) -> SqlResult<()> {
    let completions = completions(left, |_| true);
    join_all(completions).await.into_iter().collect()
}

/// Deletes the records of a session, except those that another session has taken.
pub(super) async fn delete_records(
    store: &dyn Store,
    owner: Owner,
    records: &[SessionLock],
) -> SqlResult<()> {
    for chunk in records.chunks(CHUNK) {
        let keys: Vec<[Bytes; 2]> = chunk.iter().map(|named| named.record_keys(&owner)).collect();
        let mut attempts = Attempts::unlimited();
        loop {
            let txn = store.begin(attempts.begin).await?;
            // Taking a record over writes both of its keys, so that conflicts with this.
            let holders = txn.get(keys.iter().map(|[holder, _]| holder.clone()).collect(), false);
            for ([holder, stamp], found) in keys.iter().zip(holders.await?) {
                if found.as_deref() == Some(&owner[..]) {
                    txn.delete(holder.clone()).await?;
                    txn.delete(stamp.clone()).await?;
                }
            }
            match txn.commit().await {
                Err(error) if attempts.retry_after(&error) => {}
                result => break result?,
            }
        }
    }
    Ok(())
}
