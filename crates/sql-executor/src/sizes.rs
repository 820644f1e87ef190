//! `pg_relation_size` and its relatives: the bytes of keys and values, from a [sample](draw).
//!
//! Anyone may ask for the size of a table. So sizes are whole pages, as in PostgreSQL, which tell
//! little about single rows.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use meridian_sql_ir::catalog::databases::{FIRST, MAINTENANCE, unknown};
use meridian_sql_ir::catalog::{Catalog, Database, FIRST_OID, Table, keys};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::privileges::{Privilege, Protected};
use meridian_sql_ir::store::{Begin, Scan, Transaction};
use meridian_sql_types::error::state;
use meridian_sql_types::roles::READ_ALL_STATS;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use crate::Run;
use crate::sample::{Limits, draw};
use crate::waiting::{WaitingFunction, declare};

const PAGE_BYTES: i64 = 8_192;
/// How many ranges are measured at the same time.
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

type Range = (Bytes, Bytes);

/// What counts towards the size of a table.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Rows,
    RowsAndLargeValues,
    Indexes,
    All,
}

pub(crate) static FUNCTIONS: &[WaitingFunction] = &[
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
        None | Some("main") => size(run, &*run.txn, ranges).await.map(Datum::Int8),
        Some("fsm" | "vm" | "init") => Ok(Datum::Int8(0)),
        Some(_) => Err(SqlError::new(state::INVALID_PARAMETER_VALUE, "invalid fork name")
            .hint("Use main, fsm, vm or init.")),
    }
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
    let databases = run.databases(env).await?;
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
    committed_size(run, env, std::slice::from_ref(database)).await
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
    let databases = run.databases(env).await?;
    committed_size(run, env, &databases).await
}

/// The size of the definitions and tables of databases. It reads a snapshot of its own, or a
/// serializable transaction would conflict with all their writers.
async fn committed_size(run: &Run, env: &Env, databases: &[Database]) -> SqlResult<Datum> {
    let begin = Begin {
        read_only: true,
        ..Begin::default()
    };
    let txn = run.session.store.begin(begin).await?;
    let mut ranges = Vec::new();
    for database in databases {
        let named = |key: Bytes| keys::across(env.catalog.database.number, database.number, &key);
        let descriptor = |oid| named(keys::descriptor(Oid(oid)));
        ranges.push((descriptor(0), descriptor(u32::MAX)));
        // Table by table: one estimate for all would be poor if one of many has most rows.
        let end = named(keys::table_version(u32::MAX));
        let mut start = named(keys::table_version(0));
        let length = end.len();
        while let Some(key) = first_key(&*txn, (start, end.clone())).await? {
            let table = key.slice(..length.min(key.len()));
            start = keys::prefix_end(&table);
            ranges.push((table, start.clone()));
        }
    }
    let size = size(run, &*txn, ranges).await;
    txn.rollback().await;
    size.map(Datum::Int8)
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

/// The sum of the sizes of ranges, each in whole pages.
async fn size(run: &Run, txn: &dyn Transaction, ranges: Vec<Range>) -> SqlResult<i64> {
    let sizes: Vec<_> = ranges
        .into_iter()
        .map(|range| range_size(run, txn, range))
        .collect();
    let sizes: Vec<i64> = stream::iter(sizes).buffered(CONCURRENCY).try_collect().await?;
    Ok(sizes.into_iter().fold(0, i64::saturating_add))
}

async fn range_size(run: &Run, txn: &dyn Transaction, range: Range) -> SqlResult<i64> {
    let mut held = run.memory.hold();
    let sample = draw(txn, range, LIMITS, &mut held).await?;
    let pages = (sample.total_bytes / PAGE_BYTES as f64).ceil() as i64;
    Ok(pages.saturating_mul(PAGE_BYTES))
}
