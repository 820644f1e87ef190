//! Decides which range to change. Pure: time is counted in rounds.
//!
//! Only the writers decide about the region of a range, and busy owners share their load only
//! within their region. So the two rules never undo each other.

use std::collections::BTreeMap;

use meridian_rpc::internal::LoadResponse;
use meridian_types::{
    ClusterVersion, Key, NodeName, NumberedKey, RangeId, RangeMap, RangeMapEntry, Rebalance,
};

use super::cuts::Sample;
use crate::config::Balance;

/// A change is made when so many rounds in a row have proposed it.
const CONFIRMING_ROUNDS: u64 = 3;
/// A range that was moved is neither moved nor merged for so many rounds. It may be split, or a hot
/// range would wait so long at each new owner; `max_ranges` bounds that.
const REST: u64 = 15;
/// A busy owner gives load to an adjudicator that has less than this fraction of its own.
const IMBALANCE: u64 = 3;
/// Retired streams stay in the map for ever. With so many, the balancer stops merging, and
/// `max_ranges` then bounds its splits.
const MAX_RETIRED: usize = 200;
/// The automatic limit of ranges is at least this.
const LEAST_RANGES: usize = 16;
/// It allows so many for each adjudicator or journal group. Halving cannot even out fewer.
const RANGES_EACH: usize = 4;

/// What every adjudicator has measured.
pub(super) type ClusterLoad = BTreeMap<NodeName, LoadResponse>;

/// A change and its reason, for the log.
#[derive(Clone, Debug)]
pub(super) struct Proposal {
    pub change: Rebalance,
    pub reason: String,
}

/// What the balancer remembers of a range.
struct History {
    owner: NodeName,
    rests_until: u64,
    /// The last round in which it was not idle.
    active_in: u64,
    /// The change that all recent rounds have proposed, and the first of them.
    wanted: Option<(Rebalance, u64)>,
}

/// The balancer's memory from round to round.
pub(super) struct Policy {
    config: Balance,
    round: u64,
    ranges: BTreeMap<RangeId, History>,
}

/// A range with its load and its preferred owner.
struct Range<'a> {
    entry: &'a RangeMapEntry,
    owner: &'a NodeName,
    rate: u64,
    sample: Sample,
}

/// The cluster in one round.
struct Cluster<'a> {
    load: &'a ClusterLoad,
    /// In the order of the keys.
    ranges: Vec<Range<'a>>,
    may_split: bool,
    /// The number of journal groups.
    groups: u64,
}

impl Policy {
    pub(super) fn new(config: Balance) -> Self {
        Self {
            config,
            round: 0,
            ranges: BTreeMap::new(),
        }
    }

    /// Notes a round without measurements: earlier proposals no longer count.
    pub(super) fn interrupt(&mut self) {
        self.ranges.values_mut().for_each(|history| history.wanted = None);
    }

    /// Takes the measurements of a round. Returns the change that is due for the busiest range.
    /// Changes that follow the writers go first: they alter the load that a region has to share.
    pub(super) fn round(&mut self, map: &RangeMap, load: &ClusterLoad) -> Option<Proposal> {
        self.round += 1;
        let may_merge = map.reshaping.retired.len() < MAX_RETIRED;
        let cluster = Cluster::new(map, load, map.entries.len() < self.max_ranges(map))?;
        self.remember(&cluster);
        let mut due = Vec::new();
        for (index, range) in cluster.ranges.iter().enumerate() {
            let before = cluster.ranges[..index].last().filter(|_| may_merge);
            let for_writers = cluster.follow_writers(range);
            let priority = (for_writers.is_some(), range.rate);
            let proposal = for_writers
                .or_else(|| cluster.spread(range, self.config.busy_commits_per_s))
                .or_else(|| cluster.fill_groups(range, self.config.busy_commits_per_s))
                .or_else(|| self.merge(map, before?, range))
                .filter(|proposal| match proposal.change {
                    Rebalance::Split(_) => map.may_rebalance(range.entry.id),
                    _ => self.is_free(map, range),
                });
            due.extend(self.confirm(range, proposal).map(|proposal| (priority, proposal)));
        }
        due.into_iter()
            .max_by_key(|(priority, _)| *priority)
            .map(|(_, proposal)| proposal)
    }

    fn max_ranges(&self, map: &RangeMap) -> usize {
        match self.config.max_ranges {
            Balance::AUTOMATIC if map.cluster_version < ClusterVersion::ELASTIC => LEAST_RANGES,
            Balance::AUTOMATIC => LEAST_RANGES.max(RANGES_EACH * map.adjudicators().len().max(groups(map))),
            limit => limit,
        }
    }

    fn remember(&mut self, cluster: &Cluster<'_>) {
        let mut known = std::mem::take(&mut self.ranges);
        for range in &cluster.ranges {
            let fresh = |rests_until| History {
                owner: range.owner.clone(),
                rests_until,
                active_in: self.round,
                wanted: None,
            };
            let mut history = match known.remove(&range.entry.id) {
                Some(history) if history.owner == *range.owner => history,
                Some(_) => fresh(self.round + REST),
                None => fresh(0),
            };
            if range.rate > 0 {
                history.active_in = self.round;
            }
            self.ranges.insert(range.entry.id, history);
        }
    }

    fn is_free(&self, map: &RangeMap, range: &Range<'_>) -> bool {
        let history = self.ranges.get(&range.entry.id);
        map.may_rebalance(range.entry.id) && history.is_some_and(|history| history.rests_until <= self.round)
    }

    /// Returns the proposal if enough rounds have agreed. The key of a split must have stayed in
    /// place: splitting keys that are written in rising order would never end, and never help.
    fn confirm(&mut self, range: &Range<'_>, proposal: Option<Proposal>) -> Option<Proposal> {
        let wanted = &mut self.ranges.get_mut(&range.entry.id)?.wanted;
        let (earlier, proposal) = (wanted.take(), proposal?);
        let earlier = earlier.filter(|(earlier, _)| match (earlier, &proposal.change) {
            (Rebalance::Split(a), Rebalance::Split(b)) => range.sample.are_near(a, b),
            (Rebalance::Move(..), Rebalance::Move(..)) => true,
            (a, b) => a == b,
        });
        let (_, since) = wanted.insert(earlier.unwrap_or_else(|| (proposal.change.clone(), self.round)));
        (self.round + 1 >= *since + CONFIRMING_ROUNDS).then_some(proposal)
    }

    fn merge(&self, map: &RangeMap, left: &Range<'_>, right: &Range<'_>) -> Option<Proposal> {
        let rounds = self
            .config
            .merge_after_s
            .saturating_mul(1_000)
            .div_ceil(self.config.interval_ms)
            .max(1);
        let is_idle = |range: &Range<'_>| {
            self.ranges
                .get(&range.entry.id)
                .is_some_and(|history| self.round - history.active_in >= rounds)
        };
        let border = &right.entry.keys.start;
        let may_merge = map.balance.borders.contains(border) && self.is_free(map, left);
        (may_merge && is_idle(left) && is_idle(right)).then(|| Proposal {
            change: Rebalance::Merge(border.clone()),
            reason: format!(
                "merged {} and {}: idle for {} s",
                left.entry.id, right.entry.id, self.config.merge_after_s
            ),
        })
    }
}

/// Whether a quiescent process may leave rounds out. Other processes may have load, and the time
/// until a split is undone is counted in rounds.
pub(super) fn may_rest(map: &RangeMap, load: &ClusterLoad) -> bool {
    map.balance.borders.is_empty() && load.values().all(|node| node.streams.is_empty())
}

/// How many journal groups the cluster can form.
fn groups(map: &RangeMap) -> usize {
    match map.cluster_version >= ClusterVersion::ELASTIC {
        true => map.journal_shape().groups.max(1),
        false => 1,
    }
}

impl<'a> Cluster<'a> {
    fn new(map: &'a RangeMap, load: &'a ClusterLoad, may_split: bool) -> Option<Self> {
        let range = |entry: &'a RangeMapEntry| {
            // During a move, both owners have seen a part of the requests.
            let parts = load
                .values()
                .flat_map(|node| &node.streams)
                .filter(|part| part.stream == entry.stream.0);
            let largest = parts.clone().max_by_key(|part| part.requests_per_s);
            let samples = largest.map(|part| part.samples.clone()).unwrap_or_default();
            Some(Range {
                entry,
                owner: entry.candidates.first()?,
                rate: parts.map(|part| part.requests_per_s).sum(),
                sample: Sample::new(samples, &entry.keys.start),
            })
        };
        Some(Self {
            load,
            ranges: map.entries.iter().map(range).collect::<Option<_>>()?,
            may_split,
            groups: groups(map) as u64,
        })
    }

    fn region_of(&self, node: &NodeName) -> Option<&'a str> {
        Some(&self.load.get(node)?.region)
    }

    fn rate_of(&self, node: &NodeName) -> u64 {
        self.ranges
            .iter()
            .filter(|range| range.owner == node)
            .map(|range| range.rate)
            .sum()
    }

    /// The adjudicators of a region that may own the range.
    fn candidates(&self, range: &Range<'a>, region: &str) -> Vec<&'a NodeName> {
        range
            .entry
            .candidates
            .iter()
            .filter(|node| self.region_of(node) == Some(region))
            .collect()
    }

    fn least_busy(&self, range: &Range<'a>, region: &str) -> Option<&'a NodeName> {
        self.candidates(range, region)
            .into_iter()
            .min_by_key(|node| self.rate_of(node))
    }

    fn follow_writers(&self, range: &Range<'a>) -> Option<Proposal> {
        let id = range.entry.id;
        if self.may_split
            && let Some((key, region)) = range.sample.between_writers()
            && self.least_busy(range, region).is_some()
        {
            return Some(split(id, key, &format!("region {region} writes keys of its own")));
        }
        let (region, share) = range.sample.main_writer()?;
        let to = self
            .least_busy(range, region)
            .filter(|_| self.region_of(range.owner) != Some(region))?;
        Some(Proposal {
            change: Rebalance::Move(id, to.clone()),
            reason: format!(
                "moved {id} to {to}: region {region} sends {share} % of its {} commits/s",
                range.rate
            ),
        })
    }

    fn spread(&self, range: &Range<'a>, busy: u64) -> Option<Proposal> {
        let (id, owner) = (range.entry.id, range.owner);
        let region = self.region_of(owner)?;
        let to = self.least_busy(range, region)?;
        let total: u64 = self
            .candidates(range, region)
            .into_iter()
            .map(|node| self.rate_of(node))
            .sum();
        let (own, least) = (self.rate_of(owner), self.rate_of(to));
        if total < busy || own <= IMBALANCE * least {
            return None;
        }
        // Half of the difference is ideal. All of it would only swap the two owners.
        let helpful = (own - least).div_ceil(20)..=(own - least) * 3 / 4;
        let why = format!("{owner} has {own} commits/s, {to} {least}");
        if helpful.contains(&range.rate) {
            return Some(Proposal {
                change: Rebalance::Move(id, to.clone()),
                reason: format!("moved {id} to {to}: {why}"),
            });
        }
        let key = range
            .sample
            .median()
            .filter(|_| self.may_split && range.rate > *helpful.end())?;
        Some(split(id, key, &why))
    }

    /// A range is in one journal group, so a busy cluster needs a busy range for each. Routers then
    /// spread the ranges over the groups.
    fn fill_groups(&self, range: &Range<'a>, busy: u64) -> Option<Proposal> {
        let (groups, total) = (
            self.groups,
            self.ranges.iter().map(|range| range.rate).sum::<u64>(),
        );
        let share = total / groups;
        let counts = |range: &&Range<'a>| range.rate * RANGES_EACH as u64 >= share;
        let used = self.ranges.iter().filter(counts).count() as u64;
        if !self.may_split || groups == 1 || total < busy || used >= groups || range.rate < share {
            return None;
        }
        let why = format!("{groups} journal groups share {total} commits/s");
        Some(split(range.entry.id, range.sample.median()?, &why))
    }
}

/// `kv-cli` finds the key in the reason, and shows it with the name of its table.
fn split(range: RangeId, key: Key, why: &str) -> Proposal {
    Proposal {
        reason: format!("split {range} at {}: {why}", NumberedKey(key.as_ref())),
        change: Rebalance::Split(key),
    }
}
