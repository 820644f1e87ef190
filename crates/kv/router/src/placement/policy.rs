//! Decides the next steps of the placement (R34, R35). No I/O, and stateless: any router can
//! continue what another has begun.
//!
//! Each region is to have its quota of replicas of every shard. A move adds one, which makes
//! another one surplus. A split adds boundaries and a merge removes one, which leaves the new
//! shards without replicas of their own. So all changes end in the same way: a replica leaves when
//! reliable others fill the quota.

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{KeyRange, MemberState, Members, Placement, PlacementStep};

use super::layout::{Health, Holder, Layout, Survey, quotas};
use super::region::Region;
use super::settings::PlacementSettings;

/// What one survey leads to.
#[derive(Debug, Default)]
pub(super) struct Decision {
    pub steps: Vec<PlacementStep>,
    /// The shards of which some region has fewer ready replicas than its quota.
    pub under_replicated: usize,
    /// The keys of each two neighbouring shards that are small enough to merge.
    pub small: BTreeSet<KeyRange>,
}

/// Why a shard needs a further replica, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Need {
    Repair,
    Decommission,
    SplitOrMerge,
}

pub(super) struct Planner<'a> {
    pub settings: &'a PlacementSettings,
    pub layout: Layout<'a>,
    pub regions: Vec<Region<'a>>,
    pub steps: Vec<PlacementStep>,
}

/// The steps for these members.
pub(super) fn decide(members: &Members, survey: &Survey, settings: &PlacementSettings) -> Decision {
    let layout = Layout::new(members, survey);
    let quotas = quotas(members, settings.replicas);
    let under_replicated = under_replicated(&layout, &quotas);
    let regions = quotas
        .into_iter()
        .map(|(name, quota)| Region::new(name, quota, &layout, settings));
    let mut planner = Planner {
        settings,
        regions: regions.collect(),
        layout,
        steps: Vec::new(),
    };
    // Until there is something to spread, every node may as well keep everything.
    let is_worth_placing = members.placement != Placement::default()
        || planner
            .layout
            .shards
            .iter()
            .any(|shard| shard.bytes / 2 >= settings.min_shard_bytes);
    let balances = settings.enabled && is_worth_placing;
    for region in planner.regions.iter_mut().filter(|_| balances) {
        region.mark_surplus(&mut planner.layout);
    }
    let (is_full, stuck) = planner.fill_quotas();
    let small = planner.small_pairs();
    if balances && is_full {
        planner.balance(&(&small & &survey.mergeable));
    }
    for holder in 0..planner.layout.holders.len() {
        planner.advance(holder, &members.placement, survey, &stuck);
    }
    Decision {
        steps: planner.steps,
        under_replicated,
        small,
    }
}

fn under_replicated(layout: &Layout<'_>, quotas: &BTreeMap<&str, usize>) -> usize {
    let is_short = |shard: usize, region: &str, quota: usize| {
        layout.copies(shard, |holder| {
            holder.is_ready() && layout.member_of(holder).region == region
        }) < quota
    };
    let shards = 0..layout.shards.len();
    shards
        .filter(|shard| {
            quotas
                .iter()
                .any(|(region, quota)| is_short(*shard, region, *quota))
        })
        .count()
}

/// Shards, each with a region in which no node can take it.
type Stuck<'a> = BTreeSet<(usize, &'a str)>;

impl<'a> Planner<'a> {
    /// Adds the replicas that are missing. Returns whether none is.
    fn fill_quotas(&mut self) -> (bool, Stuck<'a>) {
        let mut needs = Vec::new();
        for (index, region) in self.regions.iter().enumerate() {
            for shard in 0..self.layout.shards.len() {
                let missing = region
                    .quota
                    .saturating_sub(region.replicas(&self.layout, shard).len());
                needs.extend((missing > 0).then(|| (self.need(region, shard), shard, index, missing)));
            }
        }
        needs.retain(|((need, _), ..)| self.settings.enabled || *need == Need::Decommission);
        needs.sort_unstable();
        let (is_full, mut stuck) = (needs.is_empty(), Stuck::new());
        for (_, shard, region, missing) in needs {
            let mut chosen = Vec::new();
            while chosen.len() < missing && self.layout.has_source(shard) {
                let Some(node) = self.regions[region].lightest(&self.layout, shard, &chosen) else {
                    stuck.insert((shard, self.regions[region].name));
                    break;
                };
                // A node that is busy gets it later: another one would have to pass it on.
                self.regions[region].add(node, shard, 1.0);
                self.copy(shard, node);
                chosen.push(node);
            }
        }
        (is_full, stuck)
    }

    /// Why the region lacks a replica of exactly this shard, and how many nodes have its keys.
    fn need(&self, region: &Region<'_>, shard: usize) -> (Need, usize) {
        let layout = &self.layout;
        let staying = layout.copies(shard, |holder| layout.counts(holder, region.name));
        let leaving = layout.holders_of(shard).filter(|holder| {
            let member = layout.member_of(holder);
            holder.is(MemberState::Active)
                && member.state == MemberState::Leaving
                && member.region == region.name
        });
        let leaving = leaving
            .filter(|holder| holder.health == Health::Answers || !self.settings.enabled)
            .count();
        let need = match staying {
            _ if staying >= region.quota => Need::SplitOrMerge,
            _ if staying + leaving >= region.quota || (leaving > 0 && !self.settings.enabled) => {
                Need::Decommission
            }
            _ => Need::Repair,
        };
        (need, staying + leaving)
    }

    /// Lets the node copy the shard, unless it copies enough others.
    pub fn copy(&mut self, shard: usize, node: usize) {
        let (shard, node) = (&self.layout.shards[shard], &mut self.layout.nodes[node]);
        if node.copies < self.settings.copies_per_node {
            node.reserve(shard.disk_bytes);
            self.steps
                .push(PlacementStep::Add(node.member.name.clone(), shard.keys.clone()));
        }
    }

    /// Takes the replica to its next state, if that is due.
    fn advance(&mut self, index: usize, placement: &Placement, survey: &Survey, stuck: &Stuck<'_>) {
        let (layout, holder) = (&self.layout, &self.layout.holders[index]);
        let member = layout.member_of(holder);
        // A replica that is not listed has the state of its node.
        let is_listed = placement.nodes.contains_key(&member.name);
        if !is_listed && !member.takes_shards() {
            return;
        }
        let (node, id) = (member.name.clone(), holder.replica.id);
        let is_dead = holder.health == Health::Dead && !is_broken(Rule::DeadNodes);
        let is_unwanted = is_dead || member.state == MemberState::Leaving;
        let region = self.regions.iter().find(|region| region.name == member.region);
        let region = region.filter(|_| !(is_unwanted && survey.lost.contains(&member.region)));
        // The last storage nodes of a region that is taken apart have no heirs to wait for. Neither
        // have those of a lost one.
        let is_given_up = is_dead || (is_unwanted && region.is_none());
        let region = region.filter(|region| region.quota > 0);
        let is_covered = || layout.is_covered(index, region.map(|region| region.name));
        let step = match (holder.replica.state, region) {
            (MemberState::Joining, _) if is_unwanted => PlacementStep::Abandon(node, id),
            (MemberState::Joining, _)
                if is_listed && (holder.is_ready() || is_broken(Rule::ReplicaSuccessors)) =>
            {
                return self.steps.push(PlacementStep::Activate(node, id));
            }
            (MemberState::Active, Some(region)) if self.is_replaced(holder, region, is_unwanted, stuck) => {
                match is_covered() {
                    true => PlacementStep::Leave(node, id),
                    // Its region can get a new one only when it is gone.
                    false if is_dead && layout.is_covered(index, None) => PlacementStep::Abandon(node, id),
                    false => return,
                }
            }
            (MemberState::Active, None) if is_given_up && is_covered() => PlacementStep::Abandon(node, id),
            (MemberState::Leaving, _) if survey.unused.contains(&(node.clone(), id)) && is_covered() => {
                PlacementStep::Remove(node, id)
            }
            _ => return,
        };
        self.steps.push(step);
        self.layout.holders[index].replica.state = MemberState::Leaving;
    }

    /// Whether the replica is to go, and its region has enough reliable others.
    fn is_replaced(
        &self,
        holder: &Holder<'_>,
        region: &Region<'_>,
        is_unwanted: bool,
        stuck: &Stuck<'_>,
    ) -> bool {
        let layout = &self.layout;
        let has_quota = |shard: usize, counts_outdated: bool| {
            let counts = |other: &Holder<'_>| {
                (counts_outdated || !other.is_outdated())
                    && layout.counts(other, region.name)
                    && layout.is_reliable(other)
            };
            layout.copies(shard, counts) >= region.quota
        };
        let mut shards = holder.shards.clone();
        if is_unwanted {
            // A dead replica must not keep the journal from trimming because the disks are full.
            let is_hopeless = |shard| holder.health == Health::Dead && stuck.contains(&(shard, region.name));
            shards.all(|shard| has_quota(shard, true) || is_hopeless(shard))
        } else if holder.is_surplus {
            // The quota of a region falls when another one begins to copy.
            let reliable = layout
                .holders_of(holder.shards.start)
                .filter(|other| layout.is_reliable(other) && !other.is_narrow);
            let wanted: usize = self.regions.iter().map(|region| region.quota).sum();
            has_quota(holder.shards.start, false) && reliable.count() >= wanted.min(self.settings.replicas)
        } else {
            // No narrower replica could fill one that is still copying several shards.
            let needs_source = |other: &Holder<'_>| {
                other.is(MemberState::Joining) && other.is_wide() && other.health != Health::Dead
            };
            self.settings.enabled
                && holder.is_outdated()
                && shards.all(|shard| has_quota(shard, false) && !layout.holders_of(shard).any(needs_source))
        }
    }
}
