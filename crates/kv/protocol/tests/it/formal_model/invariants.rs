//! The invariants, and the reachability properties that keep them from holding vacuously.
//!
//! Reads need no steps. By I6, a read at `s` returns the newest commit at or below `s`, now and
//! for ever. So I2 and I2s are statements about timestamps.

use meridian_types::Lsn;
use stateright::Property;

use super::keys::Item;
use super::scenarios::{Role, Scenario};
use super::state::{Committed, Range, Record, State};
use super::steps::snapshots;

pub const CONFLICTS: &str = "I2, I2s: no key of a commit was written since its first snapshot";
pub const ORDER: &str = "R2, I3: a commit is above its start, and above those before it in its log";
pub const PROMISES: &str = "I5: a commit lies within a vote, and a promise within a durable lease";
pub const CLOSURES: &str = "I4, I6: a closed timestamp names every commit of its range at or below it";
pub const OUTCOMES: &str = "I9: a transaction commits at most once, and never by an aborted attempt";
pub const ADDITIONS: &str =
    "I12: a repeated addition builds on the last write, and its other reads are unchanged";
pub const PARTITIONS: &str = "R36a: no row is stored in a partition to which it does not belong";
pub const PHANTOMS: &str = "R36a: a serializable reader of a parent has seen all of its partitions";
pub const ORPHANS: &str = "R36a: no row refers to a partition whose detach has begun";
pub const LATE_WRITES: &str = "R36a: nobody writes through the former parent after FINALIZE";
pub const ASSERTIONS: &str = "the assertions of the protocol's code hold";

pub fn always(scenario: &Scenario) -> Vec<Property<Scenario>> {
    let mut all = vec![
        Property::always(CONFLICTS, first_committer_wins),
        Property::always(ORDER, commits_are_ordered),
        Property::always(PROMISES, promises_hold),
        Property::always(CLOSURES, closed_timestamps_are_true),
        Property::always(OUTCOMES, outcomes_agree),
        Property::always(ADDITIONS, additions_are_exact),
        Property::always(PARTITIONS, rows_fit_their_partition),
        Property::always(PHANTOMS, readers_miss_no_partition),
        Property::always(ASSERTIONS, |_, state: &State| !state.has_panicked),
    ];
    // Each property costs time in every state.
    if scenario.programs.iter().any(|it| it.role == Role::BeginsDetach) {
        all.push(Property::always(ORPHANS, references_have_their_rows));
        all.push(Property::always(LATE_WRITES, writers_precede_finalize));
    }
    all
}

fn first_committer_wins(scenario: &Scenario, state: &State) -> bool {
    all_pairs(state, |own, other| {
        let (first, start) = snapshots(state, own.attempt.txn);
        let program = &scenario.programs[own.attempt.txn];
        let is_repeated = |key: Item| own.repeated.get(key as usize).is_some_and(Option::is_some);
        let is_passed = |key: Item| other.at <= start && program.passes(&key.keys());
        let mut keys = program.keys().filter(|key| !is_repeated(*key));
        other.at <= first
            || own.at < other.at
            || !keys.any(|key| scenario.writes(other, key) && !is_passed(key))
    })
}

fn additions_are_exact(scenario: &Scenario, state: &State) -> bool {
    let commits = state.commits();
    commits.iter().all(|own| {
        let last_write = |key: Item| {
            let others = commits
                .iter()
                .filter(|other| other.attempt != own.attempt && other.at <= own.at);
            others
                .filter(|other| scenario.writes(other, key))
                .max_by_key(|other| other.at)
        };
        let is_exact = |key: Item| {
            own.repeated[key as usize].is_none_or(|number| {
                last_write(key).is_some_and(|last| last.at < own.at && number == last.number(key) + 1)
            })
        };
        let (first, _) = snapshots(state, own.attempt.txn);
        let is_unchanged = |key: &Item| last_write(*key).is_none_or(|last| last.at <= first);
        let mut reads = scenario.programs[own.attempt.txn].reads.iter();
        [Item::X, Item::Y].into_iter().all(is_exact) && (own.repeated == [None; 2] || reads.all(is_unchanged))
    })
}

fn commits_are_ordered(_: &Scenario, state: &State) -> bool {
    let is_above_start = |commit: &Committed| commit.at > snapshots(state, commit.attempt.txn).1;
    state.commits().iter().all(is_above_start)
        && all_pairs(state, |a, b| {
            a.attempt.home.0 != b.attempt.home.0 || a.lsn > b.lsn || a.at < b.at
        })
}

fn promises_hold(scenario: &Scenario, state: &State) -> bool {
    let is_allowed = |commit: &Committed| {
        let mut votes = state.votes.iter().filter(|vote| vote.attempt == commit.attempt);
        !scenario.programs[commit.attempt.txn].crosses_ranges(commit.attempt.home.0)
            || votes.any(|vote| (vote.lower..=vote.promise).contains(&commit.at))
    };
    state.commits().iter().all(is_allowed)
        && state.votes.iter().all(|vote| {
            let mut log = state[vote.attempt.home.0.other()].log.iter();
            log.any(|record| matches!(record, Record::Lease(end) if *end >= vote.promise))
        })
}

fn closed_timestamps_are_true(scenario: &Scenario, state: &State) -> bool {
    state.commits().iter().all(|commit| {
        let mut closed_timestamps = state.closed_timestamps.iter();
        closed_timestamps.all(|closed| {
            let mut written = scenario.programs[commit.attempt.txn].writes.iter();
            commit.at > closed.x
                || commit.is_within(&closed.after)
                || !written.any(|key| closed.range.has(*key))
        })
    })
}

fn outcomes_agree(_: &Scenario, state: &State) -> bool {
    all_pairs(state, |a, b| a.attempt.original != b.attempt.original)
        && !state
            .commits()
            .iter()
            .any(|commit| state.aborted.contains(&commit.attempt))
}

/// An insertion that sees the new partition puts its row there, and a validation that sees the row
/// fails. So the row is misplaced only if both commit, and neither has seen the other.
fn rows_fit_their_partition(scenario: &Scenario, state: &State) -> bool {
    all_pairs(state, |attach, insert| {
        (scenario.role(attach), scenario.role(insert)) != (Role::Attaches, Role::Inserts)
            || has_seen(state, insert, attach)
            || has_seen(state, attach, insert)
    })
}

fn readers_miss_no_partition(scenario: &Scenario, state: &State) -> bool {
    all_pairs(state, |attach, scan| {
        (scenario.role(attach), scenario.role(scan)) != (Role::Attaches, Role::Scans)
            || has_seen(state, scan, attach)
            || scan.at < attach.at
    })
}

/// A writer that sees the pending detach finds no row to refer to, and a validation that sees the
/// reference fails. So there is an orphan only if both commit, and neither has seen the other.
fn references_have_their_rows(scenario: &Scenario, state: &State) -> bool {
    all_pairs(state, |detach, refer| {
        (scenario.role(detach), scenario.role(refer)) != (Role::BeginsDetach, Role::Refers)
            || has_seen(state, refer, detach)
            || has_seen(state, detach, refer)
    })
}

fn writers_precede_finalize(scenario: &Scenario, state: &State) -> bool {
    all_pairs(state, |finalize, insert| {
        (scenario.role(finalize), scenario.role(insert)) != (Role::Finalizes, Role::Inserts)
            || insert.at < finalize.at
            // Then the parent has not led it to the leaf.
            || scenario
                .commit_of(state, Role::BeginsDetach)
                .is_some_and(|detach| has_seen(state, insert, &detach))
    })
}

fn has_seen(state: &State, own: &Committed, other: &Committed) -> bool {
    other.at <= snapshots(state, own.attempt.txn).0
}

/// Whether this holds for any two different commit records, in both orders.
fn all_pairs(state: &State, holds: impl Fn(&Committed, &Committed) -> bool) -> bool {
    let commits = state.commits();
    let is_same = |a: &Committed, b: &Committed| (a.attempt.home.0, a.lsn) == (b.attempt.home.0, b.lsn);
    commits
        .iter()
        .all(|a| commits.iter().all(|b| is_same(a, b) || holds(a, b)))
}

/// The name of something that must be reachable, and whether a state shows it.
pub type Witness = (&'static str, fn(&Scenario, &State) -> bool);

pub const ALL_COMMIT: Witness = ("all transactions commit", |scenario, state| {
    state.commits().len() == scenario.programs.len()
});

pub const TWO_COMMIT: Witness = ("two transactions commit", |_, state| state.commits().len() == 2);

pub const BOTH_REPEAT: Witness = ("a home and its participant repeat additions", |_, state| {
    state
        .commits()
        .iter()
        .any(|commit| commit.repeated.iter().all(Option::is_some))
});

pub const A_REPEATS: Witness = ("an addition to A is repeated", |_, state| {
    state
        .commits()
        .iter()
        .any(|commit| commit.repeated[Range::A as usize].is_some())
});

pub const B_REPEATS: Witness = ("an addition to B is repeated", |_, state| {
    state
        .commits()
        .iter()
        .any(|commit| commit.repeated[Range::B as usize].is_some())
});

pub const A_COPY_COMMITS: Witness = ("a later copy commits", |_, state| {
    state
        .commits()
        .iter()
        .any(|commit| commit.attempt.txn != commit.attempt.original)
});

pub const AN_ABORT: Witness = ("a voter learns of an abort", |_, state| !state.aborted.is_empty());

pub const CLOSED_OVER_A_VOTE: Witness = ("B is closed over a commit in the log of A", |scenario, state| {
    let is_covered = |commit: &Committed| {
        let mut closed_timestamps = state.closed_timestamps.iter();
        closed_timestamps.any(|closed| closed.range == Range::B && closed.x >= commit.at)
    };
    let mut commits = state.commits().into_iter();
    commits.any(|commit| {
        commit.attempt.home.0 == Range::A && scenario.writes(&commit, Item::Y) && is_covered(&commit)
    })
});

pub const A_SUCCESSOR_CLOSES: Witness = ("a new owner of B closes over a commit of A", |_, state| {
    // Its closed timestamps name its `Opened` record.
    let opened = Lsn(2);
    let mut closed_timestamps = state
        .closed_timestamps
        .iter()
        .filter(|closed| closed.after[Range::B as usize] >= opened);
    closed_timestamps.any(|closed| state.commits().iter().any(|commit| commit.at <= closed.x))
});

pub const A_SUCCESSOR_COMMITS: Witness = ("a new owner commits", |_, state| {
    state.commits().iter().any(|commit| commit.attempt.home.1 > 1)
});

pub const A_RECORD_IS_LOST: Witness = ("a replaced owner's record never commits", |_, state| {
    let mut replaced = state
        .streams
        .iter()
        .flat_map(|stream| stream.owners.iter().rev().skip(1));
    replaced.any(|owner| owner.code.last_lsn() > owner.committed)
});

pub const A_REFRESH: Witness = ("a transaction commits with a later snapshot", |_, state| {
    let mut snapshots = state
        .commits()
        .into_iter()
        .map(|commit| snapshots(state, commit.attempt.txn));
    snapshots.any(|(first, start)| first < start)
});

pub const A_MIRROR_CHECKS: Witness = ("a mirror alone checks a changed version", |scenario, state| {
    let commits = state.commits();
    commits.iter().any(|own| {
        let (program, home) = (&scenario.programs[own.attempt.txn], own.attempt.home.0);
        let is_alone = !home.has(Item::Version) && !program.crosses_ranges(home);
        is_alone && commits.iter().any(|change| has_seen(state, own, change))
    })
});

pub const A_WRITER_PASSES: Witness = ("an older writer passes a pending detach", |scenario, state| {
    let [detach, insert] = [Role::BeginsDetach, Role::Inserts].map(|role| scenario.commit_of(state, role));
    let both = detach.zip(insert);
    both.is_some_and(|(detach, insert)| detach.at < insert.at && !has_seen(state, &insert, &detach))
});

pub const A_DETACH_ENDS: Witness = ("FINALIZE commits", |scenario, state| {
    scenario.commit_of(state, Role::Finalizes).is_some()
});

pub const FINALIZE_FOLLOWS: Witness = ("FINALIZE follows a writer that has passed", |scenario, state| {
    A_WRITER_PASSES.1(scenario, state) && A_DETACH_ENDS.1(scenario, state)
});

pub const AN_HEIR_INHERITS: Witness = ("an heir commits a start below a source's floor", |_, state| {
    let floor = state[Range::A].end().map(|(_, end)| end.floor);
    let mut commits = state.commits().into_iter();
    commits.any(|it| it.attempt.home.0.is_heir() && Some(snapshots(state, it.attempt.txn).1) < floor)
});

pub const HEIRS_COOPERATE: Witness = ("C commits with a vote of D", |scenario, state| {
    let mut attempts = state.commits().into_iter().map(|commit| commit.attempt);
    attempts.any(|it| it.home.0 == Range::C && scenario.programs[it.txn].crosses_ranges(Range::C))
});

pub const CLOSED_OVER_A_SOURCE: Witness = ("D is closed over a commit in the log of A", |_, state| {
    let closed = state.closed_timestamps.iter().filter(|it| it.range == Range::D);
    let x = closed.map(|closed| closed.x).max();
    let mut commits = state.commits().into_iter();
    commits.any(|commit| commit.attempt.home.0 == Range::A && Some(commit.at) <= x)
});

pub const A_VOTE_OUTLASTS_B: Witness = ("B is divided with an open vote", |_, state| {
    !state[Range::D].owners.is_empty() && state[Range::B].owners[0].code.open_prepares().count() > 0
});
