//! The messages between adjudicators, and their conversion from and to protobuf.

use meridian_rpc::error::{KvError, KvResult};
use meridian_rpc::internal::{
    AttemptEnd, Decided, ExchangeMessage, GaveUp, Vote, attempt_end, exchange_message,
};
use meridian_types::{Attempt, NodeName, Position, StreamId, Timestamp};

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
