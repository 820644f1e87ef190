//! Changes of a stream's voters.
//!
//! - R32: an owner opens with the voters of the log that it adopts. It changes them only to or from
//!   a joint configuration that includes them, and only after it has committed them.
//! - R33: every committed record names voters of the groups that the range map has for the stream
//!   at that time. The map ends a move only when the last of these records names the target alone.
//!
//! [`super::journal_nodes`] checks that fences and commits have quorums of these voters.

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::{NodeName, RangeMap, StreamId};

use super::{Log, StreamLog, Violation};
use crate::events::{Event, Voters};

const STEPS: &str = "R32: voters change through joint configurations";
const MAPPED: &str = "R33: the map knows where a stream is";

/// Checks every record that names voters, and every move that a map ends.
pub fn check(log: &Log<'_>) -> Vec<Violation> {
    let mut violations = log.each_stream(steps);
    violations.extend(maps(log));
    violations
}

fn steps(log: &Log<'_>, stream: &StreamLog) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut report =
        |what: String, index: usize| violations.push(Violation::shown(STEPS, what, log.events, [index]));
    let mut last: Option<&Voters> = None;
    for (at, (voters, index)) in &stream.voters {
        match (stream.openings.get(&at.epoch), last.replace(voters)) {
            (Some(opening), _) if opening.at == *at => {
                let inherited = stream.inherited_voters(opening.adopted);
                if inherited != voters {
                    report(
                        format!("an owner adopts a log with other voters: {inherited}"),
                        *index,
                    );
                }
            }
            (Some(_), Some(before)) if before != voters && !before.is_one_step_from(voters) => {
                report(format!("the voters before were {before}"), *index);
            }
            _ => {}
        }
    }
    for index in &stream.hasty {
        report("the voters before were not committed yet".to_owned(), *index);
    }
    violations
}

fn services<'a>(nodes: impl IntoIterator<Item = &'a NodeName>) -> BTreeSet<String> {
    nodes.into_iter().map(|node| Voters::service(&node.0)).collect()
}

fn maps(log: &Log<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut newest: Option<&RangeMap> = None;
    let mut last: BTreeMap<StreamId, &Voters> = BTreeMap::new();
    for (index, logged) in log.all() {
        let mut report = |what: String| violations.push(Violation::shown(MAPPED, what, log.events, [index]));
        match &logged.event {
            Event::Voters { stream, at, voters } => {
                let committed = log.streams.get(stream).and_then(|log| log.committed.get(&at.lsn));
                if committed.is_none_or(|committed| committed.at != *at) {
                    continue;
                }
                last.insert(*stream, voters);
                let holders = newest.map(|map| services(map.journal.holders(*stream)));
                if let Some(holders) = holders.filter(|holders| !holders.is_empty())
                    && !(voters.current.is_subset(&holders) && voters.next.is_subset(&holders))
                {
                    report(format!("the map has only {holders:?} for {stream}"));
                }
            }
            Event::Mapped { map, .. } if log.maps.get(&map.version) == Some(&&**map) => {
                let moving = newest
                    .replace(&**map)
                    .into_iter()
                    .flat_map(|map| map.journal.moves.keys());
                for stream in moving.filter(|stream| !map.journal.moves.contains_key(*stream)) {
                    let group = services(map.journal.holders(*stream));
                    if !last
                        .get(stream)
                        .is_some_and(|last| last.current == group && last.next.is_empty())
                    {
                        report(format!("{stream} has not arrived at {group:?}"));
                    }
                }
            }
            _ => {}
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use meridian_types::Position;

    use super::*;
    use crate::invariants::journal_nodes;
    use crate::invariants::testing::{STREAM, counted, judge, opening, persisted, promised};

    fn voters(epoch: u64, lsn: u64, current: &str, next: &str) -> (&'static str, Event) {
        let (at, voters) = (Position::new(epoch, lsn), Voters::parse(current, next));
        let stream = STREAM;
        ("a-1", Event::Voters { stream, at, voters })
    }

    /// An owner has committed `Opened` with the only voter `journal-1`.
    fn after(check: fn(&Log<'_>) -> Vec<Violation>, events: Vec<(&'static str, Event)>) -> usize {
        let opened = [
            ("journal-1", promised(1)),
            voters(1, 1, "j-1", ""),
            ("a-1", opening(1, 1, (0, 0), 0)),
            ("journal-1", persisted(1, 1, 0)),
            ("a-1", counted(1, 1, 1)),
        ];
        judge(check, opened.into_iter().chain(events)).len()
    }

    #[test]
    fn voters_change_one_committed_step_at_a_time() {
        let (joint, new) = (voters(1, 2, "j-1", "j-2"), voters(1, 3, "j-2", ""));
        let committed = ("a-1", counted(1, 1, 2));
        assert_eq!(after(check, vec![joint.clone(), committed, new.clone()]), 0);
        assert_eq!(after(check, vec![joint, new.clone()]), 1, "too early");
        assert_eq!(after(check, vec![new]), 1, "no joint step");
    }

    #[test]
    fn a_joint_configuration_needs_both_majorities() {
        let joint = voters(1, 2, "j-1", "j-2");
        let commits = |second| {
            let (held, counted) = (("journal-1", persisted(1, 2, 0)), ("a-1", counted(1, 1, 2)));
            after(
                journal_nodes::check,
                vec![joint.clone(), held, (second, persisted(1, 2, 0)), counted],
            )
        };
        assert_eq!((commits("journal-2"), commits("journal-3")), (0, 1));
        let opens = |second| {
            let (first, opens) = (("journal-1", promised(2)), ("a-2", opening(2, 3, (1, 2), 0)));
            after(
                journal_nodes::check,
                vec![joint.clone(), first, (second, promised(2)), opens],
            )
        };
        assert_eq!((opens("journal-2"), opens("journal-3")), (0, 1));
    }
}
