//! `pg_locks` and `pg_blocking_pids`, for the whole cluster.

use std::collections::{BTreeMap, BTreeSet};

use meridian_sql_ir::catalog::{Database, decode_descriptor, keys};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::store::{Begin, read_range};
use meridian_sql_types::context::backend_pid;
use meridian_sql_types::value::Array;
use meridian_sql_types::{Datum, Oid, SqlResult};
use meridian_types::{Key, LockEntry, LockMode};

use super::locked_sequence;
use super::outlasting::awaited_by;
use crate::ExecutionContext;
use crate::waiting::{WaitingFunction, declare};

pub(crate) static FUNCTIONS: &[WaitingFunction] = &[WaitingFunction {
    descriptor: declare("pg_blocking_pids", &[Oid::INT4], Oid(1007)),
    call: |run, _, args| Box::pin(blocking_pids(run, args)),
}];

async fn blocking_pids(run: &ExecutionContext, args: &[Datum]) -> SqlResult<Datum> {
    let pid = args.first().and_then(Datum::as_int);
    let mut entries = run.session.store.locks().await?;
    entries.retain(|entry| Some(backend_pid(entry.locker.session).into()) == pid);
    let waits = entries.iter().filter_map(|entry| entry.waiting.as_ref());
    let holders = waits.flat_map(|wait| wait.blocked_by.iter().copied());
    let outlasted = entries
        .iter()
        .filter_map(awaited_by)
        .map(|((session, _), _)| session);
    let pids: BTreeSet<i32> = holders.chain(outlasted).map(backend_pid).collect();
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

impl ExecutionContext {
    /// The rows of `pg_locks`. As in PostgreSQL, a lock on a row shows only while it is waited for.
    pub(crate) async fn lock_view(&self, databases: &[Database], env: &Env) -> SqlResult<Vec<Row>> {
        let released = self.session.locks.releases.lockers();
        let mut entries = self.session.store.locks().await?;
        let mut seen = BTreeSet::new();
        entries.retain(|entry| {
            entry.lock.key.0.starts_with(keys::PREFIX)
                && !released.contains(&entry.locker)
                && seen.insert((entry.locker.session, entry.lock.clone()))
        });
        let blockers = first_blockers(&entries);
        let shown: Vec<Shown<'_>> = entries
            .iter()
            .filter_map(|entry| Shown::of(entry, &blockers))
            .collect();
        let with_tables = shown.iter().filter(|lock| lock.storage.is_some());
        let numbers: BTreeSet<u32> = with_tables.map(|lock| lock.database).collect();
        let mut tables = BTreeMap::new();
        let own = env.catalog.database.number;
        for number in numbers.into_iter().filter(|number| *number != own) {
            tables.insert(number, self.tables_by_storage(number, own).await?);
        }
        let rows = shown.iter().map(|lock| {
            let database = databases.iter().find(|database| database.number == lock.database);
            let relation = lock.storage.and_then(|id| match tables.get(&lock.database) {
                Some(of_other) => of_other.get(&id).copied(),
                None => env.catalog.relation_locked_as(id).or_else(|| {
                    // The transaction may have dropped the table, or replaced its storage.
                    self.committed.as_ref()?.relation_locked_as(id)
                }),
            });
            row(
                lock,
                database.map(Database::oid),
                relation.or(lock.sequence),
                self.now(),
            )
        });
        Ok(rows.chain(transaction_rows(&entries)).collect())
    }

    /// The tables of another database. They are read at a snapshot of their own, so that its DDL
    /// does not conflict with a serializable reader of the view.
    async fn tables_by_storage(&self, database: u32, own: u32) -> SqlResult<BTreeMap<u32, Oid>> {
        let txn = self.session.store.begin(Begin::only_reading()).await?;
        let descriptor = |oid| keys::across(own, database, &keys::descriptor(Oid(oid)));
        let found = read_range(&*txn, (descriptor(0), descriptor(u32::MAX))).await;
        txn.rollback().await;
        let tables = found?.into_iter().filter_map(|(_, value)| {
            let object = decode_descriptor(&value).ok()?;
            Some((object.lock_id()?, object.oid()))
        });
        Ok(tables.collect())
    }
}

/// As in PostgreSQL, a transaction holds a lock on its virtual id, and those who outlast it wait
/// for that. It shows only then.
fn transaction_rows(entries: &[LockEntry]) -> Vec<Row> {
    let name = |session: u64, number: u64| Datum::text(format!("{}/{number}", backend_pid(session)));
    let (mut rows, mut seen) = (Vec::new(), BTreeSet::new());
    for entry in entries {
        let Some((awaited, began)) = awaited_by(entry) else {
            continue;
        };
        let holder = seen
            .insert(awaited)
            .then_some((awaited, LockMode::Exclusive, None));
        let waiter = ((entry.locker.session, entry.locker.scope), LockMode::Share, began);
        for ((session, number), mode, began) in holder.into_iter().chain([waiter]) {
            let mut row = vec![Datum::text("virtualxid")];
            row.extend(std::iter::repeat_n(Datum::Null, 4));
            row.push(name(awaited.0, awaited.1));
            row.extend(std::iter::repeat_n(Datum::Null, 4));
            row.extend([
                name(session, number),
                Datum::Int4(backend_pid(session)),
                Datum::text(mode_name(mode)),
                Datum::Bool(mode == LockMode::Exclusive),
                Datum::Bool(false),
                began.map_or(Datum::Null, Datum::TimestampTz),
            ]);
            rows.push(row);
        }
    }
    rows
}

/// For each key and session that waits for it, the first holder that blocks it.
fn first_blockers(entries: &[LockEntry]) -> BTreeMap<&Key, BTreeMap<u64, u64>> {
    let held = entries.iter().filter(|entry| entry.waiting.is_none());
    let held: BTreeSet<_> = held
        .map(|entry| (&entry.lock.key, entry.locker.session))
        .collect();
    let mut blockers: BTreeMap<&Key, BTreeMap<u64, u64>> = BTreeMap::new();
    for entry in entries {
        let key = &entry.lock.key;
        let mut ahead = entry.waiting.iter().flat_map(|wait| &wait.blocked_by);
        if let Some(holder) = ahead.find(|session| held.contains(&(key, **session))) {
            blockers
                .entry(key)
                .or_default()
                .insert(entry.locker.session, *holder);
        }
    }
    blockers
}

/// A lock that has a row in the view.
struct Shown<'a> {
    entry: &'a LockEntry,
    kind: &'static str,
    database: u32,
    storage: Option<u32>,
    sequence: Option<Oid>,
    /// The session that holds the awaited row. Monitors pair waiters with holders by the column
    /// `transactionid`, so that has its pid.
    holder: Option<u64>,
}

impl<'a> Shown<'a> {
    fn of(entry: &'a LockEntry, blockers: &BTreeMap<&Key, BTreeMap<u64, u64>>) -> Option<Self> {
        let (database, key) = keys::split_database(&entry.lock.key.0);
        let (storage, session) = (keys::storage(&key), entry.locker.session);
        let holder = || {
            let waits = blockers.get(&entry.lock.key)?;
            match entry.waiting {
                Some(_) => waits.get(&session).copied(),
                None => waits.values().copied().find(|holder| *holder == session),
            }
        };
        let sequence = locked_sequence(&key);
        let (kind, holder) = match storage {
            Some(storage) if key == keys::table_version(storage) => ("relation", None),
            None if sequence.is_some() => ("relation", None),
            None if keys::advisory_lock(&key).is_some() => ("advisory", None),
            _ if entry.waiting.is_none() && holder().is_none() => return None,
            Some(_) => ("tuple", holder()),
            None => ("object", holder()),
        };
        Some(Self {
            entry,
            kind,
            database,
            storage,
            sequence,
            holder,
        })
    }
}

fn row(shown: &Shown<'_>, database: Option<Oid>, relation: Option<Oid>, now: i64) -> Row {
    let entry = shown.entry;
    let advisory = keys::advisory_lock(&keys::split_database(&entry.lock.key.0).1);
    let oid = |oid: Option<Oid>| oid.map_or(Datum::Null, Datum::Oid);
    let part = |shift: u32| {
        let bits = advisory.map(|lock| (lock.number.cast_unsigned() >> shift) & 0xffff_ffff);
        oid(bits.and_then(|bits| u32::try_from(bits).ok()).map(Oid))
    };
    let pid = backend_pid(entry.locker.session);
    let scope = entry.locker.lasting_number().unwrap_or(entry.locker.scope);
    let began = entry
        .waiting
        .as_ref()
        .map(|wait| now.saturating_sub(i64::try_from(wait.waited.as_micros()).unwrap_or_default()));
    let holder = shown.holder.map(|session| backend_pid(session).to_string());
    vec![
        Datum::text(shown.kind),
        oid(database),
        oid(relation),
        // It has no page, tuple number or virtual transaction id.
        Datum::Null,
        Datum::Null,
        Datum::Null,
        holder.map_or(Datum::Null, Datum::text),
        part(32),
        part(0),
        advisory.map_or(Datum::Null, |lock| Datum::Int2(1 + i16::from(lock.has_two_parts))),
        Datum::text(format!("{pid}/{scope}")),
        Datum::Int4(pid),
        Datum::text(mode_name(entry.lock.mode)),
        Datum::Bool(began.is_none()),
        Datum::Bool(false),
        began.map_or(Datum::Null, Datum::TimestampTz),
    ]
}
