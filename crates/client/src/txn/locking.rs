//! The locks of reads for update, and what a commit says about locks.
//!
//! Waiting for a lock helps only before the snapshot is taken. A transaction that the library can
//! retry therefore never waits while it holds a lock, which could cost both sides a second:
//!
//! ```text
//! first run    wait for a ──> snapshot ──> try b: not free ──> commit: refused at once
//! next run     wait for a and b together ──> snapshot ──> commit
//! ```

use std::collections::BTreeSet;

use meridian_rpc::v1::session_op::Op;
use meridian_rpc::v1::{CommitRequest, RefreshRequest};
use meridian_types::{
    Addition, Key, Lock, LockMode, LockOutcome, LockRequest, LockWait, LockerId, is_table_key,
};
use rand::RngExt;
use tokio::time::{Instant, timeout};

use super::Txn;
use super::open::TxnState;
use crate::error::Result;
use crate::locker::Locker;

/// The limit of the keys that the next run locks before it begins.
const MAX_LOCKED_AHEAD: usize = 1_000;

/// How a transaction commits. For SQL engines, and for programs that use a [`Locker`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct CommitOptions {
    /// Its locks do not block the commit. A successful commit may end some of them; the others
    /// stay until they are released.
    pub locker: Option<Locker>,
    /// If another session has locked one of its keys, fail immediately instead of waiting. The
    /// error is a [`Conflict`](crate::KvError::Conflict) with that key and the timestamp zero.
    pub fails_if_locked: bool,
    /// No lock blocks the commit. Needs
    /// [`Builder::changes_tables`](crate::Builder::changes_tables) and cluster version 5.
    pub ignores_locks: bool,
    /// Commutative writes that the owner of their range may repeat on a newer value, instead of
    /// reporting a conflict. Needs [`Builder::changes_tables`](crate::Builder::changes_tables).
    pub additions: Vec<Addition>,
    /// Keys that are checked for conflicts only if the owner does so.
    pub addition_reads: Vec<Key>,
    /// Measure the commit for [`Txn::trace`], even if the transaction is not traced.
    pub trace: bool,
}

/// What a transaction has to do with locks. Most have none of it.
#[derive(Debug, Default)]
pub(crate) struct Locking {
    options: CommitOptions,
    /// Holds the locks of its reads for update.
    own: Option<Locker>,
    /// The cluster version has no locks.
    is_unsupported: bool,
}

impl TxnState {
    /// The request for its commit, and the locker that it names.
    pub(crate) fn commit_request(&mut self) -> (CommitRequest, Option<Locker>) {
        let mut request = CommitRequest {
            // The token that is known here suffices to ask for the outcome.
            token_may_wait: true,
            waits_for_turn: self.run.as_ref().is_some_and(|run| run.waits_for_turn),
            ..CommitRequest::default()
        };
        let Some(locking) = &mut self.locking else {
            return (request, None);
        };
        let options = std::mem::take(&mut locking.options);
        let own = locking.own.clone().filter(|own| own.holder().holds_any());
        request.fails_if_locked = options.fails_if_locked || (own.is_some() && self.run.is_some());
        (request.ignores_locks, request.trace) = (options.ignores_locks, options.trace);
        if options.trace {
            self.calls.get_or_insert_default();
        }
        let locker = options.locker.or(own);
        // The transaction whose turn it is might wait for these locks.
        request.waits_for_turn &= locker.is_none();
        request.locker = locker.as_ref().map(|locker| locker.id().into());
        request.additions = options.additions.into_iter().map(Into::into).collect();
        request.addition_reads = options.addition_reads.into_iter().map(|key| key.0).collect();
        (request, locker)
    }
}

impl Txn {
    /// Sets how the transaction commits. Replaces earlier options.
    pub fn set_commit_options(&self, options: CommitOptions) {
        let mut state = self.open.lock();
        if !state.ended {
            state.locking.get_or_insert_default().options = options;
        }
    }

    /// After the commit: up to 16 keys whose [additions](CommitOptions::additions) the owner has
    /// repeated on a newer value. For statistics: after a fault, some may be missing.
    pub fn repeated_additions(&self) -> Vec<Key> {
        self.open.lock().repeated_keys.clone()
    }

    /// Whether its reads for update take locks. An SQL engine takes its own.
    pub(super) fn locks_reads(&self) -> bool {
        let client = self.open.client.upgrade();
        !self.open.read_only && client.is_some_and(|client| !client.changes_tables)
    }

    /// Locks keys before they are read for update.
    pub(super) async fn lock_for_update(&self, keys: impl IntoIterator<Item = Key>) -> Result<()> {
        let only_tries = {
            let state = self.open.lock();
            state.has_read && state.run.is_some()
        };
        let keys: BTreeSet<Key> = keys.into_iter().collect();
        let wait = match only_tries {
            true => LockWait::Never {
                wanted: usize::MAX,
                unchanged_since: None,
            },
            false if keys.len() == 1 => LockWait::Briefly,
            // One by one, each lock of an idle holder would take its own second to yield.
            false => LockWait::Together,
        };
        self.lock_keys(keys, wait).await
    }

    /// Locks the keys that the last run has wanted to lock, before this one takes its snapshot.
    pub(crate) async fn lock_ahead(&self, keys: BTreeSet<Key>) {
        // The first call of the run reports the error.
        let _ = self.lock_keys(keys, LockWait::Together).await;
    }

    /// Goes on without the locks if they cannot be had, because the commit validates the keys
    /// anyway.
    async fn lock_keys(&self, keys: BTreeSet<Key>, wait: LockWait) -> Result<()> {
        self.open.check()?;
        let Some(locker) = self.own_locker() else {
            return Ok(());
        };
        let mode = LockMode::ForUpdate;
        let locks = keys.iter().filter(|key| !is_table_key(key.as_ref()));
        let locks = locks.cloned().map(|key| Lock { key, mode });
        let request = LockRequest {
            locks: locks.filter(|lock| !locker.holder().holds(lock)).collect(),
            watched: Vec::new(),
            wait,
            is_firm: false,
        };
        if request.locks.is_empty() {
            return Ok(());
        }
        let max_wait = self.open.deadline().saturating_duration_since(Instant::now()) / 2;
        let grant = match timeout(max_wait, locker.lock(request)).await {
            Ok(Ok(LockOutcome::Granted(grant))) => grant,
            Ok(Ok(LockOutcome::Unsupported)) => {
                if let Some(locking) = &mut self.open.lock().locking {
                    locking.is_unsupported = true;
                }
                return Ok(());
            }
            outcome => {
                tracing::debug!(?outcome, "a read for update goes on without its lock");
                return Ok(());
            }
        };
        let has_read = {
            let mut state = self.open.lock();
            if let Some(run) = &mut state.run {
                let room = MAX_LOCKED_AHEAD.saturating_sub(run.locked.len());
                run.locked.extend(keys.into_iter().take(room));
            }
            state.has_read
        };
        if has_read {
            return Ok(());
        }
        let refresh = Op::Refresh(RefreshRequest {
            min_start: grant.newest.0,
            only_before_reads: true,
        });
        self.post(refresh, "choosing the snapshot").await
    }

    /// `None` if the transaction has ended, or the cluster has no locks.
    fn own_locker(&self) -> Option<Locker> {
        let client = self.open.client.upgrade()?;
        let mut state = self.open.lock();
        if state.ended {
            return None;
        }
        let locking = state.locking.get_or_insert_default();
        if locking.is_unsupported {
            return None;
        }
        let given = locking.options.locker.as_ref().map(Locker::id);
        let own = locking.own.get_or_insert_with(|| {
            let [random, scope] = client
                .random
                .with(|rng| [(); 2].map(|()| rng.random_range(1..=u64::MAX)));
            // Locks of the same session do not block its commit.
            let session = given.map_or(random, |given| given.session);
            Locker::new(client, LockerId { session, scope })
        });
        Some(own.clone())
    }
}
