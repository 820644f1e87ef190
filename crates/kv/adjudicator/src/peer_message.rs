//! The messages between adjudicators, and their conversion from and to protobuf.

use meridian_protocol::adjudication::{Refusal, VotedAdditions};
use meridian_rpc::error::{KvError, KvResult};
use meridian_rpc::internal::refused::Reason;
use meridian_rpc::internal::{
    self, AttemptEnd, Decided, ExchangeMessage, GaveUp, Refused, Vote, WriteRecord, attempt_end,
    exchange_message,
};
use meridian_types::{Attempt, Key, NodeName, Position, StreamId, Timestamp, Write};

use crate::request::to_wire;

pub(crate) use meridian_rpc::internal::vote::Vote as PeerVote;

/// A message of another adjudicator about one attempt.
#[derive(Clone, Debug)]
pub(crate) struct PeerMessage {
    pub(crate) attempt: Attempt,
    pub(crate) start: Timestamp,
    pub(crate) content: PeerContent,
}

/// The content of a [`PeerMessage`].
#[derive(Clone, Debug)]
pub(crate) enum PeerContent {
    /// To the home: the vote of the owner of `from`.
    Vote {
        from: StreamId,
        node: NodeName,
        vote: PeerVote,
        /// How long the voter took, in microseconds; 0 if the attempt is not traced.
        took_us: u64,
    },
    /// To a participant: the attempt commits at `commit` if the record at `at` is committed.
    Decided { commit: Timestamp, at: Position },
    /// To a participant: the attempt will never commit.
    Aborted,
}

impl PeerMessage {
    /// The message to the owner of `to`.
    pub(crate) fn into_wire(self, to: StreamId) -> ExchangeMessage {
        use exchange_message::Message;
        let message = match self.content {
            PeerContent::Vote {
                from,
                node,
                vote,
                took_us,
            } => Message::Vote(Vote {
                took_us,
                from_stream: from.0,
                from_node: node.0,
                vote: Some(vote),
            }),
            PeerContent::Decided { commit, at } => Message::End(AttemptEnd {
                end: Some(attempt_end::End::Committed(Decided {
                    commit: commit.0,
                    lsn: at.lsn.0,
                    epoch: at.epoch.0,
                    ..Decided::default()
                })),
            }),
            PeerContent::Aborted => Message::End(AttemptEnd {
                end: Some(attempt_end::End::Aborted(GaveUp {})),
            }),
        };
        ExchangeMessage {
            to_stream: to.0,
            attempt: Some(self.attempt.into()),
            start: self.start.0,
            message: Some(message),
        }
    }
}

impl TryFrom<ExchangeMessage> for PeerMessage {
    type Error = KvError;

    fn try_from(message: ExchangeMessage) -> KvResult<Self> {
        use exchange_message::Message;
        let missing = || KvError::invalid("a part of the message is missing");
        let attempt = Attempt::try_from(message.attempt.as_ref().ok_or_else(missing)?)?;
        let content = match message.message.ok_or_else(missing)? {
            Message::Vote(vote) => PeerContent::Vote {
                from: StreamId(vote.from_stream),
                node: NodeName(vote.from_node),
                took_us: vote.took_us,
                vote: vote.vote.ok_or_else(missing)?,
            },
            Message::End(end) => match end.end.ok_or_else(missing)? {
                attempt_end::End::Committed(decided) => PeerContent::Decided {
                    commit: Timestamp(decided.commit),
                    at: Position::new(decided.epoch, decided.lsn),
                },
                attempt_end::End::Aborted(GaveUp {}) => PeerContent::Aborted,
            },
        };
        Ok(Self {
            attempt,
            start: Timestamp(message.start),
            content,
        })
    }
}

/// Why another owner voted no. A lock, and what is final for the transaction, are passed on;
/// anything else may differ for the next attempt.
pub(crate) fn refusal_from_wire(refused: Refused) -> Refusal {
    let with = Timestamp(refused.with);
    match refused.reason() {
        Reason::Conflict => Refusal::Conflict {
            key: Key(refused.key),
            with,
            is_final: true,
        },
        Reason::Locked => Refusal::Locked {
            key: Key(refused.key),
        },
        Reason::SnapshotTooOld => Refusal::SnapshotTooOld { window_low: with },
        _ if refused.is_repeated => Refusal::AskHome,
        _ => Refusal::GaveUp,
    }
}

/// What a yes of the owner `node` says about additions (R26).
pub(crate) fn added_to_wire(added: VotedAdditions, node: &NodeName) -> internal::VotedAdditions {
    internal::VotedAdditions {
        repeated_writes: added.repeated.into_iter().map(Into::into).collect(),
        stale_read: added.stale_read.map(|refusal| to_wire(&refusal, node)),
    }
}

pub(crate) fn added_from_wire(added: internal::VotedAdditions) -> VotedAdditions {
    let write = |WriteRecord { key, value }| Write { key: Key(key), value };
    VotedAdditions {
        repeated: added.repeated_writes.into_iter().map(write).collect(),
        stale_read: added.stale_read.map(refusal_from_wire),
    }
}
