//! The attempts that this owner has voted yes on and whose outcome it does not know yet.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use meridian_types::{Attempt, Epoch, NodeName, StreamId, Timestamp};
use tokio::time::Instant;

use super::deadlines::Deadlines;
use super::round_trip::RoundTrip;

/// Questions to homes that may be in flight concurrently.
const MAX_QUESTIONS: usize = 64;
/// The time between two questions about an outcome for which a seal waits.
const DRAIN_INTERVAL: Duration = Duration::from_millis(20);

/// A yes whose outcome is not known yet.
struct OpenVote {
    start: Timestamp,
    voted_at: Instant,
    ask_at: Instant,
    /// The home is being asked for the outcome.
    is_asking: bool,
    /// The home has decided, and this owner waits for its record to be committed.
    is_checking: bool,
    /// The owner of the home, if the attempt may wait in other ranges and the vote was not
    /// withdrawn.
    withdraw_at: Option<NodeName>,
}

/// A question to the home of an attempt, to be sent now.
pub(in crate::stream) struct OutcomeQuestion {
    pub(in crate::stream) attempt: Attempt,
    pub(in crate::stream) start: Timestamp,
}

/// The votes of one owner that wait for outcomes.
#[derive(Default)]
pub(in crate::stream) struct OpenVotes {
    by_attempt: BTreeMap<Attempt, OpenVote>,
    /// How long to wait for a home before asking it.
    outcome_timeout: Duration,
    questions: Deadlines,
    /// How many questions are under way.
    asking: usize,
    /// How long an outcome takes, by home.
    round_trips: BTreeMap<StreamId, RoundTrip>,
    /// While a seal waits for the outcomes: from the next questions to the end of its patience.
    drain: Option<Range<Instant>>,
}

impl OpenVotes {
    pub(in crate::stream) fn new(outcome_timeout: Duration) -> Self {
        Self {
            outcome_timeout,
            ..Self::default()
        }
    }

    /// How long to wait for a home before asking it.
    pub(in crate::stream) fn outcome_timeout(&self) -> Duration {
        self.outcome_timeout
    }

    /// How long an outcome takes to come back from this home; zero while that is not known.
    pub(in crate::stream) fn outcome_delay(&self, home: StreamId) -> Duration {
        let known = self.round_trips.get(&home);
        known.map(RoundTrip::estimate).unwrap_or_default()
    }

    /// The owner of another stream has answered a call of another kind, after so long.
    pub(in crate::stream) fn on_call_answered(&mut self, home: StreamId, took: Duration) {
        if took <= self.outcome_timeout {
            self.round_trips.entry(home).or_default().on_call(took);
        }
    }

    /// This owner votes yes. A repeated yes is the same vote.
    pub(in crate::stream) fn add(
        &mut self,
        attempt: Attempt,
        start: Timestamp,
        withdraw_at: Option<NodeName>,
    ) {
        let now = Instant::now();
        let ask_at = now + self.outcome_timeout;
        self.by_attempt.entry(attempt).or_insert_with(|| {
            self.questions.add(ask_at, attempt);
            OpenVote {
                withdraw_at,
                ..OpenVote::new(start, now, ask_at)
            }
        });
    }

    /// The node to which the withdrawal of this vote has to go. `None` if it would change nothing.
    pub(in crate::stream) fn withdraw(&mut self, attempt: &Attempt) -> Option<NodeName> {
        let vote = self.by_attempt.get_mut(attempt)?;
        vote.withdraw_at.take().filter(|_| !vote.is_checking)
    }

    /// A vote that the previous owner has handed over. The home may have sent the outcome to that
    /// one, so it is asked immediately.
    pub(in crate::stream) fn resume(&mut self, attempt: Attempt, start: Timestamp, now: Instant) {
        self.questions.add(now, attempt);
        self.by_attempt.insert(attempt, OpenVote::new(start, now, now));
    }

    /// The home has decided. Returns whether to wait for its record: there was a vote, and this is
    /// the first message.
    pub(in crate::stream) fn begin_check(&mut self, attempt: &Attempt) -> bool {
        let vote = self.by_attempt.get_mut(attempt);
        vote.is_some_and(|vote| !std::mem::replace(&mut vote.is_checking, true))
    }

    /// The record was not known to be committed in time. Returns the question to the home.
    pub(in crate::stream) fn on_record_missing(&mut self, attempt: Attempt) -> Option<OutcomeQuestion> {
        self.by_attempt.get_mut(&attempt)?.is_checking = false;
        self.begin_question(attempt)
    }

    /// A request has arrived. Returns the question about another attempt of its transaction that
    /// names another owner: that one may have handed over, and then announces no outcome.
    pub(in crate::stream) fn on_request(&mut self, attempt: &Attempt) -> Option<OutcomeQuestion> {
        let lowest = Attempt {
            txn: attempt.txn,
            number: 0,
            home: StreamId(0),
            home_epoch: Epoch(0),
        };
        let open = self.by_attempt.range(lowest..).map(|(open, _)| *open);
        let other = open
            .take_while(|open| open.txn == attempt.txn)
            .find(|open| (open.home, open.home_epoch) != (attempt.home, attempt.home_epoch))?;
        self.begin_question(other)
    }

    /// The next question about an outcome that is overdue.
    pub(in crate::stream) fn next_question(&mut self, at: Instant) -> Option<OutcomeQuestion> {
        while let Some(attempt) = self.questions.pop(at) {
            let again = at + self.outcome_timeout;
            if let Some(vote) = self.by_attempt.get_mut(&attempt) {
                vote.ask_at = again;
                self.questions.add(again, attempt);
                if let Some(question) = self.begin_question(attempt) {
                    return Some(question);
                }
            }
        }
        None
    }

    /// `None` if the home is being asked already, or if too many questions are under way: then it
    /// is asked later.
    fn begin_question(&mut self, attempt: Attempt) -> Option<OutcomeQuestion> {
        let vote = self.by_attempt.get_mut(&attempt)?;
        if vote.is_asking || self.asking >= MAX_QUESTIONS {
            return None;
        }
        vote.is_asking = true;
        self.asking += 1;
        let start = vote.start;
        Some(OutcomeQuestion { attempt, start })
    }

    /// Begins to wait for all outcomes, for at most `limit`.
    pub(in crate::stream) fn begin_drain(&mut self, at: Instant, limit: Duration) {
        self.drain = Some(at..at + limit.min(2 * self.outcome_timeout));
    }

    /// When to call [`Self::drain`]. `None` if the wait is over.
    pub(in crate::stream) fn drain_due(&self) -> Option<Instant> {
        let left = self.drain.as_ref()?;
        (!left.is_empty() && !self.by_attempt.is_empty()).then_some(left.start)
    }

    /// The questions that are due while all outcomes are awaited.
    pub(in crate::stream) fn drain(&mut self, at: Instant) -> Vec<OutcomeQuestion> {
        let Some(left) = self.drain.as_mut().filter(|left| left.start <= at) else {
            return Vec::new();
        };
        left.start = at + DRAIN_INTERVAL;
        let open = Vec::from_iter(self.by_attempt.keys().copied());
        open.into_iter()
            .filter_map(|attempt| self.begin_question(attempt))
            .collect()
    }

    /// A question ended, with an answer or without.
    pub(in crate::stream) fn end_question(&mut self, attempt: &Attempt) {
        self.asking = self.asking.saturating_sub(1);
        if let Some(vote) = self.by_attempt.get_mut(attempt) {
            vote.is_asking = false;
        }
    }

    /// When the next question is due.
    pub(in crate::stream) fn next_question_at(&self) -> Option<Instant> {
        self.questions.next()
    }

    /// The outcome of the attempt was applied.
    pub(in crate::stream) fn remove(&mut self, attempt: &Attempt, is_committed: bool) {
        let Some(vote) = self.by_attempt.remove(attempt) else {
            return;
        };
        self.questions.remove(vote.ask_at, *attempt);
        if is_committed {
            // An outcome that had to be asked for says nothing about the round trip.
            let took = vote.voted_at.elapsed().min(self.outcome_timeout);
            self.round_trips.entry(attempt.home).or_default().on_outcome(took);
        }
    }
}

impl OpenVote {
    fn new(start: Timestamp, voted_at: Instant, ask_at: Instant) -> Self {
        Self {
            start,
            voted_at,
            ask_at,
            is_asking: false,
            is_checking: false,
            withdraw_at: None,
        }
    }
}
