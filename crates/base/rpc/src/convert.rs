//! Conversions between the messages of `proto/` and the types of `meridian_types`.

use bytes::Bytes;
use meridian_types::{
    Attempt, Closure, CommitToken, Epoch, Key, KeyRange, LogBase, Lsn, NodeName, Position, RangeId, StreamId,
    Timestamp, TxnId, Write, limits,
};

use crate::error::{KvError, check_limit};
use crate::{internal, v1};

impl From<Position> for internal::Position {
    fn from(position: Position) -> Self {
        Self {
            epoch: position.epoch.0,
            lsn: position.lsn.0,
        }
    }
}

impl From<LogBase> for internal::LogBase {
    fn from(base: LogBase) -> Self {
        Self {
            position: Some(base.position.into()),
            last_commit: base.last_commit.0,
            lease_end: base.lease_end.0,
        }
    }
}

impl From<internal::LogBase> for LogBase {
    fn from(base: internal::LogBase) -> Self {
        Self {
            position: base.position.map(Position::from).unwrap_or_default(),
            last_commit: Timestamp(base.last_commit),
            lease_end: Timestamp(base.lease_end),
        }
    }
}

impl From<(StreamId, Lsn)> for internal::StreamLsn {
    fn from((stream, lsn): (StreamId, Lsn)) -> Self {
        Self {
            stream: stream.0,
            lsn: lsn.0,
        }
    }
}

impl From<internal::StreamLsn> for (StreamId, Lsn) {
    fn from(at: internal::StreamLsn) -> Self {
        (StreamId(at.stream), Lsn(at.lsn))
    }
}

impl From<Closure> for internal::Closure {
    fn from(closed_ts: Closure) -> Self {
        Self {
            range: closed_ts.range.0,
            epoch: closed_ts.epoch.0,
            closed: closed_ts.x.0,
            after: closed_ts.after.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<internal::Closure> for Closure {
    fn from(closed_ts: internal::Closure) -> Self {
        Self {
            range: RangeId(closed_ts.range),
            epoch: Epoch(closed_ts.epoch),
            x: Timestamp(closed_ts.closed),
            after: closed_ts.after.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<internal::Position> for Position {
    fn from(position: internal::Position) -> Self {
        Self {
            epoch: Epoch(position.epoch),
            lsn: Lsn(position.lsn),
        }
    }
}

impl From<CommitToken> for v1::CommitToken {
    fn from(token: CommitToken) -> Self {
        Self {
            txn_id: token.txn.to_bytes(),
            start: token.start.0,
            home: token.home.map_or(0, |stream| stream.0),
        }
    }
}

impl TryFrom<&v1::CommitToken> for CommitToken {
    type Error = KvError;

    fn try_from(token: &v1::CommitToken) -> Result<Self, KvError> {
        Ok(Self {
            txn: txn_id(&token.txn_id)?,
            start: Timestamp(token.start),
            home: (token.home != 0).then_some(StreamId(token.home)),
        })
    }
}

impl From<Attempt> for internal::AttemptName {
    fn from(attempt: Attempt) -> Self {
        Self {
            txn: attempt.txn.to_bytes(),
            number: attempt.number,
            home: attempt.home.0,
            home_epoch: attempt.home_epoch.0,
        }
    }
}

impl TryFrom<&internal::AttemptName> for Attempt {
    type Error = KvError;

    fn try_from(name: &internal::AttemptName) -> Result<Self, KvError> {
        Ok(Self {
            txn: txn_id(&name.txn)?,
            number: name.number,
            home: StreamId(name.home),
            home_epoch: Epoch(name.home_epoch),
        })
    }
}

impl From<KeyRange> for internal::ReadRange {
    fn from(range: KeyRange) -> Self {
        let (start, end) = range_to_bytes(range);
        Self { start, end }
    }
}

impl From<internal::ReadRange> for KeyRange {
    fn from(range: internal::ReadRange) -> Self {
        range_from_bytes(range.start, range.end)
    }
}

impl From<KeyRange> for internal::DeletedRange {
    fn from(range: KeyRange) -> Self {
        let (start, end) = range_to_bytes(range);
        Self { start, end }
    }
}

impl From<internal::DeletedRange> for KeyRange {
    fn from(range: internal::DeletedRange) -> Self {
        range_from_bytes(range.start, range.end)
    }
}

impl From<Write> for internal::WriteRecord {
    fn from(write: Write) -> Self {
        Self {
            key: write.key.0,
            value: write.value,
        }
    }
}

impl From<internal::WriteRecord> for Write {
    fn from(write: internal::WriteRecord) -> Self {
        Self {
            key: Key(write.key),
            value: write.value,
        }
    }
}

/// Reads a transaction id from a message.
pub fn txn_id(bytes: &[u8]) -> Result<TxnId, KvError> {
    TxnId::from_slice(bytes)
        .ok_or_else(|| KvError::invalid(format!("a transaction id has 16 bytes, not {}", bytes.len())))
}

/// Reads a range from a message, where an empty end means "without end".
pub fn range_from_bytes(start: Bytes, end: Bytes) -> KeyRange {
    KeyRange {
        start: Key(start),
        end: (!end.is_empty()).then_some(Key(end)),
    }
}

/// The further ranges of a scan. Refused unless each begins at or after the end of the one before.
pub fn ascending_ranges(first: &KeyRange, further: Vec<v1::KeySpan>) -> Result<Vec<KeyRange>, KvError> {
    let bytes = further.iter().map(|span| span.start.len() + span.end.len()).sum();
    check_limit(
        "further ranges of one scan",
        further.len(),
        limits::MAX_BATCH_KEYS,
    )?;
    check_limit(
        "bytes of the ranges of one scan",
        bytes,
        limits::MAX_SCAN_RANGE_BYTES,
    )?;
    let further = further
        .into_iter()
        .map(|span| range_from_bytes(span.start, span.end));
    let further: Vec<KeyRange> = further.collect();
    let follows = |(before, range): (&KeyRange, &KeyRange)| {
        !before.is_empty() && !range.is_empty() && before.end.as_ref().is_some_and(|end| *end <= range.start)
    };
    let is_ascending = [first].into_iter().chain(&further).zip(&further).all(follows);
    match is_ascending {
        true => Ok(further),
        false => Err(KvError::invalid(
            "the ranges of a scan must be ascending, disjoint and not empty",
        )),
    }
}

/// The ranges of a request for a change, after a check of all its limits.
pub fn changed_ranges(request: &v1::FirstChangeRequest) -> Result<Vec<KeyRange>, KvError> {
    let keys = &request.keys;
    check_limit("keys to validate", keys.len(), limits::MAX_BATCH_KEYS)?;
    let bytes = keys.iter().map(Bytes::len).sum();
    check_limit("bytes of keys to validate", bytes, limits::MAX_TXN_READ_BYTES)?;
    if !keys.is_sorted() {
        return Err(KvError::invalid("the keys to validate must be ascending"));
    }
    let Some((first, further)) = request.spans.split_first() else {
        return Ok(Vec::new());
    };
    let first = range_from_bytes(first.start.clone(), first.end.clone());
    let further = ascending_ranges(&first, further.to_vec())?;
    Ok([first].into_iter().chain(further).collect())
}

/// The inverse of [`range_from_bytes`].
pub fn range_to_bytes(range: KeyRange) -> (Bytes, Bytes) {
    (range.start.0, range.end.map(|end| end.0).unwrap_or_default())
}

pub(crate) fn names_to_wire<'a>(nodes: impl IntoIterator<Item = &'a NodeName>) -> Vec<String> {
    nodes.into_iter().map(|node| node.0.clone()).collect()
}
