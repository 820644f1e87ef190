//! Says which storage nodes are asked for which keys, at one version of the members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{KeyRange, MemberState, Members, NodeName, Role, Timestamp};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::stream::Read;
use crate::mux::Mux;
use crate::shards::{Shards, StorageNode};

/// A node is avoided after it has lost so many races with hedges in a row.
const MAX_LOSSES: u32 = 3;
/// How often an avoided node gets a copy of a read, to see whether it answers again.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// The most nodes of other regions that are asked for one part.
const MAX_FAR: usize = 2;

/// One storage node, and what reads have found out about it.
pub(super) struct Node {
    pub name: NodeName,
    pub reads: Arc<Mux<Read>>,
    /// Whether another node has answered in its place.
    is_avoided: AtomicBool,
    losses: AtomicU32,
    next_probe: Mutex<Instant>,
    /// The oldest snapshot at which it has left a read unanswered, or 0.
    missed: AtomicU64,
    /// When the first such read was sent.
    silent_since: Mutex<Instant>,
}

impl Node {
    pub fn new(name: NodeName, reads: Arc<Mux<Read>>) -> Self {
        Self {
            name,
            reads,
            is_avoided: AtomicBool::new(false),
            losses: AtomicU32::new(0),
            next_probe: Mutex::new(Instant::now()),
            missed: AtomicU64::new(0),
            silent_since: Mutex::new(Instant::now()),
        }
    }

    pub fn is_avoided(&self) -> bool {
        self.is_avoided.load(Relaxed)
    }

    /// Lets other nodes be asked first.
    pub fn avoid(&self) {
        *self.next_probe.lock() = Instant::now() + PROBE_INTERVAL;
        self.is_avoided.store(true, Relaxed);
    }

    /// Notes an answer at this snapshot. One below the missed snapshot proves nothing: a node that
    /// no longer applies commits still serves the past.
    pub fn note_answer(&self, at: Timestamp) {
        let missed = self.missed();
        // While it is healthy, threads only read this memory.
        let is_suspect = missed != Timestamp::ZERO || self.is_avoided() || self.losses.load(Relaxed) > 0;
        if is_suspect && at >= missed {
            self.is_avoided.store(false, Relaxed);
            self.losses.store(0, Relaxed);
            self.missed.store(0, Relaxed);
        }
    }

    /// Notes that a read, sent at `asked`, has timed out or was abandoned.
    pub fn note_silence(&self, at: Timestamp, asked: Instant) {
        let mut since = self.silent_since.lock();
        if self.missed() == Timestamp::ZERO {
            *since = asked;
            self.missed.store(at.0, Relaxed);
        } else {
            self.missed.fetch_min(at.0, Relaxed);
        }
    }

    /// The snapshot that it must serve to count as healthy again.
    pub fn missed(&self) -> Timestamp {
        Timestamp(self.missed.load(Relaxed))
    }

    /// For how long it has owed an answer at this snapshot or an older one.
    pub fn silence(&self, at: Timestamp) -> Option<Duration> {
        let missed = self.missed();
        (missed != Timestamp::ZERO && missed <= at).then(|| self.silent_since.lock().elapsed())
    }

    /// Whether others have answered several reads in a row in its place. The probes of links do not
    /// find such a node if only its disk hangs.
    pub fn is_stalled(&self) -> bool {
        self.losses.load(Relaxed) >= MAX_LOSSES
    }

    /// Another node has answered a read that this one was asked first.
    pub fn note_loss(&self) {
        if self.losses.fetch_add(1, Relaxed).saturating_add(1) >= MAX_LOSSES {
            self.avoid();
        }
    }

    /// Whether the caller is to probe it now.
    pub fn take_probe(&self) -> bool {
        let mut next = self.next_probe.lock();
        let is_due = *next <= Instant::now();
        if is_due {
            *next = Instant::now() + PROBE_INTERVAL;
        }
        is_due
    }
}

/// The nodes that hold one part, each list in the order of preference.
#[derive(Clone, Default)]
pub(super) struct Holders {
    /// Those of this region.
    pub near: Vec<Arc<Node>>,
    /// The last resort. Their answers are as good (R5), only slower. Unless the cluster places
    /// shards, they only stand in for slow, stalled or failed nodes.
    pub far: Vec<Arc<Node>>,
}

/// The storage nodes and their keys.
pub(crate) struct Routes {
    pub(crate) shards: Shards,
    /// By the number of the part.
    holders: Vec<Holders>,
    /// Those of all regions, also those that are not read. All get pins.
    pub(super) nodes: BTreeMap<NodeName, Arc<Node>>,
    /// Whether the cluster places shards, so that they may move at any time.
    pub(super) is_placed: bool,
}

/// How one query processor chooses among equal nodes.
pub(super) struct Preference {
    /// Its own node, which it reads without the network.
    pub own: NodeName,
    /// Makes query processors prefer different nodes.
    pub spread: usize,
}

impl Routes {
    /// From the configuration: the nodes of the region, and the names of the others.
    pub(super) fn configured(
        near: &[StorageNode],
        far: &[NodeName],
        preference: &Preference,
        connect: impl Fn(&NodeName) -> Arc<Node>,
    ) -> Self {
        let names = near.iter().map(|node| &node.name).chain(far);
        let nodes = names.map(|name| (name.clone(), connect(name))).collect();
        // Their keys are not known here. A node refuses those that it does not hold.
        let with_all_keys = |name: &NodeName| StorageNode {
            name: name.clone(),
            keys: KeyRange::all(),
        };
        let far = Vec::from_iter(far.iter().map(with_all_keys));
        Self::new(nodes, near, &far, false, preference)
    }

    /// From the active replicas of these members.
    pub(super) fn among(
        members: &Members,
        region: &str,
        preference: &Preference,
        connect: impl Fn(&NodeName) -> Arc<Node>,
    ) -> Self {
        // A node must have the pins by the time that it is read.
        let names = members.with_role(Role::Storage).into_iter();
        let nodes = names.map(|name| (name.clone(), connect(&name))).collect();
        let active = members
            .replicas()
            .into_iter()
            .filter(|replica| replica.state == MemberState::Active);
        let held = active.map(|replica| StorageNode {
            name: replica.node,
            keys: replica.keys,
        });
        let is_near = |node: &StorageNode| {
            members
                .nodes
                .get(&node.name)
                .is_some_and(|member| member.region == region)
        };
        let (near, far): (Vec<_>, Vec<_>) = held.partition(is_near);
        let is_placed = !members.placement.nodes.is_empty();
        Self::new(nodes, &near, &far, is_placed, preference)
    }

    /// `far`: the replicas of other regions.
    fn new(
        nodes: BTreeMap<NodeName, Arc<Node>>,
        near: &[StorageNode],
        far: &[StorageNode],
        is_placed: bool,
        preference: &Preference,
    ) -> Self {
        // The shard boundaries of other regions would cut scans for nothing, unless this one lacks
        // keys.
        let lacks_keys = KeyRange::all()
            .first_outside(near.iter().map(|node| &node.keys).collect())
            .is_some();
        let bordering = near.iter().chain(far.iter().filter(|_| is_placed && lacks_keys));
        let shards = Shards::new(bordering.map(|node| &node.keys));
        let mut holders = vec![Holders::default(); shards.count()];
        for (index, replica) in near.iter().chain(far).enumerate() {
            let Some(node) = nodes.get(&replica.name) else {
                continue;
            };
            let parts = match is_broken(Rule::HeldKeys) {
                true => 0..shards.count(),
                false => shards.parts_within(&replica.keys),
            };
            for part in holders.get_mut(parts).unwrap_or_default() {
                let list = if index < near.len() {
                    &mut part.near
                } else {
                    &mut part.far
                };
                if list.iter().all(|other| other.name != node.name) {
                    list.push(node.clone());
                }
            }
        }
        for (number, part) in holders.iter_mut().enumerate() {
            for list in [&mut part.near, &mut part.far] {
                let own = list
                    .iter()
                    .position(|node| is_placed && node.name == preference.own);
                let other = preference.spread.wrapping_add(number).checked_rem(list.len());
                list.rotate_left(own.or(other).unwrap_or_default());
            }
            part.far.truncate(MAX_FAR);
            if is_placed && part.near.is_empty() {
                std::mem::swap(&mut part.near, &mut part.far);
            }
        }
        Self {
            shards,
            holders,
            nodes,
            is_placed,
        }
    }

    /// The nodes that hold a key, if there are any.
    pub(super) fn holders(&self, key: &[u8]) -> Option<&Holders> {
        let holders = self.holders.get(self.shards.part_of(key));
        holders.filter(|holders| !holders.near.is_empty())
    }
}
