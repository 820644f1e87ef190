//! Index lookup pushdown: replaces the first entries of a page with their rows.
//!
//! It never waits for a range to be closed, or for a slow disk. From the first row that it cannot
//! read at once, the entries stay in the page, and the reader asks for their rows by key.

use std::collections::BTreeSet;

use meridian_protocol::visibility::Consulted;
use meridian_rpc::internal::ScannedPage;
use meridian_rpc::v1::Row;
use meridian_types::mutation::{PATHS, Rule, is_broken};
use meridian_types::{FoundRow, Key, KeyRange, RowKeys, Stripes, Timestamp};

use super::job::note_lookup;
use crate::error::StoreError;
use crate::shared::Shared;

/// The most entries of such a page, because their rows are read in one step.
pub(super) const MAX_ENTRIES: u64 = 512;

/// The rows that the entries of a scan name.
pub(super) struct Rows {
    keys: RowKeys,
    /// Those of their keys that the replica holds.
    held: KeyRange,
    /// The key of the current row.
    key: Vec<u8>,
}

impl Rows {
    /// `None`: the scan asks for no rows, or the replica holds none of them.
    pub fn new(keys: RowKeys, held: &KeyRange) -> Option<Self> {
        if keys.prefix.is_empty() {
            return None;
        }
        Some(Self {
            held: KeyRange::prefix(Key(keys.prefix.clone())).intersection(held)?,
            key: keys.prefix.to_vec(),
            keys,
        })
    }

    /// Moves entries into the page's output, with their rows, until that has about `max_bytes`.
    pub fn resolve(
        &mut self,
        page: &mut ScannedPage,
        max_bytes: usize,
        shared: &Shared,
        at: Timestamp,
        consulted: &mut Consulted,
    ) -> Result<(), StoreError> {
        let readable = self.count_readable(&page.rows, shared, at);
        let (store, is_disk_slow) = (&*shared.store, shared.common.pace.is_slow());
        let (mut output, mut resolved) = (Vec::<u8>::new(), 0_usize);
        for entry in page.rows.iter().take(readable) {
            let Some(primary_key) = self.seek(entry) else {
                break;
            };
            if output.len() >= max_bytes || (is_disk_slow && !store.is_cached(&self.key, at)) {
                break;
            }
            let (before, mut timestamp) = (output.len(), None);
            store.visit_newest(&self.key, &self.held, at, &mut |version| {
                timestamp = Some(version.timestamp);
                if let Some(row) = version.value.as_deref() {
                    let found = FoundRow {
                        entry_key: &entry.key,
                        primary_key,
                        row,
                    };
                    found.append(&mut output);
                }
            })?;
            note_lookup(&self.key, at, timestamp, consulted);
            if output.len() == before {
                break;
            }
            if resolved == 0 {
                tracing::trace!(target: PATHS, path = "row-lookup");
                output.reserve(max_bytes.min(output.len() * readable));
            }
            resolved += 1;
        }
        page.rows.drain(..resolved);
        page.output = output.into();
        page.evaluated = resolved as u64;
        Ok(())
    }

    /// Makes the row of an entry the current one, and returns its primary key.
    #[inline]
    fn seek<'e>(&mut self, entry: &'e Row) -> Option<&'e [u8]> {
        let primary_key = self.keys.primary_key(&entry.value)?;
        self.key.truncate(self.keys.prefix.len());
        self.key.extend_from_slice(primary_key);
        Some(primary_key)
    }

    /// R5: how many of the first entries name rows that are held here, and closed through `at`.
    fn count_readable(&mut self, entries: &[Row], shared: &Shared, at: Timestamp) -> usize {
        let map = shared.owners.map();
        let (mut ranges, mut count) = (BTreeSet::new(), 0);
        // Held keys of the last row's span, if all of them are closed.
        let mut complete: Option<KeyRange> = None;
        let closed = shared.closed.borrow();
        while entries.get(count).and_then(|entry| self.seek(entry)).is_some() {
            if complete.as_ref().is_none_or(|keys| !keys.contains(&self.key)) {
                let range = map.lookup(&Key::from(&self.key[..]));
                let Some(range) = range.filter(|_| self.held.contains(&self.key)) else {
                    break;
                };
                if !closed.covers_key(range.id, at, &self.key) && !is_broken(Rule::ClosureWait) {
                    break;
                }
                ranges.insert(range.id);
                let span = range.set.spans_from(&self.key).first();
                let span = span.filter(|span| span.stripes == Stripes::ALL);
                let keys = span.and_then(|span| span.keys.intersection(&self.held));
                complete = keys.filter(|keys| closed.covers_keys(range.id, at, keys));
            }
            count += 1;
        }
        drop(closed);
        shared.note_read(&ranges, at);
        count
    }
}
