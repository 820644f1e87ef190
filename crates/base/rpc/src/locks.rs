//! Conversions between the messages about locks and additions, and the types of `meridian_types`.

use std::time::Duration;

use meridian_types::{
    Addition, AtomicOperation, Grant, Key, KeyRange, Lock, LockEntry, LockMode, LockWaiting, LockerId,
    NumberEncoding, limits, millis,
};

use crate::convert::{range_from_bytes, range_to_bytes};
use crate::error::KvError;
use crate::v1;
use crate::v1::addition::Encoding;

/// The value of `wanted` that makes a renewal a confirmation (R23a). Nodes that do not know it
/// renew the locks, and name none as lost.
pub const CONFIRMING: u32 = u32::MAX;
/// The value of `wanted` with which a wait says that its locker relies on none of the locks yet.
/// All ranges may then be tried at once, and locks be released again (R23b).
pub const CONCURRENT: u32 = u32::MAX - 1;
/// The same, also for a release, but owners in other regions are not awaited. The answer names
/// their locks. Nodes that do not know these two values await each owner.
pub const UNAWAITED: u32 = u32::MAX - 2;
/// How many requests the owners relay for one request for locks (R36).
pub const MAX_RELAYED: usize = 64;

/// Joins the `newest_skipped` of two answers. As at an owner, a write prevails over
/// [`Grant::CROWDED`], which later answers repeat.
pub fn join_skipped(one: u64, other: u64) -> u64 {
    let (lower, upper) = (one.min(other), one.max(other));
    if upper == Grant::CROWDED.0 && lower > 0 {
        lower
    } else {
        upper
    }
}

impl From<KeyRange> for v1::KeySpan {
    fn from(range: KeyRange) -> Self {
        let (start, end) = range_to_bytes(range);
        Self { start, end }
    }
}

impl From<v1::KeySpan> for KeyRange {
    fn from(span: v1::KeySpan) -> Self {
        range_from_bytes(span.start, span.end)
    }
}

impl From<LockerId> for v1::Locker {
    fn from(LockerId { session, scope }: LockerId) -> Self {
        Self { session, scope }
    }
}

impl TryFrom<v1::Locker> for LockerId {
    type Error = KvError;

    fn try_from(v1::Locker { session, scope }: v1::Locker) -> Result<Self, KvError> {
        match session {
            0 => Err(KvError::invalid("a locker needs a session other than 0")),
            _ => Ok(Self { session, scope }),
        }
    }
}

impl From<Lock> for v1::Lock {
    fn from(lock: Lock) -> Self {
        Self {
            key: lock.key.0,
            mode: lock.mode.to_wire(),
        }
    }
}

impl TryFrom<v1::Lock> for Lock {
    type Error = KvError;

    fn try_from(v1::Lock { key, mode }: v1::Lock) -> Result<Self, KvError> {
        let (got, limit) = (key.len(), limits::MAX_KEY_BYTES);
        if !(1..=limit).contains(&got) {
            return Err(KvError::invalid(format!(
                "a locked key has {got} bytes, but must have 1 to {limit}"
            )));
        }
        let unknown = || KvError::invalid(format!("{mode} is not a mode of locks"));
        Ok(Self {
            key: Key(key),
            mode: LockMode::from_wire(mode).ok_or_else(unknown)?,
        })
    }
}

impl From<LockEntry> for v1::LockEntry {
    fn from(entry: LockEntry) -> Self {
        let is_waiting = entry.waiting.is_some();
        let waiting = entry.waiting.unwrap_or_default();
        Self {
            lock: Some(entry.lock.into()),
            locker: Some(entry.locker.into()),
            is_waiting,
            waited_ms: millis(waiting.waited),
            blocked_by: waiting.blocked_by,
            waits_for: waiting.waits_for,
        }
    }
}

impl TryFrom<v1::LockEntry> for LockEntry {
    type Error = KvError;

    fn try_from(entry: v1::LockEntry) -> Result<Self, KvError> {
        Ok(Self {
            lock: entry.lock.unwrap_or_default().try_into()?,
            locker: entry.locker.unwrap_or_default().try_into()?,
            waiting: entry.is_waiting.then_some(LockWaiting {
                waited: Duration::from_millis(entry.waited_ms),
                blocked_by: entry.blocked_by,
                waits_for: entry.waits_for,
            }),
        })
    }
}

impl From<AtomicOperation> for v1::AtomicOperation {
    fn from(operation: AtomicOperation) -> Self {
        match operation {
            AtomicOperation::Add => Self::Add,
            AtomicOperation::Min => Self::Min,
            AtomicOperation::Max => Self::Max,
        }
    }
}

impl TryFrom<v1::AtomicOperation> for AtomicOperation {
    type Error = KvError;

    fn try_from(operation: v1::AtomicOperation) -> Result<Self, KvError> {
        match operation {
            v1::AtomicOperation::Add => Ok(Self::Add),
            v1::AtomicOperation::Min => Ok(Self::Min),
            v1::AtomicOperation::Max => Ok(Self::Max),
            v1::AtomicOperation::Unspecified => Err(KvError::invalid("the atomic operation is unknown")),
        }
    }
}

impl From<Addition> for v1::Addition {
    fn from(addition: Addition) -> Self {
        let encoding = match addition.encoding {
            NumberEncoding::Text => Encoding::Text,
            NumberEncoding::Integer => Encoding::Integer,
            NumberEncoding::Numeric => Encoding::Numeric,
        };
        Self {
            key: addition.key.0,
            prefix: u32::try_from(addition.prefix).unwrap_or(u32::MAX),
            suffix: u32::try_from(addition.suffix).unwrap_or(u32::MAX),
            encoding: encoding.into(),
            operation: v1::AtomicOperation::from(addition.operation).into(),
            operand: addition.operand,
            low: addition.low,
            high: addition.high,
        }
    }
}

impl TryFrom<v1::Addition> for Addition {
    type Error = KvError;

    fn try_from(addition: v1::Addition) -> Result<Self, KvError> {
        let encoding = match addition.encoding() {
            Encoding::Text => NumberEncoding::Text,
            Encoding::Integer => NumberEncoding::Integer,
            Encoding::Numeric => NumberEncoding::Numeric,
            Encoding::Unspecified => return Err(KvError::invalid("the encoding of an addition is unknown")),
        };
        Ok(Self {
            operation: addition.operation().try_into()?,
            key: Key(addition.key),
            prefix: addition.prefix as usize,
            suffix: addition.suffix as usize,
            encoding,
            operand: addition.operand,
            low: addition.low,
            high: addition.high,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_survives_its_message_and_an_incomplete_one_is_refused() {
        let entry = LockEntry {
            lock: Lock {
                key: "k".into(),
                mode: LockMode::ForAddition,
            },
            locker: LockerId { session: 1, scope: 2 },
            waiting: Some(LockWaiting {
                waited: Duration::from_millis(3),
                blocked_by: vec![4, 5],
                waits_for: vec![5],
            }),
        };
        let message = v1::LockEntry::from(entry.clone());
        assert_eq!(message.lock.as_ref().unwrap().mode(), v1::lock::Mode::ForAddition);
        assert_eq!(LockEntry::try_from(message).ok(), Some(entry));
        assert!(Lock::try_from(v1::Lock::default()).is_err());
        assert!(LockerId::try_from(v1::Locker::default()).is_err());
        assert!(Addition::try_from(v1::Addition::default()).is_err());
    }
}
