//! The locks that READ COMMITTED takes for what a statement writes.
//!
//! The statement runs first, and asks for all of them at its end, in one round trip. If one of
//! their keys has changed since its snapshot, it runs again while it holds them.
//!
//! Beyond a limit they are packed (R23d), except those of a statement that only adds rows. Keys
//! that cannot be packed are not locked, and of two transactions that write one, the later commit
//! has a conflict. To spare a large change that, it escalates to a table lock:
//!
//! | the transaction | the lock on the table |
//! |---|---|
//! | holds no lock yet | is waited for |
//! | holds locks, so waiting could deadlock over different rows | is taken only if it is free |
//! | only adds rows | is not asked for, so that loads run concurrently |
//!
//! A lost race for an added key is a plain 23505, which the commit can report. That does not hold
//! for a *handled* key, which is written under ON CONFLICT or an exception handler. Such keys are
//! noted, and a lost race for one stays a conflict.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::plan::Plan;
use meridian_sql_types::SqlResult;
use meridian_types::limits::{MAX_BATCH_KEYS, MAX_TXN_KEYS};
use meridian_types::{KeyRange, Lock, LockList, LockMode};

use super::speculative::SpeculativeRow;
use super::turns::{HeldBack, Turn};
use super::unlocked::Unlocked;
use super::{
    Demand, MAX_MARKED_ROWS, NeededLocks, Obstacle, Tenure, Waiting, lock_on, span, table_lock, wait_event,
};
use crate::ExecutionContext;
use crate::run::StatementScope;

/// A statement notes so many changed rows without packing them.
const MAX_CHANGED_ROWS: usize = MAX_TXN_KEYS;
/// A transaction with so many locks takes no more for new keys and referenced rows, and with twice
/// as many none for changed rows.
pub(super) const MAX_LOCKS: usize = 3 * MAX_TXN_KEYS;
/// A transaction with so many locks leaves the rest of its room to rows and keys.
const MAX_OPTIONAL_LOCKS: usize = 1_024;
/// A transaction with so many other locks takes no more removal keys.
const MAX_REMOVALS: usize = MAX_TXN_KEYS;
/// Further ranges are watched together with their whole tables.
pub(super) const MAX_WATCHED: usize = 256;
/// A busy range could restart a statement for ever. The commit checks it in any case.
const WATCHED_ATTEMPTS: usize = 4;

/// The locks that a statement has yet to ask for.
#[derive(Default)]
pub(crate) struct WriteLocks {
    /// In the order in which PostgreSQL would take them.
    locks: Vec<Lock>,
    /// So many of them have gone with earlier requests of the statement.
    asked: usize,
    /// Those of them whose writes have yet to come.
    ahead: BTreeSet<Lock>,
    /// Those of foreign keys, which join them when their turns come.
    held_back: HeldBack,
    /// The locks that follow them, for which they have no room.
    further: LockList,
    /// Those on tables. COPY and cascades want them again and again.
    of_tables: Vec<Lock>,
    /// A locking clause that is about to start, and how its rows are read.
    pub(super) demand: Option<(usize, Demand)>,
    watched: Vec<KeyRange>,
    /// The tables of which it watches all markers.
    watched_tables: Vec<u32>,
    /// The tables whose rows it changes.
    tables: Vec<Changed>,
    /// How many [`Handling`] values it has.
    handlers: usize,
    /// The rows that ON CONFLICT has inserted, if they have several unique keys.
    pub(super) speculative: Vec<SpeculativeRow>,
    /// What an autocommit statement would lock besides its first changed rows.
    unlocked: Unlocked,
    /// So many of them have gone with earlier requests.
    asked_unlocked: usize,
    /// The causes of the last violation.
    pub(super) obstacles: Vec<Obstacle>,
    /// The duplicates of the rows that ON CONFLICT DO NOTHING has skipped.
    pub(super) skipped: Vec<Obstacle>,
    /// The locks of writes that a handler has undone. It waits for their holders, and keeps none.
    pub(super) undone: Vec<Lock>,
}

impl WriteLocks {
    /// How many are not packed.
    fn count(&self) -> usize {
        self.locks.len() + self.held_back.len()
    }

    /// Takes all that are not packed.
    fn take_locks(&mut self) -> Vec<Lock> {
        self.locks.extend(self.held_back.take_from(0));
        std::mem::take(&mut self.locks)
    }
}

/// While this exists, the keys that a statement writes are handled: a duplicate need not fail it.
pub struct Handling {
    statement: Arc<StatementScope>,
    /// The number of the run that it belongs to.
    run: u64,
    /// How far the fields of [`WriteLocks`] with these names had come at its beginning.
    locks: usize,
    asked: usize,
    unlocked: usize,
    asked_unlocked: usize,
    of_tables: usize,
    tables: usize,
    has_further: bool,
    /// The same for the rows that an autocommit statement knows.
    changed_rows: usize,
}

impl Handling {
    /// The writes since its beginning are undone, so the statement needs none of their locks.
    /// Returns the locks of earlier writes that it has asked for meanwhile, and still needs.
    /// `has_ended_wait`: that request may have failed.
    pub fn undo(&self, has_ended_wait: bool) -> BTreeSet<Lock> {
        let noted = &mut *self.statement.write_locks.lock();
        let kept = self.locks.min(noted.locks.len());
        let held_back = noted.held_back.take_from(self.run + 1);
        let unasked = noted.locks.drain(kept..).skip(noted.asked.saturating_sub(kept));
        let room = MAX_LOCKS.saturating_sub(noted.undone.len());
        let changed = &mut *self.statement.changed_rows.lock();
        let unchanged = changed.drain(self.changed_rows.min(changed.len())..);
        noted
            .undone
            .extend(unasked.chain(held_back).chain(unchanged).take(room));
        noted.ahead.clear();
        let earlier = self.asked.min(noted.asked).min(kept)..noted.asked.min(kept);
        noted.asked = if has_ended_wait {
            earlier.start
        } else {
            earlier.end
        };
        noted.unlocked.truncate(self.unlocked);
        noted.asked_unlocked = noted.asked_unlocked.min(self.asked_unlocked);
        noted.of_tables.truncate(self.of_tables);
        noted.tables.truncate(self.tables);
        if !self.has_further {
            noted.further = LockList::default();
        }
        noted.locks.get(earlier).into_iter().flatten().cloned().collect()
    }
}

impl Drop for Handling {
    fn drop(&mut self) {
        let handlers = &mut self.statement.write_locks.lock().handlers;
        *handlers = handlers.saturating_sub(1);
    }
}

/// What a statement had noted before one inside it began, which locks its own writes.
struct Aside {
    statement: Arc<StatementScope>,
    noted: WriteLocks,
    changed_rows: Vec<Lock>,
}

impl Drop for Aside {
    fn drop(&mut self) {
        *self.statement.write_locks.lock() = std::mem::take(&mut self.noted);
        *self.statement.changed_rows.lock() = std::mem::take(&mut self.changed_rows);
    }
}

struct Changed {
    storage: u32,
    rows: usize,
    /// Not all of them have locks.
    has_overflowed: bool,
}

/// Leaves the locks on tables that other sessions can write.
fn retain_shared(locks: &mut Vec<Lock>, is_shared: impl Fn(u32) -> bool) {
    let mut last = None;
    locks.retain(|lock| {
        let storage = keys::storage(&lock.key.0).unwrap_or_default();
        let known = last.filter(|(known, _)| *known == storage);
        last.insert(known.unwrap_or_else(|| (storage, is_shared(storage))))
            .1
    });
}

impl ExecutionContext {
    /// Whether the transaction may have a lock in addition to so many that the statement wants.
    fn has_room(&self, wanted: usize, limit: usize, new: &Lock) -> bool {
        let held = &self.transaction.held;
        // Removal keys have their own room, so that they cause no escalation.
        let limit = limit + held.removals.load(Relaxed).min(MAX_REMOVALS);
        // The locks of an earlier attempt must be asked for, or they end.
        wanted + held.count_limited() < limit || wanted < limit && self.attempt > 0 && held.has(new)
    }

    /// Notes a lock, and packs it if the others have no room for it. Returns whether it is noted.
    fn note_lock(&self, locks: &mut Vec<Lock>, further: &mut LockList, new: Lock, has_room: bool) -> bool {
        if has_room && further.is_empty() {
            locks.push(new);
            return true;
        }
        self.leave_order();
        if !self.may_pack() {
            return false;
        }
        let held = &self.transaction.held;
        if held.has_packed(&new) {
            return true;
        }
        let fits = held.reserve_packed(self.memory.budget(), further.size_bytes(), 0);
        if fits {
            further.push(&new);
        }
        fits
    }

    /// Comes before ON CONFLICT, or a block with exception handlers.
    pub fn handle_duplicates(&self) -> Option<Handling> {
        if !self.locking.locks_writes {
            self.transaction.premises.lock().may_handle_any = true;
            if !self.locking.is_read_committed {
                return None;
            }
        }
        let changed_rows = self.statement.changed_rows.lock().len();
        let noted = &mut *self.statement.write_locks.lock();
        noted.handlers += 1;
        Some(Handling {
            statement: self.statement.clone(),
            run: self.number,
            locks: noted.locks.len(),
            asked: noted.asked,
            unlocked: noted.unlocked.entries().len(),
            asked_unlocked: noted.asked_unlocked,
            of_tables: noted.of_tables.len(),
            tables: noted.tables.len(),
            has_further: !noted.further.is_empty(),
            changed_rows,
        })
    }

    /// Hides the writes so far from [`Self::lock_writes`], until the result is dropped.
    #[must_use]
    pub fn set_writes_aside(&self) -> impl Send + use<> {
        let changed_rows = self.take_changed_rows();
        let noted = &mut *self.statement.write_locks.lock();
        let inner = WriteLocks {
            handlers: noted.handlers,
            ..WriteLocks::default()
        };
        Aside {
            statement: self.statement.clone(),
            noted: std::mem::replace(noted, inner),
            changed_rows,
        }
    }

    /// The statement may run a routine or take an advisory lock, either of which can need
    /// [`Self::lock_earlier_writes`].
    pub fn expect_later_locks(&self) {
        self.statement.may_lock_later.store(true, Relaxed);
    }

    /// Notes a key that such a statement writes or refers to in autocommit.
    pub(crate) fn note_unlocked(&self, key: &Bytes, mode: LockMode) {
        let is_optimistic = self.locking.is_read_committed && !self.locking.locks_writes;
        if !is_optimistic || !self.statement.may_lock_later.load(Relaxed) {
            return;
        }
        let rows = self.statement.changed_rows.lock().len();
        let noted = &mut *self.statement.write_locks.lock();
        if noted.handlers > 0 {
            // ON CONFLICT would hold no key of its row while it waits for an arbiter.
            self.leave_order();
        }
        noted.unlocked.note(rows, key, mode, self.memory.budget());
    }

    /// Takes the locks for the writes so far, which would otherwise follow those of a later write.
    pub async fn lock_earlier_writes(&self, env: &Env, is_shared: impl Fn(u32) -> bool) -> SqlResult<()> {
        let (mut locks, mut watched) = (Vec::new(), Vec::new());
        if !self.locking.locks_writes {
            let rows = self.statement.changed_rows.lock().clone();
            let noted = &mut *self.statement.write_locks.lock();
            let asked = std::mem::replace(&mut noted.asked_unlocked, noted.unlocked.entries().len());
            let mut all = noted.unlocked.entries().get(asked..).unwrap_or_default().to_vec();
            all.extend(rows.into_iter().enumerate());
            all.sort_by_key(|(position, _)| *position);
            locks.extend(all.into_iter().map(|(_, lock)| lock));
            retain_shared(&mut locks, is_shared);
            self.transaction.held.retain_uncovered(&mut locks, Tenure::Firm);
        }
        let rows = self.prepend_write_locks(&mut locks, &mut watched, env);
        self.take_earlier(&rows, locks, watched, env).await
    }

    /// Waits for the locks of earlier writes, which include those of these rows.
    pub(super) async fn take_earlier(
        &self,
        rows: &[SpeculativeRow],
        locks: Vec<Lock>,
        watched: Vec<KeyRange>,
        env: &Env,
    ) -> SqlResult<()> {
        if locks.is_empty() {
            return Ok(());
        }
        let waiting = Waiting::of(&env.context);
        let _shown = env.context.backend.show_wait(wait_event(&locks));
        if rows.is_empty() {
            return self.take(locks, watched, waiting, true).await.map(drop);
        }
        Box::pin(self.take_speculative(rows, locks, watched, waiting)).await
    }

    /// Notes a lock for the end of the statement.
    pub(crate) fn want_lock(&self, key: &Bytes, mode: LockMode) {
        if !self.locking.locks_writes {
            return;
        }
        let noted = &mut *self.statement.write_locks.lock();
        let new = lock_on(key.clone(), mode);
        if keys::index_of(key).is_none() {
            if !noted.of_tables.contains(&new) {
                noted.of_tables.push(new.clone());
                noted.locks.push(new);
            }
            return;
        }
        if noted.handlers > 0 && mode == LockMode::ForUpdate {
            self.transaction.premises.lock().note_handled(key);
        }
        if noted.ahead.remove(&new) {
            return;
        }
        let has_room = self.has_room(noted.count(), MAX_LOCKS, &new);
        if has_room || noted.handlers > 0 || !noted.tables.is_empty() {
            self.note_lock(&mut noted.locks, &mut noted.further, new, has_room);
        }
    }

    /// Notes a lock ahead of its write, so that it precedes those that are noted meanwhile. Returns
    /// whether it has room for that.
    pub(crate) fn want_ahead(&self, key: &Bytes, mode: LockMode) -> bool {
        if !self.locking.locks_writes {
            return false;
        }
        let noted = &mut *self.statement.write_locks.lock();
        let new = lock_on(key.clone(), mode);
        let has_room = noted.further.is_empty() && self.has_room(noted.count(), MAX_CHANGED_ROWS, &new);
        if !has_room {
            self.leave_order();
        } else if noted.ahead.insert(new.clone()) {
            noted.locks.push(new);
        }
        has_room
    }

    /// Notes a row where PostgreSQL locks it, ahead of its change. `is_guarded`: with its guard.
    pub(crate) fn reach_row(&self, key: &Bytes, mode: LockMode, is_guarded: bool) {
        if !self.locking.is_read_committed {
            return;
        }
        self.note_changed_row(key, mode);
        if self.want_ahead(key, mode) {
            self.follow_sharers(key, mode);
        }
        if is_guarded {
            let guard = keys::guard(key);
            self.note_changed_row(&guard, LockMode::Exclusive);
            self.want_ahead(&guard, LockMode::Exclusive);
        }
    }

    /// The position of the next lock that is noted.
    pub(crate) fn next_wanted(&self) -> usize {
        match self.locking.locks_writes {
            true => self.statement.write_locks.lock().locks.len(),
            false => 0,
        }
    }

    /// Holds the locks from this position on back until their turns.
    pub(crate) fn hold_back(&self, first: usize, mut turn_of: impl FnMut(&Lock) -> Turn) {
        if !self.locking.locks_writes {
            return;
        }
        let noted = &mut *self.statement.write_locks.lock();
        let first = first.max(noted.asked).min(noted.locks.len());
        for lock in noted.locks.drain(first..) {
            // A trigger may need the table sooner.
            noted.of_tables.retain(|known| *known != lock);
            noted.held_back.add(self.number, turn_of(&lock), lock);
        }
    }

    /// Notes the locks that it has held back until this turn.
    pub(crate) fn reach_turn(&self, turn: Turn) {
        if self.locking.locks_writes {
            let WriteLocks { locks, held_back, .. } = &mut *self.statement.write_locks.lock();
            locks.extend(std::iter::from_fn(|| held_back.take_due(self.number, turn)));
        }
    }

    /// Whether the transaction lacks one of the locks that are noted from this position on.
    pub(crate) fn lacks_wanted(&self, first: usize) -> bool {
        let noted = self.statement.write_locks.lock();
        let mut later = noted.locks.get(first..).unwrap_or_default().to_vec();
        self.transaction.held.retain_uncovered(&mut later, Tenure::Firm);
        !later.is_empty()
    }

    /// Forgets the locks from this position on that it has not asked for, and those held back.
    pub(crate) fn forget_wanted(&self, first: usize) {
        if self.locking.locks_writes {
            let noted = &mut *self.statement.write_locks.lock();
            noted.locks.truncate(first.max(noted.asked));
            drop(noted.held_back.take_from(self.number));
        }
    }

    /// Whether other sessions can write the table with this storage id.
    pub(super) fn is_shared_table(&self, storage: u32, env: &Env) -> bool {
        let catalog = self.committed.as_ref().unwrap_or(&env.catalog);
        let table = catalog.table_stored_at(storage);
        table.is_some_and(|table| !catalog.is_temporary_schema(table.schema))
    }

    /// Puts the locks for the writes so far before a request that a routine or a locking clause
    /// makes. At the end of the statement, they would be out of the application's order. Returns
    /// the speculative rows among these writes.
    pub(super) fn prepend_write_locks(
        &self,
        locks: &mut Vec<Lock>,
        watched: &mut Vec<KeyRange>,
        env: &Env,
    ) -> Vec<SpeculativeRow> {
        let noted = &mut *self.statement.write_locks.lock();
        self.transaction.held.note_request();
        let asked = std::mem::replace(&mut noted.asked, noted.locks.len());
        let mut earlier = noted.locks.get(asked..).unwrap_or_default().to_vec();
        retain_shared(&mut earlier, |storage| self.is_shared_table(storage, env));
        self.transaction.held.retain_uncovered(&mut earlier, Tenure::Firm);
        if !earlier.is_empty() {
            self.add_sequence_locks(&mut earlier, &env.catalog);
            earlier.append(locks);
            *locks = earlier;
            watched.extend_from_slice(&noted.watched);
        }
        std::mem::take(&mut noted.speculative)
    }

    /// Notes further locks for one row, unless the transaction has many already.
    pub(crate) fn want_optional_locks(&self, new: Vec<Lock>) {
        let noted = &mut *self.statement.write_locks.lock();
        if new
            .last()
            .is_some_and(|last| self.has_room(noted.count(), MAX_OPTIONAL_LOCKS, last))
        {
            noted.locks.extend(new);
        }
    }

    fn want_row_lock(&self, new: Lock) {
        let WriteLocks {
            locks,
            ahead,
            held_back,
            further,
            tables,
            ..
        } = &mut *self.statement.write_locks.lock();
        let storage = keys::storage(&new.key.0).unwrap_or_default();
        if tables.iter().all(|table| table.storage != storage) {
            tables.push(Changed {
                storage,
                rows: 0,
                has_overflowed: false,
            });
        }
        if let Some(table) = tables.iter_mut().find(|table| table.storage == storage) {
            table.rows += 1;
            if ahead.remove(&new) {
                return;
            }
            let wanted = locks.len() + held_back.len();
            let has_room = table.rows <= MAX_CHANGED_ROWS && self.has_room(wanted, 2 * MAX_LOCKS, &new);
            table.has_overflowed = table.has_overflowed || !self.note_lock(locks, further, new, has_room);
        }
    }

    /// Notes a row whose change a trigger has skipped, or that has caused an error. That may be due
    /// to a version which another transaction is replacing.
    pub(crate) fn refuse_row(&self, key: &Bytes) {
        self.note_changed_row(key, LockMode::ForNoKeyUpdate);
        self.want_lock(key, LockMode::ForNoKeyUpdate);
    }

    /// Notes that the statement changes a row.
    pub(crate) fn change_row(&self, key: &Bytes, mode: LockMode) {
        self.note_changed_row(key, mode);
        if self.locking.locks_writes {
            self.want_row_lock(lock_on(key.clone(), mode));
        } else if mode == LockMode::ForUpdate {
            if self.transaction.locks.has_row(key) {
                self.enforce_row(key.clone(), mode);
            }
            // With the weaker lock, the commit would pass the holders of FOR KEY SHARE (R24).
            let weaker = lock_on(key.clone(), LockMode::ForNoKeyUpdate);
            if self.locking.is_read_committed && self.transaction.held.has(&weaker) {
                self.want_row_lock(lock_on(key.clone(), mode));
            }
        }
        self.follow_sharers(key, mode);
        if mode == LockMode::ForUpdate && self.locking.since > 0 {
            self.transaction.locks.note_removed_row(key, self.since());
        }
    }

    /// Has the commit check the markers of a row, and the request for its lock watch them.
    fn follow_sharers(&self, key: &Bytes, mode: LockMode) {
        // Without the cluster version with locks, holders of shared locks write the row instead.
        if self.locking.since == 0 {
            return;
        }
        let enforced = &self.transaction.locks;
        if let Some(markers) = enforced.exclude_sharers(key, mode, self.since()) {
            self.watch(markers);
        } else if self.locking.locks_writes && enforced.has_coarse_markers() {
            let noted = &mut *self.statement.write_locks.lock();
            self.watch_sharers(key, mode, &mut noted.watched, &mut noted.watched_tables);
        }
    }

    /// Has a request watch the markers of a row, so that the statement's snapshot follows a sharer
    /// that it waits for. `tables`: those of which the request watches all markers.
    pub(super) fn watch_sharers(
        &self,
        row: &[u8],
        mode: LockMode,
        watched: &mut Vec<KeyRange>,
        tables: &mut Vec<u32>,
    ) {
        if mode < LockMode::ForNoKeyUpdate || self.attempt >= WATCHED_ATTEMPTS {
            return;
        }
        if watched.len() < MAX_MARKED_ROWS {
            watched.push(span(keys::share_markers(row, mode == LockMode::ForUpdate)));
        } else if let Some(storage) = keys::storage(row).filter(|storage| !tables.contains(storage)) {
            tables.push(storage);
            watched.push(span(keys::all_share_markers(storage)));
        }
    }

    /// Notes keys whose change makes the statement outdated.
    pub(crate) fn watch(&self, (start, end): (Bytes, Bytes)) {
        if !self.locking.locks_writes || self.attempt >= WATCHED_ATTEMPTS {
            return;
        }
        let watched = &mut self.statement.write_locks.lock().watched;
        if watched.len() < MAX_WATCHED {
            watched.push(span((start, end)));
        } else if let Some(table) = keys::storage(&start).map(|storage| span(keys::table_contents(storage)))
            && !watched.contains(&table)
        {
            watched.push(table);
        }
    }

    /// Locks a whole table if that is possible without waiting.
    pub(super) async fn try_table(&self, storage: u32, waiting: Waiting) -> SqlResult<bool> {
        let (table, watched) = (
            table_lock(storage, LockMode::Exclusive),
            span(keys::table_contents(storage)),
        );
        let held = &self.transaction.held;
        let outdated = held.take_outdated();
        let grant = self
            .try_for(vec![table], vec![watched], (1, false), waiting)
            .await?;
        if grant.taken.is_empty() {
            // Without the lock, the writes of other rows are no reason to run again.
            held.take_outdated();
        }
        outdated.inspect(|newest| held.note_outdated(*newest));
        Ok(!grant.taken.is_empty())
    }

    /// Forgets the noted locks on the keys that a failed statement will not write. Those on tables,
    /// updated rows and guard keys stay, because their holders may be removing the failure's cause.
    pub fn want_only_causes(&self) {
        let mut changed = self.take_changed_rows();
        let noted = &mut *self.statement.write_locks.lock();
        let mut locks = noted.take_locks();
        // A handler may have raised its error again.
        match self.locking.locks_writes {
            true => locks.append(&mut noted.undone),
            false => changed.append(&mut noted.undone),
        }
        // A row that a trigger has refused keeps the place at which it was reached.
        let rows = locks.iter().filter(|lock| lock.mode == LockMode::ForNoKeyUpdate);
        let rows: BTreeSet<Bytes> = rows.map(|lock| lock.key.0.clone()).collect();
        locks.retain(|lock| {
            lock.mode == LockMode::Exclusive
                || rows.contains(&lock.key.0)
                || keys::index_of(&lock.key.0).is_none()
        });
        locks.append(&mut changed);
        *noted = WriteLocks {
            locks,
            ..WriteLocks::default()
        };
    }

    /// Notes the lock for which duplicates of a row wait. Their mode and this one conflict only
    /// with each other.
    pub(crate) fn want_removal(&self, row: &[u8]) {
        if !self.locking.locks_writes {
            return;
        }
        let noted = &mut *self.statement.write_locks.lock();
        let new = lock_on(keys::removal(row), LockMode::RowExclusive);
        let has_room = self.has_room(noted.count(), MAX_REMOVALS, &new);
        if self.note_lock(&mut noted.locks, &mut noted.further, new, has_room) {
            self.transaction.held.removals.fetch_add(1, Relaxed);
        }
    }

    /// What [`Self::lock_writes`] would be the first to ask for. `None`: they are too many.
    pub fn needed_locks(&self, env: &Env, is_shared: impl Fn(u32) -> bool) -> Option<NeededLocks> {
        let noted = self.statement.write_locks.lock();
        if noted.tables.iter().any(|table| table.has_overflowed) || !noted.further.is_empty() {
            return None;
        }
        let mut locks = noted.locks.get(noted.asked..).unwrap_or_default().to_vec();
        self.transaction.held.retain_uncovered(&mut locks, Tenure::Firm);
        retain_shared(&mut locks, is_shared);
        self.add_sequence_locks(&mut locks, &env.catalog);
        let (watched, speculative) = (noted.watched.clone(), noted.speculative.clone());
        Some(NeededLocks {
            locks,
            watched,
            speculative,
        })
    }

    /// Waits for the locks that were noted. `is_shared`: whether other sessions can write the table
    /// with this storage id. `plan`: that of the statement, if the commit can make up for a lock
    /// that was refused.
    pub async fn lock_writes(
        &self,
        env: &Env,
        plan: Option<&Plan>,
        is_shared: impl Fn(u32) -> bool,
    ) -> SqlResult<()> {
        let mut locks = self.statement.write_locks.lock().take_locks();
        let WriteLocks {
            mut watched,
            further,
            tables,
            speculative,
            ..
        } = std::mem::take(&mut *self.statement.write_locks.lock());
        retain_shared(&mut locks, &is_shared);
        let waiting = Waiting::of(&env.context);
        let mut may_wait = self.transaction.held.count() == 0;
        if self.attempt > 0 && !self.may_pack() && tables.iter().any(|table| table.has_overflowed) {
            may_wait |= Box::pin(self.transaction.held.give_up_rows()).await;
        }
        let plan = plan.filter(|_| tables.iter().all(|table| !table.has_overflowed));
        let changed: Vec<u32> = tables
            .iter()
            .filter(|_| !further.is_empty())
            .map(|table| table.storage)
            .collect();
        let mut escalated = Vec::new();
        for Changed {
            storage,
            has_overflowed,
            ..
        } in tables
        {
            if has_overflowed
                && is_shared(storage)
                && (may_wait || Box::pin(self.try_table(storage, waiting)).await?)
            {
                locks.retain(|lock| keys::storage(&lock.key.0) != Some(storage));
                escalated.push(storage);
                locks.insert(0, table_lock(storage, LockMode::Exclusive));
                watched.extend(may_wait.then(|| span(keys::table_contents(storage))));
            }
        }
        if !further.is_empty() {
            let is_wanted = move |storage: u32| is_shared(storage) && !escalated.contains(&storage);
            return Box::pin(self.lock_in_parts(locks, &further, watched, &changed, is_wanted, env)).await;
        }
        let held = &self.transaction.held;
        held.retain_uncovered(&mut locks, waiting.tenure);
        if locks.is_empty() {
            return Ok(());
        }
        self.add_sequence_locks(&mut locks, &env.catalog);
        let is_awaited = plan.is_none_or(|plan| !self.needs_no_grant(plan, &locks, &watched, &env.catalog));
        let _shown = env.context.backend.show_wait(wait_event(&locks));
        if is_awaited && !speculative.is_empty() {
            return Box::pin(self.take_speculative(&speculative, locks, watched, waiting)).await;
        }
        let grant = self.take(locks, watched, waiting, is_awaited).await?;
        if grant.is_some_and(|grant| !grant.taken.is_empty()) {
            let mut premises = self.transaction.premises.lock();
            premises
                .keys
                .extend(held.unconfirmed().into_iter().map(|lock| lock.key.0));
        }
        Ok(())
    }

    /// Waits for the locks of a large statement, and unpacks only those of one request at a time.
    /// Once an owner is crowded, it tries to lock the `changed` tables instead of their other rows.
    async fn lock_in_parts(
        &self,
        mut locks: Vec<Lock>,
        further: &LockList,
        watched: Vec<KeyRange>,
        changed: &[u32],
        is_wanted: impl Fn(u32) -> bool,
        env: &Env,
    ) -> SqlResult<()> {
        let (mut rest, mut is_last) = (further.locks(), false);
        let held = &self.transaction.held;
        let before = held.count();
        let mut escalated: Vec<u32> = Vec::new();
        while !is_last {
            let mut part: Vec<Lock> = rest.by_ref().take(MAX_BATCH_KEYS).collect();
            is_last = part.len() < MAX_BATCH_KEYS;
            retain_shared(&mut part, &is_wanted);
            for &storage in changed {
                if held.is_crowded()
                    && !escalated.contains(&storage)
                    && part
                        .iter()
                        .any(|lock| keys::storage(&lock.key.0) == Some(storage))
                    && Box::pin(self.try_table(storage, Waiting::of(&env.context))).await?
                {
                    escalated.push(storage);
                }
            }
            part.retain(|lock| {
                keys::storage(&lock.key.0).is_none_or(|storage| !escalated.contains(&storage))
            });
            locks.append(&mut part);
            self.add_sequence_locks(&mut locks, &env.catalog);
            self.wait_as(
                std::mem::take(&mut locks),
                watched.clone(),
                Waiting::of(&env.context),
                env,
            )
            .await?;
        }
        held.of_large_changes
            .fetch_add(held.count().saturating_sub(before), Relaxed);
        Ok(())
    }
}
