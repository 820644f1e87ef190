//! The write set of a transaction: its buffered writes, with savepoints.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_rpc::KvError;
use meridian_rpc::error::{KvResult, check_limit};
use meridian_types::{Key, KeyRange, Write, limits};

use crate::deleted::DeletedRanges;

/// Estimated bytes of an entry besides its key and value.
pub(crate) const ENTRY_OVERHEAD: usize = 96;
/// Longest name of a savepoint, in bytes.
const MAX_SAVEPOINT_NAME: usize = 256;
/// Most bytes of overwritten values that savepoints may keep.
const MAX_UNDO_BYTES: usize = 4 * limits::MAX_TXN_BYTES;
/// Payloads up to this size are copied out of the message that contains them. Otherwise the whole
/// message would stay in memory as long as the transaction is open.
const COPY_BELOW: usize = 16 << 10;

/// Refuses a key that is empty or too long.
pub(crate) fn check_key(key: &[u8]) -> KvResult<()> {
    if key.is_empty() {
        return Err(KvError::invalid("a key has at least 1 byte"));
    }
    check_limit("key length in bytes", key.len(), limits::MAX_KEY_BYTES)
}

/// Refuses a range bound that is longer than any useful one: a key and the byte of its successor.
pub(crate) fn check_bound(bound: &[u8]) -> KvResult<()> {
    check_limit(
        "length of a range's bound in bytes",
        bound.len(),
        limits::MAX_KEY_BYTES + 1,
    )
}

/// Copies small payloads out of their message.
pub(crate) fn compact(bytes: Bytes) -> Bytes {
    if bytes.len() <= COPY_BELOW {
        Bytes::copy_from_slice(&bytes)
    } else {
        bytes
    }
}

/// A buffered write: the new value, or `None` for a deletion.
pub(crate) type Buffered = Option<Bytes>;

/// The writes of one transaction, and what its savepoints need to undo them.
///
/// A range is deleted before `writes` are applied: a write of one of its keys came later.
///
/// Invariants: `bytes` is the sum of the lengths of keys and values in `writes`. The `undo` of a
/// savepoint holds the earlier state of each key that was written after that savepoint and before
/// the next one.
#[derive(Debug, Default)]
pub(crate) struct WriteBuffer {
    writes: BTreeMap<Key, Buffered>,
    bytes: usize,
    deleted: DeletedRanges,
    savepoints: Vec<Savepoint>,
    undo_entries: usize,
    undo_bytes: usize,
}

#[derive(Debug)]
struct Savepoint {
    name: String,
    /// The key's earlier buffered write; `None` if it had none.
    undo: BTreeMap<Key, Option<Buffered>>,
    /// The ranges that were deleted before it.
    deleted: DeletedRanges,
}

/// Refuses a write set that is too large for one transaction.
pub(crate) fn check_size(keys: usize, bytes: usize) -> KvResult<()> {
    check_limit("keys written by the transaction", keys, limits::MAX_TXN_KEYS)?;
    check_limit("bytes written by the transaction", bytes, limits::MAX_TXN_BYTES)
}

/// The bytes of a write that count against that limit.
pub(crate) fn size(key: &Key, value: &Buffered) -> usize {
    key.0.len() + value.as_ref().map_or(0, Bytes::len)
}

impl WriteBuffer {
    /// Refuses keys and values that exceed a limit.
    pub(crate) fn check(key: &[u8], value: Option<&Bytes>, max_value_bytes: usize) -> KvResult<()> {
        check_key(key)?;
        let length = value.map_or(0, Bytes::len);
        check_limit("value length in bytes", length, max_value_bytes)
    }

    /// Buffers a write. If it exceeds a limit of the transaction, nothing changes.
    pub(crate) fn write(&mut self, key: Key, value: Buffered) -> KvResult<()> {
        // Large transactions write in the order of their keys.
        let is_last = self.writes.last_key_value().is_none_or(|(last, _)| *last < key);
        let old = if is_last { None } else { self.writes.get(&key) };
        let old_size = old.map_or(0, |old| size(&key, old));
        let bytes = self.bytes - old_size + size(&key, &value);
        let keys = self.writes.len() + usize::from(old.is_none());
        check_size(keys, bytes)?;
        self.keep_for_undo(&key)?;
        self.bytes = bytes;
        self.writes.insert(key, value);
        Ok(())
    }

    /// Deletes all keys of a range. If that exceeds a limit of the transaction, nothing changes.
    pub(crate) fn clear(&mut self, range: KeyRange) -> KvResult<()> {
        let deleted = self.deleted.with(range.clone());
        check_limit(
            "ranges deleted by the transaction",
            deleted.len(),
            limits::MAX_TXN_DELETED_RANGES,
        )?;
        let own = self.writes.range::<[u8], _>(range.bounds());
        let own: Vec<Key> = own.map(|(key, _)| key.clone()).collect();
        own.iter().try_for_each(|key| self.keep_for_undo(key))?;
        own.into_iter().for_each(|key| self.restore(key, None));
        self.deleted = deleted;
        Ok(())
    }

    fn keep_for_undo(&mut self, key: &Key) -> KvResult<()> {
        let Some(savepoint) = self.savepoints.last_mut() else {
            return Ok(());
        };
        if savepoint.undo.contains_key(key) {
            return Ok(());
        }
        let before = self.writes.get(key).cloned();
        let kept = self.undo_bytes + key.0.len() + before.as_ref().map_or(0, |old| size(key, old));
        check_limit(
            "bytes kept for the transaction's savepoints",
            kept,
            MAX_UNDO_BYTES,
        )?;
        self.undo_bytes = kept;
        self.undo_entries += 1;
        savepoint.undo.insert(key.clone(), before);
        Ok(())
    }

    /// Opens a savepoint. An open savepoint with the same name stays and is hidden by this one.
    pub(crate) fn savepoint(&mut self, name: String) -> KvResult<()> {
        check_limit(
            "length of a savepoint's name in bytes",
            name.len(),
            MAX_SAVEPOINT_NAME,
        )?;
        check_limit(
            "open savepoints",
            self.savepoints.len() + 1,
            limits::MAX_SAVEPOINTS,
        )?;
        self.savepoints.push(Savepoint {
            name,
            undo: BTreeMap::new(),
            deleted: self.deleted.clone(),
        });
        Ok(())
    }

    /// Undoes all writes since the newest savepoint with this name. That savepoint stays open;
    /// later ones are removed.
    pub(crate) fn rollback_to(&mut self, name: &str) -> KvResult<()> {
        let found = self
            .savepoints
            .iter()
            .rposition(|savepoint| savepoint.name == name);
        let Some(index) = found else {
            return Err(KvError::invalid(format!("no savepoint is named {name:?}")));
        };
        let undone = self.savepoints.split_off(index);
        if let Some(savepoint) = undone.first() {
            self.deleted = savepoint.deleted.clone();
        }
        for savepoint in undone.into_iter().rev() {
            for (key, before) in savepoint.undo {
                self.undo_entries -= 1;
                self.undo_bytes -= key.0.len() + before.as_ref().map_or(0, |old| size(&key, old));
                self.restore(key, before);
            }
        }
        self.savepoint(name.to_owned())
    }

    /// Removes the newest savepoint without undoing its writes. The previous savepoint takes over
    /// its undo data.
    pub(crate) fn release_newest(&mut self) {
        let Some(released) = self.savepoints.pop() else {
            return;
        };
        for (key, before) in released.undo {
            let kept = key.0.len() + before.as_ref().map_or(0, |old| size(&key, old));
            let older = self.savepoints.last_mut().map(|savepoint| &mut savepoint.undo);
            match older.map(|undo| undo.entry(key)) {
                Some(std::collections::btree_map::Entry::Vacant(entry)) => {
                    entry.insert(before);
                }
                _ => {
                    self.undo_entries -= 1;
                    self.undo_bytes -= kept;
                }
            }
        }
    }

    fn restore(&mut self, key: Key, before: Option<Buffered>) {
        if let Some(current) = self.writes.get(&key) {
            self.bytes -= size(&key, current);
        }
        match before {
            Some(value) => {
                self.bytes += size(&key, &value);
                self.writes.insert(key, value);
            }
            None => {
                self.writes.remove(&key);
            }
        }
    }

    /// The transaction's own write to the key, if any.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Buffered> {
        let own = self.writes.get(key).cloned();
        own.or_else(|| self.deleted.contains(key).then_some(None))
    }

    /// The ranges that the transaction has deleted. Writes of keys in them came later.
    pub(crate) fn deleted(&self) -> &DeletedRanges {
        &self.deleted
    }

    /// The transaction's own writes in the range, in key order. Payloads are shared, not copied.
    pub(crate) fn slice(&self, range: &KeyRange) -> Vec<(Key, Buffered)> {
        self.writes
            .range::<[u8], _>(range.bounds())
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect()
    }

    /// The written keys.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.writes.keys().map(AsRef::as_ref)
    }

    /// Estimated memory of the writes and the savepoints' undo data.
    pub(crate) fn held_bytes(&self) -> usize {
        let entries = self.writes.len() + self.undo_entries + self.savepoints.len();
        self.bytes + self.undo_bytes + entries * ENTRY_OVERHEAD + self.deleted_bytes()
    }

    /// Estimated memory of the deleted ranges. Savepoints share their bounds.
    fn deleted_bytes(&self) -> usize {
        if self.deleted.is_empty() {
            // Then there were none at the savepoints either.
            return 0;
        }
        let kept = self.savepoints.iter().map(|savepoint| savepoint.deleted.len());
        self.deleted.bytes() + (self.deleted.len() + kept.sum::<usize>()) * ENTRY_OVERHEAD
    }

    /// The most that one more write can add to [`Self::held_bytes`].
    pub(crate) fn growth(&self, key: &Key, value: &Buffered) -> usize {
        let undo = if self.savepoints.is_empty() {
            0
        } else {
            let before = self.writes.get(key).map_or(0, |old| size(key, old));
            before + key.0.len() + ENTRY_OVERHEAD
        };
        size(key, value) + ENTRY_OVERHEAD + undo
    }

    /// Whether the transaction has written nothing.
    pub(crate) fn is_empty(&self) -> bool {
        self.writes.is_empty() && self.deleted.is_empty()
    }

    /// The deleted ranges and the writes after them, in key order.
    pub(crate) fn into_parts(self) -> (Vec<KeyRange>, Vec<Write>) {
        let writes = self.writes.into_iter().map(|(key, value)| Write { key, value });
        (self.deleted.iter().cloned().collect(), writes.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[derive(Clone, Debug)]
    enum Step {
        Write(u8, Option<u8>),
        Savepoint(u8),
        RollbackTo(u8),
        Release,
        Clear(u8, u8),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            4 => (0..6u8, any::<Option<u8>>()).prop_map(|(key, value)| Step::Write(key, value)),
            1 => (0..3u8).prop_map(Step::Savepoint),
            1 => (0..3u8).prop_map(Step::RollbackTo),
            1 => Just(Step::Release),
            1 => (0..6u8, 0..7u8).prop_map(|(from, to)| Step::Clear(from, to)),
        ]
    }

    fn key(key: u8) -> Key {
        Key::from(&[b'k', key][..])
    }

    proptest! {
        /// Compares with a model that copies all writes at each savepoint.
        #[test]
        fn savepoints_restore_exactly(steps in prop::collection::vec(step(), 0..80)) {
            let mut buffer = WriteBuffer::default();
            let mut plain: BTreeMap<Key, Buffered> = BTreeMap::new();
            let mut deleted = [false; 6];
            let mut copies: Vec<(u8, BTreeMap<Key, Buffered>, [bool; 6])> = Vec::new();
            for step in steps {
                match step {
                    Step::Write(k, v) => {
                        let value = v.map(|v| Bytes::from(vec![v; usize::from(v)]));
                        buffer.write(key(k), value.clone()).unwrap();
                        plain.insert(key(k), value);
                    }
                    Step::Savepoint(name) => {
                        buffer.savepoint(name.to_string()).unwrap();
                        copies.push((name, plain.clone(), deleted));
                    }
                    Step::RollbackTo(name) => {
                        let found = copies.iter().rposition(|(open, ..)| *open == name);
                        prop_assert_eq!(buffer.rollback_to(&name.to_string()).is_ok(), found.is_some());
                        if let Some(found) = found {
                            copies.truncate(found + 1);
                            plain = copies[found].1.clone();
                            deleted = copies[found].2;
                        }
                    }
                    Step::Release => {
                        buffer.release_newest();
                        copies.pop();
                    }
                    Step::Clear(from, to) => {
                        let range = KeyRange::new(key(from), key(to));
                        plain.retain(|key, _| !range.contains(key.as_ref()));
                        (from..to).for_each(|key| deleted[usize::from(key)] = true);
                        buffer.clear(range).unwrap();
                    }
                }
                for number in 0..6u8 {
                    let own = plain.get(&key(number)).cloned();
                    let own = own.or(deleted[usize::from(number)].then_some(None));
                    prop_assert_eq!(buffer.get(key(number).as_ref()), own);
                }
                prop_assert_eq!(&buffer.writes, &plain);
                prop_assert_eq!(buffer.bytes, plain.iter().map(|(k, v)| size(k, v)).sum::<usize>());
                prop_assert_eq!(buffer.savepoints.len(), copies.len());
                let undo: usize = buffer.savepoints.iter().map(|savepoint| savepoint.undo.len()).sum();
                prop_assert_eq!(buffer.undo_entries, undo);
                let kept = buffer.savepoints.iter().flat_map(|savepoint| &savepoint.undo);
                let kept = kept.map(|(k, v)| k.0.len() + v.as_ref().map_or(0, |v| size(k, v)));
                prop_assert_eq!(buffer.undo_bytes, kept.sum::<usize>());
            }
        }
    }

    #[test]
    fn values_at_a_limit_are_accepted_and_larger_ones_refused() {
        let value = |length| Some(Bytes::from(vec![0; length]));
        assert!(WriteBuffer::check(b"", None, 0).is_err());
        for (length, fits) in [(1, true), (16_383, true), (16_384, true), (16_385, false)] {
            assert_eq!(
                WriteBuffer::check(&vec![1; length], None, 0).is_ok(),
                fits,
                "key of {length}"
            );
        }
        let mebibyte = 1 << 20;
        for (length, fits) in [(mebibyte - 1, true), (mebibyte, true), (mebibyte + 1, false)] {
            assert_eq!(
                WriteBuffer::check(b"k", value(length).as_ref(), mebibyte).is_ok(),
                fits,
                "value of {length}"
            );
        }

        let mut full = WriteBuffer::default();
        for n in 0..9 {
            full.write(Key::from(&[n][..]), value(mebibyte)).unwrap();
        }
        let left = limits::MAX_TXN_BYTES - 9 * (mebibyte + 1) - 1;
        let error = full.write(Key::from(&[99][..]), value(left + 1)).unwrap_err();
        assert_eq!(
            error,
            KvError::LimitExceeded {
                limit: "bytes written by the transaction".to_owned(),
                allowed: limits::MAX_TXN_BYTES as u64,
                got: limits::MAX_TXN_BYTES as u64 + 1,
            }
        );
        full.write(Key::from(&[99][..]), value(left)).unwrap();
        assert_eq!(full.bytes, limits::MAX_TXN_BYTES);

        let mut many = WriteBuffer::default();
        for n in 0..limits::MAX_TXN_KEYS {
            many.write(Key::from(format!("{n}").as_str()), None).unwrap();
        }
        assert!(many.write(Key::from("one more"), None).is_err());
        many.write(Key::from("17"), value(3)).unwrap();
    }
}
