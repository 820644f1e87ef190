//! Finds the rows that refer to others. The commit checks what was read, so that no further one
//! appears meanwhile.

use std::collections::HashSet;
use std::sync::Arc;

use futures::TryStreamExt;
use meridian_sql_ir::catalog::{ForeignKey, Table};
use meridian_sql_ir::expr::{Env, Expr, Row};
use meridian_sql_ir::plan::TableScan;
use meridian_sql_types::{Datum, Oid, SqlResult};

use super::Run;
use super::foreign_keys::{positions, values};
use super::key_types::KeyTypes;
use super::scan::{Span, spans};
use super::sort::HashKey;

/// The position of an index that begins with the columns of a foreign key.
pub(super) fn referring_index(child: &Table, key: &ForeignKey) -> Option<usize> {
    child.indexes.iter().position(|index| {
        let first = index.columns.get(..key.columns.len()).unwrap_or_default();
        let has = |id: &u32| first.iter().any(|part| part.column == *id);
        index.has_all_rows() && key.columns.iter().all(has)
    })
}

impl Run {
    /// Whether the commit checks what this scan reads. READ COMMITTED watches it instead until the
    /// statement has its locks, and scans again at the commit.
    fn is_checked(&self, scan: &TableScan, env: &Env) -> SqlResult<bool> {
        if !self.locking.locks_writes {
            return Ok(true);
        }
        for span in spans(scan, env)? {
            self.watch(match span {
                Span::Key(key) => (key.clone(), [&key[..], &[0]].concat().into()),
                Span::Range(start, end) => (start, end),
            });
        }
        Ok(false)
    }

    /// The rows of `child` that refer to one of these values of the parent.
    pub(super) async fn referring(
        &self,
        child: &Table,
        key: &ForeignKey,
        types: &KeyTypes,
        wanted: &[Row],
        env: &Arc<Env>,
    ) -> SqlResult<Vec<Row>> {
        self.keep_definition(child).await?;
        // Nothing refers to NULL.
        let wanted = wanted.iter().filter(|values| !values.iter().any(Datum::is_null));
        if let Some(index) = referring_index(child, key).filter(|_| types.are_alike()) {
            return self
                .through_index(child, key, index, wanted.collect::<Vec<_>>(), env)
                .await;
        }
        let wanted: HashSet<HashKey> = wanted.cloned().map(HashKey).collect();
        let is_wanted = |values: Row| wanted.contains(&HashKey(types.referenced(&values, &env.context)));
        self.through_table(child, key, &is_wanted, env).await
    }

    /// Reads all rows once, and keeps those whose values of the foreign key are wanted.
    pub(super) async fn through_table(
        &self,
        child: &Table,
        key: &ForeignKey,
        is_wanted: &(dyn Fn(Row) -> bool + Sync),
        env: &Arc<Env>,
    ) -> SqlResult<Vec<Row>> {
        let positions = positions(child, &key.columns);
        let scan = TableScan::all(Arc::new(child.clone()));
        let mut rows = self.scan(&scan, env.clone(), self.is_checked(&scan, env)?);
        let (mut found, mut held) = (Vec::new(), self.memory.hold());
        while let Some(mut batch) = rows.try_next().await? {
            batch.retain(|row| is_wanted(values(row, &positions)));
            held.add_rows(&batch)?;
            found.extend(batch);
        }
        Ok(found)
    }

    /// Looks up each of these values of the foreign key in the index at this position.
    pub(super) async fn through_index(
        &self,
        child: &Table,
        key: &ForeignKey,
        index: usize,
        wanted: Vec<&Row>,
        env: &Arc<Env>,
    ) -> SqlResult<Vec<Row>> {
        let table = Arc::new(child.clone());
        let columns = child.indexes.get(index).map(|index| index.columns.as_slice());
        let (mut found, mut held) = (Vec::new(), self.memory.hold());
        for wanted in wanted {
            let mut scan = TableScan::all(table.clone());
            scan.index = index;
            for part in columns.unwrap_or_default().iter().take(key.columns.len()) {
                let at = key.columns.iter().position(|id| *id == part.column);
                let value = at.and_then(|at| wanted.get(at)).cloned().unwrap_or_default();
                scan.equal.push(Expr::constant(value, Oid::TEXT));
            }
            let mut rows = self.scan(&scan, env.clone(), self.is_checked(&scan, env)?);
            while let Some(batch) = rows.try_next().await? {
                held.add_rows(&batch)?;
                found.extend(batch);
            }
        }
        Ok(found)
    }
}
