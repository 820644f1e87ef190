//! A workspace and its views as transactions of a store.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use meridian_sql_ir::store::{
    ChecksSince, CommitOptions, Hop, OnCommit, Pages, ProgramPages, ProgramScan, Scan, Token, Transaction,
    Validation,
};
use meridian_sql_types::in_place::boxed;
use meridian_sql_types::{SqlError, SqlResult};
use meridian_types::{ClusterVersion, Write};

use super::reads::{Sight, View};
use super::sizes::{check_lengths, takes_long_keys};
use super::{Size, Workspace, is_row_key};
use crate::Span;
use crate::commit::{Submission, validation};
use crate::pipeline::commit_key_by_key;
use crate::retry::{Facts, Next, decide};

impl Workspace {
    pub(crate) fn strong(&self) -> Arc<Self> {
        self.this.upgrade().expect("a workspace lives in an Arc")
    }

    /// Commits, and repeats that after incidental refusals.
    pub(crate) async fn submit(&self, mut submission: Submission) -> SqlResult<()> {
        let this = self.strong();
        while let Err(error) = submission.send(&this).await {
            let facts = Facts {
                incidental: submission.incidental(),
                ..Facts::default()
            };
            if error.refusal().map(|refusal| decide(refusal, &facts)) != Some(Next::Resubmit) {
                submission.withdraw().await;
                return Err(error);
            }
        }
        Ok(())
    }

    /// Lets ascending row keys bypass the buffer if they are its only writes and fit into one
    /// commit. Returns the snapshot from which they are checked.
    fn admit_chunk(&self, writes: &[Write]) -> Option<u64> {
        let mut size = Size::default();
        for Write { key, value } in writes {
            let value = value.as_ref().filter(|_| is_row_key(&key.0))?;
            let key_bytes = self.shared.key_overhead + key.0.len();
            check_lengths(key_bytes, value.len(), || takes_long_keys(&*self.current().txn)).ok()?;
            let bytes = key_bytes + value.len();
            size.add(Size { keys: 1, bytes });
        }
        let is_chunk = size.is_within(self.commit_limit()) && writes.is_sorted_by(|a, b| a.key < b.key);
        let is_alone = self.buffer.few(0).is_some();
        let state = &mut *self.state();
        let has_leases = !state.loads.is_empty() || state.parts.is_some() || state.marked_rows.is_some();
        if !is_chunk || !is_alone || has_leases || state.is_read_only {
            return None;
        }
        // No rollback of the buffer undoes them.
        state.sizes.grow(0);
        Some(state.since())
    }
}

#[deny(clippy::missing_trait_methods)]
impl Transaction for Workspace {
    fn get(&self, keys: Vec<Bytes>, for_update: bool) -> BoxFuture<'_, SqlResult<Vec<Option<Bytes>>>> {
        boxed(move || self.read(&Sight::All, keys, for_update))
    }

    fn check_at_commit(&self, key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        match self.check_key(key) {
            Ok(()) => super::writes::done(),
            failed => ready(failed).boxed(),
        }
    }

    fn check_ranges(&self, ranges: Vec<Span>) -> BoxFuture<'_, SqlResult<()>> {
        ready(self.note_spans(&Sight::All, &ranges, true)).boxed()
    }

    fn scan(&self, scan: Scan) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        self.read_range(&Sight::All, scan).boxed()
    }

    fn scan_ranges(&self, ranges: Vec<Span>) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        self.read_ranges(&Sight::All, ranges).boxed()
    }

    fn scan_with_program(
        &self,
        scan: ProgramScan,
    ) -> BoxFuture<'_, SqlResult<Option<Box<dyn ProgramPages>>>> {
        self.read_with_program(&Sight::All, scan).boxed()
    }

    fn put(&self, key: Bytes, value: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        self.write(key, Some(value), None)
    }

    fn delete(&self, key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        self.write(key, None, None)
    }

    /// The buffer has single keys only.
    fn clear(&self, _start: Bytes, _end: Bytes) -> BoxFuture<'_, SqlResult<bool>> {
        ready(Ok(false)).boxed()
    }

    fn savepoint(&self, name: String) -> BoxFuture<'_, SqlResult<()>> {
        let mark = self.buffer.mark();
        self.state().savepoints.push((name, mark));
        ready(Ok(())).boxed()
    }

    fn rollback_to(&self, name: String) -> BoxFuture<'_, SqlResult<()>> {
        ready(self.roll_back_to(&name)).boxed()
    }

    fn count(&self, start: Bytes, end: Bytes) -> BoxFuture<'_, SqlResult<Option<u64>>> {
        self.count_keys(&Sight::All, (start, end)).boxed()
    }

    fn frozen(&self) -> Option<Arc<dyn Transaction>> {
        Some(Arc::new(self.freeze()?))
    }

    fn begin_bulk_load(&self) -> BoxFuture<'_, SqlResult<Option<u32>>> {
        self.begin_load().map(|number| number.map(Some)).boxed()
    }

    fn may_overflow(&self, count: usize, bytes: usize) -> bool {
        let all = self.state().sizes.all;
        all.keys + count >= Size::MAX.keys * 4 / 5 || all.bytes + bytes >= Size::MAX.bytes * 4 / 5
    }

    /// See [`Workspace::commit_token`], which may have to wait.
    fn token(&self) -> Option<Token> {
        None
    }

    fn hops(&self) -> Vec<Hop> {
        let state = self.state();
        state.committer.as_ref().unwrap_or(&state.snapshot.txn).hops()
    }

    fn validation(&self) -> Option<&dyn Validation> {
        let has_it = self.state().snapshot.txn.validation().is_some();
        has_it.then_some(self)
    }

    /// For a transaction without a session, which has no statements to run again.
    fn commit(&self) -> BoxFuture<'_, SqlResult<()>> {
        self.submit(Submission::default()).boxed()
    }

    fn rollback(&self) -> BoxFuture<'_, ()> {
        async move {
            let (snapshot, committer) = (self.current(), self.state().committer.take());
            snapshot.txn.rollback().await;
            if let Some(committer) = committer {
                committer.rollback().await;
            }
            self.end().await;
        }
        .boxed()
    }
}

impl Validation for Workspace {
    fn snapshot(&self) -> Option<u64> {
        Self::snapshot(self)
    }

    fn refresh(&self, min_start: u64) -> BoxFuture<'_, SqlResult<()>> {
        Self::refresh(self, min_start).boxed()
    }

    fn commit_with<'a>(
        &'a self,
        writes: Vec<Write>,
        checks: ChecksSince,
        on_commit: OnCommit<'a>,
    ) -> BoxFuture<'a, SqlResult<()>> {
        for (since, (keys, ranges)) in checks {
            keys.into_iter().for_each(|key| self.check_key_since(key, since));
            ranges
                .into_iter()
                .for_each(|span| self.check_span_since(span, since));
        }
        let Some(since) = self.admit_chunk(&writes) else {
            return commit_key_by_key(self, writes, on_commit).boxed();
        };
        async move {
            let submission = Submission::of_chunk(&self.strong(), writes, since, None)?;
            on_commit();
            self.submit(submission).await
        }
        .boxed()
    }

    fn set_floor(&self, key: Bytes, floor: u64) {
        Self::set_floor(self, key, floor);
    }

    fn first_change(
        &self,
        since: u64,
        keys: Vec<Bytes>,
        ranges: Vec<Span>,
    ) -> BoxFuture<'_, SqlResult<Option<(Bytes, u64)>>> {
        async move {
            validation(&*self.current().txn)?
                .first_change(since, keys, ranges)
                .await
        }
        .boxed()
    }

    /// It commits all the same.
    fn is_suspended(&self) -> bool {
        false
    }

    fn check_references(&self, parent: u32, ranges: &[Span], fit: bool) -> bool {
        (!fit || self.is_large()) && self.note_references(parent, ranges, fit)
    }

    fn cluster_version(&self) -> ClusterVersion {
        let state = self.state();
        state
            .snapshot
            .txn
            .validation()
            .map(Validation::cluster_version)
            .unwrap_or_default()
    }

    fn set_commit_options(&self, options: CommitOptions) {
        self.state().options = options;
    }
}

pub(super) fn only_reads() -> BoxFuture<'static, SqlResult<()>> {
    ready(Err(SqlError::internal("a view of a transaction only reads"))).boxed()
}

impl Transaction for View {
    fn get(&self, keys: Vec<Bytes>, for_update: bool) -> BoxFuture<'_, SqlResult<Vec<Option<Bytes>>>> {
        self.workspace.read(&self.sight, keys, for_update).boxed()
    }

    fn check_at_commit(&self, key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        self.workspace.check_at_commit(key)
    }

    fn check_ranges(&self, ranges: Vec<Span>) -> BoxFuture<'_, SqlResult<()>> {
        self.workspace.check_ranges(ranges)
    }

    fn scan(&self, scan: Scan) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        self.workspace.read_range(&self.sight, scan).boxed()
    }

    fn scan_ranges(&self, ranges: Vec<Span>) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        self.workspace.read_ranges(&self.sight, ranges).boxed()
    }

    fn scan_with_program(
        &self,
        scan: ProgramScan,
    ) -> BoxFuture<'_, SqlResult<Option<Box<dyn ProgramPages>>>> {
        self.workspace.read_with_program(&self.sight, scan).boxed()
    }

    fn count(&self, start: Bytes, end: Bytes) -> BoxFuture<'_, SqlResult<Option<u64>>> {
        self.workspace.count_keys(&self.sight, (start, end)).boxed()
    }

    fn validation(&self) -> Option<&dyn Validation> {
        self.workspace.validation()
    }

    fn put(&self, _key: Bytes, _value: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        only_reads()
    }

    fn delete(&self, _key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        only_reads()
    }

    fn commit(&self) -> BoxFuture<'_, SqlResult<()>> {
        only_reads()
    }

    fn rollback(&self) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }
}
