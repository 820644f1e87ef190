//! The functions for advisory locks.
//!
//! Sessions and transactions queue for such a lock at the owner of its key, like for any other. The
//! owner may lose it, so each kind has a second safeguard:
//!
//! | lock of a | safeguard |
//! |---|---|
//! | session | a record in the store (`session`) |
//! | transaction, exclusive | deletes the key `x`, and checks the records and the markers |
//! | transaction, shared | deletes a marker, and checks `x` and the exclusive record |
//!
//! These writes also tell the next holder whether its snapshot is outdated (`handover`).

mod handover;
mod release;
mod session;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use meridian_sql_ir::catalog::keys::{self, AdvisoryLock};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::function::{Descriptor, Implementation};
use meridian_sql_types::backends::WaitEvent;
use meridian_sql_types::error::state;
use meridian_sql_types::session::Notice;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};
use meridian_types::{KeyRange, LockWait};

use self::handover::{Handover, NO_SNAPSHOT};
pub use self::release::Releases;
use self::session::{Record, UnrecordedLock};
pub use self::session::{SessionLock, SessionLocks};
use super::ExecutionContext;
use super::locks::{Tenure, Waiting, lock_timeout, span};
use super::waiting::{WaitingFunction, declare, void};

/// How often a waiter polls a record whose holder has no lock at the owner.
const WAIT_MS: u64 = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Lock,
    TryLock,
    Unlock,
    LockForTransaction,
    TryLockForTransaction,
}

/// Each function for one `bigint` and for two `integer`s.
macro_rules! functions {
    ($($name:literal $action:ident $is_shared:literal $result:ident,)+) => {&[
        $(
            functions!($name, $action, $is_shared, $result, &[Oid::INT8]),
            functions!($name, $action, $is_shared, $result, &[Oid::INT4, Oid::INT4]),
        )+
        WaitingFunction {
            descriptor: declare("pg_advisory_unlock_all", &[], Oid::VOID),
            call: |run, _, _| Box::pin(run.advisory_unlock_all()),
        },
    ]};
    ($name:literal, $action:ident, $is_shared:literal, $result:ident, $args:expr) => {
        WaitingFunction {
            descriptor: declare($name, $args, Oid::$result),
            call: |run, env, args| Box::pin(run.advisory(Action::$action, named(args, $is_shared), env)),
        }
    };
}

pub(crate) static FUNCTIONS: &[WaitingFunction] = functions! {
    "pg_advisory_lock" Lock false VOID,
    "pg_advisory_lock_shared" Lock true VOID,
    "pg_try_advisory_lock" TryLock false BOOL,
    "pg_try_advisory_lock_shared" TryLock true BOOL,
    "pg_advisory_unlock" Unlock false BOOL,
    "pg_advisory_unlock_shared" Unlock true BOOL,
    "pg_advisory_xact_lock" LockForTransaction false VOID,
    "pg_advisory_xact_lock_shared" LockForTransaction true VOID,
    "pg_try_advisory_xact_lock" TryLockForTransaction false BOOL,
    "pg_try_advisory_xact_lock_shared" TryLockForTransaction true BOOL,
};

/// Whether a function takes an advisory lock.
pub fn is_lock_function(function: &Descriptor) -> bool {
    matches!(function.implementation, Implementation::Waiting(_))
        && function.name.contains("advisory")
        && !function.name.contains("unlock")
}

/// The lock that one `bigint` or two `integer`s name.
fn named(args: &[Datum], is_shared: bool) -> SessionLock {
    let numbers = args.iter().filter_map(Datum::as_int);
    let name = AdvisoryLock {
        has_two_parts: args.len() == 2,
        number: numbers
            .reduce(|high, low| (high << 32) | (low & 0xffff_ffff))
            .unwrap_or_default(),
    };
    SessionLock { name, is_shared }
}

/// The keys that earlier holders have written.
fn traces(name: AdvisoryLock) -> Vec<KeyRange> {
    vec![span((keys::advisory(name, b'a'), keys::advisory(name, b'z')))]
}

/// A change of the session's locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AdvisoryCall {
    Locked(SessionLock),
    Unlocked(SessionLock),
    UnlockedAll,
}

/// These calls without the locks and unlocks that cancel each other.
pub(crate) fn net_changes(calls: VecDeque<AdvisoryCall>) -> Vec<AdvisoryCall> {
    let (mut changes, mut balances) = (Vec::new(), BTreeMap::<SessionLock, isize>::new());
    for call in calls {
        match call {
            AdvisoryCall::Locked(named) => *balances.entry(named).or_default() += 1,
            AdvisoryCall::Unlocked(named) => *balances.entry(named).or_default() -= 1,
            AdvisoryCall::UnlockedAll => changes.push(call),
        }
    }
    for (named, balance) in balances {
        let call = match balance > 0 {
            true => AdvisoryCall::Locked(named),
            false => AdvisoryCall::Unlocked(named),
        };
        changes.extend(std::iter::repeat_n(call, balance.unsigned_abs()));
    }
    changes
}

impl ExecutionContext {
    /// Whether an earlier run has made this change.
    fn repeats(&self, call: AdvisoryCall) -> bool {
        let mut calls = self.statement.advisory_calls.lock();
        calls.repeat(|earlier| *earlier == call).is_some()
    }

    fn note_call(&self, call: AdvisoryCall) {
        self.statement.advisory_calls.lock().made.push(call);
    }

    fn fresh_snapshot(&self) -> Option<u64> {
        self.locking.snapshot.filter(|_| self.locking.is_fresh)
    }

    async fn finish_releases(&self, named: SessionLock, snapshot: u64) -> Handover {
        let locks = &self.session.locks;
        locks.releases.finish(named, locks.owner, snapshot).await
    }

    /// Releases the locks that an earlier attempt of the statement has taken and this one has not:
    /// the client does not know of them. Skipped unlocks stay on record, as a later attempt may
    /// reach them.
    pub async fn release_unreported(&self) -> SqlResult<()> {
        let earlier = std::mem::take(&mut self.statement.advisory_calls.lock().earlier);
        for call in net_changes(earlier) {
            match call {
                AdvisoryCall::Locked(taken) => _ = Box::pin(self.session.locks.release(taken, None)).await?,
                AdvisoryCall::Unlocked(_) | AdvisoryCall::UnlockedAll => self.note_call(call),
            }
        }
        Ok(())
    }

    async fn advisory(&self, action: Action, named: SessionLock, env: &Env) -> SqlResult<Datum> {
        self.session.locks.check_leases(|| self.now())?;
        let has_locks = self.locking.snapshot.is_some();
        if !has_locks && (named.is_shared || action == Action::TryLockForTransaction) {
            return Err(
                SqlError::unsupported("this kind of advisory lock without lock queues")
                    .hint("Upgrade all nodes, raise the cluster version, and do not set meridian.limits."),
            );
        }
        Ok(match action {
            Action::Lock => self.lock_for_session(named, true, env).await.map(|_| void())?,
            Action::TryLock => Datum::Bool(self.lock_for_session(named, false, env).await?),
            Action::Unlock => Datum::Bool(self.advisory_unlock(named).await?),
            Action::LockForTransaction => self
                .lock_for_transaction(named, true, env)
                .await
                .map(|_| void())?,
            Action::TryLockForTransaction => Datum::Bool(self.lock_for_transaction(named, false, env).await?),
        })
    }

    async fn lock_for_session(&self, named: SessionLock, waits: bool, env: &Env) -> SqlResult<bool> {
        let (call, locks) = (AdvisoryCall::Locked(named), &self.session.locks);
        if self.repeats(call) {
            return Ok(true);
        }
        if self.is_repeated {
            let what = "a replay would take another advisory lock";
            return match waits {
                true => Err(SqlError::new(state::OBJECT_IN_USE, what)),
                false => Ok(false),
            };
        }
        if locks.take_again(named) {
            self.note_call(call);
            return Ok(true);
        }
        Box::pin(self.await_earlier_writes(env)).await?;
        let began = self.now();
        if waits {
            self.transaction.held.release_tentative(&[]).await;
        }
        let seen_through = Box::pin(self.seen_through(named)).await;
        let queued = self.queue_for_session(named, waits, seen_through, env);
        let Some((granted, mut early)) = Box::pin(queued).await? else {
            return Ok(false);
        };
        let mut has_followed = false;
        let record = loop {
            let found = match early.take() {
                Some(record) => Some(record),
                None => locks.record(named, self.now()).await?,
            };
            match found {
                Some(record) => {
                    has_followed |= record.has_followed;
                    // After a slow commit, the claim could expire before its first renewal.
                    if session::is_stale(&record.claim, self.now()) {
                        continue;
                    }
                    break record;
                }
                None if waits => self.wait_for_record(began, env).await?,
                None => {
                    locks.leave(granted).await;
                    return Ok(false);
                }
            }
            has_followed = true;
        };
        let is_seen = record.proves_snapshot || Some(granted.newest) <= seen_through;
        let mut newest = if is_seen { 0 } else { granted.newest };
        if has_followed {
            // The last holder has not released the lock, so the grant knows nothing of its work.
            newest = newest.max(self.since() + 1);
        }
        let current = self.locking.snapshot.filter(|snapshot| newest <= *snapshot);
        let seen_from = current.or(record.at).unwrap_or(NO_SNAPSHOT);
        locks.hold(named, granted, record.claim, seen_from);
        self.note_call(call);
        if self.locking.snapshot.is_some() && current.is_none() {
            self.note_unseen_work(locks.holder_key(named), newest).await?;
        }
        Ok(true)
    }

    /// The snapshot lacks what the last holder did. If it cannot advance, the commit fails, because
    /// the new record has changed the key `holder`.
    async fn note_unseen_work(&self, holder: Bytes, newest: u64) -> SqlResult<()> {
        self.transaction.held.note_outdated(newest);
        if self.is_read_only {
            return Ok(());
        }
        if !self.locking.is_read_committed {
            self.transaction.outdated_holders.lock().insert(holder.clone());
        }
        self.txn.check_at_commit(holder).await
    }

    /// Awaits the releases of a lock on this node. Returns the timestamp up to which the snapshot
    /// has the work of its holders, unless it is known to be outdated.
    async fn seen_through(&self, named: SessionLock) -> Option<u64> {
        let handover = self.finish_releases(named, self.since()).await;
        self.locking.snapshot?;
        // After an error the grant decides. One that lasts is reported by the record.
        handover
            .seen_through(&*self.session.store, &*self.txn)
            .await
            .inspect_err(|error| tracing::debug!(%error, "the last holder of a lock cannot be read"))
            .ok()?
    }

    /// Takes a session's lock at its owner, with its record if the same round trip can write that.
    /// `None`: the lock is not free.
    async fn queue_for_session(
        &self,
        named: SessionLock,
        waits: bool,
        seen_through: Option<u64>,
        env: &Env,
    ) -> SqlResult<Option<(UnrecordedLock, Option<Record>)>> {
        let (locks, held) = (&self.session.locks, &self.transaction.held);
        let waiting = Waiting {
            wait: if waits { LockWait::Patiently } else { session::TRY },
            // The record is the promise.
            tenure: Tenure::Firm,
            ..Waiting::of(&env.context)
        };
        let queued = async {
            let _shown = waits.then(|| env.context.backend.show_wait(WaitEvent::Advisory));
            locks.queue(named, traces(named.name), waiting).await
        };
        // With a shared lock of its own, the session's commit would pass the other holders (R24).
        let shared = SessionLock {
            is_shared: true,
            ..named
        };
        let is_upgrade = !named.is_shared && (locks.has(shared) || held.has(&shared.at_owner()));
        let may_record_early = !is_upgrade && Feature::WeakLocks.is_enabled(&*self.txn);
        let (granted, record) = match may_record_early && self.locking.snapshot.is_some() {
            true => locks.record_beside(queued, named, seen_through, self.now()).await,
            false => (queued.await, None),
        };
        Ok(granted?.map(|granted| (granted, record)))
    }

    async fn lock_for_transaction(&self, named: SessionLock, waits: bool, env: &Env) -> SqlResult<bool> {
        // Under READ COMMITTED no deletion is harmless: the commit may check an earlier snapshot.
        let snapshot = if self.locking.is_read_committed {
            NO_SNAPSHOT
        } else {
            self.since()
        };
        let handover = self.finish_releases(named, snapshot).await;
        let (name, began, held) = (named.name, self.now(), &self.transaction.held);
        let (queued, mark) = (vec![named.at_owner()], held.mark());
        if waits {
            self.wait_for(queued.clone(), traces(name), env).await?;
        } else if self
            .try_after_writes(queued.clone(), traces(name), (1, false), env)
            .await?
            .taken
            .is_empty()
        {
            return Ok(false);
        }
        let cleared_at = loop {
            if let Some(at) = self.session.locks.clear_expired(named, self.now()).await? {
                break at;
            }
            if !waits {
                held.release(&queued, mark).await;
                return Ok(false);
            }
            self.wait_for_record(began, env).await?;
            self.locking
                .snapshot
                .inspect(|snapshot| held.note_outdated(snapshot + 1));
        };
        if self
            .locking
            .snapshot
            .is_some_and(|snapshot| cleared_at > snapshot)
        {
            held.note_outdated(cleared_at);
        }
        if self.is_read_only {
            return Ok(true);
        }
        handover.check_at_commit(&*self.txn).await?;
        let trace = if named.is_shared {
            let marker = meridian_sql_types::random::identifier().to_be_bytes();
            Bytes::from([&keys::advisory(name, b'm')[..], &marker].concat())
        } else {
            keys::advisory(name, b'x')
        };
        self.txn.delete(trace).await?;
        Ok(true)
    }

    /// Waits before the next poll, unless `lock_timeout` has passed since `began`.
    async fn wait_for_record(&self, began: i64, env: &Env) -> SqlResult<()> {
        let timeout_ms = env.context.settings.integer("lock_timeout");
        if timeout_ms > 0 && (self.now() - began) / 1_000 >= timeout_ms {
            return Err(lock_timeout());
        }
        let _shown = env.context.backend.show_wait(WaitEvent::Advisory);
        self.session.store.sleep(WAIT_MS).await;
        Ok(())
    }

    async fn advisory_unlock(&self, named: SessionLock) -> SqlResult<bool> {
        let call = AdvisoryCall::Unlocked(named);
        if self.repeats(call) {
            return Ok(true);
        }
        if self.is_repeated {
            return Ok(false);
        }
        let was_held = self.session.locks.release(named, self.fresh_snapshot()).await?;
        if was_held {
            if !self.session.locks.has(named) {
                let holder = self.session.locks.holder_key(named);
                self.transaction.outdated_holders.lock().remove(&holder);
            }
            self.note_call(call);
        } else {
            let mode = if named.is_shared {
                "ShareLock"
            } else {
                "ExclusiveLock"
            };
            self.session.locks.warn(Notice::warning(SqlError::new(
                state::WARNING,
                format!("you don't own a lock of type {mode}"),
            )));
        }
        Ok(was_held)
    }

    async fn advisory_unlock_all(&self) -> SqlResult<Datum> {
        if !self.repeats(AdvisoryCall::UnlockedAll) && !self.is_repeated {
            self.session.locks.release_all(self.fresh_snapshot()).await?;
            self.transaction.outdated_holders.take();
            self.note_call(AdvisoryCall::UnlockedAll);
        }
        Ok(void())
    }
}
