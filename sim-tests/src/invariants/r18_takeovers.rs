//! R18. For every owner that opens epoch e without a handover: its floor and window_low are at or
//! above every closed timestamp sent and every lease durable in earlier epochs, and every commit in
//! the adopted log. If the adopted log ends with `Released`, the floor in that record replaces the
//! leases. Every commit of the owner is above its floor.
//!
//! After a handover, the new owner continues with its predecessor's state instead: the adopted log
//! ends with that owner's `Released`, `window_low` is not below the value at the release, and open
//! votes remain open (R11, R12). The first owner after a split or merge may likewise keep the
//! highest `window_low` of its sources.
//!
//! So the leases of two epochs never overlap. An owner that fences again and resumes keeps its own
//! promises. An owner that has stopped, or whose lease has ended, decides and closes nothing.

use std::collections::BTreeMap;

use meridian_types::{Epoch, Position, StreamId, Timestamp};

use super::{Log, StreamLog, Violation};
use crate::events::{Event, LoggedEvent, Seconds};

const NAME: &str = "R18 takeovers";
const STOPPED: &str = "an owner that stopped decides nothing";

#[cfg(test)]
fn check(log: &Log<'_>) -> Vec<Violation> {
    let mut violations = acts_after_the_end(log);
    violations.extend(openings(log));
    violations
}

/// Checks every opening. This needs no clock.
pub fn openings(log: &Log<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (index, logged) in log.all() {
        if let Event::Opening {
            stream,
            at,
            adopted,
            floor,
            resumed,
            handed,
            ..
        } = &logged.event
            && let Some(entries) = log.streams.get(stream)
        {
            let opening = Opening {
                stream: *stream,
                at: *at,
                adopted: *adopted,
                resumed: *resumed,
                handed: *handed,
            };
            if opening.handed && released(log, entries, &opening).is_none() {
                let what = format!(
                    "{} continues with state that does not belong to {adopted}",
                    at.epoch
                );
                violations.push(Violation::shown(NAME, what, log.events, [index]));
            }
            let bounds = bounds(log, entries, &opening);
            let broken = bounds
                .into_iter()
                .filter(|(_, bound)| bound > floor)
                .max_by_key(|(_, bound)| *bound);
            if let Some((reason, bound)) = broken {
                let (floor, bound) = (Seconds(*floor), Seconds(bound));
                let what = format!("{} opens with floor {floor}, below {bound}", at.epoch);
                violations.push(Violation::shown(NAME, what, log.events, [reason, index]));
            }
            // The floor at the release may be above `window_low`.
            let window = match released(log, entries, &opening) {
                Some((_, _, window_low)) if opening.handed => window_low,
                _ => inherited_window(log, &opening).map_or(*floor, |window| window.min(*floor)),
            };
            violations.extend(below_the_floor(log, index, &opening, (*floor, window)));
        }
    }
    violations
}

struct Opening {
    stream: StreamId,
    at: Position,
    adopted: Position,
    resumed: bool,
    handed: bool,
}

/// If the adopted log ends with `Released`: the event, the floor in the record, and `window_low` at
/// that time.
fn released(log: &Log<'_>, entries: &StreamLog, opening: &Opening) -> Option<(usize, Timestamp, Timestamp)> {
    let records = entries.records.get(&opening.adopted);
    records
        .into_iter()
        .flatten()
        .find_map(|index| match log.event(*index) {
            Some(Event::Released {
                floor, window_low, ..
            }) => Some((*index, *floor, *window_low)),
            _ => None,
        })
}

/// For the first opening of a stream with sources: their highest `window_low` at their seals.
fn inherited_window(log: &Log<'_>, opening: &Opening) -> Option<Timestamp> {
    let origin = log.origin(opening.stream).filter(|_| opening.at.lsn.0 == 1)?;
    let windows = origin.after.iter().filter_map(|(source, last)| {
        let entries = log.streams.get(source)?;
        let seal = Opening {
            adopted: entries.committed.get(last)?.at,
            ..*opening
        };
        released(log, entries, &seal).map(|(_, _, window_low)| window_low)
    });
    windows.max()
}

/// The lower bounds of the floor, with their events.
fn bounds(log: &Log<'_>, entries: &StreamLog, opening: &Opening) -> Vec<(usize, Timestamp)> {
    let released = released(log, entries, opening).map(|(index, floor, _)| (index, floor));
    let leases_count = released.is_none() && !opening.resumed;
    let mut bounds: Vec<(usize, Timestamp)> = released.filter(|_| !opening.handed).into_iter().collect();
    for (index, logged) in log.all() {
        let bound = match &logged.event {
            Event::Closed { stream, closure } => Some((*stream, closure.epoch, closure.x)),
            event => event.durable_lease().filter(|_| leases_count),
        };
        if let Some((stream, epoch, bound)) = bound
            && stream == opening.stream
            && epoch < opening.at.epoch
        {
            bounds.push((index, bound));
        }
    }
    if !leases_count && !opening.resumed && !opening.handed {
        bounds.extend(open_votes(log, opening));
    }
    let adopted = log.committed().filter(|(_, decided)| {
        decided.stream == opening.stream
            && decided.at.lsn < opening.at.lsn
            && decided.at.epoch < opening.at.epoch
    });
    bounds.extend(adopted.map(|(index, decided)| (index, decided.commit)));
    bounds
}

/// The open promises of earlier owners when they released the range. Where leases count, promises
/// are below them.
fn open_votes(log: &Log<'_>, opening: &Opening) -> Vec<(usize, Timestamp)> {
    let mut open = BTreeMap::new();
    for (index, logged) in log.all() {
        match &logged.event {
            Event::Voted(vote) if vote.stream == opening.stream && vote.epoch == opening.adopted.epoch => {
                let name = (vote.txn, vote.attempt, vote.home, vote.home_epoch);
                open.insert(name, (index, vote.promise));
            }
            Event::PrepareEnded {
                stream,
                epoch,
                txn,
                attempt,
                home,
                home_epoch,
                ..
            } if *stream == opening.stream && *epoch == opening.adopted.epoch => {
                open.remove(&(*txn, *attempt, *home, *home_epoch));
            }
            Event::Released { stream, at, .. } if *stream == opening.stream && *at == opening.adopted => {
                break;
            }
            _ => {}
        }
    }
    open.into_values().collect()
}

/// Finds commits at or below the owner's floor, and a window that begins below it.
fn below_the_floor(
    log: &Log<'_>,
    index: usize,
    opening: &Opening,
    (floor, window): (Timestamp, Timestamp),
) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (later, logged) in log.all().skip(index) {
        let what = match &logged.event {
            Event::Decided(decided)
                if decided.stream == opening.stream
                    && decided.at.epoch == opening.at.epoch
                    && decided.commit <= floor =>
            {
                format!("{} commits at or below the floor {}", decided.at, Seconds(floor))
            }
            Event::Serving {
                stream,
                epoch,
                window_low,
                ..
            } if *stream == opening.stream
                && *epoch == opening.at.epoch
                && *window_low < window
                && !opening.resumed =>
            {
                format!(
                    "the window begins at {}, below {}",
                    Seconds(*window_low),
                    Seconds(window)
                )
            }
            _ => continue,
        };
        violations.push(Violation::shown(NAME, what, log.events, [index, later]));
    }
    violations
}

/// Finds decisions and closed timestamps of owners that have stopped or hold no lease.
pub fn acts_after_the_end(log: &Log<'_>) -> Vec<Violation> {
    let mut stopped: BTreeMap<(&str, StreamId), (Epoch, usize)> = BTreeMap::new();
    let mut leases: BTreeMap<(&str, StreamId), (Timestamp, usize)> = BTreeMap::new();
    let mut violations = Vec::new();
    for (index, LoggedEvent { node, now, event, .. }) in log.all() {
        let (stream, epoch, needs_lease) = match event {
            Event::Stopped { stream, epoch } => {
                stopped.insert((&**node, *stream), (*epoch, index));
                continue;
            }
            Event::Serving {
                stream, lease_end, ..
            }
            | Event::Leased {
                stream, lease_end, ..
            } => {
                let lease = leases.entry((&**node, *stream)).or_default();
                *lease = (*lease).max((*lease_end, index));
                continue;
            }
            Event::Decided(decided) => (decided.stream, decided.at.epoch, true),
            Event::Closed { stream, closure } => (*stream, closure.epoch, false),
            _ => continue,
        };
        if let Some((end, stop)) = stopped.get(&(&**node, stream))
            && epoch <= *end
        {
            let what = format!("{node} stopped in {end} and still acts in {epoch}");
            violations.push(Violation::shown(STOPPED, what, log.events, [*stop, index]));
        }
        let (lease_end, leased) = leases.get(&(&**node, stream)).copied().unwrap_or_default();
        if needs_lease && *now >= lease_end {
            let what = format!(
                "{node} decides at {}, its lease ended at {}",
                Seconds(*now),
                Seconds(lease_end)
            );
            violations.push(Violation::shown(STOPPED, what, log.events, [leased, index]));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{
        closed, counted, decided, handed_opening, judge_all, leased, logged_at, opening, released, serving,
        stopped,
    };

    /// The owner of epoch 1 has a lease up to 100, closes through 40 and commits at 30.
    fn history(more: Vec<(&'static str, Event)>) -> Vec<String> {
        let mut events = vec![
            ("a-1", opening(1, 1, (0, 0), 0)),
            ("a-1", serving(1, 0, 50)),
            ("a-1", decided(1, 2, 1, 5, 30, "x")),
            ("a-1", leased(1, 100)),
            ("a-1", closed(1, 40, 2)),
            ("a-1", counted(1, 1, 2)),
        ];
        events.extend(more);
        judge_all(
            check,
            &logged_at(events.into_iter().map(|(node, event)| (20, node, event))),
        )
    }

    fn resumed(floor: u64) -> Event {
        match opening(2, 3, (1, 2), floor) {
            Event::Opening {
                stream,
                at,
                adopted,
                floor,
                lease_end,
                map,
                ..
            } => Event::Opening {
                stream,
                at,
                adopted,
                floor,
                lease_end,
                map,
                resumed: true,
                handed: false,
            },
            other => other,
        }
    }

    #[test]
    fn a_successor_begins_above_the_lease() {
        let good = vec![
            ("a-2", opening(2, 3, (1, 2), 100)),
            ("a-2", serving(2, 100, 200)),
            ("a-2", decided(2, 4, 2, 100, 101, "x")),
        ];
        assert_eq!(history(good), [""; 0]);
    }

    #[test]
    fn an_owner_that_opens_too_low_is_reported_even_if_the_lease_is_learnt_later() {
        assert_eq!(history(vec![("a-2", opening(2, 3, (1, 2), 99))]).len(), 1);
        let late = vec![("a-2", opening(2, 3, (1, 2), 100)), ("a-1", leased(1, 101))];
        assert_eq!(history(late).len(), 1);
        let low = vec![("a-2", opening(2, 3, (1, 2), 100)), ("a-2", serving(2, 99, 200))];
        assert_eq!(history(low).len(), 1, "window_low");
        let below = vec![
            ("a-2", opening(2, 3, (1, 2), 100)),
            ("a-2", serving(2, 100, 200)),
            ("a-2", decided(2, 4, 2, 90, 100, "x")),
        ];
        assert_eq!(history(below).len(), 1, "commit at the floor");
    }

    #[test]
    fn a_release_or_resumption_replaces_the_lease_but_not_closed_timestamps() {
        let handover = |floor| vec![("a-1", released(1, 3, 45)), ("a-2", opening(2, 4, (1, 3), floor))];
        assert_eq!(history(handover(45)), [""; 0]);
        assert_eq!(history(handover(44)).len(), 1);
        assert_eq!(history(vec![("a-1", resumed(40))]), [""; 0]);
        assert_eq!(history(vec![("a-1", resumed(39))]).len(), 1);
    }

    #[test]
    fn handed_over_state_matches_the_release_and_keeps_the_window() {
        let handover = |adopted, floor, window| {
            let mut serving = serving(2, floor, 200);
            if let Event::Serving { window_low, .. } = &mut serving {
                *window_low = Timestamp(window);
            }
            let opening = handed_opening(2, 4, adopted, floor);
            vec![("a-1", released(1, 3, 45)), ("a-2", opening), ("a-2", serving)]
        };
        assert_eq!(
            history(handover((1, 3), 40, 45)),
            [""; 0],
            "below the floor of the record"
        );
        assert_eq!(
            history(handover((1, 3), 39, 45)).len(),
            1,
            "below a closed timestamp"
        );
        assert_eq!(history(handover((1, 3), 40, 44)).len(), 1, "below the window");
        assert_eq!(
            history(handover((1, 2), 100, 100)).len(),
            1,
            "another end of the log"
        );
    }

    #[test]
    fn nothing_is_decided_or_closed_after_the_end() {
        let end = |event| vec![("a-1", stopped(1)), ("a-1", event)];
        assert_eq!(history(end(closed(1, 40, 2))).len(), 1);
        assert_eq!(history(end(decided(1, 3, 2, 35, 41, "x"))).len(), 1);
        let lapsed = [
            (1, "a-1", serving(1, 0, 50)),
            (50, "a-1", decided(1, 2, 1, 5, 60, "x")),
        ];
        assert_eq!(judge_all(check, &logged_at(lapsed)).len(), 1);
    }
}
