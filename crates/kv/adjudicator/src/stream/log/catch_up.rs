//! Catch-up: reads back the entries that a replica lacks and that are no longer in memory, from a
//! journal node that has them.

use std::sync::Arc;
use std::time::Duration;

use meridian_protocol::EpochRuns;
use meridian_rpc::internal::Entry;
use meridian_types::mutation::PATHS;
use meridian_types::{Epoch, LogBase, Lsn, Position, StreamId};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::Status;

use super::OwnerLog;
use crate::context::Context;
use crate::journals::{self, LogReader, ReadFrom};
use crate::records::{entry_bytes, position};
use crate::registry::LinkEvent;
use crate::stream::replica_link::ReplicaLink;

/// Entries that are read in one batch.
const MAX_ENTRIES: u64 = 8_192;
/// They fill about so many appends, which are sent together. With one append for each round trip, a
/// distant replica could gain less than the log grows.
const MAX_APPENDS: usize = 16;
/// Their bytes, unless one append holds more.
const MAX_BYTES: usize = 4 << 20;
/// Positions that are read in one batch.
const MAX_POSITIONS: u64 = 65_536;
/// How long to wait when older entries could not be read.
const FETCH_PAUSE: Duration = Duration::from_millis(200);

/// What to read for a replica, and from which journal nodes.
struct Fetch {
    ctx: Arc<Context>,
    stream: StreamId,
    epoch: Epoch,
    /// The replica that lacks it.
    replica: usize,
    sources: Vec<usize>,
    from: Lsn,
    to: Position,
}

impl OwnerLog {
    /// Starts to read what connected replicas need next, where the tail does not reach back that
    /// far. The result comes as an event.
    pub(in crate::stream) fn catch_up(
        &mut self,
        links: &mut [ReplicaLink],
        events: &mpsc::Sender<(usize, LinkEvent)>,
    ) {
        let now = Instant::now();
        for (replica, link) in links.iter_mut().enumerate() {
            // One part at a time: read, send, wait for the reply.
            if link.is_fetching || link.has_append_in_flight() || link.reserve(now).is_none() {
                continue;
            }
            // Nothing may be sent to it, so it would lack the same entries again immediately.
            if !self.replication.accepts(replica) {
                continue;
            }
            let Some(next) = self.replication.next_entry(replica) else {
                continue;
            };
            if self.replication.needs_older_entries(replica) {
                let base = self.replication.log().base();
                if let Some(trimmed) = self.base.filter(|trimmed| trimmed.position == base) {
                    // There is nothing older to read.
                    self.begin_at(trimmed);
                    continue;
                }
                let from = Lsn(base.lsn.0.saturating_sub(MAX_POSITIONS).max(1));
                if base.lsn > Lsn(1) {
                    link.is_fetching = true;
                    tokio::spawn(fetch_older(self.fetch(replica, from, base), events.clone()));
                }
            } else if next < self.tail.first() {
                let to = Lsn((next.0 + MAX_ENTRIES - 1).min(self.tail.first().0 - 1));
                let Some(to) = self.replication.log().position_at(to) else {
                    continue;
                };
                link.is_fetching = true;
                tokio::spawn(fetch(self.fetch(replica, next, to), events.clone()));
            }
        }
    }

    /// The positions of older entries were read, so that a replica that lags far behind can be
    /// matched. `trimmed`: the journal has nothing before them.
    pub(in crate::stream) fn on_fetched_older(&mut self, positions: &[Position], trimmed: Option<LogBase>) {
        if positions.is_empty() {
            if let Some(base) = trimmed {
                self.begin_at(base);
            }
            return;
        }
        let mut older = trimmed.map_or_else(EpochRuns::new, |base| EpochRuns::after(base.position));
        for position in positions {
            if older.last() == Position::START && position.lsn > Lsn(1) && older.base() == Position::START {
                older = EpochRuns::after(*position);
            } else if older.push(*position).is_err() {
                return;
            }
        }
        match self.replication.extend_back(older) {
            Ok(()) => self.base = trimmed.or(self.base),
            Err(gap) => tracing::debug!(stream = %self.stream, %gap, "older entries do not fit"),
        }
    }

    fn fetch(&self, replica: usize, from: Lsn, to: Position) -> Fetch {
        let (adopted, adopted_end) = self.adopted;
        let matched = |source: &usize| self.replication.matched(*source);
        let has_it =
            |source: &usize| matched(source) >= to.lsn || (*source == adopted && adopted_end.lsn >= to.lsn);
        // The adopted log may be that of a node that gets no appends.
        let others = self.replication.replicas().filter(|source| *source != adopted);
        let mut sources: Vec<usize> = others.chain([adopted]).filter(has_it).collect();
        sources.retain(|source| *source != replica);
        // A node that lags may be dead, and every read would wait for it.
        sources.sort_unstable_by_key(|source| (matched(source) < self.replication.committed(), *source));
        Fetch {
            ctx: self.ctx.clone(),
            stream: self.stream,
            epoch: self.replication.epoch(),
            replica,
            sources,
            from,
            to,
        }
    }
}

async fn fetch(fetch: Fetch, events: mpsc::Sender<(usize, LinkEvent)>) {
    let one_append = fetch.ctx.config.append_batch_bytes;
    let max_bytes = one_append.saturating_mul(MAX_APPENDS).min(MAX_BYTES);
    let max_bytes = max_bytes.max(one_append);
    let mut entries = Vec::new();
    for source in fetch.sources.clone() {
        match read_some(&fetch, source, max_bytes).await {
            // Only if it begins at `from`: the source may have trimmed the first entries.
            Ok(some) if some.first().is_some_and(|first| first.lsn == fetch.from.0) => {
                entries = some;
                break;
            }
            Ok(_) => tracing::debug!(stream = %fetch.stream, source, "catch-up: trimmed there"),
            Err(status) => tracing::debug!(stream = %fetch.stream, source, %status, "catch-up: not read"),
        }
    }
    let mut trimmed = None;
    if entries.is_empty() {
        trimmed = trimmed_everywhere(&fetch, fetch.from).await;
        tokio::time::sleep(FETCH_PAUSE).await;
    }
    let event = LinkEvent::Fetched {
        epoch: fetch.epoch,
        entries,
        trimmed,
    };
    let _ = events.send((fetch.replica, event)).await;
}

async fn read_some(fetch: &Fetch, source: usize, max_bytes: usize) -> Result<Vec<Entry>, Status> {
    let from = ReadFrom::Entry(fetch.from);
    let mut reader = LogReader::open(&fetch.ctx, source, fetch.stream, from, fetch.to, false).await?;
    let mut entries: Vec<Entry> = Vec::new();
    let mut size = 0;
    while let Some(some) = reader.next().await? {
        for entry in some {
            size += entry_bytes(&entry);
            if size > max_bytes && !entries.is_empty() {
                return Ok(entries);
            }
            entries.push(entry);
        }
    }
    Ok(entries)
}

/// Where the log begins at the source that reaches back furthest, of those that have trimmed the
/// entry at `from`.
async fn trimmed_everywhere(fetch: &Fetch, from: Lsn) -> Option<LogBase> {
    let mut bases = Vec::new();
    for source in &fetch.sources {
        bases.extend(journals::base(&fetch.ctx, *source, fetch.stream).await);
    }
    let later = bases.into_iter().filter(|base| base.position.lsn >= from);
    later.min_by_key(|base| base.position.lsn)
}

async fn fetch_older(fetch: Fetch, events: mpsc::Sender<(usize, LinkEvent)>) {
    tracing::trace!(target: PATHS, path = "older-positions");
    let (mut positions, mut trimmed) = (Vec::new(), None);
    for source in fetch.sources.clone() {
        match read_positions(&fetch, source).await {
            Ok((some, base)) if !some.is_empty() || base.is_some() => {
                (positions, trimmed) = (some, base);
                break;
            }
            Ok(_) => {}
            Err(status) => tracing::debug!(stream = %fetch.stream, source, %status, "catch-up: not read"),
        }
    }
    if positions.is_empty() {
        if trimmed.is_none() {
            trimmed = trimmed_everywhere(&fetch, fetch.to.lsn).await;
        }
        tokio::time::sleep(FETCH_PAUSE).await;
    }
    let event = LinkEvent::FetchedOlder {
        epoch: fetch.epoch,
        positions,
        trimmed,
    };
    let _ = events.send((fetch.replica, event)).await;
}

/// Reads positions; also the base of the source's log, if these are the first entries that it has.
async fn read_positions(fetch: &Fetch, source: usize) -> Result<(Vec<Position>, Option<LogBase>), Status> {
    let from = ReadFrom::Entry(fetch.from);
    let mut reader = LogReader::open(&fetch.ctx, source, fetch.stream, from, fetch.to, true).await?;
    let mut positions = Vec::new();
    while let Some(some) = reader.next().await? {
        positions.extend(some.iter().map(position));
    }
    let first = positions.first().map_or(fetch.to.lsn.next(), |first| first.lsn);
    let base = reader.base().filter(|base| base.position.lsn.next() == first);
    Ok((positions, base))
}
