//! Decides which range to change. Pure: time is counted in rounds.
//!
//! Only pins and writers decide about the region of a range, and busy owners share their load only
//! within their region. So the rules never undo each other.

use std::collections::BTreeMap;
use std::mem::{Discriminant, discriminant};

use meridian_rpc::internal::LoadResponse;
use meridian_types::{ClusterVersion, Key, KeySet, NodeName, RangeId, RangeMap, Rebalance};

use super::rules::{Cluster, Range, groups};
use super::sample::Sample;
use crate::config::Balance;

/// A change is made when so many rounds in a row have proposed it.
const CONFIRMING_ROUNDS: u64 = 3;
/// A range that was moved is neither moved nor merged for so many rounds. It may be split, or a hot
/// range would wait so long at each new owner; `max_ranges` bounds that.
const REST: u64 = 15;
/// Retired streams stay in the map for ever. With so many, the balancer stops adding keys to a
/// range, and `max_ranges` then bounds its splits.
pub(super) const MAX_RETIRED: usize = 200;
/// The automatic limit of ranges is at least this.
const LEAST_RANGES: usize = 16;
/// It allows so many for each adjudicator or journal group. Halving cannot even out fewer.
pub(super) const RANGES_EACH: usize = 4;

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
    /// The kind of change that all recent rounds have proposed, and the first of them.
    wanted: Option<(Discriminant<Rebalance>, u64)>,
}

/// The balancer's memory from round to round.
pub(super) struct Policy {
    config: Balance,
    round: u64,
    /// The last round with a change for a pin.
    pinned_in: u64,
    ranges: BTreeMap<RangeId, History>,
    samples: BTreeMap<RangeId, Sample>,
}

impl Policy {
    pub(super) fn new(config: Balance) -> Self {
        Self {
            config,
            round: 0,
            pinned_in: 0,
            ranges: BTreeMap::new(),
            samples: BTreeMap::new(),
        }
    }

    /// Notes a round without measurements: earlier proposals no longer count.
    pub(super) fn interrupt(&mut self) {
        self.ranges.values_mut().for_each(|history| history.wanted = None);
        self.samples.clear();
    }

    /// Takes the measurements of a round, and returns the change that is due.
    pub(super) fn round(&mut self, map: &RangeMap, load: &ClusterLoad) -> Option<Proposal> {
        self.round += 1;
        let mut samples = BTreeMap::new();
        for entry in &map.entries {
            let mut sample = self.samples.remove(&entry.id).unwrap_or_default();
            let parts = load.values().flat_map(|node| &node.streams);
            sample.add(self.round, parts.filter(|part| part.stream == entry.stream.0));
            samples.insert(entry.id, sample);
        }
        let cluster = Cluster::new(map, load, &samples, map.entries.len() < self.max_ranges(map));
        let due = cluster.and_then(|cluster| {
            self.remember(&cluster);
            let for_pins = self.follow_pins(&cluster);
            for_pins.or_else(|| self.config.enabled.then(|| self.follow_load(&cluster))?)
        });
        self.samples = samples;
        due
    }

    /// Whoever may truncate a pinned table can cause divisions, and each retires streams for ever.
    /// So each stream beyond [`MAX_RETIRED`] adds a round to the pause between two.
    fn follow_pins(&mut self, cluster: &Cluster<'_>) -> Option<Proposal> {
        let pause = cluster.map.reshaping.retired.len().saturating_sub(MAX_RETIRED) as u64;
        let proposal = (self.round > self.pinned_in + pause).then(|| cluster.follow_pins())??;
        self.pinned_in = self.round;
        Some(proposal)
    }

    /// The change that is due for the busiest range. Changes that follow the writers go first: they
    /// alter the load that a region has to share.
    fn follow_load(&mut self, cluster: &Cluster<'_>) -> Option<Proposal> {
        let (map, busy, mut due) = (cluster.map, self.config.busy_commits_per_s, Vec::new());
        for range in cluster
            .ranges
            .iter()
            .filter(|range| map.may_rebalance(range.entry.id))
        {
            let for_writers = cluster.follow_writers(range);
            let priority = (for_writers.is_some(), range.work);
            let proposal = for_writers
                .or_else(|| cluster.spread(range, busy))
                .or_else(|| cluster.fill_groups(range, busy))
                .or_else(|| self.merge(map, range))
                .filter(|proposal| match proposal.change {
                    Rebalance::Split(_) | Rebalance::Divide(..) => true,
                    Rebalance::Move(..) | Rebalance::Merge(_) => self.is_free(map, range.entry.id),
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

    fn is_free(&self, map: &RangeMap, range: RangeId) -> bool {
        let history = self.ranges.get(&range);
        map.may_rebalance(range) && history.is_some_and(|history| history.rests_until <= self.round)
    }

    /// Returns the proposal if enough rounds have agreed on its kind. The keys of a split differ
    /// from round to round, with the sample.
    fn confirm(&mut self, range: &Range<'_>, proposal: Option<Proposal>) -> Option<Proposal> {
        let wanted = &mut self.ranges.get_mut(&range.entry.id)?.wanted;
        let (earlier, proposal) = (wanted.take(), proposal?);
        let kind = discriminant(&proposal.change);
        let earlier = earlier.filter(|(earlier, _)| *earlier == kind);
        let (_, since) = wanted.insert(earlier.unwrap_or((kind, self.round)));
        (self.round + 1 >= *since + CONFIRMING_ROUNDS).then_some(proposal)
    }

    fn merge(&self, map: &RangeMap, range: &Range<'_>) -> Option<Proposal> {
        let border = &range.entry.keys.start;
        if !map.balance.borders.contains(border) || map.reshaping.retired.len() >= MAX_RETIRED {
            return None;
        }
        let rounds = self
            .config
            .merge_after_s
            .saturating_mul(1_000)
            .div_ceil(self.config.interval_ms)
            .max(1);
        let is_idle = |range: RangeId| {
            let history = self.ranges.get(&range);
            self.is_free(map, range)
                && history.is_some_and(|history| self.round - history.active_in >= rounds)
        };
        let sources = map.merged_at(border);
        let (left, others) = sources.split_first()?;
        let (right, are_idle) = (others.first()?, sources.iter().all(|source| is_idle(source.id)));
        (are_idle && !mixes_pins(map, border)).then(|| Proposal {
            change: Rebalance::Merge(border.clone()),
            reason: format!(
                "merged {} and {}: idle for {} s",
                left.id, right.id, self.config.merge_after_s
            ),
        })
    }
}

/// Whether a merge at this key would join keys that are pinned to a region with others. The pin and
/// their writers would only pull the result apart again.
fn mixes_pins(map: &RangeMap, border: &Key) -> bool {
    let sources = map.merged_at(border).into_iter();
    let merged: KeySet = sources.flat_map(|source| source.set.spans()).cloned().collect();
    let is_partial =
        |pinned: &KeySet| !merged.intersection(pinned).is_empty() && !merged.difference(pinned).is_empty();
    map.balance.regions.values().any(is_partial)
}

/// Whether a quiescent process may leave rounds out. Other processes may have load, and the time
/// until a split is undone is counted in rounds.
pub(super) fn may_rest(map: &RangeMap, load: &ClusterLoad) -> bool {
    map.balance.borders.iter().all(|border| mixes_pins(map, border))
        && load.values().all(|node| node.streams.is_empty())
}
