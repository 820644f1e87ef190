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
//! the writer keeps their references. Entries of indexes hold values, never references.
//!
//! Invariant: a chunk is never changed, and exists exactly as long as one row refers to it.

use std::cmp::Reverse;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use meridian_sql_ir::RowDecoder;
use meridian_sql_ir::catalog::{Table, keys};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::plan::TableScan;
use meridian_sql_ir::store::{KeyValue, Transaction, pause};
use meridian_sql_types::encoding::row::large::{Builder, Cell, Reference, cells, has_references, split};
use meridian_sql_types::error::state;
use meridian_sql_types::memory::Held;
use meridian_sql_types::random::identifier;
use meridian_sql_types::{SqlError, SqlResult};
use meridian_types::limits::MAX_VALUE_BYTES;

use crate::limits::check_values;
use crate::rows::decode;
use crate::{BATCH_BYTES, ExecutionContext};

/// A value of this length is stored out of line.
pub(crate) const LARGE_BYTES: usize = 64 << 10;
/// So are shorter ones, the longest first, while the row has more.
const MAX_ROW_BYTES: usize = 512 << 10;
/// Part of the stored format: the number of a value's chunks follows from its length.
const CHUNK_BYTES: usize = 256 << 10;
/// How many chunks one request reads.
const CHUNKS_PER_REQUEST: usize = 16;

fn chunk_keys(table: &Table, large: &Reference) -> impl Iterator<Item = Bytes> + use<> {
    let (storage, id) = (table.storage, large.id);
    let numbers = (0..).take(large.length.div_ceil(CHUNK_BYTES));
    numbers.map(move |number| keys::chunk(storage, &id, number))
}

/// The keys of all chunks that a stored row refers to.
pub fn chunks_of(table: &Table, stored: &[u8]) -> SqlResult<Vec<Bytes>> {
    let (references, _) = split(stored)?;
    Ok(references
        .iter()
        .flat_map(|large| chunk_keys(table, large))
        .collect())
}

/// Whether the entries of a secondary index may have all columns of a row that has large values.
pub(crate) fn entries_may_hide_large(table: &Table) -> bool {
    let has_dropped_columns = table.columns.len() + 1 < table.next_column as usize;
    has_dropped_columns || table.indexes.iter().any(|index| index.stores_included)
}

/// A stored row as a plain one. `is_needed`: whether the large value of the column at a position is
/// read. The result is charged to `held`.
pub async fn load_row(
    txn: &dyn Transaction,
    table: &Table,
    stored: Bytes,
    is_needed: &(dyn Fn(usize) -> bool + Sync),
    held: &mut Held,
) -> SqlResult<Bytes> {
    if !has_references(&stored) {
        return Ok(stored);
    }
    let (references, small) = split(&stored)?;
    let is_read = |large: &&Reference| table.position(large.column).is_some_and(is_needed);
    let lengths = references.iter().filter(is_read).map(|large| large.length);
    // The references are longer than the headers that replace them.
    let bytes = lengths.fold(stored.len(), usize::saturating_add);
    held.add(bytes)?;
    let (mut row, mut small) = (Builder::new(&[], bytes), cells(small)?.into_iter().peekable());
    for large in &references {
        while let Some(cell) = small.next_if(|cell| cell.column < large.column) {
            row.add(&cell);
        }
        match is_read(&large) {
            true => read_chunks(txn, table, large, row.add_large(large)).await?,
            false => row.add_unread(large),
        }
    }
    small.for_each(|cell| row.add(&cell));
    Ok(row.finish().into())
}

async fn read_chunks(
    txn: &dyn Transaction,
    table: &Table,
    large: &Reference,
    out: &mut Vec<u8>,
) -> SqlResult<()> {
    let (keys, start, mut checksum) = (Vec::from_iter(chunk_keys(table, large)), out.len(), 0);
    for keys in keys.chunks(CHUNKS_PER_REQUEST) {
        for chunk in txn.get(keys.to_vec(), false).await?.into_iter().flatten() {
            checksum = crc32c::crc32c_append(checksum, &chunk);
            out.extend_from_slice(&chunk);
        }
        pause().await;
    }
    if (out.len() - start, checksum) == (large.length, large.checksum) {
        return Ok(());
    }
    let column = table.column(large.column).map_or("", |column| &column.name);
    let what = format!(
        "a value in column \"{column}\" of table \"{}\" is damaged",
        table.name
    );
    Err(SqlError::new(state::DATA_CORRUPTED, what)
        .hint("Give the column a new value in that row, or restore the table from the archive."))
}

/// The columns whose values are moved out of line in a row of this length, in ascending order.
fn leaving(cells: &[Cell<'_>], mut row_bytes: usize) -> Vec<u32> {
    let lengths = cells
        .iter()
        .filter_map(|cell| Some((cell.content()?.len(), cell.column)));
    let mut lengths: Vec<(usize, u32)> = lengths.collect();
    lengths.sort_unstable_by_key(|(length, column)| (Reverse(*length), *column));
    let leaves = |(length, _): &(usize, u32)| {
        let leaves = *length >= LARGE_BYTES || row_bytes > MAX_ROW_BYTES;
        row_bytes -= length;
        leaves
    };
    let mut columns: Vec<u32> = lengths.into_iter().take_while(leaves).map(|(_, id)| id).collect();
    columns.sort_unstable();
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

    /// Whether the cluster version allows large values, and transactions of any size.
    pub fn may_write_large(&self) -> bool {
        Feature::LargeTransactions.is_enabled(&*self.txn)
    }

    /// Writes the chunks of a plain row's large values, and returns what its key must hold.
    pub async fn store_row(&self, table: &Table, row: Bytes, env: &Env) -> SqlResult<Bytes> {
        match row.len() < LARGE_BYTES {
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
        check_values(table, &cells, &env.context)?;
        // A row with references proves the version, which a node may not know yet.
        if references.is_empty() && !self.may_write_large() {
            return match row.len() <= MAX_VALUE_BYTES {
                true => Ok(row),
                false => Err(needs_version(table)),
            };
        }
        let (leaving, mut small) = (leaving(&cells, row.len()), Vec::new());
        for cell in &cells {
            match cell.content().filter(|_| leaving.contains(&cell.column)) {
                Some(content) => references.push(self.write_chunks(table, cell, content, env).await?),
                None => small.push(cell),
            }
        }
        references.sort_unstable_by_key(|large| large.column);
        let mut stored = Builder::new(&references, 0);
        small.into_iter().for_each(|cell| stored.add(cell));
        Ok(stored.finish().into())
    }

    async fn write_chunks(
        &self,
        table: &Table,
        cell: &Cell<'_>,
        content: &[u8],
        env: &Env,
    ) -> SqlResult<Reference> {
        let mut large = Reference {
            column: cell.column,
            kind: cell.kind,
            id: (u128::from(identifier()) << 64 | u128::from(identifier())).to_be_bytes(),
            length: content.len(),
            checksum: 0,
        };
        self.transaction.written.add_bytes(content.len());
        self.transaction.written.check(&env.context)?;
        for (key, chunk) in chunk_keys(table, &large).zip(content.chunks(CHUNK_BYTES)) {
            large.checksum = crc32c::crc32c_append(large.checksum, chunk);
            // A slice would keep the memory of the whole row.
            self.txn.put(key, Bytes::copy_from_slice(chunk)).await?;
            pause().await;
        }
        Ok(large)
    }

    /// Deletes the large values of the rows with these keys, but for the columns with the ids that
    /// are kept. Returns the references to those, row by row.
    pub(crate) async fn release_large(
        &self,
        table: &Table,
        rows: Vec<Bytes>,
        is_kept: &(dyn Fn(u32) -> bool + Sync),
    ) -> SqlResult<Vec<Vec<Reference>>> {
        let (mut kept, mut fetch) = (Vec::with_capacity(rows.len()), crate::batches::Fetch::new());
        let mut rest = rows.as_slice();
        while let Some(keys) = fetch.next(&mut rest) {
            let found = self.txn.get(keys.to_vec(), false).await?;
            fetch.learn(found.iter().flatten());
            for stored in found {
                let (mut references, _) = split(stored.as_deref().unwrap_or_default())?;
                let gone = Vec::from_iter(references.extract_if(.., |large| !is_kept(large.column)));
                for large in &gone {
                    for key in chunk_keys(table, large) {
                        self.txn.delete(key).await?;
                    }
                    pause().await;
                }
                kept.push(references);
            }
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
        let mut batch = Vec::new();
        while held.bytes() < BATCH_BYTES
            && let Some((key, row)) = stored.next()
        {
            if !has_references(&row) {
                held.add(row.len())?;
            } else if self.fails_filter(scan, &row, env).await? {
                continue;
            }
            let is_needed = |position| scan.reads_large(position);
            batch.push((
                key,
                load_row(self.reader(), &scan.table, row, &is_needed, held).await?,
            ));
        }
        Ok(batch)
    }

    /// Whether the filter leaves a row out, if it needs fewer large values to tell than the scan.
    async fn fails_filter(&self, scan: &TableScan, stored: &Bytes, env: &Env) -> SqlResult<bool> {
        let Some(filter) = &scan.filter else {
            return Ok(false);
        };
        let (tested, table) = (filter.columns(), &scan.table);
        let (references, _) = split(stored)?;
        let positions = Vec::from_iter(references.iter().filter_map(|large| table.position(large.column)));
        if positions
            .iter()
            .all(|at| tested.contains(at) || !scan.reads_large(*at))
        {
            return Ok(false);
        }
        let (is_tested, mut held) = (|position| tested.contains(&position), self.memory.hold());
        let plain = load_row(self.reader(), table, stored.clone(), &is_tested, &mut held).await?;
        let mut row = Row::new();
        RowDecoder::new(scan, &env.catalog).decode(&[], &plain, &mut row)?;
        // An error is raised when the row has its turn.
        Ok(matches!(filter.holds(&row, env), Ok(false)))
    }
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
