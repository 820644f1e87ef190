//! Add, min and max on values in decimal text (R26).
//!
//! The transaction reads the key and writes the result like any other. The commit adds a hint, with
//! which the owner can repeat the operation on a newer value instead of reporting a conflict. The
//! hint is left out if anything else in the transaction may depend on the key.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};

use bytes::Bytes;
use meridian_rpc::error::KvResult;
use meridian_rpc::shorten::ShortKey;
use meridian_rpc::{KvError, v1};
use meridian_types::{AtomicOperation, Key, KeyRange};

use crate::buffer::{ENTRY_OVERHEAD, check_key, compact};

/// One operation on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Atomic {
    pub(crate) key: Key,
    operation: AtomicOperation,
    operand: i64,
}

impl Atomic {
    /// Reads and checks a request.
    pub(crate) fn new(request: v1::AtomicRequest) -> KvResult<Self> {
        check_key(&request.key)?;
        let operation = request.operation().try_into()?;
        Ok(Self {
            key: Key(compact(request.key)),
            operation,
            operand: request.operand,
        })
    }

    /// The value that replaces `value`.
    pub(crate) fn apply(&self, value: Option<&Bytes>) -> KvResult<Bytes> {
        let Some(value) = value else {
            return Ok(self.operand.to_string().into());
        };
        let key = ShortKey(&self.key);
        let number = std::str::from_utf8(value).ok().and_then(|text| text.parse().ok());
        let number: i64 = number.ok_or_else(|| {
            KvError::invalid(format!(
                "the value of key {key} is not a 64-bit integer in decimal text; put a number there, or delete the key"
            ))
        })?;
        let result = self.operation.apply(number, self.operand).ok_or_else(|| {
            KvError::invalid(format!(
                "adding {} to key {key} leaves the range of 64-bit integers; put a number closer to 0 there first",
                self.operand
            ))
        })?;
        Ok(result.to_string().into())
    }

    /// One operation with the effect of both, if there is one.
    fn after(&self, earlier: &Self) -> Option<Self> {
        let operand = self.operation.apply(earlier.operand, self.operand)?;
        (self.operation == earlier.operation).then(|| Self {
            operand,
            ..self.clone()
        })
    }

    fn into_addition(self) -> v1::Addition {
        v1::Addition {
            key: self.key.0,
            prefix: 0,
            suffix: 0,
            encoding: v1::addition::Encoding::Text.into(),
            operation: v1::AtomicOperation::from(self.operation).into(),
            operand: self.operand,
            low: i64::MIN,
            high: i64::MAX,
        }
    }
}

/// The atomic operations of a transaction that an owner may repeat.
///
/// Every transaction records here what it has read, so that takes no allocation. It may name too
/// many keys, which only costs a hint.
#[derive(Debug, Default)]
pub(crate) struct Repeatable {
    /// Invariant: the buffered write of each key is the result of this operation on the snapshot.
    atomics: BTreeMap<Key, Atomic>,
    /// A Bloom filter of the keys that were read.
    read: [u64; 8],
    /// Includes all ranges that were scanned or deleted.
    scanned: Option<KeyRange>,
}

/// The two bits of a key in the Bloom filter, each as the index of a word and a mask.
fn bits(key: &[u8]) -> [(usize, u64); 2] {
    // `DefaultHasher::new` has fixed keys, so a simulation is deterministic.
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    let [a, b, c, d, ..] = hasher.finish().to_le_bytes();
    [(a, b), (c, d)].map(|(word, bit)| (usize::from(word % 8), 1 << (bit % 64)))
}

impl Repeatable {
    pub(crate) fn on_read(&mut self, key: &[u8]) {
        for (word, mask) in bits(key) {
            self.read[word] |= mask;
        }
    }

    /// Records a scan or the deletion of a range.
    pub(crate) fn on_range(&mut self, range: &KeyRange) {
        let KeyRange { start, end } = range.clone();
        self.scanned = Some(match self.scanned.take() {
            None => KeyRange { start, end },
            Some(earlier) => KeyRange {
                start: start.min(earlier.start),
                end: end.zip(earlier.end).map(|(a, b)| a.max(b)),
            },
        });
    }

    /// Records a write, and returns the operation that it has replaced.
    pub(crate) fn on_write(&mut self, key: &Key) -> Option<Atomic> {
        self.atomics.remove(key)
    }

    /// Records a rollback to a savepoint, which may have undone any of the operations.
    pub(crate) fn on_undo(&mut self) {
        self.atomics.clear();
    }

    /// Records an operation on the value of the snapshot, or on the result of `earlier`.
    pub(crate) fn on_atomic(&mut self, atomic: &Atomic, earlier: Option<Atomic>) {
        let whole = earlier.map_or_else(|| Some(atomic.clone()), |earlier| atomic.after(&earlier));
        self.atomics.extend(whole.map(|whole| (whole.key.clone(), whole)));
    }

    /// Estimated memory. The keys are shared with the buffered writes.
    pub(crate) fn held_bytes(&self) -> usize {
        self.atomics.len() * ENTRY_OVERHEAD
    }

    /// The hints for the commit.
    pub(crate) fn into_additions(self) -> Vec<v1::Addition> {
        let is_seen = |key: &[u8]| {
            bits(key).iter().all(|(word, mask)| self.read[*word] & mask != 0)
                || self.scanned.as_ref().is_some_and(|range| range.contains(key))
        };
        let atomics = self.atomics.into_values();
        let unseen = atomics.filter(|atomic| !is_seen(atomic.key.as_ref()));
        unseen.map(Atomic::into_addition).collect()
    }
}

#[cfg(test)]
mod tests {
    use AtomicOperation::{Add, Max, Min};

    use super::*;

    fn atomic(key: &str, operation: AtomicOperation, operand: i64) -> Atomic {
        Atomic {
            key: key.into(),
            operation,
            operand,
        }
    }

    #[test]
    fn operations_work_on_decimal_text() {
        let apply = |operation, operand, value: Option<&'static str>| {
            atomic("k", operation, operand).apply(value.map(Bytes::from).as_ref())
        };
        for (operation, value, result) in [
            (Add, None, "5"),
            (Min, None, "5"),
            (Max, None, "5"),
            (Add, Some("-12"), "-7"),
            (Min, Some("007"), "5"),
            (Max, Some("007"), "7"),
        ] {
            assert_eq!(apply(operation, 5, value).unwrap(), result);
        }
        for value in ["", "1.5", " 1", "9223372036854775808"] {
            let error = apply(Max, 1, Some(value)).unwrap_err().to_string();
            assert!(error.contains("put a number there"), "{error}");
        }
        let error = apply(Add, 1, Some("9223372036854775807")).unwrap_err();
        assert!(error.to_string().contains("leaves the range"), "{error}");
    }

    #[test]
    fn only_keys_on_which_nothing_else_depends_get_a_hint() {
        let mut repeatable = Repeatable::default();
        repeatable.on_read(b"read");
        for (key, operation, operand) in [
            ("read", Add, 1),
            ("scanned", Add, 1),
            ("written", Add, 1),
            ("mixed", Add, 1),
            ("mixed", Max, 1),
            ("huge", Add, i64::MAX),
            ("huge", Add, 1),
            ("least", Min, 3),
            ("least", Min, 4),
            ("total", Add, 3),
            ("total", Add, 4),
        ] {
            let atomic = atomic(key, operation, operand);
            let earlier = repeatable.on_write(&atomic.key);
            repeatable.on_atomic(&atomic, earlier);
        }
        repeatable.on_range(&KeyRange::prefix("s".into()));
        repeatable.on_write(&"written".into());
        let expected = [atomic("least", Min, 3), atomic("total", Add, 7)];
        assert_eq!(repeatable.into_additions(), expected.map(Atomic::into_addition));
    }
}
