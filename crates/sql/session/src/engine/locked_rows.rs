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
//! | updated, if the query has no recheck | skips it under `SKIP LOCKED`, or fails with 40001 |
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
use meridian_sql_executor::{
    BATCH, Candidates, Demand, Effects, LockingQuery, Noting, Rows, has_locking_limit,
};
use meridian_sql_ir::expr::Row;
use meridian_sql_ir::plan::Plan;
use meridian_sql_ir::store::Transaction;
use meridian_sql_transaction::Workspace;
use meridian_sql_types::error::Refusal;
use meridian_sql_types::memory::Held;
use meridian_sql_types::session::Prepared;
use meridian_sql_types::{SqlError, SqlResult};

pub(super) use self::deferrable::{Deferrable, below_results};
pub(super) use self::loops::FurtherRows;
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
    /// `None`: the query has locked all its rows, and no others can follow.
    origin: Option<Origin>,
    /// Present if it has rows beyond its LIMIT.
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
    /// Whether rows beyond the LIMIT may follow the claimed ones.
    pub(super) may_go_on: bool,
    _held: Option<Held>,
}

impl Changes {
    /// The number after the last of them. The reader must add empty rows up to there, since those
    /// beyond the LIMIT are only here.
    pub(super) fn end(&self) -> usize {
        self.rows.last_key_value().map_or(0, |(number, _)| number + 1)
    }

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
        let origin = Origin::new(planned, frame, env, workspace);
        // If the reader takes all rows, the clause itself finds the free ones more cheaply.
        let in_parts = !origin.is_within(frame, planned, first).await?;
        let may_defer = in_parts && first.is_some() && origin.can_defer();
        let noting = Noting {
            is_deferred: may_defer && frame.run.can_defer(&planned.plan, &origin.env),
            partners: 0,
            continues: in_parts && has_locking_limit(&planned.plan),
        };
        let (rows, candidates, query) = Box::pin(open_noting(frame, planned, noting, &origin)).await?;
        let locked =
            candidates.map(|candidates| Self::new(frame, candidates, origin, query, workspace.begin_epoch()));
        Ok((rows, locked.map(Arc::new)))
    }

    /// The writes from this epoch on make it skip rows.
    fn new(frame: &Frame, candidates: Candidates, origin: Origin, query: LockingQuery, epoch: u64) -> Self {
        let candidates = Arc::new(candidates);
        let refill = query.goes_on().then(|| Refill::new(candidates.clone(), query));
        Self {
            workspace: origin.workspace.clone(),
            origin: (candidates.is_deferred() || refill.is_some()).then_some(origin),
            candidates,
            refill,
            epoch,
            prepared: frame.prepared.clone(),
        }
    }

    /// Whether nothing can tell if the query computes rows that its reader does not need.
    fn can_compute_ahead(&self) -> bool {
        !self.candidates.limit().1 && self.origin.as_ref().is_some_and(Origin::is_pure)
    }

    /// Whether the query has left its locks to the fetches.
    fn is_deferred(&self) -> bool {
        self.candidates.is_deferred()
    }

    /// Whether a claim may take locks, if only for rows beyond the LIMIT.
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

    /// Whether the query has locked its rows itself, in this transaction.
    pub(super) fn has_locked_in(&self, workspace: &Arc<Workspace>) -> bool {
        !self.is_deferred() && self.belongs_to(workspace)
    }

    /// Whether this claim may take locks.
    pub(super) async fn needs_locks(
        &self,
        frame: &Frame,
        host: &RoutineRuntime,
        (first, wanted): (usize, usize),
    ) -> SqlResult<bool> {
        let Some(refill) = self
            .refill
            .as_ref()
            .filter(|_| self.has_locked_in(&host.workspace))
        else {
            return Ok(self.is_deferred_in(&host.workspace));
        };
        let (skipped, end) = Claim::new(self, frame, host)
            .among(&self.candidates, (first, wanted))
            .await?;
        Ok(end - first - skipped.len() < wanted && refill.skipped_before(first) + skipped.len() > 0)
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
            let left = self.candidates.count().saturating_sub(passed);
            let ahead = passed.max(1).min(left);
            self.candidates
                .lock(&frame.run, passed, ahead, &frame.env)
                .await?;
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
        let (rows, may_go_on) = match &self.refill {
            Some(refill) => Box::pin(refill.claim(&mut claim, part)).await?,
            None => (claim.among(&self.candidates, part).await?.0, false),
        };
        Ok(Changes {
            rows,
            may_go_on,
            _held: Some(claim.held),
        })
    }
}

/// The plan of a statement with the partners that the rechecks of a query need, and their number.
fn plan_with(
    frame: &Frame,
    planned: &StatementPlan,
    query: Option<&Deferrable>,
) -> SqlResult<(Arc<Plan>, usize)> {
    match query.and_then(|query| Some((query.with_partners()?, query.partners()))) {
        Some((query, partners)) => Ok((planned.with_partners(frame, query)?, partners)),
        None => Ok((planned.plan.clone(), 0)),
    }
}

/// Computes the rows of a query with all that later claims need. If they or their partners are not
/// to be had that way, its ordinary plan locks them all.
async fn open_noting(
    frame: &Frame,
    planned: &StatementPlan,
    noting: Noting,
    origin: &Origin,
) -> SqlResult<(Rows<'static>, Option<Candidates>, LockingQuery)> {
    let env = &origin.env;
    let open = |query: Option<Arc<Deferrable>>, is_deferred: bool| async move {
        let (plan, partners) = plan_with(frame, planned, query.as_deref())?;
        let run = Arc::new(match noting.continues {
            true => frame.run.reading(origin.view.clone()),
            false => frame.run.nested(),
        });
        run.note_demand(&plan, Demand::All);
        let noting = Noting {
            is_deferred,
            partners,
            ..noting
        };
        let query = LockingQuery::new(run, plan, noting, env.clone());
        let rows = frame.run.buffered(query.part(), env).await?;
        SqlResult::Ok((rows, query.take_candidates(), query))
    };
    // A query that must not run twice does without partners that could fail.
    let is_pure = origin.is_pure();
    let query = origin.query.clone().filter(|query| {
        noting.is_deferred
            || noting.continues
                && (query.has_certain_partners || is_pure || query.may_run_twice(&env.catalog))
    });
    let may_fail = query
        .as_ref()
        .is_some_and(|query| query.partners() > 0 && (is_pure || !query.has_certain_partners));
    match open(query, noting.is_deferred).await {
        Ok((_, Some(found), _))
            if found.is_cut() || found.is_deferred() && found.has_private_partition(&frame.run, env)? => {}
        // A partner is computed for every row, also if a CASE spares the query that.
        Err(error) if may_fail && may_be_avoidable(&error) => {
            tracing::debug!(
                code = error.code,
                "a query locks all its rows, because it fails with partners"
            );
        }
        opened => return opened,
    }
    open(None, false).await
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
    /// An earlier attempt has computed its rows, and what that did was undone.
    rechecks_all: bool,
    /// Counts the new results.
    held: Held,
}

impl<'a> Claim<'a> {
    fn new(locked: &'a LockedRows, frame: &'a Frame, host: &'a RoutineRuntime) -> Self {
        Self {
            locked,
            frame,
            host,
            rechecks_all: false,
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
        let (frame, count, mut rows) = (self.frame, candidates.count(), Changed::new());
        if self.is_late() {
            return Ok((rows, next.saturating_add(wanted).min(count).max(next)));
        }
        while wanted > 0 && next < count {
            let taken = candidates.lock(&frame.run, next, wanted, &frame.env).await?;
            let end = (taken.last().filter(|_| taken.len() == wanted)).map_or(count, |last| last + 1);
            let busy = (next..end).filter(|number| taken.binary_search(number).is_err());
            rows.extend(busy.map(|number| (number, None)));
            for numbers in taken.chunks(BATCH) {
                let changed = self.check(candidates, numbers).await?;
                wanted -= numbers.len() - changed.values().filter(|row| row.is_none()).count();
                rows.extend(changed);
            }
            next = end;
        }
        Ok((rows, next))
    }

    /// Finds what has become of candidates that are locked.
    async fn check(&mut self, candidates: &Candidates, numbers: &[usize]) -> SqlResult<Changed> {
        let (locked, frame, host) = (self.locked, self.frame, self.host);
        let workspace = &host.workspace;
        let stored = |number: usize| candidates.stored_keys(number).map(move |key| (number, key));
        let (owners, old): (Vec<usize>, Vec<Bytes>) = numbers.iter().copied().flat_map(stored).unzip();
        let origin = locked.origin.as_ref().filter(|_| candidates.is_deferred());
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
        let Some(origin) = origin.filter(|_| may_differ || self.rechecks_all) else {
            return Ok(changes);
        };
        let reader = origin.view.reader().await?;
        let before = reader.committed().get(old.clone(), false).await?;
        let now = workspace.committed().get(keys.clone(), false).await?;
        let tables = old.len() / numbers.len();
        let query = origin.query.as_deref();
        let query = query.filter(|query| query.partners() == candidates.partner_count());
        let recheck = query.and_then(|query| query.recheck.as_ref());
        for (position, number) in numbers.iter().copied().enumerate() {
            let own = position * tables..(position + 1) * tables;
            // No snapshot has the rows of a bulk load, and nobody else can change them.
            let differs = |at: usize| before[at] != now[at] && !workspace.is_loaded(&old[at]);
            let has_result = !self.rechecks_all && !own.clone().any(differs);
            if has_result || changes.contains_key(&number) {
                continue;
            }
            let is_deleted = own.clone().any(|at| now[at].is_none() && differs(at));
            let moved = |at: usize| (keys[at] != old[at]).then_some((keys[at].clone(), now[at].clone()?));
            let moved: Vec<_> = own.map(moved).collect();
            let key = match is_deleted {
                true => None,
                false => Box::pin(candidates.lock_moved(&frame.run, number, moved, &frame.env)).await?,
            };
            let row = match (key, recheck) {
                (Some(key), Some(recheck)) => {
                    Box::pin(origin.recheck(frame, host, recheck, &key, candidates.partners(number))).await?
                }
                (Some(_), None) => {
                    lost("A row has changed since the query began, which cannot evaluate it again.")?
                }
                (None, _) => None,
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
            let restarts = self.restarts(start).await?;
            frame.run.release_unreported().await?;
            if !restarts {
                held.release_spare().await;
                return changes;
            }
            if locked
                .refill
                .as_ref()
                .is_none_or(|refill| refill.repeats_all(part.0))
            {
                self.context.take_requests();
                self.context.objects.take_notices();
            }
            held.restart_statement(first_lock);
            (earlier, attempt) = (frame.run.take_effects(), attempt + 1);
        }
    }
}
