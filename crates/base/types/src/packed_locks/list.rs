//! Locks in the order of their arrival, each without the prefix that it shares with the last.

use super::page::shared_len;
use crate::{Key, Lock, LockMode};

/// A sequence of locks.
#[derive(Clone, Debug, Default)]
pub struct LockList {
    /// For each lock: its mode, the length of the shared prefix, that of the rest in four bytes,
    /// and the rest.
    bytes: Vec<u8>,
    last_key: Vec<u8>,
}

impl LockList {
    /// Whether it has no lock.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// About how much memory it takes. It is also a mark for [`Self::truncate`].
    pub fn size_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Appends a lock.
    pub fn push(&mut self, lock: &Lock) {
        let shared = u8::try_from(shared_len(&self.last_key, &lock.key.0)).unwrap_or(u8::MAX);
        let rest = &lock.key.0[usize::from(shared)..];
        self.bytes.extend([lock.mode as u8, shared]);
        self.bytes.extend((rest.len() as u32).to_le_bytes());
        self.bytes.extend_from_slice(rest);
        self.last_key.truncate(usize::from(shared));
        self.last_key.extend_from_slice(rest);
    }

    /// Removes the locks that were appended since it had this size.
    pub fn truncate(&mut self, size_bytes: usize) {
        self.bytes.truncate(size_bytes);
        self.last_key.clear();
    }

    /// Its locks, in their order.
    pub fn locks(&self) -> impl Iterator<Item = Lock> + Send {
        let (mut bytes, mut key) = (self.bytes.as_slice(), Vec::new());
        std::iter::from_fn(move || {
            let (&[mode, shared], rest) = bytes.split_first_chunk::<2>()?;
            let (length, rest) = rest.split_first_chunk::<4>()?;
            let (suffix, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            bytes = rest;
            key.truncate(usize::from(shared));
            key.extend_from_slice(suffix);
            Some(Lock {
                key: Key::from(key.as_slice()),
                mode: *LockMode::ALL.get(usize::from(mode))?,
            })
        })
    }
}
