//! R36: chooses the ranges that keep a lock.
//!
//! The choice depends only on the range map and this node's region, so a renewal or release finds
//! what an earlier request has taken. It follows the preferred owners, which a failover leaves
//! alone. After a change of the map, a renewal takes a weak lock at its new place if it is free.

use std::iter::once;

use meridian_protocol::locks::Reach;
use meridian_rpc::v1::Lock;
use meridian_types::mutation::{PATHS, Rule, is_broken};
use meridian_types::{
    ClusterVersion, Key, KeyRange, LOCK_LEASE, LockMode, NodeName, RangeMap, RangeMapEntry, StreamId,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::processor::Processor;

/// The version of a map, and that of the cluster, which rises independently.
type Versions = (u64, ClusterVersion);

/// The versions of the newest map that a request has used, and since when, unless it is the first.
#[derive(Default)]
pub(crate) struct MapAge(Mutex<(Option<Versions>, Option<Instant>)>);

impl MapAge {
    /// Notes the map. Returns whether the leases of locks from an older one may still run.
    pub(super) fn is_young(&self, map: &RangeMap) -> bool {
        let versions = Some((map.version, map.cluster_version));
        let (newest, since) = &mut *self.0.lock();
        if versions > *newest {
            *since = newest.map(|_| Instant::now());
            *newest = versions;
        }
        since.take_if(|since| since.elapsed() >= LOCK_LEASE);
        since.is_some()
    }
}

/// A range map, as seen from one region.
#[derive(Clone, Copy)]
pub(crate) struct Places<'a> {
    pub(crate) map: &'a RangeMap,
    pub(super) region: &'a str,
    /// The adjudicators of other regions, for a map that lists no members.
    pub(super) far_nodes: &'a [NodeName],
}

impl Processor {
    /// The map as this node sees it.
    pub(crate) fn places<'a>(&'a self, map: &'a RangeMap) -> Places<'a> {
        Places {
            map,
            region: &self.env.region,
            far_nodes: &self.config.far_adjudicators,
        }
    }
}

impl<'a> Places<'a> {
    pub(super) fn is_far(&self, node: &NodeName) -> bool {
        match self.map.members.nodes.get(node) {
            Some(member) => member.region != self.region,
            None => self.far_nodes.contains(node),
        }
    }

    fn has_weak_locks(&self) -> bool {
        self.map.cluster_version >= ClusterVersion::KEY_SETS
    }

    pub(super) fn reach(&self, lock: &Lock) -> Reach {
        let Some(mode) = LockMode::from_wire(lock.mode) else {
            return Reach::Owner;
        };
        if self.map.reshaping.mirroring.is_empty() {
            return Reach::Owner;
        }
        match Reach::of(&lock.key, mode) {
            Reach::All if is_broken(Rule::MirroredLocks) => Reach::Owner,
            reach if self.has_weak_locks() => reach,
            _ => Reach::without_weak_locks(mode),
        }
    }

    /// The first mirror of these keys in this region, if their own range is in another.
    pub(crate) fn near_mirror(&self, keys: &KeyRange) -> Option<&'a RangeMapEntry> {
        let is_near = |entry: &RangeMapEntry| entry.candidates.first().is_some_and(|node| !self.is_far(node));
        let mut mirrors = self
            .map
            .mirrors_of(&keys.start)
            .take_while(|_| self.has_weak_locks());
        let near = mirrors.find(|entry| is_near(entry) && crate::plan::mirrors(self.map, entry, keys))?;
        self.map
            .by_stream(near.stream)
            .filter(|_| !self.map.lookup(&keys.start).is_some_and(is_near))
    }

    /// The range whose grant completes a lock.
    pub(super) fn grantor(&self, lock: &Lock) -> Option<StreamId> {
        let key = Key(lock.key.clone());
        let near = match self.reach(lock) {
            Reach::Any => self.near_mirror(&KeyRange::point(key.clone())),
            Reach::Owner | Reach::Copied | Reach::All => None,
        };
        if near.is_some() {
            tracing::trace!(target: PATHS, path = "mirror-lock");
        }
        Some(near.or_else(|| self.map.lookup(&key))?.stream)
    }

    /// The mirrors of a lock's key, in the order in which they grant.
    pub(super) fn mirrors(&self, lock: &Lock) -> Vec<StreamId> {
        let key = Key(lock.key.clone());
        self.map.mirrors_of(&key).map(|entry| entry.stream).collect()
    }

    /// The ranges that must grant a lock before its owner does.
    pub(super) fn earlier_grantors(&self, lock: &Lock) -> Vec<StreamId> {
        match self.reach(lock) {
            Reach::All => self.mirrors(lock),
            Reach::Owner | Reach::Copied | Reach::Any => Vec::new(),
        }
    }

    /// Whether the key's owner alone confirms a strong lock: it knows all that conflict with SHARE
    /// UPDATE EXCLUSIVE, and only it has one that was granted before cluster version 20.
    pub(super) fn is_confirmed_by_owner(&self, lock: &Lock) -> bool {
        lock.mode == LockMode::ShareUpdateExclusive.to_wire() && self.reach(lock) == Reach::All
    }

    /// The ranges at which another map or region may have put a weak lock.
    pub(super) fn other_grantors(&self, lock: &Lock) -> Vec<StreamId> {
        if self.reach(lock) != Reach::Any {
            return Vec::new();
        }
        let owner = self.map.lookup(&Key(lock.key.clone()));
        let all = owner
            .into_iter()
            .flat_map(|owner| once(owner.stream).chain(self.mirrors(lock)));
        let usual = self.grantor(lock);
        all.filter(|stream| Some(*stream) != usual).collect()
    }
}
