//! Reads the next rows of a table, and computes the entries that an index lacks for them.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use meridian_sql_executor::{
    Acting, BATCH_BYTES, Entry, LargeReader, check_entry, decode, index_entries, loaded_bytes, not_unique,
    rest_of_key,
};
use meridian_sql_ir::RowDecoder;
use meridian_sql_ir::catalog::{Table, keys};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::plan::TableRules;
use meridian_sql_ir::store::{ChecksSince, KeyValue, Scan, Transaction, Validation, pace};
use meridian_sql_transaction::successor;
use meridian_sql_types::encoding::row::large;
use meridian_sql_types::memory::Held;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};
use meridian_types::{Key, Write};

use super::super::Engine;
use super::super::locks::rows_of;
use super::super::transaction::TransactionState;
use super::step::fail_if_locked;

/// Reading ends with the row that brings the rows to so many bytes.
const MAX_BYTES: usize = 4 << 20;

/// A row of an inverted index has many entries. So many fit into one commit of the store.
const MAX_ENTRIES: usize = 8_000;
/// How many entries are looked up at once.
const CHUNK: usize = 500;

/// Computes the entries of one index from stored rows, of which it decodes only what it needs.
pub(super) struct EntryMaker {
    env: Acting,
    rules: TableRules,
    /// That of the index.
    position: usize,
    /// For each column, whether the entries depend on it.
    pub(super) needed: Vec<bool>,
    decoder: RowDecoder,
}

/// The memory of one row after the other.
pub(super) struct Scratch {
    row: Row,
    /// The next rows with large values: as they are stored, and as plain ones.
    ahead: VecDeque<(Bytes, Bytes)>,
    loaded: Held,
}

impl EntryMaker {
    /// The inner error is about the row, and is permanent.
    pub(super) async fn entries(
        &self,
        txn: &dyn Transaction,
        table: &Table,
        (key, stored): &KeyValue,
        following: &[KeyValue],
        scratch: &mut Scratch,
    ) -> SqlResult<SqlResult<Vec<Entry>>> {
        let loaded = match large::has_references(stored) {
            true => Some(self.load(txn, table, stored, following, scratch).boxed().await?),
            false => None,
        };
        let plain = loaded.as_ref().unwrap_or(stored);
        let row = &mut scratch.row;
        Ok(self.decoder.decode(key, plain, row).and_then(|()| {
            let found = index_entries(
                table,
                &self.rules,
                self.position,
                &rest_of_key(key),
                row,
                &self.env,
            )?;
            found.iter().try_for_each(|entry| check_entry(table, entry))?;
            Ok(found)
        }))
    }

    /// A stored row as a plain one. The same request reads the large values of following rows.
    async fn load(
        &self,
        txn: &dyn Transaction,
        table: &Table,
        stored: &Bytes,
        following: &[KeyValue],
        Scratch { ahead, loaded, .. }: &mut Scratch,
    ) -> SqlResult<Bytes> {
        if !large::has_references(stored) {
            return Ok(stored.clone());
        }
        if let Some((_, plain)) = ahead.pop_front().filter(|(known, _)| known == stored) {
            return Ok(plain);
        }
        ahead.clear();
        loaded.clear();
        let is_used = |at: usize| self.needed.get(at) == Some(&true);
        let (mut reader, mut bytes) = (
            LargeReader::new(txn, table),
            loaded_bytes(table, stored, &is_used),
        );
        reader.announce_row(stored, &is_used);
        let mut further = Vec::new();
        for (_, row) in following {
            bytes = bytes.saturating_add(loaded_bytes(table, row, &is_used));
            if bytes > BATCH_BYTES {
                break;
            }
            if large::has_references(row) {
                reader.announce_row(row, &is_used);
                further.push(row);
            }
        }
        let first = reader.load(stored.clone(), &is_used, loaded).await?;
        for row in further {
            let plain = reader.load(row.clone(), &is_used, loaded).await?;
            ahead.push_back((row.clone(), plain));
        }
        Ok(first)
    }
}

impl Engine {
    pub(super) fn entry_scratch(&self) -> Scratch {
        Scratch {
            row: Row::new(),
            ahead: VecDeque::new(),
            loaded: self.memory().hold(),
        }
    }

    pub(super) fn entry_maker(
        &self,
        open: &TransactionState,
        table: &Table,
        index: Oid,
    ) -> SqlResult<EntryMaker> {
        let binding = Arc::new(Context {
            database: self.options.database.clone(),
            ..open.catalog.database.context()
        });
        let context = Context {
            roles: self.directory.0.roles(),
            ..(*binding).clone()
        };
        let env = Env::new(Arc::new(context), open.catalog.clone());
        let env = Acting::restricted_owner(table, &env);
        let position = table.indexes.iter().position(|known| known.oid == index);
        let position = position.unwrap_or(table.indexes.len());
        let rules =
            meridian_sql_pg_catalog::binder(&env.catalog, &binding, &[], "", Vec::new()).rules(table)?;
        let used = rules.entry_columns(table, position);
        let needed: Vec<bool> = (0..table.columns.len()).map(|at| used.contains(&at)).collect();
        let decoder = RowDecoder::of_index(table, 0, Some(&needed), &env.catalog);
        Ok(EntryMaker {
            env,
            rules,
            position,
            needed,
            decoder,
        })
    }

    /// Begins to commit entries. Like a writer's, the commit fails if the descriptor has changed.
    pub(super) fn commit_entries(
        &self,
        open: &TransactionState,
        table: &Table,
        entries: Vec<KeyValue>,
    ) -> BoxFuture<'static, SqlResult<()>> {
        fail_if_locked(open);
        let (txn, version) = (open.workspace.clone(), keys::table_version(table.storage));
        let commit = async move {
            txn.check_at_commit(version).await?;
            let write = |(key, value)| Write {
                key: Key(key),
                value: Some(value),
            };
            let writes = entries.into_iter().map(write).collect();
            txn.commit_with(writes, ChecksSince::new(), &|| ()).await
        };
        self.store.spawn(commit.boxed())
    }

    /// The entries to write for these rows. Leaves those rows out that would make them too many for
    /// one commit of the store. The inner error is about the rows, and is permanent.
    pub(in crate::engine) async fn missing_entries(
        &self,
        open: &TransactionState,
        table: &Table,
        index: Oid,
        rows: &mut Vec<KeyValue>,
    ) -> SqlResult<Result<Vec<KeyValue>, SqlError>> {
        let maker = match self.entry_maker(open, table, index) {
            Ok(maker) => maker,
            Err(error) => return Ok(Err(error)),
        };
        let (mut scratch, mut taken) = (self.entry_scratch(), 0_usize);
        let mut wanted: Vec<(Entry, &Bytes)> = Vec::with_capacity(rows.len());
        for row in rows.iter() {
            pace(1).await;
            let (key, stored) = row;
            let found = match maker
                .entries(&*open.txn, table, row, &rows[taken + 1..], &mut scratch)
                .await?
            {
                Ok(found) => found,
                Err(error) => return Ok(Err(error)),
            };
            if wanted.len() + found.len() > MAX_ENTRIES {
                if taken > 0 {
                    break;
                }
                // A large commit does not check the entries of such an index.
                open.txn.check_at_commit(key.clone()).await?;
            }
            wanted.extend(found.into_iter().map(|found| (found, stored)));
            taken += 1;
        }
        let unique: Vec<Bytes> = (wanted.iter().filter(|(entry, _)| entry.is_unique))
            .map(|(entry, _)| entry.key.clone())
            .collect();
        let mut holders = holders(&*open.txn, unique).await?;
        let mut missing = Vec::with_capacity(wanted.len());
        for (entry, row) in wanted {
            if entry.is_unique {
                match holders.get(&entry.key) {
                    // A writer has added it.
                    Some(holder) if *holder == entry.value => continue,
                    Some(_) => {
                        let plain = maker.load(&*open.txn, table, row, &[], &mut scratch).await?;
                        let row = decode(table, &plain, &maker.env.catalog)?;
                        return Ok(Err(not_unique(
                            table,
                            &maker.rules,
                            maker.position,
                            &row,
                            &maker.env,
                        )));
                    }
                    None => holders.insert(entry.key.clone(), entry.value.clone()),
                };
            }
            missing.push((entry.key, entry.value));
        }
        rows.truncate(taken);
        Ok(Ok(missing))
    }
}

/// The values that these keys have already.
pub(super) async fn holders(txn: &dyn Transaction, keys: Vec<Bytes>) -> SqlResult<HashMap<Bytes, Bytes>> {
    if keys.is_empty() {
        return Ok(HashMap::new());
    }
    let found = txn.get(keys.clone(), false).await?;
    Ok(keys
        .into_iter()
        .zip(found)
        .filter_map(|(key, value)| Some((key, value?)))
        .collect())
}

/// Leaves out the entries that writers have added, which a busy row would contend for.
pub(super) async fn absent(txn: &dyn Transaction, entries: Vec<KeyValue>) -> SqlResult<Vec<KeyValue>> {
    let mut missing = Vec::with_capacity(entries.len());
    for chunk in entries.chunks(CHUNK) {
        let keys: Vec<Bytes> = chunk.iter().map(|(key, _)| key.clone()).collect();
        for (entry, stored) in chunk.iter().zip(txn.get(keys, false).await?) {
            if stored.as_ref() != Some(&entry.1) {
                missing.push(entry.clone());
            }
        }
    }
    Ok(missing)
}

/// Writes entries in the order of their keys, which every layer below handles fastest.
pub(super) async fn put_all(txn: &dyn Transaction, mut entries: Vec<KeyValue>) -> SqlResult<()> {
    entries.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    for (key, value) in entries {
        txn.put(key, value).await?;
    }
    Ok(())
}

/// The range of the rows after a position.
pub(super) fn rows_after(table: &Table, position: &[u8]) -> (Bytes, Bytes) {
    let (start, end) = rows_of(table);
    match position.is_empty() {
        true => (start, end),
        false => (successor(position), end),
    }
}

/// The first of these rows.
pub(super) async fn next_rows(
    txn: &dyn Transaction,
    table: &Table,
    position: &[u8],
    limit: u64,
) -> SqlResult<Vec<KeyValue>> {
    let (start, end) = rows_after(table, position);
    let scan = Scan {
        start,
        end,
        limit,
        ..Scan::default()
    };
    let mut pages = txn.scan(scan).await?;
    let (mut rows, mut bytes) = (Vec::new(), 0);
    while bytes < MAX_BYTES {
        let page = pages.next().await?;
        if page.is_empty() {
            break;
        }
        for (key, row) in page {
            // Entries may include large values.
            let large: usize = large::split(&row)?.0.iter().map(|large| large.length).sum();
            bytes += key.len() + row.len() + large;
            rows.push((key, row));
            if bytes >= MAX_BYTES {
                break;
            }
        }
    }
    Ok(rows)
}
