//! Trimming. When a journal node N trims a stream up to an entry b:
//!
//! - every storage node that the cluster began with, and that still has its first replica, has
//!   a checkpoint that holds the stream up to b or further (except the stream `meta`, which storage
//!   nodes do not apply);
//! - b is committed, in exactly this form;
//! - N holds an `Opened` or `Lease` record after b, which a new owner needs.
//!
//! R18 checks that a new owner's floor is above everything that was trimmed: it considers all
//! events, not only the rest of the log.

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::{Lsn, Position, Replica, ReplicaId, Role, StreamId};

use super::{Log, Violation, replica_name};
use crate::events::Event;

const NAME: &str = "journal trimming";

type NodeStream<'a> = (&'a str, StreamId);

/// The state of all nodes at one point of the run.
#[derive(Default)]
struct NodeStates<'a> {
    /// The last entry of a stream in a storage node's checkpoints.
    checkpointed: BTreeMap<NodeStream<'a>, Position>,
    /// The `Opened` and `Lease` records of a stream at a journal node.
    leases: BTreeMap<NodeStream<'a>, BTreeSet<Lsn>>,
    /// The last entry of a stream at a journal node.
    last: BTreeMap<NodeStream<'a>, Lsn>,
    /// The storage nodes whose configured replicas were removed.
    removed: BTreeSet<String>,
}

impl<'a> NodeStates<'a> {
    /// Records a synced entry, which replaces everything from its lsn on.
    fn on_persisted(&mut self, log: &Log<'_>, replica: NodeStream<'a>, at: Position) {
        let leases = self.leases.entry(replica).or_default();
        // It replaces what was there.
        leases.split_off(&at.lsn);
        if is_lease(log, replica.1, at) {
            leases.insert(at.lsn);
        }
        self.last.insert(replica, at.lsn);
    }

    /// Records the last entry that a journal node found at its start. The node may have died before
    /// it logged some of them.
    fn on_recovered(&mut self, log: &Log<'_>, replica: NodeStream<'a>, last: Lsn) {
        let before = self.last.insert(replica, last).unwrap_or_default();
        let leases = self.leases.entry(replica).or_default();
        leases.split_off(&last.next());
        let committed = log.streams.get(&replica.1).map(|stream| &stream.committed);
        let not_logged = before.0 + 1..=last.0;
        let positions = not_logged.filter_map(|lsn| committed?.get(&Lsn(lsn)).map(|entry| entry.at));
        leases.extend(
            positions
                .filter(|at| is_lease(log, replica.1, *at))
                .map(|at| at.lsn),
        );
    }
}

/// Checks every trimming.
pub fn check(log: &Log<'_>) -> Vec<Violation> {
    let mut states = NodeStates::default();
    let mut violations = Vec::new();
    for (index, logged) in log.all() {
        let node = &*logged.node;
        match &logged.event {
            Event::Checkpointed { stream, at, .. } => {
                let highest = states.checkpointed.entry((node, *stream)).or_default();
                if at.lsn >= highest.lsn {
                    *highest = *at;
                }
            }
            Event::Persisted { stream, at, .. } => states.on_persisted(log, (node, *stream), *at),
            Event::Recovered { stream, last, .. } => states.on_recovered(log, (node, *stream), last.lsn),
            Event::Mapped { .. } => {
                let Some(members) = log.members_of(&logged.event) else {
                    continue;
                };
                let is_configured = |replica: &Replica| replica.id == ReplicaId::CONFIGURED;
                let storage = members.nodes.values().filter(|member| member.has(Role::Storage));
                let removed =
                    storage.filter(|member| !members.replicas_of(&member.name).iter().any(is_configured));
                states
                    .removed
                    .extend(removed.map(|member| replica_name(&member.name, ReplicaId::CONFIGURED)));
            }
            Event::Trimmed { stream, at } => {
                let faults = faults(log, &states, (node, *stream), *at);
                let shown = |what| Violation::shown(NAME, format!("{node} {what}"), log.events, [index]);
                violations.extend(faults.into_iter().map(shown));
            }
            _ => {}
        }
    }
    violations
}

/// Whether the record is a lease. Owners do not log leases when they append them, so every record
/// without an event is one.
fn is_lease(log: &Log<'_>, stream: StreamId, at: Position) -> bool {
    let Some(stream) = log.streams.get(&stream) else {
        return false;
    };
    let Some(records) = stream.records.get(&at) else {
        return true;
    };
    let is_opening = |index: &usize| matches!(log.event(*index), Some(Event::Opening { .. }));
    records.iter().any(is_opening)
}

fn faults(log: &Log<'_>, states: &NodeStates<'_>, replica: NodeStream<'_>, base: Position) -> Vec<String> {
    let stream = replica.1;
    let mut faults = Vec::new();
    for storage in log
        .storage
        .iter()
        .filter(|node| stream != StreamId::META && !states.removed.contains(*node))
    {
        let held = states.checkpointed.get(&(storage.as_str(), stream)).copied();
        let held = held.unwrap_or_default();
        if held.lsn < base.lsn || (held.lsn == base.lsn && held != base) {
            faults.push(format!(
                "trims up to {base}, but the checkpoint of {storage} ends at {held}"
            ));
        }
    }
    let entries = log.streams.get(&stream);
    let committed = entries.and_then(|entries| entries.committed.get(&base.lsn));
    match committed {
        Some(committed) if committed.at == base => {}
        Some(committed) => faults.push(format!("trims {base}, but {} is committed there", committed.at)),
        None => faults.push(format!("trims {base}, which is not committed")),
    }
    let leases = states.leases.get(&replica);
    if leases
        .and_then(BTreeSet::last)
        .is_none_or(|last| *last <= base.lsn)
    {
        faults.push(format!("trims up to {base} and holds no lease after it"));
    }
    faults
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{STREAM, counted, decided, judge, opening, persisted};

    fn check_with_two(log: &Log<'_>) -> Vec<Violation> {
        let mut two = Log::new(log.events, log.maps[&1]);
        two.storage = ["s-1", "s-2"].map(str::to_owned).to_vec();
        check(&two)
    }

    fn at(epoch: u64, lsn: u64) -> Position {
        Position::new(epoch, lsn)
    }

    fn checkpointed(epoch: u64, lsn: u64) -> Event {
        let at = at(epoch, lsn);
        Event::Checkpointed {
            stream: STREAM,
            at,
            horizon: meridian_types::Timestamp::ZERO,
        }
    }

    fn trimmed(epoch: u64, lsn: u64) -> Event {
        let at = at(epoch, lsn);
        Event::Trimmed { stream: STREAM, at }
    }

    /// Two storage nodes, and commits at lsn 2 and 3 between `Opened` and a lease at lsn 4.
    fn judged(events: Vec<(&'static str, Event)>) -> Vec<String> {
        let mut history = vec![
            ("a-1", opening(1, 1, (0, 0), 0)),
            ("a-1", decided(1, 2, 1, 0, 10, "k")),
            ("a-1", decided(1, 3, 2, 0, 11, "k")),
        ];
        history.extend((1..=4).map(|lsn| ("j-1", persisted(1, lsn, 0))));
        history.push(("j-1", counted(1, 1, 4)));
        history.extend(events);
        judge(check_with_two, history)
    }

    #[test]
    fn entries_in_all_checkpoints_and_before_a_lease_may_be_trimmed() {
        let events = vec![
            ("s-1", checkpointed(1, 3)),
            ("s-2", checkpointed(1, 4)),
            ("s-2", checkpointed(1, 2)),
            ("j-1", trimmed(1, 3)),
        ];
        assert_eq!(judged(events), [""; 0]);
    }

    #[test]
    fn each_missing_condition_of_a_trimming_is_reported() {
        let both = |last| {
            vec![
                ("s-1", checkpointed(1, 4)),
                ("s-2", checkpointed(1, 4)),
                ("j-1", last),
            ]
        };
        assert_eq!(judged(both(trimmed(1, 4))).len(), 1, "no lease after it");
        assert_eq!(judged(both(trimmed(2, 3))).len(), 1, "another entry is committed");
        assert_eq!(judged(both(trimmed(1, 5))).len(), 4, "every condition fails");
        let one = vec![("s-1", checkpointed(1, 4)), ("j-1", trimmed(1, 3))];
        assert_eq!(judged(one).len(), 1, "one reported no checkpoint");
        let late = vec![
            ("s-1", checkpointed(1, 4)),
            ("j-1", trimmed(1, 3)),
            ("s-2", checkpointed(1, 4)),
        ];
        assert_eq!(judged(late).len(), 1, "one reported it too late");
    }
}
