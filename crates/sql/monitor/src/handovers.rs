//! Hands the committed changes of temporary objects to the other SQL nodes, so that their
//! statements need not read them.
//!
//! No commit waits for it. Each node gets one call at a time, with all that has gathered since the
//! last one, so a slow node delays no other. Nothing is stored or sent again: a node that misses a
//! change reads it from the store.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Weak;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use meridian_sql_ir::catalog::{Catalog, decode_descriptor, encode_descriptor};
use meridian_sql_transaction::logged;
use meridian_sql_types::{Oid, SqlResult};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::gather::encode;
use super::peers::Peer;
use super::{Monitor, Question};

/// The size limit of a [`Backlog`], and so of a change. Escapes can double it in a call.
const MAX_BYTES: usize = 256 << 10;
/// What a change, and each of its objects, takes apart from descriptors.
const OVERHEAD_BYTES: usize = 64;
/// So many changes make a backlog long. A transaction may lag by twice as many versions.
const LONG: usize = 32;

/// A commit that has changed only temporary objects.
#[derive(Clone, Serialize, Deserialize)]
pub struct Change {
    database: u32,
    /// The version of the catalog before the commit, which has raised it by one.
    follows: u64,
    /// The stored form of each descriptor that it has written. `None`: the object is dropped.
    objects: Vec<(Oid, Option<String>)>,
}

fn object_bytes((_, descriptor): &(Oid, Option<String>)) -> usize {
    OVERHEAD_BYTES + descriptor.as_ref().map_or(0, String::len)
}

impl Change {
    /// `None`: it is too large.
    fn between(before: &Catalog, after: &Catalog) -> SqlResult<Option<Self>> {
        let (mut objects, mut bytes) = (Vec::new(), OVERHEAD_BYTES);
        for oid in after.differences(before) {
            if after.object(oid) == before.object(oid) {
                continue;
            }
            let stored = after.object(oid).map(|it| encode_descriptor(it)).transpose()?;
            let object = (
                oid,
                stored.map(|json| String::from_utf8_lossy(&json).into_owned()),
            );
            bytes += object_bytes(&object);
            if bytes > MAX_BYTES {
                return Ok(None);
            }
            objects.push(object);
        }
        Ok(Some(Self {
            database: after.database.number,
            follows: before.version,
            objects,
        }))
    }

    fn bytes(&self) -> usize {
        OVERHEAD_BYTES + self.objects.iter().map(object_bytes).sum::<usize>()
    }

    /// Makes the next version of the catalog that it follows.
    pub fn apply(&self, catalog: &mut Catalog) -> SqlResult<()> {
        assert_eq!(catalog.version, self.follows, "a change fits only one version");
        let mut stored = Vec::new();
        for (oid, descriptor) in &self.objects {
            let object = descriptor.as_ref().map(|it| decode_descriptor(it.as_bytes()));
            stored.push((*oid, object.transpose()?));
        }
        catalog.apply(stored);
        catalog.version += 1;
        Ok(())
    }
}

/// The newest changes that wait for a call, or until a statement needs them.
#[derive(Default)]
pub struct Backlog {
    changes: VecDeque<Change>,
    /// The sum of their sizes, at most [`MAX_BYTES`].
    bytes: usize,
}

impl Backlog {
    /// Adds a change, and forgets the oldest ones if there is no room.
    pub fn push(&mut self, change: Change) {
        self.bytes += change.bytes();
        self.changes.push_back(change);
        while self.bytes > MAX_BYTES
            && let Some(oldest) = self.changes.pop_front()
        {
            self.bytes -= oldest.bytes();
        }
    }

    /// Whether it has no change.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// Whether its changes should be taken before this one is added.
    pub fn is_full_for(&self, change: &Change) -> bool {
        self.changes.len() >= LONG || self.bytes + change.bytes() > MAX_BYTES
    }

    /// Takes the changes of one database that lead through these versions without a gap. It keeps
    /// the later ones, because the calls of different nodes can overtake each other.
    pub fn take_following(&mut self, versions: Range<u64>) -> Vec<Change> {
        let mut version = versions.start;
        let mut all = Vec::from(std::mem::take(self).changes);
        all.sort_by_key(|change| change.follows);
        let mut chain = Vec::new();
        for change in all {
            // An unread catalog has version 0, and lacks even the built-in schemas.
            if change.follows == version && version > 0 && version < versions.end {
                chain.push(change);
                version += 1;
            } else if change.follows >= version {
                self.push(change);
            }
        }
        chain
    }
}

/// The engine of a database.
pub trait Follower: Send + Sync {
    /// Gets changes of its database from another node.
    fn receive(&self, changes: Vec<Change>);
}

/// What a node has yet to send, and who gets what it receives.
#[derive(Default)]
pub struct Handovers {
    unsent: Mutex<BTreeMap<Peer, Backlog>>,
    has_unsent: Notify,
    followers: Mutex<Vec<(u32, Weak<dyn Follower>)>>,
}

impl Handovers {
    /// Gives a follower the changes of a database for as long as it exists.
    pub fn add(&self, database: u32, follower: Weak<dyn Follower>) {
        let mut all = self.followers.lock();
        all.retain(|(_, known)| known.strong_count() > 0);
        all.push((database, follower));
    }
}

/// One call.
#[derive(Serialize, Deserialize)]
pub(crate) struct Handover {
    changes: VecDeque<Change>,
}

impl Question for Handover {
    const TOPIC: &'static str = "temporary objects changed";
    type Answer = ();

    fn answer(self, node: &Monitor) {
        let mut followers = node.handovers.followers.lock().clone();
        followers.retain(|(database, _)| self.changes.iter().any(|it| it.database == *database));
        for (database, follower) in followers {
            if let Some(follower) = follower.upgrade() {
                let changes = self.changes.iter().filter(|it| it.database == database);
                follower.receive(changes.cloned().collect());
            }
        }
    }
}

impl Monitor {
    /// Queues a commit that has changed only temporary objects, and nothing else of the catalog.
    pub fn hand_over(&self, before: &Catalog, after: &Catalog) {
        assert_eq!(after.version, before.version + 1, "a commit takes one version");
        let others = self.peers.as_ref().map(|peers| peers.others());
        let Some(others) = others.filter(|others| !others.is_empty()) else {
            return;
        };
        let change = logged(Change::between(before, after), "encode temporary objects");
        if let Some(change) = change.flatten() {
            let mut unsent = self.handovers.unsent.lock();
            for peer in others {
                unsent.entry(peer).or_default().push(change.clone());
            }
            self.handovers.has_unsent.notify_one();
        }
    }

    /// Sends what [`Self::hand_over`] queues, for ever.
    pub async fn send_handovers(&self) {
        let Some(peers) = &self.peers else { return };
        let Handovers {
            unsent, has_unsent, ..
        } = &self.handovers;
        let (mut calls, mut called) = (FuturesUnordered::new(), BTreeSet::new());
        loop {
            let due = Vec::from_iter(unsent.lock().extract_if(.., |peer, _| !called.contains(peer)));
            for (peer, Backlog { changes, .. }) in due {
                called.insert(peer.clone());
                calls.push(async move {
                    if let Some(question) = logged(encode(&Handover { changes }), "encode temporary objects")
                        && let Err(error) = peers.ask(&peer, question).await
                    {
                        tracing::debug!(peer = %peer.name, %error, "a SQL node has missed temporary objects");
                    }
                    peer
                });
            }
            let answered = tokio::select! {
                biased;
                Some(peer) = calls.next() => peer,
                () = has_unsent.notified() => continue,
            };
            called.remove(&answered);
        }
    }
}
