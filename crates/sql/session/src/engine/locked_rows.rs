//! Locks the rows of a cursor or portal when they are fetched, as PostgreSQL does.
//!
//! The query has computed its [`Candidates`] in the snapshot of its beginning. A fetch *claims* the
//! next ones: it locks them, like a statement that restarts if it is outdated, and then checks
//! each.
//!
//! | since the beginning, the row was | the fetch |
//! |---|---|
//! | not written | returns it |
//! | written by its own transaction, or deleted | skips it |
//! | updated by another one | runs the query again for that row alone |
//! | given a new primary key by another one | follows its pointers, locks it there, and does the same |
//! | updated, if `SKIP LOCKED` depends on other rows | skips it |
//!
//! A claim changes nothing here, so undoing a fetch only takes its position back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use futures::TryStreamExt;
use meridian_sql_executor::{BATCH, Candidates, Effects, Rows};
use meridian_sql_ir::catalog::keys::{Move, prefix_end};
use meridian_sql_ir::catalog::{Column, Table};
use meridian_sql_ir::expr::{Env, Expr, Kind, Row};
use meridian_sql_ir::logical::{LockWait, Plan, Query};
use meridian_sql_ir::store::{Transaction, Validation};
use meridian_sql_transaction::Workspace;
use meridian_sql_types::error::Refusal;
use meridian_sql_types::memory::Held;
use meridian_sql_types::session::Prepared;
use meridian_sql_types::{Oid, SqlResult};

use super::client::EngineSession;
use super::conflict_queue::has_ended_wait;
use super::frame::Frame;
use super::plans::StatementPlan;
use super::transaction::no_transaction;

/// The rows of a locking query that is read in parts. They are numbered from 0.
pub(crate) struct LockedRows {
    candidates: Box<Candidates>,
    workspace: Weak<Workspace>,
    /// The first epoch of the transaction's later writes.
    epoch: u64,
    /// `None`: the query has locked all its rows.
    recheck: Option<Recheck>,
    pub(super) prepared: Arc<Prepared>,
}

/// A query as it began.
struct Recheck {
    query: Arc<Query>,
    env: Arc<Env>,
    search_path: Arc<[Oid]>,
    snapshot: u64,
    /// See [`Candidates::can_follow`].
    can_follow: bool,
    /// Reads that snapshot, once the transaction has left it.
    reader: OnceLock<Arc<Workspace>>,
}

/// The candidates that do not stay as they are.
#[derive(Default)]
pub(super) struct Changes {
    /// By their numbers. `None`: it is skipped.
    pub(super) rows: BTreeMap<usize, Option<Row>>,
    _held: Option<Held>,
}

impl Changes {
    pub(super) fn skipped(&self) -> usize {
        self.rows.values().filter(|row| row.is_none()).count()
    }

    /// Applies them to successive candidates, of which the first has this number.
    pub(super) fn apply(&self, rows: &mut Vec<Row>, first: usize) {
        let mut numbers = first..;
        rows.retain_mut(
            |row| match numbers.next().and_then(|number| self.rows.get(&number)) {
                Some(changed) => changed.as_ref().map(|changed| row.clone_from(changed)).is_some(),
                None => true,
            },
        );
    }
}

/// The locking clause at the top of a query.
fn clause_of(plan: &mut Plan) -> Option<&mut Plan> {
    match plan {
        Plan::Project(input, _) => clause_of(input),
        Plan::Lock(..) => Some(plan),
        _ => None,
    }
}

/// The table of a plan that only filters, sorts and extends its rows.
fn table_of(mut plan: &mut Plan) -> Option<&mut Arc<Table>> {
    loop {
        plan = match plan {
            Plan::Project(input, _)
            | Plan::Filter(input, _)
            | Plan::Sort(input, _)
            | Plan::Barrier(input) => input,
            Plan::Scan(table, _) => return Some(table),
            _ => return None,
        };
    }
}

/// A copy of a query for its rechecks, if its locking clause can be deferred.
pub(super) fn query_to_recheck(query: &mut Query) -> Option<Arc<Query>> {
    (can_recheck(&mut query.plan) || can_skip_changes(&query.plan)).then(|| Arc::new(query.clone()))
}

/// Whether each result depends on its locked row alone, since a recheck would see later writes to
/// any other. And a row that is never locked must have no effects.
fn can_recheck(plan: &mut Plan) -> bool {
    let mut is_pure = true;
    plan.visit(&mut |operator| {
        operator.exprs(&mut |expr| is_pure &= !expr.can_wait() && !is_volatile(expr));
    });
    match clause_of(plan) {
        Some(Plan::Lock(input, _)) => is_pure && table_of(input).is_some(),
        _ => false,
    }
}

/// Whether a query takes from a queue with SKIP LOCKED. It needs no recheck, because it may leave a
/// changed row to the next query, like a busy one.
fn can_skip_changes(mut plan: &Plan) -> bool {
    let mut may_write = false;
    plan.visit(&mut |operator| may_write |= matches!(operator, Plan::Modify(_)));
    plan.visit_exprs(&mut |node| {
        may_write |= matches!(node.kind, Kind::Routine { .. }) && node.is_volatile_node();
    });
    loop {
        plan = match plan {
            Plan::Project(input, columns) if !columns.iter().any(|(_, expr)| is_volatile(expr)) => input,
            Plan::With(_, input) => input,
            Plan::Lock(input, locks) if !may_write && !matches!(**input, Plan::Limit(..)) => {
                return locks.iter().all(|lock| lock.wait == LockWait::Skip);
            }
            _ => return false,
        };
    }
}

fn is_volatile(expr: &Expr) -> bool {
    expr.any(&mut |node| node.is_volatile_node())
}

impl LockedRows {
    /// Computes the rows of a query. Unless it is `may_defer`, that also locks them all.
    pub(super) async fn open(
        frame: &Frame,
        planned: &StatementPlan,
        workspace: &Arc<Workspace>,
        may_defer: bool,
    ) -> SqlResult<(Rows<'static>, Option<Arc<Self>>)> {
        let query = planned.properties.recheck.clone().filter(|_| may_defer);
        let env = frame.enter(planned).await?;
        let opening = frame
            .run
            .open_candidates(&planned.plan, query.is_some(), env.clone());
        let (rows, candidates) = opening.await?;
        let locked = candidates.map(|candidates| Self {
            recheck: query.filter(|_| candidates.is_deferred()).map(|query| Recheck {
                query,
                env,
                search_path: frame.search_path.clone(),
                snapshot: frame.run.locking.since,
                can_follow: candidates.can_follow(&frame.run),
                reader: OnceLock::new(),
            }),
            candidates,
            workspace: Arc::downgrade(workspace),
            epoch: workspace.begin_epoch(),
            prepared: frame.prepared.clone(),
        });
        Ok((rows, locked.map(Arc::new)))
    }

    /// Whether the query has left its locks to the fetches.
    pub(super) fn is_deferred(&self) -> bool {
        self.recheck.is_some()
    }

    /// Whether a claim may find that it needs a newer snapshot.
    pub(super) fn may_restart(&self) -> bool {
        self.is_deferred() && !self.candidates.skips()
    }

    /// Whether a claim in this transaction takes locks.
    pub(super) fn is_deferred_in(&self, workspace: &Arc<Workspace>) -> bool {
        self.is_deferred() && self.belongs_to(workspace)
    }

    /// It does not after a replay, or once a procedure has ended its transaction.
    fn belongs_to(&self, workspace: &Arc<Workspace>) -> bool {
        std::ptr::eq(self.workspace.as_ptr(), Arc::as_ptr(workspace))
    }

    /// For a client's cursor that has just been opened.
    pub(super) async fn lock_tables(&self, frame: &Frame) -> SqlResult<()> {
        match self.recheck {
            Some(_) => self.candidates.lock_tables(&frame.run, &frame.env).await,
            None => Ok(()),
        }
    }

    /// For a routine's cursor that has passed so many candidates, or has just been opened. Its
    /// fetches are not worth a round trip each, so it locks as many rows ahead as it has passed.
    pub(super) async fn lock_ahead(&self, frame: &Frame, passed: usize) -> SqlResult<()> {
        if !self.candidates.always_waits() {
            return self.lock_tables(frame).await;
        }
        if self.is_deferred() && (passed == 0 || passed.is_power_of_two()) {
            let ahead = passed.max(1);
            self.candidates
                .lock(&frame.run, passed, ahead, &frame.env)
                .await?;
        }
        Ok(())
    }

    /// Claims candidates from the number `next` on, until `wanted` remain. The result is void if
    /// the frame's statement is outdated afterwards.
    pub(super) async fn claim(
        &self,
        frame: &Frame,
        workspace: &Arc<Workspace>,
        (mut next, mut wanted): (usize, usize),
    ) -> SqlResult<Changes> {
        if !self.belongs_to(workspace) {
            return Ok(Changes::default());
        }
        let (mut rows, mut held) = (BTreeMap::new(), frame.run.memory.hold());
        let count = self.candidates.keys().len();
        while wanted > 0 && next < count {
            let taken = self.candidates.lock(&frame.run, next, wanted, &frame.env).await?;
            let end = (taken.last().filter(|_| taken.len() == wanted)).map_or(count, |last| last + 1);
            let busy = (next..end).filter(|number| taken.binary_search(number).is_err());
            rows.extend(busy.map(|number| (number, None)));
            for numbers in taken.chunks(BATCH) {
                let changed = self.check(frame, workspace, numbers, &mut held).await?;
                wanted -= numbers.len() - changed.values().filter(|row| row.is_none()).count();
                rows.extend(changed);
            }
            next = end;
        }
        Ok(Changes {
            rows,
            _held: Some(held),
        })
    }

    /// Finds what has become of candidates that are locked.
    async fn check(
        &self,
        frame: &Frame,
        workspace: &Arc<Workspace>,
        numbers: &[usize],
        held: &mut Held,
    ) -> SqlResult<BTreeMap<usize, Option<Row>>> {
        let stored = |number: usize| self.candidates.stored_keys(number).map(move |key| (number, key));
        let (owners, old): (Vec<usize>, Vec<Bytes>) = numbers.iter().copied().flat_map(stored).unzip();
        let recheck = match &self.recheck {
            Some(recheck) if recheck.may_differ(workspace, &old).await? => Some(recheck),
            _ => None,
        };
        let is_gone = |number: &&usize| self.candidates.has_lost_partition(**number, &frame.env.catalog);
        let gone = numbers.iter().filter(is_gone).map(|number| (*number, None));
        let (mut keys, mut changes) = (old.clone(), BTreeMap::from_iter(gone));
        if let Some(recheck) = recheck.filter(|recheck| recheck.can_follow)
            && (recheck.has_writes(workspace, &old, |key| Move::range(key, 0))).await?
        {
            for (number, key) in owners.iter().zip(&mut keys) {
                if !Box::pin(recheck.follow(workspace, key)).await? {
                    changes.insert(*number, None);
                }
            }
        }
        let written = owners
            .iter()
            .zip(workspace.written_from(&keys, self.epoch).await?);
        changes.extend(written.filter_map(|(number, is_written)| is_written.then_some((*number, None))));
        let Some(recheck) = recheck else {
            return Ok(changes);
        };
        let reader = recheck.reader(workspace).await?;
        let before = reader.committed().get(old.clone(), false).await?;
        let now = workspace.committed().get(keys.clone(), false).await?;
        for (at, (number, now)) in owners.into_iter().zip(now).enumerate() {
            if before.get(at) == Some(&now) || changes.contains_key(&number) {
                continue;
            }
            let key = match keys.get(at).cloned().zip(now) {
                Some(_) if keys.get(at) == old.get(at) => self.candidates.keys().get(number).cloned(),
                Some(moved) => Box::pin(self.candidates.lock_moved(&frame.run, moved, &frame.env)).await?,
                None => None,
            };
            let row = match key {
                Some(key) => Box::pin(recheck.row(frame, &key)).await?,
                None => None,
            };
            held.add_rows(row.as_slice())?;
            changes.insert(number, row);
        }
        Ok(changes)
    }
}

/// The range of one row or pointer.
fn range_of(key: &Bytes) -> (Bytes, Bytes) {
    (key.clone(), prefix_end(key))
}

impl Recheck {
    /// A transaction with the snapshot of the query.
    async fn reader(&self, workspace: &Workspace) -> SqlResult<&Arc<Workspace>> {
        if let Some(reader) = self.reader.get() {
            return Ok(reader);
        }
        let reader = workspace.begin_reader(self.snapshot).await?;
        Ok(self.reader.get_or_init(|| reader))
    }

    /// Whether others may have written one of these rows since the query began. Their values do not
    /// tell, since a row that has moved may have left its key to an equal one.
    async fn may_differ(&self, workspace: &Workspace, keys: &[Bytes]) -> SqlResult<bool> {
        Ok(Some(self.snapshot) != workspace.snapshot()
            && (!self.can_follow || self.has_writes(workspace, keys, range_of).await?))
    }

    /// Whether [`Self::first_write`] finds anything in the ranges of these rows.
    async fn has_writes(
        &self,
        workspace: &Workspace,
        keys: &[Bytes],
        range: fn(&Bytes) -> (Bytes, Bytes),
    ) -> SqlResult<bool> {
        let ranges = Vec::from_iter(keys.iter().map(range).collect::<BTreeSet<_>>());
        Ok(self.first_write(workspace, ranges).await?.is_some())
    }

    /// The first key of ascending ranges that others have written since the query began, or in a
    /// layer that was not folded by then.
    async fn first_write(
        &self,
        workspace: &Workspace,
        ranges: Vec<(Bytes, Bytes)>,
    ) -> SqlResult<Option<Bytes>> {
        let layered = workspace.first_in_layer(&ranges).await?;
        let stored = workspace.first_change(self.snapshot, Vec::new(), ranges).await?;
        Ok(layered.into_iter().chain(stored.map(|(key, _)| key)).min())
    }

    /// Changes the key of a candidate into its last one. `false`: another row has that by now.
    async fn follow(&self, workspace: &Workspace, key: &mut Bytes) -> SqlResult<bool> {
        let mut range = Move::range(key, 0);
        while let Some(pointer) = self.first_write(workspace, vec![range.clone()]).await? {
            let reader = self.reader(workspace).await?;
            if reader.first_in_layer(&[range_of(&pointer)]).await?.is_some() {
                // The query has seen this move.
                range.0 = prefix_end(&pointer);
                continue;
            }
            match Move::read(key, &pointer) {
                Some(Move::To(new, step)) => (range, *key) = (Move::range(&new, step + 1), new),
                Some(Move::Replaced) => return Ok(false),
                None => {
                    let cause = "Another transaction has changed a primary key that is too long to follow.";
                    return Err(Refusal::Outdated.error().detail(cause));
                }
            }
        }
        Ok(true)
    }

    /// What the query now returns for the row with this primary key.
    async fn row(&self, fetching: &Frame, key: &Row) -> SqlResult<Option<Row>> {
        let mut query = Query::clone(&self.query);
        if !can_recheck(&mut query.plan) {
            return Ok(None);
        }
        // The row may name what is newer than the query, such as a label of an enum.
        let env = Env {
            catalog: fetching.env.catalog.clone(),
            ..Env::clone(&self.env)
        };
        let frame = Frame {
            run: Arc::new(fetching.run.nested()),
            env: Arc::new(env),
            search_path: self.search_path.clone(),
            ..fetching.clone()
        };
        let (plan, _) = frame.optimize(Self::for_key(query, key, &frame)?)?;
        let rows: Vec<Row> = frame.run.rows(&plan, frame.env.clone()).try_concat().await?;
        Ok(rows.into_iter().next())
    }

    /// The query with a filter for these keys in place of its locking clause.
    fn for_key(mut query: Query, key: &Row, frame: &Frame) -> SqlResult<Query> {
        if let Some(clause) = clause_of(&mut query.plan)
            && let Plan::Lock(mut input, locks) = clause.take()
            && let Some(table) = table_of(&mut input)
        {
            // Others may have rebuilt an index, and a portal stops no change of its transaction.
            let now = frame.env.catalog.table(table.oid);
            let cause = "The table of the query has been altered since its first row.";
            let now = now.map(|now| match table.xmin_position() {
                Some(_) => now.with_xmin(),
                None => now.clone(),
            });
            let now = now.filter(|now| is_stored_alike(table, now));
            *table = Arc::new(now.ok_or_else(|| Refusal::Outdated.error().detail(cause))?);
            let mut binder = frame.binder("");
            let columns = locks.into_iter().flat_map(|lock| lock.key);
            let conditions = columns.zip(key).map(|(column, value)| {
                let value = Expr::constant(value.clone(), column.ty);
                binder.operator("=", Some(column), value)
            });
            *clause = input.filter(Expr::all(conditions.collect::<SqlResult<_>>()?));
        }
        Ok(query)
    }
}

/// Whether two definitions of a table have the same rows and columns.
fn is_stored_alike(one: &Table, other: &Table) -> bool {
    let shape = |column: &Column| (column.id, column.ty);
    one.storage == other.storage && one.columns.iter().map(shape).eq(other.columns.iter().map(shape))
}

impl EngineSession {
    /// [`LockedRows::claim`] for the client, again while it is outdated.
    pub(super) async fn claim_rows(
        &mut self,
        locked: &LockedRows,
        part: (usize, usize),
    ) -> SqlResult<Changes> {
        // SKIP LOCKED would also skip the rows that have changed since an old snapshot.
        if locked.is_deferred() && locked.candidates.skips() && self.is_read_committed() {
            self.refresh().await?;
        }
        let open = self.open.as_ref().ok_or_else(no_transaction)?;
        let (workspace, held) = (open.workspace.clone(), open.scope.held.clone());
        let (first_lock, mut attempt) = (held.mark(), 0);
        loop {
            let frame = self.frame_after(&locked.prepared, [], Effects::default(), attempt)?;
            let start = self.statement_start().await?;
            let changes = locked.claim(&frame, &workspace, part).await;
            if changes.as_ref().is_err_and(has_ended_wait) {
                return self.forget_start(start).and(changes);
            }
            if !self.restarts(start).await? {
                held.release_spare().await;
                return changes;
            }
            held.restart_statement(first_lock);
            attempt += 1;
        }
    }
}
