//! Proposes changes from the measurements of one round. Pure.

use std::collections::BTreeMap;

use meridian_types::{
    ClusterVersion, Destination, Key, KeySet, NodeName, NumberedKey, RangeId, RangeMap, RangeMapEntry,
    Rebalance, TableKey, is_table_key,
};

use super::halving::{half_of, has_stripes};
use super::policy::{ClusterLoad, MAX_RETIRED, Proposal, RANGES_EACH};
use super::sample::{Drawn, LEAST_EVIDENCE, Sample};
use super::writers::Weights;

/// A busy owner gives load to an adjudicator that has less than this fraction of its own.
const IMBALANCE: u64 = 3;
/// Every change sends the whole map to every node, so divisions end when it has so many spans.
const MAX_SPANS: usize = 2_048;

/// A range with its load and its preferred owner.
pub(super) struct Range<'a> {
    pub(super) entry: &'a RangeMapEntry,
    pub(super) owner: &'a NodeName,
    /// Requests per second.
    pub(super) rate: u64,
    /// The same, weighted by their keys.
    pub(super) work: u64,
    sample: &'a Sample,
}

/// The cluster in one round.
pub(super) struct Cluster<'a> {
    pub(super) map: &'a RangeMap,
    load: &'a ClusterLoad,
    pub(super) ranges: Vec<Range<'a>>,
    weights: Weights<'a>,
    may_split: bool,
}

/// How many journal groups the cluster can form.
pub(super) fn groups(map: &RangeMap) -> usize {
    match map.cluster_version >= ClusterVersion::ELASTIC {
        true => map.journal_shape().groups.max(1),
        false => 1,
    }
}

impl<'a> Cluster<'a> {
    pub(super) fn new(
        map: &'a RangeMap,
        load: &'a ClusterLoad,
        samples: &'a BTreeMap<RangeId, Sample>,
        may_split: bool,
    ) -> Option<Self> {
        let range = |entry: &'a RangeMapEntry| {
            let parts = load.values().flat_map(|node| &node.streams);
            let parts = parts.filter(|part| part.stream == entry.stream.0);
            let sample = samples.get(&entry.id)?;
            Some(Range {
                entry,
                owner: entry.candidates.first()?,
                rate: parts.map(|part| part.requests_per_s).sum(),
                work: sample.work().round() as u64,
                sample,
            })
        };
        Some(Self {
            map,
            load,
            ranges: map.entries.iter().map(range).collect::<Option<_>>()?,
            weights: Weights::leveling(samples.values()),
            may_split,
        })
    }

    fn region_of(&self, node: &NodeName) -> Option<&'a str> {
        Some(&self.load.get(node)?.region)
    }

    fn owned_by(&self, node: &NodeName) -> impl Iterator<Item = &Range<'a>> {
        self.ranges.iter().filter(move |range| range.owner == node)
    }

    fn rate_of(&self, node: &NodeName) -> u64 {
        self.owned_by(node).map(|range| range.rate).sum()
    }

    fn work_of(&self, node: &NodeName) -> u64 {
        self.owned_by(node).map(|range| range.work).sum()
    }

    /// The adjudicators of a region that may own the range.
    fn candidates(&self, range: &Range<'a>, region: &str) -> impl Iterator<Item = &'a NodeName> {
        let all = range.entry.candidates.iter();
        all.filter(move |node| self.region_of(node) == Some(region))
    }

    fn least_busy(&self, range: &Range<'a>, region: &str) -> Option<&'a NodeName> {
        self.candidates(range, region)
            .min_by_key(|node| self.work_of(node))
    }

    /// The keys of a range that are not pinned to another region than this one, if that still
    /// exists.
    fn free_for(&self, range: &RangeMapEntry, region: &str) -> KeySet {
        let exists = |other: &str| self.load.values().any(|node| node.region == other);
        let pins = self.map.balance.regions.iter();
        let others = pins.filter(|(other, _)| *other != region && exists(other));
        others.fold(range.set.clone(), |free, (_, pinned)| free.difference(pinned))
    }

    /// Brings pinned keys to their region. The limits on ranges and spans do not apply.
    pub(super) fn follow_pins(&self) -> Option<Proposal> {
        self.map.balance.regions.iter().find_map(|(region, pinned)| {
            let is_there = |range: &&Range<'a>| self.region_of(range.owner) == Some(region);
            let (there, elsewhere): (Vec<_>, Vec<_>) = self.ranges.iter().partition(is_there);
            elsewhere.into_iter().find_map(|range| {
                let part = Some(range.entry.set.intersection(pinned)).filter(|part| !part.is_empty())?;
                let (to, why) = (
                    self.least_busy(range, region)?,
                    format!("pinned to region {region}"),
                );
                if part == range.entry.set {
                    return Some(moved(range, to, &why));
                }
                // One range collects them, or each TRUNCATE would add another.
                let has_pins = |other: &&&Range<'a>| !other.entry.set.intersection(pinned).is_empty();
                let joined = there
                    .iter()
                    .find(has_pins)
                    .map(|other| Destination::Range(other.entry.id));
                Some(divided(
                    range,
                    part,
                    joined.unwrap_or(Destination::Node(to.clone())),
                    &why,
                ))
            })
        })
    }

    /// Brings keys to the region to which they belong.
    pub(super) fn follow_writers(&self, range: &Range<'a>) -> Option<Proposal> {
        let is_far = |region: &&str| self.region_of(range.owner) != Some(region);
        let mut far = range.sample.rates().map(|(region, _)| region).filter(is_far);
        if let Some(division) = far.find_map(|region| self.keys_for(range, region)) {
            return Some(division);
        }
        let fresh = range.sample.fresh();
        let region = self.weights.main_writer(&fresh).filter(is_far)?;
        let (to, free) = (
            self.least_busy(range, region)?,
            self.free_for(range.entry, region),
        );
        let share = 100.0 * Weights::default().share(&fresh, region);
        let why = format!(
            "region {region} sends {share:.0} % of its {} commits/s",
            range.rate
        );
        if free == range.entry.set {
            return Some(moved(range, to, &why));
        }
        let count = fresh
            .iter()
            .filter(|drawn| drawn.request.count_in(&free) > 0)
            .count();
        let is_due = self.may_split && count >= LEAST_EVIDENCE;
        is_due.then(|| divided(range, free, Destination::Node(to.clone()), &why))
    }

    fn keys_for(&self, range: &Range<'a>, region: &str) -> Option<Proposal> {
        let to = self.least_busy(range, region)?;
        let part = self
            .weights
            .keys_of(region, range.sample, &self.free_for(range.entry, region))?;
        let why = format!("region {region} writes keys of its own");
        match self.partner(range, region, &part) {
            Some(other) => Some(divided(range, part, Destination::Range(other), &why)),
            None => self.split_off(range, part, to, &why),
        }
    }

    /// A range in the region that most of the region's commits on these keys need anyway.
    fn partner(&self, range: &Range<'a>, region: &str, part: &KeySet) -> Option<RangeId> {
        if !self.may_divide(part) || self.map.reshaping.retired.len() >= MAX_RETIRED {
            return None;
        }
        let [_, mut own] = range.sample.halves();
        own.retain(|drawn| drawn.region == region && drawn.request.count_in(part) > 0);
        let is_usable = |other: &&Range<'a>| {
            self.region_of(other.owner) == Some(region) && self.map.may_rebalance(other.entry.id)
        };
        let uses = |other: &Range<'a>| {
            let is_with = |drawn: &&Drawn<'_>| drawn.request.others.contains(&other.entry.stream);
            (own.iter().filter(is_with).count(), other.entry.id)
        };
        let (count, other) = self.ranges.iter().filter(is_usable).map(uses).max()?;
        (2 * count > own.len()).then_some(other)
    }

    /// Shares the work of a busy owner with another adjudicator of its region.
    pub(super) fn spread(&self, range: &Range<'a>, busy: u64) -> Option<Proposal> {
        let owner = range.owner;
        let region = self.region_of(owner)?;
        let to = self.least_busy(range, region)?;
        let total: u64 = self
            .candidates(range, region)
            .map(|node| self.rate_of(node))
            .sum();
        let (own, least) = (self.work_of(owner), self.work_of(to));
        if total < busy || own <= IMBALANCE * least {
            return None;
        }
        // Half of the difference is ideal. All of it would only swap the two owners.
        let helpful = (own - least).div_ceil(20)..=(own - least) * 3 / 4;
        let why = format!(
            "{owner} has {} commits/s, {to} {}",
            self.rate_of(owner),
            self.rate_of(to)
        );
        match range.work {
            work if helpful.contains(&work) => Some(moved(range, to, &why)),
            work if work > *helpful.end() => self.halved(range, to, &why),
            _ => None,
        }
    }

    /// A range is in one journal group, so a busy cluster needs a busy range for each. Routers then
    /// spread the ranges over the groups.
    pub(super) fn fill_groups(&self, range: &Range<'a>, busy: u64) -> Option<Proposal> {
        let groups = groups(self.map) as u64;
        let rate: u64 = self.ranges.iter().map(|range| range.rate).sum();
        let share = self.ranges.iter().map(|range| range.work).sum::<u64>() / groups;
        let counts = |range: &&Range<'a>| range.work * RANGES_EACH as u64 >= share;
        let used = self.ranges.iter().filter(counts).count() as u64;
        if groups == 1 || rate < busy || used >= groups || range.work < share {
            return None;
        }
        self.halved(
            range,
            range.owner,
            &format!("{groups} journal groups share {rate} commits/s"),
        )
    }

    fn halved(&self, range: &Range<'a>, to: &NodeName, why: &str) -> Option<Proposal> {
        let is_possible = |part: &KeySet| self.may_divide(part) || self.border(range, part).is_some();
        let part = self
            .may_split
            .then(|| half_of(range.sample, &range.entry.set, is_possible))??;
        self.split_off(range, part, to, why)
    }

    fn may_divide(&self, part: &KeySet) -> bool {
        let spans = self.map.entries.iter().map(|entry| entry.set.spans().len());
        self.map.cluster_version >= ClusterVersion::KEY_SETS
            && spans.sum::<usize>() + 2 * part.spans().len() <= MAX_SPANS
    }

    /// Makes these keys a range. Outside of SQL, ranges stay contiguous if they can, which is what
    /// programs that show them expect: a move then follows the split.
    fn split_off(&self, range: &Range<'a>, part: KeySet, to: &NodeName, why: &str) -> Option<Proposal> {
        let may_divide = self.may_divide(&part);
        match self
            .border(range, &part)
            .filter(|key| !may_divide || !is_table_key(key.as_ref()))
        {
            _ if !self.may_split => None,
            // `kv-cli` finds the key in the reason, and shows it with the name of its table.
            Some(key) => Some(Proposal {
                reason: format!("split {} at {}: {why}", range.entry.id, NumberedKey(key.as_ref())),
                change: Rebalance::Split(key),
            }),
            None => may_divide.then(|| divided(range, part, Destination::Node(to.clone()), why)),
        }
    }

    /// A bound of contiguous keys that has requests on both sides.
    fn border(&self, range: &Range<'a>, part: &KeySet) -> Option<Key> {
        let (part, _) = part.as_contiguous().zip(range.entry.set.as_contiguous())?;
        let [_, requests] = range.sample.halves();
        let has_mirrors = self.map.cluster_version >= ClusterVersion::ELASTIC;
        let is_useful = |bound: &&Key| {
            let firsts = requests.iter().filter_map(|drawn| drawn.request.keys.first());
            let (before, after): (Vec<_>, Vec<_>) = firsts.partition(|key| key < bound);
            let is_in_table = TableKey::parse(bound.as_ref()).is_some_and(|key| !key.rest.is_empty());
            before.len().min(after.len()) >= LEAST_EVIDENCE && (has_mirrors || !is_in_table)
        };
        std::iter::once(&part.start)
            .chain(&part.end)
            .find(is_useful)
            .cloned()
    }
}

fn moved(range: &Range<'_>, to: &NodeName, why: &str) -> Proposal {
    Proposal {
        change: Rebalance::Move(range.entry.id, to.clone()),
        reason: format!("moved {} to {to}: {why}", range.entry.id),
    }
}

fn divided(range: &Range<'_>, part: KeySet, to: Destination, why: &str) -> Proposal {
    let what = match (part.spans().len(), has_stripes(&part)) {
        (1, false) => "1 span".to_owned(),
        (spans, false) => format!("{spans} spans"),
        (spans, true) => format!("stripes of {spans} spans"),
    };
    let receiver = match &to {
        Destination::Node(node) => format!("a new range at {node}"),
        Destination::Range(other) => other.to_string(),
    };
    Proposal {
        reason: format!("gave {what} of {} to {receiver}: {why}", range.entry.id),
        change: Rebalance::Divide(range.entry.id, part, to),
    }
}
