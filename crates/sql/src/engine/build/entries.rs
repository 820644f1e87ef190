//! Reads the next rows of a table, and computes the entries that an index lacks for them.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_executor::{Entry, decode, entry, not_unique, rest_of_key};
use meridian_sql_ir::RowDecoder;
use meridian_sql_ir::catalog::{Table, keys};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::plan::TableRules;
use meridian_sql_ir::store::{KeyValue, Scan, Transaction};
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};

use super::super::Engine;
use super::super::transaction::TransactionState;

/// Reading ends with the page that brings the rows to so many bytes.
const MAX_BYTES: usize = 4 << 20;

impl Engine {
    /// The entries to write for these rows. The inner error is about the rows, and lasts.
    pub(super) async fn missing_entries(
        &self,
        open: &TransactionState,
        table: &Table,
        index: Oid,
        rows: &[KeyValue],
    ) -> SqlResult<Result<Vec<KeyValue>, SqlError>> {
        let context = Arc::new(Context {
            database: self.options.database.clone(),
            ..Context::default()
        });
        let env = Env {
            context,
            catalog: open.catalog.clone(),
            params: Arc::new([]),
            outer: Vec::new(),
        };
        let position = table.indexes.iter().position(|known| known.oid == index);
        let position = position.unwrap_or(table.indexes.len());
        let rules = crate::binder(&env.catalog, &env.context, &[], "", Vec::new()).rules(table);
        let computed = rules.and_then(|rules| Ok((entries_of(table, &rules, position, rows, &env)?, rules)));
        let (wanted, rules) = match computed {
            Ok(computed) => computed,
            Err(error) => return Ok(Err(error)),
        };
        let mut holders = holders(&*open.txn, &wanted).await?;
        let mut missing = Vec::with_capacity(wanted.len());
        for (entry, row) in wanted {
            if entry.is_unique {
                match holders.get(&entry.key) {
                    // A writer has added it.
                    Some(holder) if *holder == entry.value => continue,
                    Some(_) => {
                        let row = decode(table, row, &env.catalog)?;
                        return Ok(Err(not_unique(table, &rules, position, &row, &env)));
                    }
                    None => holders.insert(entry.key.clone(), entry.value.clone()),
                };
            }
            missing.push((entry.key, entry.value));
        }
        Ok(Ok(missing))
    }
}

/// The entries of the index at this position, each with its stored row.
fn entries_of<'r>(
    table: &Table,
    rules: &TableRules,
    position: usize,
    rows: &'r [KeyValue],
    env: &Env,
) -> SqlResult<Vec<(Entry, &'r Bytes)>> {
    let needed = needed_columns(table, rules, position);
    let decoder = RowDecoder::of_index(table, 0, Some(&needed), &env.catalog);
    let (mut all, mut row) = (Vec::with_capacity(rows.len()), Row::new());
    for (key, value) in rows {
        decoder.decode(key, value, &mut row)?;
        let found = entry(table, rules, position, &rest_of_key(key), &row, env)?;
        all.extend(found.map(|found| (found, value)));
    }
    Ok(all)
}

/// For each column, whether the entries of the index at this position depend on it.
fn needed_columns(table: &Table, rules: &TableRules, position: usize) -> Vec<bool> {
    let exprs = rules.indexes.get(position).into_iter();
    let exprs = exprs.flat_map(|(keys, predicate)| keys.iter().chain(predicate));
    let read: Vec<usize> = exprs.flat_map(|expr| expr.columns()).collect();
    let stored = table
        .indexes
        .get(position)
        .map_or(&[][..], |index| index.stored_columns());
    let columns = table.columns.iter().enumerate();
    columns
        .map(|(at, column)| read.contains(&at) || stored.contains(&column.id))
        .collect()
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
        bytes += page
            .iter()
            .map(|(key, value)| key.len() + value.len())
            .sum::<usize>();
        rows.extend(page);
    }
    Ok(rows)
}
