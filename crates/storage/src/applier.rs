//! Follows the journal's feed and applies it. The only task that writes versions and raises
//! `closed`.
//!
//! ```text
//! feed ── entries, closures ──> Intake ── batch ──> store ── then ──> closed (wakes reads)
//! closer ── owners' answers ──────^
//! ```
//! The applier follows the nearest journal node. It switches to another one when the feed breaks,
//! falls silent although there is more, or lacks what reads wait for while others have it. It
//! returns when a nearer journal node has caught up: [`crate::feed_selection`].
//!
//! No timer gathers larger batches: that saves little work, and reads would wait for it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use meridian_protocol::events;
use meridian_rpc::direct::{self, Messages};
use meridian_rpc::dormant::Dormant;
use meridian_rpc::internal::journal_client::JournalClient;
use meridian_rpc::internal::{FeedBatch, FeedRequest, FeedStart};
use meridian_rpc::{Env, KvError};
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{NodeName, RangeMap, StreamId, limits};
use rand::Rng;
use rand::rngs::StdRng;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::Status;

use crate::error::{FeedFault, StoreError};
use crate::feed_selection::FeedSelector;
use crate::history::{FeedCheck, JournalHistory};
use crate::intake::{Gathered, Intake, OwnerAnswer};
use crate::restore::{RestoreError, StoreRestorer, TrimmedStream};
use crate::shared::{Figures, Shared};
use crate::store::AppliedBatch;

/// The timeout for opening a feed.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// The most messages in one batch.
const MAX_MESSAGES: usize = 64;
/// After a batch that took this long, other tasks run first.
const LONG_BATCH: Duration = Duration::from_micros(200);

pub(crate) struct Applier {
    shared: Arc<Shared>,
    env: Env,
    journals: Vec<NodeName>,
    intake: Intake,
    /// Closures that owners have answered with.
    answers: mpsc::Receiver<OwnerAnswer>,
    /// The streams that were known at the start or followed since.
    known: BTreeSet<StreamId>,
    rng: StdRng,
}

/// Why the applier left a feed.
enum FeedEnd {
    /// The feed broke: try another one. `had_events` says whether it delivered anything.
    Broken { why: String, had_events: bool },
    /// The range map has other streams now.
    MapChanged,
    /// Another journal node is a better choice. Its index in the list.
    SwitchTo(usize),
    /// The journal node has trimmed the next entries.
    Trimmed(TrimmedStream),
    /// The journal does not contain what was applied of this stream.
    OtherHistory(StreamId),
    /// The node must stop.
    Failed(String),
}

impl From<StoreError> for FeedEnd {
    fn from(error: StoreError) -> Self {
        Self::Failed(error.to_string())
    }
}

impl Applier {
    pub fn new(
        shared: Arc<Shared>,
        env: Env,
        journals: Vec<NodeName>,
        answers: mpsc::Receiver<OwnerAnswer>,
    ) -> Result<Self, StoreError> {
        let rng = env.rng();
        let mut applier = Self {
            intake: Intake::new(shared.config.keys.clone(), BTreeMap::new()),
            shared,
            env,
            journals,
            answers,
            known: BTreeSet::new(),
            rng,
        };
        applier.begin()?;
        Ok(applier)
    }

    /// Continues from the positions in the store.
    fn begin(&mut self) -> Result<(), StoreError> {
        let progress = self.shared.store.progress()?;
        self.known = streams(&self.shared.owners.map()).into_iter().collect();
        for stream in &self.known {
            let at = progress.get(stream).copied().unwrap_or_default().position;
            tracing::trace!(
                target: events::TARGET, event = "restored", stream = stream.0, epoch = at.epoch.0, lsn = at.lsn.0
            );
        }
        self.intake = Intake::new(self.shared.config.keys.clone(), progress);
        Ok(())
    }

    fn restorer(&self) -> StoreRestorer {
        StoreRestorer::new(self.shared.clone(), self.env.clone(), self.history())
    }

    fn history(&self) -> JournalHistory {
        JournalHistory::new(self.env.network.clone(), self.journals.clone())
    }

    async fn restore_at_start(&mut self) -> Result<(), RestoreError> {
        if self.restorer().at_start().await? {
            self.begin()?;
        }
        Ok(())
    }

    /// Restores the store after the journal was trimmed. Fails if reads may have been answered:
    /// then the node must restart first.
    async fn restore_trimmed(&mut self, trimmed: TrimmedStream) -> Result<(), String> {
        if self.intake.has_closed() {
            return Err(format!(
                "the journal was trimmed up to {} in stream {} while this node followed it from {}: start \
                 the node again, it is then filled from a checkpoint",
                trimmed.base,
                trimmed.stream,
                self.intake.lsn(trimmed.stream)
            ));
        }
        let filled = self.restorer().on_trimmed(trimmed).await;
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
            return Err(format!(
                "{what}. Start the node again: it then restores its store to match the journal"
            ));
        }
        tracing::error!(node = %self.shared.node, what, "the store is restored to match the journal");
        let filled = self.restorer().on_other_history().await;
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
        self.shared.figures.feed_connected.store(false, Ordering::Relaxed);
    }

    /// Follows one journal node after another. Returns the fatal error.
    async fn follow_all(&mut self) -> String {
        if let Err(error) = self.restore_at_start().await {
            return error.to_string();
        }
        let mut failures = 0_u32;
        let mut place = 0;
        loop {
            let Some(journal) = self.journals.get(place).cloned() else {
                return "no journal node is configured".to_owned();
            };
            // Skip journal nodes that are being rebuilt, until all have failed once.
            let skip_rebuilding = usize::try_from(failures).is_ok_and(|failed| failed < self.journals.len());
            let left = if skip_rebuilding && self.feeds().is_being_rebuilt(&journal).await {
                broken("it is being rebuilt", false)
            } else {
                self.follow(place, &journal).await
            };
            self.shared.figures.feed_connected.store(false, Ordering::Relaxed);
            self.shared.follow(None);
            match left {
                FeedEnd::Failed(why) => return why,
                FeedEnd::MapChanged => continue,
                FeedEnd::Trimmed(trimmed) => {
                    if let Err(why) = self.restore_trimmed(trimmed).await {
                        return why;
                    }
                    continue;
                }
                FeedEnd::OtherHistory(stream) => {
                    if let Err(why) = self.restore_other_history(stream).await {
                        return why;
                    }
                    continue;
                }
                FeedEnd::SwitchTo(other) => {
                    place = other;
                    continue;
                }
                FeedEnd::Broken { why, had_events } => {
                    failures = if had_events { 0 } else { failures.saturating_add(1) };
                    tracing::warn!(node = %self.shared.node, %journal, why, "leaving the feed for another \
                                                                             one");
                }
            }
            sleep(self.backoff(failures)).await;
            place = (place + 1) % self.journals.len();
        }
    }

    /// The pause before the next attempt. Doubles after every round in which all journal nodes
    /// failed, with jitter.
    fn backoff(&mut self, failures: u32) -> Duration {
        let config = &self.shared.config;
        let rounds = failures / u32::try_from(self.journals.len()).unwrap_or(u32::MAX).max(1);
        let ceiling = config
            .feed_backoff_ms
            .saturating_mul(1 << rounds.min(16))
            .min(config.feed_backoff_max_ms);
        Duration::from_millis(ceiling).mul_f64(self.rng.random_range(0.5..=1.0))
    }

    async fn open(&self, journal: &NodeName, map: &RangeMap) -> Result<Messages<FeedBatch>, String> {
        let mut client = JournalClient::new(self.env.network.transport(journal))
            .max_decoding_message_size(limits::MAX_MESSAGE_BYTES)
            .max_encoding_message_size(limits::MAX_MESSAGE_BYTES);
        let request = FeedRequest {
            subscriber: self.shared.node.to_string(),
            streams: streams(map)
                .into_iter()
                .map(|stream| FeedStart {
                    stream: stream.0,
                    after_lsn: self.intake.lsn(stream).0,
                })
                .collect(),
        };
        match timeout(OPEN_TIMEOUT, client.feed(direct::subscription(request))).await {
            Ok(Ok(feed)) => Ok(direct::replies(feed)),
            Ok(Err(status)) => Err(describe(&status)),
            Err(_) => Err(format!("did not open the feed in {OPEN_TIMEOUT:?}")),
        }
    }

    async fn follow(&mut self, place: usize, journal: &NodeName) -> FeedEnd {
        let map = self.shared.owners.map();
        for stream in streams(&map) {
            if self.known.insert(stream) {
                let lsn = self.intake.lsn(stream).0;
                tracing::trace!(target: events::TARGET, event = "followed", stream = stream.0, lsn);
            }
        }
        match self
            .history()
            .check_feed(journal, self.intake.progress(), &map)
            .await
        {
            FeedCheck::Continues => {}
            // Restored before any range is closed: then no read can have been answered.
            FeedCheck::Trimmed(trimmed) => return FeedEnd::Trimmed(trimmed),
            FeedCheck::OtherHistory(stream) => return FeedEnd::OtherHistory(stream),
            FeedCheck::NoAnswer => return broken("it does not answer what it holds", false),
            FeedCheck::Lags(stream) => {
                return broken(
                    &format!("it lacks what was applied here of stream {stream}"),
                    false,
                );
            }
        }
        let mut feed = match self.open(journal, &map).await {
            Ok(feed) => feed,
            Err(why) => {
                return FeedEnd::Broken {
                    why,
                    had_events: false,
                };
            }
        };
        Figures::add(&self.shared.figures.feeds_opened, 1);
        self.shared.figures.feed_connected.store(true, Ordering::Relaxed);
        self.shared.forget_announced();
        self.shared.follow(Some(journal.clone()));
        let pause = Duration::from_millis(self.shared.config.feed_return_ms);
        let pause = pause.mul_f64(self.rng.random_range(0.5..=1.0));
        let feeds = self.feeds();
        let mut nearer = Dormant::new(feeds.clone().wait_for_nearer(place, pause));
        let mut ahead = Dormant::new(feeds.wait_for_one_ahead(place));
        tracing::info!(node = %self.shared.node, %journal, "following the feed");
        let quiet = Duration::from_millis(self.shared.config.feed_quiet_ms);
        let mut heard = Instant::now();
        // Answers of owners do not count as messages of the feed.
        let mut silent_at = heard + quiet;
        let mut had_events = false;
        loop {
            let next = tokio::select! {
                biased;
                next = timeout_at(silent_at, feed.next()) => next,
                Some(answer) = self.answers.recv() => {
                    self.intake.offer(answer);
                    if let Err(error) = self.apply_gathered().await {
                        return error.into();
                    }
                    continue;
                }
                nearer = &mut nearer => return FeedEnd::SwitchTo(nearer),
                other = &mut ahead => {
                    tracing::warn!(node = %self.shared.node, %journal, "another journal node has more \
                                                                        entries: switching to its feed");
                    return FeedEnd::SwitchTo(other);
                }
            };
            let current = self.shared.owners.map();
            if !Arc::ptr_eq(&current, &map) && streams(&current) != streams(&map) {
                return FeedEnd::MapChanged;
            }
            let batch = match next {
                Err(_) if self.shared.is_behind() => {
                    let why = format!("silent for {:?} although there is more", heard.elapsed());
                    return FeedEnd::Broken { why, had_events };
                }
                Err(_) => {
                    silent_at = Instant::now() + quiet;
                    continue;
                }
                Ok(None) => return broken("the feed ended", had_events),
                Ok(Some(Err(status))) => return broken(&describe(&status), had_events),
                Ok(Some(Ok(batch))) => batch,
            };
            heard = Instant::now();
            silent_at = heard + quiet;
            had_events |= !batch.events.is_empty();
            if let Err(left) = self.take(batch, &mut feed, had_events).await {
                return left;
            }
            // Applying may take milliseconds: let other tasks run during a long backlog.
            if heard.elapsed() >= LONG_BATCH {
                tokio::task::yield_now().await;
            }
        }
    }

    fn feeds(&self) -> FeedSelector {
        FeedSelector::new(
            self.shared.clone(),
            self.env.network.clone(),
            self.journals.clone(),
        )
    }

    /// Applies the gathered batch with the owners' answers that have arrived, so that a busy feed
    /// does not delay them.
    async fn apply_gathered(&mut self) -> Result<(), StoreError> {
        while let Ok(answer) = self.answers.try_recv() {
            self.intake.offer(answer);
        }
        let gathered = self.intake.drain();
        self.apply(gathered).await
    }

    /// Takes one message and others that have already arrived, up to the size of a batch, and
    /// applies them together.
    async fn take(
        &mut self,
        first: FeedBatch,
        feed: &mut Messages<FeedBatch>,
        had_events: bool,
    ) -> Result<(), FeedEnd> {
        let map = self.shared.owners.map();
        let mut next = Some(Ok(first));
        let mut fault = None;
        let mut messages = 1;
        while let Some(message) = next.take() {
            match message {
                Ok(batch) => {
                    let taken = batch
                        .events
                        .into_iter()
                        .try_for_each(|event| self.intake.take(event, &map));
                    if let Err(error) = taken {
                        fault = Some(match error {
                            FeedFault::Broken(_) => broken(&error.to_string(), had_events),
                            FeedFault::Violation(_) => FeedEnd::Failed(error.to_string()),
                            FeedFault::Trimmed { stream, base } => {
                                FeedEnd::Trimmed(TrimmedStream { stream, base })
                            }
                        });
                        break;
                    }
                }
                Err(status) => {
                    fault = Some(broken(&describe(&status), had_events));
                    break;
                }
            }
            if messages < MAX_MESSAGES && self.intake.bytes() < self.shared.config.apply_batch_bytes {
                messages += 1;
                next = feed.next().now_or_never().flatten();
            }
        }
        // Events before a fault are valid and are applied. After a violation of I6 nothing is,
        // because the node must stop answering.
        if !matches!(fault, Some(FeedEnd::Failed(_))) {
            self.apply_gathered().await?;
        }
        fault.map_or(Ok(()), Err)
    }

    async fn apply(&self, gathered: Gathered) -> Result<(), StoreError> {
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
            for (stream, progress) in &gathered.batch.progress {
                self.shared.note_applied(*stream, progress.position.lsn);
            }
            let figures = &self.shared.figures;
            let applied = (gathered.batch.versions.len() + gathered.batch.deletions.len()) as u64;
            Figures::add(&figures.entries_applied, gathered.entries);
            Figures::add(&figures.versions_applied, applied);
            if let Some(at) = gathered.batch.newest_deletion() {
                figures.newest_deletion.fetch_max(at.0, Ordering::Relaxed);
            }
            figures.times.apply.record(began.elapsed());
            self.env.reached("storage: applied").await;
        }
        if !gathered.closures.is_empty() || !gathered.closed_except.is_empty() {
            self.shared.closed.send_if_modified(|closed| {
                let mut rose = false;
                for (range, x) in gathered.closures {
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

fn broken(why: &str, had_events: bool) -> FeedEnd {
    FeedEnd::Broken {
        why: why.to_owned(),
        had_events,
    }
}

pub(crate) fn streams(map: &RangeMap) -> Vec<StreamId> {
    map.streams().into_iter().collect()
}

fn describe(status: &Status) -> String {
    KvError::from_status(status).map_or_else(|| status.to_string(), |error| error.to_string())
}
