//! Reads the row events of committed transactions for a slot. It holds one part of a transaction at
//! a time, however large that is.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use futures::future::BoxFuture;
use futures::stream::try_unfold;
use futures::{FutureExt, StreamExt};
use meridian_sql_executor::slots::{ActiveSlot, Anchor, Commit, Trail, WalReader, may_replicate, present};
use meridian_sql_ir::catalog::Catalog;
use meridian_sql_ir::events::{Decoder, Step};
use meridian_sql_ir::store::{Store, pace};
use meridian_sql_jobs::Commits;
use meridian_sql_types::error::state;
use meridian_sql_types::session::{Replication, Wal};
use meridian_sql_types::{Context, SqlError, SqlResult};
use parking_lot::Mutex;

use super::filters::Filters;
use super::options::Output;
use super::pgoutput::Encoder;
use super::quiet::Quiet;

/// A slot, and the anchors to which it may advance.
pub(super) struct Progress {
    active: ActiveSlot,
    trail: Mutex<Trail>,
    /// The position at which the sender rests, or else `u64::MAX`.
    rests_at: AtomicU64,
}

impl Progress {
    /// Stores a position that was sent, and is not before the confirmed one.
    pub(super) fn confirm(self: Arc<Self>, position: u64) -> BoxFuture<'static, SqlResult<()>> {
        let restart = self.trail.lock().confirm(position);
        async move { self.active.confirm(position, restart).await.map(drop) }.boxed()
    }

    /// See [`Replication::time_of`]. The position of a sender at rest is still the current one.
    fn time_of(&self, position: u64) -> u64 {
        match position >= self.rests_at.load(Relaxed) {
            true => u64::MAX,
            false => self.trail.lock().find(position).at,
        }
    }
}

/// Reads and encodes the changes that a slot has yet to send.
pub struct Sender {
    store: Arc<dyn Store>,
    context: Arc<Context>,
    pub(super) progress: Arc<Progress>,
    /// The position at which the consumer resumes.
    from: u64,
    /// No commit before the one that is being read ends after this position.
    passed: u64,
    publications: Vec<String>,
    reader: WalReader,
    /// Only a stream has it.
    quiet: Option<Quiet>,
    /// The commit that is being read, with the events that are left.
    commit: Option<Commit>,
    /// The events that are being read, and where they start.
    decoding: Option<(u64, Decoder)>,
    filters: Filters,
    encoder: Encoder,
}

impl Sender {
    /// A sender for an acquired slot.
    pub fn new(
        store: Arc<dyn Store>,
        context: Arc<Context>,
        catalog: Arc<Catalog>,
        active: ActiveSlot,
        from: u64,
        output: Output,
    ) -> SqlResult<Self> {
        let publications = output.publications;
        if let Some(name) = publications
            .iter()
            .find(|name| catalog.publication(name).is_none())
        {
            let what = format!("publication \"{name}\" does not exist");
            return Err(SqlError::new(state::UNDEFINED_OBJECT, what));
        }
        let restart = active.slot.restart;
        let trail = Mutex::new(Trail::new(restart));
        Ok(Self {
            reader: WalReader::following(&*store, restart),
            filters: Filters::new(catalog.clone()),
            encoder: Encoder::new(context.client_encoding, output.is_binary.then_some(catalog)),
            progress: Arc::new(Progress {
                active,
                trail,
                rests_at: u64::MAX.into(),
            }),
            quiet: None,
            passed: restart.position(),
            commit: None,
            decoding: None,
            store,
            context,
            from,
            publications,
        })
    }

    /// The stream that the protocol server sends to the client.
    pub fn into_replication(mut self, commits: Commits) -> Replication {
        self.quiet = Some(Quiet::new(commits));
        let confirming = self.progress.clone();
        let shown = self.progress.clone();
        Replication {
            confirmed: shown.active.slot.confirmed,
            steps: try_unfold(self, Self::streamed).boxed(),
            confirm: Box::new(move |position| confirming.clone().confirm(position)),
            time_of: Box::new(move |position| shown.time_of(position)),
        }
    }

    /// The next step of a stream, which ends between two commits if its user loses the right.
    async fn streamed(mut self) -> SqlResult<Option<(Wal, Self)>> {
        let is_between = self.commit.is_none();
        let step = self.step().await?;
        let user = self.context.login_user();
        if is_between && !may_replicate(&self.context.directory.0.roles(), user) {
            let what = format!("role \"{user}\" has lost the right REPLICATION");
            return Err(SqlError::new(state::INSUFFICIENT_PRIVILEGE, what));
        }
        Ok(Some((step, self)))
    }

    /// The next step. One without data follows each commit, and none lies within one.
    pub(super) async fn step(&mut self) -> SqlResult<Wal> {
        loop {
            if let Some(step) = self.encoder.pop() {
                return Ok(step);
            }
            let Some(commit) = &mut self.commit else {
                self.read().await?;
                continue;
            };
            let Some((start, decoder)) = &mut self.decoding else {
                if let Some((start, _, events)) = commit.events.pop_front() {
                    self.decoding = Some((start, Decoder::new(events, &self.publications)?));
                } else {
                    self.encoder.end(commit);
                    self.passed = commit.end;
                    self.commit = None;
                }
                continue;
            };
            let change = match decoder.step()? {
                Step::Change(change) => Some(change),
                Step::Filtered(change) => change.decide(|filter, row| self.filters.passes(filter, row))?,
                Step::Read(key) => {
                    let (txn, _) = present(&*self.store).await?;
                    let part = txn.get(vec![key], false).await?.pop().flatten();
                    txn.rollback().await;
                    decoder.feed(part)?;
                    continue;
                }
                Step::End => {
                    self.decoding = None;
                    continue;
                }
            };
            let Some(change) = change else {
                // A filter can refuse all rows of a large transaction.
                pace(1).await;
                continue;
            };
            let mut position = *start + decoder.offset();
            // Until positions are counted, commits can overlap. A consumer that has its position
            // from an earlier one would skip this one's changes up to here.
            if position == self.from && position <= self.passed {
                position -= 1;
            }
            self.encoder.change(commit, position, &change)?;
        }
    }

    /// Waits for the next commit without a watch or a lock, if the cluster is idle and all is read.
    async fn rest(&mut self) {
        let (Some(quiet), anchor) = (&mut self.quiet, self.reader.anchor) else {
            return;
        };
        // A position that is a timestamp advances without any commit.
        if anchor.counted.is_some() && quiet.is_reached(&*self.store, anchor.at).await {
            // A reader watches only from its first step on.
            self.reader = WalReader::following(&*self.store, anchor);
            self.progress.active.allow_rest().await;
            self.progress.rests_at.store(anchor.position(), Relaxed);
            quiet.wait_for_end().await;
        }
    }

    async fn read(&mut self) -> SqlResult<()> {
        self.rest().await;
        let Progress {
            active,
            trail,
            rests_at,
        } = &*self.progress;
        let counted = self.reader.anchor.counted;
        self.commit = match self.reader.step().await {
            Ok(commit) => commit,
            Err(error) => return Err(active.read_failed(error).await),
        };
        if let Some(commit) = &self.commit {
            // The position before a commit was the current one until then, also during a rest.
            let at = commit.timestamp;
            trail.lock().push(Anchor { at, counted });
        }
        trail.lock().push(self.reader.anchor);
        rests_at.store(u64::MAX, Relaxed);
        match &mut self.commit {
            None => self.encoder.progress(self.reader.anchor.position()),
            Some(commit) if commit.end <= self.from.max(active.slot.confirmed) => commit.events.clear(),
            Some(commit) => commit
                .events
                .retain(|(_, database, _)| *database == active.slot.database),
        }
        Ok(())
    }
}
