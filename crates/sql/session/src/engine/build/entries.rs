//! Reads the next rows of a table, and computes the entries that an index lacks for them.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_executor::{
    Acting, Entry, check_entry, decode, index_entries, load_row, not_unique, rest_of_key,
};
use meridian_sql_ir::RowDecoder;
use meridian_sql_ir::catalog::{Table, keys};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::store::{KeyValue, Scan, Transaction, pace};
use meridian_sql_types::encoding::row::large;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};

use super::super::Engine;
use super::super::transaction::TransactionState;

/// Reading ends with the row that brings the rows to so many bytes.
const MAX_BYTES: usize = 4 << 20;

/// A row of an inverted index has many entries. So many fit into one commit of the store.
const MAX_ENTRIES: usize = 8_000;
/// How many entries are looked up at once.
const CHUNK: usize = 500;

impl Engine {
    /// The entries to write for these rows. Leaves those rows out that would make them too many for
    /// one commit of the store. The inner error is about the rows, and is permanent.
    pub(in crate::engine) async fn missing_entries(
        &self,
        open: &TransactionState,
        table: &Table,
        index: Oid,
        rows: &mut Vec<KeyValue>,
    ) -> SqlResult<Result<Vec<KeyValue>, SqlError>> {
        let binding = Arc::new(Context {
            database: self.options.database.clone(),
            ..Context::default()
        });
        let context = Context {
            roles: self.directory.0.roles(),
            ..(*binding).clone()
        };
        let env = Env::new(Arc::new(context), open.catalog.clone());
        let env = Acting::restricted_owner(table, &env);
        let position = table.indexes.iter().position(|known| known.oid == index);
        let position = position.unwrap_or(table.indexes.len());
        let rules = meridian_sql_pg_catalog::binder(&env.catalog, &binding, &[], "", Vec::new()).rules(table);
        let rules = match rules {
            Ok(rules) => rules,
            Err(error) => return Ok(Err(error)),
        };
        let used = rules.entry_columns(table, position);
        let needed: Vec<bool> = (0..table.columns.len()).map(|at| used.contains(&at)).collect();
        let decoder = RowDecoder::of_index(table, 0, Some(&needed), &env.catalog);
        let (mut loaded, is_used) = (self.memory().hold(), |at| used.contains(&at));
        let (mut wanted, mut row) = (Vec::with_capacity(rows.len()), Row::new());
        let mut taken = 0;
        for (key, stored) in rows.iter() {
            pace(1).await;
            loaded.clear();
            let plain = load_row(&*open.txn, table, stored.clone(), &is_used, &mut loaded).await?;
            let found = decoder
                .decode(key, &plain, &mut row)
                .and_then(|()| index_entries(table, &rules, position, &rest_of_key(key), &row, &env))
                .and_then(|found| {
                    found
                        .iter()
                        .try_for_each(|it| check_entry(table, it))
                        .map(|()| found)
                });
            let found = match found {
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
        let mut holders = holders(&*open.txn, &wanted).await?;
        let mut missing = Vec::with_capacity(wanted.len());
        for (entry, row) in wanted {
            if entry.is_unique {
                match holders.get(&entry.key) {
                    // A writer has added it.
                    Some(holder) if *holder == entry.value => continue,
                    Some(_) => {
                        let plain = load_row(&*open.txn, table, row.clone(), &is_used, &mut loaded).await?;
                        let row = decode(table, &plain, &env.catalog)?;
                        return Ok(Err(not_unique(table, &rules, position, &row, &env)));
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

/// The values that the unique keys among these entries have already.
async fn holders(txn: &dyn Transaction, wanted: &[(Entry, &Bytes)]) -> SqlResult<HashMap<Bytes, Bytes>> {
    let unique = wanted.iter().filter(|(entry, _)| entry.is_unique);
    let keys: Vec<Bytes> = unique.map(|(entry, _)| entry.key.clone()).collect();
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

/// The rows after a position.
pub(super) async fn next_rows(
    txn: &dyn Transaction,
    table: &Table,
    position: &[u8],
    limit: u64,
) -> SqlResult<Vec<KeyValue>> {
    let primary = table.primary().map_or(0, |index| index.id);
    let (mut start, end) = keys::entries(table.storage, primary);
    if !position.is_empty() {
        start = [position, &[0]].concat().into();
    }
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
