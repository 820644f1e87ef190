//! The entries of inverted indexes, of which a row has many.

use std::collections::HashSet;

use bytes::Bytes;
use meridian_sql_ir::catalog::{Index, Table, keys};
use meridian_sql_ir::expr::{Env, Row, eval_all};
use meridian_sql_ir::inverted::entry_prefix;
use meridian_sql_ir::plan::TableRules;
use meridian_sql_types::SqlResult;

use crate::foreign_keys::is_same;
use crate::rows::{Entry, entry, rest_of_key};
use crate::write::Writer;
use crate::{Acting, exclusion, pace};

/// The key prefix of the entries for the column at this position of an inverted index.
pub(crate) fn column_prefix(table: &Table, index: &Index, column: usize) -> Vec<u8> {
    let mut prefix = keys::index(table.storage, index.id);
    prefix.push(u8::try_from(column).unwrap_or(u8::MAX));
    prefix
}

/// The values of the columns of the index at this position. `None`: it lacks the row.
pub(crate) fn indexed_values(
    rules: &TableRules,
    position: usize,
    row: &Row,
    env: &Env,
) -> SqlResult<Option<Row>> {
    match rules.indexes.get(position) {
        Some((_, Some(predicate))) if !predicate.holds(row, env)? => Ok(None),
        Some((columns, _)) => eval_all(columns, row, env).map(Some),
        None => Ok(None),
    }
}

/// The entries for a row in an index of any kind that does not hold the rows. `rest`: the end of
/// the row's key.
pub fn index_entries(
    table: &Table,
    rules: &TableRules,
    position: usize,
    rest: &Bytes,
    row: &Row,
    env: &Acting,
) -> SqlResult<Vec<Entry>> {
    let Some(index) = table.indexes.get(position).filter(|index| index.is_inverted()) else {
        return entry(table, rules, position, rest, row, env).map(Vec::from_iter);
    };
    let Some(values) = indexed_values(rules, position, row, env)? else {
        return Ok(Vec::new());
    };
    if let Some((metric, value)) = index.metric().zip(values.first()) {
        let (key, value) = crate::vectors::entry(table, (index, metric), value, rest)?;
        return Ok(vec![Entry {
            index: position,
            key,
            value,
            is_unique: false,
        }]);
    }
    let mut starts = Vec::new();
    for (at, (column, value)) in index.columns.iter().zip(&values).enumerate() {
        if let Some(kind) = column.items {
            let prefix = column_prefix(table, index, at);
            starts.extend(kind.items(value)?.iter().map(|item| entry_prefix(&prefix, item)));
        }
    }
    starts.extend(exclusion::entry_start(table, index, &values)?);
    let entries = starts.into_iter().map(|mut key| {
        key.extend_from_slice(rest);
        Entry {
            index: position,
            key: key.into(),
            value: rest.clone(),
            is_unique: false,
        }
    });
    Ok(entries.collect())
}

/// A row with its key.
type Keyed<'a> = (&'a Bytes, &'a Row);

impl Writer<'_> {
    /// Whether the index at this position is an inverted one.
    pub(crate) fn is_inverted(&self, position: usize) -> bool {
        self.table.indexes.get(position).is_some_and(Index::is_inverted)
    }

    pub(crate) fn item_entries(&self, position: usize, (key, row): Keyed<'_>) -> SqlResult<Vec<Entry>> {
        index_entries(
            &self.table,
            &self.rules,
            position,
            &rest_of_key(key),
            row,
            &self.env,
        )
    }

    /// Adds a new row to all inverted indexes. Their entries are too many to be prepared for a
    /// whole chunk.
    pub(crate) async fn add_items(&self, row: &Row) -> SqlResult<()> {
        let key = self.key(row)?;
        for position in 1..self.table.indexes.len() {
            if self.is_inverted(position) {
                self.change_items(position, None, Some((&key, row))).await?;
            }
        }
        Ok(())
    }

    /// Whether the index at this position has an exclusion constraint, and other values for the new
    /// version of a row.
    fn changes_excluded_values(
        &self,
        position: usize,
        old: Option<Keyed<'_>>,
        new: Option<Keyed<'_>>,
    ) -> SqlResult<bool> {
        let is_exclusion = self.table.indexes.get(position).is_some_and(Index::is_exclusion);
        let Some(((_, old), (_, new))) = old.zip(new).filter(|_| is_exclusion) else {
            return Ok(false);
        };
        let old = indexed_values(&self.rules, position, old, &self.env)?;
        let new = indexed_values(&self.rules, position, new, &self.env)?;
        Ok(old.zip(new).is_none_or(|(old, new)| !is_same(&old, &new)))
    }

    /// Writes the entries of one inverted index in which two versions of a row differ.
    pub(crate) async fn change_items(
        &self,
        position: usize,
        old: Option<Keyed<'_>>,
        new: Option<Keyed<'_>>,
    ) -> SqlResult<()> {
        let entries =
            |row: Option<Keyed<'_>>| row.map_or(Ok(Vec::new()), |row| self.item_entries(position, row));
        let (mut removed, mut added) = (entries(old)?, entries(new)?);
        if let ([old], [new]) = (removed.as_slice(), added.as_slice())
            && old.key == new.key
            && old.value != new.value
        {
            // A vector has changed within its list.
            removed.clear();
        }
        if !removed.is_empty() && !added.is_empty() {
            let mut gone: HashSet<Bytes> = removed.iter().map(|entry| entry.key.clone()).collect();
            // Other values may have the same entry for an exclusion constraint, which is the last.
            // It is written all the same, for those who have compared their rows with the old ones.
            let renewed = match self.changes_excluded_values(position, old, new)? {
                true => added.last().map(|entry| entry.key.clone()),
                false => None,
            };
            added.retain(|entry| !gone.remove(&entry.key) || renewed.as_ref() == Some(&entry.key));
            removed.retain(|entry| gone.contains(&entry.key));
        }
        for entry in removed {
            self.remove(entry).await?;
            pace(1).await;
        }
        for entry in added {
            self.put(entry, true).await?;
            pace(1).await;
        }
        Ok(())
    }
}
