//! `pg_relation_size` and its relatives: which keys they measure, and who may ask.

use meridian_sql_executor::{ExecutionContext, WaitingFunction, declare};
use meridian_sql_ir::catalog::databases::{FIRST, MAINTENANCE, unknown};
use meridian_sql_ir::catalog::{Catalog, Database, FIRST_OID, Table, keys};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::privileges::{Privilege, Protected};
use meridian_sql_types::error::state;
use meridian_sql_types::roles::READ_ALL_STATS;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::database::Range;
use super::tables::statistics_of;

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

async fn relation_size(run: &ExecutionContext, env: &Env, args: &[Datum], part: Part) -> SqlResult<Datum> {
    let Some(Datum::Oid(oid)) = args.first() else {
        return Err(SqlError::internal("a size without a relation"));
    };
    let Some(ranges) = ranges_of(&env.catalog, *oid, part) else {
        return Ok(Datum::Null);
    };
    match args.get(1).and_then(Datum::as_text) {
        None | Some("main") => {
            let statistics = statistics_of(run, env)?;
            let is_shared = is_shared(run, &env.catalog, *oid);
            Ok(Datum::Int8(
                statistics.size_of_ranges(run, ranges, is_shared).await?,
            ))
        }
        Some("fsm" | "vm" | "init") => Ok(Datum::Int8(0)),
        Some(_) => Err(SqlError::new(state::INVALID_PARAMETER_VALUE, "invalid fork name")
            .hint("Use main, fsm, vm or init.")),
    }
}

/// Whether other transactions see the same keys in a relation, and no job is backfilling it.
fn is_shared(run: &ExecutionContext, catalog: &Catalog, oid: Oid) -> bool {
    let table = catalog.table(oid).or_else(|| Some(catalog.index(oid)?.0));
    run.committed.is_none()
        && table.is_some_and(|table| {
            !run.transaction.written_tables.lock().contains(&table.storage)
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

async fn database_size(run: &ExecutionContext, env: &Env, args: &[Datum]) -> SqlResult<Datum> {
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
    statistics_of(run, env)?
        .size_of_database(run, env, database)
        .await
        .map(Datum::Int8)
}

async fn tablespace_size(run: &ExecutionContext, env: &Env, args: &[Datum]) -> SqlResult<Datum> {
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
        bytes = bytes.saturating_add(
            statistics_of(run, env)?
                .size_of_database(run, env, &database)
                .await?,
        );
    }
    Ok(Datum::Int8(bytes))
}
