//! R19. For every answer (floor y, lsn) to `RaiseFloor` whose lsn is committed: no committed record
//! of that stream after the lsn has a commit timestamp at or below y, in any epoch. And for every
//! closed timestamp x of an owner that opened without a handover, with floor F: since the opening,
//! the owner of every other stream of the map version in its `Opened` record has promised min(x,
//! F), and the closed timestamp names the lsn of such a promise. If that stream has ended, it names
//! the stream's last record instead. The stream `meta` holds no keys and is exempt.

use std::collections::BTreeMap;

use meridian_protocol::closing::Closure;
use meridian_types::{Epoch, Lsn, StreamId, Timestamp};

use super::{Log, Violation};
use crate::events::{Event, Seconds};

const RAISED: &str = "R19 raised floors stay";
const ASKED: &str = "R19 closed timestamps wait for raised floors";

/// An owner that opened without a handover: the event, its floor, and the map version in its
/// record.
type Opened = (usize, Timestamp, u64);
/// A raised floor: the event, the floor, and the lsn after which it holds.
type Raise = (usize, Timestamp, Lsn);

/// Checks every closed timestamp against the promises before it.
pub fn asked(log: &Log<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut opened: BTreeMap<(StreamId, Epoch), Opened> = BTreeMap::new();
    let mut raised: BTreeMap<StreamId, Vec<Raise>> = BTreeMap::new();
    for (index, logged) in log.all() {
        match &logged.event {
            Event::Opening {
                stream,
                at,
                floor,
                map,
                resumed,
                handed,
                adopted,
                ..
            } if *stream != StreamId::META => {
                // After a handover or a resumption, the owner continues where the one before it
                // was.
                let goes_on = *resumed || *handed;
                let before = opened.get(&(*stream, adopted.epoch)).filter(|_| goes_on).copied();
                opened.insert((*stream, at.epoch), before.unwrap_or((index, *floor, *map)));
            }
            Event::Raised {
                stream, floor, lsn, ..
            } => {
                raised.entry(*stream).or_default().push((index, *floor, *lsn));
            }
            Event::Closed { stream, closure } => {
                if let Some(opening @ (opened, floor, _)) = opened.get(&(*stream, closure.epoch)) {
                    let missing = unasked(log, &raised, (*stream, closure), *opening);
                    violations.extend(missing.map(|other| {
                        let (x, floor) = (Seconds(closure.x), Seconds(*floor));
                        let what = format!(
                            "{stream} closes through {x}, opened with floor {floor}, without a promise of {other}"
                        );
                        Violation::shown(ASKED, what, log.events, [*opened, index])
                    }));
                }
            }
            _ => {}
        }
    }
    violations
}

/// Finds a stream that did not promise what the closed timestamp needs.
fn unasked(
    log: &Log<'_>,
    raised: &BTreeMap<StreamId, Vec<Raise>>,
    (stream, closure): (StreamId, &Closure),
    (opening, floor, version): Opened,
) -> Option<StreamId> {
    let needed = closure.x.min(floor);
    if needed == Timestamp::ZERO {
        return None;
    }
    let named = |other: StreamId| {
        let after = closure.after.iter().find(|(after, _)| *after == other);
        after.map_or(Lsn(0), |(_, lsn)| *lsn)
    };
    let is_asked = |other: StreamId| {
        let raises = raised.get(&other).into_iter().flatten();
        let mut fit =
            raises.filter(|(index, y, lsn)| *index > opening && *y >= needed && *lsn <= named(other));
        fit.next().is_some()
    };
    // A stream that has ended needs no promise. The closed timestamp names its last record, or an
    // earlier promise.
    let has_ended = |other: StreamId| log.retired(other).is_some_and(|last| last <= named(other));
    let map = log.maps.get(&version)?;
    let mut live = map.entries.iter().map(|range| range.stream);
    let mut retired = map.reshaping.retired.keys().copied();
    let missing = live.find(|other| *other != stream && !is_asked(*other) && !has_ended(*other));
    missing.or_else(|| retired.find(|other| *other != stream && !has_ended(*other)))
}

/// Checks every raised floor against the records after it.
pub fn kept(log: &Log<'_>) -> Vec<Violation> {
    let mut counted: BTreeMap<(StreamId, Epoch), Lsn> = BTreeMap::new();
    for (_, logged) in log.all() {
        if let Event::Counted { stream, owner, at } = &logged.event {
            let known = counted.entry((*stream, *owner)).or_default();
            *known = (*known).max(at.lsn);
        }
    }
    let mut records: BTreeMap<StreamId, Vec<_>> = BTreeMap::new();
    for (index, decided) in log.committed() {
        records.entry(decided.stream).or_default().push((index, decided));
    }
    let mut violations = Vec::new();
    for (index, logged) in log.all() {
        let Event::Raised {
            stream,
            epoch,
            floor,
            lsn,
        } = &logged.event
        else {
            continue;
        };
        if counted.get(&(*stream, *epoch)).is_none_or(|known| known < lsn) {
            // The owner never answered.
            continue;
        }
        let mut own = records.get(stream).into_iter().flatten().copied();
        let broken = own.find(|(_, decided)| decided.at.lsn > *lsn && decided.commit <= *floor);
        if let Some((record, decided)) = broken {
            let what = format!(
                "{} commits at or below {}, a raised floor",
                decided.at,
                Seconds(*floor)
            );
            violations.push(Violation::shown(RAISED, what, log.events, [index, record]));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use meridian_types::{Key, RangeMap};

    use super::*;
    use crate::invariants::testing::{closed_after, counted, decided, in_stream, judge_in, logged, opening};

    fn raised(floor: u64, lsn: u64) -> Event {
        Event::Raised {
            stream: StreamId(2),
            epoch: Epoch(1),
            floor: Timestamp(floor),
            lsn: Lsn(lsn),
        }
    }

    fn judged(events: Vec<Event>) -> usize {
        let map = RangeMap::divided([Key::from("m")], |_| vec![]);
        let events = logged(events.into_iter().map(|event| ("a-1", event)));
        [asked, kept]
            .map(|check| judge_in(check, &map, &events).len())
            .iter()
            .sum()
    }

    /// Stream 2 decides at 10 and 20, and raises its floor in between.
    fn promise(floor: u64, lsn: u64, committed: u64) -> usize {
        judged(vec![
            in_stream(2, opening(1, 1, (0, 0), 0)),
            in_stream(2, decided(1, 2, 1, 5, 10, "x")),
            raised(floor, lsn),
            in_stream(2, decided(1, 3, 2, 15, 20, "x")),
            in_stream(2, counted(1, 1, committed)),
        ])
    }

    #[test]
    fn a_record_below_a_raised_floor_is_reported_unless_it_comes_before() {
        assert_eq!(promise(19, 2, 3), 0);
        assert_eq!(promise(20, 2, 3), 1);
        assert_eq!(promise(20, 3, 3), 0);
        assert_eq!(promise(20, 3, 2), 0, "nobody was told");
    }

    /// Stream 1 opens with floor 50 and closes through `x`, after stream 2 raised its floor.
    fn closing(x: u64, promise: (u64, u64), named: u64) -> usize {
        judged(vec![
            in_stream(2, opening(1, 1, (0, 0), 0)),
            opening(2, 3, (1, 2), 50),
            raised(promise.0, promise.1),
            closed_after(2, x, vec![(StreamId(1), Lsn(3)), (StreamId(2), Lsn(named))]),
        ])
    }

    #[test]
    fn closed_timestamps_below_the_opening_floor_need_raised_floors_and_name_their_lsns() {
        assert_eq!(closing(40, (40, 7), 7), 0);
        assert_eq!(closing(40, (39, 7), 7), 1);
        assert_eq!(closing(40, (40, 7), 6), 1);
        assert_eq!(closing(90, (50, 7), 7), 0, "above it no more is needed");
        assert_eq!(closing(90, (49, 7), 7), 1);
    }
}
