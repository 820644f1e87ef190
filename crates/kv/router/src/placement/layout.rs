//! The shards, their replicas and the storage nodes, as one survey has found them. No I/O.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use meridian_rpc::v1::ReplicaStatus;
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{KeyRange, Member, MemberState, Members, NodeName, Replica, ReplicaId, Role};

/// A replica needs room for its store, its checkpoint, and old versions.
const DISK_PER_BYTE: u64 = 3;

/// Whether a node or a replica works.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Health {
    Answers,
    /// It may only be restarting, or cut off.
    Silent,
    /// It is to be replaced.
    Dead,
}

/// What is known about one storage node.
#[derive(Clone, Debug)]
pub(super) struct SurveyedNode {
    pub health: Health,
    pub free_bytes: u64,
    pub replicas: Vec<ReplicaStatus>,
}

impl SurveyedNode {
    fn capacity(&self) -> u64 {
        let sizes = self
            .replicas
            .iter()
            .flat_map(|replica| [replica.disk_bytes, replica.checkpoint_bytes]);
        sizes.fold(self.free_bytes, u64::saturating_add)
    }
}

/// What the policy knows besides the members.
#[derive(Clone, Debug, Default)]
pub(super) struct Survey {
    pub nodes: BTreeMap<NodeName, SurveyedNode>,
    /// Operations per second at one replica of each shard, if it was watched for long enough.
    pub loads: BTreeMap<KeyRange, u64>,
    /// Leaving replicas to which no read is on its way any more.
    pub unused: BTreeSet<(NodeName, ReplicaId)>,
    /// Replicas that have failed for as long as a dead node is silent.
    pub broken: BTreeSet<(NodeName, ReplicaId)>,
    /// Drained regions of which no node answers.
    pub lost: BTreeSet<String>,
    /// The keys of each two neighbouring shards that have been small for long enough to merge.
    pub mergeable: BTreeSet<KeyRange>,
}

pub(super) struct Node<'a> {
    pub member: &'a Member,
    pub health: Health,
    /// Free bytes, without those that its joining replicas will take.
    pub room: u64,
    /// The bytes that its replicas take or may take. `u64::MAX` if that is not known.
    pub capacity: u64,
    /// Its joining replicas that are not ready yet.
    pub copies: usize,
}

/// A replica.
pub(super) struct Holder<'a> {
    pub replica: Replica,
    pub node: usize,
    /// The shards that it overlaps.
    pub shards: Range<usize>,
    pub health: Health,
    pub status: Option<&'a ReplicaStatus>,
    /// Its region has enough others.
    pub is_surplus: bool,
    /// It is from before a merge, and has only a part of its shard.
    pub is_narrow: bool,
}

pub(super) struct Shard<'a> {
    pub keys: KeyRange,
    /// The replicas that overlap it.
    pub holders: Vec<usize>,
    /// A guess while `measured` is `None`. At least 1, so that empty shards are spread by number.
    pub bytes: u64,
    /// The room that a further replica needs. Old versions may take far more than the newest ones.
    pub disk_bytes: u64,
    /// A replica of exactly these keys.
    pub measured: Option<&'a ReplicaStatus>,
    pub load: Option<u64>,
}

/// Nodes, replicas and shards, which name each other by their indexes in these lists.
pub(super) struct Layout<'a> {
    pub nodes: Vec<Node<'a>>,
    pub holders: Vec<Holder<'a>>,
    pub shards: Vec<Shard<'a>>,
}

impl<'a> Layout<'a> {
    pub fn new(members: &'a Members, survey: &'a Survey) -> Self {
        let shards = members.placement.shards().into_iter().map(|keys| Shard {
            load: survey.loads.get(&keys).copied(),
            keys,
            holders: Vec::new(),
            bytes: 1,
            disk_bytes: DISK_PER_BYTE,
            measured: None,
        });
        let mut layout = Self {
            nodes: Vec::new(),
            holders: Vec::new(),
            shards: shards.collect(),
        };
        for member in members.present().filter(|member| member.has(Role::Storage)) {
            let surveyed = survey.nodes.get(&member.name);
            let health = surveyed.map_or(Health::Silent, |node| node.health);
            for replica in members.replicas_of(&member.name) {
                let mut statuses = surveyed.iter().flat_map(|node| &node.replicas);
                let status = statuses.find(|status| status.id == replica.id.0);
                let is_broken = survey.broken.contains(&(member.name.clone(), replica.id));
                let health = if is_broken { Health::Dead } else { health };
                layout.add_holder(member, replica, health, status);
            }
            layout.nodes.push(Node {
                member,
                health,
                room: surveyed.map_or(0, |node| node.free_bytes),
                capacity: surveyed.map_or(u64::MAX, SurveyedNode::capacity),
                copies: 0,
            });
        }
        for shard in 0..layout.shards.len() {
            layout.measure_parts(shard);
        }
        for holder in layout
            .holders
            .iter()
            .filter(|holder| holder.is(MemberState::Joining) && !holder.is_ready())
        {
            let bytes = layout.shards[holder.shards.clone()]
                .iter()
                .map(|shard| shard.disk_bytes);
            layout.nodes[holder.node].reserve(bytes.sum());
        }
        layout
    }

    /// Adds a replica of the node that is added next.
    fn add_holder(
        &mut self,
        member: &Member,
        replica: Replica,
        health: Health,
        status: Option<&'a ReplicaStatus>,
    ) {
        let keys = &replica.keys;
        let after_first = self
            .shards
            .partition_point(|shard| shard.keys.start <= keys.start);
        let begins_within = |shard: &Shard<'_>| keys.end.as_ref().is_none_or(|end| shard.keys.start < *end);
        let shards = after_first.saturating_sub(1)..self.shards.partition_point(begins_within);
        let measured = status.filter(|status| status.measured);
        for shard in &mut self.shards[shards.clone()] {
            shard.holders.push(self.holders.len());
            if let Some(status) = measured.filter(|_| shard.measured.is_none() && keys.includes(&shard.keys))
            {
                shard.bytes = (status.bytes / shards.len() as u64).max(1);
                let used = status.disk_bytes.saturating_add(status.checkpoint_bytes) / shards.len() as u64;
                shard.disk_bytes = used.max(shard.bytes.saturating_mul(DISK_PER_BYTE));
                shard.measured = (shard.keys == *keys).then_some(status);
            }
        }
        let mut overlapped = self.shards[shards.clone()].iter();
        self.holders.push(Holder {
            is_narrow: member.is_placed() && overlapped.any(|shard| !keys.includes(&shard.keys)),
            replica,
            node: self.nodes.len(),
            shards,
            health,
            status,
            is_surplus: false,
        });
    }

    /// Gives a merged shard the size of its parts, until a replica of its own is measured.
    fn measure_parts(&mut self, shard: usize) {
        let narrow = self.holders_of(shard).filter(|holder| holder.is_narrow);
        let parts = narrow.filter_map(|holder| {
            let status = holder.status.filter(|status| status.measured)?;
            Some((&holder.replica.keys, status))
        });
        let parts = Vec::from_iter(BTreeMap::from_iter(parts).into_values());
        let shard = &mut self.shards[shard];
        if shard.measured.is_none() && !parts.is_empty() {
            let used = parts
                .iter()
                // The union is written beside the checkpoints of the parts, before the store
                // exists.
                .flat_map(|part| [part.disk_bytes.max(part.checkpoint_bytes), part.checkpoint_bytes]);
            shard.bytes = parts.iter().map(|part| part.bytes).fold(1, u64::saturating_add);
            let least = shard.bytes.saturating_mul(DISK_PER_BYTE);
            shard.disk_bytes = used.fold(0, u64::saturating_add).max(least);
        }
    }

    /// On how many nodes these replicas have each key of the shard, at least.
    pub fn copies(&self, shard: usize, counts: impl Fn(&Holder<'a>) -> bool) -> usize {
        let keys = &self.shards[shard].keys;
        let counted = || self.holders_of(shard).filter(|holder| counts(holder));
        // The number falls only where a narrow replica ends.
        let narrow = counted().filter(|holder| holder.is_narrow);
        let ends = narrow.filter_map(|holder| holder.replica.keys.end.as_ref());
        let firsts = ends
            .filter(|end| keys.contains(end.as_ref()))
            .chain([&keys.start]);
        let copies = firsts.map(|key| {
            let with =
                counted().filter(|holder| !holder.is_narrow || holder.replica.keys.contains(key.as_ref()));
            with.map(|holder| holder.node).collect::<BTreeSet<_>>().len()
        });
        copies.min().unwrap_or_default()
    }

    pub fn holders_of(&self, shard: usize) -> impl Iterator<Item = &Holder<'a>> {
        self.shards[shard]
            .holders
            .iter()
            .map(|holder| &self.holders[*holder])
    }

    pub fn member_of(&self, holder: &Holder<'_>) -> &'a Member {
        self.nodes[holder.node].member
    }

    /// Whether the replica is, or will be, one of those that the region is to have.
    pub fn counts(&self, holder: &Holder<'_>, region: &str) -> bool {
        let member = self.member_of(holder);
        holder.replica.state < MemberState::Leaving
            && holder.health != Health::Dead
            && !holder.is_surplus
            && member.takes_shards()
            && member.region == region
    }

    /// R35: whether the replica can replace others.
    pub fn is_reliable(&self, holder: &Holder<'_>) -> bool {
        let is_able = |status: &ReplicaStatus| status.ready && status.recoverable;
        holder.is(MemberState::Active)
            && !holder.is_surplus
            && self.member_of(holder).state < MemberState::Leaving
            && (holder.status.is_some_and(is_able)
                || (is_broken(Rule::ReplicaSuccessors) && holder.health != Health::Dead))
    }

    /// Whether other reliable replicas have all of its keys: in this region, or in any.
    pub fn is_covered(&self, holder: usize, region: Option<&str>) -> bool {
        let Holder { replica, shards, .. } = &self.holders[holder];
        let overlapping = self.shards[shards.clone()]
            .iter()
            .flat_map(|shard| &shard.holders);
        let others = overlapping
            .filter(|other| **other != holder)
            .map(|other| &self.holders[*other]);
        let near = others.filter(|other| region.is_none_or(|region| self.member_of(other).region == region));
        let reliable = near.filter(|other| self.is_reliable(other));
        replica
            .keys
            .first_outside(reliable.map(|other| &other.replica.keys).collect())
            .is_none()
    }

    /// Whether a new replica of the shard could copy it now.
    pub fn has_source(&self, shard: usize) -> bool {
        let keys = &self.shards[shard].keys;
        let is_source = |holder: &Holder<'_>| {
            holder.is_ready() && (holder.is_narrow || holder.replica.keys.includes(keys))
        };
        self.copies(shard, is_source) > 0
    }

    /// Gives each shard of a leaving node to the emptiest nodes of its region that lack it. Returns
    /// the room that the first one needs which does not fit. The replicas of a silent node do not
    /// count: they are given up in the end, even without room.
    pub fn first_without_room(mut self, leaving: &Member, quota: usize) -> Option<u64> {
        for shard in 0..self.shards.len() {
            let is_held = self.holders_of(shard).any(|holder| {
                holder.is(MemberState::Active)
                    && holder.health == Health::Answers
                    && self.member_of(holder).name == leaving.name
            });
            if !is_held {
                continue;
            }
            let staying = self
                .holders_of(shard)
                .filter(|holder| self.counts(holder, &leaving.region) && !holder.is_narrow);
            let staying: BTreeSet<usize> = staying.map(|holder| holder.node).collect();
            let is_heir = |node: &usize| {
                let member = self.nodes[*node].member;
                member.takes_shards() && member.region == leaving.region && !staying.contains(node)
            };
            let mut heirs: Vec<usize> = (0..self.nodes.len()).filter(is_heir).collect();
            heirs.sort_by_key(|node| Reverse(self.nodes[*node].room));
            let needed = self.shards[shard].disk_bytes;
            for heir in heirs.into_iter().take(quota.saturating_sub(staying.len())) {
                if !self.nodes[heir].has_room(needed) {
                    return Some(needed);
                }
                self.nodes[heir].reserve(needed);
            }
        }
        None
    }
}

impl Node<'_> {
    pub fn has_room(&self, disk_bytes: u64) -> bool {
        self.room >= disk_bytes
    }

    /// Counts a copy that begins.
    pub fn reserve(&mut self, disk_bytes: u64) {
        self.copies += 1;
        self.room = self.room.saturating_sub(disk_bytes);
    }
}

impl Holder<'_> {
    pub fn is(&self, state: MemberState) -> bool {
        self.replica.state == state
    }

    pub fn is_ready(&self) -> bool {
        self.status.is_some_and(|status| status.ready)
    }

    /// Whether it is from before a split.
    pub fn is_wide(&self) -> bool {
        self.shards.len() > 1
    }

    /// Whether a split or merge has left it with other keys than those of one shard.
    pub fn is_outdated(&self) -> bool {
        self.is_wide() || self.is_narrow
    }
}

/// How many replicas of each shard every region is to have. The shares are equal, so that the loss
/// of a region leaves as many as possible: of three replicas, one region has three, two have two
/// each, and more have one each. The others make up for a region with too few nodes.
pub(super) fn quotas(members: &Members, replicas: usize) -> BTreeMap<&str, usize> {
    let mut nodes: BTreeMap<&str, usize> = BTreeMap::new();
    for member in members.present().filter(|member| member.takes_shards()) {
        *nodes.entry(&member.region).or_default() += 1;
    }
    let wanted = replicas.min(nodes.values().sum());
    let is_enough = |share: &usize| nodes.values().map(|count| *count.min(share)).sum::<usize>() >= wanted;
    let share = (1..=wanted).find(is_enough).unwrap_or(1);
    nodes
        .into_iter()
        .map(|(region, count)| (region, count.min(share)))
        .collect()
}
