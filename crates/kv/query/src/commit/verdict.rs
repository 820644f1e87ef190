//! Interprets the answers to a commit attempt.

use std::time::Duration;

use meridian_rpc::KvError;
use meridian_rpc::internal::Refused;
use meridian_rpc::internal::refused::Reason;
use meridian_types::{Attempt, Epoch, Key, Timestamp};

use super::{CommitOptions, Prepared};
use crate::processor::Processor;

/// The result of an attempt.
pub(super) enum Verdict {
    Committed(Timestamp),
    /// It never commits. Another attempt may follow immediately.
    Aborted,
    /// It never commits. Another attempt may follow after a pause, because the owner has not
    /// changed.
    GivenUp,
    /// It never commits, because another session has locked a key. Another attempt may follow after
    /// the pause. The error is returned if no time is left.
    Locked(KvError, Duration),
    /// The transaction is refused permanently.
    Refused(KvError),
    /// It may have committed, or may still commit.
    Unknown,
    /// Refused temporarily. The same attempt may be sent again after the pause. The error is
    /// returned if no time is left.
    RetrySame(KvError, Duration),
    /// Refused temporarily, but a retry is not useful now.
    RefusedForNow(KvError),
    /// Surely not sent.
    NotSent(KvError),
}

impl Verdict {
    /// The label under which a retry is counted (one of [`meridian_metrics::names::RETRIES`]);
    /// `None` if the attempt is not retried.
    pub(super) fn retried_because(&self) -> Option<&'static str> {
        match self {
            Self::Aborted => Some("another_owner"),
            Self::GivenUp => Some("given_up"),
            Self::Locked(..) => Some("locked"),
            Self::RetrySame(KvError::Conflict { .. }, _) => Some("held"),
            Self::RetrySame(..) => Some("not_ready"),
            Self::NotSent(_) => Some("not_sent"),
            Self::Committed(_) | Self::Refused(_) | Self::Unknown | Self::RefusedForNow(_) => None,
        }
    }
}

/// Why another range refuses to take part. The home then ensures that the attempt does not commit.
pub(super) struct VoteRefusal {
    /// The error for the client once the attempt is definitely aborted.
    pub(super) error: KvError,
    /// Whether another attempt would be refused too.
    pub(super) is_permanent: bool,
    /// How long to wait before another attempt.
    pub(super) pause: Duration,
}

impl Processor {
    /// Interprets a refusal by the home.
    pub(super) fn interpret_refusal(
        &self,
        prepared: &Prepared,
        attempt: Attempt,
        refused: Refused,
    ) -> Verdict {
        let pause = Duration::from_millis(refused.retry_delay_ms);
        let with = Timestamp(refused.with);
        let reason = refused.reason();
        let Refused {
            key,
            message,
            owner,
            epoch,
            ..
        } = refused;
        let key = own_key(&key);
        match reason {
            Reason::WrongEpoch => {
                let current = Epoch(epoch);
                self.owners.forget(attempt.home, attempt.home_epoch);
                if current >= attempt.home_epoch && !owner.is_empty() {
                    self.owners.learn(attempt.home, &owner, current);
                    if current > attempt.home_epoch {
                        Verdict::Aborted
                    } else {
                        Verdict::GivenUp
                    }
                } else {
                    // The node knows no newer owner, so search for one after the pause.
                    let what = format!("stream {} has no owner at the moment", attempt.home);
                    Verdict::RetrySame(KvError::unavailable(what), pause)
                }
            }
            Reason::Conflict => Verdict::Refused(KvError::Conflict { key, with }),
            Reason::Held => Verdict::RetrySame(KvError::Conflict { key, with }, pause),
            Reason::SnapshotTooOld => Verdict::Refused(KvError::SnapshotTooOld { min_start: with }),
            Reason::Forgotten => Verdict::Refused(KvError::OutcomeUnknown {
                token: prepared.token(),
            }),
            Reason::Barred => Verdict::Refused(KvError::Aborted {
                why: "its outcome was requested before it committed".to_owned(),
            }),
            Reason::Overloaded => Verdict::RefusedForNow(KvError::overloaded(
                named("the adjudicator is overloaded", &message),
                pause.max(Duration::from_millis(10)),
            )),
            Reason::StartAhead => Verdict::RefusedForNow(start_ahead(&message)),
            Reason::Invalid => Verdict::Refused(KvError::invalid(message)),
            Reason::Locked if prepared.options.fails_if_locked() => Verdict::Refused(locked(key)),
            Reason::Locked => Verdict::Locked(locked(key), pause),
            Reason::GaveUp => Verdict::GivenUp,
            Reason::NotReady => {
                // Another node may be the owner by now.
                self.owners.forget(attempt.home, attempt.home_epoch);
                Verdict::RetrySame(
                    KvError::unavailable(named("the range's owner is not ready", &message)),
                    pause,
                )
            }
            Reason::Unspecified => {
                tracing::error!(txn = %attempt.txn, "a commit was refused without a reason");
                Verdict::Unknown
            }
        }
    }
}

impl VoteRefusal {
    /// A refusal after which another attempt may succeed.
    pub(super) fn temporary(error: KvError, pause: Duration) -> Self {
        Self {
            error,
            is_permanent: false,
            pause,
        }
    }

    fn permanent(error: KvError) -> Self {
        Self {
            error,
            is_permanent: true,
            pause: Duration::ZERO,
        }
    }

    /// Interprets a participant's refusal. `None` if the participant did not process the request,
    /// which may then be sent again.
    ///
    /// The refusal alone is not definite: another run of the same transaction may have committed,
    /// which only the home knows (I9).
    pub(super) fn from_participant(refused: Refused, options: &CommitOptions) -> Option<Self> {
        let pause = Duration::from_millis(refused.retry_delay_ms);
        let with = Timestamp(refused.with);
        let reason = refused.reason();
        let Refused { key, message, .. } = refused;
        let key = own_key(&key);
        Some(match reason {
            Reason::WrongEpoch | Reason::NotReady | Reason::Overloaded => return None,
            Reason::Held => Self::temporary(KvError::Conflict { key, with }, pause),
            Reason::Locked if options.fails_if_locked() => Self::permanent(locked(key)),
            Reason::Locked => Self::temporary(locked(key), pause),
            Reason::Conflict => Self::permanent(KvError::Conflict { key, with }),
            Reason::SnapshotTooOld => Self::permanent(KvError::SnapshotTooOld { min_start: with }),
            Reason::StartAhead => Self::permanent(start_ahead(&message)),
            Reason::Invalid => Self::permanent(KvError::invalid(message)),
            Reason::Forgotten => Self::permanent(KvError::Aborted {
                why: named("it is too old for one of its ranges", &message),
            }),
            Reason::GaveUp | Reason::Barred | Reason::Unspecified => {
                let why = named("one of its ranges refused to take part", &message);
                Self::temporary(KvError::Aborted { why }, pause)
            }
        })
    }
}

/// An ended transaction keeps its error. An owner in this process returns a slice of the request,
/// which would keep all of its values in memory.
fn own_key(key: &[u8]) -> Key {
    Key::from(key)
}

/// The error for a key that another session has locked: a conflict, but not with a write.
fn locked(key: Key) -> KvError {
    let with = Timestamp::ZERO;
    KvError::Conflict { key, with }
}

/// Whether the error is that for a locked key.
pub(super) fn is_locked(error: &KvError) -> bool {
    matches!(error, KvError::Conflict { with, .. } if *with == Timestamp::ZERO)
}

fn start_ahead(message: &str) -> KvError {
    KvError::unavailable(named(
        "this node's clock is too far ahead of the adjudicator's",
        message,
    ))
}

fn named(what: &str, message: &str) -> String {
    if message.is_empty() {
        what.to_owned()
    } else {
        format!("{what}: {message}")
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn a_conflict_does_not_keep_the_request_in_memory() {
        let request = Bytes::from(b"key and a large value".to_vec());
        let refused = Refused {
            reason: Reason::Conflict.into(),
            key: request.slice(..3),
            ..Refused::default()
        };
        let refusal = VoteRefusal::from_participant(refused, &CommitOptions::default());
        let Some(KvError::Conflict { key, .. }) = refusal.map(|refusal| refusal.error) else {
            panic!("not a conflict");
        };
        assert!(request.is_unique());
        assert_eq!(key, Key::from("key"));
    }
}
