//! A fake journal whose feed a test controls.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use meridian_protocol::closing::{Closure, FeedGate};
use meridian_rpc::KvError;
use meridian_rpc::internal::entry::Kind;
use meridian_rpc::internal::feed_event::Event;
use meridian_rpc::internal::journal_server::Journal;
use meridian_rpc::internal::{
    AppendBatch, AppendReplyBatch, CheckpointedRequest, CheckpointedResponse, Closure as ClosureMessage,
    Entry, FeedBatch, FeedEntry, FeedEvent, FeedRequest, FenceRequest, FenceResponse, LogBase, Position,
    ReadRequest, ReadResponse, StateRequest, StateResponse, StreamLsn, StreamState, Trimmed, Voters,
    WatchBatch, WatchRequest,
};
use meridian_types::{Epoch, Lsn, RangeId, StreamId, Timestamp};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

type Messages<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// One event. Entries belong to stream 1.
#[derive(Clone)]
pub enum Fact {
    Entry(Entry),
    Closed { range: u64, x: u64, after: u64 },
}

/// The log that all nodes of the journal hold.
#[derive(Clone, Default)]
pub struct Log {
    facts: Arc<Mutex<Vec<Fact>>>,
    length: Arc<watch::Sender<usize>>,
}

impl Log {
    pub fn push(&self, fact: Fact) {
        let mut facts = self.facts.lock();
        facts.push(fact);
        self.length.send_replace(facts.len());
    }

    pub fn last_lsn(&self) -> u64 {
        let facts = self.facts.lock();
        let lsns = facts.iter().map(|fact| match fact {
            Fact::Entry(entry) => entry.lsn,
            Fact::Closed { .. } => 0,
        });
        lsns.max().unwrap_or(0)
    }

    /// All events so far.
    pub fn copy(&self) -> Vec<Fact> {
        self.facts.lock().clone()
    }

    /// Replaces the log with a separate copy.
    pub fn put_back(&self, copy: Vec<Fact>) {
        *self.facts.lock() = copy;
    }

    fn get(&self, index: usize) -> Option<Fact> {
        self.facts.lock().get(index).cloned()
    }
}

/// How a node treats its subscribers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mood {
    Well,
    /// Sends nothing.
    Silent,
    /// Repeatedly sends useless batches, and lacks entries that others have, while other streams
    /// progress.
    Behind,
    /// Is being rebuilt after it lost its disk; feeds nothing.
    Rebuilt,
    /// Refuses new feeds and ends open ones.
    Down,
    /// Omits the entry with this lsn.
    Skips(u64),
    /// Lacks the entries after this one.
    Lacks(u64),
    /// Has the entries after this one on its disk, but does not know that they are committed.
    Unsure(u64),
}

impl Mood {
    fn has(self, entry: &Entry) -> bool {
        match self {
            Self::Rebuilt => false,
            Self::Lacks(last) => entry.lsn <= last,
            _ => true,
        }
    }
}

/// One journal node.
#[derive(Clone)]
pub struct FakeJournal {
    pub log: Log,
    pub mood: Arc<watch::Sender<Mood>>,
    /// The `after_lsn` of each subscriber's request.
    pub subscriptions: Arc<Mutex<Vec<u64>>>,
    /// The checkpoint positions that storage nodes reported.
    pub reported: Arc<Mutex<Vec<CheckpointedRequest>>>,
    /// Entries up to this lsn are trimmed; 0 if none.
    pub base: Arc<watch::Sender<u64>>,
    /// The newest list of voters in its log.
    pub voters: Arc<watch::Sender<Option<Voters>>>,
    /// How late its feeds and its state arrive.
    pub delay: Arc<watch::Sender<Duration>>,
    /// How often it was asked for its state.
    pub states_asked: Arc<watch::Sender<u64>>,
}

impl FakeJournal {
    pub fn new(log: Log) -> Self {
        Self {
            log,
            mood: Arc::new(watch::Sender::new(Mood::Well)),
            subscriptions: Arc::default(),
            reported: Arc::default(),
            base: Arc::new(watch::Sender::new(0)),
            voters: Arc::default(),
            delay: Arc::default(),
            states_asked: Arc::default(),
        }
    }

    async fn travel(&self) {
        let delay = *self.delay.borrow();
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
    }

    /// The entries on its disk.
    fn entries(&self) -> Vec<Entry> {
        let mood = *self.mood.borrow();
        let facts = self.log.copy().into_iter();
        let entries = facts.filter_map(|fact| match fact {
            Fact::Entry(entry) if mood.has(&entry) => Some(entry),
            _ => None,
        });
        entries.collect()
    }

    pub fn subscriptions(&self) -> Vec<u64> {
        self.subscriptions.lock().clone()
    }

    async fn feed_to(self, after: u64, out: mpsc::Sender<Result<FeedBatch, Status>>) {
        let mut gate = FeedGate::new([(StreamId(1), Lsn(after))]);
        let mut length = self.log.length.subscribe();
        let mut mood = self.mood.subscribe();
        let mut next = 0;
        loop {
            let current = *mood.borrow_and_update();
            if current == Mood::Down {
                let _ = out.send(Err(Status::unavailable("journal node goes down"))).await;
                return;
            }
            length.borrow_and_update();
            let mut events = Vec::new();
            while !matches!(current, Mood::Silent | Mood::Behind | Mood::Rebuilt)
                && let Some(fact) = self.log.get(next)
            {
                next += 1;
                events.extend(pass(&mut gate, fact, after, current));
            }
            if !events.is_empty() {
                self.travel().await;
            }
            let chatters = current == Mood::Behind;
            if (chatters || !events.is_empty()) && out.send(Ok(FeedBatch { events })).await.is_err() {
                return;
            }
            tokio::select! {
                _ = length.changed() => {}
                _ = mood.changed() => {}
                () = tokio::time::sleep(Duration::from_millis(10)), if chatters => {}
                () = out.closed() => return,
            }
        }
    }
}

fn pass(gate: &mut FeedGate, fact: Fact, after: u64, mood: Mood) -> Vec<FeedEvent> {
    let passed = match fact {
        Fact::Entry(entry) if entry.lsn <= after || mood == Mood::Skips(entry.lsn) => return vec![],
        Fact::Entry(entry) if !mood.has(&entry) => return vec![],
        Fact::Entry(entry) if matches!(mood, Mood::Unsure(last) if entry.lsn > last) => return vec![],
        Fact::Entry(entry) => {
            let lsn = Lsn(entry.lsn);
            let event = Event::Entry(FeedEntry {
                stream: 1,
                entry: Some(entry),
            });
            let closed_timestamps = gate.on_sent(StreamId(1), lsn).into_iter().map(closed_ts_event);
            return std::iter::once(FeedEvent { event: Some(event) })
                .chain(closed_timestamps)
                .collect();
        }
        Fact::Closed { range, x, after } => gate.offer(Closure {
            range: RangeId(range),
            epoch: Epoch(1),
            x: Timestamp(x),
            after: vec![(StreamId(1), Lsn(after))],
        }),
    };
    passed.into_iter().map(closed_ts_event).collect()
}

fn closed_ts_event(closed_ts: Closure) -> FeedEvent {
    let after = closed_ts.after.iter().map(|(stream, lsn)| StreamLsn {
        stream: stream.0,
        lsn: lsn.0,
    });
    let closed_ts = ClosureMessage {
        range: closed_ts.range.0,
        epoch: closed_ts.epoch.0,
        closed: closed_ts.x.0,
        after: after.collect(),
    };
    FeedEvent {
        event: Some(Event::Closure(closed_ts)),
    }
}

fn position(entry: &Entry) -> Position {
    Position {
        epoch: entry.epoch,
        lsn: entry.lsn,
    }
}

/// The last commit among the entries up to `lsn`.
fn last_commit(entries: &[Entry], lsn: u64) -> u64 {
    let commits = entries
        .iter()
        .filter(|entry| entry.lsn <= lsn && entry.kind == Kind::Commit as i32);
    commits.last().map_or(0, |commit| commit.timestamp)
}

fn log_base(entries: &[Entry], lsn: u64) -> LogBase {
    LogBase {
        position: entries.iter().find(|entry| entry.lsn == lsn).map(position),
        last_commit: last_commit(entries, lsn),
        ..LogBase::default()
    }
}

fn trimmed(base: LogBase) -> FeedEvent {
    FeedEvent {
        event: Some(Event::Trimmed(Trimmed {
            stream: 1,
            base: Some(base),
        })),
    }
}

/// A feed that sends this batch and ends.
fn once<T>(what: T) -> mpsc::Receiver<T> {
    let (out, feed) = mpsc::channel(1);
    let _ = out.try_send(what);
    feed
}

fn not_played<T>() -> Result<Response<T>, Status> {
    Err(Status::unimplemented("not played in these tests"))
}

#[tonic::async_trait]
impl Journal for FakeJournal {
    type AppendStream = Messages<AppendReplyBatch>;
    type ReadStream = Messages<ReadResponse>;
    type FeedStream = ReceiverStream<Result<FeedBatch, Status>>;

    async fn feed(&self, request: Request<FeedRequest>) -> Result<Response<Self::FeedStream>, Status> {
        let after = request
            .into_inner()
            .streams
            .iter()
            .find(|start| start.stream == 1)
            .unwrap()
            .after_lsn;
        if *self.mood.borrow() == Mood::Down {
            return Err(Status::unavailable("journal node is down"));
        }
        self.subscriptions.lock().push(after);
        let base = *self.base.borrow();
        if after < base {
            let events = vec![trimmed(log_base(&self.entries(), base))];
            return Ok(Response::new(ReceiverStream::new(once(Ok(FeedBatch { events })))));
        }
        let (out, feed) = mpsc::channel(16);
        tokio::spawn(self.clone().feed_to(after, out));
        Ok(Response::new(ReceiverStream::new(feed)))
    }

    async fn fence(&self, _: Request<FenceRequest>) -> Result<Response<FenceResponse>, Status> {
        not_played()
    }

    /// A faulty node does not know how far the others are.
    async fn state(&self, request: Request<StateRequest>) -> Result<Response<StateResponse>, Status> {
        let mood = *self.mood.borrow();
        if mood == Mood::Down {
            return Err(Status::unavailable("journal node is down"));
        }
        let (is_well, is_rebuilt) = (mood == Mood::Well, mood == Mood::Rebuilt);
        let (entries, base) = (self.entries(), *self.base.borrow());
        let last = entries.last().map(position).unwrap_or_default();
        let state = |stream| StreamState {
            stream,
            committed_lsn: if is_well { last.lsn } else { 0 },
            last: Some(last),
            last_commit: last_commit(&entries, last.lsn),
            rejoining: is_rebuilt,
            voters: self.voters.borrow().clone(),
            base: (base > 0).then(|| log_base(&entries, base)),
            ..StreamState::default()
        };
        let streams = request.into_inner().streams;
        let streams = if streams.is_empty() { vec![1] } else { streams };
        self.states_asked.send_modify(|count| *count += 1);
        self.travel().await;
        Ok(Response::new(StateResponse {
            streams: streams.into_iter().map(state).collect(),
            rejoining: is_rebuilt,
            ..StateResponse::default()
        }))
    }

    async fn checkpointed(
        &self,
        request: Request<CheckpointedRequest>,
    ) -> Result<Response<CheckpointedResponse>, Status> {
        self.reported.lock().push(request.into_inner());
        Ok(Response::new(CheckpointedResponse::default()))
    }

    async fn append(
        &self,
        _: Request<Streaming<AppendBatch>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        not_played()
    }

    /// The headers up to an entry, if the log has it.
    async fn read(&self, request: Request<ReadRequest>) -> Result<Response<Self::ReadStream>, Status> {
        let to = request.into_inner().to.unwrap();
        let (entries, base) = (self.entries(), *self.base.borrow());
        if !entries.iter().any(|entry| position(entry) == to) {
            let key = meridian_types::Key::from("not in this log");
            return Err(KvError::PreconditionFailed { key, index: 0 }.into());
        }
        let response = ReadResponse {
            base: (base > 0).then(|| log_base(&entries, base)),
            entries: entries
                .into_iter()
                .filter(|entry| (base + 1..=to.lsn).contains(&entry.lsn))
                .collect(),
        };
        Ok(Response::new(Box::pin(futures::stream::iter([Ok(response)]))))
    }

    type WatchStream = Messages<WatchBatch>;

    async fn watch(&self, _: Request<WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        Err(Status::unimplemented("not watched by storage nodes"))
    }
}
