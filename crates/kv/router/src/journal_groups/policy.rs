//! Chooses the journal groups, and the streams that move next. No I/O.
//!
//! 1. The live nodes are divided into *targets*: as many groups of the cluster's shape as they can
//!    form without a common node, as similar as possible to the present ones.
//! 2. A stream that is in no target moves to one. That repairs, grows and empties groups.
//! 3. Once all are, ranges move from heavy targets to light ones, alone or in an exchange.
//!
//! It is stable: a target that has a stream is chosen again while its nodes live, and each move or
//! exchange of step 3 lowers the sum of the squared weights.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use meridian_types::{GroupChange, GroupId, JournalShape, Member, NodeName, RangeMap, Role, StreamId};

/// Each move copies a stream's log.
const MAX_MOVES: usize = 4;
/// With a lower sum of [`Survey::loads`], all ranges weigh the same.
const MIN_LOAD: u64 = 100;
/// Loads vary, so a group that is lighter by less than this part counts as equal.
const TOLERANCE: u64 = 8;
/// Likewise for an exchange, which takes two moves.
const EXCHANGE_TOLERANCE: u64 = 5;

type Nodes = BTreeSet<NodeName>;

/// What a router has found out.
#[derive(Clone, Debug, Default)]
pub(super) struct Survey {
    /// The nodes that do not answer. They keep their streams, and get no others.
    pub(super) silent: Nodes,
    /// Those of them that are to be replaced.
    pub(super) dead: Nodes,
    /// The records per second of the ranges' streams, as far as they are known. Large ones count
    /// several times.
    pub(super) loads: BTreeMap<StreamId, u64>,
}

/// A group that should exist, with the ranges that it has or is getting.
struct Target {
    nodes: Nodes,
    ranges: BTreeMap<StreamId, u64>,
}

impl Target {
    fn weight(&self) -> u64 {
        self.ranges.values().sum()
    }
}

struct Plan<'a> {
    map: &'a RangeMap,
    survey: &'a Survey,
    weights: BTreeMap<StreamId, u64>,
    is_loaded: bool,
    targets: Vec<Target>,
    /// The streams that are to move, each with the index of its target.
    moves: BTreeMap<StreamId, usize>,
}

/// The next changes; none if the groups are as they should be, or have to wait.
pub(super) fn plan(map: &RangeMap, survey: &Survey) -> Vec<GroupChange> {
    let load = |stream: &StreamId| survey.loads.get(stream).copied().unwrap_or_default();
    let ranges = || map.entries.iter().map(|entry| entry.stream);
    let total: u64 = ranges().map(|stream| load(&stream)).sum();
    let is_loaded = total >= MIN_LOAD;
    // An idle range counts a little, since it may be the next busy one.
    let least = total / (32 * map.entries.len().max(1) as u64) + 1;
    let weight = |stream| (stream, if is_loaded { least + load(&stream) } else { 1 });
    let targets = targets(map, survey).into_iter().map(|nodes| Target {
        nodes,
        ranges: BTreeMap::new(),
    });
    let mut plan = Plan {
        map,
        survey,
        weights: ranges().map(weight).collect(),
        is_loaded,
        targets: targets.collect(),
        moves: BTreeMap::new(),
    };
    let misplaced = plan.assign();
    if misplaced.is_empty() && map.journal.moves.is_empty() {
        plan.balance();
    } else {
        plan.replace(&misplaced);
    }
    plan.changes()
}

/// By how much the sum of the squared weights falls, halved, if a weight crosses a gap. With this
/// margin, it returns only if the gap changes by two thirds of it.
fn gain(weight: u64, gap: u64) -> Option<u64> {
    (weight * 4 <= gap * 3).then(|| weight * (gap - weight))
}

/// The group that a stream has, or will have after its move.
fn destination(map: &RangeMap, stream: StreamId) -> GroupId {
    let of = map.journal.of(stream);
    of.moving_to.unwrap_or(of.group)
}

/// The groups that should exist. With too few live nodes it is one, in which dead nodes stay.
fn targets(map: &RangeMap, survey: &Survey) -> Vec<Nodes> {
    let shape = map.journal_shape();
    if shape.groups == 0 {
        return Vec::new();
    }
    let active = map.members.serving(Role::Journal);
    let (dead, mut free): (Vec<&Member>, Vec<&Member>) =
        active.partition(|node| survey.dead.contains(&node.name));
    free.sort_by_key(|node| survey.silent.contains(&node.name));
    let fits = |(region, seats): (&String, &usize)| {
        free.iter().filter(|node| node.region == *region).count() / seats
    };
    let count = shape.seats.iter().map(fits).min().unwrap_or_default();
    let count = count.clamp(1, shape.groups);
    let used = map.journal_streams().into_iter();
    let mut used: BTreeSet<GroupId> = used.map(|stream| destination(map, stream)).collect();
    let (nobody, mut chosen) = (Nodes::new(), Vec::new());
    for _ in 0..count {
        let nodes_of = |group: &GroupId| map.journal.groups.get(group).unwrap_or(&nobody);
        let kept = |group: &GroupId| {
            let own = free
                .iter()
                .copied()
                .filter(|node| nodes_of(group).contains(&node.name));
            seated(&shape, own)
        };
        // Of a group and its successor, the latter wins even if the replaced node is back.
        let best = used
            .iter()
            .copied()
            .max_by_key(|group| (kept(group).len(), *group));
        let seated = best.as_ref().map(kept).unwrap_or_default();
        chosen.push((best.as_ref().map_or(&nobody, nodes_of), seated.clone()));
        free.retain(|node| !seated.contains(node));
        used.retain(|group| Some(*group) != best);
    }
    let filled = chosen.into_iter().map(|(before, kept)| {
        let (stay, others): (Vec<&Member>, Vec<&Member>) =
            dead.iter().partition(|node| before.contains(&node.name));
        let all = seated(&shape, [kept, free.clone(), stay, others].into_iter().flatten());
        free.retain(|node| !all.contains(node));
        all.into_iter().map(|node| node.name.clone()).collect()
    });
    filled.collect()
}

/// The first of these nodes for which a group has seats.
fn seated<'a>(shape: &JournalShape, nodes: impl Iterator<Item = &'a Member>) -> Vec<&'a Member> {
    let mut vacant = shape.seats.clone();
    let takes_seat = |node: &&Member| match vacant.get_mut(&node.region) {
        Some(seats) if *seats > 0 => {
            *seats -= 1;
            true
        }
        _ => false,
    };
    nodes.filter(takes_seat).collect()
}

impl Plan<'_> {
    /// Gives the targets their ranges. Returns the streams that are in no target: `meta`, the
    /// ranges from the heaviest on, and retired streams.
    fn assign(&mut self) -> Vec<StreamId> {
        let mut misplaced = Vec::new();
        for stream in self.map.journal_streams() {
            let nodes = self.map.journal.groups.get(&destination(self.map, stream));
            match self
                .targets
                .iter_mut()
                .find(|target| Some(&target.nodes) == nodes)
            {
                Some(target) => target.ranges.extend(self.weights.get_key_value(&stream)),
                None => misplaced.push(stream),
            }
        }
        misplaced.sort_by_key(|stream| (*stream != StreamId::META, Reverse(self.weights.get(stream))));
        misplaced
    }

    /// Whether the owner could move the stream there now.
    fn can_move(&self, stream: StreamId, target: &Target) -> bool {
        let Some(voters) = self.map.journal.voters(stream) else {
            return false;
        };
        let has_majority = |nodes: &Nodes| nodes.difference(&self.survey.silent).count() > nodes.len() / 2;
        let mut new = target.nodes.difference(voters);
        has_majority(voters)
            && has_majority(&target.nodes)
            && new.all(|node| !self.survey.silent.contains(node))
    }

    fn begin(&mut self, stream: StreamId, to: usize) {
        for (index, target) in self.targets.iter_mut().enumerate() {
            target.ranges.remove(&stream);
            if index == to {
                target.ranges.extend(self.weights.get_key_value(&stream));
            }
        }
        self.moves.insert(stream, to);
    }

    /// Moves ranges to the lightest target, and other streams to where most of their voters stay.
    fn replace(&mut self, misplaced: &[StreamId]) {
        let journal = &self.map.journal;
        let mut room = MAX_MOVES.saturating_sub(journal.moves.len());
        for stream in misplaced.iter().copied() {
            // A move whose target has lost a node only gets another one.
            let needed = usize::from(!journal.moves.contains_key(&stream));
            let cost = |target: &Target| {
                let staying = journal
                    .voters(stream)
                    .map(|voters| voters.intersection(&target.nodes).count());
                (
                    self.weights.get(&stream).map(|_| target.weight()),
                    Reverse(staying),
                )
            };
            let targets = self.targets.iter().enumerate();
            let possible = targets.filter(|(_, target)| needed <= room && self.can_move(stream, target));
            if let Some((to, _)) = possible.min_by_key(|(_, target)| cost(target)) {
                room -= needed;
                self.begin(stream, to);
            }
        }
    }

    fn balance(&mut self) {
        while self.moves.len() < MAX_MOVES
            && let Some((stream, to)) = self.best_move()
        {
            self.begin(stream, to);
        }
        if self.is_loaded && self.moves.is_empty() {
            for (stream, to) in self.best_exchange().into_iter().flatten() {
                self.begin(stream, to);
            }
        }
    }

    /// The move to the lightest target that evens the weights out most.
    fn best_move(&self) -> Option<(StreamId, usize)> {
        let (to, gaps) = self.gaps(TOLERANCE)?;
        let moves = gaps.into_iter().flat_map(|(from, gap)| {
            self.movable(from)
                .filter_map(move |(stream, weight)| Some((gain(weight, gap)?, stream)))
        });
        moves
            .max_by_key(|(gain, _)| *gain)
            .map(|(_, stream)| (stream, to))
    }

    /// Likewise two ranges that trade places, for targets whose ranges are too heavy to move alone.
    fn best_exchange(&self) -> Option<[(StreamId, usize); 2]> {
        let (to, gaps) = self.gaps(EXCHANGE_TOLERANCE)?;
        let exchanges = gaps.into_iter().flat_map(|(from, gap)| {
            let pairs = self
                .movable(from)
                .flat_map(move |heavy| self.movable(to).map(move |light| (heavy, light)));
            pairs.filter_map(move |((heavy, more), (light, less))| {
                // Two copies of a log must be worth at least half of the gap.
                let net = more.checked_sub(less).filter(|net| net * 4 >= gap)?;
                Some((gain(net, gap)?, [(heavy, to), (light, from)]))
            })
        });
        exchanges.max_by_key(|(gain, _)| *gain).map(|(_, moves)| moves)
    }

    /// The lightest target, and by how much others exceed it, if that is more than this part of
    /// their weight. Targets with a silent node are left out.
    fn gaps(&self, tolerance: u64) -> Option<(usize, Vec<(usize, u64)>)> {
        let targets = self.targets.iter().enumerate();
        let whole = targets.filter(|(_, target)| target.nodes.is_disjoint(&self.survey.silent));
        let (to, lightest) = whole.clone().min_by_key(|(_, target)| target.weight())?;
        let gaps = whole.filter_map(|(from, target)| {
            let gap = target.weight() - lightest.weight();
            let least = if self.is_loaded {
                target.weight() / tolerance
            } else {
                0
            };
            (gap > least).then_some((from, gap))
        });
        Some((to, gaps.collect()))
    }

    /// The ranges of a target that may move now, with their weights.
    fn movable(&self, target: usize) -> impl Iterator<Item = (StreamId, u64)> {
        let ranges = self.targets[target].ranges.iter();
        ranges
            .map(|(stream, weight)| (*stream, *weight))
            .filter(|(stream, _)| !self.moves.contains_key(stream) && self.map.pending_of(*stream).is_none())
    }

    /// The moves, the groups that they need, and the removal of those that have become empty.
    fn changes(&self) -> Vec<GroupChange> {
        let journal = &self.map.journal;
        let mut unused: BTreeSet<GroupId> = journal.groups.keys().copied().collect();
        unused.retain(|group| !journal.uses(*group));
        let (mut changes, mut next) = (Vec::new(), journal.next_id());
        for (index, target) in self.targets.iter().enumerate() {
            let arriving = self.moves.iter().filter(|(_, to)| **to == index);
            let streams: Vec<StreamId> = arriving.map(|(stream, _)| *stream).collect();
            if streams.is_empty() {
                continue;
            }
            let group = journal.find(&target.nodes).unwrap_or_else(|| {
                changes.push(GroupChange::Add(target.nodes.clone()));
                let after = GroupId(next.0 + 1);
                std::mem::replace(&mut next, after)
            });
            unused.remove(&group);
            changes.push(GroupChange::Move(streams, group));
        }
        changes.extend(unused.into_iter().map(GroupChange::Remove));
        changes
    }
}
