//! `meridian.contended_rows`, `meridian.contended_statements` and `meridian.last_commit`.
//!
//! Everyone may see how often something is contended, as in `pg_locks`. The values of a key are for
//! those who could select them, and a text for those who see it in `pg_stat_statements`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use meridian_sql_executor::{ExecutionContext, WaitingFunction, declare, may_read_columns, void};
use meridian_sql_ir::catalog::{Database, Index, Table, keys};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::privileges::inquiry::role_oid;
use meridian_sql_ir::privileges::{Privilege, context_may};
use meridian_sql_ir::system::{MERIDIAN, Relation};
use meridian_sql_pg_catalog::declare::relation;
use meridian_sql_types::roles::READ_ALL_STATS;
use meridian_sql_types::{Datum, Oid, SqlResult};
use serde::{Deserialize, Serialize};

use super::contention_stats::{ContendedRow, ContendedStatement, Counts, Kind, key_values};
use super::{Answers, Monitor, Question, ask, tell};

#[derive(Serialize, Deserialize)]
pub(super) struct Rows {}

#[derive(Serialize, Deserialize)]
pub(super) struct Statements {}

#[derive(Serialize, Deserialize)]
pub(super) struct Reset {}

/// What a node has counted.
#[derive(Serialize, Deserialize)]
pub(super) struct Ranked<T> {
    entries: Vec<(T, Counts)>,
}

impl Question for Rows {
    const TOPIC: &'static str = "contended rows";
    type Answer = Ranked<ContendedRow>;

    fn answer(self, node: &Monitor) -> Self::Answer {
        let entries = node.contention.rows();
        Ranked { entries }
    }
}

impl Question for Statements {
    const TOPIC: &'static str = "contended statements";
    type Answer = Ranked<ContendedStatement>;

    fn answer(self, node: &Monitor) -> Self::Answer {
        let entries = node.contention.statements();
        Ranked { entries }
    }
}

impl Question for Reset {
    const TOPIC: &'static str = "reset contention";
    type Answer = ();

    fn answer(self, node: &Monitor) {
        node.contention.reset();
    }
}

pub(crate) static RELATIONS: &[Relation] = &[
    relation! {
        MERIDIAN.contended_rows = 13_940;
        async |run, env| let answers = ask(run, env, &Rows {}).await?;
        for (row, table, counts) in rows(&answers, env);
        locktype: text = &row.kind,
        datid: oid = Database::oid_of(row.database),
        datname: name = &row.database_name,
        relid: oid = table.map(|table| table.oid),
        schemaname: name = table.map(|table| env.catalog.schema_name(table.schema)),
        relname: name = table.map(|table| &table.name),
        indexrelname: name = table.and_then(|table| index_of(table, &row.key)).map(|index| &index.name),
        key: text = key_text(row, table, env),
        conflicts: int8 = counts.conflicts,
        retries: int8 = counts.retries,
        lock_waits: int8 = counts.lock_waits,
        total_wait_time: float8 = millis(counts.wait_micros),
        max_wait_time: float8 = millis(counts.max_wait_micros),
        serialization_failures: int8 = counts.serialization_failures,
        deadlocks: int8 = counts.deadlocks,
        lock_timeouts: int8 = counts.lock_timeouts,
        last_seen: timestamptz = Datum::TimestampTz(counts.last_seen),
    },
    relation! {
        MERIDIAN.contended_statements = 13_941;
        async |run, env| let answers = ask(run, env, &Statements {}).await?;
        for (statement, is_shown, counts) in statements(&answers, env);
        userid: oid = role_oid(&env.context, &statement.user),
        usename: name = &statement.user,
        dbid: oid = Database::oid_of(statement.database),
        datname: name = &statement.database_name,
        queryid: int8 = is_shown.then_some(statement.query_id),
        query: text = if is_shown { statement.text.as_str() } else { "<insufficient privilege>" },
        conflicts: int8 = counts.conflicts,
        retries: int8 = counts.retries,
        lock_waits: int8 = counts.lock_waits,
        total_wait_time: float8 = millis(counts.wait_micros),
        max_wait_time: float8 = millis(counts.max_wait_micros),
        serialization_failures: int8 = counts.serialization_failures,
        deadlocks: int8 = counts.deadlocks,
        lock_timeouts: int8 = counts.lock_timeouts,
        last_seen: timestamptz = Datum::TimestampTz(counts.last_seen),
    },
    relation! {
        MERIDIAN.last_commit = 13_942;
        |env| for (at, hop) in env.context.objects.last_commit().iter().enumerate();
        position: int4 = at + 1,
        depth: int4 = hop.depth,
        step: text = &hop.name,
        node: text = Some(&hop.node).filter(|node| !node.is_empty()),
        region: text = Some(&hop.region).filter(|region| !region.is_empty()),
        start_ms: float8 = millis(hop.start_micros),
        duration_ms: float8 = millis(hop.micros),
        is_parallel: bool = hop.is_parallel,
        detail: text = &hop.detail,
    },
];

pub(super) static FUNCTIONS: &[WaitingFunction] = &[WaitingFunction {
    descriptor: declare("reset_contention", &[], Oid::VOID).in_schema("meridian"),
    call: |run, env, _| Box::pin(reset(run, env)),
}];

async fn reset(run: &ExecutionContext, env: &Env) -> SqlResult<Datum> {
    let work = async move { tell(run, env, &Reset {}).await.map(|_| void()) };
    run.once("meridian.reset_contention()".to_owned(), Box::pin(work))
        .await
}

fn millis(micros: u64) -> f64 {
    micros as f64 / 1_000.0
}

/// Adds up the entries that are the same on several nodes, and leaves out those without an
/// identity. The most contended come first.
fn merged<'a, T, K: Ord>(
    answers: &'a Answers<Ranked<T>>,
    identity: impl Fn(&'a T) -> Option<K>,
) -> Vec<(&'a T, Counts)> {
    let mut sums: BTreeMap<K, (&T, Counts)> = BTreeMap::new();
    for (label, counts) in answers.iter().flat_map(|(_, ranked)| &ranked.entries) {
        if let Some(identity) = identity(label) {
            let (_, sum) = sums.entry(identity).or_insert((label, Counts::default()));
            sum.add(counts);
        }
    }
    let mut all: Vec<(&T, Counts)> = sums.into_values().collect();
    all.sort_by_key(|(_, counts)| Reverse((counts.weight(), counts.last_seen)));
    all
}

/// Each with its table, if that is in the reader's database.
fn rows<'a>(
    answers: &'a Answers<Ranked<ContendedRow>>,
    env: &'a Env,
) -> impl Iterator<Item = (&'a ContendedRow, Option<&'a Table>, Counts)> {
    let all = merged(answers, |row| Some((row.database, &row.key))).into_iter();
    all.map(move |(row, counts)| {
        let is_here = row.database == env.catalog.database.number;
        (row, env.catalog.table(Oid(row.table)).filter(|_| is_here), counts)
    })
}

/// Each with whether the reader may see its text.
fn statements<'a>(
    answers: &'a Answers<Ranked<ContendedStatement>>,
    env: &'a Env,
) -> impl Iterator<Item = (&'a ContendedStatement, bool, Counts)> {
    let (roles, user) = (&env.context.roles, &env.context.user);
    let sees_all = roles.is_superuser(user) || roles.has(user, READ_ALL_STATS);
    // A new user inherits nothing from a dropped one of that name.
    let all = merged(answers, |it| {
        let is_orphan = roles.was_removed(&it.user, it.last_removal);
        (!is_orphan).then_some((it.database, &it.user, it.query_id))
    });
    all.into_iter()
        .map(move |(statement, counts)| (statement, sees_all || statement.user == *user, counts))
}

/// `None` also if the table was truncated or rewritten since: the key may have other types now.
fn index_of<'a>(table: &'a Table, key: &[u8]) -> Option<&'a Index> {
    let id = keys::index_of(key).filter(|_| keys::storage(key) == Some(table.storage))?;
    table.shown_indexes().find(|index| index.id == id)
}

fn key_text(row: &ContendedRow, table: Option<&Table>, env: &Env) -> Option<String> {
    if row.kind == Kind::Advisory.name() {
        let lock = keys::advisory_lock(&row.key)?;
        return Some(match lock.has_two_parts {
            true => format!("{}, {}", lock.number >> 32, lock.number as i32),
            false => lock.number.to_string(),
        });
    }
    let table = table?;
    let columns = index_of(table, &row.key)?.columns.iter();
    let ids: Vec<u32> = columns.map(|part| part.column).collect();
    let may_use = context_may(&env.context, &env.catalog, table.schema, Privilege::Usage);
    match may_use && may_read_columns(table, &ids, env) {
        true => key_values(table, &row.key, env),
        false => None,
    }
}
