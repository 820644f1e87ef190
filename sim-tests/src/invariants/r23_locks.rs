//! R23. In the lock table of every owner, for locks of different sessions on one key in modes that
//! conflict:
//!
//! - **Exclusion.** One is not granted while the other is held and has not yielded. A firm lock
//!   never yields. At a mirror (R36), two locks may overlap unless one is a weak table lock.
//! - **Mirrors.** If no lock is ever lost: when a commit passes an owner, no firm lock of its
//!   session there conflicts with an older, unyielded weak lock at any range (R36). Only the commit
//!   shows that the request was complete: a trial (R23b) may get a part of the ranges. A younger
//!   weak lock may have followed a release that is still on its way here.
//! - **Queues.** One is not granted while the other has waited for longer, unless the owner names
//!   one of the rule's exceptions.
//! - **Grants.** For every answer with `newest`, and every committed T that writes one of its keys
//!   in this range, and that this owner or a predecessor decided or voted for before:
//!   T.commit <= newest. If the answer has waited for votes, those that began during that wait do
//!   not count.
//! - **Deadlocks.** A session is refused only as a member of a cycle in which each waits for the
//!   next: at that moment if an owner refuses it, at one earlier moment if a query processor does.

use std::collections::BTreeMap;

use meridian_types::{Epoch, StreamId, TxnId};

use super::lock_tables::{Entry, Table, Tables, conflict, is_weak, replay};
use super::log::writes;
use super::{Log, Violation};
use crate::events::{Cycle, Event, LockEvent, Seconds, Short, ShortSession};

const EXCLUSION: &str = "R23 locks exclude each other";
const MIRRORS: &str = "R36 table locks exclude each other across ranges";
const QUEUES: &str = "R23 no waiter is overtaken";
const GRANTS: &str = "R23 a grant names the newest write";
const DEADLOCKS: &str = "R23 deadlocks are cycles";

/// Compares every grant with the holders of its key.
pub fn exclusion(log: &Log<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    replay(log, |index, event, table, _| {
        let (what, against) = match event {
            LockEvent::Granted { claim, is_mirror, .. } => {
                let is_copy = *is_mirror && !is_weak(claim);
                let mut holders = table.unyielded().filter(|held| !(is_copy && held.is_copy));
                (
                    "is passed by a grant",
                    holders.find(|held| conflict(held.claim, claim)),
                )
            }
            LockEvent::Yielded(claim) => {
                let mut holders = table.unyielded();
                (
                    "is firm and yields",
                    holders.find(|held| held.claim == claim && held.is_firm),
                )
            }
            _ => return,
        };
        violations.extend(against.map(|held| {
            let what = format!("the lock {} {what}", held.claim);
            Violation::shown(EXCLUSION, what, log.events, [held.index, index])
        }));
    });
    violations
}

/// Compares the locks under which a transaction commits with the weak locks of all ranges.
pub fn mirrors(log: &Log<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    replay(log, |index, event, table, tables| {
        let LockEvent::Passed(passed) = event else {
            return;
        };
        let is_own = |own: &&Entry<'_>| own.is_firm && own.claim.locker.session == passed.session;
        for own in table.held.iter().filter(is_own) {
            let all = tables.values().flat_map(Table::unyielded);
            let mut older = all.filter(|held| held.index < own.index);
            if let Some(weak) = older.find(|held| conflict(own.claim, held.claim) && is_weak(held.claim)) {
                let what = format!("{} is granted beside {}", own.claim, weak.claim);
                violations.push(Violation::shown(
                    MIRRORS,
                    what,
                    log.events,
                    [weak.index, own.index, index],
                ));
            }
        }
    });
    violations
}

/// Compares every grant with the queue of its key.
pub fn queues(log: &Log<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    replay(log, |index, event, table, _| {
        if let LockEvent::Granted {
            claim,
            is_ahead: false,
            ..
        } = event
        {
            let mut earlier = table.queued.iter().take_while(|wait| wait.claim != claim);
            if let Some(Entry {
                claim: waiter,
                index: queued,
                ..
            }) = earlier.find(|wait| conflict(wait.claim, claim))
            {
                let what = format!("{claim} is granted while {waiter} waits");
                violations.push(Violation::shown(QUEUES, what, log.events, [*queued, index]));
            }
        }
    });
    violations
}

/// Compares every answer with the versions of its keys.
pub fn grants(log: &Log<'_>) -> Vec<Violation> {
    let versions = writes(log);
    // The epoch in which each stream has last accepted an attempt, and the event if that is a vote.
    let mut accepted: BTreeMap<(StreamId, TxnId, u32), (Epoch, Option<usize>)> = BTreeMap::new();
    let mut waiting_since: BTreeMap<(StreamId, u64), usize> = BTreeMap::new();
    let mut violations = Vec::new();
    for (index, logged) in log.all() {
        match &logged.event {
            Event::Decided(one) => {
                accepted.insert((one.stream, one.txn, one.attempt), (one.at.epoch, None));
            }
            Event::Voted(one) => {
                accepted.insert((one.stream, one.txn, one.attempt), (one.epoch, Some(index)));
            }
            Event::Lock {
                stream,
                event: LockEvent::AwaitsVotes { session },
                ..
            } => drop(waiting_since.insert((*stream, *session), index)),
            Event::Lock {
                stream,
                epoch,
                event:
                    LockEvent::Answered {
                        session,
                        keys,
                        newest,
                    },
            } => {
                let granted = waiting_since.remove(&(*stream, *session)).unwrap_or(index);
                let known = log.known_keys(*stream);
                let of_keys = keys
                    .iter()
                    .flat_map(|keys| versions.range::<[u8], _>(keys.bounds()))
                    .filter(|(key, _)| known.is_none_or(|known| known.contains(key.as_ref())));
                let newer = of_keys.flat_map(|(_, all)| all.iter().rev().take_while(|(at, _)| at > newest));
                let mut earlier = newer.filter(|(_, decision)| *decision < index);
                let missed = earlier.find_map(|(_, decision)| {
                    let Event::Decided(decided) = log.event(*decision)? else {
                        return None;
                    };
                    let (by, vote) = accepted.get(&(*stream, decided.txn, decided.attempt))?;
                    (by <= epoch && *vote < Some(granted)).then_some((decided.txn, *decision))
                });
                violations.extend(missed.map(|(txn, decision)| {
                    let what = format!("a grant names {}, and misses {}", Seconds(*newest), Short(txn));
                    Violation::shown(GRANTS, what, log.events, [decision, index])
                }));
            }
            _ => {}
        }
    }
    violations
}

/// Looks for the wait-for cycle of every deadlock in the lock tables.
pub fn deadlocks(log: &Log<'_>) -> Vec<Violation> {
    let across_ranges = log.all().filter_map(|(index, logged)| match &logged.event {
        Event::Deadlock { session, cycle } => Some((index, *session, cycle.as_slice())),
        _ => None,
    });
    let mut unproved: Vec<(usize, u64, &[u64])> = across_ranges.collect();
    let mut wrong = Vec::new();
    // A cycle lasts until the next event of some table, and the refused session causes one.
    replay(log, |index, event, table, tables: &Tables<'_>| {
        let waits_anywhere = |waiter, other| tables.values().any(|table| table.waits_for(waiter, other));
        unproved.retain(|(_, session, cycle)| !is_cycle(*session, cycle, waits_anywhere));
        if let LockEvent::Deadlock { session, cycle } = event
            && !is_cycle(*session, cycle, |waiter, other| table.waits_for(waiter, other))
        {
            wrong.push((index, *session, cycle.as_slice()));
        }
        let too_late = unproved.extract_if(.., |(refused, ..)| *refused < index);
        wrong.extend(too_late);
    });
    let violation = |(index, session, cycle)| {
        let what = format!(
            "{} is refused, but {} is no cycle",
            ShortSession(session),
            Cycle(cycle)
        );
        Violation::shown(DEADLOCKS, what, log.events, [index])
    };
    wrong.into_iter().chain(unproved).map(violation).collect()
}

fn is_cycle(session: u64, cycle: &[u64], waits_for: impl Fn(u64, u64) -> bool) -> bool {
    let mut edges = cycle.iter().zip(cycle.iter().cycle().skip(1));
    edges.all(|(waiter, other)| waits_for(*waiter, *other)) && cycle.contains(&session)
}

#[cfg(test)]
mod tests {
    use meridian_types::LockMode::{AccessExclusive, ForShare, ForUpdate, RowExclusive};
    use meridian_types::{KeyRange, Timestamp};

    use super::*;
    use crate::events::Passed;
    use crate::invariants::testing::{
        claim, counted, decided, granted, in_stream, judge, lock, opening, txn, voted,
    };

    fn of_one_owner(check: fn(&Log<'_>) -> Vec<Violation>, events: impl IntoIterator<Item = Event>) -> usize {
        judge(check, events.into_iter().map(|event| ("a-1", event))).len()
    }

    fn queued(session: u64, key: &str) -> Event {
        lock(LockEvent::Queued(claim(session, key, ForUpdate)))
    }

    fn firm_and_ahead(session: u64) -> Event {
        lock(LockEvent::Granted {
            claim: claim(session, "k", ForUpdate),
            is_firm: true,
            is_ahead: true,
            is_mirror: false,
        })
    }

    #[test]
    fn a_conflicting_lock_must_have_ended_or_yielded() {
        let after = |between| {
            let events = [granted(1, "k", ForShare), between, granted(2, "k", ForUpdate)];
            of_one_owner(exclusion, events)
        };
        assert_eq!(after(lock(LockEvent::Released(claim(1, "k", ForShare)))), 0);
        assert_eq!(after(lock(LockEvent::Yielded(claim(1, "k", ForShare)))), 0);
        assert_eq!(after(lock(LockEvent::Dropped)), 0);
        assert_eq!(after(opening(2, 2, (1, 1), 0)), 0);
        assert_eq!(after(granted(2, "k", ForShare)), 1);
        let yielded = lock(LockEvent::Yielded(claim(1, "k", ForUpdate)));
        assert_eq!(of_one_owner(exclusion, [firm_and_ahead(1), yielded]), 1);
    }

    #[test]
    fn a_strong_lock_commits_beside_no_weak_one_of_another_range() {
        let grant = |session, mode| {
            let mut claim = claim(session, "", mode);
            claim.lock.key = b"\xffSt\0\0\x40\0".as_slice().into();
            lock(LockEvent::Granted {
                claim,
                is_firm: true,
                is_ahead: false,
                is_mirror: mode == RowExclusive,
            })
        };
        let passes = |session| {
            lock(LockEvent::Passed(Passed {
                txn: txn(1),
                session,
                written: Vec::new(),
                deleted: Vec::new(),
                checked: Vec::new(),
                added: Vec::new(),
            }))
        };
        let weak = |session| in_stream(2, grant(session, RowExclusive));
        let strong = || grant(1, AccessExclusive);
        assert_eq!(of_one_owner(mirrors, [weak(2), strong(), passes(1)]), 1);
        assert_eq!(of_one_owner(mirrors, [weak(1), strong(), passes(1)]), 0);
        assert_eq!(of_one_owner(mirrors, [weak(2), strong(), passes(3)]), 0);
        assert_eq!(of_one_owner(mirrors, [strong(), weak(2), passes(1)]), 0);
    }

    #[test]
    fn waiters_get_their_locks_in_order() {
        let then = |grant| of_one_owner(queues, [queued(1, "k"), queued(2, "k"), grant]);
        assert_eq!(then(granted(1, "k", ForUpdate)), 0);
        assert_eq!(then(granted(3, "l", ForUpdate)), 0);
        assert_eq!(then(firm_and_ahead(2)), 0);
        assert_eq!(then(granted(2, "k", ForUpdate)), 1);
        assert_eq!(then(granted(3, "k", ForShare)), 1);
    }

    #[test]
    fn an_answer_covers_earlier_writes_of_its_keys() {
        let answered = |key: &str, newest| {
            let answer = LockEvent::Answered {
                session: 1,
                keys: vec![KeyRange::point(key.into())],
                newest: Timestamp(newest),
            };
            let events = [
                opening(1, 1, (0, 0), 0),
                decided(1, 2, 1, 5, 10, "k"),
                lock(answer),
                decided(1, 3, 2, 10, 20, "k l"),
                counted(1, 1, 3),
            ];
            of_one_owner(grants, events)
        };
        assert_eq!([answered("k", 10), answered("l", 0), answered("k", 9)], [0, 0, 1]);
    }

    #[test]
    fn an_answer_covers_the_votes_from_before_its_wait() {
        let answered = |position_of_wait: Option<usize>| {
            let mut events = vec![
                opening(1, 1, (0, 0), 0),
                in_stream(2, opening(1, 1, (0, 0), 0)),
                Event::Voted(voted(1, 1, (5, 50), "k", "")),
                in_stream(2, decided(1, 2, 1, 5, 10, "k")),
                in_stream(2, counted(1, 1, 2)),
                lock(LockEvent::Answered {
                    session: 1,
                    keys: vec![KeyRange::point("k".into())],
                    newest: Timestamp(9),
                }),
            ];
            if let Some(position) = position_of_wait {
                events.insert(position, lock(LockEvent::AwaitsVotes { session: 1 }));
            }
            of_one_owner(grants, events)
        };
        assert_eq!([None, Some(3), Some(2)].map(answered), [1, 1, 0]);
    }

    #[test]
    fn only_a_member_of_a_cycle_is_refused() {
        let history = |stream, key, refusal: &Event| {
            let events = [
                granted(1, "k", ForUpdate),
                in_stream(stream, granted(2, "l", ForUpdate)),
                in_stream(stream, queued(1, key)),
                queued(2, "k"),
                refusal.clone(),
                lock(LockEvent::Left(claim(2, "k", ForUpdate))),
            ];
            of_one_owner(deadlocks, events)
        };
        let (session, cycle) = (2, vec![2, 1]);
        let by_query = Event::Deadlock {
            session,
            cycle: cycle.clone(),
        };
        assert_eq!([history(2, "l", &by_query), history(2, "m", &by_query)], [0, 1]);
        let by_owner = lock(LockEvent::Deadlock { session, cycle });
        assert_eq!([history(1, "l", &by_owner), history(1, "m", &by_owner)], [0, 1]);
        for (session, cycle) in [(2, vec![2]), (2, vec![]), (3, vec![2, 1])] {
            assert_eq!(history(2, "l", &Event::Deadlock { session, cycle }), 1);
        }
    }
}
