//! Follows the journal's feeds and applies them. The only task that writes versions.
//!
//! ```text
//! feeds ── entries, closed timestamps ──> Intake ── batch ──> store ── then ──> closed (wakes reads)
//! closer ── owners' answers ────────────────^
//! ```
//! No timer gathers larger batches: that saves little work, and reads would wait for it.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_protocol::events;
use meridian_rpc::Env;
use meridian_rpc::disk_stall::blocking_steps;
use meridian_rpc::dormant::Dormant;
use meridian_rpc::internal::FeedBatch;
use meridian_types::mutation::{PATHS, Rule, is_broken};
use meridian_types::{NodeName, RangeMap, StreamId};
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use crate::error::{FeedFault, StoreError};
use crate::feeds::{FeedEnd, FeedId, Feeds, Restore, URGENT_FOR, UrgentStreams};
use crate::intake::{Gathered, Intake, OwnerAnswer};
use crate::restore::{RestoreError, StoreRestorer, TrimmedStream};
use crate::shared::{Figures, Shared};
use crate::store::AppliedBatch;

/// The most messages in one batch.
const MAX_MESSAGES: usize = 64;
/// After a batch that took this long, other tasks run first.
const LONG_BATCH: Duration = Duration::from_micros(200);
/// The pause between two looks at a store in a write stall.
const STALL_PAUSE: Duration = Duration::from_millis(2);
/// A write stall of this length closes the feeds.
const LONG_STALL: Duration = Duration::from_secs(3);

pub(crate) struct Applier {
    shared: Arc<Shared>,
    env: Env,
    feeds: Feeds,
    /// The map that the feeds follow.
    map: Arc<RangeMap>,
    urgent: UrgentStreams,
    intake: Intake,
    /// Closed timestamps that owners have answered with.
    answers: mpsc::Receiver<OwnerAnswer>,
    /// The streams that were known at the start or followed since.
    known: BTreeSet<StreamId>,
}

/// Why the applier leaves all feeds.
enum Stop {
    Restore(Restore),
    /// The node must stop.
    Failed(String),
}

impl From<StoreError> for Stop {
    fn from(error: StoreError) -> Self {
        Self::Failed(error.to_string())
    }
}

impl Applier {
    /// `founders`, the nearest first, hold every stream while the map has no journal groups.
    pub fn new(
        shared: Arc<Shared>,
        env: Env,
        founders: Vec<NodeName>,
        answers: mpsc::Receiver<OwnerAnswer>,
    ) -> Result<Self, StoreError> {
        let mut applier = Self {
            intake: Intake::new(shared.config.keys.clone(), BTreeMap::new()),
            feeds: Feeds::new(shared.clone(), &env, founders),
            map: shared.owners.map(),
            urgent: UrgentStreams::default(),
            shared,
            env,
            answers,
            known: BTreeSet::new(),
        };
        applier.begin()?;
        Ok(applier)
    }

    /// Continues from the positions in the store.
    fn begin(&mut self) -> Result<(), StoreError> {
        let progress = self.shared.store.progress()?;
        self.known = self.shared.owners.map().streams();
        for stream in &self.known {
            let at = progress.get(stream).copied().unwrap_or_default().position;
            tracing::trace!(
                target: events::TARGET, event = "restored", stream = stream.0, epoch = at.epoch.0, lsn = at.lsn.0
            );
        }
        self.intake = Intake::new(self.shared.config.keys.clone(), progress);
        self.intake.published = Some(self.shared.closed.subscribe());
        Ok(())
    }

    fn restorer(&self) -> StoreRestorer {
        StoreRestorer::new(
            self.shared.clone(),
            self.env.clone(),
            self.feeds.history().clone(),
        )
    }

    async fn restore_at_start(&mut self) -> Result<(), RestoreError> {
        if blocking_steps(self.restorer().at_start()).await? {
            self.begin()?;
        }
        Ok(())
    }

    /// Restores the store after the journal was trimmed. Fails if reads may have been answered:
    /// then the node must restart first.
    async fn restore_trimmed(&mut self, trimmed: TrimmedStream) -> Result<(), String> {
        if self.intake.has_closed() {
            self.shared.needs_restart.store(true, Ordering::Relaxed);
            return Err(format!(
                "the journal was trimmed up to {} in stream {} while this node followed it from {}: start \
                 the node again, it is then filled from a checkpoint",
                trimmed.base,
                trimmed.stream,
                self.intake.lsn(trimmed.stream)
            ));
        }
        let filled = blocking_steps(self.restorer().on_trimmed(trimmed)).await;
        filled.map_err(|error| error.to_string())?;
        self.begin().map_err(|error| error.to_string())
    }

    /// Restores a store whose history differs from the journal's. Like [`Self::restore_trimmed`],
    /// fails if reads may have been answered.
    async fn restore_other_history(&mut self, stream: StreamId) -> Result<(), String> {
        let at = self.intake.progress().get(&stream).copied().unwrap_or_default();
        let what = format!(
            "entry {} of stream {stream} was applied here, but the journal does not have it: the directories \
             of the journal nodes, or of this node, were restored from copies of different moments",
            at.position
        );
        if self.intake.has_closed() {
            self.shared.needs_restart.store(true, Ordering::Relaxed);
            return Err(format!(
                "{what}. Start the node again: it then restores its store to match the journal"
            ));
        }
        tracing::error!(node = %self.shared.node, what, "the store is restored to match the journal");
        tracing::trace!(target: PATHS, path = "other-history");
        let filled = blocking_steps(self.restorer().on_other_history()).await;
        filled.map_err(|error| error.to_string())?;
        self.begin().map_err(|error| error.to_string())
    }

    /// Runs until shutdown or a fatal error.
    pub async fn run(mut self) {
        let shutdown = self.shared.shutdown.clone();
        tokio::select! {
            biased;
            () = Dormant::new(shutdown.cancelled()) => {}
            why = self.follow_all() => self.shared.fail(why),
        }
        self.feeds.close();
    }

    /// Follows the feeds, and restores the store when they do not continue it. Returns the fatal
    /// error.
    async fn follow_all(&mut self) -> String {
        if let Err(error) = self.restore_at_start().await {
            return error.to_string();
        }
        loop {
            let Err(stop) = self.follow().await;
            self.feeds.close();
            let restored = match stop {
                Stop::Restore(Restore::Trimmed(trimmed)) => self.restore_trimmed(trimmed).await,
                Stop::Restore(Restore::OtherHistory(stream)) => self.restore_other_history(stream).await,
                Stop::Failed(why) => Err(why),
            };
            if let Err(why) = restored {
                return why;
            }
        }
    }

    async fn follow(&mut self) -> Result<!, Stop> {
        let mut next_map = self.follow_map();
        let mut expiry = interval(URGENT_FOR);
        expiry.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            if self.shared.store.is_write_stalled() {
                self.wait_for_store().await;
            }
            let may_read = self.feeds.may_read(&self.intake);
            tokio::select! {
                biased;
                () = &mut next_map => next_map = self.follow_map(),
                _ = expiry.tick(), if !self.urgent.is_empty() => {
                    if self.urgent.expire(Instant::now()) {
                        self.subscribe();
                    }
                }
                polled = poll_fn(|cx| self.feeds.poll(cx, &self.intake)) => {
                    if let Some((feed, batch)) = polled.map_err(Stop::Restore)? {
                        self.take(feed, batch).await?;
                    }
                }
                Some(answer) = self.answers.recv(), if may_read => {
                    self.offer(answer);
                    self.apply_gathered().await?;
                }
            }
        }
    }

    /// Waits for the end of a write stall. Feeds that stayed open and unread for long would fill
    /// the flow-control windows of their connections, which the other roles of the process share.
    async fn wait_for_store(&mut self) {
        let store = self.shared.store.clone();
        let mut has_room = std::pin::pin!(async move {
            while store.is_write_stalled() {
                sleep(STALL_PAUSE).await;
            }
        });
        if timeout(LONG_STALL, &mut has_room).await.is_err() {
            tracing::warn!(node = %self.shared.node, "the store waits for its disk: leaving the feeds meanwhile");
            self.feeds.close();
            has_room.await;
            self.subscribe();
        }
    }

    /// Subscribes to the streams of the present map. The result ends when there is another one.
    fn follow_map(&mut self) -> Dormant<'static> {
        let mut changes = self.shared.owners.map_changes();
        self.map = changes.borrow_and_update().clone();
        self.shared.store.allow_formats(self.map.cluster_version);
        for stream in self.map.streams() {
            if self.known.insert(stream) {
                let lsn = self.intake.lsn(stream).0;
                tracing::trace!(target: events::TARGET, event = "followed", stream = stream.0, lsn);
            }
        }
        self.subscribe();
        Dormant::new(async move {
            if changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        })
    }

    fn subscribe(&mut self) {
        self.feeds.subscribe(&self.map, &self.urgent, &mut self.intake);
    }

    fn offer(&mut self, answer: OwnerAnswer) {
        // The journal may have been replaced since its feed broke. The closed timestamp is
        // requested again.
        if !self.feeds.follows(answer.stream) {
            return;
        }
        let taken = |stream| self.intake.lsn(stream);
        let has_news = self.feeds.is_filtered(&self.map) && self.urgent.note(&answer, taken, Instant::now());
        self.intake.offer(answer);
        if has_news {
            self.subscribe();
        }
    }

    /// Applies the gathered batch with the owners' answers that have arrived, so that a busy feed
    /// does not delay them.
    async fn apply_gathered(&mut self) -> Result<(), StoreError> {
        while self.feeds.may_read(&self.intake)
            && let Ok(answer) = self.answers.try_recv()
        {
            self.offer(answer);
        }
        let gathered = self.intake.drain();
        self.apply(gathered).await
    }

    /// Takes one message and others that have already arrived, up to the size of a batch, and
    /// applies them together.
    async fn take(&mut self, feed: FeedId, first: FeedBatch) -> Result<(), Stop> {
        let began = Instant::now();
        self.shared.common.note_work();
        let mut next = Some((feed, Ok(first)));
        let (mut messages, mut left) = (0, Ok(()));
        while let Some((feed, message)) = next.take() {
            let end = match message {
                // After a violation of I6 nothing is applied, because the node must stop answering.
                Ok(batch) => self.take_events(feed, batch).map_err(Stop::Failed)?,
                Err(end) => Some(end),
            };
            messages += 1;
            if let Some(end) = end {
                left = self.feeds.leave(feed, end);
            } else if messages < MAX_MESSAGES && self.intake.bytes() < self.shared.config.apply_batch_bytes {
                next = self.feeds.arrived();
            }
        }
        // Events before a fault are valid.
        self.apply_gathered().await?;
        // Applying may take milliseconds: yield to other tasks during a long backlog.
        if began.elapsed() >= LONG_BATCH {
            tokio::task::yield_now().await;
        }
        left.map_err(Stop::Restore)
    }

    /// Returns why the feed must be left, if so. The error is fatal.
    fn take_events(&mut self, feed: FeedId, batch: FeedBatch) -> Result<Option<FeedEnd>, String> {
        Figures::add(&self.shared.figures.feed_bytes, batch.encoded_len() as u64);
        for event in batch.events {
            match self.intake.take(event, &self.map) {
                Ok(()) => self.feeds.note_events(feed),
                Err(fault @ FeedFault::Broken(_)) => return Ok(Some(FeedEnd::Broken(fault.to_string()))),
                Err(fault @ FeedFault::Violation(_)) => return Err(fault.to_string()),
                Err(FeedFault::Trimmed { stream, base }) => {
                    let trimmed = Restore::Trimmed(TrimmedStream { stream, base });
                    return Ok(Some(FeedEnd::Restore(trimmed)));
                }
            }
        }
        Ok(None)
    }

    async fn apply(&mut self, gathered: Gathered) -> Result<(), StoreError> {
        if !gathered.batch.is_empty() {
            let began = Instant::now();
            if is_broken(Rule::AtomicApply) {
                let progress = gathered.batch.progress.clone();
                self.shared.store.apply(&AppliedBatch {
                    progress,
                    ..AppliedBatch::default()
                })?;
            }
            self.shared.store.apply(&gathered.batch)?;
            self.shared
                .note_arrivals(gathered.batch.versions.iter().map(|write| write.timestamp));
            self.shared.checkpoints.changes.record(&gathered.batch);
            for (stream, progress) in &gathered.batch.progress {
                self.shared.note_applied(*stream, progress.position.lsn);
            }
            let figures = &self.shared.figures;
            let applied = (gathered.batch.versions.len() + gathered.batch.deletions.len()) as u64;
            Figures::add(&figures.entries_applied, gathered.entries);
            let before = figures.versions_applied.fetch_add(applied, Ordering::Relaxed);
            self.shared.usage.note_applied(&gathered.batch, before);
            if let Some(at) = gathered.batch.newest_deletion() {
                figures.newest_deletion.fetch_max(at.0, Ordering::Relaxed);
            }
            figures.times.apply.record(began.elapsed());
            self.env.reached("storage: applied").await;
        }
        if !gathered.closed_timestamps.is_empty() || !gathered.closed_except.is_empty() {
            self.shared.closed.send_if_modified(|closed| {
                let mut rose = false;
                for (range, x) in gathered.closed_timestamps {
                    rose |= closed.close(range, x);
                }
                for except in gathered.closed_except {
                    rose |= closed.close_except(except.range, except.through, except.keys);
                }
                rose
            });
        }
        Ok(())
    }
}
