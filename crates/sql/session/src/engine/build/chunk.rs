//! Brings entries that were computed in an earlier snapshot up to that of their transaction.
//!
//! Invariant: a builder writes an entry only if its row has it in the transaction's snapshot, and
//! no other row holds its key there.
//!
//! Whoever takes an entry from a row writes its key, even if it is not there yet. So an entry whose
//! key is unwritten since the earlier snapshot is still right, and storage tells that for a whole
//! chunk at once (R28). Only the other entries, the *suspects*, are computed again.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use meridian_sql_ir::catalog::{Index, Table, keys};
use meridian_sql_ir::store::{Begin, KeyValue, Scan, Transaction, Validation, pace, read_all};
use meridian_sql_transaction::{covers_any, logged, successor};
use meridian_sql_types::SqlResult;
use meridian_sql_types::error::Refusal;
use meridian_types::mutation::{Rule, is_broken};

use super::super::Engine;
use super::super::locks::rows_of;
use super::super::transaction::TransactionState;
use super::entries::{EntryMaker, holders};

/// How many rows of suspects are read at once.
const SUSPECT_ROWS: usize = 256;
/// After each so many changes in a chunk, one more neighbour of the next is suspected unasked.
const CHANGES_PER_NEIGHBOUR: usize = 8;
/// So many parts of a chunk are searched at once. The longer that takes, the likelier a conflict.
const SEARCHES: usize = 8;

/// Where entries were computed.
pub(super) struct Origin {
    /// Keeps the snapshot pinned, and with it the later tombstones.
    pub(super) txn: Arc<dyn Transaction>,
    pub(super) snapshot: u64,
    pub(super) table: Table,
    pub(super) index: Index,
    pub(super) maker: EntryMaker,
}

/// A chunk that is ready for its commit.
pub(super) struct Checked {
    pub(super) open: TransactionState,
    pub(super) missing: Vec<KeyValue>,
    /// The keys of the rows with duplicate or invalid entries.
    pub(super) left: Vec<Bytes>,
    /// How many entries were computed again.
    pub(super) recomputed: usize,
}

/// The suspects of a chunk, computed again.
#[derive(Default)]
struct Recomputed {
    /// The values of those whose keys their rows still have, by their positions in the chunk.
    values: HashMap<usize, Bytes>,
    invalid_rows: Vec<Bytes>,
    /// Of all entries of their rows.
    count: usize,
}

impl Origin {
    /// The end of the key of an entry's row.
    pub(super) fn rest_of<'e>(&self, (_, value): &'e KeyValue) -> &'e [u8] {
        self.index.split_entry(value).0
    }

    /// The key of an entry's row.
    pub(super) fn row_of(&self, entry: &KeyValue) -> Bytes {
        [&rows_of(&self.table).0[..], self.rest_of(entry)].concat().into()
    }

    /// For each entry, whether its key may have been written since.
    async fn suspects(
        &self,
        txn: &dyn Transaction,
        chunk: &[KeyValue],
        is_dense: bool,
    ) -> SqlResult<Vec<bool>> {
        if is_broken(Rule::BackfillSuspects) {
            return Ok(vec![false; chunk.len()]);
        }
        // Storage knows the writes of a layer only after its fold.
        let layers = txn.get(vec![keys::layers()], false).await?.pop().flatten();
        let has_layer = covers_any(layers.as_ref(), || vec![rows_of(&self.table).0]);
        let mut found = None;
        if !has_layer
            && let Some(storage) = txn.validation()
            && storage.snapshot() >= Some(self.snapshot)
        {
            let changed = changed(storage, self.snapshot, chunk, is_dense).await;
            found = logged(changed, "find the index entries that writers have changed");
        }
        Ok(found.unwrap_or_else(|| vec![true; chunk.len()]))
    }
}

/// The range of the keys of ascending entries.
fn span_of(entries: &[KeyValue]) -> Option<(Bytes, Bytes)> {
    Some((entries.first()?.0.clone(), successor(&entries.last()?.0)))
}

fn keys_of(entries: &[KeyValue]) -> Vec<Bytes> {
    let mut keys: Vec<Bytes> = entries.iter().map(|(key, _)| key.clone()).collect();
    keys.dedup();
    keys
}

/// Marks at least the entries whose keys were written after `since`. Storage names one key at a
/// time, so the search goes on at both of its sides. `is_dense`: their range has too many other
/// keys to be searched.
async fn changed(
    storage: &dyn Validation,
    since: u64,
    chunk: &[KeyValue],
    is_dense: bool,
) -> SqlResult<Vec<bool>> {
    let mut marks = vec![false; chunk.len()];
    let (mut parts, mut changes) = (vec![(0, chunk.len())], 0);
    while !parts.is_empty() {
        let asked = parts.split_off(parts.len().saturating_sub(SEARCHES));
        let mut searches = Vec::new();
        for &(start, end) in &asked {
            let part = &chunk[start..end];
            searches.push(match is_dense {
                true => storage.first_change(since, keys_of(part), Vec::new()),
                false => storage.first_change(since, Vec::new(), Vec::from_iter(span_of(part))),
            });
        }
        let answers = join_all(searches).await;
        for ((start, end), answer) in asked.into_iter().zip(answers) {
            let Some((key, _)) = answer? else { continue };
            let first = (start + chunk[start..end].partition_point(|entry| entry.0 < key)).min(end - 1);
            let after = end.min(first + 1 + changes / CHANGES_PER_NEIGHBOUR);
            marks[first..after].fill(true);
            // Storage mostly names the least key, so an undivided rest would be searched serially.
            let middle = if parts.len() < SEARCHES {
                after + (end - after) / 2
            } else {
                end
            };
            parts.extend([(middle, end), (after, middle), (start, first)]);
            changes += 1;
        }
        parts.retain(|(start, end)| start < end);
    }
    Ok(marks)
}

impl Engine {
    /// Begins the transaction of ascending entries, and finds those that it must write.
    pub(super) async fn check_chunk(
        &self,
        origin: &Origin,
        chunk: &[KeyValue],
        begin: Begin,
    ) -> SqlResult<Checked> {
        let open = self.open(begin).await?;
        let is_current = open.catalog.table(origin.table.oid) == Some(&origin.table);
        let Some((start, end)) = span_of(chunk).filter(|_| is_current) else {
            return Err(Refusal::Outdated.error());
        };
        let txn = &*open.txn;
        // Usually, the range has only the few entries of writers.
        let scan = Scan {
            start,
            end,
            limit: chunk.len() as u64 + 1,
            ..Scan::default()
        };
        let mut stored = read_all(txn, scan).await?;
        let is_dense = stored.len() > chunk.len();
        if is_dense && origin.index.is_unique {
            stored = Vec::from_iter(holders(txn, keys_of(chunk)).await?);
            stored.sort_unstable();
        }
        let suspects = origin.suspects(txn, chunk, is_dense).await?;
        let again = self.recompute(&open, origin, chunk, &suspects).await?;
        let (mut missing, mut left) = (Vec::<KeyValue>::with_capacity(chunk.len()), again.invalid_rows);
        let mut stored = stored.iter().peekable();
        for (at, entry) in chunk.iter().enumerate() {
            let value = match suspects[at] {
                true => again.values.get(&at),
                false => Some(&entry.1),
            };
            let Some(value) = value else { continue };
            let adjacent = missing.last().filter(|last| last.0 == entry.0);
            while stored.next_if(|known| known.0 < entry.0).is_some() {}
            let known = stored.peek().copied().filter(|known| known.0 == entry.0);
            match adjacent.or(known).map(|(_, holder)| holder) {
                None => missing.push((entry.0.clone(), value.clone())),
                Some(holder) if holder == value => {}
                Some(_) => left.push(origin.row_of(entry)),
            }
        }
        Ok(Checked {
            open,
            missing,
            left,
            recomputed: again.count,
        })
    }

    async fn recompute(
        &self,
        open: &TransactionState,
        origin: &Origin,
        chunk: &[KeyValue],
        suspects: &[bool],
    ) -> SqlResult<Recomputed> {
        let rows: BTreeSet<Bytes> = (chunk.iter().zip(suspects))
            .filter(|(_, is_suspect)| **is_suspect)
            .map(|(entry, _)| origin.row_of(entry))
            .collect();
        let (rows, mut again) = (Vec::from_iter(rows), Recomputed::default());
        if rows.is_empty() {
            return Ok(again);
        }
        // The rows may have values that the origin's catalog lacks, such as new labels of an enum.
        let Ok(maker) = self.entry_maker(open, &origin.table, origin.index.oid) else {
            again.invalid_rows = rows;
            return Ok(again);
        };
        let (txn, mut scratch) = (&*open.txn, self.entry_scratch());
        for batch in rows.chunks(SUSPECT_ROWS) {
            let found = txn.get(batch.to_vec(), false).await?;
            for (key, stored) in batch.iter().zip(found) {
                let Some(stored) = stored else { continue };
                let row = (key.clone(), stored);
                let Ok(entries) = maker.entries(txn, &origin.table, &row, &[], &mut scratch).await? else {
                    again.invalid_rows.push(key.clone());
                    continue;
                };
                again.count += entries.len();
                pace(entries.len()).await;
                for entry in entries {
                    let first = chunk.partition_point(|known| known.0 < entry.key);
                    let own = (first..chunk.len())
                        .take_while(|at| chunk[*at].0 == entry.key)
                        .find(|at| origin.rest_of(&chunk[*at]) == keys::after_index(key));
                    if let Some(at) = own {
                        again.values.insert(at, entry.value);
                    }
                }
            }
        }
        Ok(again)
    }
}
