//! Locks the rows of a cursor or portal when they are fetched, as PostgreSQL does.
//!
//! The query has computed its [`Candidates`] in the snapshot of its beginning. A fetch *claims* the
//! next ones: it locks their rows, like a statement that restarts if it is outdated, and then
//! checks each.
//!
//! | since the beginning, a locked row was | the fetch |
//! |---|---|
//! | not written | returns it |
//! | written by its own transaction, or deleted | skips it |
//! | updated by another one | *rechecks* it: evaluates the query for its newest version |
//! | given a new primary key by another one | follows its pointers, locks it there, and does the same |
//! | moved to another partition by another one | fails with 40001, or skips it under `SKIP LOCKED` |
//! | updated, if a query with `SKIP LOCKED` cannot run twice | skips it |
//!
//! A claim depends on no later one, so undoing a fetch only takes its position back.
//!
//! | module | purpose |
//! |---|---|
//! | `deferrable` | which queries can wait with their locks, and what their rechecks evaluate |
//! | `loops` | the rows that a FOR loop gets in the place of skipped ones |
//! | `origin` | the query as it began: what has changed since, and the rechecks |
//! | `refill` | further candidates for a LIMIT, in the place of skipped ones |

mod deferrable;
mod loops;
mod origin;
mod refill;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use meridian_sql_executor::{BATCH, Candidates, Effects, Noting, Rows};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::store::Transaction;
use meridian_sql_transaction::Workspace;
use meridian_sql_types::error::Refusal;
use meridian_sql_types::memory::Held;
use meridian_sql_types::session::Prepared;
use meridian_sql_types::{SqlError, SqlResult};

pub(super) use self::deferrable::Deferrable;
pub(crate) use self::loops::LoopQuery;
use self::origin::{Origin, Trail};
use self::refill::Refill;
use super::client::EngineSession;
use super::conflict_queue::has_ended_wait;
use super::frame::Frame;
use super::plans::StatementPlan;
use super::routines::RoutineRuntime;
use super::transaction::no_transaction;

/// The rows of a locking query that is read in parts. They are numbered from 0.
pub(crate) struct LockedRows {
    candidates: Arc<Candidates>,
    workspace: Weak<Workspace>,
    /// The first epoch of the transaction's later writes.
    epoch: u64,
    /// `None`: the query has locked all its rows, and no others can move up.
    origin: Option<Origin>,
    /// Present if it has an origin and a LIMIT.
    refill: Option<Refill>,
    pub(super) prepared: Arc<Prepared>,
}

/// New results, by the numbers of their rows. `None`: the row is skipped.
type Changed = BTreeMap<usize, Option<Row>>;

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

impl LockedRows {
    /// Computes the rows of a query. `first`: how many of them its reader takes at once. Without
    /// that, it locks them all.
    pub(super) async fn open(
        frame: &Frame,
        planned: &StatementPlan,
        workspace: &Arc<Workspace>,
        first: Option<usize>,
    ) -> SqlResult<(Rows<'static>, Option<Arc<Self>>)> {
        let env = frame.enter(planned).await?;
        let query = planned.properties.deferrable.as_ref();
        let mut query = query.filter(|query| query.can_run_again(&env.catalog, workspace));
        let mut is_deferred = false;
        if let Some(first) = first.filter(|_| query.is_some_and(|query| !query.locks_first())) {
            // If the reader takes all rows, the clause itself finds the free ones more cheaply.
            if frame.run.is_limited_to(&planned.plan, first, &env).await? {
                query = None;
            } else {
                is_deferred = frame.run.can_defer(&planned.plan, &env);
            }
        }
        let (rows, candidates) = match query.filter(|query| is_deferred || query.is_limited()) {
            Some(query) => Box::pin(open_noting(frame, planned, query, is_deferred, &env)).await?,
            None => {
                frame
                    .run
                    .open_candidates(&planned.plan, Noting::default(), env.clone())
                    .await?
            }
        };
        let locked = candidates.map(Arc::<Candidates>::from).map(|candidates| {
            let can_refill = query.is_some_and(|query| query.is_limited()) && candidates.has_results();
            let query = query.filter(|_| candidates.is_deferred() || can_refill);
            Self {
                origin: query.map(|query| Origin::new(query.clone(), frame, env, workspace)),
                refill: can_refill.then(|| Refill::new(candidates.clone(), 0)),
                candidates,
                workspace: Arc::downgrade(workspace),
                epoch: workspace.begin_epoch(),
                prepared: frame.prepared.clone(),
            }
        });
        Ok((rows, locked.map(Arc::new)))
    }

    /// Whether the query has left its locks to the fetches.
    fn is_deferred(&self) -> bool {
        self.candidates.is_deferred()
    }

    /// Whether a claim may take locks, if only for rows that move up.
    pub(super) fn may_lock(&self) -> bool {
        self.origin.is_some()
    }

    /// Whether a claim may find that it needs a newer snapshot.
    pub(super) fn may_restart(&self) -> bool {
        self.is_deferred() && !self.candidates.always_skips()
    }

    /// Whether the query has left its locks to the claims of this transaction.
    pub(super) fn is_deferred_in(&self, workspace: &Arc<Workspace>) -> bool {
        self.is_deferred() && self.belongs_to(workspace)
    }

    /// Whether this claim would take locks.
    pub(super) async fn needs_locks(
        &self,
        frame: &Frame,
        host: &RoutineRuntime,
        (first, wanted): (usize, usize),
    ) -> SqlResult<bool> {
        let is_refilled = |_: &&Refill| !self.is_deferred() && self.belongs_to(&host.workspace);
        let Some(refill) = self.refill.as_ref().filter(is_refilled) else {
            return Ok(self.is_deferred_in(&host.workspace));
        };
        let wanted = wanted.min(self.candidates.keys().len().saturating_sub(first));
        let (next, mut claim) = (refill.after(first).1, Claim::new(self, frame, host));
        let (skipped, end) = claim.among(&self.candidates, (next, wanted)).await?;
        Ok(end - next - skipped.len() < wanted)
    }

    /// It does not after a replay, or once a procedure has ended its transaction.
    fn belongs_to(&self, workspace: &Arc<Workspace>) -> bool {
        std::ptr::eq(self.workspace.as_ptr(), Arc::as_ptr(workspace))
    }

    /// For a query that has just been opened. The locks of its first rows, if they follow at once,
    /// come with those of their tables, but not with those of the other rows' partitions.
    pub(super) async fn lock_tables(&self, frame: &Frame, locks_rows: bool) -> SqlResult<()> {
        match self.is_deferred() && (!locks_rows || self.candidates.has_partitions()) {
            true => self.candidates.lock_tables(&frame.run, &frame.env).await,
            false => Ok(()),
        }
    }

    /// For a routine's cursor that has passed so many rows, or has just been opened. Its fetches
    /// are not worth a round trip each, so it locks as many rows ahead as it has passed.
    pub(super) async fn lock_ahead(&self, frame: &Frame, passed: usize) -> SqlResult<()> {
        let always_waits = self.candidates.always_waits();
        if passed == 0 {
            self.lock_tables(frame, always_waits).await?;
        }
        if always_waits && self.is_deferred() && (passed == 0 || passed.is_power_of_two()) {
            let left = self.candidates.keys().len().saturating_sub(passed);
            let ahead = passed.max(1).min(left);
            let (candidates, next) = match &self.refill {
                Some(refill) => refill.after(passed),
                None => (self.candidates.clone(), passed),
            };
            candidates.lock(&frame.run, next, ahead, &frame.env).await?;
        }
        Ok(())
    }

    /// Claims rows from the number `next` on, until `wanted` remain. The result is void if the
    /// frame's statement is outdated afterwards.
    pub(super) async fn claim(
        &self,
        frame: &Frame,
        host: &RoutineRuntime,
        part: (usize, usize),
    ) -> SqlResult<Changes> {
        let mut claim = Claim::new(self, frame, host);
        let rows = match self.refill.as_ref().zip(self.origin.as_ref()) {
            Some((refill, origin)) => Box::pin(refill.claim(&mut claim, origin, part)).await?,
            None => claim.among(&self.candidates, part).await?.0,
        };
        Ok(Changes {
            rows,
            _held: Some(claim.held),
        })
    }
}

/// Computes the rows of a query with all that later claims need. If they or their partners are not
/// to be had that way, its ordinary plan locks them all.
async fn open_noting(
    frame: &Frame,
    planned: &StatementPlan,
    query: &Deferrable,
    is_deferred: bool,
    env: &Arc<Env>,
) -> SqlResult<(Rows<'static>, Option<Box<Candidates>>)> {
    let noting = query.noting(is_deferred);
    let opening = async {
        let plan = match query.with_partners() {
            Some(query) => planned.with_partners(frame, query)?,
            None => planned.plan.clone(),
        };
        frame.run.open_candidates(&plan, noting, env.clone()).await
    };
    match opening.await {
        opened if !is_deferred => return opened,
        Ok((rows, Some(candidates)))
            if !candidates.is_cut() && !candidates.has_private_partition(&frame.run, env)? =>
        {
            return Ok((rows, Some(candidates)));
        }
        Ok(_) => {}
        // A partner is computed for every row, also if a CASE spares the query that.
        Err(error) if noting.partners > 0 && may_be_avoidable(&error) => {
            tracing::debug!(
                code = error.code,
                "a query locks all its rows, because it fails with partners"
            );
        }
        Err(error) => return Err(error),
    }
    let noting = Noting {
        keeps_results: noting.keeps_results,
        ..Noting::default()
    };
    frame
        .run
        .nested()
        .open_candidates(&planned.plan, noting, env.clone())
        .await
}

/// Whether a plan that computes less may not have this error. The others are about the session, the
/// transaction or the server.
fn may_be_avoidable(error: &SqlError) -> bool {
    let others = ["08", "25", "40", "57", "58", "XX"];
    !has_ended_wait(error) && !others.iter().any(|class| error.code.starts_with(class))
}

/// One attempt of a fetch.
struct Claim<'a> {
    locked: &'a LockedRows,
    frame: &'a Frame,
    host: &'a RoutineRuntime,
    /// Counts the new results.
    held: Held,
}

impl<'a> Claim<'a> {
    fn new(locked: &'a LockedRows, frame: &'a Frame, host: &'a RoutineRuntime) -> Self {
        Self {
            locked,
            frame,
            host,
            held: frame.run.memory.hold(),
        }
    }

    /// Whether the query's transaction has ended. Its remaining candidates then stay as they are.
    fn is_late(&self) -> bool {
        !self.locked.belongs_to(&self.host.workspace)
    }

    /// Claims candidates from the number `next` on, until `wanted` remain. Also returns the number
    /// of the one after them.
    async fn among(
        &mut self,
        candidates: &Candidates,
        (mut next, mut wanted): (usize, usize),
    ) -> SqlResult<(Changed, usize)> {
        let (frame, count, mut rows) = (self.frame, candidates.keys().len(), Changed::new());
        if self.is_late() {
            return Ok((rows, next.saturating_add(wanted).min(count)));
        }
        while wanted > 0 && next < count {
            let taken = candidates.lock(&frame.run, next, wanted, &frame.env).await?;
            let end = (taken.last().filter(|_| taken.len() == wanted)).map_or(count, |last| last + 1);
            let busy = (next..end).filter(|number| taken.binary_search(number).is_err());
            rows.extend(busy.map(|number| (number, None)));
            let (own, others) = taken.split_at(taken.partition_point(|at| *at < candidates.first_unlocked()));
            for numbers in own.chunks(BATCH).chain(others.chunks(BATCH)) {
                let changed = self.check(candidates, numbers).await?;
                wanted -= numbers.len() - changed.values().filter(|row| row.is_none()).count();
                rows.extend(changed);
            }
            next = end;
        }
        Ok((rows, next))
    }

    /// Finds what has become of candidates that are locked: all by the query, or all by claims.
    async fn check(&mut self, candidates: &Candidates, numbers: &[usize]) -> SqlResult<Changed> {
        let (locked, frame, host) = (self.locked, self.frame, self.host);
        let workspace = &host.workspace;
        let stored = |number: usize| candidates.stored_keys(number).map(move |key| (number, key));
        let (owners, old): (Vec<usize>, Vec<Bytes>) = numbers.iter().copied().flat_map(stored).unzip();
        let was_unlocked = numbers
            .first()
            .is_some_and(|at| *at >= candidates.first_unlocked());
        let origin = locked.origin.as_ref().filter(|_| was_unlocked);
        let may_differ = match origin {
            Some(origin) => origin.may_differ(workspace, &old).await?,
            None => false,
        };
        let (mut keys, mut changes) = (old.clone(), Changed::new());
        let lost = |cause: &str| match candidates.skips() {
            true => Ok(None),
            false => Err(Refusal::Outdated.error().detail(cause)),
        };
        for number in numbers {
            if candidates.has_lost_partition(*number, &frame.env.catalog) {
                let cause = "A partition has been emptied or rewritten since the query began.";
                changes.insert(*number, lost(cause)?);
            }
        }
        if let Some(origin) = origin
            && may_differ
            && origin.may_have_moved(workspace, &old).await?
        {
            for (number, key) in owners.iter().zip(&mut keys) {
                let skipped = match Box::pin(origin.follow(workspace, key)).await? {
                    Trail::Found => continue,
                    Trail::Replaced => None,
                    Trail::LeftPartition => {
                        lost("Another transaction has moved a row to another partition.")?
                    }
                };
                changes.insert(*number, skipped);
            }
        }
        let written = owners
            .iter()
            .zip(workspace.written_from(&keys, locked.epoch).await?);
        changes.extend(written.filter_map(|(number, is_written)| is_written.then_some((*number, None))));
        let Some(origin) = origin.filter(|origin| may_differ || origin.query.has_effects) else {
            return Ok(changes);
        };
        let reader = origin.reader(workspace).await?;
        let before = reader.committed().get(old.clone(), false).await?;
        let now = workspace.committed().get(keys.clone(), false).await?;
        let tables = old.len() / numbers.len();
        for (position, number) in numbers.iter().copied().enumerate() {
            let own = position * tables..(position + 1) * tables;
            let has_result = !origin.query.has_effects && before[own.clone()] == now[own.clone()];
            if has_result || changes.contains_key(&number) {
                continue;
            }
            let is_deleted = own.clone().any(|at| now[at].is_none() && before[at].is_some());
            let moved = |at: usize| (keys[at] != old[at]).then_some((keys[at].clone(), now[at].clone()?));
            let moved: Vec<_> = own.map(moved).collect();
            let key = match is_deleted {
                true => None,
                false => Box::pin(candidates.lock_moved(&frame.run, number, moved, &frame.env)).await?,
            };
            let row = match key {
                Some(key) => Box::pin(origin.recheck(frame, host, &key, candidates.partners(number))).await?,
                None => None,
            };
            self.held.add_rows(row.as_slice())?;
            changes.insert(number, row);
        }
        Ok(changes)
    }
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
        let held = open.scope.held.clone();
        let (first_lock, mut earlier, mut attempt) = (held.mark(), Effects::default(), 0);
        loop {
            let host = self.open.as_ref().ok_or_else(no_transaction)?.host.clone();
            let frame = self.frame_after(&locked.prepared, [], earlier, attempt)?;
            let start = self.statement_start().await?;
            let changes = locked.claim(&frame, &host, part).await;
            if changes.as_ref().is_err_and(has_ended_wait) {
                return self.forget_start(start).and(changes);
            }
            if !self.restarts(start).await? {
                held.release_spare().await;
                return changes;
            }
            held.restart_statement(first_lock);
            (earlier, attempt) = (frame.run.take_effects(), attempt + 1);
        }
    }
}
