//! A transaction that outlives its transactions in query processors, as long as it only reads.
//!
//! ```text
//!            idle, old or lost             read
//! open ──────────────────────> suspended <──────> reads its snapshot with `at`
//!  │ ^                             │
//!  │ └────── refresh, then read ───┘
//!  └── attach ──> attached: lives and ends with that one transaction
//! ```
//! Invariants: all reads between two refreshes have one snapshot. Changes are sent only to a
//! transaction whose start is the last snapshot, so its commit checks them from there.
//!
//! A *deferred* transaction is open, but its query processor, which is in this process, has no
//! entry for it. The first call that needs one begins it at the last snapshot.
//!
//! A client in another language can do the same:
//!
//! | when | the client |
//! |---|---|
//! | it is idle for 5 s, or has half of `max_age_ms` | **suspends** it: rolls it back, and keeps the timestamp |
//! | its session is lost | does the same, and repeats the reads that were under way |
//! | it reads again | begins a read-only transaction with `at`, and the same `min_start`, so that a query processor whose clock is behind waits |
//! | a scan was open | scans the rest: after the last key, or from `resume` if there is a program |
//! | the snapshot has the age `pin_after_ms` | sends `pin`, and repeats it within `lease_ms`. It needs `read` on some keys, and can change only pins of its own user |
//!
//! A suspended transaction cannot commit. A SQL engine begins another one, asks with `first_change`
//! whether its keys have changed since the old snapshot (R28), and commits there. One answer
//! examines about 50,000 keys of the ranges.

mod keeper;
mod scan;
mod state;

use std::sync::Arc;

use bytes::Bytes;
use meridian_rpc::KvError;
use meridian_rpc::v1::CheckRequest;
use meridian_types::{ClusterVersion, Key, KeyRange, Timestamp, TxnId, Write};

use crate::client::Client;
use crate::error::Result;
use crate::options::TxnOptions;
use crate::transaction::Committed;
use crate::txn::{ChangeSearch, CommitOptions, Origin, Txn, check_key};
use state::{Shared, Source, suspended};

pub(crate) use keeper::Keeper;
pub use scan::ResumableScan;

/// A transaction whose snapshot can last for hours. Made by [`Client::begin_resumable`].
///
/// Until it is [attached](Self::attach), it holds nothing in a query processor after a few idle
/// seconds, and continues when one is lost. From cluster version 5 on, the client pins its first
/// snapshot beyond the retention until it is dropped, which also rolls it back.
///
/// This holds if it reads [the past](TxnOptions::at), or if the client [changes
/// tables](crate::Builder::changes_tables) and the cluster version is at least 5. Otherwise it has
/// the limits of any transaction.
pub struct Resumable {
    shared: Arc<Shared>,
}

impl Client {
    /// Begins a [`Resumable`] transaction.
    pub async fn begin_resumable(&self, options: TxnOptions) -> Result<Resumable> {
        let shared = Shared::begin(self.inner.clone(), options).await?;
        Ok(Resumable { shared })
    }

    /// For SQL engines: begins an attached transaction under the id of one that has certainly ended
    /// without a commit. The token of that one then tells the outcome of this one (R22a). The
    /// cluster has at least `version`.
    #[doc(hidden)]
    pub async fn begin_again(
        &self,
        options: TxnOptions,
        id: TxnId,
        version: ClusterVersion,
    ) -> Result<Resumable> {
        let shared = Shared::begin_again(self.inner.clone(), options, Origin::Id(id, version)).await?;
        Ok(Resumable { shared })
    }

    /// For the SQL engine of a node: begins a transaction that is only a timestamp until it is
    /// attached or a read needs the session. `None`: it needs [`Self::begin_resumable`].
    #[doc(hidden)]
    pub fn begin_deferred(&self, options: TxnOptions) -> Option<Resumable> {
        Shared::defer(&self.inner, options).map(|shared| Resumable { shared })
    }
}

impl Resumable {
    /// As [`Txn::batch_get`].
    pub async fn batch_get(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>> {
        keys.iter().try_for_each(|key| check_key(&Key(key.clone())))?;
        if let Some(key) = keys.first() {
            self.shared.note_readable(|| KeyRange::point(Key(key.clone())));
        }
        let read = |source: Arc<Source>| async move { source.txn.request_values(keys).await };
        self.shared.read(read).await
    }

    /// For the SQL engine of a node: reads keys without an operation of the session. `None`: that
    /// needs [`Self::batch_get`].
    ///
    /// The query processor's transaction does not learn of the read. So it counts as idle, and no
    /// atomic operation on these keys may follow.
    #[doc(hidden)]
    pub fn get_now(&self, keys: &[Bytes]) -> Option<Vec<Option<Bytes>>> {
        let (reads, at) = self.shared.lock().mere_snapshot()?;
        reads.get(keys, Some(at)).map(|(values, _)| values)
    }

    /// Like [`Self::get_now`], but the read that fixes the snapshot of a deferred transaction may
    /// wait briefly, as it must wherever the owner of a written range is another node. The caller
    /// must keep polling that read.
    #[doc(hidden)]
    pub async fn get_soon(&self, keys: &[Bytes]) -> Option<Vec<Option<Bytes>>> {
        let fixed = self.shared.lock().new_deferred_snapshot();
        let Some((reads, at)) = fixed else {
            return self.get_now(keys);
        };
        if let Some((values, _)) = reads.get(keys, Some(at)) {
            return Some(values);
        }
        reads.get_soon(keys, at).await
    }

    /// As [`Txn::count`].
    pub async fn count(&self, range: &KeyRange) -> Result<u64> {
        self.shared.note_readable(|| range.clone());
        let count = |source: Arc<Source>| async move { source.txn.request_count(range.clone()).await };
        self.shared.read(count).await
    }

    /// As [`Txn::first_change`].
    pub async fn first_change(
        &self,
        since: Timestamp,
        keys: Vec<Key>,
        ranges: Vec<KeyRange>,
    ) -> Result<Option<(Key, Timestamp)>> {
        let mut search = ChangeSearch::new(since, keys, ranges);
        loop {
            let rest = &search;
            let ask = |source: Arc<Source>| async move {
                let answer = source.txn.request_change(rest.request()).await?;
                let snapshot = answer.snapshot;
                Ok((answer, snapshot))
            };
            let answer = self.shared.read(ask).await?;
            let change = search.absorb(answer);
            if change.is_some() || search.is_done() {
                return Ok(change);
            }
        }
    }

    /// As [`Txn::refresh`]. If it is suspended, the next read begins a transaction that can commit.
    pub async fn refresh(&self, min_start: Timestamp) -> Result<()> {
        if self.shared.has_scan_without_snapshot() {
            // The scan could not be resumed otherwise.
            self.batch_get(&[]).await?;
        }
        self.shared.refresh(min_start).await
    }

    /// The snapshot of the last read, as [`Txn::snapshot`].
    pub fn snapshot(&self) -> Option<Timestamp> {
        self.shared.lock().snapshot()
    }

    /// As [`Txn::cluster_version`].
    pub fn cluster_version(&self) -> u32 {
        self.shared.lock().cluster_version()
    }

    /// Whether the transaction that has taken its snapshot has ended, or soon will. It still reads,
    /// but cannot be attached.
    pub fn is_suspended(&self) -> bool {
        self.shared.lock().is_suspended()
    }

    /// Its transaction in the query processor, for writes and checks. From now on it is never
    /// suspended or resumed.
    ///
    /// # Errors
    /// [`KvError::Aborted`] if it is suspended.
    pub async fn attach(&self) -> Result<Txn> {
        loop {
            if let Some(txn) = self.try_attach() {
                return Ok(txn);
            }
            if self.is_suspended() {
                return Err(match self.shared.options.read_only {
                    true => KvError::ReadOnly.into(),
                    false => suspended(),
                });
            }
            // It is deferred, or has read nothing, so a new transaction serves.
            let source = self.shared.source(&self.shared.view(), true).await?;
            source.txn.open.check()?;
        }
    }

    /// Like [`Self::attach`], but `None` also if it would have to begin a transaction.
    pub fn try_attach(&self) -> Option<Txn> {
        self.shared.lock().attach()
    }

    /// As [`Txn::set_commit_options`].
    pub fn set_commit_options(&self, options: CommitOptions) {
        self.shared.lock().commit_options = Some(options);
    }

    /// As [`Transaction::commit`](crate::Transaction::commit). It ends in any case.
    ///
    /// # Errors
    /// Also those of [`Self::attach`].
    pub async fn commit(&self) -> Result<Committed> {
        self.commit_with(Vec::new(), Vec::new()).await
    }

    /// Like [`Self::commit`], after these writes and [checks](Txn::check_since). A query processor
    /// of this process gets them in one call. It does not buffer the writes if they are the only
    /// ones, and their keys ascend.
    pub async fn commit_with(&self, writes: Vec<Write>, checks: Vec<CheckRequest>) -> Result<Committed> {
        self.commit_reporting(writes, checks, &|| ()).await
    }

    /// Like [`Self::commit_with`], and calls `on_commit` before it requests the commit. If the
    /// future fails or is dropped before that call, nothing is applied.
    pub async fn commit_reporting(
        &self,
        writes: Vec<Write>,
        checks: Vec<CheckRequest>,
        on_commit: &(dyn Fn() + Sync),
    ) -> Result<Committed> {
        let (options, deferred) = {
            let mut state = self.shared.lock();
            (state.commit_options.take(), state.take_deferred())
        };
        let (begun, source);
        let txn = if let Some(start) = deferred {
            begun = self.shared.end_deferred(start).await?;
            &begun
        } else {
            let attached = match self.try_attach() {
                Some(txn) => Ok(txn),
                // Boxed because few commits need it.
                None => Box::pin(self.attach()).await,
            };
            let main = self.shared.end();
            attached?;
            source = main.ok_or_else(suspended)?;
            &source.txn
        };
        if let Some(options) = options {
            txn.set_commit_options(options);
        }
        let carried = txn.carry_or_send((writes, checks)).await?;
        on_commit();
        txn.commit_shared(carried).await
    }

    /// Rolls back, and waits until the query processor has. Nothing is applied, even after an
    /// error.
    pub async fn rollback(&self) -> Result<()> {
        match self.shared.end() {
            Some(source) => source.txn.rollback_shared().await,
            None => Ok(()),
        }
    }

    /// Rolls back without waiting.
    pub fn end(&self) {
        self.shared.end();
    }

    /// Rolls back, and waits until its pin is released. For a program that exits next.
    pub async fn close(self) {
        let client = self.shared.client.clone();
        drop(self);
        client.keeper.tend(&client).await;
    }
}

impl Drop for Resumable {
    fn drop(&mut self) {
        self.end();
        self.shared.client.keeper.remove(self.shared.id);
    }
}

impl std::fmt::Debug for Resumable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Resumable")
            .field("snapshot", &self.snapshot())
            .finish_non_exhaustive()
    }
}
