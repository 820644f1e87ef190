//! `pg_locks` and `pg_blocking_pids`, for the whole cluster.

use std::collections::BTreeSet;

use meridian_sql_ir::catalog::{Database, keys};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_types::context::backend_pid;
use meridian_sql_types::value::Array;
use meridian_sql_types::{Datum, Oid, SqlResult};
use meridian_types::{LockEntry, LockMode};

use crate::Run;
use crate::waiting::{WaitingFunction, declare};

pub(crate) static FUNCTIONS: &[WaitingFunction] = &[WaitingFunction {
    descriptor: declare("pg_blocking_pids", &[Oid::INT4], Oid(1007)),
    call: |run, _, args| Box::pin(blocking_pids(run, args)),
}];

async fn blocking_pids(run: &Run, args: &[Datum]) -> SqlResult<Datum> {
    let pid = args.first().and_then(Datum::as_int);
    let mut entries = run.session.store.locks().await?;
    entries.retain(|entry| Some(backend_pid(entry.locker.session).into()) == pid);
    let waits = entries.into_iter().filter_map(|entry| entry.waiting);
    let pids: BTreeSet<i32> = waits.flat_map(|wait| wait.blocked_by).map(backend_pid).collect();
    let array = Array::new(Oid::INT4, pids.into_iter().map(Datum::Int4).collect());
    Ok(Datum::Array(array.into()))
}

/// PostgreSQL shows the modes of rows as those of tables.
fn mode_name(mode: LockMode) -> &'static str {
    match mode {
        LockMode::AccessShare | LockMode::ForKeyShare => "AccessShareLock",
        LockMode::RowShare | LockMode::ForShare => "RowShareLock",
        LockMode::RowExclusive => "RowExclusiveLock",
        LockMode::ShareUpdateExclusive => "ShareUpdateExclusiveLock",
        LockMode::Share => "ShareLock",
        LockMode::ShareRowExclusive => "ShareRowExclusiveLock",
        LockMode::Exclusive | LockMode::ForAddition | LockMode::ForNoKeyUpdate => "ExclusiveLock",
        LockMode::AccessExclusive | LockMode::ForUpdate => "AccessExclusiveLock",
    }
}

impl Run {
    /// The rows of `pg_locks`. As in PostgreSQL, a lock on a row shows only while it is waited for.
    pub(crate) async fn lock_view(&self, databases: &[Database], env: &Env) -> SqlResult<Vec<Row>> {
        let mut entries = self.session.store.locks().await?;
        let mut seen = BTreeSet::new();
        entries.retain(|entry| {
            entry.lock.key.0.starts_with(keys::PREFIX)
                && seen.insert((entry.locker.session, entry.lock.clone()))
        });
        let rows = entries
            .iter()
            .filter_map(|entry| row(entry, databases, env, self.now()));
        Ok(rows.collect())
    }
}

fn row(entry: &LockEntry, databases: &[Database], env: &Env, now: i64) -> Option<Row> {
    let (number, key) = keys::split_database(&entry.lock.key.0);
    let (storage, advisory) = (keys::storage(&key), keys::advisory_lock(&key));
    let kind = match storage {
        Some(storage) if key == keys::table_version(storage) => "relation",
        None if advisory.is_some() => "advisory",
        _ if entry.waiting.is_none() => return None,
        Some(_) => "tuple",
        None => "object",
    };
    let oid = |oid: Option<Oid>| oid.map_or(Datum::Null, Datum::Oid);
    let database = databases.iter().find(|database| database.number == number);
    // Only its own database knows where a table is stored.
    let mut tables = env
        .catalog
        .tables()
        .filter(|_| number == env.catalog.database.number);
    let relation = tables.find(|table| Some(table.storage) == storage);
    let part = |shift: u32| {
        let bits = advisory.map(|lock| (lock.number.cast_unsigned() >> shift) & 0xffff_ffff);
        oid(bits.and_then(|bits| u32::try_from(bits).ok()).map(Oid))
    };
    let pid = backend_pid(entry.locker.session);
    let began = entry
        .waiting
        .as_ref()
        .map(|wait| now.saturating_sub(i64::try_from(wait.waited.as_micros()).unwrap_or_default()));
    Some(vec![
        Datum::text(kind),
        oid(database.map(Database::oid)),
        oid(relation.map(|table| table.oid)),
        // There are no pages, tuple numbers or transaction ids.
        Datum::Null,
        Datum::Null,
        Datum::Null,
        Datum::Null,
        part(32),
        part(0),
        advisory.map_or(Datum::Null, |lock| Datum::Int2(1 + i16::from(lock.has_two_parts))),
        Datum::text(format!("{pid}/{}", entry.locker.scope)),
        Datum::Int4(pid),
        Datum::text(mode_name(entry.lock.mode)),
        Datum::Bool(began.is_none()),
        Datum::Bool(false),
        began.map_or(Datum::Null, Datum::TimestampTz),
    ])
}
