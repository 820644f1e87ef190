//! Prefetches the keys of a transaction in one round trip when it is retried after a conflict.
//!
//! ```text
//! first run    get a ──> get b ──> get c ──> commit: conflict
//! next run     get a, b and c ──> (b) ──> (c) ──> commit
//! ```
//! The sooner a commit follows its snapshot, the less likely is another conflict. A prefetched
//! value is the one of the snapshot, so it answers a read only until the transaction writes the
//! key.
//!
//! Reads that the commit validates do not come here: a key that is prefetched but not needed any
//! more would cause conflicts.

use meridian_types::Key;
use meridian_types::mutation::{Rule, is_broken};

use crate::txn::Versioned;

/// Even the largest values of so many keys fit into the answer to a batch read.
const MAX_KEYS: usize = 12;

/// How to answer a read.
pub(crate) enum Source {
    /// With this value.
    Fetched(Option<Versioned>),
    /// Read these keys together. The wanted one is the first.
    Batch(Vec<Key>),
    /// Read the key alone.
    Single,
}

#[derive(Debug)]
enum Progress {
    Expected,
    Requested,
    Fetched(Option<Versioned>),
}

/// The reads of one run of a transaction, and the keys to prefetch, which the previous run has
/// read.
#[derive(Debug, Default)]
pub(crate) struct Prefetch {
    done: Vec<Key>,
    /// Invariant: the transaction has written none of these keys.
    keys: Vec<(Key, Progress)>,
}

impl Prefetch {
    /// For the run after this one.
    pub fn next_run(self) -> Self {
        let expected = |key| (key, Progress::Expected);
        Self {
            done: Vec::new(),
            keys: self.done.into_iter().map(expected).collect(),
        }
    }

    /// Records a read, and says how to answer it.
    pub fn on_read(&mut self, key: &Key) -> Source {
        if self.done.len() < MAX_KEYS && !self.done.contains(key) {
            self.done.push(key.clone());
        }
        let Some(index) = self.keys.iter().position(|(other, _)| other == key) else {
            return Source::Single;
        };
        match self.keys.remove(index).1 {
            Progress::Fetched(value) => Source::Fetched(value),
            Progress::Expected if !self.keys.is_empty() => {
                let mut keys = vec![key.clone()];
                for (other, progress) in &mut self.keys {
                    *progress = Progress::Requested;
                    keys.push(other.clone());
                }
                Source::Batch(keys)
            }
            Progress::Expected | Progress::Requested => Source::Single,
        }
    }

    /// Keeps a value of the batch, unless its key was written or read meanwhile.
    pub fn on_fetched(&mut self, key: &Key, value: Option<Versioned>) {
        if let Some((_, progress)) = self.keys.iter_mut().find(|(other, _)| other == key) {
            *progress = Progress::Fetched(value);
        }
    }

    /// Must be called before a write of the key is sent.
    pub fn on_write(&mut self, key: &Key) {
        self.keys
            .retain(|(other, _)| other != key || is_broken(Rule::ReadAhead));
    }

    /// Must be called before the deletion of a range is sent.
    pub fn on_range_write(&mut self) {
        self.keys.clear();
    }
}
