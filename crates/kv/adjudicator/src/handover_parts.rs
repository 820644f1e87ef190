//! Splits the state that an owner hands over into messages of bounded size, and joins them again.

use std::time::Duration;

use meridian_protocol::adjudication::{HandedOver, HandedVote, OpenPrepare};
use meridian_protocol::conflict::CommittedWrite;
use meridian_rpc::convert;
use meridian_rpc::error::{KvError, KvResult};
use meridian_rpc::internal::{
    self, DeletedRange, DeletingAttempt, HandOverHead, HandOverPart, HandedWrite, ReadRange, ReplicaPosition,
    StreamFloor,
};
use meridian_types::{Attempt, Key, KeyRange, NodeName, Position, StreamId, Timestamp};
use prost::Message;

use crate::lock_messages;

/// About how many bytes of one kind are in a part.
const PART_BYTES: usize = 1 << 20;

/// The parts of the state. The last one is marked.
pub(crate) fn to_parts(handed: &HandedOver) -> Vec<HandOverPart> {
    let head = HandOverHead {
        stream: handed.stream.0,
        released: Some(handed.released.into()),
        floor: handed.floor.0,
        window_low: handed.window_low.0,
        outcome_low: handed.outcome_low.0,
        dependencies: handed.dependencies.iter().copied().map(Into::into).collect(),
        raise_floor: handed.raise_floor.0,
        grace_ms: u64::try_from(handed.grace.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX),
        is_sealed: handed.is_sealed,
        acknowledged: handed
            .acknowledged
            .iter()
            .map(|(node, at)| ReplicaPosition {
                node: node.0.clone(),
                lsn: at.lsn.0,
            })
            .collect(),
        raised: handed
            .raised
            .iter()
            .map(|(stream, floor)| StreamFloor {
                stream: stream.0,
                floor: floor.0,
            })
            .collect(),
    };
    let mut parts = vec![HandOverPart {
        head: Some(head),
        ..HandOverPart::default()
    }];
    let writes = handed.recent.iter().map(|write| HandedWrite {
        key: write.key.0.clone(),
        commit: write.at.0,
        txn: write.txn.to_bytes(),
    });
    parts.extend(chunks(writes).map(|recent| HandOverPart {
        recent,
        ..HandOverPart::default()
    }));
    let votes = handed.votes.iter().map(vote_to_wire);
    parts.extend(chunks(votes).map(|votes| HandOverPart {
        votes,
        ..HandOverPart::default()
    }));
    let locks = handed.locks.iter().map(lock_messages::to_wire);
    parts.extend(chunks(locks).map(|locks| HandOverPart {
        locks,
        ..HandOverPart::default()
    }));
    parts.push(HandOverPart {
        is_last: true,
        ..HandOverPart::default()
    });
    parts
}

/// Groups messages so that each group has at most about [`PART_BYTES`], or a single message.
fn chunks<T: Message>(messages: impl Iterator<Item = T>) -> impl Iterator<Item = Vec<T>> {
    let mut messages = messages.peekable();
    std::iter::from_fn(move || {
        let mut chunk = Vec::new();
        let mut bytes = 0;
        while let Some(next) =
            messages.next_if(|next| chunk.is_empty() || bytes + next.encoded_len() <= PART_BYTES)
        {
            bytes += next.encoded_len() + 8;
            chunk.push(next);
        }
        (!chunk.is_empty()).then_some(chunk)
    })
}

fn vote_to_wire(vote: &HandedVote) -> internal::HandedVote {
    let mut name = Some(vote.prepare.attempt.into());
    let deleting = (!vote.deleted.is_empty()).then(|| DeletingAttempt {
        attempt: name.take(),
        ranges: vote.deleted.iter().cloned().map(DeletedRange::from).collect(),
    });
    internal::HandedVote {
        attempt: name,
        start: vote.prepare.start.0,
        lower: vote.prepare.lower.0,
        promise: vote.prepare.promise.0,
        keys: vote.written.iter().map(|key| key.0.clone()).collect(),
        reads: vote.reads.iter().cloned().map(ReadRange::from).collect(),
        deleting,
    }
}

/// Joins the parts.
#[derive(Default)]
pub(crate) struct Assembly {
    handed: Option<HandedOver>,
    bytes: usize,
}

impl Assembly {
    /// Adds the next part. Returns the whole state with the last one. Refuses more than
    /// `max_bytes`.
    pub(crate) fn add(&mut self, part: HandOverPart, max_bytes: usize) -> KvResult<Option<HandedOver>> {
        self.bytes += part.encoded_len();
        if self.bytes > max_bytes {
            return Err(KvError::invalid(format!(
                "the state that is handed over is larger than {max_bytes} bytes, the limit of this node"
            )));
        }
        if let Some(head) = part.head {
            self.handed = Some(head_from_wire(head)?);
        }
        let handed = self
            .handed
            .as_mut()
            .ok_or_else(|| KvError::invalid("the first part of the state that is handed over has no head"))?;
        for write in part.recent {
            handed.recent.push(CommittedWrite {
                key: Key(write.key),
                at: Timestamp(write.commit),
                txn: convert::txn_id(&write.txn)?,
            });
        }
        for vote in part.votes {
            handed.votes.push(vote_from_wire(vote)?);
        }
        for request in part.locks {
            handed.locks.push(lock_messages::from_wire(request)?);
        }
        Ok(if part.is_last { self.handed.take() } else { None })
    }
}

fn head_from_wire(head: HandOverHead) -> KvResult<HandedOver> {
    let released = head
        .released
        .ok_or_else(|| KvError::invalid("the entry that released the stream is not named"))?;
    let floor = |raised: StreamFloor| (StreamId(raised.stream), Timestamp(raised.floor));
    let position = |acked: ReplicaPosition| (NodeName(acked.node), Position::new(released.epoch, acked.lsn));
    Ok(HandedOver {
        stream: StreamId(head.stream),
        released: released.into(),
        floor: Timestamp(head.floor),
        window_low: Timestamp(head.window_low),
        outcome_low: Timestamp(head.outcome_low),
        recent: Vec::new(),
        votes: Vec::new(),
        dependencies: head.dependencies.into_iter().map(Into::into).collect(),
        raise_floor: Timestamp(head.raise_floor),
        raised: head.raised.into_iter().map(floor).collect(),
        locks: Vec::new(),
        grace: Duration::from_millis(head.grace_ms),
        is_sealed: head.is_sealed,
        acknowledged: head.acknowledged.into_iter().map(position).collect(),
    })
}

fn vote_from_wire(vote: internal::HandedVote) -> KvResult<HandedVote> {
    let (name, deleted) = match vote.deleting {
        Some(deleting) => (deleting.attempt, deleting.ranges),
        None => (vote.attempt, Vec::new()),
    };
    let name = name.as_ref();
    let attempt = Attempt::try_from(name.ok_or_else(|| KvError::invalid("an attempt is not named"))?)?;
    Ok(HandedVote {
        prepare: OpenPrepare {
            attempt,
            start: Timestamp(vote.start),
            lower: Timestamp(vote.lower),
            promise: Timestamp(vote.promise),
        },
        written: vote.keys.into_iter().map(Key).collect(),
        reads: vote.reads.into_iter().map(KeyRange::from).collect(),
        deleted: deleted.into_iter().map(KeyRange::from).collect(),
    })
}

#[cfg(test)]
mod tests {
    use meridian_protocol::locks::{LockAction, LockerRequest};
    use meridian_types::{Epoch, Lock, LockMode, LockWait, LockerId, Lsn, TxnId};

    use super::*;

    fn txn(number: u128) -> TxnId {
        TxnId::from_slice(&number.to_be_bytes()).unwrap()
    }

    fn handed() -> HandedOver {
        let attempt = Attempt {
            txn: txn(7),
            number: 2,
            home: StreamId(3),
            home_epoch: Epoch(4),
        };
        let write = |number: u32| CommittedWrite {
            key: Key::from(format!("{number:0>400}").as_str()),
            at: Timestamp(1_000_000 - u64::from(number)),
            txn: txn(u128::from(number)),
        };
        HandedOver {
            stream: StreamId(1),
            released: Position::new(5, 6),
            floor: Timestamp(7),
            window_low: Timestamp(8),
            outcome_low: Timestamp(9),
            recent: (0..10_000).map(write).collect(),
            votes: vec![HandedVote {
                prepare: OpenPrepare {
                    attempt,
                    start: Timestamp(10),
                    lower: Timestamp(11),
                    promise: Timestamp(12),
                },
                written: vec![Key::from("a"), Key::from("")],
                reads: vec![KeyRange::all(), KeyRange::point(Key::from("b"))],
                deleted: vec![KeyRange::prefix(Key::from("c"))],
            }],
            dependencies: vec![(StreamId(2), Lsn(3))],
            raise_floor: Timestamp(13),
            raised: [(StreamId(2), Timestamp(12))].into(),
            grace: Duration::from_millis(16),
            is_sealed: true,
            acknowledged: vec![(NodeName::from("j1"), Position::new(5, 4))],
            locks: vec![LockerRequest {
                locker: LockerId {
                    session: 14,
                    scope: 15,
                },
                action: LockAction::Take(LockWait::Together),
                locks: vec![Lock {
                    key: Key::from("d"),
                    mode: LockMode::ForShare,
                }],
                is_firm: true,
            }],
        }
    }

    #[test]
    fn parts_are_bounded_and_join_to_the_whole_state() {
        let parts = to_parts(&handed());
        assert!(parts.len() > 4 && parts.iter().all(|part| part.encoded_len() <= PART_BYTES + 1_024));
        let mut assembly = Assembly::default();
        let mut whole = None;
        for part in parts {
            assert_eq!(whole, None);
            whole = assembly.add(part, usize::MAX).unwrap();
        }
        assert_eq!(whole, Some(handed()));
    }

    #[test]
    fn state_that_is_too_long_or_has_no_head_is_refused() {
        let mut parts = to_parts(&handed()).into_iter();
        let mut assembly = Assembly::default();
        parts.next().map(|head| assembly.add(head, 1_000).unwrap());
        assert!(parts.any(|part| assembly.add(part, 2_000_000).is_err()));
        let last = to_parts(&handed()).pop().unwrap();
        assert!(Assembly::default().add(last, usize::MAX).is_err());
    }
}
