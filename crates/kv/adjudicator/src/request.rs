//! Requests to a stream's task, and the channels for their replies.

mod contention;
mod locks;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::map_change::MapChangeRequest;
use crate::metrics::Metrics;
use crate::request_trace::RequestTrace;
use bytes::Bytes;
use meridian_protocol::adjudication::{
    Additions, CommitExtras, CommitRequest, EarlierCheck, HandedOver, Refusal,
};
use meridian_protocol::locks::CommitKeys;
use meridian_rpc::internal::refused::Reason;
use meridian_rpc::internal::{
    ChangeResponse, CloseThroughResponse, CommitBasis, Committed, Decided, Decision, HandOverAnswer,
    LocateResponse, OutcomeAnswer, RaiseFloorResponse, Refused, Unknown, Voted, VoterTrace, WriteSet,
    decision,
};
use meridian_types::{
    Attempt, CommitToken, Epoch, Key, KeyRange, LockerId, Lsn, NodeName, StreamId, Timestamp, Write,
};
use tokio::sync::mpsc::OwnedPermit;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use contention::Contention;
pub(crate) use locks::{LockCall, LockQuestion, LockWork, done_response};
pub(crate) use meridian_rpc::owner::Owner as KnownOwner;

/// A request of a query processor. All go through one queue, so a lock that is released before a
/// commit is sent does not hold that commit up.
#[expect(
    clippy::large_enum_variant,
    reason = "most are commits, and a box would cost each an allocation"
)]
pub(crate) enum Work {
    Commit(CommitWork, ReplyTo),
    Locks(LockWork),
}

impl Work {
    /// The part of the queue's memory that it uses.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Commit(work, _) => work.bytes,
            Self::Locks(work) => match &work.question {
                LockQuestion::Apply(call) => call.bytes,
                LockQuestion::List { .. } => 0,
            },
        }
    }

    pub(crate) fn refuse(self, refused: Refused) {
        match self {
            Self::Commit(_, reply) => reply.refused(refused),
            Self::Locks(work) => work.reply.locks_refused(refused),
        }
    }
}

/// A commit attempt, or the part of one in this range, that waits for a decision.
pub(crate) struct CommitWork {
    pub(crate) attempt: Attempt,
    pub(crate) start: Timestamp,
    /// The transaction has read nothing.
    pub(crate) is_blind: bool,
    /// The keys that the transaction writes in this range.
    pub(crate) written: Vec<Key>,
    pub(crate) reads: Vec<KeyRange>,
    /// The ranges that the transaction deletes in this range.
    pub(crate) deleted: Vec<KeyRange>,
    /// R24: its locks do not hold the commit up.
    pub(crate) locker: Option<LockerId>,
    /// R24: only firm locks hold it up.
    pub(crate) has_waited: bool,
    /// R24: no lock holds it up.
    pub(crate) ignores_locks: bool,
    /// R25: what is checked from earlier snapshots in this range.
    pub(crate) earlier: Vec<EarlierCheck>,
    /// R26: set if the transaction has additions, perhaps only in other ranges.
    pub(crate) adding: Option<Box<AddingWrites>>,
    pub(crate) role: RangeRole,
    /// The part of the queue's memory that it uses.
    pub(crate) bytes: usize,
    /// The client does not wait for the answer after this.
    pub(crate) deadline: Option<Instant>,
}

impl CommitWork {
    fn home(&self) -> Option<&HomeData> {
        match &self.role {
            RangeRole::Home(home) => Some(home),
            RangeRole::Participant(_) => None,
        }
    }

    /// Whether its sender has stopped waiting.
    pub(crate) fn is_overdue(&self) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= Instant::now())
    }

    /// R26: the keys that are checked here if an addition is repeated.
    pub(crate) fn addition_reads(&self) -> &[Key] {
        let reads = self
            .adding
            .as_ref()
            .and_then(|adding| adding.additions.reads.as_deref());
        reads.unwrap_or_default()
    }

    /// What locks can hold up.
    pub(crate) fn keys(&self) -> CommitKeys<'_> {
        if self.ignores_locks {
            return CommitKeys::default();
        }
        CommitKeys {
            locker: self.locker,
            has_waited: self.has_waited,
            written: &self.written,
            added: self.adding.as_ref().map_or(&[], |adding| &adding.keys),
            deleted: &self.deleted,
            reads: &self.reads,
        }
    }

    /// The request to the adjudication. `locked`: a key on which a lock holds it up.
    pub(crate) fn request<'a>(&'a self, locked: Option<&'a Key>) -> CommitRequest<'a> {
        CommitRequest {
            attempt: self.attempt,
            start: self.start,
            is_blind: self.is_blind,
            written: &self.written,
            reads: &self.reads,
            deleted: &self.deleted,
            extras: CommitExtras {
                locked,
                earlier: &self.earlier,
                first_start: self.home().and_then(|home| home.first_start),
            },
        }
    }
}

/// The role of this range in the attempt.
pub(crate) enum RangeRole {
    /// The home, which decides the attempt and logs the commit.
    Home(HomeData),
    /// Another range that the attempt touches: the vote goes to the home's owner, at this node.
    Participant(NodeName),
}

/// What the home of an attempt gets in addition to the keys of its own range.
pub(crate) struct HomeData {
    /// The encoded write set of all ranges, as the query processor built it.
    pub(crate) payload: Bytes,
    /// The keys that the transaction writes in the other ranges.
    pub(crate) elsewhere: Vec<Key>,
    /// The ranges of keys that it deletes, here and in the other ranges.
    pub(crate) all_deleted: Vec<KeyRange>,
    /// The streams of the other ranges and their owners, as far as the sender knows. Empty if the
    /// attempt touches this range only.
    pub(crate) participants: BTreeMap<StreamId, NodeName>,
    /// After a conflict, the client runs the transaction again when it gets its turn.
    pub(crate) waits_for_turn: bool,
    /// R25: its first snapshot, if it has taken several.
    pub(crate) first_start: Option<Timestamp>,
}

/// The additions of a commit in this range (R26).
pub(crate) struct AddingWrites {
    /// The keys of the additions, sorted.
    pub(crate) keys: Vec<Key>,
    pub(crate) additions: Additions,
    /// The writes of all ranges; empty at a participant.
    pub(crate) set: WriteSet,
    /// Its sender lets it wait for open votes.
    pub(crate) may_wait: bool,
    /// Set when it first waits.
    pub(crate) waits_until: Option<Instant>,
}

impl AddingWrites {
    /// The payload with the values of the repeated additions, which are sorted by key.
    pub(crate) fn into_payload(mut self, repeated: &[Write], mut basis: CommitBasis) -> Bytes {
        for write in &mut self.set.writes {
            if let Ok(position) = repeated.binary_search_by(|other| other.key.0.cmp(&write.key)) {
                write.value.clone_from(&repeated[position].value);
            }
        }
        basis.repeated_keys = repeated.iter().map(|write| write.key.0.clone()).collect();
        meridian_rpc::write_set::encode_with(&self.set, &basis)
    }
}

/// The reply channel of one request: a reserved slot in its connection's outgoing queue, so that
/// answering never waits.
pub(crate) struct ReplyTo {
    pub(crate) id: u64,
    pub(crate) permit: OwnedPermit<Decision>,
    /// The same queue, for an early message with the decision. `None` if the query processor has no
    /// use for that.
    pub(crate) early: Option<mpsc::Sender<Decision>>,
    pub(crate) metrics: Arc<Metrics>,
    /// Only for a request that is traced.
    pub(crate) trace: Option<Box<RequestTrace>>,
    /// Only for one that has met another transaction.
    pub(crate) contention: Option<Box<Contention>>,
}

impl ReplyTo {
    fn send(self, result: decision::Result) {
        self.permit.send(Decision {
            id: self.id,
            result: Some(result),
        });
    }

    /// Sends the decision before its record is committed. Left out if the queue has no room.
    pub(crate) fn decided(&self, commit: Timestamp, lsn: Lsn, epoch: Epoch) {
        let Some(queue) = &self.early else { return };
        let decided = Decided {
            commit: commit.0,
            lsn: lsn.0,
            epoch: epoch.0,
            repeated_keys: self.repeated_keys(),
        };
        let _ = queue.try_send(Decision {
            id: self.id,
            result: Some(decision::Result::Decided(decided)),
        });
    }

    pub(crate) fn voted(self, trace: Option<VoterTrace>) {
        self.metrics.answers.count("voted");
        self.send(decision::Result::Voted(Voted { trace }));
    }

    pub(crate) fn committed(self, mut committed: Committed) {
        committed.repeated_keys = self.repeated_keys();
        self.metrics.answers.count("committed");
        self.send(decision::Result::Committed(committed));
    }

    pub(crate) fn refused(self, refused: Refused) {
        self.metrics.answers.count(refused.reason().as_str_name());
        self.send(decision::Result::Refused(refused));
    }

    pub(crate) fn unknown(self) {
        self.metrics.answers.count("unknown");
        self.send(decision::Result::Unknown(Unknown {}));
    }
}

/// A request to a stream's task that is not a commit. When the caller stops waiting, its channel is
/// closed.
pub(crate) enum Question {
    Locate(oneshot::Sender<LocateResponse>),
    CloseThrough(CloseQuestion, oneshot::Sender<CloseThroughResponse>),
    Outcome(CommitToken, oneshot::Sender<OutcomeAnswer>),
    AttemptOutcome(AttemptQuestion, oneshot::Sender<OutcomeAnswer>),
    /// A change of the range map; only for the meta stream.
    Change(MapChangeRequest, oneshot::Sender<ChangeResponse>),
    /// The owner of another stream asks this one to raise its floor (R19).
    RaiseFloor(Timestamp, oneshot::Sender<RaiseFloorResponse>),
    /// The previous owner hands the stream over to this node.
    HandOver(Arc<HandedOver>, oneshot::Sender<HandOverAnswer>),
}

/// A storage node asks the owner to close the range, because a read waits for it.
pub(crate) struct CloseQuestion {
    /// Close the range through this timestamp.
    pub(crate) at: Timestamp,
    /// The journal node whose feed the storage node follows.
    pub(crate) journal: NodeName,
    /// The last entry of the stream that the storage node has applied.
    pub(crate) applied: Lsn,
    /// The journal node that watches follow, if the question is theirs.
    pub(crate) follower: NodeName,
}

/// A question about the outcome of one attempt.
pub(crate) struct AttemptQuestion {
    pub(crate) attempt: Attempt,
    pub(crate) start: Timestamp,
    /// Abort the attempt if it still waits for votes.
    pub(crate) give_up: bool,
    /// The question is whether any attempt of the transaction has committed here (R22).
    pub(crate) any_attempt: bool,
}

impl Question {
    pub(crate) fn is_abandoned(&self) -> bool {
        match self {
            Self::Locate(reply) => reply.is_closed(),
            Self::CloseThrough(_, reply) => reply.is_closed(),
            Self::RaiseFloor(_, reply) => reply.is_closed(),
            Self::HandOver(_, reply) => reply.is_closed(),
            Self::Outcome(_, reply) | Self::AttemptOutcome(_, reply) => reply.is_closed(),
            Self::Change(_, reply) => reply.is_closed(),
        }
    }

    /// Answers that this node does not own the stream. `owner`: the owner, if this node knows it.
    pub(crate) fn not_owner(self, stream: u64, owner: Option<&KnownOwner>) {
        let (name, epoch) = named(owner);
        match self {
            Self::Locate(reply) => drop(reply.send(LocateResponse {
                stream,
                owner: name,
                epoch,
            })),
            Self::CloseThrough(_, reply) => drop(reply.send(CloseThroughResponse {
                closed: 0,
                owner: name,
                epoch,
                not_owner: true,
                closure: None,
                in_flight: None,
            })),
            Self::Change(_, reply) => drop(reply.send(ChangeResponse {
                owner: name,
                not_owner: true,
                ..ChangeResponse::default()
            })),
            Self::HandOver(_, reply) => drop(reply.send(HandOverAnswer { accepted: false })),
            Self::RaiseFloor(_, reply) => drop(reply.send(RaiseFloorResponse {
                owner: name,
                epoch,
                not_owner: true,
                ..RaiseFloorResponse::default()
            })),
            Self::Outcome(_, reply) | Self::AttemptOutcome(_, reply) => drop(reply.send(OutcomeAnswer {
                outcome: meridian_rpc::internal::outcome_answer::Outcome::NotOwner.into(),
                owner: name,
                epoch,
                ..OutcomeAnswer::default()
            })),
        }
    }
}

fn named(owner: Option<&KnownOwner>) -> (String, u64) {
    owner.map_or_else(Default::default, |owner| (owner.node.0.clone(), owner.epoch.0))
}

/// A refusal without further details.
pub(crate) fn refusal(reason: Reason, message: impl Into<String>) -> Refused {
    Refused {
        reason: reason.into(),
        message: message.into(),
        ..Refused::default()
    }
}

/// Not decided here: another node owns the stream, or none that this node knows of.
pub(crate) fn wrong_epoch(owner: Option<&KnownOwner>) -> Refused {
    let (owner, epoch) = named(owner);
    Refused {
        owner,
        epoch,
        ..refusal(
            Reason::WrongEpoch,
            "this node does not own the stream in that epoch",
        )
    }
}

/// Not decided and not applied: the sender can try again.
pub(crate) fn not_ready(why: &str) -> Refused {
    Refused {
        retry_delay_ms: 50,
        ..refusal(Reason::NotReady, why)
    }
}

/// Load shedding: refused before any work was spent on it.
pub(crate) fn overloaded(what: &str, retry_delay_ms: u64) -> Refused {
    Refused {
        retry_delay_ms,
        ..refusal(Reason::Overloaded, what)
    }
}

/// A refusal by the adjudication, as a message.
pub(crate) fn to_wire(refused: &Refusal, node: &NodeName) -> Refused {
    let message = refused.to_string();
    match refused {
        Refusal::Forgotten => refusal(Reason::Forgotten, message),
        Refusal::WrongStream { .. } => refusal(Reason::WrongEpoch, message),
        Refusal::WrongEpoch { current } => Refused {
            owner: node.0.clone(),
            epoch: current.0,
            ..refusal(Reason::WrongEpoch, message)
        },
        Refusal::Stopped => refusal(Reason::WrongEpoch, message),
        Refusal::LeaseExpired { .. } => Refused {
            retry_delay_ms: 20,
            ..refusal(Reason::NotReady, message)
        },
        Refusal::StartTooFarAhead { latest } => Refused {
            with: latest.0,
            ..refusal(Reason::StartAhead, message)
        },
        Refusal::SnapshotTooOld { window_low } => Refused {
            with: window_low.0,
            ..refusal(Reason::SnapshotTooOld, message)
        },
        Refusal::ReadsTooLarge { .. } | Refusal::OutOfTime => refusal(Reason::Invalid, message),
        Refusal::Overloaded => Refused {
            retry_delay_ms: 1_000,
            ..refusal(Reason::Overloaded, message)
        },
        Refusal::Conflict { key, with, is_final } => Refused {
            key: key.0.clone(),
            with: with.0,
            ..refusal(if *is_final { Reason::Conflict } else { Reason::Held }, message)
        },
        Refusal::Locked { key } => Refused {
            key: key.0.clone(),
            ..refusal(Reason::Locked, message)
        },
        Refusal::AskHome => Refused {
            is_repeated: true,
            ..refusal(Reason::Held, message)
        },
        Refusal::Repeated => Refused {
            is_repeated: true,
            ..refusal(Reason::GaveUp, message)
        },
        Refusal::GaveUp => refusal(Reason::GaveUp, message),
        Refusal::UnknownHome { .. } => Refused {
            retry_delay_ms: 20,
            ..refusal(Reason::NotReady, message)
        },
        Refusal::Barred { .. } => refusal(Reason::Barred, message),
    }
}

/// Admission control: the memory for requests of one stream that wait for a decision.
#[derive(Debug)]
pub(crate) struct Budget {
    used: AtomicUsize,
    limit: usize,
}

impl Budget {
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            used: AtomicUsize::new(0),
            limit,
        }
    }

    /// Reserves `bytes`. Returns whether they fit; one request always fits into an empty budget.
    pub(crate) fn reserve(&self, bytes: usize) -> bool {
        let before = self.used.fetch_add(bytes, Ordering::Relaxed);
        let fits = before == 0 || before.saturating_add(bytes) <= self.limit;
        if !fits {
            self.release(bytes);
        }
        fits
    }

    /// Whether the stream's task has taken all requests.
    pub(crate) fn is_unused(&self) -> bool {
        self.used.load(Ordering::Relaxed) == 0
    }

    pub(crate) fn release(&self, bytes: usize) {
        self.used.fetch_sub(bytes, Ordering::Relaxed);
    }
}
