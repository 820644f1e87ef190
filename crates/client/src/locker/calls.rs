//! Single calls about locks, and their retries.

use std::time::Duration;

use meridian_rpc::v1::session_op::Op;
use meridian_rpc::v1::session_reply::Reply;
use meridian_rpc::v1::{self, lock_response::Status};
use meridian_rpc::{Backoff, KvError};
use meridian_types::{Lock, LockEntry, limits};
use tokio::time::{Instant, sleep};

use crate::client::Inner;
use crate::error::Result;
use crate::scan::{unexpected, wrong_answer};
use crate::session::{Failure, is_unknown_operation};

/// The timeout of one attempt, so that a server that hangs does not use up the whole deadline.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const FIRST_DELAY: Duration = Duration::from_millis(10);
const MAX_DELAY: Duration = Duration::from_millis(500);

/// How many of these locks fit into one request.
pub(super) fn fitting<'a>(locks: impl Iterator<Item = &'a Lock>) -> usize {
    let mut bytes = 0;
    let fits = |lock: &&Lock| {
        bytes += lock.key.0.len();
        bytes <= limits::MAX_TXN_READ_BYTES
    };
    locks.take(limits::MAX_BATCH_KEYS).take_while(fits).count()
}

/// Reads the answer to a request for locks.
pub(super) fn lock_response(answer: Result<Reply, Failure>) -> Result<v1::LockResponse, Failure> {
    match answer {
        Ok(Reply::Locked(response)) => Ok(response),
        Ok(_) => Err(Failure::Kv(unexpected("a request for locks"))),
        Err(Failure::Kv(error)) if is_unknown_operation(&error) => Ok(v1::LockResponse {
            status: Status::Unsupported.into(),
            ..v1::LockResponse::default()
        }),
        Err(failure) => Err(failure),
    }
}

/// The error of a call, and whether another call may succeed.
pub(super) fn error_of(failure: Failure) -> (KvError, bool) {
    let error = match failure {
        Failure::Kv(error) | Failure::Refused(error) => error,
        Failure::Lost(why) => KvError::unavailable(format!("the connection was lost: {why}")),
        Failure::Timeout | Failure::NotSent => KvError::DeadlineExceeded {
            waiting_for: "asking about locks".to_owned(),
        },
    };
    let is_temporary = error.is_retryable() || matches!(error, KvError::DeadlineExceeded { .. });
    (error, is_temporary)
}

/// The retries of one call, until the client's deadline. They do not draw on the retry budget,
/// because a takeover would then fail all waiters at once.
pub(crate) struct CallRetries<'a> {
    client: &'a Inner,
    deadline: Instant,
    backoff: Backoff,
}

impl<'a> CallRetries<'a> {
    pub(crate) fn new(client: &'a Inner) -> Self {
        Self {
            client,
            deadline: Instant::now() + client.deadline,
            backoff: Backoff::full_jitter(FIRST_DELAY, MAX_DELAY),
        }
    }

    /// The deadline of the next attempt.
    pub(crate) fn next_deadline(&self) -> Instant {
        self.deadline.min(Instant::now() + ANSWER_TIMEOUT)
    }

    /// Backs off before the next attempt. Returns the error if there should be none.
    pub(crate) async fn pause(&mut self, failure: Failure) -> Result<()> {
        let (error, is_temporary) = error_of(failure);
        self.client.pool.health.failed(&error);
        let delay = self.client.random.delay(&mut self.backoff, error.retry_after());
        if !is_temporary || Instant::now() + delay >= self.deadline {
            return Err(error.into());
        }
        sleep(delay).await;
        Ok(())
    }
}

/// The locks of all ranges.
pub(super) async fn list(client: &Inner) -> Result<Vec<LockEntry>> {
    let mut retries = CallRetries::new(client);
    loop {
        let deadline = retries.next_deadline();
        let list = Op::ListLocks(v1::ListLocksRequest::default());
        match client.pool.call(deadline, list).await {
            Ok(Reply::Locks(listed)) => {
                return listed
                    .entries
                    .into_iter()
                    .map(|entry| Ok(entry.try_into()?))
                    .collect();
            }
            Ok(_) => return Err(wrong_answer("a request to list locks")),
            Err(Failure::Kv(error)) if is_unknown_operation(&error) => return Ok(Vec::new()),
            Err(failure) => retries.pause(failure).await?,
        }
    }
}
