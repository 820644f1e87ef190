//! Requests about locks, and their answers.

use std::time::Duration;

use meridian_protocol::locks::LockerRequest;
use meridian_rpc::internal::{Refused, decision};
use meridian_rpc::v1::lock_response::Status;
use meridian_rpc::v1::{ListLocksResponse, LockResponse};
use meridian_types::{Grant, KeyRange, LockEntry, millis};
use tokio::time::Instant;

use super::ReplyTo;

/// A request about the locks of a range.
pub(crate) struct LockWork {
    pub(crate) question: LockQuestion,
    pub(crate) reply: ReplyTo,
}

/// What a [`LockWork`] asks for.
pub(crate) enum LockQuestion {
    Apply(LockCall),
    List { only_waiting: bool },
}

/// A request that takes, renews or releases locks.
pub(crate) struct LockCall {
    pub(crate) request: LockerRequest,
    /// Further keys whose writes count for the grant.
    pub(crate) watched: Vec<KeyRange>,
    /// About how much memory it takes.
    pub(crate) bytes: usize,
    /// It is answered then, even if it still waits.
    pub(crate) deadline: Instant,
}

/// The answer DONE. `is_doubtful`: the table may have had no room to record the locks.
pub(crate) fn done_response(grant: &Grant, is_doubtful: bool) -> LockResponse {
    let taken = grant
        .taken
        .iter()
        .filter_map(|position| u32::try_from(*position).ok());
    LockResponse {
        status: Status::Done.into(),
        taken: taken.collect(),
        pause_ms: is_doubtful.into(),
        newest: grant.newest.0,
        newest_skipped: grant.newest_skipped.0,
        ..LockResponse::default()
    }
}

impl ReplyTo {
    pub(crate) fn done(self, mut response: LockResponse) {
        response.delays = self.delays();
        self.send_about_locks("done", decision::Result::Locked(response));
    }

    /// The sender should ask again after this pause.
    pub(crate) fn waiting(self, pause: Duration) {
        let response = LockResponse {
            status: Status::Waiting.into(),
            pause_ms: millis(pause),
            delays: self.delays(),
            ..LockResponse::default()
        };
        self.send_about_locks("waiting", decision::Result::Locked(response));
    }

    pub(crate) fn deadlock(self, cycle: Vec<u64>) {
        let response = LockResponse {
            status: Status::Deadlock.into(),
            cycle,
            delays: self.delays(),
            ..LockResponse::default()
        };
        self.send_about_locks("deadlock", decision::Result::Locked(response));
    }

    pub(crate) fn listed(self, entries: Vec<LockEntry>) {
        let entries = entries.into_iter().map(Into::into).collect();
        self.send_about_locks("done", decision::Result::Locks(ListLocksResponse { entries }));
    }

    pub(crate) fn locks_refused(self, refused: Refused) {
        self.send_about_locks("refused", decision::Result::Refused(refused));
    }

    fn send_about_locks(self, answer: &'static str, result: decision::Result) {
        self.metrics.lock_answers.count(answer);
        self.send(result);
    }
}
