//! The reserved keys of times to live and leases. Numbers in keys have 8 bytes, big-endian.
//!
//! | after [`LEASES_PREFIX`] | is | fields of its [`Record`] |
//! |---|---|---|
//! | `a` lease key | an attachment | |
//! | `d` lease | a deadline | `due` |
//! | `g` lease | a grant | `ttl_ms`, `user` |
//! | `k` key | an expiry | `ttl_ms` or `lease` |
//! | `q` due lease | an entry in the queue of leases | |
//! | `t` due key | an entry in the queue of keys | |
//!
//! Grant and deadline are separate keys, so that attaching does not conflict with renewing.

use bytes::Bytes;
use meridian_types::{Key, KeyRange, LEASES_PREFIX, Timestamp};
use prost::Message;

/// The value of a record.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Record {
    #[prost(uint64, tag = "1")]
    pub(super) ttl_ms: u64,
    #[prost(string, tag = "2")]
    pub(super) user: String,
    #[prost(uint64, tag = "3")]
    pub(super) lease: u64,
    #[prost(uint64, tag = "4")]
    pub(super) due: u64,
}

impl Record {
    pub(super) fn to_bytes(&self) -> Bytes {
        self.encode_to_vec().into()
    }
}

/// What the reaper has to look at, in the order of time. Leases have their own queue, so that a
/// backlog of keys does not delay the handover of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Queue {
    Leases,
    Keys,
}

impl Queue {
    fn kind(self) -> u8 {
        match self {
            Self::Leases => b'q',
            Self::Keys => b't',
        }
    }

    /// `subject`: the id of a lease, or a key.
    pub(super) fn entry(self, due: Timestamp, subject: &[u8]) -> Key {
        record(self.kind(), &due.0.to_be_bytes(), subject)
    }

    /// The entries that are due from `from` on, and before `until`.
    pub(super) fn between(self, from: Timestamp, until: Timestamp) -> KeyRange {
        KeyRange::new(self.entry(from, &[]), self.entry(until, &[]))
    }
}

fn record(kind: u8, first: &[u8], second: &[u8]) -> Key {
    let parts: [&[u8]; 4] = [LEASES_PREFIX, &[kind], first, second];
    parts.concat().into()
}

pub(super) fn attachment_key(lease: u64, key: &Key) -> Key {
    record(b'a', &lease.to_be_bytes(), key.as_ref())
}

pub(super) fn attachments(lease: u64) -> KeyRange {
    KeyRange::prefix(attachment_key(lease, &Key::default()))
}

pub(super) fn deadline_key(lease: u64) -> Key {
    record(b'd', &lease.to_be_bytes(), &[])
}

pub(super) fn grant_key(lease: u64) -> Key {
    record(b'g', &lease.to_be_bytes(), &[])
}

pub(super) fn grants_after(lease: u64) -> KeyRange {
    KeyRange {
        start: grant_key(lease).successor(),
        ..KeyRange::prefix(record(b'g', &[], &[]))
    }
}

pub(crate) fn expiry_key(key: &Key) -> Key {
    record(b'k', key.as_ref(), &[])
}

/// The expiries of these keys.
pub(super) fn expiries(keys: &KeyRange) -> KeyRange {
    let all = KeyRange::prefix(expiry_key(&Key::default()));
    KeyRange {
        start: expiry_key(&keys.start),
        end: keys.end.as_ref().map(expiry_key).or(all.end),
    }
}

/// What follows the kind of a record.
pub(super) fn after_kind(record: &[u8]) -> &[u8] {
    record.get(LEASES_PREFIX.len() + 1..).unwrap_or_default()
}

/// The number at the beginning, and the rest. The number is 0 if the bytes are too few.
pub(super) fn split_number(bytes: &[u8]) -> (u64, &[u8]) {
    match bytes.split_first_chunk::<8>() {
        Some((number, rest)) => (u64::from_be_bytes(*number), rest),
        None => (0, bytes),
    }
}

/// The key that an attachment, or an entry in the queue of keys, is about.
pub(super) fn key_of(record: &[u8]) -> Key {
    split_number(after_kind(record)).1.into()
}

#[cfg(test)]
mod tests {
    use meridian_access::catalogue::{RECORD_KEY, RESERVED};

    use super::*;

    /// These bytes are in journals and archives.
    #[test]
    fn the_stored_format_stays() {
        assert_eq!(LEASES_PREFIX.strip_prefix(RESERVED), Some(&b"lease"[..]));
        assert!(RECORD_KEY < LEASES_PREFIX);
        let key = Key::from("x");
        let records = [
            attachment_key(7, &key),
            deadline_key(7),
            grant_key(7),
            expiry_key(&key),
            Queue::Leases.entry(Timestamp(9), &7_u64.to_be_bytes()),
            Queue::Keys.entry(Timestamp(9), key.as_ref()),
        ];
        let stored: [&[u8]; 6] = [
            b"a\0\0\0\0\0\0\0\x07x",
            b"d\0\0\0\0\0\0\0\x07",
            b"g\0\0\0\0\0\0\0\x07",
            b"kx",
            b"q\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x07",
            b"t\0\0\0\0\0\0\0\x09x",
        ];
        for (record, stored) in records.iter().zip(stored) {
            assert_eq!(record.0.strip_prefix(LEASES_PREFIX), Some(stored));
        }
        assert_eq!(key_of(records[0].as_ref()), key);
        assert_eq!(key_of(records[5].as_ref()), key);
        let value = Record {
            ttl_ms: 1,
            user: "u".to_owned(),
            lease: 7,
            due: 9,
        };
        assert_eq!(value.to_bytes(), &b"\x08\x01\x12\x01u\x18\x07\x20\x09"[..]);
    }

    #[test]
    fn a_range_holds_only_its_own_records() {
        let key = Key::from(b"\xff\xff");
        assert!(attachments(255).contains(attachment_key(255, &key).as_ref()));
        assert!(!attachments(255).contains(attachment_key(256, &"\0".into()).as_ref()));
        let all = expiries(&KeyRange::all());
        assert!(all.contains(expiry_key(&key).as_ref()));
        assert!(!all.overlaps(&Queue::Leases.between(Timestamp::ZERO, Timestamp::MAX)));
        assert!(!grants_after(7).contains(grant_key(7).as_ref()));
        assert!(grants_after(7).contains(grant_key(8).as_ref()));
        assert!(!grants_after(7).overlaps(&all));
    }
}
