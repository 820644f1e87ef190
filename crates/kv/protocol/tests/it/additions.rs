//! Decisions about commits with locked keys, several snapshots or additions (R24 to R26), and the
//! newest writes that grants name (R23).

use std::time::Duration;

use bytes::Bytes;
use meridian_protocol::adjudication::{
    Additions, Adjudication, AdjudicationLimits, AttemptEnd, CommitExtras, CommitRequest, Decision,
    EarlierCheck, HomeRequest, HomeStep, Opening, PrepareTerms, Refusal, Vote, VotedAdditions,
};
use meridian_types::{
    Addition, AtomicOperation, Attempt, CommitToken, Epoch, Interval, Key, KeyRange, Lsn, NumberEncoding,
    RangeId, StreamId, Timestamp, TxnId, Write, limits,
};
use uuid::Uuid;

use crate::rng::{Rng, for_each_seed};

const HERE: StreamId = StreamId(1);
const THERE: StreamId = StreamId(2);
const TERMS: PrepareTerms = PrepareTerms {
    lead: Duration::ZERO,
    to_home: Duration::ZERO,
    prepare_timeout: Duration::from_nanos(50),
};

/// An owner whose clock moves by 10 with each transaction.
struct Range {
    owner: Adjudication,
    now: u64,
}

/// Each letter of a text is a key.
#[derive(Clone, Default)]
struct Txn {
    id: u64,
    start: u64,
    written: Vec<Key>,
    reads: Vec<KeyRange>,
    deleted: Vec<KeyRange>,
    earlier: Vec<EarlierCheck>,
    first_start: Option<Timestamp>,
    locked: Option<Key>,
    additions: Additions,
}

fn keys(letters: &str) -> Vec<Key> {
    letters.bytes().map(|letter| Key::from(&[letter])).collect()
}

impl Txn {
    fn attempt(&self, home: StreamId) -> Attempt {
        Attempt {
            txn: TxnId(Uuid::from_u128(self.id.into())),
            number: 1,
            home,
            home_epoch: Epoch(1),
        }
    }

    fn request(&self, home: StreamId) -> CommitRequest<'_> {
        CommitRequest {
            attempt: self.attempt(home),
            start: Timestamp(self.start),
            is_blind: false,
            written: &self.written,
            reads: &self.reads,
            deleted: &self.deleted,
            extras: CommitExtras {
                locked: self.locked.as_ref(),
                earlier: &self.earlier,
                first_start: self.first_start,
            },
        }
    }

    fn checking(mut self, since: u64, letters: &str) -> Self {
        self.earlier.push(EarlierCheck {
            since: Timestamp(since),
            keys: keys(letters),
            ranges: Vec::new(),
        });
        self
    }

    /// It has read `read` in the key `n`, which must stay from 0 to 100.
    fn adding(mut self, read: i64, operand: i64) -> Self {
        let addition = Addition {
            key: "n".into(),
            prefix: 0,
            suffix: 0,
            encoding: NumberEncoding::Text,
            operation: AtomicOperation::Add,
            operand,
            low: 0,
            high: 100,
        };
        self.written.push("n".into());
        self.additions = Additions {
            writes: vec![(addition, (read + operand).to_string().into())],
            reads: Some(Vec::new()),
        };
        self
    }
}

impl Range {
    fn with(limits: AdjudicationLimits) -> Self {
        let opening = Opening {
            range: RangeId(1),
            stream: HERE,
            epoch: Epoch(1),
            floor: Timestamp(50),
            lease_end: Timestamp::MAX,
            opened: Lsn(1),
            outcome_low: Timestamp::ZERO,
        };
        let owner = Adjudication::open(opening, limits).with_streams([THERE]);
        Self { owner, now: 100 }
    }

    fn new() -> Self {
        Self::with(AdjudicationLimits::default())
    }

    fn at(&self) -> Interval {
        let (earliest, latest) = (Timestamp(self.now), Timestamp(self.now));
        Interval { earliest, latest }
    }

    fn begin(&mut self, letters: &str) -> Txn {
        self.now += 10;
        Txn {
            id: self.now,
            start: self.now,
            written: keys(letters),
            ..Txn::default()
        }
    }

    /// The value of its addition, if that was repeated.
    fn commit(&mut self, txn: &Txn) -> Result<Option<Bytes>, Refusal> {
        self.now += 10;
        match self
            .owner
            .decide_with_additions(&txn.request(HERE), &txn.additions, self.at(), Duration::ZERO)
        {
            (Decision::Refused(refusal), _) => Err(refusal),
            (_, mut repeated) => Ok(repeated.pop().and_then(|write| write.value)),
        }
    }

    /// The key of the conflict that refuses it, and whether that is final.
    fn conflict(&mut self, txn: &Txn) -> (Key, bool) {
        match self.commit(txn) {
            Err(Refusal::Conflict { key, is_final, .. }) => (key, is_final),
            other => panic!("{other:?}"),
        }
    }

    fn write(&mut self, letters: &str) -> Timestamp {
        let txn = self.begin(letters);
        assert_eq!(self.commit(&txn), Ok(None));
        Timestamp(self.now)
    }

    fn add(&mut self, read: i64, operand: i64) {
        let txn = self.begin("").adding(read, operand);
        assert_eq!(self.commit(&txn), Ok(None));
    }

    fn vote(&mut self, txn: &Txn) -> Vote {
        self.owner.prepare(&txn.request(THERE), self.at(), &TERMS)
    }

    fn vote_adding(&mut self, txn: &Txn) -> Vote {
        let (request, now) = (txn.request(THERE), self.at());
        self.owner
            .prepare_with_additions(&request, Some(&txn.additions), now, &TERMS)
    }

    /// The other range votes yes, with or without a repeated addition to its key `x`.
    fn receive_yes(&mut self, txn: &Txn, value: Option<&'static str>, stale_read: Option<Refusal>) {
        let write = |value: &'static str| Write {
            key: "x".into(),
            value: Some(value.into()),
        };
        let repeated = Vec::from_iter(value.map(write));
        let vote = Vote::Yes {
            lower: Timestamp(self.now + 1),
            promise: Timestamp::MAX,
            added: Some(Box::new(VotedAdditions { repeated, stale_read })),
        };
        self.owner.on_vote(&txn.attempt(HERE), THERE, vote, self.at());
    }

    fn decide_with_votes(&mut self, txn: &Txn) -> HomeStep {
        let request = HomeRequest {
            prepare: txn.request(HERE),
            participants: &[THERE],
        };
        self.owner
            .decide_with_votes(&request, &txn.additions, self.at(), &TERMS)
            .0
    }
}

#[test]
fn a_locked_attempt_never_commits_and_a_conflict_comes_first() {
    let mut range = Range::new();
    let (mut txn, mut loser) = (range.begin("a"), range.begin("ab"));
    (txn.locked, loser.locked) = (Some("a".into()), Some("a".into()));
    let locked = Refusal::Locked { key: "a".into() };
    assert_eq!(range.vote(&txn), Vote::No(locked.clone()));
    assert_eq!(range.commit(&txn), Err(locked));
    txn.locked = None;
    assert_eq!(range.commit(&txn), Err(Refusal::GaveUp), "a late copy");
    range.write("b");
    assert_eq!(range.conflict(&loser), ("b".into(), true));
}

#[test]
fn named_keys_are_checked_from_their_earlier_snapshots() {
    let mut range = Range::new();
    let first = range.now;
    let second = range.write("a").0;
    let txn = range.begin("ab").checking(first, "a");
    assert_eq!(range.conflict(&txn), ("a".into(), true));
    assert!(matches!(range.vote(&txn), Vote::No(Refusal::Conflict { .. })));
    let mut txn = range.begin("b").checking(first, "");
    txn.earlier[0].ranges.push(KeyRange::all());
    assert_eq!(range.conflict(&txn), ("a".into(), true));
    let txn = range.begin("b").checking(49, "b");
    assert!(matches!(range.commit(&txn), Err(Refusal::SnapshotTooOld { .. })));
    let txn = range.begin("ab").checking(first, "b").checking(second, "a");
    assert_eq!(range.commit(&txn), Ok(None));
}

#[test]
fn earlier_checks_find_deleted_ranges_and_open_votes() {
    let mut range = Range::new();
    let first = range.now;
    let (mut deleter, voter) = (range.begin(""), range.begin("v"));
    deleter.deleted.push(KeyRange::prefix("d".into()));
    assert_eq!(range.commit(&deleter), Ok(None));
    assert!(matches!(range.vote(&voter), Vote::Yes { .. }));
    range.now += 100;
    for (letter, is_final) in [("d", true), ("v", false)] {
        let txn = range.begin(letter).checking(first, letter);
        assert_eq!(range.conflict(&txn), (letter.into(), is_final));
    }
}

#[test]
fn a_new_snapshot_does_not_outlive_the_bar_of_its_transaction() {
    let mut range = Range::new();
    let mut txn = range.begin("a");
    let token = CommitToken {
        txn: txn.attempt(HERE).txn,
        start: Timestamp(txn.start),
        home: None,
    };
    range.owner.outcome(&token, range.at());
    range.now = token
        .start
        .saturating_add(limits::OUTCOME_RETENTION + Duration::from_secs(1))
        .0;
    let cutoff = Timestamp(range.now).saturating_sub(limits::OUTCOME_RETENTION);
    assert_eq!(range.owner.forget_outcomes_before(cutoff), 1);
    (txn.start, txn.first_start) = (range.now, Some(token.start));
    assert_eq!(range.commit(&txn), Err(Refusal::Forgotten));
}

#[test]
fn an_addition_is_repeated_on_the_newest_value_whatever_snapshot_it_has_read() {
    let mut range = Range::new();
    let (late, first) = (range.begin("a").adding(0, 2), range.now);
    range.add(0, 1);
    assert_eq!(range.commit(&late), Ok(Some("3".into())));
    let refreshed = range.begin("b").adding(0, 4).checking(first, "nb");
    assert_eq!(range.commit(&refreshed), Ok(Some("7".into())));
}

#[test]
fn an_addition_is_not_repeated_past_another_conflict() {
    let mut range = Range::new();
    let [writer, mut reader, mut checker, mut remote] =
        ["a", "", "", ""].map(|letters| range.begin(letters).adding(0, 1));
    reader.additions.reads = Some(keys("a"));
    checker.reads.push(KeyRange::point("n".into()));
    remote.additions.reads = None;
    range.write("a");
    range.add(0, 1);
    for (txn, key) in [(writer, "a"), (reader, "a"), (checker, "n"), (remote, "n")] {
        assert_eq!(range.conflict(&txn), (key.into(), true));
    }
}

#[test]
fn an_addition_is_not_repeated_after_another_kind_of_write() {
    for kind in ["write", "deletion", "vote"] {
        let mut range = Range::new();
        let late = range.begin("").adding(0, 1);
        range.add(0, 1);
        let mut other = range.begin("n");
        if kind == "deletion" {
            (other.written, other.deleted) = (Vec::new(), vec![KeyRange::all()]);
        }
        match kind {
            "vote" => assert!(matches!(range.vote(&other), Vote::Yes { .. })),
            _ => assert_eq!(range.commit(&other), Ok(None)),
        }
        assert_eq!(range.conflict(&late), ("n".into(), kind != "vote"));
    }
}

#[test]
fn a_late_copy_of_a_refused_addition_never_commits() {
    let mut range = Range::new();
    let late = range.begin("").adding(0, 60);
    range.add(0, 60);
    assert_eq!(range.conflict(&late), ("n".into(), true), "out of bounds");
    range.add(60, -60);
    assert_eq!(range.commit(&late), Err(Refusal::GaveUp));
}

#[test]
fn a_counter_is_the_sum_of_its_committed_additions() {
    for_each_seed(50, |seed| {
        let (mut rng, mut range) = (Rng::new(seed), Range::new());
        let (mut counter, mut open, mut refused) = (50, Vec::new(), Vec::<Txn>::new());
        for _ in 0..300 {
            let operand = rng.below(61) as i64 - 30;
            if rng.one_in(2) && (0..=100).contains(&(counter + operand)) {
                let mut txn = range.begin("").adding(counter, operand);
                if rng.one_in(8) {
                    txn.additions = Additions::default();
                }
                open.push((txn, counter, operand));
            } else if !open.is_empty() {
                let (txn, read, operand) = open.swap_remove(rng.below(open.len()));
                let Ok(repeated) = range.commit(&txn) else {
                    refused.push(txn);
                    continue;
                };
                counter += operand;
                assert_eq!(
                    repeated.unwrap_or((read + operand).to_string().into()),
                    counter.to_string()
                );
                assert!((0..=100).contains(&counter));
                assert!(refused.iter().all(|copy| range.commit(copy).is_err()), "I9");
            }
        }
    });
}

#[test]
fn no_write_is_newer_than_what_a_grant_names() {
    for_each_seed(50, |seed| {
        let mut rng = Rng::new(seed);
        let is_forgetful = seed % 2 == 0;
        let mut range = Range::with(AdjudicationLimits {
            recent_writes_bytes: if is_forgetful { 2_000 } else { 1 << 20 },
            ..AdjudicationLimits::default()
        });
        let all = keys("abcdefghijklmnopqrst");
        let mut written = [Timestamp(50); 20];
        for _ in 0..100 {
            let (first, mut txn) = (rng.below(18), range.begin(""));
            let count = if rng.one_in(10) { 2 } else { 1 };
            match count {
                1 => txn.written.push(all[first].clone()),
                _ => txn
                    .deleted
                    .push(KeyRange::new(all[first].clone(), all[first + 2].clone())),
            }
            assert_eq!(range.commit(&txn), Ok(None));
            written[first..first + count].fill(Timestamp(range.now));
            let (key, from) = (rng.below(20), rng.below(15));
            let watched = [KeyRange::new(all[from].clone(), all[from + 4].clone())];
            let named = range.owner.recent().newest([&all[key]], &watched).at;
            let exact = written[from..from + 4]
                .iter()
                .fold(written[key], |a, b| a.max(*b));
            assert!(named == exact || (is_forgetful && named > exact));
        }
    });
}

#[test]
fn a_grant_knows_the_open_votes_on_its_keys() {
    let mut range = Range::new();
    let mut txn = range.begin("a");
    txn.deleted.push(KeyRange::prefix("d".into()));
    assert!(matches!(range.vote(&txn), Vote::Yes { .. }));
    let open = |range: &Range, letters: &str, watched: &[KeyRange]| {
        range.owner.recent().newest(&keys(letters), watched).open.len()
    };
    assert_eq!(
        [
            open(&range, "a", &[]),
            open(&range, "d", &[]),
            open(&range, "b", &[])
        ],
        [1, 1, 0]
    );
    assert_eq!(open(&range, "", &[KeyRange::prefix("a".into())]), 1);
    range.owner.end_prepare(&txn.attempt(THERE), AttemptEnd::Aborted);
    assert_eq!(open(&range, "ad", &[KeyRange::all()]), 0);
}

#[test]
fn a_vote_that_was_handed_over_has_no_values_and_does_not_count() {
    let mut range = Range::new();
    let txn = range.begin("").adding(0, 1);
    range.add(0, 5);
    let Vote::Yes {
        added: Some(added), ..
    } = range.vote_adding(&txn)
    else {
        panic!("no values");
    };
    assert_eq!(added.repeated[0].value, Some("6".into()));
    range.owner.release();
    let handed = range.owner.hand_over(usize::MAX);
    let opening = Opening {
        range: RangeId(1),
        stream: HERE,
        epoch: Epoch(2),
        floor: handed.floor,
        lease_end: Timestamp::MAX,
        opened: handed.released.lsn.next(),
        outcome_low: Timestamp::ZERO,
    };
    range.owner =
        Adjudication::take_over(opening, handed.released, AdjudicationLimits::default(), &handed).unwrap();
    let vote = range.vote_adding(&txn);
    assert!(matches!(vote, Vote::Yes { added: None, .. }), "{vote:?}");

    let (mut home, now) = (Range::new().owner, range.at());
    let request = HomeRequest {
        prepare: txn.request(HERE),
        participants: &[THERE],
    };
    home.on_vote(&txn.attempt(HERE), THERE, vote, now);
    let (step, _) = home.decide_with_votes(&request, &Additions::default(), now, &TERMS);
    assert_eq!(step, HomeStep::GaveUp(Refusal::GaveUp));
}

#[test]
fn overlapping_guards_do_not_starve_a_writer() {
    let mut range = Range::new();
    let guard = |range: &mut Range| {
        let mut reader = range.begin("");
        reader.additions.reads = Some(keys("a"));
        let Vote::Yes {
            added: Some(added), ..
        } = range.vote_adding(&reader)
        else {
            panic!("no yes");
        };
        added.stale_read.is_none().then(|| reader.attempt(THERE))
    };
    let first = guard(&mut range).unwrap();
    let writer = range.begin("a");
    assert_eq!(range.conflict(&writer), ("a".into(), false));
    assert_eq!(guard(&mut range), None);
    range.owner.end_prepare(&first, AttemptEnd::Aborted);
    range.now -= 10;
    assert_eq!(range.commit(&writer), Ok(None));
    assert!(guard(&mut range).is_some(), "the writer has passed");
}

#[test]
fn a_participant_remembers_values_only_from_the_record_of_their_own_attempt() {
    for is_own in [true, false] {
        let mut range = Range::new();
        let [next, voter] = [1, 99].map(|operand| range.begin("").adding(0, operand));
        let Vote::Yes { lower: commit, .. } = range.vote_adding(&voter) else {
            panic!("no yes");
        };
        let end = match (is_own, Lsn(9)) {
            (true, lsn) => AttemptEnd::Decided { commit, lsn },
            (false, lsn) => AttemptEnd::Committed { commit, lsn },
        };
        assert!(range.owner.end_prepare(&voter.attempt(THERE), end));
        match is_own {
            true => assert_eq!(range.commit(&next), Ok(Some("100".into()))),
            false => assert_eq!(range.conflict(&next), ("n".into(), true)),
        }
    }
}

#[test]
fn other_reads_that_cannot_be_checked_leave_the_conflict_of_the_addition() {
    let mut range = Range::new();
    let conflict = |step| match step {
        HomeStep::GaveUp(Refusal::Conflict {
            key, is_final: true, ..
        }) => key,
        other => panic!("{other:?}"),
    };
    let (mut reads_here, adds_here) = (range.begin(""), range.begin("").adding(0, 1));
    reads_here.additions.reads = Some(keys("a"));
    reads_here.first_start = Some(Timestamp(49));
    range.receive_yes(&reads_here, Some("2"), None);
    assert_eq!(conflict(range.decide_with_votes(&reads_here)), Key::from("x"));
    range.add(0, 1);
    let window_low = Timestamp(range.now);
    range.receive_yes(&adds_here, None, Some(Refusal::SnapshotTooOld { window_low }));
    assert_eq!(conflict(range.decide_with_votes(&adds_here)), Key::from("n"));
}

#[test]
fn the_oldest_early_votes_are_dropped_when_their_values_fill_the_memory() {
    let mut range = Range::with(AdjudicationLimits {
        open_bytes: 15,
        ..AdjudicationLimits::default()
    });
    let [older, newer] = [1, 2].map(|operand| range.begin("").adding(0, operand));
    for txn in [&older, &newer, &newer] {
        range.receive_yes(txn, Some("123456789"), None);
    }
    assert_eq!(range.decide_with_votes(&older), HomeStep::Waiting);
    assert!(matches!(range.decide_with_votes(&newer), HomeStep::Commit { .. }));
}
