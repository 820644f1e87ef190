//! `pg_stat_statements` with its functions, and `meridian.statement_plans`: the sums of the entries
//! of all nodes. Everyone sees the counters, but identifiers, texts and plans only of their own
//! statements, unless they have the privileges of `pg_read_all_stats`.

use std::collections::BTreeMap;

use meridian_sql_executor::{ExecutionContext, WaitingFunction, declare, void};
use meridian_sql_ir::catalog::PG_CATALOG;
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::{Descriptor, Implementation, WaitingSetCall};
use meridian_sql_ir::privileges::inquiry::role_oid;
use meridian_sql_ir::system::{MERIDIAN, Relation, Scope};
use meridian_sql_pg_catalog::declare::{AnyExecutionContext, FutureRows, relation};
use meridian_sql_types::roles::READ_ALL_STATS;
use meridian_sql_types::types::numeric;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};
use serde::{Deserialize, Serialize};

use super::call_counters::CallCounters;
use super::statement_table::StatementKey;
use super::{Answers, Monitor, Question, ask, tell};

/// Asks a node for its entries.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Entries {
    has_texts: bool,
    has_plans: bool,
    /// Texts and plans are wanted only for the statements of this user.
    only_of: Option<String>,
}

/// An entry of one node.
#[derive(Serialize, Deserialize)]
pub(super) struct Entry {
    key: StatementKey,
    counters: CallCounters,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    planning: Option<CallCounters>,
    /// The time of the last removal of a role before it was made.
    last_removal: u64,
    text: Option<String>,
    /// With the time at which it was taken.
    plan: Option<(i64, String)>,
}

impl Question for Entries {
    const TOPIC: &'static str = "statements";
    type Answer = Vec<Entry>;

    fn answer(self, node: &Monitor) -> Vec<Entry> {
        let entries = node.statements.entries().into_iter().map(|entry| {
            let is_shown = self.only_of.as_ref().is_none_or(|user| *user == entry.key.user);
            let plan = entry.plan.filter(|_| is_shown && self.has_plans);
            Entry {
                counters: entry.counters,
                planning: Some(entry.planning).filter(|planning| planning.calls > 0),
                last_removal: entry.last_removal,
                text: (is_shown && self.has_texts).then(|| entry.text.to_string()),
                plan: plan.map(|(at, plan)| (at, plan.to_string())),
                key: entry.key,
            }
        });
        entries.collect()
    }
}

/// Asks a node how often it has evicted entries, and since when.
#[derive(Serialize, Deserialize)]
pub(super) struct Evictions {}

impl Question for Evictions {
    const TOPIC: &'static str = "statement evictions";
    type Answer = (u64, i64);

    fn answer(self, node: &Monitor) -> (u64, i64) {
        node.statements.evictions()
    }
}

/// Tells a node to remove the entries that match all that is given.
#[derive(Serialize, Deserialize)]
pub(super) struct Reset {
    user: Option<String>,
    database: Option<u32>,
    query_id: Option<i64>,
}

impl Question for Reset {
    const TOPIC: &'static str = "reset statements";
    type Answer = ();

    fn answer(self, node: &Monitor) {
        node.statements.reset((node.clock)(), |key| {
            self.user.as_ref().is_none_or(|user| *user == key.user)
                && self.database.is_none_or(|database| database == key.database)
                && self.query_id.is_none_or(|id| id == key.query_id)
        });
    }
}

pub(crate) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_stat_statements = 13_920;
        async |run, env| let answers = ask(run, env, &entries_for(env, false)).await?;
        for (key, Sum { counters, planning, text, .. }) in sums(&answers, env);
        userid: oid = role_oid(&env.context, &key.user),
        dbid: oid = Oid(key.database),
        toplevel: bool = key.is_top_level,
        queryid: int8 = text.map(|_| key.query_id),
        query: text = text.unwrap_or("<insufficient privilege>"),
        plans: int8 = planning.calls,
        total_plan_time: float8 = planning.total as f64 / 1e3,
        min_plan_time: float8 = planning.min as f64 / 1e3,
        max_plan_time: float8 = planning.max as f64 / 1e3,
        mean_plan_time: float8 = planning.mean() / 1e3,
        stddev_plan_time: float8 = planning.standard_deviation() / 1e3,
        calls: int8 = counters.calls,
        total_exec_time: float8 = counters.total as f64 / 1e3,
        min_exec_time: float8 = counters.min as f64 / 1e3,
        max_exec_time: float8 = counters.max as f64 / 1e3,
        mean_exec_time: float8 = counters.mean() / 1e3,
        stddev_exec_time: float8 = counters.standard_deviation() / 1e3,
        rows: int8 = counters.rows,
        shared_blks_hit: int8 = 0_i64,
        shared_blks_read: int8 = 0_i64,
        shared_blks_dirtied: int8 = 0_i64,
        shared_blks_written: int8 = 0_i64,
        local_blks_hit: int8 = 0_i64,
        local_blks_read: int8 = 0_i64,
        local_blks_dirtied: int8 = 0_i64,
        local_blks_written: int8 = 0_i64,
        temp_blks_read: int8 = 0_i64,
        temp_blks_written: int8 = 0_i64,
        blk_read_time: float8 = 0_f64,
        blk_write_time: float8 = 0_f64,
        temp_blk_read_time: float8 = 0_f64,
        temp_blk_write_time: float8 = 0_f64,
        wal_records: int8 = 0_i64,
        wal_fpi: int8 = 0_i64,
        wal_bytes: numeric = Datum::Numeric(numeric::finite(0_i32.into(), 0)),
        jit_functions: int8 = 0_i64,
        jit_generation_time: float8 = 0_f64,
        jit_inlining_count: int8 = 0_i64,
        jit_inlining_time: float8 = 0_f64,
        jit_optimization_count: int8 = 0_i64,
        jit_optimization_time: float8 = 0_f64,
        jit_emission_count: int8 = 0_i64,
        jit_emission_time: float8 = 0_f64,
    },
    relation! {
        PG_CATALOG.pg_stat_statements_info = 13_921;
        async |run, env| let answers = ask(run, env, &Evictions {}).await?;
        for all in std::iter::once(&*answers);
        dealloc: int8 = all.iter().map(|(_, (count, _))| *count).sum::<u64>(),
        stats_reset: timestamptz = all.iter().map(|(_, (_, since))| *since).min().map(Datum::TimestampTz),
    },
    relation! {
        MERIDIAN.statement_plans = 13_922;
        async |run, env| let answers = ask(run, env, &entries_for(env, true)).await?;
        for (key, plan) in sums(&answers, env).into_iter().filter_map(|(key, sum)| Some((key, sum.plan?.1)));
        userid: oid = role_oid(&env.context, &key.user),
        dbid: oid = Oid(key.database),
        queryid: int8 = key.query_id,
        plan: text = plan,
    },
];

/// The question for the texts or for the plans that the user may see.
fn entries_for(env: &Env, has_plans: bool) -> Entries {
    let (roles, user) = (&env.context.roles, &env.context.user);
    let sees_all = roles.is_superuser(user) || roles.has(user, READ_ALL_STATS);
    Entries {
        has_texts: !has_plans,
        has_plans,
        only_of: (!sees_all).then(|| user.clone()),
    }
}

/// The entries of all nodes for one key.
#[derive(Default)]
struct Sum<'a> {
    counters: CallCounters,
    planning: CallCounters,
    text: Option<&'a str>,
    /// The newest.
    plan: Option<(i64, &'a str)>,
}

fn sums<'a>(answers: &'a Answers<Vec<Entry>>, env: &Env) -> Vec<(&'a StatementKey, Sum<'a>)> {
    let mut by_key = BTreeMap::<&StatementKey, Sum<'a>>::new();
    for entry in answers.iter().flat_map(|(_, entries)| entries) {
        if entry.key.is_orphan(entry.last_removal, &env.context.roles) {
            continue;
        }
        let sum = by_key.entry(&entry.key).or_default();
        sum.counters.add(&entry.counters);
        sum.planning.add(&entry.planning.unwrap_or_default());
        sum.text = sum.text.or(entry.text.as_deref());
        sum.plan = sum
            .plan
            .max(entry.plan.as_ref().map(|(at, plan)| (*at, plan.as_str())));
    }
    let mut all: Vec<_> = by_key.into_iter().collect();
    // The order of the identifiers would tell something about those that are hidden.
    all.sort_by_key(|(_, sum)| (std::cmp::Reverse(sum.counters.total), sum.counters.calls));
    all
}

/// The functions of the extension that have the names and the rows of its views.
pub(crate) fn set_functions() -> [Descriptor; 2] {
    let of_view = |view: &Relation, args: &'static [Oid], call: WaitingSetCall| {
        Descriptor::new(view.name, args, Oid::RECORD, Implementation::WaitingSet(call))
            .returning(view.columns)
            .volatile()
    };
    [
        of_view(&RELATIONS[0], &[Oid::BOOL], statements).named(&["showtext"]),
        of_view(&RELATIONS[1], &[], info),
    ]
}

fn statements<'a>(run: &'a AnyExecutionContext, env: &'a Env, args: &'a [Datum]) -> FutureRows<'a> {
    Box::pin(async move {
        let view = &RELATIONS[0];
        let mut rows = rows_of(view, run, env).await?;
        let text = view.columns.iter().position(|(name, _)| *name == "query");
        if let (Some(text), [Datum::Bool(false)]) = (text, args) {
            rows.iter_mut().for_each(|row| row[text] = Datum::Null);
        }
        Ok(rows)
    })
}

fn info<'a>(run: &'a AnyExecutionContext, env: &'a Env, _: &'a [Datum]) -> FutureRows<'a> {
    rows_of(&RELATIONS[1], run, env)
}

fn rows_of<'a>(view: &Relation, run: &'a AnyExecutionContext, env: &'a Env) -> FutureRows<'a> {
    static ALL: Scope = Scope::ALL;
    match view.waiting_rows {
        Some(rows) => rows(run, env, &ALL),
        None => Box::pin(async { Err(SqlError::internal("a view of statistics does not wait")) }),
    }
}

pub(super) static FUNCTIONS: &[WaitingFunction] = &[WaitingFunction {
    descriptor: declare(
        "pg_stat_statements_reset",
        &[Oid::OID, Oid::OID, Oid::INT8],
        Oid::VOID,
    )
    .named(&["userid", "dbid", "queryid"])
    .defaults(&["0", "0", "0"]),
    call: |run, env, args| Box::pin(reset(run, env, args)),
}];

async fn reset(run: &ExecutionContext, env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let &[Datum::Oid(user), Datum::Oid(database), Datum::Int8(query_id)] = args else {
        return Err(SqlError::internal("pg_stat_statements_reset has other arguments"));
    };
    let work = async move {
        let mut command = Reset {
            user: None,
            database: Some(database.0).filter(|oid| *oid != 0),
            query_id: Some(query_id).filter(|id| *id != 0),
        };
        if user != Oid(0) {
            command.user = name_of(run, env, user).await?;
        }
        if user == Oid(0) || command.user.is_some() {
            tell(run, env, &command).await?;
        }
        Ok::<_, SqlError>(void())
    };
    let call = format!("pg_stat_statements_reset({user}, {database}, {query_id})");
    run.once(call, Box::pin(work)).await
}

/// The user with this `userid`, if there are entries for one. Where nobody logs in, users need no
/// role.
async fn name_of(run: &ExecutionContext, env: &Env, user: Oid) -> SqlResult<Option<String>> {
    let answers = ask(run, env, &Entries::default()).await?;
    let mut entries = answers.iter().flat_map(|(_, entries)| entries);
    let found = entries.find(|entry| role_oid(&env.context, &entry.key.user) == user);
    Ok(found.map(|entry| entry.key.user.clone()))
}
