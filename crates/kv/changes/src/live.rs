//! Returns each transaction as soon as it is committed and none can come before it (R21).
//!
//! ```text
//!              caught up
//! fetching ───────────────> following: journal nodes send their entries and closed timestamps
//!     ^                         │
//!     └── a feed breaks, the range map changes, or nothing has been released for a while
//! ```
//! All recovery is left to [`CommitReader`], with which it shares the merge.
//!
//! With one range, an entry is released when it arrives. With several, the others must be closed
//! through its timestamp. Their owners are asked immediately if the caller waits for that
//! transaction; otherwise the periodic closed timestamps do.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, FuturesUnordered, SelectAll};
use futures::{FutureExt, StreamExt, TryStreamExt};
use meridian_clock::wait_until_past;
use meridian_rpc::closure_streams::ClosureStreams;
use meridian_rpc::internal::entry::Kind;
use meridian_rpc::internal::feed_event::Event;
use meridian_rpc::internal::{CloseThroughRequest, Closure, FeedBatch, FeedRequest, FeedStart};
use meridian_rpc::journals::journal_client;
use meridian_rpc::journals::race::{Lsns, MARGIN, Race};
use meridian_rpc::network::links::Fitness;
use meridian_rpc::{Env, direct};
use meridian_types::mutation::{PATHS, Rule, is_broken};
use meridian_types::{Lsn, NodeName, RangeId, RangeMap, StreamId, Timestamp};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Status;

use crate::cut::{self, Cut};
use crate::marks::Marks;
use crate::reader::{CommitReader, ReadError};
use crate::{Batch, Transaction};

/// All owners are asked this often. So their ranges stay in use and are closed periodically.
const HEARTBEAT: Duration = Duration::from_millis(500);
/// Following ends when the position has not moved for this long.
const MAX_STALL: Duration = Duration::from_millis(1_500);
/// It also ends when the transactions that wait for another stream have this many bytes.
const MAX_WAITING_BYTES: usize = 64 << 20;
/// A rate limit: owners are asked once in this time on average, however many ranges and commits
/// there are.
const REQUEST_INTERVAL: Duration = Duration::from_micros(500);
/// The burst of that limit: this much time can be saved up.
const REQUEST_BURST: Duration = Duration::from_millis(10);
/// The pause after a failure that may repeat immediately.
const PAUSE: Duration = Duration::from_millis(20);
/// How often the followed journal nodes are compared with others, if there is a reason.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// A commit that arrives this long after its timestamp is such a reason.
const LATE: Duration = Duration::from_millis(150);

/// Whether the caller waits for a transaction, so that it is worth requests to owners.
pub type IsAwaited<'a> = &'a (dyn Fn(&Transaction) -> bool + Sync);

/// Reads all transactions that commit after a timestamp, each once and with little delay.
pub struct LiveReader {
    reader: CommitReader,
    following: Option<Following>,
}

impl LiveReader {
    /// Continues where this reader is.
    pub fn new(reader: CommitReader) -> Self {
        Self {
            reader,
            following: None,
        }
    }

    /// Waits for the next batch. Its `through` has certainly passed, so every read that begins
    /// afterwards sees its transactions (R3). Dropping the future may lose a batch.
    pub fn read<'a>(&'a mut self, is_awaited: IsAwaited<'a>) -> BoxFuture<'a, Result<Batch, ReadError>> {
        Box::pin(async move {
            self.reader.env.network.activity().note();
            if let Some(following) = &mut self.following {
                match following.read(&mut self.reader, is_awaited).await {
                    Ok(batch) => return Ok(batch),
                    Err(why) => tracing::debug!(why, "no longer following the journal"),
                }
                self.following = None;
            }
            let batch = self.reader.read().await?;
            wait_until_past(&*self.reader.env.clock, batch.through).await;
            if !batch.has_more {
                tracing::trace!(target: PATHS, path = "watch-live");
                self.following = Some(Following::open(&self.reader));
            }
            Ok(batch)
        })
    }
}

/// The messages of a journal node's feed. It ends with an error, which names the node.
type Feed = BoxStream<'static, Result<FeedBatch, (NodeName, Status)>>;

enum Answer {
    Closed(StreamId, Option<Closure>),
    /// The avoided journal node that was asked, if it has recovered.
    Probed(Option<NodeName>),
    /// The followed journal node that was compared, if another one is faster.
    Outrun(Option<NodeName>),
}

/// The feeds for one version of the range map.
struct Following {
    maps: watch::Receiver<Arc<RangeMap>>,
    streams: BTreeMap<RangeId, StreamId>,
    /// The journal node from which each stream comes.
    sources: BTreeMap<StreamId, NodeName>,
    /// The streams with a late commit since the last probe, each with the entry before it.
    late: Lsns,
    feeds: SelectAll<Feed>,
    marks: Marks,
    /// The newest transaction that the caller waits for.
    wanted: Timestamp,
    waiting_bytes: usize,
    owner_streams: Arc<ClosureStreams>,
    /// The streams whose owners have not answered yet.
    asked: BTreeSet<StreamId>,
    answers: FuturesUnordered<BoxFuture<'static, Answer>>,
    /// The requests so far are paid for until then.
    paid_until: Instant,
    heartbeat_at: Instant,
    probe_at: Instant,
    moved_at: Instant,
}

impl Following {
    fn open(reader: &CommitReader) -> Self {
        let mut maps = reader.owners.map_changes();
        let map = maps.borrow_and_update().clone();
        let position = reader.position();
        let mut marks = Marks::default();
        let mut sources = BTreeMap::new();
        let mut starts: BTreeMap<NodeName, Vec<FeedStart>> = BTreeMap::new();
        for stream in map.streams_since(position) {
            let last = reader.merge.last(stream);
            let retired = map.reshaping.retired.get(&stream);
            if retired.is_some_and(|retired| retired.last <= last) {
                continue;
            }
            marks.insert(stream, last, position);
            if let Some(retired) = retired {
                marks.on_closed(stream, retired.last, Timestamp::MAX);
            }
            if let Some(journal) = reader.voters(stream).into_iter().next() {
                let start = FeedStart {
                    stream: stream.0,
                    after_lsn: last.0,
                };
                starts.entry(journal.clone()).or_default().push(start);
                sources.insert(stream, journal);
            }
        }
        let feeds = starts
            .into_iter()
            .map(|(journal, streams)| feed(&reader.env, journal, streams));
        let now = Instant::now();
        Self {
            maps,
            streams: map.entries.iter().map(|range| (range.id, range.stream)).collect(),
            sources,
            late: Lsns::new(),
            feeds: stream::select_all(feeds),
            marks,
            wanted: position,
            waiting_bytes: 0,
            owner_streams: Arc::new(ClosureStreams::new(reader.env.network.clone())),
            asked: BTreeSet::new(),
            answers: FuturesUnordered::new(),
            paid_until: now,
            heartbeat_at: now,
            probe_at: now + PROBE_INTERVAL,
            moved_at: now,
        }
    }

    /// The next batch, or why following has to end.
    async fn read(&mut self, reader: &mut CommitReader, is_awaited: IsAwaited<'_>) -> Result<Batch, String> {
        loop {
            let now = Instant::now();
            let wake_at = self.ask(reader, now);
            let earliest = reader.env.clock.now().earliest;
            let complete = self.marks.complete();
            let through = match is_broken(Rule::WatchWait) {
                true => complete,
                false => complete.min(Timestamp(earliest.0.saturating_sub(1))),
            };
            let first = reader.merge.first_waiting().filter(|commit| *commit <= complete);
            // Ranges may be closed far ahead. The clock alone must not cause a batch each time.
            let is_due = match first {
                Some(commit) => commit <= through,
                None => through > reader.position() && now >= self.moved_at + PAUSE,
            };
            if is_due {
                self.moved_at = now;
                return Ok(self.release(reader, through));
            }
            if now >= self.moved_at + MAX_STALL || self.waiting_bytes > MAX_WAITING_BYTES {
                return Err("a stream holds the others back".to_owned());
            }
            let commit_wait = |commit: Timestamp| commit.since(through).min(HEARTBEAT);
            let wake_at = first.map_or(wake_at, |commit| wake_at.min(now + commit_wait(commit)));
            tokio::select! {
                biased;
                Some(answer) = self.answers.next() => self.on_answer(reader, answer)?,
                Ok(()) = self.maps.changed() => return Err("the range map has changed".to_owned()),
                Some(message) = self.feeds.next() => match message {
                    Ok(batch) => self.on_fed(reader, batch, is_awaited)?,
                    Err((journal, status)) => {
                        let why = format!("{journal}: {}", status.message());
                        reader.avoid(journal);
                        sleep(PAUSE).await;
                        return Err(why);
                    }
                },
                () = sleep_until(wake_at) => {}
            }
        }
    }

    fn release(&mut self, reader: &mut CommitReader, through: Timestamp) -> Batch {
        let ends = BTreeMap::new();
        let batch = reader.merge.release(&Cut { through, ends });
        let bytes = batch.transactions.iter().map(|txn| txn.payload.len());
        self.waiting_bytes = self.waiting_bytes.saturating_sub(bytes.sum());
        batch
    }

    fn on_fed(
        &mut self,
        reader: &mut CommitReader,
        batch: FeedBatch,
        is_awaited: IsAwaited<'_>,
    ) -> Result<(), String> {
        let late_before = reader.env.clock.now().earliest.saturating_sub(LATE);
        // The first new commit of each stream.
        let mut arrived: BTreeMap<StreamId, Timestamp> = BTreeMap::new();
        for event in batch.events {
            match event.event {
                Some(Event::Entry(fed)) => {
                    let (stream, entry) = (StreamId(fed.stream), fed.entry.unwrap_or_default());
                    let (lsn, mut commit) = (Lsn(entry.lsn), Timestamp::ZERO);
                    if entry.kind() == Kind::Commit {
                        commit = Timestamp(entry.timestamp);
                        arrived.entry(stream).or_insert(commit);
                        if commit < late_before {
                            self.late.insert(stream, reader.merge.last(stream));
                        }
                        self.waiting_bytes += entry.payload.len();
                    }
                    reader.merge.add(stream, Lsn(0), [entry])?;
                    self.marks.on_entry(stream, lsn, commit);
                }
                Some(Event::Closure(closed_ts)) => self.on_closed_ts(&closed_ts),
                Some(Event::Trimmed(trimmed)) => {
                    let (stream, base) = (StreamId(trimmed.stream), trimmed.base.unwrap_or_default());
                    // No cut leads past the trimmed leases of a range that was never written.
                    if Timestamp(base.last_commit) <= reader.position() {
                        reader
                            .merge
                            .add(stream, Lsn(base.position.unwrap_or_default().lsn), [])?;
                    }
                    return Err(format!("stream {stream} is trimmed"));
                }
                Some(Event::Skipped(_)) | None => return Err("a feed has left entries out".to_owned()),
            }
        }
        let complete = self.marks.complete();
        for (stream, first) in arrived {
            let known = self.wanted.max(complete);
            let newest_first = reader.merge.waiting(stream).rev();
            let mut new = newest_first.take_while(|txn| txn.commit >= first && txn.commit > known);
            if let Some(txn) = new.find(|txn| is_awaited(txn)) {
                self.wanted = txn.commit;
            }
        }
        Ok(())
    }

    /// Ignores the ranges of other versions of the map: a range has one stream for ever.
    fn on_closed_ts(&mut self, closed_ts: &Closure) {
        if let Some(stream) = self.streams.get(&RangeId(closed_ts.range)) {
            let own = closed_ts.after.iter().find(|after| after.stream == stream.0);
            let lsn = Lsn(own.map_or(0, |own| own.lsn));
            self.marks.on_closed(*stream, lsn, Timestamp(closed_ts.closed));
        }
    }

    fn on_answer(&mut self, reader: &mut CommitReader, answer: Answer) -> Result<(), String> {
        match answer {
            Answer::Closed(stream, closed_ts) => {
                self.asked.remove(&stream);
                if let Some(closed_ts) = closed_ts {
                    self.on_closed_ts(&closed_ts);
                }
            }
            Answer::Probed(Some(journal)) => {
                reader.avoided.retain(|avoided| *avoided != journal);
                return Err(format!("{journal} is nearer"));
            }
            Answer::Outrun(Some(journal)) => {
                let why = format!("{journal} is slow");
                reader.avoid(journal);
                return Err(why);
            }
            Answer::Probed(None) | Answer::Outrun(None) => {}
        }
        Ok(())
    }

    /// Sends the requests that are due. Returns when the next ones are.
    fn ask(&mut self, reader: &CommitReader, now: Instant) -> Instant {
        if now >= self.probe_at {
            self.probe_at = now + PROBE_INTERVAL;
            self.probe(reader);
            self.race_late_sources(reader);
        }
        if now >= self.heartbeat_at {
            self.heartbeat_at = now + HEARTBEAT;
            let all: Vec<StreamId> = self.streams.values().copied().collect();
            self.ask_owners(reader, all, reader.env.clock.now().earliest);
        }
        let lacking = self.marks.lacking(self.wanted);
        let lacking: Vec<StreamId> = lacking.filter(|stream| !self.asked.contains(stream)).collect();
        if lacking.is_empty() {
            return self.heartbeat_at;
        }
        let debt = self.paid_until.saturating_duration_since(now);
        if debt > REQUEST_BURST {
            return self.heartbeat_at.min(now + (debt - REQUEST_BURST));
        }
        self.paid_until = now + debt + REQUEST_INTERVAL.mul_f64(lacking.len() as f64);
        self.ask_owners(reader, lacking, self.wanted);
        self.heartbeat_at
    }

    fn ask_owners(&mut self, reader: &CommitReader, streams: Vec<StreamId>, through: Timestamp) {
        for stream in streams {
            if !self.asked.insert(stream) {
                continue;
            }
            let request = CloseThroughRequest {
                follower: self.sources.get(&stream).cloned().unwrap_or_default().0,
                ..cut::request(stream, through)
            };
            let (owners, owner_streams) = (reader.owners.clone(), self.owner_streams.clone());
            let answer = async move {
                let call = move |owner: NodeName| async move { owner_streams.ask(&owner, request).await };
                let closed_ts = cut::ask_owner(&owners, stream, call).await;
                if let Err(error) = &closed_ts {
                    tracing::debug!(%stream, %error, "the owner gave no closed timestamp");
                    sleep(PAUSE).await;
                }
                Answer::Closed(stream, closed_ts.ok())
            };
            self.answers.push(answer.boxed());
        }
    }

    /// Finds out whether the nearest journal nodes that are not followed keep up again.
    fn probe(&mut self, reader: &CommitReader) {
        let map = reader.owners.map();
        let is_steady = |node: &NodeName| reader.env.network.links().fitness(node) == Fitness::Steady;
        let mut pairs: BTreeMap<(NodeName, NodeName), Lsns> = BTreeMap::new();
        for (stream, source) in &self.sources {
            let nearest = reader.journals.voters(&map, *stream).into_iter().next();
            if let Some(nearest) = nearest.filter(|nearest| nearest != source && is_steady(nearest)) {
                let read = pairs.entry((nearest, source.clone())).or_default();
                read.insert(*stream, reader.merge.last(*stream));
            }
        }
        for ((nearest, source), read) in pairs {
            let race = race_for(reader, &read);
            let answer = async move {
                let keeps_up = race.keeps_up(&nearest, &source, &read).await;
                Answer::Probed(keeps_up.then_some(nearest))
            };
            self.answers.push(answer.boxed());
        }
    }

    /// Finds out whether others are faster than the journal nodes whose commits came late.
    fn race_late_sources(&mut self, reader: &CommitReader) {
        let late = std::mem::take(&mut self.late).into_iter();
        let one_of_each =
            late.filter_map(|(stream, lsn)| Some((self.sources.get(&stream)?.clone(), (stream, lsn))));
        for (source, (stream, lsn)) in BTreeMap::from_iter(one_of_each) {
            let read = Lsns::from([(stream, lsn)]);
            let race = race_for(reader, &read);
            let group = reader.voters(stream);
            let answer = async move {
                let faster = race.faster(&source, &group, &read).await;
                Answer::Outrun(faster.map(|_| source))
            };
            self.answers.push(answer.boxed());
        }
    }
}

fn race_for(reader: &CommitReader, read: &Lsns) -> Race {
    Race {
        network: reader.env.network.clone(),
        streams: read.keys().copied().collect(),
        margin: MARGIN,
    }
}

fn feed(env: &Env, journal: NodeName, streams: Vec<FeedStart>) -> Feed {
    let request = FeedRequest {
        subscriber: format!("watches of {}", env.node),
        streams,
        is_partial: true,
        filter: None,
    };
    let mut client = journal_client(&env.network, &journal);
    let opened = async move {
        client
            .feed(direct::subscription(request))
            .await
            .map(direct::replies)
    };
    let ended = stream::iter([Err(Status::unavailable("its feed has ended"))]);
    let messages = stream::once(opened.boxed()).try_flatten().chain(ended);
    messages.map_err(move |status| (journal.clone(), status)).boxed()
}
