//! The task of one call: starts and ends its watches, and sends their updates.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use meridian_access::Rights;
use meridian_clock::wait_until_past;
use meridian_rpc::direct::Messages;
use meridian_rpc::dormant::Dormant;
use meridian_rpc::error::KvResult;
use meridian_rpc::v1::{WatchRequest, WatchResponse, WatchStart, WatchUpdate};
use meridian_rpc::{KvError, carry};
use meridian_types::{KeyRange, Timestamp, table_keys, watched_spans};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep_until};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::catch_up::{CatchUp, Gap};
use super::commit::Chunk;
use super::feed::Feed;
use super::quota::Quota;
use super::recent::Overtaken;
use super::responses::Responses;
use super::watches::{Delivery, Watch, Watches};
use crate::buffer::check_bound;
use crate::client::Client;
use crate::processor::Processor;
use crate::scan::requested_range;

/// The bounds of the time between two progress marks, in milliseconds.
const MIN_PROGRESS_MS: u64 = 50;
const MAX_PROGRESS_MS: u64 = 1_000;
const MAX_TICK: Duration = Duration::from_millis(MAX_PROGRESS_MS);
/// A position further in the future is a mistake, which would make the watch skip commits.
const MAX_AHEAD: Duration = Duration::from_secs(60);
/// Two messages wait for the client, and one slot is reserved for the final error.
const QUEUE: usize = 3;

/// Starts to serve a call.
pub(crate) fn open(
    processor: Arc<Processor>,
    client: Client,
    requests: Messages<WatchRequest>,
) -> KvResult<Messages<WatchResponse>> {
    processor.check_ready()?;
    let feed = processor.feed.clone();
    let quota = Quota::new(feed.clone(), client.usage)?;
    let (output, responses) = mpsc::channel(QUEUE);
    let last = output.clone().try_reserve_owned().ok();
    let (gone, draining) = (output.clone(), processor.draining.clone());
    let wake = Arc::new(Notify::new());
    let mut call = Call {
        number: feed.add_call(wake.clone()),
        processor,
        feed,
        rights: client.rights,
        quota,
        current: Watches::default(),
        behind: Watches::default(),
        catch_up: None,
        responses: Responses::default(),
        output,
        tick_at: Instant::now() + MAX_TICK,
    };
    carry::spawn(async move {
        let ended = tokio::select! {
            biased;
            () = Dormant::new(gone.closed()) => Ok(()),
            () = Dormant::new(draining.cancelled()) => Err(KvError::unavailable("the node is shutting down")),
            ended = call.run(requests, &wake) => ended,
        };
        if let (Err(error), Some(last)) = (ended, last) {
            last.send(Err(Status::from(error)));
        }
    });
    Ok(ReceiverStream::new(responses).boxed())
}

struct Call {
    processor: Arc<Processor>,
    feed: Arc<Feed>,
    /// Its number at the feed.
    number: u64,
    rights: Rights,
    quota: Quota,
    /// The watches that have joined the recent commits.
    current: Watches,
    /// The others. While there is a reader, they have been sent everything up to its position.
    behind: Watches,
    catch_up: Option<CatchUp>,
    responses: Responses,
    output: mpsc::Sender<Result<WatchResponse, Status>>,
    /// When progress marks are due.
    tick_at: Instant,
}

enum Wake {
    Tick,
    Request(Option<Result<WatchRequest, Status>>),
    CaughtUp(Result<Chunk, Gap>),
    Commits,
}

impl Call {
    async fn run(&mut self, mut requests: Messages<WatchRequest>, wake: &Notify) -> KvResult<()> {
        let mut tick = pin!(sleep_until(self.tick_at));
        let mut has_requests = true;
        while has_requests || self.count() > 0 {
            if tick.deadline() != self.tick_at {
                tick.as_mut().reset(self.tick_at);
            }
            let woken = tokio::select! {
                biased;
                () = &mut tick => Wake::Tick,
                request = requests.next(), if has_requests => Wake::Request(request),
                chunk = next_chunk(&mut self.catch_up) => Wake::CaughtUp(chunk),
                () = wake.notified() => Wake::Commits,
            };
            let is_tick = matches!(woken, Wake::Tick);
            match woken {
                Wake::Request(Some(Ok(request))) => self.on_request(request).await?,
                Wake::Request(Some(Err(status))) => return Err(broken(&status)),
                Wake::Request(None) => has_requests = false,
                Wake::CaughtUp(Ok(chunk)) => self.on_caught_up(chunk).await?,
                Wake::CaughtUp(Err(gap)) => self.on_gap(gap)?,
                Wake::Tick | Wake::Commits => {}
            }
            // In every round, so that watches that are behind do not starve the others.
            let through = self.follow().await?;
            if is_tick {
                self.on_tick(through).await?;
            }
            self.responses.close();
            self.send_full().await?;
            self.tidy();
        }
        Ok(())
    }

    fn count(&self) -> usize {
        self.current.count() + self.behind.count()
    }

    async fn on_request(&mut self, request: WatchRequest) -> KvResult<()> {
        for id in request.cancel {
            self.remove(id);
        }
        self.quota.shrink_to(self.count());
        // R1 and R3: every acknowledged commit is at or below it, and after the wait no new one is.
        let present = self.feed.env.clock.now().latest;
        if request.start.iter().any(|start| start.after.is_none()) {
            wait_until_past(&*self.feed.env.clock, present).await;
        }
        for start in request.start {
            let id = start.id;
            if self.current.has(id) || self.behind.has(id) {
                return Err(KvError::invalid(format!(
                    "watch {id} is running already: use another id"
                )));
            }
            match self.admit(start, present) {
                Ok(watch) => {
                    self.responses.started(id, watch.position);
                    self.tick_at = self.tick_at.min(watch.due + watch.every);
                    self.place(watch);
                }
                Err(error) => self.responses.failed(vec![id], &error),
            }
            self.send_full().await?;
        }
        Ok(())
    }

    fn admit(&mut self, start: WatchStart, present: Timestamp) -> KvResult<Watch> {
        // Copied, so that a watch does not keep the whole request in memory.
        let bound = |bytes: &Bytes| check_bound(bytes).map(|()| Bytes::copy_from_slice(bytes));
        let keys = requested_range(bound(&start.start)?, bound(&start.end)?, bound(&start.prefix)?);
        if start.with_tables {
            self.rights.change_tables()?;
        }
        let spans = watched_spans(&keys, start.with_tables);
        if spans.is_empty() {
            return Err(KvError::invalid(
                "the range is empty, or has only keys of SQL and of the system: watch other keys",
            ));
        }
        for span in &spans {
            self.rights.scan(span.clone())?;
        }
        let position = start.after.map_or(present, Timestamp);
        if position > present.saturating_add(MAX_AHEAD) {
            return Err(KvError::invalid(format!(
                "after {position} is in the future: the time is {present}"
            )));
        }
        let min_start = self.processor.config.restored_at;
        if position < min_start {
            return Err(KvError::SnapshotTooOld { min_start });
        }
        let every = match start.progress_ms {
            0 => MAX_PROGRESS_MS,
            ms @ MIN_PROGRESS_MS..=MAX_PROGRESS_MS => ms,
            ms => {
                let what =
                    format!("progress_ms is {ms}, but must be from {MIN_PROGRESS_MS} to {MAX_PROGRESS_MS}");
                return Err(KvError::invalid(what));
            }
        };
        self.quota.grow()?;
        Ok(Watch {
            id: start.id,
            spans: spans.into(),
            position,
            every: Duration::from_millis(every),
            due: Instant::now(),
        })
    }

    /// Lets a watch join the recent commits, or else catch up.
    fn place(&mut self, watch: Watch) {
        if self
            .feed
            .lock()
            .recent
            .join(self.number, &watch.spans, watch.position)
        {
            self.current.insert(watch);
            return;
        }
        if let Some(passed) = self.catch_up.take_if(|reader| reader.position > watch.position) {
            for other in self.behind.drain(passed.position) {
                self.behind.insert(other);
            }
        }
        self.behind.insert(watch);
    }

    fn remove(&mut self, id: u64) {
        if let Some(watch) = self.current.remove(id) {
            self.feed.lock().recent.leave(self.number, &watch.spans);
        }
        self.behind.remove(id);
    }

    /// Starts or stops the reader, and gives back the quota of watches that have ended.
    fn tidy(&mut self) {
        self.quota.shrink_to(self.count());
        // When the oldest watch ends, the others must not wait for commits that only it needed.
        let behind = &self.behind;
        self.catch_up
            .take_if(|reader| behind.iter().all(|watch| watch.position > reader.position));
        if self.catch_up.is_none() {
            let oldest = self.behind.iter().map(|watch| watch.position).min();
            self.catch_up = oldest.map(|position| CatchUp::start(self.feed.clone(), position));
        }
    }

    /// Sends the next recent commits. Returns how far the current watches are complete.
    async fn follow(&mut self) -> KvResult<Timestamp> {
        let taken = self.feed.lock().recent.take(self.number);
        match taken {
            Ok(mut chunk) => {
                while !chunk.commits.is_empty() {
                    let deliveries = self.current.step(&mut chunk);
                    self.deliver(deliveries).await?;
                }
                Ok(chunk.through)
            }
            Err(Overtaken(through)) => {
                for watch in self.current.drain(through) {
                    self.feed.lock().recent.leave(self.number, &watch.spans);
                    self.place(watch);
                }
                Ok(through)
            }
        }
    }

    async fn on_caught_up(&mut self, mut chunk: Chunk) -> KvResult<()> {
        while !chunk.commits.is_empty() {
            let deliveries = self.behind.step(&mut chunk);
            self.deliver(deliveries).await?;
        }
        if let Some(reader) = &mut self.catch_up {
            reader.position = chunk.through;
        }
        let start = self.feed.lock().recent.start();
        if chunk.through >= start {
            for watch in self.behind.drain(chunk.through) {
                self.place(watch);
            }
        }
        Ok(())
    }

    /// Ends the watches that need what cannot be read.
    fn on_gap(&mut self, gap: Gap) -> KvResult<()> {
        if matches!(gap.error, KvError::Unavailable { .. }) {
            // The client then calls another node.
            return Err(gap.error);
        }
        let reached = self
            .catch_up
            .take()
            .map_or(Timestamp::ZERO, |reader| reader.position);
        let mut ended = Vec::new();
        for watch in self.behind.drain(reached) {
            match watch.position < gap.through {
                true => ended.push(watch.id),
                false => self.place(watch),
            }
        }
        if !ended.is_empty() {
            self.responses.failed(ended, &gap.error);
        }
        Ok(())
    }

    /// Sends the progress marks. The current watches are complete through `through`.
    async fn on_tick(&mut self, through: Timestamp) -> KvResult<()> {
        self.processor.check_ready()?;
        let now = Instant::now();
        let periods = self
            .current
            .iter()
            .chain(self.behind.iter())
            .map(|watch| watch.every)
            .min();
        self.tick_at = now + periods.unwrap_or(MAX_TICK);
        let mut marks = self.current.marks(through, now, self.tick_at);
        if let Some(reader) = &self.catch_up {
            marks.extend(self.behind.marks(reader.position, now, self.tick_at));
        }
        if marks.is_empty() {
            self.responses.close();
            self.send_full().await?;
            return self.send(Vec::new()).await;
        }
        self.deliver(marks).await
    }

    async fn deliver(&mut self, deliveries: Vec<Delivery>) -> KvResult<()> {
        for delivery in deliveries {
            match still_reads(&self.rights, &delivery.spans) {
                Ok(()) => self.responses.add(delivery),
                Err(error) => {
                    for id in &delivery.ids {
                        self.remove(*id);
                    }
                    self.responses.failed(delivery.ids, &error);
                }
            }
            self.send_full().await?;
        }
        // Many overlapping watches must not keep the thread from commits.
        tokio::task::coop::consume_budget().await;
        Ok(())
    }

    async fn send_full(&mut self) -> KvResult<()> {
        while let Some(updates) = self.responses.take_full() {
            self.send(updates).await?;
        }
        Ok(())
    }

    async fn send(&mut self, updates: Vec<WatchUpdate>) -> KvResult<()> {
        let server_position = self.feed.position().0;
        let response = Ok(WatchResponse {
            updates,
            server_position,
        });
        let timeout = Duration::from_millis(self.processor.config.slow_client_ms);
        self.output.send_timeout(response, timeout).await.map_err(|_| {
            KvError::unavailable(format!(
                "the client has read nothing for {timeout:?}: start the watches again"
            ))
        })
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        for watch in self.current.iter() {
            self.feed.lock().recent.leave(self.number, &watch.spans);
        }
        self.feed.remove_call(self.number);
    }
}

async fn next_chunk(catch_up: &mut Option<CatchUp>) -> Result<Chunk, Gap> {
    match catch_up {
        Some(reader) => reader.next().await,
        None => std::future::pending().await,
    }
}

/// Refuses an update if the user has lost the permission for it.
fn still_reads(rights: &Rights, spans: &[KeyRange]) -> KvResult<()> {
    spans.iter().try_for_each(|span| {
        if span.overlaps(&table_keys()) {
            rights.change_tables()?;
        }
        rights.still_reads(span)
    })
}

fn broken(status: &Status) -> KvError {
    KvError::unavailable(format!(
        "the requests of the call broke off: {}",
        status.message()
    ))
}
