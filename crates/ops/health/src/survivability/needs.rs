//! What a cluster needs, each as a number of nodes that must remain of a certain set.
//!
//! - To commit, and to close ranges for reads: a majority of every journal group, since a new owner
//!   asks all streams (R19), and a candidate for every range (R17).
//! - To serve clients: a region with a router, a query processor and all keys. Routers call no
//!   other region, and query processors find only some of the replicas there.
//! - To keep its commits: a journal node of every majority (I7), and a replica of every key, since
//!   the journal is trimmed (R30).

use std::collections::{BTreeMap, BTreeSet};

use meridian_client::proto::{NodeStatus, ServiceStatus};
use meridian_rpc::figure;
use meridian_types::NumberedKey;

use super::Names;
use crate::doctor::{self, Severity, journal, links, members};
use crate::status::{answering, roles, services};
use crate::{journal_groups, ranges};

/// At least so many of these nodes must remain.
pub(super) struct Need<'a> {
    nodes: Names<'a>,
    least: usize,
    /// What is wrong otherwise.
    pub lack: String,
}

impl<'a> Need<'a> {
    fn one_of(nodes: Names<'a>, lack: impl Into<String>) -> Self {
        Self {
            nodes,
            least: 1,
            lack: lack.into(),
        }
    }

    pub fn is_met_without(&self, lost: &Names<'_>) -> bool {
        let left = self.nodes.iter().filter(|node| !lost.contains(**node));
        left.take(self.least).count() == self.least
    }
}

fn are_met(needs: &[Need<'_>], lost: &Names<'_>) -> bool {
    needs.iter().all(|need| need.is_met_without(lost))
}

/// All needs of a cluster.
#[derive(Default)]
pub(super) struct Needs<'a> {
    pub availability: Vec<Need<'a>>,
    pub durability: Vec<Need<'a>>,
    /// What each region with a router needs to serve clients. One such region is enough.
    regions: BTreeMap<&'a str, Vec<Need<'a>>>,
    /// `None` if no node that answers writes an archive.
    archive: Option<Need<'a>>,
}

impl<'a> Needs<'a> {
    pub fn of(nodes: &'a [NodeStatus]) -> Self {
        let mut needs = Self::default();
        needs.add_journal(nodes);
        needs.add_adjudicators(nodes);
        needs.add_storage(nodes);
        needs.add_access(nodes);
        needs.add_relays(nodes);
        if services(nodes).any(|(_, service)| service.role == "archive") {
            let archivers = ready(nodes, "archive").map(|(node, _)| node.node.as_str());
            needs.archive = Some(Need::one_of(archivers.collect(), "the archive is not written"));
        }
        needs
    }

    pub fn has_serving_region_without(&self, lost: &Names<'_>) -> bool {
        self.regions.values().any(|needs| are_met(needs, lost))
    }

    pub fn are_met_without(&self, lost: &Names<'_>) -> bool {
        are_met(&self.availability, lost)
            && are_met(&self.durability, lost)
            && self.has_serving_region_without(lost)
    }

    pub fn effects_without(&self, lost: &Names<'_>) -> Vec<String> {
        let regions = self.regions.iter().filter(|(_, needs)| !are_met(needs, lost));
        let regions =
            regions.map(|(region, _)| format!("the clients of region {region} need another region"));
        let archive = self.archive.iter().filter(|need| !need.is_met_without(lost));
        regions.chain(archive.map(|need| need.lack.clone())).collect()
    }

    /// Another relay might take the place of a lost one, but the status does not show that.
    fn add_relays(&mut self, nodes: &'a [NodeStatus]) {
        for node in answering(nodes) {
            for (peer, relay) in links::relayed(node) {
                let lack = format!("{} calls {peer} only through {relay}", node.node);
                self.availability.push(Need::one_of(Names::from([relay]), lack));
            }
        }
    }

    fn add_journal(&mut self, nodes: &'a [NodeStatus]) {
        let founders = answering(nodes).map(|node| &node.voters);
        let founders: BTreeSet<_> = founders.filter(|voters| !voters.is_empty()).collect();
        if founders.len() > 1 {
            let lack = "nodes count different journal nodes, and refuse each other";
            self.availability.push(Need::one_of(Names::new(), lack));
        }
        let (lacking, behind) = (journal::lacking(nodes), journal::behind(nodes));
        for (title, voters) in voter_sets(nodes) {
            let (all, majority) = (voters.len(), voters.len() / 2 + 1);
            let (mut voting, mut holding, mut excuses) = (Names::new(), Names::new(), Vec::new());
            for name in voters {
                match doubt(nodes, name, lacking.contains_key(name), behind.contains_key(name)) {
                    None => {
                        voting.insert(name);
                    }
                    Some(Doubt::Forgetful(why)) => {
                        excuses.push(format!("{name} {why}"));
                        continue;
                    }
                    Some(Doubt::Unfit(why)) => excuses.push(format!("{name} {why}")),
                }
                holding.insert(name);
            }
            let excuses = match excuses.is_empty() {
                true => String::new(),
                false => format!(" ({})", excuses.join("; ")),
            };
            self.availability.push(Need {
                nodes: voting,
                least: majority,
                lack: match all {
                    0 | 1 => format!("no journal node can vote{excuses}"),
                    _ => format!("fewer than {majority} of the {all} {title} can vote{excuses}"),
                },
            });
            self.durability.push(Need {
                nodes: holding,
                least: (all + 1 - majority).max(1),
                lack: format!("acknowledged commits may be only on the missing {title}"),
            });
        }
    }

    fn add_adjudicators(&mut self, nodes: &'a [NodeStatus]) {
        let able = workers(nodes, "adjudicator", None);
        // Any of them may own the range map's stream, unless its region is drained.
        let drained = ranges::drained(nodes);
        let is_drained = |name: &str| {
            let mut named = nodes.iter().filter(|node| node.node == name);
            named.any(|node| drained.contains(node.region.as_str()))
        };
        let able: Names<'a> = able.into_iter().filter(|name| !is_drained(name)).collect();
        let mut seen = BTreeSet::from([able.clone()]);
        self.availability
            .push(Need::one_of(able.clone(), "no adjudicator is ready"));
        for range in ranges::all(nodes).filter(|range| range.stream != ranges::META) {
            let candidates = range.candidates.iter().map(String::as_str);
            let candidates: Names<'a> = candidates.filter(|name| able.contains(name)).collect();
            if seen.insert(candidates.clone()) {
                let lack = format!("no adjudicator that may own range {} is ready", range.range);
                self.availability.push(Need::one_of(candidates, lack));
            }
        }
    }

    fn add_storage(&mut self, nodes: &'a [NodeStatus]) {
        let replicas = replicas(nodes);
        let readable = || replicas.iter().filter(|replica| replica.is_read);
        self.availability.extend(coverage(readable().collect(), |keys| {
            format!("no storage node has a ready replica of {keys}")
        }));
        let kept = replicas.iter().filter(|replica| replica.is_kept);
        self.durability.extend(coverage(kept.collect(), |keys| {
            format!("what the journal has trimmed of {keys} is only on the missing storage nodes")
        }));
        for node in nodes.iter().filter(|node| roles(node).contains(&"router")) {
            self.regions.entry(&node.region).or_insert_with(|| {
                let near = readable().filter(|replica| replica.node.region == node.region);
                coverage(near.collect(), str::to_owned)
            });
        }
    }

    /// Runs after [`Self::add_storage`], which lists the regions.
    fn add_access(&mut self, nodes: &'a [NodeStatus]) {
        for (role, lack) in [
            ("query", "no query processor is ready"),
            ("router", "no router is ready"),
        ] {
            self.availability
                .push(Need::one_of(workers(nodes, role, None), lack));
            for (region, needs) in &mut self.regions {
                needs.push(Need::one_of(workers(nodes, role, Some(*region)), lack));
            }
        }
        // SQL nodes turn to the query processors of other regions by themselves.
        if nodes.iter().any(|node| roles(node).contains(&"sql")) {
            self.availability
                .push(Need::one_of(workers(nodes, "sql", None), "no SQL node is ready"));
        }
    }
}

/// Why no service of a node that answers can be relied on.
fn defect(node: &NodeStatus, cluster_version: u32) -> Option<&'static str> {
    // Its open connections go on, but a failure may need new ones.
    let has_expired = (1..=node.clock_latest / 1_000_000_000).contains(&node.certificate_expires);
    match node.clock_healthy {
        false => Some("has a clock that is not synchronised"),
        true if members::supported(node) < cluster_version => Some("runs too old a program"),
        true if has_expired => Some("has a certificate that has expired"),
        true => None,
    }
}

fn cluster_version(nodes: &[NodeStatus]) -> u32 {
    let versions = nodes.iter().map(|node| node.cluster_version);
    versions.max().unwrap_or_default()
}

/// The services with this role that are ready, on nodes without a defect.
fn ready<'a>(
    nodes: &'a [NodeStatus],
    role: &'static str,
) -> impl Iterator<Item = (&'a NodeStatus, &'a ServiceStatus)> {
    let version = cluster_version(nodes);
    services(nodes).filter(move |(node, service)| {
        service.role == role && service.state == "ready" && defect(node, version).is_none()
    })
}

/// Older routers report no state.
fn is_active(member_state: &str) -> bool {
    matches!(member_state, "" | "active")
}

/// The nodes that would get work in this role: those that join or leave get none.
fn workers<'a>(nodes: &'a [NodeStatus], role: &'static str, region: Option<&str>) -> Names<'a> {
    let active = ready(nodes, role).filter(|(node, _)| is_active(&node.member_state));
    let near = active.filter(|(node, _)| region.is_none_or(|region| node.region == region));
    near.map(|(node, _)| node.node.as_str()).collect()
}

/// Each set of journal nodes that needs a majority, with what to call its nodes. While a stream
/// moves, both of its groups do (R32).
fn voter_sets(nodes: &[NodeStatus]) -> Vec<(String, Names<'_>)> {
    let groups = journal_groups::groups(nodes).into_iter().map(|group| {
        let voters: Names<'_> = group.nodes.iter().map(String::as_str).collect();
        (format!("nodes of journal group {}", group.group), voters)
    });
    let mut sets: Vec<(String, Names<'_>)> = groups.collect();
    if sets.is_empty() {
        sets.push(("journal nodes".to_owned(), journal_groups::founders(nodes)));
    }
    sets
}

/// Why a journal node does not count for a majority.
enum Doubt {
    /// Nor can it be relied on to have what it has acknowledged.
    Forgetful(String),
    /// It has all that.
    Unfit(&'static str),
}

/// Judges a journal node. One that leaves counts: it votes until another group has its streams.
fn doubt(nodes: &[NodeStatus], name: &str, lacks_streams: bool, is_behind: bool) -> Option<Doubt> {
    let found = services(nodes).find(|(node, service)| node.node == name && service.role == "journal");
    let Some((node, service)) = found else {
        return Some(Doubt::Forgetful("does not answer".to_owned()));
    };
    if service.state != "ready" {
        return Some(Doubt::Forgetful(format!("is not ready: {}", service.state)));
    }
    if lacks_streams {
        return Some(Doubt::Forgetful("is being rebuilt".to_owned()));
    }
    let is_full = doctor::lack_of_space(node) == Some(Severity::Problem);
    let why = defect(node, cluster_version(nodes))
        .or(is_behind.then_some("is far behind"))
        .or(is_full.then_some("has almost no free disk space"));
    why.map(Doubt::Unfit)
}

/// Keys on a storage node.
struct Replica<'a> {
    node: &'a NodeStatus,
    start: &'a [u8],
    /// Empty: no upper limit.
    end: &'a [u8],
    /// It is sent reads, and answers them without catching up first.
    is_read: bool,
    /// It has all its keys, and is not about to be deleted.
    is_kept: bool,
}

fn replicas(nodes: &[NodeStatus]) -> Vec<Replica<'_>> {
    let (version, mut all) = (cluster_version(nodes), Vec::new());
    for (node, service) in services(nodes).filter(|(_, service)| service.role == "storage") {
        let is_ready = service.state == "ready";
        let answers =
            is_ready && defect(node, version).is_none() && doctor::storage_lags(nodes, service).is_empty();
        for replica in &service.replicas {
            let state = match replica.member_state.as_str() {
                "" => node.member_state.as_str(),
                state => state,
            };
            all.push(Replica {
                node,
                start: &replica.start,
                end: &replica.end,
                is_read: answers && replica.ready && is_active(state),
                is_kept: (replica.ready || replica.recoverable) && !matches!(state, "leaving" | "removed"),
            });
        }
        // Programs from before shards hold the keys of their configuration.
        let is_old = service.replicas.is_empty() && !service.figures.contains_key(figure::REPLICAS_READY);
        if let Some(keys) = node.storage_keys.as_ref().filter(|_| is_old) {
            all.push(Replica {
                node,
                start: &keys.start,
                end: &keys.end,
                is_read: answers && is_active(&node.member_state),
                is_kept: is_ready && is_active(&node.member_state),
            });
        }
    }
    all
}

/// One of its holders for every key. `lack` gets the first keys that have these holders.
fn coverage<'a>(replicas: Vec<&Replica<'a>>, lack: impl Fn(&str) -> String) -> Vec<Need<'a>> {
    // The holders change only where a replica begins or ends.
    let bounds = replicas.iter().flat_map(|replica| [replica.start, replica.end]);
    let bounds: BTreeSet<&[u8]> = bounds.chain([&[][..]]).collect();
    let mut parts: Vec<(&[u8], Names<'a>)> = Vec::new();
    for key in bounds {
        let holders = replicas
            .iter()
            .filter(|replica| replica.start <= key && (replica.end.is_empty() || key < replica.end));
        let holders: Names<'a> = holders.map(|replica| replica.node.node.as_str()).collect();
        if parts.last().is_none_or(|(_, before)| *before != holders) {
            parts.push((key, holders));
        }
    }
    let (mut seen, mut needs) = (BTreeSet::new(), Vec::new());
    for (index, (start, holders)) in parts.iter().enumerate() {
        if seen.insert(holders) {
            let keys = match (start.is_empty(), parts.get(index + 1)) {
                (true, None) => "the keys".to_owned(),
                (true, Some((end, _))) => format!("the keys before {}", NumberedKey(end)),
                (false, None) => format!("the keys from {} on", NumberedKey(start)),
                (false, Some((end, _))) => {
                    format!("the keys from {} to {}", NumberedKey(start), NumberedKey(end))
                }
            };
            needs.push(Need::one_of(holders.clone(), lack(&keys)));
        }
    }
    needs
}
