//! Changes of the membership and of replicas (R30, R31, R34, R35).
//!
//! - A journal node that knew a storage node as a member when it began a trimming, trims only what
//!   the node's configured replica has in a checkpoint.
//! - No journal node, whatever it knows, trims past both the checkpoint of a new replica and all
//!   checkpoints that existed when that replica was added.
//! - The active replicas whose checkpoints reach everything that any journal node has trimmed hold
//!   all keys together. So do those of each region, from when they first do until one of its
//!   replicas is abandoned or the region is closed. Hence any other region may be lost.
//! - The loss of a region is no reason to abandon a replica.

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::{Key, KeyRange, Lsn, MemberState, Members, RangeMap, Replica, ReplicaId, StreamId};

use super::{Log, Violation, replica_name};
use crate::events::{Event, LoggedEvent};

const KEPT: &str = "R30: the journal keeps entries for nodes that join";
const PLACED: &str = "R35: the journal keeps entries for new replicas";
const HELD: &str = "R31: the members can rebuild every key";
const SPARED: &str = "R34: a lost region keeps its replicas";

type Lsns = BTreeMap<StreamId, Lsn>;

fn raise(lsns: &mut Lsns, stream: StreamId, lsn: Lsn) {
    let highest = lsns.entry(stream).or_default();
    *highest = lsn.max(*highest);
}

fn name(replica: &Replica) -> String {
    replica_name(&replica.node, replica.id)
}

/// How far checkpoints and trimmings have come.
#[derive(Default)]
struct Progress {
    /// By the names of the replicas.
    checkpoints: BTreeMap<String, Lsns>,
    highest: Lsns,
    trimmed: Lsns,
}

impl Progress {
    fn take(&mut self, logged: &LoggedEvent) {
        match &logged.event {
            Event::Checkpointed { stream, at, .. } => {
                raise(
                    self.checkpoints.entry(logged.node.to_string()).or_default(),
                    *stream,
                    at.lsn,
                );
                raise(&mut self.highest, *stream, at.lsn);
            }
            Event::Trimmed { stream, at } if *stream != StreamId::META => {
                raise(&mut self.trimmed, *stream, at.lsn)
            }
            _ => {}
        }
    }

    fn reaches(&self, replica: &Replica, stream: StreamId, lsn: Lsn) -> bool {
        let held = self
            .checkpoints
            .get(&name(replica))
            .and_then(|held| held.get(&stream));
        held.is_some_and(|held| *held >= lsn)
    }

    /// The first key that none of the active ones among these replicas can rebuild.
    fn lost<'a>(&self, replicas: impl Iterator<Item = &'a Replica>) -> Option<Key> {
        let active = replicas.filter(|replica| replica.state == MemberState::Active);
        let able = active.filter(|replica| {
            self.trimmed
                .iter()
                .all(|(stream, lsn)| self.reaches(replica, *stream, *lsn))
        });
        KeyRange::all().first_outside(able.map(|replica| &replica.keys).collect())
    }
}

/// Whether other nodes can rebuild every key after these events.
pub fn can_do_without(events: &[LoggedEvent], members: &Members, node: &str) -> bool {
    let mut progress = Progress::default();
    events.iter().for_each(|logged| progress.take(logged));
    progress
        .lost(members.replicas().iter().filter(|replica| replica.node.0 != node))
        .is_none()
}

#[derive(Default)]
struct Checker<'a> {
    progress: Progress,
    /// The maps with members that were committed in the end, by their lsn.
    stored: BTreeMap<Lsn, &'a RangeMap>,
    /// Those of the newest one.
    replicas: Vec<Replica>,
    /// How far each journal node knows the meta stream to be committed: now, and when it last
    /// trimmed a stream, which is before its next trimming began.
    known: BTreeMap<&'a str, Lsn>,
    known_before: BTreeMap<(&'a str, StreamId), Lsn>,
    /// The highest checkpoints when each joining replica was first known to be added.
    added_at: BTreeMap<String, Lsns>,
    /// The regions that must be able to rebuild every key.
    complete: BTreeSet<&'a str>,
    faults: Vec<(&'static str, String)>,
}

/// Checks every trimming and every change of the members.
pub fn check(log: &Log<'_>) -> Vec<Violation> {
    let (mut checker, mut violations) = (Checker::default(), Vec::new());
    for (index, logged) in log.all() {
        let node = &*logged.node;
        checker.progress.take(logged);
        match &logged.event {
            Event::Counted { stream, at, .. } if *stream == StreamId::META => {
                checker.on_counted(node, at.lsn)
            }
            Event::DiskPutBack => {
                checker.known.remove(node);
                checker.known_before.retain(|(journal, _), _| *journal != node);
            }
            Event::Mapped { at, map, .. } if log.members_of(&logged.event).is_some() => {
                checker.on_mapped(at.lsn, map, log.loses_only_regions);
                checker.check_keys();
            }
            Event::Trimmed { stream, at } if *stream != StreamId::META => {
                checker.on_trimmed(node, *stream, at.lsn);
                checker.check_keys();
            }
            _ => {}
        }
        let faults = checker.faults.drain(..);
        violations.extend(faults.map(|(name, what)| Violation::shown(name, what, log.events, [index])));
    }
    violations
}

impl<'a> Checker<'a> {
    fn on_counted(&mut self, node: &'a str, lsn: Lsn) {
        self.known.insert(node, lsn);
        let committed = self.stored.range(..=lsn).next_back();
        let replicas = committed.into_iter().flat_map(|(_, map)| map.members.replicas());
        for replica in replicas.filter(|replica| replica.state == MemberState::Joining) {
            self.added_at
                .entry(name(&replica))
                .or_insert_with(|| self.progress.highest.clone());
        }
    }

    fn on_mapped(&mut self, lsn: Lsn, map: &'a RangeMap, loses_only_regions: bool) {
        let members = &map.members;
        let before = std::mem::replace(&mut self.replicas, members.replicas());
        self.stored.insert(lsn, map);
        // Replicas that are given up in the first change were not stored before.
        let lists = members.placement.nodes.iter();
        let emptied = lists
            .filter(|(_, list)| before.is_empty() && list.is_empty())
            .map(|(node, _)| node);
        let is_gone = |old: &&Replica| {
            self.replicas
                .iter()
                .all(|new| (&new.node, new.id) != (&old.node, old.id))
        };
        let active = before
            .iter()
            .filter(|replica| replica.state == MemberState::Active);
        let abandoned = active.filter(is_gone).map(|replica| &replica.node).chain(emptied);
        for member in abandoned.filter_map(|node| members.nodes.get(node)) {
            self.complete.remove(member.region.as_str());
            if loses_only_regions {
                self.faults
                    .push((SPARED, format!("a replica of {} is abandoned", member.name)));
            }
        }
    }

    fn on_trimmed(&mut self, journal: &'a str, stream: StreamId, lsn: Lsn) {
        let now = self.known.get(journal).copied().unwrap_or_default();
        let before = self
            .known_before
            .insert((journal, stream), now)
            .unwrap_or_default();
        let counted = self
            .stored
            .range(..=before)
            .next_back()
            .map(|(_, map)| &map.members);
        for replica in self
            .replicas
            .iter()
            .filter(|replica| !self.progress.reaches(replica, stream, lsn))
        {
            let highest = self.added_at.get(&name(replica));
            let is_counted = counted.is_some_and(|members| members.state(&replica.node).is_some());
            let broken = match highest.map(|highest| highest.get(&stream).copied().unwrap_or_default()) {
                _ if is_counted && replica.id == ReplicaId::CONFIGURED => Some(KEPT),
                Some(highest) if lsn > highest => Some(PLACED),
                _ => None,
            };
            let what = || {
                format!(
                    "{journal} trims {stream} up to {lsn}, which {} lacks",
                    name(replica)
                )
            };
            self.faults.extend(broken.map(|rule| (rule, what())));
        }
    }

    fn check_keys(&mut self) {
        let Some(map) = self.stored.values().next_back().copied() else {
            return;
        };
        if let Some(key) = self.progress.lost(self.replicas.iter()) {
            self.faults.push((
                HELD,
                format!("no member has the trimmed entries of key {key:?} in a checkpoint"),
            ));
        }
        let members = &map.members;
        let regions: BTreeSet<&str> = members
            .nodes
            .values()
            .map(|member| member.region.as_str())
            .collect();
        for region in regions {
            let is_near = |replica: &&Replica| {
                members
                    .nodes
                    .get(&replica.node)
                    .is_some_and(|node| node.region == region)
            };
            let is_open = members.is_complete(region) && !map.drained.contains_key(region);
            match self.progress.lost(self.replicas.iter().filter(is_near)) {
                None if is_open => drop(self.complete.insert(region)),
                Some(key) if is_open && self.complete.contains(region) => {
                    let what = format!(
                        "no member in {region} has the trimmed entries of key {key:?} in a checkpoint"
                    );
                    self.faults.push((HELD, what));
                }
                _ => drop(self.complete.remove(region)),
            }
        }
    }
}
