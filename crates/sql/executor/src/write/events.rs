//! Records the [row events](meridian_sql_ir::events) of published tables.
//!
//! They are writes of the transaction under ascending numbers. So they spill, and savepoints,
//! restarts and replays treat them like the rows that they describe.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use meridian_sql_ir::catalog::{Table, keys};
use meridian_sql_ir::events::{Published, Redescription, RowEvent};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_types::SqlResult;
use meridian_sql_types::encoding::row::large::{Builder, Reference};
use parking_lot::Mutex;

use super::Writer;
use crate::large::{LARGE_BYTES, LargeReader};
use crate::{ExecutionContext, rows};

/// A longer record takes several keys.
const PIECE_BYTES: usize = 256 << 10;

/// Which of a transaction's writes of a table were recorded. A rollback does not change this.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Records {
    /// All of them.
    Whole,
    /// The first ones. Then the table has left its last publication.
    Interrupted,
    /// Not the first ones.
    Missing,
}

/// The [`Records`] of a transaction's written tables, by their storage ids.
#[derive(Default)]
pub struct RecordedTables(Mutex<BTreeMap<u32, Records>>);

impl RecordedTables {
    pub(super) fn note(&self, storage: u32, is_first: bool, is_published: bool) {
        if is_first && is_published {
            self.0.lock().insert(storage, Records::Whole);
        } else if !is_published && let Some(records) = self.0.lock().get_mut(&storage) {
            *records = Records::Interrupted;
        }
    }

    /// Those of one table.
    pub fn of(&self, storage: u32) -> Records {
        self.0.lock().get(&storage).copied().unwrap_or(Records::Missing)
    }
}

/// What a writer keeps from its first event on.
pub(super) struct Recorder {
    /// Events must not depend on the settings of the session.
    env: Env,
    /// The number that follows its last event.
    next: Option<u64>,
    /// Whether its last description is in a spare piece, which the commit may leave out.
    has_spare_description: bool,
    records: Vec<u8>,
}

impl Recorder {
    fn new(published: &Published, env: &Env) -> SqlResult<Self> {
        let mut context = env.context.with_default_styles();
        if published.columns.iter().any(|column| column.shown.is_some()) {
            // A subscriber has no search path, so it needs qualified names.
            context.assign_setting("search_path", "", false)?;
        }
        let context = Arc::new(context);
        Ok(Self {
            env: Env {
                context,
                ..env.clone()
            },
            next: None,
            has_spare_description: false,
            records: Vec::new(),
        })
    }
}

impl ExecutionContext {
    /// Appends whole records to the events of the transaction. Returns the number after theirs.
    pub async fn append_events(&self, records: &[u8]) -> SqlResult<u64> {
        self.append_pieces(records, keys::event).await
    }

    async fn append_pieces(&self, records: &[u8], key: fn(u64) -> Bytes) -> SqlResult<u64> {
        let count = records.len().div_ceil(PIECE_BYTES) as u64;
        // The numbers are taken atomically, because a WITH query may write while this one waits.
        let mut number = self.transaction.next_event.fetch_add(count, Relaxed);
        for piece in records.chunks(PIECE_BYTES) {
            let value = Bytes::copy_from_slice(piece);
            self.txn.put(key(number), value).await?;
            number += 1;
        }
        Ok(number)
    }

    /// Appends an empty piece, and returns its key, which stays written until a rollback undoes it.
    pub async fn mark_events(&self) -> SqlResult<Bytes> {
        let key = keys::event(self.transaction.next_event.fetch_add(1, Relaxed));
        self.txn.put(key.clone(), Bytes::new()).await?;
        Ok(key)
    }
}

/// Whether the record of an update has this value though it is unchanged. What consumers get must
/// not depend on where a shorter value is stored.
fn is_sent(large: &Reference) -> bool {
    large.length < LARGE_BYTES
}

impl Writer<'_> {
    /// Records the change of a row, if the table is published.
    pub(super) async fn record(&mut self, event: RowEvent<'_>) -> SqlResult<()> {
        let Some(published) = &self.rules.published else {
            return Ok(());
        };
        let mut recorder = match self.recorder.take() {
            Some(recorder) => recorder,
            None => Box::new(Recorder::new(published, &self.env)?),
        };
        recorder.records.clear();
        let is_spare = !published.includes(event.command());
        // Otherwise the last description is still that of its table.
        if recorder.next != Some(self.run.transaction.next_event.load(Relaxed))
            || recorder.has_spare_description && !is_spare
        {
            recorder.has_spare_description = is_spare;
            recorder.records.extend_from_slice(&published.description);
        }
        published.encode(event, &recorder.env, &mut recorder.records)?;
        let key = if is_spare { keys::spare_event } else { keys::event };
        recorder.next = Some(self.run.append_pieces(&recorder.records, key).await?);
        self.recorder = Some(recorder);
        Ok(())
    }

    /// The form that older records of the table need, if it is published.
    pub(super) fn redescription(&self) -> SqlResult<Option<Redescription>> {
        let Some(published) = &self.rules.published else {
            return Ok(None);
        };
        let without_columns = rows::encode(&Table::default(), &[]);
        let missing = rows::decode(&self.table, &without_columns, &self.env.catalog)?;
        let recorder = Recorder::new(published, &self.env)?;
        published.redescription(&missing, &recorder.env).map(Some)
    }

    /// For each row, the large values that an update keeps without assigning them.
    pub(super) fn carried_values(&self, kept: &[Vec<Reference>], assigned: &[usize]) -> Vec<Vec<Reference>> {
        let is_carried = |large: &&Reference| {
            self.table
                .position(large.column)
                .is_some_and(|at| !self.rules.changes(assigned, at))
        };
        kept.iter()
            .map(|row| row.iter().filter(is_carried).copied().collect())
            .collect()
    }

    /// A new row with the carried values that its record has, and the positions of the others.
    async fn with_carried(
        &self,
        new: &Row,
        carried: &[Reference],
        reader: &mut LargeReader<'_>,
    ) -> SqlResult<(Row, Vec<usize>)> {
        let (sent, omitted): (Vec<Reference>, Vec<Reference>) = carried.iter().copied().partition(is_sent);
        let (stored, mut held) = (Builder::new(&sent, 0).finish(), self.run.memory.hold());
        let plain = reader.load(stored.into(), &|_| true, &mut held).await?;
        let (mut values, mut whole) = (rows::decode(&self.table, &plain, &self.env.catalog)?, new.clone());
        let position = |large: &Reference| self.table.position(large.column);
        for at in sent.iter().filter_map(position) {
            whole[at] = std::mem::take(&mut values[at]);
        }
        Ok((whole, omitted.iter().filter_map(position).collect()))
    }

    /// Records a chunk of updates, in an order in which a subscriber meets no duplicate key.
    /// `waiting`: the positions of the rows that get their keys only at the end of the statement.
    pub(super) async fn record_updates(
        &mut self,
        changes: &[(Row, Row)],
        assigned: &[usize],
        carried: &[Vec<Reference>],
        waiting: &HashSet<usize>,
    ) -> SqlResult<()> {
        let early = self.early_rows(changes, assigned)?;
        let (run, table, mut reinserted) = (self.run, self.table.clone(), Vec::new());
        let mut reader = LargeReader::new(&*run.txn, &table);
        for large in carried.iter().flatten().copied().filter(is_sent) {
            reader.announce(&large);
        }
        for (position, (old, new)) in changes.iter().enumerate() {
            let whole;
            let event = if waiting.contains(&position) {
                RowEvent::Vacate(old)
            } else if early.contains(&position) {
                reinserted.push(RowEvent::Reinsert(new));
                RowEvent::Vacate(old)
            } else if let Some(carried) = carried.get(position).filter(|carried| !carried.is_empty()) {
                whole = Box::pin(self.with_carried(new, carried, &mut reader)).await?;
                let (new, unchanged) = &whole;
                RowEvent::Update { old, new, unchanged }
            } else {
                RowEvent::Update {
                    old,
                    new,
                    unchanged: &[],
                }
            };
            self.record(event).await?;
        }
        for event in reinserted {
            self.record(event).await?;
        }
        Ok(())
    }

    /// The positions of the rows that take a unique key from a later one.
    fn early_rows(&self, changes: &[(Row, Row)], assigned: &[usize]) -> SqlResult<BTreeSet<usize>> {
        let (mut early, mut held) = (BTreeSet::new(), HashSet::<Bytes>::new());
        let indexes = self.rules.changed_unique_indexes(&self.table, assigned);
        if indexes.is_empty() || changes.len() < 2 {
            return Ok(early);
        }
        for (position, (old, new)) in changes.iter().enumerate().rev() {
            if self
                .unique_keys(&indexes, new)?
                .iter()
                .any(|key| held.contains(key))
            {
                early.insert(position);
            }
            held.extend(self.unique_keys(&indexes, old)?);
        }
        Ok(early)
    }

    /// The key of a row, and its unique keys in the secondary ones of these indexes.
    pub(super) fn unique_keys(&self, indexes: &[usize], row: &Row) -> SqlResult<Vec<Bytes>> {
        let (key, mut all) = (self.key(row)?, Vec::new());
        for index in indexes.iter().filter(|index| **index > 0) {
            let entry = self.entry(*index, &key, row)?;
            all.extend(entry.filter(|entry| entry.is_unique).map(|entry| entry.key));
        }
        all.push(key);
        Ok(all)
    }
}
