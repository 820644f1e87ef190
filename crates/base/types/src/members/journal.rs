//! Which groups the journal nodes can form, and which of these nodes may leave.
//!
//! All groups have one shape: so many nodes in each region. A group never becomes smaller, and one
//! that survives the loss of any region stays such a group.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::{Member, Members};
use crate::{NodeName, RangeMap, Role, StreamId};

/// The fewest voters, and the fewest regions, of which one may be lost.
const REDUNDANT: usize = 3;

/// A number of journal nodes for each region.
type ByRegion = BTreeMap<String, usize>;

/// The groups that some journal nodes can form.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JournalShape {
    /// How many nodes of each region a group has.
    pub seats: BTreeMap<String, usize>,
    /// How many such groups without a common node there can be. 0: too few nodes for one.
    pub groups: usize,
}

fn survives_any_region(seats: &ByRegion) -> bool {
    let size: usize = seats.values().sum();
    size > 0 && seats.values().all(|lost| size - lost > size / 2)
}

fn by_region<'a>(nodes: impl IntoIterator<Item = &'a Member>) -> ByRegion {
    let mut counts = ByRegion::new();
    for node in nodes {
        *counts.entry(node.region.clone()).or_default() += 1;
    }
    counts
}

impl RangeMap {
    /// Every stream that has a group: also `meta`, and retired ones.
    pub fn journal_streams(&self) -> BTreeSet<StreamId> {
        let mut streams = self.streams();
        streams.insert(StreamId::META);
        streams
    }

    /// A stream of which this journal node may be a voter.
    pub fn journal_duty_of(&self, node: &NodeName) -> Option<StreamId> {
        if self.journal.groups.is_empty() {
            let member = self.members.nodes.get(node);
            return member
                .is_none_or(|member| member.has(Role::Journal))
                .then_some(StreamId::META);
        }
        let mut streams = self.journal_streams().into_iter();
        streams.find(|stream| self.journal.holders(*stream).contains(node))
    }

    /// The groups that the active journal nodes can form. None while no members are stored.
    pub fn journal_shape(&self) -> JournalShape {
        self.shape_of(&by_region(self.members.serving(Role::Journal)))
    }

    /// The regions of the nodes of every group that has streams or is getting some. First is the
    /// one that `meta` has, or is moving to.
    fn groups_in_use(&self) -> Vec<ByRegion> {
        let members = &self.members;
        if self.journal.groups.is_empty() {
            return vec![by_region(
                members.present().filter(|node| node.has(Role::Journal)),
            )];
        }
        let streams = self.journal_streams().into_iter();
        let ids = streams.map(|stream| self.journal.of(stream));
        let mut seen = BTreeSet::new();
        ids.flat_map(|of| of.moving_to.into_iter().chain([of.group]))
            .filter(|id| seen.insert(*id))
            .filter_map(|id| self.journal.groups.get(&id))
            .map(|nodes| by_region(nodes.iter().filter_map(|node| members.nodes.get(node))))
            .collect()
    }

    fn shape_of(&self, available: &ByRegion) -> JournalShape {
        let in_use = self.groups_in_use();
        let present = in_use.first().cloned().unwrap_or_default();
        let largest = in_use.iter().map(|seats| seats.values().sum::<usize>()).max();
        let count: usize = available.values().sum();
        let size = largest
            .unwrap_or(1)
            .max(if count >= REDUNDANT { REDUNDANT } else { 1 });
        if count < size {
            return JournalShape::default();
        }
        let seats = match available.len() >= REDUNDANT {
            true => spread(&self.members, &present, available, size),
            false => extended(&present, available, size),
        };
        let fits =
            |(region, seats): (&String, &usize)| available.get(region).map_or(0, |count| count / seats);
        let groups = seats.iter().map(fits).min().unwrap_or_default();
        // Each further group without a node to spare would be another single point of failure.
        let groups = if size < REDUNDANT { groups.min(1) } else { groups };
        JournalShape { seats, groups }
    }

    /// Says why these journal nodes could not hold all streams as safely as they are held now.
    pub(super) fn check_journal_successors(&self, nodes: &[&Member]) -> Result<(), String> {
        let (in_use, shape) = (
            self.groups_in_use(),
            self.shape_of(&by_region(nodes.iter().copied())),
        );
        if shape.groups == 0 {
            let size = in_use.iter().map(|seats| seats.values().sum::<usize>()).max();
            return Err(match size.unwrap_or(1) {
                1 => "no other journal node can take over its streams".to_owned(),
                size => format!(
                    "a journal group has {size} nodes and never shrinks, but only {} would be left",
                    nodes.len()
                ),
            });
        }
        if in_use.iter().any(survives_any_region) && !survives_any_region(&shape.seats) {
            return Err("the other journal nodes would not survive the loss of any one region".to_owned());
        }
        Ok(())
    }
}

/// Deals the seats out to the regions in turn. Those with storage nodes come first: these read from
/// the journal node of their region, and it tells their query processors of commits.
fn spread(members: &Members, present: &ByRegion, available: &ByRegion, size: usize) -> ByRegion {
    let mut regions: Vec<(&String, &usize)> = available.iter().collect();
    regions.sort_by_cached_key(|(region, _)| {
        let is_read = members.serving(Role::Storage).any(|node| node.region == **region);
        Reverse((is_read, present.get(*region).copied()))
    });
    let turns = (0..size).flat_map(|turn| regions.iter().filter(move |(_, count)| turn < **count));
    let mut seats = ByRegion::new();
    for (region, _) in turns.take(size) {
        *seats.entry((*region).clone()).or_default() += 1;
    }
    seats
}

/// No group in two regions survives the loss of either. So it stays where it is, and gets further
/// seats where it has most, which keeps its commits in one region if that is possible.
fn extended(present: &ByRegion, available: &ByRegion, size: usize) -> ByRegion {
    let had = |region: &String| present.get(region).copied().unwrap_or_default();
    let mut regions: Vec<(&String, usize)> =
        available.iter().map(|(region, count)| (region, *count)).collect();
    regions.sort_by_key(|(region, _)| Reverse(had(region)));
    let kept: usize = regions
        .iter()
        .map(|(region, count)| had(region).min(*count))
        .sum();
    let mut vacant = size.saturating_sub(kept);
    let mut seats = ByRegion::new();
    for (region, count) in regions {
        let kept = had(region).min(count);
        let added = vacant.min(count - kept);
        vacant -= added;
        if kept + added > 0 {
            seats.insert(region.clone(), kept + added);
        }
    }
    seats
}
