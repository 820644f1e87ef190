use uuid::Uuid;

use meridian_types::limits::OUTCOME_RETENTION;

use super::*;

const SECOND: u64 = 1_000_000_000;

fn txn(number: u64) -> TxnId {
    TxnId(Uuid::from_u128(u128::from(number) + 1))
}

/// Commits up to `wanted` transactions within one second, as far as there is room. Returns how
/// many.
fn second(outcomes: &mut Outcomes, at: u64, wanted: u64) -> u64 {
    let now = Timestamp(at * SECOND);
    outcomes.forget_before(Timestamp(
        (at * SECOND).saturating_sub(OUTCOME_RETENTION.as_nanos() as u64),
    ));
    let mut done = 0;
    while done < wanted && outcomes.has_room(0, now) {
        let number = at * SECOND + done;
        outcomes.commit(txn(number), Timestamp(number), Lsn(number));
        done += 1;
    }
    done
}

/// Asserts that at least `least` transactions committed in every `seconds` consecutive seconds.
fn never_stops(done: &[u64], seconds: usize, least: u64) {
    assert!(done.len() >= seconds);
    for window in done.windows(seconds) {
        assert!(window.iter().sum::<u64>() >= least, "{window:?}");
    }
}

#[test]
fn a_range_that_commits_too_fast_becomes_slower_and_never_stops() {
    const LIMIT: usize = 60_000;
    // The rate that can be remembered for ten minutes.
    let lasting = LIMIT as u64 / OUTCOME_RETENTION.as_secs();
    let mut outcomes = Outcomes::new(LIMIT, Timestamp::ZERO);
    let mut peak = 0;
    let mut done = Vec::new();
    for at in 1..=3_000 {
        done.push(second(&mut outcomes, at, lasting * 10));
        peak = peak.max(outcomes.len());
    }
    let (first, rest) = done.split_at(10);
    assert!(first.iter().all(|done| *done == lasting * 10), "{first:?}");
    never_stops(rest, 10, lasting * 10 * 4 / 10);
    assert!(peak <= LIMIT, "{peak}");
    // A range that commits at a lower rate is never refused.
    let mut outcomes = Outcomes::new(LIMIT, Timestamp::ZERO);
    let fewer = lasting * 3 / 4;
    assert!((1..=3_000).all(|at| second(&mut outcomes, at, fewer) == fewer));
}

#[test]
fn a_small_first_generation_does_not_stop_commits() {
    const LIMIT: usize = 60_000;
    let lasting = LIMIT as u64 / OUTCOME_RETENTION.as_secs();
    let mut outcomes = Outcomes::new(LIMIT, Timestamp::ZERO);
    assert!((1..1_000).all(|at| second(&mut outcomes, at, 1) == 1));
    let done: Vec<_> = (1_000..4_000)
        .map(|at| second(&mut outcomes, at, lasting * 20))
        .collect();
    never_stops(&done, 10, lasting * 10 * 4 / 10);
}

#[test]
fn a_successor_that_recovers_more_than_its_limit_continues() {
    let mut commits = Commits::new(80_000);
    for number in 1..=80_000 {
        commits.push(txn(number), Timestamp(number * SECOND / 1_000), Lsn(number));
    }
    let mut outcomes = Outcomes::new(10_000, Timestamp::ZERO);
    outcomes.recover(commits);
    let done: Vec<_> = (81..2_000).map(|at| second(&mut outcomes, at, 1_000)).collect();
    never_stops(&done, 10, 10);
}

#[test]
fn successors_do_not_remember_more_and_more() {
    const LIMIT: usize = 12_000;
    let mut outcomes = Outcomes::new(LIMIT, Timestamp::ZERO);
    let mut peak = 0;
    let mut done = Vec::new();
    for at in 1..20_000 {
        if at % 900 == 0 {
            let commits = std::mem::take(&mut outcomes.commits);
            outcomes = Outcomes::new(LIMIT, Timestamp::ZERO);
            outcomes.recover(commits);
        }
        done.push(second(&mut outcomes, at, 200));
        peak = peak.max(outcomes.len());
    }
    assert!(peak < LIMIT * 4 / 3, "{peak}");
    never_stops(&done, 20, 20 * 12_000 / 600 / 4);
}

#[test]
fn commits_are_known_until_they_are_too_old() {
    const COUNT: u64 = 100_000;
    let mut outcomes = Outcomes::new(COUNT as usize, Timestamp::ZERO);
    for number in 1..=COUNT {
        outcomes.commit(txn(number), Timestamp(number), Lsn(number));
    }
    let mut forgotten = 0;
    for cutoff in [1, 10, 1_000, 50_000, COUNT + 1] {
        forgotten += outcomes.forget_before(Timestamp(cutoff)).count as u64;
        let low = outcomes.outcome_low();
        assert!(low < Timestamp(cutoff) && low.0 == forgotten);
        assert!(
            cutoff - low.0 <= COUNT / 8 * 2,
            "far more commits than needed are remembered: {low} at {cutoff}"
        );
        for number in 1..=COUNT {
            let known = outcomes.get(txn(number));
            let expected = Outcome::Committed {
                commit: Timestamp(number),
                lsn: Lsn(number),
            };
            assert_eq!(known, (number > low.0).then_some(expected));
        }
    }
    assert!(outcomes.is_empty());
}

#[test]
fn a_commit_is_never_excluded_while_it_is_remembered() {
    let second = |seconds: u64| Timestamp((1_800_000_000 + seconds) * 1_000_000_000);
    let id = |at: Timestamp| {
        TxnId(uuid::Builder::from_unix_timestamp_millis(at.0 / 1_000_000, &[7; 10]).into_uuid())
    };
    let commit = second(1_000);
    // The clock of the client is behind, right, or ahead by up to an hour.
    for made_at in (0..5_000).step_by(10).map(second) {
        let mut commits = Commits::new(10);
        commits.push(id(made_at), commit, Lsn(1));
        for now in (1_000..=1_000 + OUTCOME_RETENTION.as_secs())
            .step_by(10)
            .map(second)
        {
            assert!(!excludes(commits.newest_id(), id(made_at), now));
        }
    }
    let mut commits = Commits::new(10);
    commits.push(id(commit), commit, Lsn(1));
    commits.push(id(second(1_000_000)), second(1_001), Lsn(2));
    assert!(excludes(commits.newest_id(), id(second(1_002)), second(1_002)));
    let random = TxnId(Uuid::from_u128(u128::MAX));
    assert!(!excludes(commits.newest_id(), random, second(1_002)));
}
