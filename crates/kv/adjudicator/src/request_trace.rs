//! How long each step of a traced commit request takes in this process. Other requests carry no
//! trace.

use meridian_rpc::internal::{HomeTrace, VoteTrace, VoterTrace};
use meridian_types::{NodeName, StreamId, micros};
use tokio::time::Instant;

/// Votes that a trace lists at most, so that answers stay small. Few transactions touch more
/// ranges.
const MAX_VOTES: usize = 64;

/// The steps of one request so far.
#[derive(Debug)]
pub(crate) struct RequestTrace {
    received_at: Instant,
    dequeued_at: Instant,
    all_voted_at: Option<Instant>,
    appended_at: Option<Instant>,
    votes: Vec<VoteTrace>,
}

impl RequestTrace {
    /// The request is received now.
    pub(crate) fn new() -> Self {
        let now = Instant::now();
        Self {
            received_at: now,
            dequeued_at: now,
            all_voted_at: None,
            appended_at: None,
            votes: Vec::new(),
        }
    }

    /// The request leaves the queue now.
    pub(crate) fn on_dequeued(&mut self) {
        self.dequeued_at = Instant::now();
    }

    /// The vote of another range arrives. `took_us`: how long its owner took. Only the first vote
    /// of a range counts.
    pub(crate) fn on_vote(&mut self, stream: StreamId, node: &NodeName, took_us: u64) {
        let is_known = self.votes.iter().any(|vote| vote.stream == stream.0);
        if is_known || self.votes.len() >= MAX_VOTES {
            return;
        }
        self.votes.push(VoteTrace {
            stream: stream.0,
            node: node.0.clone(),
            after_us: micros(self.dequeued_at.elapsed()),
            took_us,
        });
    }

    /// The last vote arrives.
    pub(crate) fn on_all_voted(&mut self) {
        self.all_voted_at = Some(Instant::now());
    }

    /// The attempt is decided, and its record is appended.
    pub(crate) fn on_appended(&mut self) {
        self.appended_at = Some(Instant::now());
    }

    /// The trace of a participant, which votes now.
    pub(crate) fn voter(&self, region: &str) -> VoterTrace {
        VoterTrace {
            took_us: micros(self.received_at.elapsed()),
            region: region.to_owned(),
        }
    }

    /// The trace of the home, whose record is committed now. `journals`: the journal nodes that
    /// have the record.
    pub(crate) fn home(self, node: &NodeName, region: &str, journals: Vec<String>) -> HomeTrace {
        let voted = self.all_voted_at.unwrap_or(self.dequeued_at);
        // Not set if an earlier request has appended the record.
        let appended = self.appended_at.unwrap_or(voted);
        let between = |from: Instant, to: Instant| micros(to.saturating_duration_since(from));
        HomeTrace {
            queue_us: between(self.received_at, self.dequeued_at),
            votes_us: between(self.dequeued_at, voted),
            decide_us: between(voted, appended),
            journal_us: micros(appended.elapsed()),
            journals,
            votes: self.votes,
            node: node.0.clone(),
            region: region.to_owned(),
        }
    }
}
