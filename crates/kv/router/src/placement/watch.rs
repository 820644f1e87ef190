//! Turns the answers of the nodes, over time, into what the policy needs. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_rpc::convert::range_from_bytes;
use meridian_rpc::figure;
use meridian_rpc::v1::{NodeStatus, ReplicaStatus};
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{KeyRange, MemberState, Members, NodeName, ReplicaId, Role};
use tokio::time::Instant;

use super::layout::{Health, Survey, SurveyedNode};
use super::settings::PlacementSettings;
use crate::members::silence::Since;

/// How long a leaving replica serves the query processors that have not heard of it, at most.
const LINGER: Duration = Duration::from_secs(2);
/// A load is known after so many intervals, and averaged over about so many.
const FIRST_LOAD_INTERVALS: u32 = 2;
const LOAD_INTERVALS: u32 = 24;

/// The moving average of a shard's load.
#[derive(Clone, Copy)]
struct Load {
    per_s: f64,
    first: Instant,
    last: Instant,
}

/// What a router remembers between its surveys.
pub(super) struct Watch {
    settings: PlacementSettings,
    replace_after: Duration,
    silent: Since<NodeName>,
    failed: Since<(NodeName, ReplicaId)>,
    leaving: Since<(NodeName, ReplicaId)>,
    loads: BTreeMap<KeyRange, Load>,
    small: Since<KeyRange>,
    /// The pairs of shards that were small in every decision for `replace_after`.
    mergeable: BTreeSet<KeyRange>,
}

fn answers(status: &NodeStatus) -> bool {
    status.unreachable.is_empty()
}

/// The replicas that a node runs.
pub(super) fn replicas(status: &NodeStatus) -> impl Iterator<Item = &ReplicaStatus> {
    status.services.iter().flat_map(|service| &service.replicas)
}

/// What copies may take of the storage's disk. They leave its reserve, unless the node is too old
/// to report one. A node without files is never full.
pub(super) fn free_bytes(status: &NodeStatus) -> u64 {
    let mut services = status.services.iter();
    match services.find_map(|service| service.figures.get(figure::REPLICA_ROOM_BYTES)) {
        Some(room) => *room,
        None if status.disk_bytes == 0 => u64::MAX,
        None => status.disk_free_bytes,
    }
}

impl Watch {
    pub fn new(settings: PlacementSettings, replace_after: Duration) -> Self {
        Self {
            settings,
            replace_after,
            silent: Since::new(),
            failed: Since::new(),
            leaving: Since::new(),
            loads: BTreeMap::new(),
            small: Since::new(),
            mergeable: BTreeSet::new(),
        }
    }

    /// Notes the pairs of shards that are small now. A table may only be empty between two loads.
    pub fn note_small(&mut self, pairs: BTreeSet<KeyRange>, now: Instant) {
        self.mergeable = self.small.lasting(pairs.into_iter(), self.replace_after, now);
    }

    /// Notes the status of all members.
    pub fn survey(&mut self, members: &Members, statuses: &[NodeStatus], now: Instant) -> Survey {
        let dead = self.dead(members, statuses, now);
        let name = |status: &NodeStatus| NodeName(status.node.clone());
        let nodes = statuses.iter().map(|status| {
            let health = match answers(status) {
                true => Health::Answers,
                false if dead.contains(&name(status)) => Health::Dead,
                false => Health::Silent,
            };
            let surveyed = SurveyedNode {
                health,
                free_bytes: free_bytes(status),
                replicas: replicas(status).cloned().collect(),
            };
            (name(status), surveyed)
        });
        let repairs = self.settings.enabled;
        let failed = statuses.iter().flat_map(|status| {
            let failed = replicas(status).filter(move |replica| repairs && replica.failed);
            failed.map(move |replica| (name(status), ReplicaId(replica.id)))
        });
        let listed = members.placement.nodes.values().flatten();
        let leaving = listed.filter(|replica| replica.state == MemberState::Leaving);
        Survey {
            nodes: nodes.collect(),
            loads: self.note_loads(statuses, now),
            unused: self.leaving.lasting(
                leaving.map(|replica| (replica.node.clone(), replica.id)),
                LINGER.min(self.settings.interval()),
                now,
            ),
            broken: self.failed.lasting(failed, self.replace_after, now),
            lost: BTreeSet::new(),
            mergeable: self.mergeable.clone(),
        }
    }

    /// R34: silence counts only while this router reaches a majority of the journal nodes and some
    /// node of the same region, and only if no journal node has heard of the node either.
    fn dead(&mut self, members: &Members, statuses: &[NodeStatus], now: Instant) -> BTreeSet<NodeName> {
        let answering = || statuses.iter().filter(|status| answers(status));
        let services = answering().flat_map(|status| &status.services);
        let journals: Vec<_> = services
            .filter(|service| service.role == Role::Journal.name())
            .collect();
        let judges = self.settings.enabled && journals.len() > members.serving(Role::Journal).count() / 2;
        let regions: BTreeSet<&String> = answering().map(|status| &status.region).collect();
        let silent = statuses.iter().filter(|status| {
            judges && !answers(status) && (regions.contains(&status.region) || is_broken(Rule::LostRegion))
        });
        let silent = silent.map(|status| NodeName(status.node.clone()));
        let mut dead = self.silent.lasting(silent, self.replace_after, now);
        dead.retain(|node| {
            let figure = format!("{}{node}", figure::SILENT_MS_OF);
            let mut silences = journals.iter().filter_map(|journal| journal.figures.get(&figure));
            silences.all(|silence_ms| Duration::from_millis(*silence_ms) >= self.replace_after)
        });
        dead
    }

    fn note_loads(&mut self, statuses: &[NodeStatus], now: Instant) -> BTreeMap<KeyRange, u64> {
        let mut by_shard: BTreeMap<KeyRange, Vec<&ReplicaStatus>> = BTreeMap::new();
        for replica in statuses.iter().flat_map(replicas).filter(|replica| replica.ready) {
            let keys = range_from_bytes(replica.start.clone(), replica.end.clone());
            by_shard.entry(keys).or_default().push(replica);
        }
        let interval = self.settings.interval();
        let loads = by_shard.into_iter().map(|(keys, replicas)| {
            // A replica that has just caught up has written more than the others.
            let writes = replicas
                .iter()
                .map(|replica| replica.writes_per_s)
                .min()
                .unwrap_or_default();
            let reads: u64 = replicas.iter().map(|replica| replica.reads_per_s).sum();
            let per_s = writes as f64 + reads as f64 / replicas.len() as f64;
            let mut load = self.loads.get(&keys).copied().unwrap_or(Load {
                per_s,
                first: now,
                last: now,
            });
            let window = (now - load.first).min(interval * LOAD_INTERVALS);
            if !window.is_zero() {
                load.per_s += (per_s - load.per_s) * (now - load.last).div_duration_f64(window).min(1.0);
            }
            (keys, Load { last: now, ..load })
        });
        self.loads = loads.collect();
        let known = self
            .loads
            .iter()
            .filter(|(_, load)| now - load.first >= interval * FIRST_LOAD_INTERVALS);
        known
            .map(|(keys, load)| (keys.clone(), load.per_s as u64))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use meridian_rpc::v1::ServiceStatus;

    use super::super::tests::member;
    use super::*;

    const LIMIT: Duration = Duration::from_secs(600);

    #[test]
    fn copies_leave_the_reserve_of_a_disk() {
        let mut status = NodeStatus {
            disk_bytes: 100,
            disk_free_bytes: 40,
            ..NodeStatus::default()
        };
        assert_eq!(free_bytes(&status), 40);
        status.services.push(ServiceStatus {
            figures: [("replica_room_bytes".to_owned(), 10)].into(),
            ..ServiceStatus::default()
        });
        assert_eq!(free_bytes(&status), 10);
    }

    #[test]
    fn shards_merge_only_if_they_were_small_all_the_time() {
        let (mut watch, mut now) = (Watch::new(PlacementSettings::default(), LIMIT), Instant::now());
        let mergeable = [true, true, false, true, true, true].map(|is_small| {
            now += LIMIT / 2;
            watch.note_small(is_small.then(KeyRange::all).into_iter().collect(), now);
            watch.survey(&Members::default(), &[], now).mergeable.len()
        });
        assert_eq!(mergeable, [0, 0, 0, 0, 0, 1]);
    }

    /// The health of `b1` after these surveys, which are `LIMIT` apart. Each names the silent
    /// nodes, and says whether the journal hears `b1`.
    fn health(surveys: &[(&[&str], bool)]) -> Health {
        let mut members = Members::configured(["a1", "a2", "b1", "b2", "w1"].map(member));
        for journal in ["a1", "a2", "w1"] {
            members
                .nodes
                .get_mut(&journal.into())
                .unwrap()
                .roles
                .insert(Role::Journal);
        }
        let (mut watch, mut now) = (Watch::new(PlacementSettings::default(), LIMIT), Instant::now());
        let healths = surveys.iter().map(|(silent, is_heard)| {
            let statuses = members.present().map(|node| {
                let is_silent = silent.contains(&node.name.0.as_str());
                let journal = ServiceStatus {
                    role: "journal".to_owned(),
                    figures: [("silent_ms_b1".to_owned(), if *is_heard { 5 } else { 600_000 })].into(),
                    ..ServiceStatus::default()
                };
                NodeStatus {
                    node: node.name.0.clone(),
                    region: node.region.clone(),
                    unreachable: if is_silent { "refused" } else { "" }.to_owned(),
                    services: (node.has(Role::Journal) && !is_silent)
                        .then_some(journal)
                        .into_iter()
                        .collect(),
                    ..NodeStatus::default()
                }
            });
            now += LIMIT;
            watch.survey(&members, &statuses.collect::<Vec<_>>(), now).nodes[&"b1".into()].health
        });
        healths.collect::<Vec<_>>().pop().unwrap()
    }

    #[test]
    fn only_a_node_that_nobody_hears_in_a_living_region_is_dead() {
        let alone = (&["b1"][..], false);
        assert_eq!(health(&[alone]), Health::Silent);
        assert_eq!(health(&[alone, alone]), Health::Dead);
        assert_eq!(health(&[alone, (&[], false), alone]), Health::Silent);
        assert_eq!(
            health(&[alone, (&["b1"], true)]),
            Health::Silent,
            "only this router is cut off"
        );
        assert_eq!(
            health(&[alone, (&["b1", "a2", "w1"], false)]),
            Health::Silent,
            "it is in a minority"
        );
        let lost = (&["b1", "b2"][..], false);
        assert_eq!(health(&[lost, lost]), Health::Silent);
        assert_eq!(
            health(&[lost, lost, alone]),
            Health::Silent,
            "the region is just coming back"
        );
    }
}
