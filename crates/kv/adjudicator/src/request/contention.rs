//! The contention that a request has met at the owner. Its answer names that, for the statistics of
//! SQL nodes.

use bytes::Bytes;
use meridian_rpc::v1::LockDelay;
use meridian_types::{Key, Write, micros};
use tokio::time::Instant;

use super::ReplyTo;

/// An answer names so many keys.
const MAX_KEYS: usize = 16;

#[derive(Default)]
pub(crate) struct Contention {
    /// Each wait lasts until the next one begins, and the last until the answer.
    waits: Vec<(Bytes, Instant)>,
    repeated_keys: Vec<Bytes>,
}

impl ReplyTo {
    /// The request begins to wait for the lock on this key.
    pub(crate) fn note_wait(&mut self, key: &Key) {
        let waits = &mut self.contention.get_or_insert_default().waits;
        if waits.len() < MAX_KEYS {
            waits.push((key.0.clone(), Instant::now()));
        }
    }

    /// R26: the additions to these keys were repeated.
    pub(crate) fn note_repeated(&mut self, repeated: &[Write]) {
        if !repeated.is_empty() {
            // Copies, because the answer may wait, and the keys are slices of the whole request.
            let copy = |write: &Write| Bytes::copy_from_slice(&write.key.0);
            let keys = repeated.iter().take(MAX_KEYS).map(copy).collect();
            self.contention.get_or_insert_default().repeated_keys = keys;
        }
    }

    pub(super) fn repeated_keys(&self) -> Vec<Bytes> {
        let met = self.contention.as_ref();
        met.map(|met| met.repeated_keys.clone()).unwrap_or_default()
    }

    /// Its waits until now.
    pub(super) fn delays(&self) -> Vec<LockDelay> {
        let Some(met) = &self.contention else {
            return Vec::new();
        };
        let ends = met.waits.iter().skip(1).map(|(_, began)| *began);
        let waits = met.waits.iter().zip(ends.chain([Instant::now()]));
        waits
            .map(|((key, began), ended)| {
                let waited = ended.saturating_duration_since(*began);
                LockDelay {
                    key: key.clone(),
                    waited_us: micros(waited),
                }
            })
            .collect()
    }
}
