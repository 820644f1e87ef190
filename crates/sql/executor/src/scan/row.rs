//! Reads one row by its primary key, without the spans, pages and batches of other scans.

use bytes::Bytes;
use meridian_sql_ir::RowDecoder;
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::plan::{KeyMatch, TableScan};
use meridian_sql_types::SqlResult;
use meridian_sql_types::encoding::row::large::has_references;
use meridian_sql_types::in_place::boxed;
use meridian_sql_types::memory::{Held, size};

use super::single_keys;
use crate::ExecutionContext;
use crate::eval::passes;

/// Whether a scan reads one primary key. A correlated one may have been prefetched instead.
pub(crate) fn reads_one_row(scan: &TableScan, env: &Env) -> bool {
    let is_given = |key: &KeyMatch| matches!(key, KeyMatch::Equal(value) if !value.can_wait());
    scan.index == 0
        && !scan.table.is_partitioned()
        && env.outer.is_empty()
        && scan.range.is_none()
        && scan.offset.is_none()
        && scan.union.is_empty()
        && scan.reads_single_keys()
        && scan.prefix.iter().all(is_given)
}

impl ExecutionContext {
    /// The row of a scan that [`reads_one_row`], if it passes the filter. It is charged to `held`.
    pub(crate) async fn only_row(
        &self,
        scan: &TableScan,
        env: &Env,
        for_update: bool,
        held: &mut Held,
    ) -> SqlResult<Option<Row>> {
        let key = single_keys(scan, env)?.pop();
        let found = match key {
            Some(key) => self
                .reader()
                .get(vec![Bytes::from(key)], for_update)
                .await?
                .pop()
                .flatten(),
            None => None,
        };
        let count = usize::from(found.is_some());
        self.reads(env).scan(scan, 1, count, count);
        let Some(mut stored) = found else { return Ok(None) };
        if has_references(&stored) {
            if let Some(key) = single_keys(scan, env)?.pop() {
                self.large.lock().get_or_insert_default().only_row = Some((key.into(), stored.clone()));
            }
            let mut entries = vec![(Bytes::new(), stored)].into_iter();
            let mut loaded = boxed(|| self.load_batch(scan, &mut entries, env, held)).await?;
            let Some((_, plain)) = loaded.pop() else {
                return Ok(None);
            };
            stored = plain;
        } else if self.has_met_large()
            && let Some(notes) = self.large.lock().as_mut()
        {
            notes.only_row = None;
        }
        let mut row = Row::new();
        RowDecoder::cached(scan, &env.catalog).decode(&[], &stored, &mut row)?;
        drop(stored);
        held.set(size::owned_row(&row))?;
        Ok(passes(scan.filter.as_ref(), &row, env)?.then_some(row))
    }
}
