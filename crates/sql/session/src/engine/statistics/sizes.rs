//! Measures the bytes of keys and values for `pg_relation_size`, from a [sample](draw).
//!
//! Anyone may ask for the size of a table. So sizes are whole pages, as in PostgreSQL, which tell
//! little about single rows. The [cache](super::size_cache) bounds what repeated calls cost.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use meridian_sql_executor::ExecutionContext;
use meridian_sql_executor::sample::{Limits, REQUEST_COST, draw};
use meridian_sql_ir::catalog::{Database, keys};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::store::{Transaction, first_keys};
use meridian_sql_monitor::database::Range;
use meridian_sql_types::memory::Held;
use meridian_sql_types::{Oid, SqlResult};

use super::Statistics;
use super::size_cache::Size;

const PAGE_BYTES: i64 = 8_192;
/// How many ranges are measured concurrently.
const CONCURRENCY: usize = 8;
const LIMITS: Limits = Limits {
    rows: 0,
    bytes: 0,
    row_overhead: 0,
    scanned_rows: 10_000,
    scanned_bytes: 4 << 20,
    ranges: 32,
};

/// The size of the definitions and tables of a database. It reads a snapshot of its own, or a
/// serializable transaction would conflict with all their writers.
pub(super) async fn committed_size(
    statistics: &Statistics,
    run: &ExecutionContext,
    env: &Env,
    database: &Database,
) -> SqlResult<i64> {
    let own = env.catalog.database.number;
    let named = |key: Bytes| keys::across(own, database.number, &key);
    let tables = (
        named(keys::table_version(0)),
        named(keys::table_version(u32::MAX)),
    );
    let changed = match database.number == own {
        true => statistics.cache().all_changed(),
        false => 0,
    };
    if let Some(known) = statistics.known_size(&tables, changed) {
        return Ok(known.bytes);
    }
    let txn = statistics.snapshot().await?;
    let descriptor = |oid| named(keys::descriptor(Oid(oid)));
    let mut ranges = vec![(descriptor(0), descriptor(u32::MAX))];
    // Table by table: one estimate for all would be poor if one of many has most rows.
    let (mut start, end) = tables.clone();
    while start < end
        && let Some((key, _)) = first_keys(&*txn, start, end.clone(), 1).await?.pop()
    {
        let table = key.slice(..end.len().min(key.len()));
        start = keys::prefix_end(&table);
        ranges.push((table, start.clone()));
    }
    // The tables are paid for on their own.
    let cost = REQUEST_COST * ranges.len() as u64;
    let total = size(Some(statistics), run, &*txn, ranges).await;
    txn.rollback().await;
    let total = Size { cost, ..total? };
    statistics.keep_size(tables, total, changed);
    Ok(total.bytes)
}

impl Statistics {
    /// How many keys a range has. Only a small one is counted exactly.
    pub(in crate::engine) async fn estimate_keys(
        txn: &dyn Transaction,
        range: Range,
        mut held: Held,
    ) -> SqlResult<u64> {
        Ok(draw(txn, range, LIMITS, &mut held).await?.total as u64)
    }

    fn known_size(&self, range: &Range, changed: i64) -> Option<Size> {
        let now = (self.clock)();
        self.sizes.lock().get(range, changed, now)
    }

    fn keep_size(&self, range: Range, size: Size, changed: i64) {
        let now = (self.clock)();
        self.sizes.lock().put(range, size, changed, now);
    }
}

/// The sum of the sizes of ranges, without a cost.
pub(super) async fn size(
    shared: Option<&Statistics>,
    run: &ExecutionContext,
    txn: &dyn Transaction,
    ranges: Vec<Range>,
) -> SqlResult<Size> {
    let mut sizes = Vec::with_capacity(ranges.len());
    for range in ranges {
        sizes.push(range_size(shared, run, txn, range));
    }
    let sizes: Vec<Size> = stream::iter(sizes).buffered(CONCURRENCY).try_collect().await?;
    Ok(sizes.into_iter().fold(Size::default(), |sum, size| Size {
        bytes: sum.bytes.saturating_add(size.bytes),
        entries: sum.entries.saturating_add(size.entries),
        cost: 0,
    }))
}

/// The size of a range, in whole pages. `shared`: has the cache, if all see the same keys there.
pub(super) async fn range_size(
    shared: Option<&Statistics>,
    run: &ExecutionContext,
    txn: &dyn Transaction,
    range: Range,
) -> SqlResult<Size> {
    let changed = shared.zip(keys::storage(&range.0));
    let changed = changed.map_or(0, |(statistics, storage)| statistics.cache().changed(storage));
    if let Some(known) = shared.and_then(|statistics| statistics.known_size(&range, changed)) {
        return Ok(known);
    }
    let mut held = run.memory.hold();
    let sample = draw(txn, range.clone(), LIMITS, &mut held).await?;
    let pages = (sample.total_bytes / PAGE_BYTES as f64).ceil() as i64;
    let size = Size {
        bytes: pages.saturating_mul(PAGE_BYTES),
        entries: sample.total as u64,
        cost: sample.cost,
    };
    if let Some(statistics) = shared {
        statistics.keep_size(range, size, changed);
    }
    Ok(size)
}
