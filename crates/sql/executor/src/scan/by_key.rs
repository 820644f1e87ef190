//! Reads one row by a unique key, which needs no spans, pages or batches.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, stream};
use meridian_sql_ir::RowDecoder;
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::plan::{KeyMatch, TableScan};
use meridian_sql_ir::store::{ROW_STEPS, pace};
use meridian_sql_types::encoding::row::large::has_references;
use meridian_sql_types::memory::Held;
use meridian_sql_types::{SqlError, SqlResult, interrupt};

use super::single_keys;
use crate::batches::Made;
use crate::eval::{is_plain, passes};
use crate::rows::{missing_row, row_key_of};
use crate::{ExecutionContext, Rows};

/// Whether a scan reads one key. A correlated scan is left out, because it may be prefetched.
pub(super) fn reads_one_key(scan: &TableScan, env: &Env) -> bool {
    let is_known = |key: &KeyMatch| matches!(key, KeyMatch::Equal(value) if is_plain(value));
    env.outer.is_empty()
        && scan.range.is_none()
        && scan.offset.is_none()
        && scan.union.is_empty()
        && scan.reads_single_keys()
        && scan.prefix.iter().all(is_known)
}

impl ExecutionContext {
    /// [`Self::map_scan`] for a scan that [`reads_one_key`].
    pub(super) fn map_by_key<'a, R: Made + Send + 'a>(
        &'a self,
        scan: &'a TableScan,
        env: Arc<Env>,
        for_update: bool,
        map: impl FnMut(&mut Row, &Env) -> SqlResult<R> + Send + 'a,
    ) -> Rows<'a, R> {
        // The row's memory stays counted until the reader asks for more.
        let start = (Some((env, map)), self.memory.hold());
        let batches = stream::try_unfold(start, move |(work, mut held)| async move {
            let Some((env, mut map)) = work else {
                return Ok(None);
            };
            let Some(mut row) = self.row_by_key(scan, &env, for_update, &mut held).await? else {
                return Ok(None);
            };
            let made = map(&mut row, &env)?;
            held.set(made.retained_bytes(&mut row))?;
            Ok::<_, SqlError>(Some((vec![made], (None, held))))
        });
        batches.boxed()
    }

    async fn row_by_key(
        &self,
        scan: &TableScan,
        env: &Env,
        for_update: bool,
        held: &mut Held,
    ) -> SqlResult<Option<Row>> {
        pace(1).await;
        interrupt::spend(ROW_STEPS)?;
        let get = |key: Bytes| self.reader().get(vec![key], for_update);
        let key = single_keys(scan, env)?.pop().map(Bytes::from);
        let value = match &key {
            Some(key) => get(key.clone()).await?.pop().flatten(),
            None => None,
        };
        let found = usize::from(value.is_some());
        self.reads(env).scan(scan, 1, found, found);
        let Some((key, mut value)) = key.zip(value) else {
            return Ok(None);
        };
        if scan.fetches_rows() {
            let mut rows = get(row_key_of(&scan.table, scan.index, &value)).await?;
            value = rows.pop().flatten().ok_or_else(|| missing_row(&scan.table))?;
        }
        if (scan.index == 0 || scan.fetches_rows()) && has_references(&value) {
            let mut stored = vec![(key.clone(), value)].into_iter();
            let mut loaded = Box::pin(self.load_batch(scan, &mut stored, env, held)).await?;
            match loaded.pop() {
                Some((_, whole)) => value = whole,
                None => return Ok(None),
            }
        }
        let mut row = Row::new();
        RowDecoder::new(scan, &env.catalog).decode(&key, &value, &mut row)?;
        Ok(passes(scan.filter.as_ref(), &row, env)?.then_some(row))
    }
}
