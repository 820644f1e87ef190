//! Fault tolerance: which failures the cluster would survive right now.
//!
//! A failure takes some nodes away, in addition to those that are missing already. The cluster
//! survives it if the rest meets all of its needs. In doubt, a node does not count: the answer may
//! be a false alarm, but not a false promise.
//!
//! Caveat: the status is what one router sees. Of the links between other nodes, only those that
//! need a relay are taken into account.

mod needs;

use std::collections::{BTreeMap, BTreeSet};

use meridian_client::proto::NodeStatus;

use needs::{Need, Needs};

/// A larger cluster has too many pairs of nodes to try them for every status.
const MAX_NODES_FOR_PAIRS: usize = 100;
/// The limit of a verdict's reasons for each of its two questions.
const MAX_REASONS: usize = 3;
/// How many nodes or regions the summary names; it counts the others.
const MAX_NAMED: usize = 5;

type Names<'a> = BTreeSet<&'a str>;

/// What a failure would do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// Availability: whether reads and commits of all keys go on, after a takeover if that is
    /// necessary.
    pub stays_available: bool,
    /// Durability: whether every acknowledged commit remains, even if the missing disks never
    /// return.
    pub keeps_commits: bool,
    /// Why the cluster does not survive. Empty if it does.
    pub reasons: Vec<String>,
    /// What is impaired although it survives.
    pub effects: Vec<String>,
}

impl Verdict {
    /// Whether the cluster stays available and keeps its commits.
    pub fn survives(&self) -> bool {
        self.stays_available && self.keeps_commits
    }

    fn of(needs: &Needs<'_>, lost: &Names<'_>) -> Self {
        let unmet = |needs: &[Need<'_>]| -> Vec<String> {
            let unmet = needs.iter().filter(|need| !need.is_met_without(lost));
            unmet.take(MAX_REASONS).map(|need| need.lack.clone()).collect()
        };
        let (mut reasons, losses) = (unmet(&needs.availability), unmet(&needs.durability));
        if reasons.is_empty() && !needs.has_serving_region_without(lost) {
            let why = "no region has a router, a query processor and a replica of every key that are ready";
            reasons.push(why.to_owned());
        }
        let (stays_available, keeps_commits) = (reasons.is_empty(), losses.is_empty());
        reasons.extend(losses);
        let effects = match reasons.is_empty() {
            true => needs.effects_without(lost),
            false => Vec::new(),
        };
        Self {
            stays_available,
            keeps_commits,
            reasons,
            effects,
        }
    }
}

/// The verdicts for a cluster as it is now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survivability {
    /// Without a further failure.
    pub now: Verdict,
    /// For the loss of each node, by its name.
    pub nodes: BTreeMap<String, Verdict>,
    /// For the loss of each region, by its name.
    pub regions: BTreeMap<String, Verdict>,
    /// Whether it survives the loss of any two nodes. `None` if there are too many to try.
    pub any_two_nodes: Option<bool>,
}

impl Survivability {
    /// Judges the status of all nodes.
    pub fn of(nodes: &[NodeStatus]) -> Self {
        let needs = Needs::of(nodes);
        let mut regions: BTreeMap<&str, Names<'_>> = BTreeMap::new();
        for node in nodes {
            regions.entry(&node.region).or_default().insert(&node.node);
        }
        let names: Vec<&str> = nodes.iter().map(|node| node.node.as_str()).collect();
        let of_node = |name: &&str| ((*name).to_owned(), Verdict::of(&needs, &Names::from([*name])));
        let of_regions = regions
            .iter()
            .map(|(region, lost)| ((*region).to_owned(), Verdict::of(&needs, lost)));
        Self {
            now: Verdict::of(&needs, &Names::new()),
            nodes: names.iter().map(of_node).collect(),
            regions: of_regions.collect(),
            any_two_nodes: (names.len() <= MAX_NODES_FOR_PAIRS).then(|| survives_pairs(&needs, &names)),
        }
    }

    /// Whether it survives the loss of any one node.
    pub fn any_node(&self) -> bool {
        self.now.survives() && self.nodes.values().all(Verdict::survives)
    }

    /// Whether it survives the loss of any one region.
    pub fn any_region(&self) -> bool {
        self.now.survives() && self.regions.values().all(Verdict::survives)
    }

    /// All of it in one sentence.
    pub fn summary(&self) -> String {
        if let Some(why) = self.now.reasons.first() {
            return format!("reads or commits may have stopped: {why}");
        }
        match (fatal(&self.nodes), fatal(&self.regions)) {
            (_, None) => "the cluster survives the loss of any one node or region".to_owned(),
            (None, Some(regions)) => {
                format!("the cluster survives the loss of any one node, but not of region {regions}")
            }
            (Some(nodes), Some(regions)) => {
                format!("the cluster does not survive the loss of node {nodes}, nor of region {regions}")
            }
        }
    }

    /// Why it does not survive the first failure that the summary names, if it names any.
    pub fn example(&self) -> Option<String> {
        let first = |kind: &str, verdicts: &BTreeMap<String, Verdict>| {
            verdicts.iter().find_map(|(name, verdict)| {
                let why = verdict.reasons.first()?;
                Some(format!("without {kind} {name}, {why}"))
            })
        };
        let example = first("node", &self.nodes).or_else(|| first("region", &self.regions));
        example.filter(|_| self.now.survives())
    }
}

/// Each node is also paired with itself, for the cluster that has only one.
fn survives_pairs(needs: &Needs<'_>, names: &[&str]) -> bool {
    let survives = |first: &str, second: &str| needs.are_met_without(&Names::from([first, second]));
    let mut firsts = names.iter().enumerate();
    needs.are_met_without(&Names::new())
        && firsts.all(|(index, first)| names[index..].iter().all(|second| survives(first, second)))
}

/// The names of the failures that are not survived, as `a, b or c`.
fn fatal(verdicts: &BTreeMap<String, Verdict>) -> Option<String> {
    let fatal = verdicts.iter().filter(|(_, verdict)| !verdict.survives());
    let mut names: Vec<String> = fatal.map(|(name, _)| name.clone()).collect();
    if names.len() > MAX_NAMED + 1 {
        let others = names.split_off(MAX_NAMED).len();
        names.push(format!("one of {others} others"));
    }
    let last = names.pop()?;
    Some(match names.is_empty() {
        true => last,
        false => format!("{} or {last}", names.join(", ")),
    })
}

#[cfg(test)]
mod tests;
