//! `pg_relation_size` and its relatives: the bytes of keys and values, from a [sample](draw).
//!
//! Anyone may ask for the size of a table. So sizes are whole pages, as in PostgreSQL, which tell
//! little about single rows. The [cache](super::size_cache) bounds what repeated calls cost.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use meridian_sql_executor::sample::{Limits, REQUEST_COST, draw};
use meridian_sql_executor::{Run, WaitingFunction, declare};
use meridian_sql_ir::catalog::databases::{FIRST, MAINTENANCE, unknown};
use meridian_sql_ir::catalog::{Catalog, Database, FIRST_OID, Table, keys};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::privileges::{Privilege, Protected};
use meridian_sql_ir::store::{Scan, Transaction};
use meridian_sql_types::error::state;
use meridian_sql_types::roles::READ_ALL_STATS;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::Statistics;
use super::size_cache::{Range, Size};
use crate::engine::lock;
use crate::engine::monitor::tables::statistics_of;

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
/// `pg_default`, the only tablespace.
const TABLESPACE: Oid = Oid(1_663);

/// What counts towards the size of a table.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Rows,
    RowsAndLargeValues,
    Indexes,
    All,
}

pub(in crate::engine) static FUNCTIONS: &[WaitingFunction] = &[
    WaitingFunction {
        descriptor: declare("pg_relation_size", &[Oid::REGCLASS], Oid::INT8),
        call: |run, env, args| Box::pin(relation_size(run, env, args, Part::Rows)),
    },
    WaitingFunction {
        descriptor: declare("pg_relation_size", &[Oid::REGCLASS, Oid::TEXT], Oid::INT8),
        call: |run, env, args| Box::pin(relation_size(run, env, args, Part::Rows)),
    },
    WaitingFunction {
        descriptor: declare("pg_table_size", &[Oid::REGCLASS], Oid::INT8),
        call: |run, env, args| Box::pin(relation_size(run, env, args, Part::RowsAndLargeValues)),
    },
    WaitingFunction {
        descriptor: declare("pg_indexes_size", &[Oid::REGCLASS], Oid::INT8),
        call: |run, env, args| Box::pin(relation_size(run, env, args, Part::Indexes)),
    },
    WaitingFunction {
        descriptor: declare("pg_total_relation_size", &[Oid::REGCLASS], Oid::INT8),
        call: |run, env, args| Box::pin(relation_size(run, env, args, Part::All)),
    },
    WaitingFunction {
        descriptor: declare("pg_database_size", &[Oid::NAME], Oid::INT8),
        call: |run, env, args| Box::pin(database_size(run, env, args)),
    },
    WaitingFunction {
        descriptor: declare("pg_database_size", &[Oid::OID], Oid::INT8),
        call: |run, env, args| Box::pin(database_size(run, env, args)),
    },
    WaitingFunction {
        descriptor: declare("pg_tablespace_size", &[Oid::NAME], Oid::INT8),
        call: |run, env, args| Box::pin(tablespace_size(run, env, args)),
    },
    WaitingFunction {
        descriptor: declare("pg_tablespace_size", &[Oid::OID], Oid::INT8),
        call: |run, env, args| Box::pin(tablespace_size(run, env, args)),
    },
];

async fn relation_size(run: &Run, env: &Env, args: &[Datum], part: Part) -> SqlResult<Datum> {
    let Some(Datum::Oid(oid)) = args.first() else {
        return Err(SqlError::internal("a size without a relation"));
    };
    let Some(ranges) = ranges_of(&env.catalog, *oid, part) else {
        return Ok(Datum::Null);
    };
    match args.get(1).and_then(Datum::as_text) {
        None | Some("main") => {
            let statistics = statistics_of(run, env)?;
            let shared = is_shared(run, &env.catalog, *oid).then_some(&*statistics);
            Ok(Datum::Int8(size(shared, run, &*run.txn, ranges).await?.bytes))
        }
        Some("fsm" | "vm" | "init") => Ok(Datum::Int8(0)),
        Some(_) => Err(SqlError::new(state::INVALID_PARAMETER_VALUE, "invalid fork name")
            .hint("Use main, fsm, vm or init.")),
    }
}

/// Whether other transactions see the same keys in a relation, and no job is backfilling it.
fn is_shared(run: &Run, catalog: &Catalog, oid: Oid) -> bool {
    let table = catalog.table(oid).or_else(|| Some(catalog.index(oid)?.0));
    run.committed.is_none()
        && table.is_some_and(|table| {
            !lock(&run.transaction.written_tables).contains(&table.storage)
                && table.indexes.iter().all(|index| !index.is_building)
        })
}

/// The keys of a relation. `None`: there is no such relation.
fn ranges_of(catalog: &Catalog, oid: Oid, part: Part) -> Option<Vec<Range>> {
    let (table, ids) = if let Some(table) = catalog.table(oid) {
        (table, parts_of(table, part))
    } else if let Some((table, index)) = catalog.index(oid) {
        // The entries of the primary key are the rows.
        let is_own = part != Part::Indexes && table.primary().is_some_and(|primary| primary.id != index.id);
        (table, Vec::from_iter(is_own.then_some(index.id)))
    } else {
        return (oid.0 < FIRST_OID && oid.0 != 0 || catalog.object(oid).is_some()).then(Vec::new);
    };
    let ranges = ids.into_iter().map(|id| keys::entries(table.storage, id));
    Some(ranges.collect())
}

/// The numbers under which a table stores this part.
fn parts_of(table: &Table, part: Part) -> Vec<u32> {
    let ids = table.indexes.iter().map(|index| index.id);
    match part {
        Part::Rows => ids.take(1).collect(),
        Part::RowsAndLargeValues => ids.take(1).chain([keys::LARGE_VALUES]).collect(),
        Part::Indexes => ids.skip(1).collect(),
        Part::All => ids.chain([keys::LARGE_VALUES]).collect(),
    }
}

async fn database_size(run: &Run, env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let databases = Database::listed(&*run.txn, env.catalog.database.number).await?;
    let found = match args {
        [Datum::Oid(oid)] => databases.iter().find(|database| database.oid() == *oid),
        _ => {
            let name = args.first().and_then(Datum::as_text);
            let name = name.filter(|name| *name != MAINTENANCE).unwrap_or(FIRST);
            let found = databases.iter().find(|database| database.name == name);
            Some(found.ok_or_else(|| unknown(name))?)
        }
    };
    let Some(database) = found else {
        return Ok(Datum::Null);
    };
    if !env.context.roles.has(&env.context.user, READ_ALL_STATS) {
        Protected::database(database).require(&env.context, Privilege::Connect)?;
    }
    committed_size(run, env, database).await.map(Datum::Int8)
}

async fn tablespace_size(run: &Run, env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    match args.first() {
        Some(Datum::Oid(oid)) if *oid != TABLESPACE => return Ok(Datum::Null),
        Some(name) if name.as_text().is_some_and(|name| name != "pg_default") => {
            let name = name.as_text().unwrap_or_default();
            let what = format!("tablespace \"{name}\" does not exist");
            return Err(SqlError::new(state::UNDEFINED_OBJECT, what));
        }
        _ => {}
    }
    let mut bytes = 0_i64;
    for database in Database::listed(&*run.txn, env.catalog.database.number).await? {
        bytes = bytes.saturating_add(committed_size(run, env, &database).await?);
    }
    Ok(Datum::Int8(bytes))
}

/// The size of the definitions and tables of a database. It reads a snapshot of its own, or a
/// serializable transaction would conflict with all their writers.
async fn committed_size(run: &Run, env: &Env, database: &Database) -> SqlResult<i64> {
    let (statistics, own) = (statistics_of(run, env)?, env.catalog.database.number);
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
    while let Some(key) = first_key(&*txn, (start, end.clone())).await? {
        let table = key.slice(..end.len().min(key.len()));
        start = keys::prefix_end(&table);
        ranges.push((table, start.clone()));
    }
    // The tables are paid for on their own.
    let cost = REQUEST_COST * ranges.len() as u64;
    let total = size(Some(&*statistics), run, &*txn, ranges).await;
    txn.rollback().await;
    let total = Size { cost, ..total? };
    statistics.keep_size(tables, total, changed);
    Ok(total.bytes)
}

async fn first_key(txn: &dyn Transaction, (start, end): Range) -> SqlResult<Option<Bytes>> {
    if start >= end {
        return Ok(None);
    }
    let scan = Scan {
        start,
        end,
        limit: 1,
        ..Scan::default()
    };
    let mut page = txn.scan(scan).await?.next().await?;
    Ok(page.pop().map(|(key, _)| key))
}

impl Statistics {
    fn known_size(&self, range: &Range, changed: i64) -> Option<Size> {
        let now = (self.clock)();
        lock(&self.sizes).get(range, changed, now)
    }

    fn keep_size(&self, range: Range, size: Size, changed: i64) {
        let now = (self.clock)();
        lock(&self.sizes).put(range, size, changed, now);
    }
}

/// The sum of the sizes of ranges, without a cost.
async fn size(
    shared: Option<&Statistics>,
    run: &Run,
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
    run: &Run,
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
