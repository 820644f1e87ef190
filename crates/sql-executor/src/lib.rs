//! Runs plans.
//!
//! A plan is run as a stream of batches of rows, which reads from the streams of its inputs. So a
//! query with LIMIT reads no more than it needs, and only steps that need all rows keep them in
//! memory.
//!
//! | module | purpose |
//! |---|---|
//! | `scan`, `rows` | reads tables; rows as keys and values |
//! | `point` | single rows, without a transaction |
//! | `join`, `group`, `window`, `set` | steps with several rows |
//! | `subquery`, `sequence`, `advisory` | values that expressions need from elsewhere |
//! | `batches` | batches of limited size, and their memory |
//! | `measure` | counts what a statement does |
//! | `write` | INSERT, UPDATE, DELETE and their constraints |
//! | `foreign_keys`, `referring`, `key_types` | foreign keys |
//! | `locks` | the row and table locks of a transaction |
//! | `claims` | unique indexes while they are built |
#![forbid(unsafe_code)]

mod access;
mod advisory;
mod batches;
mod bulk_checks;
mod claims;
mod duplicates;
mod foreign_keys;
mod group;
mod join;
mod key_types;
mod locks;
mod measure;
pub(crate) mod point;
mod referring;
mod rows;
mod scan;
mod sequence;
mod set;
mod sort;
mod subquery;
mod window;
mod write;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::future::Future;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;

use bytes::Bytes;
use futures::channel::mpsc;
use futures::stream::BoxStream;
use futures::{SinkExt, StreamExt, TryStreamExt, stream};

pub use meridian_sql_types::memory::Memory;
pub(crate) use access::{NEXT_IDENTITY, may_read};
pub use advisory::SessionLocks;
pub(crate) use advisory::{LeftLock, release_left};
pub(crate) use batches::BATCH_BYTES;
pub use bulk_checks::PostponedChecks;
pub(crate) use duplicates::{not_unique, shown};
pub use foreign_keys::PendingCheck;
pub use locks::Locks;
pub(crate) use locks::TableMode;
pub(crate) use measure::key as measure_key;
pub use measure::{Measure, Measures};
pub(crate) use rows::{add_labels, entries, entry, rest_of_key};
pub use rows::{decode, encode_value};
pub use sequence::{PendingSequences, SequenceCall, SequenceCalls, SequenceState, Sequences};
pub(crate) use write::Writer;

use meridian_sql_ir::catalog::{Database, Job};
use meridian_sql_ir::expr::{Env, Expr, Row};
use meridian_sql_types::memory::size;
use meridian_sql_ir::plan::{FunctionPointer, FunctionScan, Plan, SortKey};
use meridian_sql_types::stack::with_stack;
use meridian_sql_ir::store::{Store, Transaction};
use crate::system::Relation;
use meridian_sql_types::{Datum, SqlResult};

/// How many rows steps hand on at once.
pub(crate) const BATCH: usize = 256;

/// Rows, batch by batch.
pub(crate) type Rows<'a, R = Row> = BoxStream<'a, SqlResult<Vec<R>>>;

/// Everything that a running statement shares.
pub struct Run {
    /// The transaction.
    pub txn: Arc<dyn Transaction>,
    /// Sequences take their values outside of the transaction.
    pub store: Arc<dyn Store>,
    /// The sequences of this process.
    pub sequences: Arc<Sequences>,
    /// The session's last values of sequences.
    pub sequence_state: Arc<Mutex<SequenceState>>,
    /// The sequences that the transaction has created, restarted or altered.
    pub pending_sequences: Arc<PendingSequences>,
    /// What the statement has done with sequences, in this run and an earlier one.
    pub taken: Mutex<SequenceCalls>,
    /// Checks of foreign keys at the end of the transaction.
    pub deferred: Arc<Mutex<Vec<PendingCheck>>>,
    /// Those at the end of COPY, while one runs.
    pub postponed: Mutex<Option<PostponedChecks>>,
    /// What SET CONSTRAINTS ALL has said: whether checks wait for the end of the transaction.
    pub constraints: Arc<Mutex<Option<bool>>>,
    /// The tables whose version the transaction checks already.
    pub written_tables: Arc<Mutex<BTreeSet<u32>>>,
    /// The tables whose definitions must be the same at the commit.
    pub kept_tables: Arc<Mutex<BTreeSet<u32>>>,
    /// The row and table locks of the transaction.
    pub held: Arc<Locks>,
    /// The memory of the statement.
    pub memory: Memory,
    /// How many rows the last INSERT, UPDATE or DELETE has changed.
    pub affected: AtomicU64,
    /// The number of the next row without a primary key.
    pub next_row: AtomicU32,
    /// The keys of the rows that it has written, in tables that several of its parts write.
    pub written_rows: Mutex<HashSet<Bytes>>,
    /// The rows of WITH queries.
    pub ctes: Mutex<HashMap<usize, Arc<Vec<Row>>>>,
    /// The advisory locks of the session.
    pub locks: Arc<SessionLocks>,
    /// The time: microseconds since 2000-01-01 UTC.
    pub clock: Arc<dyn Fn() -> i64 + Send + Sync>,
    /// Whether the transaction runs again after a conflict.
    pub is_repeated: bool,
    /// Counts what the steps do, for EXPLAIN ANALYZE.
    pub measures: Option<Measures>,
}

/// Where a step writes its rows.
pub(crate) struct Output<R = Row>(mpsc::Sender<Vec<R>>);

impl<R> Output<R> {
    /// Hands on rows, and waits until the reader wants more.
    pub(crate) async fn send(&mut self, rows: Vec<R>) {
        let is_full = rows.len() >= BATCH;
        if !rows.is_empty() {
            // Without a reader, the step is dropped.
            let _ = self.0.send(rows).await;
        }
        if is_full {
            pause().await;
        }
    }

    /// Hands on many rows in batches.
    pub(crate) async fn send_all(&mut self, rows: impl IntoIterator<Item = R>) {
        let mut rows = rows.into_iter();
        loop {
            let batch: Vec<R> = rows.by_ref().take(BATCH).collect();
            if batch.is_empty() {
                return;
            }
            self.send(batch).await;
        }
    }
}

/// Lets other tasks of the process run. Steps that compute for long call it between batches, so
/// that one client's query does not stop the others.
pub(crate) async fn pause() {
    let mut has_paused = false;
    std::future::poll_fn(|context| {
        if has_paused {
            return Poll::Ready(());
        }
        has_paused = true;
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// The rows that `work` sends. It runs only while the stream is read.
pub(crate) fn produce<'a, R: Send + 'a, F>(work: impl FnOnce(Output<R>) -> F) -> Rows<'a, R>
where
    F: Future<Output = SqlResult<()>> + Send + 'a,
{
    let (sender, receiver) = mpsc::channel(0);
    let end = stream::once(work(Output(sender))).filter_map(|result| async { result.err().map(Err) });
    stream::select(receiver.map(Ok), end).boxed()
}

impl Run {
    /// The rows of a plan.
    pub(crate) fn rows<'a>(&'a self, plan: &'a Plan, env: Arc<Env>) -> Rows<'a> {
        let is_shallow = match plan {
            Plan::Project(input, _) => matches!(**input, Plan::Scan(_)),
            plan => matches!(plan, Plan::Scan(_) | Plan::Values(_)),
        };
        if is_shallow {
            return self.measured(plan, self.step(plan, env));
        }
        // Each step polls its inputs, so the stack grows with the depth of the plan.
        let mut rows = with_stack(|| self.measured(plan, self.step(plan, env)));
        stream::poll_fn(move |context| with_stack(|| rows.poll_next_unpin(context))).boxed()
    }

    fn step<'a>(&'a self, plan: &'a Plan, env: Arc<Env>) -> Rows<'a> {
        match plan {
            Plan::Values(rows) => produce(move |mut out| async move {
                let mut batch = self.batch();
                for row in rows {
                    batch.add(eval_all(row, &[], &env)?, &mut out).await?;
                }
                batch.send(&mut out).await
            }),
            Plan::Scan(scan) => self.scan(scan, env, false),
            Plan::System(relation) => produce(move |mut out| async move {
                let env = match relation.shows_jobs() || relation.shows_databases() {
                    true => self.with_records(relation, &env).await?,
                    false => env,
                };
                out.send_all(relation.rows(&env)?).await;
                Ok(())
            }),
            Plan::Function(scan) => {
                produce(move |mut out| async move { self.functions(scan, &env, &mut out).await })
            }
            Plan::Filter(input, condition) => {
                let input = self.rows(input, env.clone());
                input.map(move |batch| keep(batch?, condition, &env)).boxed()
            }
            Plan::Project(input, exprs) => {
                if let Some(scan) = self.fusible(input) {
                    return self.map_scan(scan, env, false, |row, env| eval_all(exprs, row, env));
                }
                let input = self.rows(input, env.clone());
                self.mapped(input, move |row| {
                    let made = eval_all(exprs, &row, &env)?;
                    // Values that are only handed on still have two owners, and are not counted.
                    let bytes = size::owned_row(&made);
                    Ok(Some((made, bytes)))
                })
            }
            Plan::Apply(input, subqueries) => self.apply(input, subqueries, env),
            Plan::Join(join) => self.join(join, env),
            Plan::Aggregate(grouping) => self.group(grouping, env),
            Plan::Window(input, calls) => self.window(input, calls, env),
            Plan::Sort { input, keys } => self.sort(input, keys, env),
            Plan::Distinct(input, on) => self.distinct(input, on.as_deref(), env),
            Plan::Limit {
                input,
                offset,
                limit,
                with_ties,
            } => self.limit(input, offset.as_ref(), limit.as_ref(), with_ties.as_deref(), env),
            Plan::Set {
                operation,
                all,
                inputs,
            } => self.set(*operation, *all, inputs, env),
            Plan::With { id, query, body } => produce(move |mut out| async move {
                let mut held = self.memory.hold();
                let rows = self.all_rows(query, env.clone(), &mut held).await?;
                self.set_cte(*id, rows.into());
                self.memory.keep_cte(*id, held);
                let mut body = self.rows(body, env);
                while let Some(batch) = body.try_next().await? {
                    out.send(batch).await;
                }
                Ok(())
            }),
            Plan::Recursive { id, first, step, all } => self.recursive(*id, first, step, *all, env),
            Plan::Cte(id, _) => {
                let rows = self
                    .ctes
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .get(id)
                    .cloned();
                produce(move |mut out| async move {
                    for chunk in rows.iter().flat_map(|rows| rows.chunks(BATCH)) {
                        out.send(chunk.to_vec()).await;
                    }
                    Ok(())
                })
            }
            Plan::Lock(input, locks) => produce(move |mut out| async move {
                let mut input = self.rows(input, env.clone());
                while let Some(batch) = input.try_next().await? {
                    self.lock_rows(&batch, locks).await?;
                    out.send(batch).await;
                }
                Ok(())
            }),
            Plan::Modify(modify) => produce(move |mut out| async move {
                let mut held = self.memory.hold();
                let rows = self.modify(modify, env, &mut held).await?;
                out.send_held(rows, &mut held).await;
                Ok(())
            }),
        }
    }

    /// An environment whose catalogue has the jobs or databases that a relation shows.
    async fn with_records(&self, relation: &Relation, env: &Env) -> SqlResult<Arc<Env>> {
        let mut catalog = (*env.catalog).clone();
        if relation.shows_jobs() {
            catalog.jobs = Job::load_all(&*self.txn).await?;
            catalog
                .jobs
                .retain(|job| job.is_visible(&env.catalog, &env.context));
        }
        if relation.shows_databases() {
            catalog.databases = Database::listed(&*self.txn, catalog.database.number).await?;
        }
        Ok(Arc::new(Env {
            catalog: Arc::new(catalog),
            ..env.clone()
        }))
    }

    pub(crate) fn set_cte(&self, id: usize, rows: Arc<Vec<Row>>) {
        self.ctes
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(id, rows);
    }
}

/// The rows for which a condition is true.
fn keep(batch: Vec<Row>, condition: &Expr, env: &Env) -> SqlResult<Vec<Row>> {
    let mut kept = Vec::with_capacity(batch.len());
    for row in batch {
        if condition.holds(&row, env)? {
            kept.push(row);
        }
    }
    Ok(kept)
}

/// The values of expressions for a row.
pub(crate) fn eval_all(exprs: &[Expr], row: &[Datum], env: &Env) -> SqlResult<Row> {
    // `collect` would not know the length.
    let mut values = Vec::with_capacity(exprs.len());
    let mut scratch = env.context.memory.scratch();
    for expr in exprs {
        match expr.at_hand(row, env) {
            Some(value) => values.push(value.clone()),
            None => values.push(expr.eval_counted(row, env, &mut scratch)?),
        }
    }
    Ok(values)
}

/// The values to sort a row by.
pub(crate) fn eval_keys(keys: &[SortKey], row: &[Datum], env: &Env) -> SqlResult<Row> {
    let mut values = Vec::with_capacity(keys.len());
    let mut scratch = env.context.memory.scratch();
    for key in keys {
        values.push(key.expr.eval_counted(row, env, &mut scratch)?);
    }
    Ok(values)
}

impl Run {
    /// The rows of functions that run side by side.
    async fn functions(&self, scan: &FunctionScan, env: &Env, out: &mut Output) -> SqlResult<()> {
        let mut running = Vec::new();
        let mut held = self.memory.hold();
        for call in &scan.calls {
            let args = eval_all(&call.args, &[], env)?;
            for arg in &args {
                held.add_value(arg)?;
                // Those for JSON and texts compute all their rows at once.
                if let FunctionPointer::Set(function) = call.function {
                    held.add(size::rows_of(function.name, arg))?;
                }
            }
            let rows: meridian_sql_functions::Rows = match call.function {
                FunctionPointer::Scalar => Box::new(std::iter::once(Ok(args))),
                FunctionPointer::Set(_) if args.iter().any(Datum::is_null) => Box::new(std::iter::empty()),
                FunctionPointer::Set(function) => (function.call)(&env.context, &args)?,
            };
            running.push((call.width, rows));
        }
        let mut number = 0;
        let mut batch = self.batch();
        let width =
            scan.calls.iter().map(|call| call.width).sum::<usize>() + usize::from(scan.with_ordinality);
        loop {
            let mut row = Vec::with_capacity(width);
            let mut has_ended = true;
            for (width, rows) in &mut running {
                match rows.next() {
                    Some(values) => {
                        has_ended = false;
                        row.extend(values?);
                    }
                    None => row.extend(std::iter::repeat_n(Datum::Null, *width)),
                }
            }
            if has_ended {
                return batch.send(out).await;
            }
            number += 1;
            if scan.with_ordinality {
                row.push(Datum::Int8(number));
            }
            if batch.push(row)? {
                batch.send(out).await?;
            }
        }
    }
}
