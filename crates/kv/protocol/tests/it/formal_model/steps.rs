//! The steps of the protocol: when each can happen, and what it does. The code that ships makes the
//! decisions. This file carries requests, answers and records, and opens and seals the streams.

use std::time::Duration;

use meridian_protocol::adjudication::{
    Additions, Adjudication, AdjudicationLimits, AttemptAnswer, AttemptEnd, CommitExtras, CommitRequest,
    Decision, EarlierCheck, HandedOver, HomeRequest, HomeStep, Opening, PrepareTerms, Refusal, Vote,
    VotedAdditions,
};
use meridian_protocol::closing::{Closure, FeedGate};
use meridian_protocol::lease::{Lease, LeasePolicy};
use meridian_protocol::outcomes::Commits;
use meridian_protocol::takeover::RecoveredLog;
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{
    Addition, AtomicOperation, Epoch, Interval, Lsn, NumberEncoding, RangeMap, Timestamp, Write,
};

use super::keys::{Item, divided_map};
use super::scenarios::{Refresh, Role, Scenario};
use super::state::{
    AttemptId, Closed, Committed, Hashed, Owner, OwnerId, Raised, Range, Record, State, Txn, Yes, own_number,
};

const TICK: Duration = Duration::from_nanos(1);
const LEASE: Duration = Duration::from_nanos(2);

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Step {
    Tick,
    /// R1: a transaction reads its keys.
    Begin(usize),
    /// R25: it takes another snapshot, and leaves the time in between to the owners.
    Refresh(usize),
    /// R28: it takes another snapshot, if a storage node that has applied the streams up to these
    /// positions finds no change in between.
    Validate(usize, [Lsn; 2]),
    /// R36a: it takes another snapshot, and passes the versions up to it if its catalog allows.
    Retry(usize),
    /// R2: its request reaches the home.
    Request(AttemptId),
    /// R11, R12: its request reaches an owner of the other range, which votes.
    Prepare(AttemptId, OwnerId),
    /// A vote reaches the home, which decides.
    Count(Yes),
    /// The home stops waiting for the vote.
    GiveUp(AttemptId),
    /// A voter learns the outcome from an owner of the home's range.
    Resolve {
        attempt: AttemptId,
        voter: OwnerId,
        asked: OwnerId,
        /// R26: the home announces the commit of this very attempt. Otherwise the voter has asked.
        is_announced: bool,
    },
    /// The oldest record in flight reaches a majority of the journal nodes.
    Persist(Range),
    Renew(Range),
    /// R13.
    Close(OwnerId),
    /// R17, R18.
    TakeOver(Range),
    /// R19: the request of a new owner reaches an owner of the other range.
    RaiseFloor {
        asker: OwnerId,
        asked: OwnerId,
    },
    /// R19: the answer arrives.
    Raised(Raised),
    /// R42: a source of the division commits its last record, behind those in flight.
    Seal(Range),
    /// R42: the heirs open, both with or both without the recent writes of their sources.
    Divide {
        inherits: bool,
    },
}

impl Scenario {
    pub fn first_state(&self) -> State {
        let mut state = State {
            now: Timestamp(1),
            txns: vec![Txn::New; self.programs.len()],
            streams: Default::default(),
            votes: Default::default(),
            raises: Default::default(),
            closed_timestamps: Default::default(),
            aborted: Default::default(),
            renewals: 0,
            has_panicked: false,
        };
        Range::FIRST
            .into_iter()
            .for_each(|range| take_over(&mut state, range));
        state
    }

    /// The steps that can happen next, in any order.
    pub fn enabled(&self, state: &State, steps: &mut Vec<Step>) {
        if state.now.0 < self.until {
            steps.push(Step::Tick);
        }
        for txn in 0..self.programs.len() {
            self.steps_of_txn(state, txn, steps);
        }
        for vote in &state.votes {
            let is_waiting = state[vote.attempt.home].code.is_waiting(&vote.attempt.name());
            if is_waiting || self.has_additions(vote.attempt.txn) {
                steps.push(Step::Count(*vote));
            }
        }
        for answer in &state.raises {
            if answer.lsn <= state[answer.from].committed {
                steps.push(Step::Raised(*answer));
            }
        }
        for range in Range::ALL {
            if !state[range].owners.is_empty() {
                self.steps_of_range(state, range, steps);
            }
        }
        if self.divides && state[Range::C].owners.is_empty() {
            steps.extend(Range::FIRST.map(Step::Seal));
            steps.extend([false, true].map(|inherits| Step::Divide { inherits }));
        }
    }

    fn steps_of_txn(&self, state: &State, txn: usize, steps: &mut Vec<Step>) {
        let program = &self.programs[txn];
        match (state.txns[txn], program.refresh) {
            (Txn::New, _) if program.role == Role::Finalizes => {
                let detach = self.commit_of(state, Role::BeginsDetach);
                if detach.is_some_and(|detach| detach.at <= state.now) {
                    steps.push(Step::Begin(txn));
                }
            }
            (Txn::New, _) => steps.push(Step::Begin(txn)),
            (Txn::Reading { .. }, Some(Refresh::Storage)) => {
                let [a, b] = Range::FIRST.map(|range| state[range].log.len() as u64);
                let applied = (1..=a).flat_map(|a| (1..=b).map(move |b| [Lsn(a), Lsn(b)]));
                steps.extend(applied.map(|applied| Step::Validate(txn, applied)));
            }
            (Txn::Reading { first }, Some(Refresh::Catalogs)) if first < state.now => {
                steps.push(Step::Retry(txn));
            }
            (Txn::Reading { .. }, _) => steps.push(Step::Refresh(txn)),
            // It tries every owner that its home has had, in any order and as often as it likes.
            (Txn::Committing { .. }, _) => {
                // R22: it turns to an heir only if no source has committed it.
                let is_old = |it: &Committed| it.attempt.txn == txn && !it.attempt.home.0.is_heir();
                let may_move = self.divides && !state.commits().iter().any(is_old);
                let heir = may_move.then(|| program.written_range(Range::HEIRS));
                let homes = heir.into_iter().chain([self.home(txn)]);
                for home in homes.flat_map(|range| state.owners(range)) {
                    let attempt = self.attempt(txn, home);
                    steps.push(Step::Request(attempt));
                    if program.crosses_ranges(home.0) {
                        self.steps_across_ranges(state, attempt, steps);
                    }
                }
            }
        }
    }

    fn steps_across_ranges(&self, state: &State, attempt: AttemptId, steps: &mut Vec<Step>) {
        let (name, home) = (attempt.name(), attempt.home);
        if state[home].code.is_waiting(&name) {
            steps.push(Step::GiveUp(attempt));
        }
        for voter in state.owners(home.0.other()) {
            steps.push(Step::Prepare(attempt, voter));
            if state[voter].code.open_prepare(&name).is_none() || state[voter.0].end().is_some() {
                continue;
            }
            let resolve = |asked, is_announced| Step::Resolve {
                attempt,
                voter,
                asked,
                is_announced,
            };
            steps.extend(
                state
                    .owners(home.0)
                    .map(|asked| resolve(asked, self.mistakes_answers)),
            );
            if state.commits().iter().any(|commit| commit.attempt == attempt) {
                steps.push(resolve(home, true));
            }
        }
    }

    fn steps_of_range(&self, state: &State, range: Range, steps: &mut Vec<Step>) {
        if !state[range].in_flight.is_empty() {
            steps.push(Step::Persist(range));
        }
        let is_due = state[state.last_owner(range)].lease < state.now.saturating_add(LEASE);
        if is_due && state.renewals < self.renewals {
            steps.push(Step::Renew(range));
        }
        let takeovers = self.takeovers.iter().filter(|taken| **taken == range);
        if state[range].owners.len() <= takeovers.count() {
            steps.push(Step::TakeOver(range));
        }
        if self.closes.contains(&range) {
            for asker in state.owners(range) {
                steps.push(Step::Close(asker));
                if !state[asker]
                    .code
                    .wanted_raises(clock(state), self.lead())
                    .is_empty()
                {
                    let others = state.owners(range.other());
                    steps.extend(others.map(|asked| Step::RaiseFloor { asker, asked }));
                }
            }
        }
    }

    /// Takes the step. `None` if it has to wait.
    pub fn take(&self, state: &mut State, step: Step) -> Option<()> {
        let now = clock(state);
        match step {
            Step::Tick => state.now = state.now.saturating_add(TICK),
            Step::Begin(txn) => {
                state.txns[txn] = Txn::Reading { first: state.now };
                if self.programs[txn].refresh.is_none() {
                    fix_start(state, txn);
                }
            }
            Step::Refresh(txn) => fix_start(state, txn),
            Step::Validate(txn, applied) => self
                .is_unchanged(state, txn, applied)
                .then(|| fix_start(state, txn))?,
            Step::Retry(txn) => {
                // R15: the read of the catalog closes its range by a call.
                self.take(state, Step::Close(state.last_owner(Range::A)))?;
                self.is_compatible(state, txn).then(|| fix_start(state, txn))?;
            }
            Step::Request(attempt) => self.request(state, attempt),
            Step::Prepare(attempt, voter) => self.prepare(state, attempt, voter),
            Step::Count(yes) => self.count(state, yes),
            Step::GiveUp(attempt) => {
                _ = state[attempt.home]
                    .code
                    .change(|code| code.give_up_home(&attempt.name()))
            }
            Step::Resolve {
                attempt,
                voter,
                asked,
                is_announced,
            } => resolve(state, attempt, voter, asked, is_announced)?,
            Step::Persist(range) => persist(state, range),
            Step::Renew(range) => {
                let (owner, end) = (state.last_owner(range), state.now.saturating_add(LEASE));
                state.renewals += 1;
                extend_lease(state, owner, end);
            }
            Step::Close(owner) => {
                let Closure { x, after, .. } =
                    state[owner].code.change(|code| code.close(now, self.lead()))?;
                let lsn_in = |range: Range| after.iter().find(|(stream, _)| *stream == range.stream());
                let after = Range::ALL.map(|range| lsn_in(range).map_or(Lsn(0), |(_, lsn)| *lsn));
                note_closed_ts(
                    state,
                    Closed {
                        range: owner.0,
                        x,
                        after,
                    },
                );
            }
            Step::TakeOver(range) => take_over(state, range),
            Step::RaiseFloor { asker, asked } => {
                let (_, y) = state[asker].code.wanted_raises(now, self.lead()).pop()?;
                let answer = state[asked]
                    .code
                    .change(|code| code.answer_raise_floor(y, now, self.lead()))?;
                if let Some(end) = answer.lease {
                    extend_lease(state, asked, end);
                }
                let lsn = state[asked].code.last_lsn();
                state.raises.insert(Raised {
                    from: asked,
                    to: asker,
                    floor: answer.floor,
                    lsn,
                });
            }
            Step::Raised(answer @ Raised { from, to, floor, lsn }) => {
                state[to]
                    .code
                    .change(|code| code.on_raised(from.0.stream(), floor, lsn));
                // Another copy of it would change nothing.
                state.raises.remove(&answer);
            }
            Step::Seal(range) => seal(state, range)?,
            Step::Divide { inherits } => divide(state, inherits)?,
        }
        Some(())
    }

    /// The home decides a transaction in one range immediately. Otherwise it waits for the vote,
    /// or with additions, needs to have it already. Services let that request wait, which equals a
    /// later delivery.
    fn request(&self, state: &mut State, attempt: AttemptId) {
        let (now, home) = (clock(state), attempt.home);
        let (additions, participants) = (self.additions(attempt.txn, home.0), &[home.0.other().stream()]);
        let decided = self.deliver(state, attempt, home, |code, prepare| {
            if !self.programs[attempt.txn].crosses_ranges(home.0) {
                return match code.decide_with_additions(
                    &prepare,
                    &additions.unwrap_or_default(),
                    now,
                    self.lead(),
                ) {
                    (Decision::Commit { commit, .. }, repeated) => Some((commit, repeated)),
                    _ => None,
                };
            }
            let request = HomeRequest {
                prepare,
                participants,
            };
            let step = match additions {
                Some(additions) => code.decide_with_votes(&request, &additions, now, &self.terms()),
                None => (code.begin_home(&request, now, &self.terms()), Vec::new()),
            };
            match step {
                (HomeStep::Commit { commit, .. }, repeated) => Some((commit, repeated)),
                _ => None,
            }
        });
        if let Some((commit, repeated)) = decided {
            let repeated = Range::FIRST.map(|range| number_of(range, &repeated));
            append(state, home, Record::Commit(attempt, commit, repeated));
        }
    }

    /// A yes that has to wait for a record leaves when the request is delivered again.
    fn prepare(&self, state: &mut State, attempt: AttemptId, voter: OwnerId) {
        let (now, additions) = (clock(state), self.additions(attempt.txn, voter.0));
        let vote = self.deliver(state, attempt, voter, |code, request| {
            code.prepare_with_additions(&request, additions.as_ref(), now, &self.terms())
        });
        let basis = state[voter].code.basis_of_vote(&attempt.name());
        if let Vote::Yes {
            lower,
            promise,
            added,
        } = vote
            && basis.is_none_or(|lsn| lsn <= state[voter].committed)
        {
            let added = added.unwrap_or_default();
            state.votes.insert(Yes {
                attempt,
                lower,
                promise,
                repeated: number_of(voter.0, &added.repeated),
                has_stale_read: added.stale_read.is_some(),
            });
        }
    }

    fn count(&self, state: &mut State, yes: Yes) {
        let Yes {
            attempt,
            lower,
            promise,
            ..
        } = yes;
        let (now, from) = (clock(state), attempt.home.0.other());
        let write = |number: i64| Write {
            key: from.counter().key(),
            value: Some(number.to_string().into()),
        };
        let added = self.has_additions(attempt.txn).then(|| {
            Box::new(VotedAdditions {
                repeated: Vec::from_iter(yes.repeated.map(write)),
                stale_read: yes.has_stale_read.then_some(Refusal::GaveUp),
            })
        });
        let vote = Vote::Yes {
            lower,
            promise,
            added,
        };
        let step = state[attempt.home]
            .code
            .change(|code| code.on_vote(&attempt.name(), from.stream(), vote, now));
        if let HomeStep::Commit { commit, .. } = step {
            append(state, attempt.home, Record::Commit(attempt, commit, [None; 2]));
        }
    }

    fn has_additions(&self, txn: usize) -> bool {
        !self.programs[txn].adds.is_empty()
    }

    /// R26: the part of a transaction's additions in this range, if it has any at all.
    fn additions(&self, txn: usize, range: Range) -> Option<Additions> {
        let program = &self.programs[txn];
        let addition = Addition {
            key: range.counter().key(),
            prefix: 0,
            suffix: 0,
            encoding: NumberEncoding::Text,
            operation: AtomicOperation::Add,
            operand: 1,
            low: 0,
            high: i64::MAX,
        };
        let write = (addition, own_number(txn).to_string().into());
        self.has_additions(txn).then(|| Additions {
            writes: Vec::from_iter(program.adds.contains(&range.counter()).then_some(write)),
            reads: Some(Vec::from_iter(
                program
                    .reads
                    .contains(&range.counter())
                    .then(|| range.counter().key()),
            )),
        })
    }

    /// Hands an owner the part of a transaction that touches its range.
    fn deliver<R>(
        &self,
        state: &mut State,
        attempt: AttemptId,
        owner: OwnerId,
        decide: impl FnOnce(&mut Adjudication, CommitRequest<'_>) -> R,
    ) -> R {
        let (program, range) = (&self.programs[attempt.txn], owner.0);
        let (first, start) = snapshots(state, attempt.txn);
        let (written, reads) = program.part(range);
        let earlier = Vec::from_iter(
            matches!(program.refresh, Some(Refresh::Owners | Refresh::Catalogs)).then(|| EarlierCheck {
                since: first,
                keys: written.clone(),
                ranges: Vec::from_iter(reads.iter().filter(|keys| !program.passes(keys)).cloned()),
            }),
        );
        let request = CommitRequest {
            attempt: attempt.name(),
            start,
            is_blind: false,
            written: &written,
            reads: &reads,
            deleted: &[],
            extras: CommitExtras {
                locked: None,
                earlier: &earlier,
                first_start: earlier.first().map(|check| check.since),
            },
        };
        state[owner].code.change(|code| decide(code, request))
    }

    /// R5, R14, R28: whether a storage node can say that no key of the transaction has changed.
    fn is_unchanged(&self, state: &State, txn: usize, applied: [Lsn; 2]) -> bool {
        let Txn::Reading { first } = state.txns[txn] else {
            return false;
        };
        self.programs[txn].keys().all(|key| {
            let has_changed = state.commits().iter().any(|commit| {
                commit.is_within(&applied)
                    && self.writes(commit, key)
                    && first < commit.at
                    && commit.at <= state.now
            });
            is_readable(state, key, applied) && !has_changed
        })
    }

    /// R36a: whether the present catalog lets a user of the leaf pass its new versions. This
    /// repeats `keeps_rows` and `orphaning_uses` of the SQL engine.
    fn is_compatible(&self, state: &State, txn: usize) -> bool {
        let Txn::Reading { first } = state.txns[txn] else {
            return false;
        };
        let may_refer = self.programs[txn].writes.contains(&Item::Other);
        let may_pass = |change: &Committed| match self.role(change) {
            Role::BeginsDetach => !may_refer || is_broken(Rule::PendingDetach),
            // These give the leaf a new revision.
            Role::Attaches => false,
            Role::Finalizes => is_broken(Rule::CompleteDetach),
            Role::Plain | Role::Inserts | Role::Scans | Role::Refers => true,
        };
        let applied = Range::FIRST.map(|range| Lsn(state[range].log.len() as u64));
        let commits = state.commits();
        let mut changes = commits.iter().filter(|it| first < it.at && it.at <= state.now);
        is_readable(state, Item::Version, applied) && changes.all(may_pass)
    }

    fn lead(&self) -> Duration {
        TICK * self.lead
    }

    fn terms(&self) -> PrepareTerms {
        PrepareTerms {
            lead: self.lead(),
            to_home: Duration::ZERO,
            prepare_timeout: TICK,
        }
    }
}

/// R5, R14: whether a storage node that has applied these positions may read the key as of now.
fn is_readable(state: &State, key: Item, applied: [Lsn; 2]) -> bool {
    let by_stream = |lsns: &[Lsn]| Range::FIRST.map(|range| (range.stream(), lsns[range as usize]));
    let counts = |closed: &Closed| {
        let closed_ts = Closure {
            range: closed.range.id(),
            epoch: Epoch(1),
            x: closed.x,
            after: by_stream(&closed.after).to_vec(),
        };
        FeedGate::new(by_stream(&applied)).offer(closed_ts).is_some()
    };
    let mut closed_timestamps = state.closed_timestamps.iter();
    closed_timestamps.any(|closed| closed.range.has(key) && closed.x >= state.now && counts(closed))
        || is_broken(Rule::ClosureWait)
}

fn number_of(range: Range, repeated: &[Write]) -> Option<i64> {
    let value = repeated
        .iter()
        .find(|write| write.key == range.counter().key())?
        .value
        .as_ref()?;
    Some(NumberEncoding::Text.decode(value)?.0)
}

/// All clocks are exact. Messages take any time, so owners still see stale timestamps.
fn clock(state: &State) -> Interval {
    Interval {
        earliest: state.now,
        latest: state.now,
    }
}

fn fix_start(state: &mut State, txn: usize) {
    if let Txn::Reading { first } = state.txns[txn] {
        let start = state.now;
        state.txns[txn] = Txn::Committing { first, start };
    }
}

/// The first and the last snapshot of a transaction that asks to commit.
pub fn snapshots(state: &State, txn: usize) -> (Timestamp, Timestamp) {
    match state.txns[txn] {
        Txn::Committing { first, start } => (first, start),
        other => panic!("{other:?} has sent no request"),
    }
}

/// The journal refuses the records of a replaced owner.
fn append(state: &mut State, owner: OwnerId, record: Record) {
    if owner == state.last_owner(owner.0) {
        state[owner.0].in_flight.push(record);
    }
}

fn extend_lease(state: &mut State, owner: OwnerId, end: Timestamp) {
    if state[owner].lease < end {
        state[owner].lease = end;
        state[owner].code.change(Adjudication::take_lsn);
        append(state, owner, Record::Lease(end));
    }
}

fn persist(state: &mut State, range: Range) {
    let (owner, record) = (state.last_owner(range), state[range].in_flight.remove(0));
    state[range].log.push(record);
    state[owner].committed = Lsn(state[range].log.len() as u64);
    if let Record::Lease(end) = record {
        state[owner].code.change(|code| code.on_lease_durable(end));
    }
}

fn resolve(
    state: &mut State,
    attempt: AttemptId,
    voter: OwnerId,
    asked: OwnerId,
    is_announced: bool,
) -> Option<()> {
    let (name, (_, start), now) = (attempt.name(), snapshots(state, attempt.txn), clock(state));
    let end = match state[asked]
        .code
        .change(|code| code.attempt_outcome(&name, start, now))
    {
        AttemptAnswer::Committed { commit, lsn } if lsn <= state[asked].committed => match is_announced {
            true => AttemptEnd::Decided { commit, lsn },
            false => AttemptEnd::Committed { commit, lsn },
        },
        AttemptAnswer::Aborted => AttemptEnd::Aborted,
        _ => return None,
    };
    if end == AttemptEnd::Aborted {
        state.aborted.insert(attempt);
    }
    state[voter].code.change(|code| code.end_prepare(&name, end));
    Some(())
}

/// Keeps only the closed timestamps that no other one implies.
fn note_closed_ts(state: &mut State, new: Closed) {
    let implies = |a: &Closed, b: &Closed| {
        a.range == b.range && a.x >= b.x && a.after.iter().zip(&b.after).all(|(a, b)| a <= b)
    };
    if !state.closed_timestamps.iter().any(|old| implies(old, &new)) {
        state.closed_timestamps.retain(|old| !implies(&new, old));
        state.closed_timestamps.insert(new);
    }
}

/// The owner gives up the attempts that wait for votes first, but may keep open votes of its own.
fn seal(state: &mut State, range: Range) -> Option<()> {
    let (owner, stream) = (state.last_owner(range), &state[range]);
    if stream.end().is_some() || !stream.in_flight.is_empty() || state[owner].code.waiting_homes() > 0 {
        return None;
    }
    let (floor, _) = state[owner].code.change(Adjudication::release);
    append(state, owner, Record::Sealed(owner, floor));
    persist(state, range);
    Some(())
}

/// `None` until both sources have ended.
fn last_map(state: &State) -> Option<RangeMap> {
    Some(divided_map([state[Range::A].end()?.1, state[Range::B].end()?.1]))
}

fn divide(state: &mut State, inherits: bool) -> Option<()> {
    let sources = [state[Range::A].end()?, state[Range::B].end()?];
    for heir in Range::HEIRS {
        take_over(state, heir);
        if inherits {
            let mut inherited = HandedOver::default();
            for (source, end) in &sources {
                let sealed = state[*source].code.hand_over(usize::MAX);
                inherited.add_source(&sealed, end.last, source.0.known_keys().own, &heir.known_keys());
            }
            state[OwnerId(heir, 1)]
                .code
                .change(|code| code.inherit(&inherited));
        }
    }
    Some(())
}

/// A new owner fences the stream, reads its log, and commits `Opened`.
fn take_over(state: &mut State, range: Range) {
    let (now, limits) = (
        clock(state),
        AdjudicationLimits {
            max_clock_error: Duration::ZERO,
            ..AdjudicationLimits::default()
        },
    );
    let reshaping = last_map(state).map(|map| map.reshaping).unwrap_or_default();
    let stream = &mut state[range];
    let (mut recovered, mut commits) = (RecoveredLog::default(), Commits::new(limits.outcomes));
    for (lsn, record) in (1..).map(Lsn).zip(&stream.log) {
        match *record {
            Record::Lease(end) => recovered.on_lease(lsn, end),
            Record::Sealed(_, floor) => recovered.on_released(lsn, floor),
            Record::Commit(attempt, commit, _) => {
                recovered.on_commit(lsn, commit);
                commits.push(attempt.name().txn, commit, lsn);
            }
        }
    }
    let policy = LeasePolicy {
        length: LEASE,
        idle_after: Duration::MAX,
    };
    let origin = reshaping.origins.get(&range.stream());
    let origin = origin.filter(|_| !is_broken(Rule::OriginFloor));
    let floor = recovered
        .floor()
        .max(origin.map_or(Timestamp::ZERO, |origin| origin.floor));
    let opening = Opening {
        range: range.id(),
        stream: range.stream(),
        epoch: Epoch(stream.owners.len() as u64 + 1),
        floor,
        lease_end: Lease::opening_end(policy, floor, now),
        opened: recovered.last.next(),
        outcome_low: Timestamp::ZERO,
    };
    let mut code = Adjudication::open(opening, limits).with_streams([range.other().stream()]);
    if !is_broken(Rule::OutcomesRecovered) {
        code.recover_commits(commits);
    }
    for (ended, retired) in &reshaping.retired {
        if *ended != range.stream() && !is_broken(Rule::SourceDependency) {
            code.note_dependency(*ended, retired.last);
        }
    }
    if stream.end().is_some() && !is_broken(Rule::SealedStream) {
        code.seal_stream();
    }
    stream.in_flight.clear();
    stream.log.push(Record::Lease(opening.lease_end));
    stream.owners.push(Owner {
        code: Hashed::new(code),
        committed: opening.opened,
        lease: opening.lease_end,
    });
}
