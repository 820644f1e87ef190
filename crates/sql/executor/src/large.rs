//! Large values, which are stored out of line in chunks, like those of PostgreSQL's TOAST.
//!
//! ```text
//! write   row with all values ─store_row─> chunks, and a row with references to them
//! read    row with references ─load_row──> row with the needed values, and placeholders for others
//! ```
//! So operators see only plain rows. A writer finds the references of the rows that it changes by
//! reading these again, which it does only if the statement has met such a row.
//!
//! The optimizer lists the columns that a change only carries along. They get the placeholders, and
//! the writer keeps their references, and those of columns that are assigned what they have.
//! Entries of indexes hold values, never references.
//!
//! Invariant: a chunk is never changed, and exists exactly as long as one row refers to it.

pub(crate) mod compression;
mod reader;

use std::cmp::Reverse;
use std::slice::from_ref;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use meridian_sql_ir::RowDecoder;
use meridian_sql_ir::catalog::{Table, keys};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::plan::TableScan;
use meridian_sql_ir::store::{KeyValue, Transaction, pause};
use meridian_sql_types::encoding::row::large::{
    Builder, CHUNK_BYTES, Cell, Reference, cells, compressed, has_references, split,
};
use meridian_sql_types::error::state;
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::random::identifier;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};
use meridian_types::limits::MAX_VALUE_BYTES;
use meridian_types::mutation::PATHS;

pub use self::reader::{LargeReader, load_row, loaded_bytes};
use crate::limits::check_values;
use crate::referential_actions::is_identical;
use crate::rows::decode;
use crate::{BATCH_BYTES, ExecutionContext};

/// A value of this length is stored out of line.
pub(crate) const LARGE_BYTES: usize = 64 << 10;
/// So are shorter ones, the longest first, while the row has more.
const MAX_ROW_BYTES: usize = 512 << 10;
/// From cluster version 14 on, so is a value of this length.
pub(crate) const LONG_BYTES: usize = 4 << 10;
/// And so are values beyond this length, the longest first, while they have more than
/// [`MAX_MEDIUM_BYTES`] together. A shorter one is not worth a key.
const MEDIUM_BYTES: usize = 1 << 10;
/// More than any two medium values have.
const MAX_MEDIUM_BYTES: usize = 8 << 10;

/// What a statement remembers about large values.
#[derive(Default)]
pub(crate) struct Notes {
    /// Its ids ascend from a random one, so that the values of neighbouring rows lie together.
    last_id: Option<u128>,
    /// The last row with large values that it has read by its primary key.
    pub(crate) only_row: Option<KeyValue>,
}

/// A plain row that counts as memory exactly as long as it exists.
struct Charged {
    row: Bytes,
    _held: Held,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.row
    }
}

fn chunk_keys(table: &Table, large: &Reference) -> impl Iterator<Item = Bytes> + use<> {
    let (storage, id) = (table.storage, large.id);
    large
        .chunks()
        .map(move |(number, _)| keys::chunk(storage, &id, number))
}

/// The keys of all chunks that a stored row refers to.
pub fn chunks_of(table: &Table, stored: &[u8]) -> SqlResult<Vec<Bytes>> {
    let (references, _) = split(stored)?;
    Ok(references
        .iter()
        .flat_map(|large| chunk_keys(table, large))
        .collect())
}

/// Whether a row may have large values although all columns are short in an entry of an index.
fn entries_may_hide_large(table: &Table) -> bool {
    let has_dropped_columns = table.columns.len() + 1 < table.next_column as usize;
    if has_dropped_columns || table.indexes.iter().any(|index| index.stores_included) {
        return true;
    }
    let key = table
        .primary()
        .map(|index| &index.columns[..])
        .unwrap_or_default();
    let mut varying = 0;
    for column in &table.columns {
        let oid = column.ty.oid;
        let is_padded = oid == Oid::BPCHAR
            && usize::try_from(column.ty.modifier).is_ok_and(|width| width > MEDIUM_BYTES / 4);
        // Such a value can be much shorter in a key than in its row.
        if is_padded || oid == Oid::JSONB || oid.element().is_some() {
            return true;
        }
        let is_fixed = oid.built_in().is_some_and(|found| found.length > 0);
        varying += usize::from(!is_fixed && key.iter().all(|part| part.column != column.id));
    }
    // A medium value stays out of line when those that have pushed it out become short.
    varying > MAX_MEDIUM_BYTES / LONG_BYTES
}

/// The columns whose values are moved out of line in a row of this length. `leaves_early`: whether
/// the lower thresholds hold for the column with an id.
fn leaving(cells: &[Cell<'_>], mut row_bytes: usize, leaves_early: impl Fn(u32) -> bool) -> Vec<u32> {
    let lengths = cells
        .iter()
        .filter_map(|cell| Some((cell.content()?.len(), cell.column)));
    let mut lengths: Vec<(usize, u32)> = lengths.collect();
    lengths.sort_unstable_by_key(|(length, column)| (Reverse(*length), *column));
    let medium = |length: usize, id: u32| (length > MEDIUM_BYTES && leaves_early(id)).then_some(length);
    let mut medium_bytes: usize = lengths
        .iter()
        .filter_map(|&(length, id)| medium(length, id))
        .sum();
    let mut columns = Vec::new();
    for (length, id) in lengths {
        let counted = medium(length, id);
        let is_early = counted.is_some() && (length >= LONG_BYTES || medium_bytes > MAX_MEDIUM_BYTES);
        if is_early || length >= LARGE_BYTES || row_bytes > MAX_ROW_BYTES {
            row_bytes -= length;
            medium_bytes -= counted.unwrap_or(0);
            columns.push(id);
        }
    }
    columns
}

impl ExecutionContext {
    /// Whether rows that the statement has read may have large values.
    pub(crate) fn has_met_large(&self) -> bool {
        self.has_met_large.load(Relaxed)
    }

    pub(crate) fn meet_large(&self) {
        self.has_met_large.store(true, Relaxed);
    }

    /// Notes that rows to be changed come from an index-only scan, which shows no references.
    pub(crate) fn expect_unread_rows(&self, table: &Table) {
        if entries_may_hide_large(table) {
            self.meet_large();
        } else {
            self.changes_unread_rows.store(true, Relaxed);
        }
    }

    /// Whether these old rows of a change may have large values.
    pub(crate) fn may_have_large<'r>(&self, mut rows: impl Iterator<Item = &'r Row>) -> bool {
        self.has_met_large()
            || self.changes_unread_rows.load(Relaxed)
                && rows.any(|row| size::stored_row(row) >= LONG_BYTES / 2)
    }

    /// Whether the cluster version allows large values, and transactions of any size.
    pub fn may_write_large(&self) -> bool {
        Feature::LargeTransactions.is_enabled(&*self.txn)
    }

    /// Writes the chunks of a plain row's large values, and returns what its key must hold.
    pub async fn store_row(&self, table: &Table, row: Bytes, env: &Env) -> SqlResult<Bytes> {
        match row.len() < LONG_BYTES {
            true => Ok(row),
            false => Box::pin(self.store_large(table, row, Vec::new(), env)).await,
        }
    }

    /// The same for a row that lacks the large values which it keeps.
    pub(crate) async fn store_large(
        &self,
        table: &Table,
        row: Bytes,
        mut references: Vec<Reference>,
        env: &Env,
    ) -> SqlResult<Bytes> {
        let cells = cells(&row)?;
        if row.len() >= LARGE_BYTES {
            check_values(table, &cells, &env.context)?;
        }
        // A row with references proves the version, which a node may not know yet.
        if references.is_empty() && !self.may_write_large() {
            return match row.len() <= MAX_VALUE_BYTES {
                true => Ok(row),
                false => Err(needs_version(table)),
            };
        }
        // The limits of Aurora DSQL count the bytes of whole rows.
        let is_compact = Feature::LargeData.is_enabled(&*self.txn)
            && env.context.settings.text("meridian.limits") != "dsql";
        let storage = |id: u32| table.column(id).and_then(|column| column.storage);
        // FOR KEY SHARE compares unique keys as they are stored, so they must not move.
        let mut key: Vec<u32> = table
            .primary()
            .map(|index| index.column_ids())
            .unwrap_or_default();
        for index in table.indexes.iter().filter(|index| index.is_unique) {
            let plain = index.columns.iter().filter(|part| part.expression.is_none());
            key.extend(plain.map(|part| part.column));
        }
        let leaves_early =
            |id: u32| is_compact && !key.contains(&id) && !matches!(storage(id), Some('p' | 'm'));
        let (leaving, mut small) = (leaving(&cells, row.len(), leaves_early), Vec::new());
        for cell in &cells {
            match cell.content().filter(|_| leaving.contains(&cell.column)) {
                Some(content) => {
                    let compresses = is_compact && !matches!(storage(cell.column), Some('p' | 'e'));
                    references.push(self.write_chunks(table, cell, content, compresses, env).await?);
                }
                None => small.push(cell),
            }
        }
        references.sort_unstable_by_key(|large| large.column);
        let mut stored = Builder::new(&references, 0);
        small.into_iter().for_each(|cell| stored.add(cell));
        Ok(stored.finish().into())
    }

    fn next_value_id(&self) -> [u8; 16] {
        let mut notes = self.large.lock();
        let random = || u128::from(identifier()) << 64 | u128::from(identifier());
        let id = notes.get_or_insert_default().last_id.get_or_insert_with(random);
        *id = id.wrapping_add(1);
        id.to_be_bytes()
    }

    async fn write_chunks(
        &self,
        table: &Table,
        cell: &Cell<'_>,
        content: &[u8],
        compresses: bool,
        env: &Env,
    ) -> SqlResult<Reference> {
        let mut large = Reference {
            column: cell.column,
            kind: cell.kind,
            id: self.next_value_id(),
            length: content.len(),
            checksum: 0,
        };
        self.transaction.written.add_bytes(content.len());
        self.transaction.written.check(&env.context)?;
        for (key, chunk) in chunk_keys(table, &large).zip(content.chunks(CHUNK_BYTES)) {
            large.checksum = crc32c::crc32c_append(large.checksum, chunk);
            let block = compresses.then_some(chunk).and_then(compressed);
            if block.is_some() {
                tracing::trace!(target: PATHS, path = "value-compressed");
            }
            // A slice would keep the memory of the whole row, and a block its spare capacity.
            let stored = Bytes::copy_from_slice(block.as_deref().unwrap_or(chunk));
            self.txn.put(key, stored).await?;
            pause().await;
        }
        Ok(large)
    }

    /// The large values of the rows with these keys, row by row.
    pub(crate) async fn references_of(&self, rows: &[Bytes]) -> SqlResult<Vec<Vec<Reference>>> {
        let (mut all, mut fetch) = (Vec::with_capacity(rows.len()), crate::batches::Fetch::new());
        let mut rest = rows;
        while let Some(keys) = fetch.next(&mut rest) {
            let found = self.txn.get(keys.to_vec(), false).await?;
            fetch.learn(found.iter().flatten());
            for stored in found {
                all.push(split(stored.as_deref().unwrap_or_default())?.0);
            }
        }
        Ok(all)
    }

    async fn delete_chunks(&self, table: &Table, large: &Reference) -> SqlResult<()> {
        for key in chunk_keys(table, large) {
            self.txn.delete(key).await?;
        }
        pause().await;
        Ok(())
    }

    /// Deletes the large values of the rows with these keys.
    pub(crate) async fn release_large(&self, table: &Table, rows: Vec<Bytes>) -> SqlResult<()> {
        for large in self.references_of(&rows).await?.concat() {
            self.delete_chunks(table, &large).await?;
        }
        Ok(())
    }

    /// Deletes those large values of updated rows that are replaced by different ones, or belong to
    /// dropped columns. Returns the others, row by row. `is_assigned` takes a position.
    pub(crate) async fn keep_unchanged(
        &self,
        table: &Table,
        changes: &[(Row, Row)],
        references: Vec<Vec<Reference>>,
        is_assigned: &(dyn Fn(usize) -> bool + Sync),
    ) -> SqlResult<Vec<Vec<Reference>>> {
        let mut kept: Vec<Vec<Reference>> = vec![Vec::new(); changes.len()];
        let mut reader = LargeReader::new(&*self.txn, table);
        let mut similar: Vec<(usize, Reference, &Datum)> = Vec::new();
        for (row, references) in references.into_iter().enumerate() {
            let (old, new) = &changes[row];
            for large in references {
                let position = table.position(large.column);
                if position.is_some_and(|at| !is_assigned(at)) {
                    kept[row].push(large);
                    continue;
                }
                let values = position.and_then(|at| old.get(at).zip(new.get(at)));
                match values.filter(|(_, new)| has_checksum(new, &large)) {
                    None => self.delete_chunks(table, &large).await?,
                    // This comparison saves a read, but copies both values.
                    Some((old, new))
                        if large.length < LARGE_BYTES && is_identical(from_ref(old), from_ref(new)) =>
                    {
                        kept[row].push(large);
                    }
                    Some((_, new)) => {
                        reader.announce(&large);
                        similar.push((row, large, new));
                    }
                }
            }
        }
        // Different values can have the same checksum.
        for (row, large, new) in similar {
            let content = large.similar_content(new).unwrap_or_default();
            match reader.has_content(&large, &content).await? {
                true => kept[row].push(large),
                false => self.delete_chunks(table, &large).await?,
            }
        }
        if kept.iter().any(|values| !values.is_empty()) {
            tracing::trace!(target: PATHS, path = "value-kept");
        }
        Ok(kept)
    }

    /// Decodes a stored row, with the large values of the columns at the needed positions.
    pub(crate) async fn read_row(
        &self,
        txn: &dyn Transaction,
        table: &Table,
        stored: Bytes,
        is_needed: &(dyn Fn(usize) -> bool + Sync),
        env: &Env,
    ) -> SqlResult<Row> {
        if !has_references(&stored) {
            return decode(table, &stored, &env.catalog);
        }
        self.meet_large();
        let mut held = self.memory.hold();
        let plain = Box::pin(load_row(txn, table, stored, is_needed, &mut held)).await?;
        decode(table, &plain, &env.catalog)
    }

    /// The same for a row that was announced to a reader.
    pub(crate) async fn read_announced(
        &self,
        reader: &mut LargeReader<'_>,
        stored: Bytes,
        is_needed: &(dyn Fn(usize) -> bool + Sync),
        env: &Env,
    ) -> SqlResult<Row> {
        if !has_references(&stored) {
            return decode(reader.table, &stored, &env.catalog);
        }
        self.meet_large();
        let mut held = self.memory.hold();
        let plain = Box::pin(reader.load(stored, is_needed, &mut held)).await?;
        decode(reader.table, &plain, &env.catalog)
    }

    /// Takes a batch of a scan's stored rows from the front, as plain ones. Large values are read
    /// only for rows that pass its filter. The result is charged to `held` instead of the last one.
    pub(crate) async fn load_batch(
        &self,
        scan: &TableScan,
        stored: &mut std::vec::IntoIter<KeyValue>,
        env: &Env,
        held: &mut Held,
    ) -> SqlResult<Vec<KeyValue>> {
        self.meet_large();
        held.clear();
        let table: &Table = &scan.table;
        let is_needed = |position: usize| scan.reads_large(position);
        let (mut batch, mut bytes) = (Vec::new(), 0_usize);
        while bytes < BATCH_BYTES
            && let Some((key, row)) = stored.next()
        {
            bytes = bytes.saturating_add(loaded_bytes(table, &row, &is_needed));
            batch.push((key, row));
        }
        let mut batch = self.prefiltered(scan, batch, env).await?;
        let mut reader = LargeReader::new(self.reader(), table);
        for (_, row) in &batch {
            reader.announce_row(row, &is_needed);
        }
        for (_, row) in &mut batch {
            if !has_references(row) {
                held.add(row.len())?;
            } else if loaded_bytes(table, row, &is_needed) < BATCH_BYTES {
                *row = reader.load(row.clone(), &is_needed, held).await?;
            } else {
                let mut own = self.memory.hold();
                let plain = reader.load(row.clone(), &is_needed, &mut own).await?;
                *row = Bytes::from_owner(Charged {
                    row: plain,
                    _held: own,
                });
            }
        }
        Ok(batch)
    }

    /// Makes plain rows of prefetched ones, while `held` stays within `max_bytes`. The largest
    /// values are left to the scan, which may not need them.
    pub(crate) async fn load_ahead(
        &self,
        scan: &TableScan,
        rows: &mut [KeyValue],
        max_bytes: usize,
        held: &mut Held,
    ) -> SqlResult<()> {
        self.meet_large();
        let table: &Table = &scan.table;
        let is_needed = |position: usize| scan.reads_large(position);
        let mut reader = LargeReader::new(self.reader(), table);
        let (mut chosen, mut room) = (Vec::new(), max_bytes.saturating_sub(held.bytes()));
        for (_, row) in rows {
            let bytes = loaded_bytes(table, row, &is_needed);
            if bytes <= room && (1..LARGE_BYTES).contains(&(bytes - row.len())) {
                room -= bytes;
                reader.announce_row(row, &is_needed);
                chosen.push(row);
            }
        }
        for row in chosen {
            let stored = Bytes::clone(row);
            match reader.load(stored, &is_needed, held).await {
                // The scan raises these errors if it gets to the row.
                Err(error) if matches!(error.code, state::DATA_CORRUPTED | state::OUT_OF_MEMORY) => break,
                plain => *row = plain?,
            }
        }
        Ok(())
    }

    /// Leaves out the rows that fail the filter, if it needs fewer large values than the scan.
    async fn prefiltered(
        &self,
        scan: &TableScan,
        rows: Vec<KeyValue>,
        env: &Env,
    ) -> SqlResult<Vec<KeyValue>> {
        let Some(filter) = &scan.filter else {
            return Ok(rows);
        };
        let (tested, table) = (filter.columns(), &*scan.table);
        let is_tested = |position: usize| tested.contains(&position);
        let is_spared = |position: usize| scan.reads_large(position) && !is_tested(position);
        let is_worth_testing = |stored: &Bytes| loaded_bytes(table, stored, &is_spared) > stored.len();
        let mut reader = LargeReader::new(self.reader(), table);
        for (_, stored) in rows.iter().filter(|(_, stored)| is_worth_testing(stored)) {
            reader.announce_row(stored, &is_tested);
        }
        let (decoder, mut passed) = (RowDecoder::new(scan, &env.catalog), Vec::new());
        for (key, stored) in rows {
            if is_worth_testing(&stored) {
                let (mut held, mut row) = (self.memory.hold(), Row::new());
                let plain = reader.load(stored.clone(), &is_tested, &mut held).await?;
                decoder.decode(&[], &plain, &mut row)?;
                // An error is raised when the row has its turn.
                if matches!(filter.holds(&row, env), Ok(false)) {
                    continue;
                }
            }
            passed.push((key, stored));
        }
        Ok(passed)
    }
}

/// Whether a value is most likely the same as a stored one.
pub(crate) fn has_checksum(value: &Datum, large: &Reference) -> bool {
    let content = large.similar_content(value);
    content.is_some_and(|content| crc32c::crc32c(&content) == large.checksum)
}

/// Whether entries of a scan are rows with large values.
pub(crate) fn has_large_rows(entries: &[KeyValue]) -> bool {
    entries.iter().any(|(_, row)| has_references(row))
}

fn needs_version(table: &Table) -> SqlError {
    let what = format!(
        "a row of table \"{}\" has more than 1 MiB, which needs cluster version 5",
        table.name
    );
    SqlError::over_limit(what)
        .hint("Upgrade all nodes and raise the cluster version, or store smaller values.")
}
