//! Feeds one subscriber: committed entries of its streams, merged with closed timestamps (R14).

mod filter;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::BoxStream;
use meridian_protocol::closing::{Closure, FeedGate};
use meridian_rpc::KvError;
use meridian_rpc::carry;
use meridian_rpc::error::check_limit;
use meridian_rpc::internal::feed_event::Event;
use meridian_rpc::internal::{self, Entry, FeedBatch, FeedEntry, FeedEvent, FeedRequest};
use meridian_types::mutation::PATHS;
use meridian_types::{LogBase, Lsn, StreamId};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::push::{Next, QUEUE, Wait, push};
use crate::journal::{Change, Fetched, Journal, Seen};
use filter::Filter;

/// The approximate size of an event without its payload, in bytes.
const OVERHEAD_BYTES: usize = 64;
/// The approximate size of one dependency of a closed timestamp, in bytes.
const DEPENDENCY_BYTES: usize = 16;

/// The progress of one subscriber.
struct Subscriber {
    name: String,
    journal: Arc<Journal>,
    needed: Change,
    gate: FeedGate,
    filter: Option<Filter>,
    /// The committed position of each of its streams.
    committed: BTreeMap<StreamId, Lsn>,
    /// The streams that were not sent up to there, each once. They are served round-robin, so that
    /// a busy one does not delay the others.
    behind: VecDeque<StreamId>,
    seen: Seen,
    /// Closed timestamps whose dependencies were all sent, at most one per range.
    ready: VecDeque<Closure>,
}

/// Sends events from the requested positions on, until the subscriber disconnects.
pub fn serve(
    journal: Arc<Journal>,
    request: &FeedRequest,
) -> Result<BoxStream<'static, Result<FeedBatch, Status>>, KvError> {
    let limit = journal.config().max_streams;
    check_limit("streams of a feed", request.streams.len(), limit)?;
    let starts: BTreeMap<StreamId, Lsn> = request
        .streams
        .iter()
        .map(|start| (StreamId(start.stream), Lsn(start.after_lsn)))
        .collect();
    if request.is_partial {
        tracing::trace!(target: PATHS, path = "partial-feed");
    }
    if request.filter.is_some() {
        tracing::trace!(target: PATHS, path = "filtered-feed");
    }
    // A follower of the range map reads no keys, so it needs no closed timestamps.
    let follows_map = !request.is_partial && request.filter.is_none() && starts.keys().eq([&StreamId::META]);
    let subscriber = Subscriber {
        needed: if follows_map { Change::Meta } else { Change::Closed },
        name: request.subscriber.clone(),
        journal,
        filter: request.filter.as_ref().map(Filter::new),
        committed: starts.clone(),
        gate: match request.is_partial {
            true => FeedGate::partial(starts),
            false => FeedGate::new(starts),
        },
        behind: VecDeque::new(),
        seen: Seen::default(),
        ready: VecDeque::new(),
    };
    let (batches, output) = mpsc::channel(QUEUE);
    carry::spawn(send(subscriber, batches));
    Ok(ReceiverStream::new(output).boxed())
}

async fn send(mut subscriber: Subscriber, batches: mpsc::Sender<Result<FeedBatch, Status>>) {
    tracing::info!(subscriber = subscriber.name, "feed begins");
    let journal = subscriber.journal.clone();
    push(&journal, subscriber.needed, batches, || {
        let batch = subscriber.next_batch()?;
        Ok(match batch.events.last().and_then(|last| last.event.as_ref()) {
            None => Next::Nothing(
                subscriber
                    .filter
                    .as_ref()
                    .map_or_else(Wait::default, Filter::wait),
            ),
            Some(Event::Trimmed(_)) => Next::Last(batch),
            Some(_) => Next::Message(batch),
        })
    })
    .await;
    tracing::info!(subscriber = subscriber.name, "feed ends");
}

impl Subscriber {
    /// The next batch, limited in size; empty if there is nothing to send. Ends with an event
    /// `Trimmed` if the next entry of a stream is trimmed.
    fn next_batch(&mut self) -> Result<FeedBatch, KvError> {
        let mut events = Vec::new();
        self.note_changes()?;
        let mut budget = self.journal.config().batch_bytes;
        self.take_ready(&mut events, &mut budget);
        while budget > 0
            && let Some(stream) = self.behind.pop_front()
        {
            match self
                .journal
                .read_committed(stream, self.gate.sent(stream), budget)?
            {
                Fetched::Entries(entries) => {
                    budget = budget.saturating_sub(entries.iter().map(size).sum());
                    self.take_entries(stream, entries, &mut events);
                    self.take_ready(&mut events, &mut budget);
                }
                Fetched::Trimmed(base) => {
                    tracing::info!(subscriber = self.name, %stream, base = %base.position, "feed refused: trimmed");
                    events.push(trimmed_event(stream, base));
                    return Ok(FeedBatch { events });
                }
            }
        }
        if let Some(filter) = &mut self.filter {
            filter.end_batch(!self.behind.is_empty(), Instant::now(), &mut events);
        }
        Ok(FeedBatch { events })
    }

    /// Learns which streams have new entries, and gives new closed timestamps to the gate.
    fn note_changes(&mut self) -> Result<(), KvError> {
        let wanted = |range| {
            self.needed == Change::Closed && self.filter.as_ref().is_none_or(|filter| filter.has_range(range))
        };
        let on_committed = |stream, lsn: Lsn| {
            let Some(known) = self.committed.get_mut(&stream) else {
                return;
            };
            let sent = self.gate.sent(stream);
            if *known <= sent && sent < lsn {
                self.behind.push_back(stream);
            }
            *known = lsn.max(*known);
        };
        for closed_ts in self.journal.changes(&mut self.seen, wanted, on_committed)? {
            if let Some(closed_ts) = self.gate.offer(closed_ts) {
                self.make_ready(closed_ts);
            }
        }
        Ok(())
    }

    fn take_entries(&mut self, stream: StreamId, entries: Vec<Entry>, events: &mut Vec<FeedEvent>) {
        let Some(last) = entries.last().map(|entry| Lsn(entry.lsn)) else {
            // A full disk has undone them. The stream's next commit brings it back.
            self.committed.insert(stream, self.gate.sent(stream));
            return;
        };
        match &mut self.filter {
            Some(filter) => filter.take(stream, entries, events),
            None => {
                // A closed timestamp often follows.
                events.reserve(entries.len() + 1);
                events.extend(entries.into_iter().map(|entry| entry_event(stream, entry)));
            }
        }
        if self
            .committed
            .get(&stream)
            .is_some_and(|committed| last < *committed)
        {
            self.behind.push_back(stream);
        }
        for closed_ts in self.gate.on_sent(stream, last) {
            self.make_ready(closed_ts);
        }
    }

    /// Queues a closed timestamp for sending. It replaces an earlier one of its range, which it
    /// implies.
    fn make_ready(&mut self, closed_ts: Closure) {
        match self.ready.iter_mut().find(|ready| ready.range == closed_ts.range) {
            Some(earlier) => *earlier = closed_ts,
            None => self.ready.push_back(closed_ts),
        }
    }

    /// Adds the queued closed timestamps to the batch, as far as there is room.
    fn take_ready(&mut self, events: &mut Vec<FeedEvent>, budget: &mut usize) {
        while *budget > 0
            && let Some(closed_ts) = self.ready.pop_front()
        {
            *budget = budget.saturating_sub(OVERHEAD_BYTES + closed_ts.after.len() * DEPENDENCY_BYTES);
            if let Some(filter) = &mut self.filter {
                filter.before_closed_ts(&closed_ts, events);
            }
            events.push(closure_event(closed_ts));
        }
    }
}

fn size(entry: &Entry) -> usize {
    entry.payload.len() + OVERHEAD_BYTES
}

fn entry_event(stream: StreamId, entry: Entry) -> FeedEvent {
    FeedEvent {
        event: Some(Event::Entry(FeedEntry {
            stream: stream.0,
            entry: Some(entry),
        })),
    }
}

fn trimmed_event(stream: StreamId, base: LogBase) -> FeedEvent {
    FeedEvent {
        event: Some(Event::Trimmed(internal::Trimmed {
            stream: stream.0,
            base: Some(base.into()),
        })),
    }
}

fn closure_event(closed_ts: Closure) -> FeedEvent {
    FeedEvent {
        event: Some(Event::Closure(closed_ts.into())),
    }
}
