//! EXPLAIN: the operators of a plan, and with ANALYZE what they have done.

mod options;
mod output;
mod partitions;
mod pushdown;
mod titles;
mod tree;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use meridian_sql_executor::{Effects, ExecutionContext};
use meridian_sql_ir::catalog::Catalog;
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::plan::Plan;
use meridian_sql_parser::ast;
use meridian_sql_types::session::Prepared;
use meridian_sql_types::settings::{Effect, SETTINGS, Settings};
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use self::options::Options;
use self::output::Explained;
use super::client::EngineSession;
use super::commit::Committed;
use super::conflict_queue::Contender;
use super::frame::{Frame, Nested};
use super::replay::NoReplay;

/// Larger plans are not described unless the client asks for it, and longer texts are truncated.
const PLAIN_OPERATORS: usize = 300;
const PLAIN_BYTES: usize = 8 << 10;

/// The type of the only column of the result.
pub(super) fn result_type(explain: &ast::Explain) -> SqlResult<Oid> {
    Ok(if Options::new(&explain.options)?.is_json {
        Oid::JSON
    } else {
        Oid::TEXT
    })
}

impl EngineSession {
    /// The rows of EXPLAIN.
    ///
    /// With ANALYZE and without a transaction block, the statement gets a transaction of its own,
    /// which commits immediately: so the trace of its commit through the cluster can be shown, too.
    pub(super) async fn explain(
        &mut self,
        explain: &ast::Explain,
        prepared: &Arc<Prepared>,
        params: Vec<Datum>,
    ) -> SqlResult<Vec<Row>> {
        let ast::Explain { options, statement } = explain;
        let options = Options::new(options)?;
        let is_first = self.open.is_none() && self.block.pending_locks.is_empty();
        let is_alone = options.is_analyzed && !self.is_in_block() && is_first;
        self.modes.begin.is_traced = is_alone;
        if is_alone {
            self.contention.begin_trace(&self.context);
        }
        let (mut earlier, mut failures) = (Effects::default(), 0);
        let mut contender = Contender::default();
        loop {
            self.transaction().await?;
            let frame = self.frame_after(prepared, params.clone(), earlier, failures)?;
            let (mut explained, mut nested) = match timed_plan(&frame, statement, options).await {
                Err(error)
                    if Box::pin(self.finds_new_definitions(&frame.run, &frame.env, &error)).await? =>
                {
                    let held = &frame.run.transaction.held;
                    held.restart_statement(held.mark());
                    self.context.objects.take_notices();
                    (earlier, failures) = (frame.run.take_effects(), failures + 1);
                    continue;
                }
                planned => planned?,
            };
            if !options.is_analyzed {
                return Ok(rows(explained, &nested, options));
            }
            self.read_ahead().await;
            self.forbid_replay(NoReplay::Used("EXPLAIN ANALYZE"));
            let start = self.statement_start().await?;
            let began = (self.engine.clock)();
            nested.measure();
            ExecutionContext::drain(nested.rows()?).await?;
            self.lock_writes(&nested.frame).await?;
            let must_restart = if is_alone {
                self.commit_statement(&mut contender).await? == Committed::MustRestart
            } else {
                self.restarts(start).await?
            };
            if !must_restart {
                self.apply_requested_settings()?;
                if is_alone {
                    // A cancellation would tell the client that its writes are rolled back.
                    if !nested.planned.properties.writes {
                        self.is_committing.store(false, Ordering::Relaxed);
                    }
                    explained.hops = frame.run.txn.hops();
                }
                explained.execution_micros = Some(((self.engine.clock)() - began).max(0));
                return Ok(rows(explained, &nested, options));
            }
            earlier = frame.run.take_effects();
            self.context.take_requests();
        }
    }
}

/// The rows of EXPLAIN in the body of a routine.
pub(super) async fn within(frame: &Frame, explain: &ast::Explain) -> SqlResult<Vec<Row>> {
    let ast::Explain { options, statement } = explain;
    let (options, clock) = (Options::new(options)?, &frame.run.session.clock);
    let (mut explained, mut nested) = timed_plan(frame, statement, options).await?;
    if options.is_analyzed {
        let began = clock();
        nested.measure();
        ExecutionContext::drain(nested.rows()?).await?;
        explained.execution_micros = Some((clock() - began).max(0));
    }
    Ok(rows(explained, &nested, options))
}

/// Plans a statement, and notes the time and the settings of that.
async fn timed_plan(
    frame: &Frame,
    statement: &ast::Statement,
    options: Options,
) -> SqlResult<(Explained, Nested)> {
    let clock = &frame.run.session.clock;
    let began = clock();
    let nested = plan(frame, &frame.prepared.statement.text, statement, options).await?;
    let mut explained = Explained {
        planning_micros: (clock() - began).max(0),
        ..Explained::default()
    };
    if options.has_settings {
        explained.settings = changed_settings(&frame.env.context.settings);
    }
    Ok((explained, nested))
}

/// What EXPLAIN without options shows. That has no expressions, and so none of their constants.
pub(super) fn plain_text(plan: &Plan, context: Arc<Context>, catalog: Arc<Catalog>) -> Option<String> {
    spare_operators(plan, PLAIN_OPERATORS)?;
    let env = Env::new(context, catalog);
    let explained = Explained {
        root: Some(tree::describe(plan, &env, None, false)),
        ..Explained::default()
    };
    let (mut lines, mut bytes) = (explained.lines(Options::new(&[]).ok()?), 0);
    let beyond = lines.iter().position(|line| {
        bytes += line.len() + 1;
        bytes > PLAIN_BYTES
    });
    if let Some(beyond) = beyond {
        lines.truncate(beyond);
        lines.push("…".to_owned());
    }
    Some(lines.join("\n"))
}

/// What a plan leaves of so many operators. It stops at the limit, because subqueries that are
/// shared can double the number with each level.
fn spare_operators(plan: &Plan, limit: usize) -> Option<usize> {
    let mut spare = Some(limit.checked_sub(1)?);
    plan.for_each_input(&mut |input| spare = spare.and_then(|spare| spare_operators(input, spare)));
    let mut subplans = plan.subplans().into_iter();
    subplans.try_fold(spare?, |spare, subplan| {
        with_stack(|| spare_operators(&subplan.plan, spare))
    })
}

fn rows(mut explained: Explained, nested: &Nested, options: Options) -> Vec<Row> {
    let Frame { run, env, .. } = &nested.frame;
    if let Some(measures) = &run.measures {
        explained.triggers = measures.triggers();
    }
    explained.root = Some(tree::describe(
        &nested.planned.plan,
        env,
        Some(run),
        options.is_verbose,
    ));
    match options.is_json {
        true => vec![vec![Datum::Json(explained.json(options).into())]],
        false => explained
            .lines(options)
            .into_iter()
            .map(|line| vec![Datum::text(line)])
            .collect(),
    }
}

async fn plan(frame: &Frame, text: &str, statement: &ast::Statement, options: Options) -> SqlResult<Nested> {
    let ast::Statement::Ddl(ddl) = statement else {
        return frame.nest(text, statement).await;
    };
    match &**ddl {
        // Only its query has a plan.
        ast::Ddl::CreateTableAs(create) | ast::Ddl::CreateMaterializedView(create)
            if !options.is_analyzed =>
        {
            frame.nest_source(text, &create.source).await
        }
        ast::Ddl::Refresh(_) => {
            Err(SqlError::unsupported("EXPLAIN of REFRESH").hint("Explain its query alone."))
        }
        _ => {
            Err(SqlError::unsupported("EXPLAIN ANALYZE of CREATE TABLE AS").hint("Explain its query alone."))
        }
    }
}

/// The search path and the tuning settings, as far as they differ from their defaults.
fn changed_settings(settings: &Settings) -> Vec<(&'static str, String)> {
    const EFFECTIVE: [&str; 9] = [
        "enable_hashjoin",
        "enable_nestloop",
        "enable_partition_pruning",
        "enable_seqscan",
        "hash_mem_multiplier",
        "meridian.optimizer",
        "meridian.pushdown",
        "search_path",
        "work_mem",
    ];
    let listed = SETTINGS
        .iter()
        .filter(|setting| setting.effect == Effect::Hint || EFFECTIVE.contains(&setting.name));
    let changed = listed.filter(|setting| settings.text(setting.name) != setting.default);
    changed
        .map(|setting| (setting.name, setting.show(settings.text(setting.name))))
        .collect()
}
