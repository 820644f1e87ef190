//! Resolves an in-doubt transaction, one whose commit was sent but whose answer was lost.
//!
//! A session sends the whole token (id, start, home stream) before any commit message leaves (R1).
//! But a lower bound of the start suffices, without the home, so commits set `token_may_wait`,
//! which saves a message.
//!
//! A query processor answers a request with an id that it has seen before as follows:
//!
//! | the earlier transaction | `Begin` | `Execute` |
//! |---|---|---|
//! | is open | INVALID | OUTCOME_UNKNOWN |
//! | has committed, or still may | OUTCOME_UNKNOWN | OUTCOME_UNKNOWN |
//! | definitely did not commit | as a new one | as a new one |
//!
//! A UUID of version 7 from between 3 minutes and 30 days ago gets TRANSACTION_ABORTED to `Begin`,
//! and OUTCOME_UNKNOWN to `Execute`.

use std::time::Duration;

use meridian_rpc::v1::outcome_response::Outcome as ProtoOutcome;
use meridian_rpc::v1::session_op::Op;
use meridian_rpc::v1::session_reply::Reply;
use meridian_rpc::v1::{OutcomeRequest, OutcomeResponse};
use meridian_rpc::{Backoff, KvError};
use meridian_types::{CommitToken, Timestamp};
use tokio::time::{Instant, sleep_until};

use crate::client::Inner;
use crate::scan::unexpected;
use crate::session::Failure;

/// What became of a transaction. Final: it never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It committed, at this timestamp.
    Committed(Timestamp),
    /// It has not committed and never will.
    Aborted,
    /// The cluster no longer knows. It keeps outcomes for at least 10 minutes.
    Forgotten,
}

/// The timeout of one attempt, so that a server that hangs does not use up the whole deadline.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const FIRST_DELAY: Duration = Duration::from_millis(10);
const MAX_DELAY: Duration = Duration::from_millis(500);

/// Finds out whether a commit that this client has sent succeeded. An error of this request says
/// nothing about the commit, so no error is final: the outcome stays unknown.
pub(crate) async fn resolve_commit(
    client: &Inner,
    token: CommitToken,
    deadline: Instant,
) -> Result<Outcome, KvError> {
    resolve(client, token, deadline, |_| false).await
}

/// Asks until the cluster answers, an error is final, or the deadline passes; then the result is
/// `OutcomeUnknown` with the token. These requests are few and do not draw on the retry budget,
/// because leaving a commit in doubt is worse.
pub(crate) async fn resolve(
    client: &Inner,
    token: CommitToken,
    deadline: Instant,
    is_final: fn(&KvError) -> bool,
) -> Result<Outcome, KvError> {
    let mut backoff = Backoff::full_jitter(FIRST_DELAY, MAX_DELAY);
    while Instant::now() < deadline {
        let answer = ask(client, token, deadline.min(Instant::now() + ANSWER_TIMEOUT)).await;
        let retry_after = match answer {
            Ok(outcome) => return Ok(outcome),
            Err(Failure::Kv(error)) if is_final(&error) => return Err(error),
            Err(Failure::Kv(error)) => {
                client.pool.health.failed(&error);
                error.retry_after()
            }
            Err(Failure::Lost(_) | Failure::Timeout | Failure::NotSent | Failure::Refused(_)) => None,
        };
        let pause = Instant::now() + client.random.delay(&mut backoff, retry_after);
        sleep_until(pause.min(deadline)).await;
    }
    Err(KvError::OutcomeUnknown { token })
}

async fn ask(client: &Inner, token: CommitToken, deadline: Instant) -> Result<Outcome, Failure> {
    let question = Op::Outcome(OutcomeRequest {
        token: Some(token.into()),
    });
    match client.pool.call(deadline, question).await? {
        Reply::Outcome(answer) => read(&answer).map_err(Failure::Kv),
        _ => Err(Failure::Kv(unexpected("a question for an outcome"))),
    }
}

fn read(answer: &OutcomeResponse) -> Result<Outcome, KvError> {
    match answer.outcome() {
        ProtoOutcome::Committed => Ok(Outcome::Committed(Timestamp(answer.commit_timestamp))),
        ProtoOutcome::Aborted => Ok(Outcome::Aborted),
        ProtoOutcome::Forgotten => Ok(Outcome::Forgotten),
        ProtoOutcome::Unspecified => Err(KvError::internal("the server sent an unknown kind of outcome")),
    }
}
