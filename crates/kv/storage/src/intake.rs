//! Checks the events of feeds (R14, I3, I6) and gathers them into batches. No I/O.
//!
//! A gap, a falling epoch, a commit timestamp that does not rise or an unknown kind of entry ends
//! the feed, and another journal node is tried. A write at or below the closed timestamp stops the
//! node, because reads may have been answered without it.

mod finality;

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_protocol::closing::{self, ClosedMap, FeedGate, KeysInFlight};
use meridian_protocol::deletions::RangeDeletion;
use meridian_protocol::events;
use meridian_rpc::internal::entry::Kind;
use meridian_rpc::internal::feed_event::Event;
use meridian_rpc::internal::{Closure, Entry, FeedEvent, SkippedEntries, Trimmed as TrimmedEvent};
use meridian_rpc::write_set;
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Key, KeyRange, Lsn, Position, RangeId, RangeMap, StreamId, Timestamp};
use tokio::sync::watch;

use crate::error::FeedFault;
use crate::store::{AppliedBatch, Progress, VersionWrite};
use finality::check_final;

/// Gathers the events of a feed in order. The caller must apply a batch before it uses the closed
/// timestamps that came with it.
pub(crate) struct Intake {
    /// The keys of this node. Writes of other keys are dropped.
    keys: KeyRange,
    progress: BTreeMap<StreamId, Progress>,
    /// The closed timestamp of each range, including those that are not applied yet. No later write
    /// may be at or below it.
    closed: ClosedMap,
    /// The same holds for those that reads use, which owners of this process raise too.
    pub published: Option<watch::Receiver<ClosedMap>>,
    /// Whether a closed timestamp was accepted, so that reads may have been answered.
    has_closed: bool,
    gathered: Gathered,
    /// Holds back closed timestamps from owners until their entries have arrived.
    gate: FeedGate,
    /// Whether there are several feeds, so that their closed timestamps may have to wait too.
    pub has_partial_feeds: bool,
}

/// An owner's answer to a request to close its range.
#[derive(Clone, Debug)]
pub(crate) struct OwnerAnswer {
    /// The stream of the range.
    pub stream: StreamId,
    pub closed_ts: Closure,
    /// Keys that entries in flight may write.
    pub in_flight: Option<InFlight>,
}

/// The keys that entries of the stream may write which were not applied when the owner was asked.
#[derive(Clone, Debug)]
pub(crate) struct InFlight {
    /// The last entry that was applied then.
    pub applied: Lsn,
    pub keys: Arc<KeysInFlight>,
}

/// A range that is closed except for keys that entries in flight may write. Reads of other keys
/// need not wait for these entries.
#[derive(Debug)]
pub(crate) struct ClosedExcept {
    pub range: RangeId,
    pub through: Timestamp,
    pub keys: Arc<KeysInFlight>,
}

/// A batch to apply, and the closed timestamps that count afterwards.
#[derive(Debug, Default)]
pub(crate) struct Gathered {
    pub batch: AppliedBatch,
    pub closed_timestamps: Vec<(RangeId, Timestamp)>,
    pub closed_except: Vec<ClosedExcept>,
    pub entries: u64,
    pub bytes: usize,
}

impl Intake {
    /// Continues from the positions in the store.
    pub fn new(keys: KeyRange, progress: BTreeMap<StreamId, Progress>) -> Self {
        let lsns = progress.iter().map(|(stream, at)| (*stream, at.position.lsn));
        Self {
            gate: FeedGate::new(lsns),
            keys,
            progress,
            closed: ClosedMap::new(),
            published: None,
            has_closed: false,
            has_partial_feeds: false,
            gathered: Gathered::default(),
        }
    }

    /// The last accepted entry of a stream.
    pub fn lsn(&self, stream: StreamId) -> Lsn {
        self.progress
            .get(&stream)
            .copied()
            .unwrap_or_default()
            .position
            .lsn
    }

    /// The last accepted entry of each stream.
    pub fn progress(&self) -> &BTreeMap<StreamId, Progress> {
        &self.progress
    }

    /// Whether a closed timestamp was accepted, so that reads may have been answered.
    pub fn has_closed(&self) -> bool {
        self.has_closed
    }

    /// Whether a closed timestamp waits for an entry of one of these streams.
    pub fn awaits(&self, is_among: impl Fn(StreamId) -> bool) -> bool {
        self.gate.awaits(is_among)
    }

    /// Accepts one event. A faulty event has no effect, and earlier events stay valid.
    pub fn take(&mut self, event: FeedEvent, map: &RangeMap) -> Result<(), FeedFault> {
        match event.event {
            Some(Event::Entry(fed)) => {
                let entry = fed
                    .entry
                    .ok_or_else(|| FeedFault::Broken("an event without its entry".into()))?;
                self.take_entry(StreamId(fed.stream), entry, map)
            }
            Some(Event::Skipped(run)) => self.take_skipped(run),
            Some(Event::Closure(closed_ts)) => self.take_closed_ts(closed_ts),
            Some(Event::Trimmed(trimmed)) => Err(self.take_trimmed(&trimmed)),
            None => Err(FeedFault::Broken("an event without content".into())),
        }
    }

    /// Accepts a closed timestamp from an owner's answer. Unlike in the feed, it can arrive before
    /// the entries that it depends on, so it waits here for them (R14). Meanwhile the range is
    /// closed except for the keys that these entries may write.
    pub fn offer(&mut self, answered: OwnerAnswer) {
        let closed_ts = closing::Closure::from(answered.closed_ts);
        if let Some(closed_ts) = self.gate.offer(closed_ts.clone()) {
            self.accept_closed_ts(&closed_ts);
        } else if let Some(in_flight) = answered.in_flight
            && self
                .gate
                .lacks_only(&closed_ts, answered.stream, in_flight.applied)
        {
            self.accept_closed_ts_except(&closed_ts, in_flight.keys);
        }
    }

    /// Takes the gathered batch.
    pub fn drain(&mut self) -> Gathered {
        std::mem::take(&mut self.gathered)
    }

    /// The size of the gathered entries in bytes.
    pub fn bytes(&self) -> usize {
        self.gathered.bytes
    }

    fn take_entry(&mut self, stream: StreamId, entry: Entry, map: &RangeMap) -> Result<(), FeedFault> {
        let before = self.progress.get(&stream).copied().unwrap_or_default();
        let position = Position::new(entry.epoch, entry.lsn);
        if position.lsn <= before.position.lsn {
            // The entry is already applied, and committed entries never change (I7).
            tracing::debug!(%stream, lsn = entry.lsn, "entry was fed again");
            return Ok(());
        }
        if position.lsn != before.position.lsn.next() || position.epoch < before.position.epoch {
            return Err(FeedFault::Broken(format!(
                "stream {stream}: entry {position} does not follow {}",
                before.position
            )));
        }
        let kind = Kind::try_from(entry.kind).unwrap_or(Kind::Unspecified);
        let mut after = Progress { position, ..before };
        let (versions, timestamp) = (self.gathered.batch.versions.len(), entry.timestamp);
        let deletions = self.gathered.batch.deletions.len();
        match kind {
            Kind::Commit => {
                after.last_commit = Timestamp(entry.timestamp);
                if after.last_commit <= before.last_commit {
                    return Err(FeedFault::Broken(format!(
                        "stream {stream}: commit {} of entry {position} does not rise above {} (I3)",
                        after.last_commit, before.last_commit
                    )));
                }
                self.take_writes(stream, &entry, map)?;
            }
            Kind::Lease | Kind::Opened | Kind::Barred | Kind::Released | Kind::Map | Kind::Sealed => {}
            Kind::Unspecified => {
                return Err(FeedFault::Broken(format!(
                    "stream {stream}: entry {position} is of a kind ({}) that this node does not understand",
                    entry.kind
                )));
            }
        }
        let batch = &self.gathered.batch;
        tracing::trace!(
            target: events::TARGET, event = "applied", stream = stream.0, epoch = position.epoch.0,
            lsn = position.lsn.0, commit = if kind == Kind::Commit { timestamp } else { 0 },
            written = ?Vec::from_iter(batch.versions.iter().skip(versions).map(|write| &write.key)),
            deleted = ?Vec::from_iter(batch.deletions.iter().skip(deletions).map(|deletion| &deletion.keys))
        );
        self.advance(stream, before, after);
        Ok(())
    }

    /// R37: passes entries that write no key of this node. Each commit is still compared with the
    /// one before it (I3), by the nodes that hold its keys.
    fn take_skipped(&mut self, run: SkippedEntries) -> Result<(), FeedFault> {
        let stream = StreamId(run.stream);
        let before = self.progress.get(&stream).copied().unwrap_or_default();
        let position = run.last.map(Position::from).unwrap_or_default();
        let (follows, commit) = (Lsn(run.after_lsn), Timestamp(run.last_commit));
        let broken = |what: String| Err(FeedFault::Broken(format!("stream {stream}: {what}")));
        if position.lsn <= follows {
            return broken(format!("a run of entries after {follows} ends at {position}"));
        }
        if position.lsn <= before.position.lsn {
            return Ok(());
        }
        if follows > before.position.lsn || position.epoch < before.position.epoch {
            let applied = before.position;
            return broken(format!(
                "the entries after {follows} up to {position} do not follow {applied}"
            ));
        }
        if follows == before.position.lsn && Timestamp::ZERO < commit && commit <= before.last_commit {
            let last = before.last_commit;
            return broken(format!(
                "commit {commit} before entry {position} does not rise above {last} (I3)"
            ));
        }
        let last_commit = before.last_commit.max(commit);
        tracing::trace!(
            target: events::TARGET, event = "skipped", stream = stream.0, after_lsn = before.position.lsn.0,
            epoch = position.epoch.0, lsn = position.lsn.0, commit = last_commit.0
        );
        self.advance(
            stream,
            before,
            Progress {
                position,
                last_commit,
            },
        );
        Ok(())
    }

    fn advance(&mut self, stream: StreamId, before: Progress, after: Progress) {
        assert!(
            after.position.lsn > before.position.lsn,
            "an entry is applied twice"
        );
        assert!(
            after.last_commit >= before.last_commit,
            "the commits of a stream are applied out of order"
        );
        self.progress.insert(stream, after);
        self.gathered.batch.progress.insert(stream, after);
        self.gathered.entries += after.position.lsn.0 - before.position.lsn.0;
        for closed_ts in self.gate.on_sent(stream, after.position.lsn) {
            self.accept_closed_ts(&closed_ts);
        }
    }

    fn take_writes(&mut self, stream: StreamId, entry: &Entry, map: &RangeMap) -> Result<(), FeedFault> {
        let lsn = entry.lsn;
        let batch = &mut self.gathered.batch;
        let (versions, deletions) = (batch.versions.len(), batch.deletions.len());
        add_writes(entry, &self.keys, batch)
            .map_err(|error| FeedFault::Broken(format!("stream {stream}: entry {lsn}: {error}")))?;
        let (written, deleted) = (&batch.versions[versions..], &batch.deletions[deletions..]);
        let check = |closed: &ClosedMap| check_final(closed, stream, entry, written, deleted, map);
        let checked = check(&self.closed).and_then(|()| match &self.published {
            Some(published) => check(&published.borrow()),
            None => Ok(()),
        });
        if checked.is_ok() {
            self.gathered.bytes += entry.payload.len();
        } else {
            batch.versions.truncate(versions);
            batch.deletions.truncate(deletions);
        }
        checked
    }

    /// The fault for a trimmed stream. It is a broken feed if the next entry is not trimmed.
    fn take_trimmed(&self, trimmed: &TrimmedEvent) -> FeedFault {
        let stream = StreamId(trimmed.stream);
        let base = trimmed.base.as_ref().and_then(|base| base.position);
        let base = base.map(|base| Position::new(base.epoch, base.lsn));
        match base {
            Some(base) if base.lsn > self.lsn(stream) => FeedFault::Trimmed { stream, base },
            Some(base) => FeedFault::Broken(format!(
                "stream {stream} was trimmed up to {base} only, and entries after {} were asked for",
                self.lsn(stream)
            )),
            None => FeedFault::Broken(format!(
                "stream {stream} was trimmed, but the event does not say up to \
                                               where"
            )),
        }
    }

    fn take_closed_ts(&mut self, closed_ts: Closure) -> Result<(), FeedFault> {
        if self.has_partial_feeds {
            // R14: a journal node knows nothing of the entries that other groups have sent.
            let closed_ts = closing::Closure::from(closed_ts);
            let passed = match is_broken(Rule::GroupDependency) {
                true => Some(closed_ts),
                false => self.gate.offer(closed_ts),
            };
            if let Some(closed_ts) = passed {
                self.accept_closed_ts(&closed_ts);
            }
            return Ok(());
        }
        // The journal node must ensure R14. Check it, because with a premature closed timestamp
        // reads would miss writes.
        for after in &closed_ts.after {
            if self.lsn(StreamId(after.stream)) < Lsn(after.lsn) && !is_broken(Rule::ClosureOrder) {
                return Err(FeedFault::Broken(format!(
                    "range {} was closed through {} before entry {} of stream {} arrived (R14)",
                    RangeId(closed_ts.range),
                    closed_ts.closed,
                    after.lsn,
                    StreamId(after.stream)
                )));
            }
        }
        self.accept_closed_ts(&closing::Closure::from(closed_ts));
        Ok(())
    }

    fn accept_closed_ts(&mut self, closed_ts: &closing::Closure) {
        let (range, x) = (closed_ts.range, closed_ts.x);
        log_complete(closed_ts);
        self.closed.close(range, x);
        self.has_closed = true;
        self.gathered.closed_timestamps.push((range, x));
    }

    fn accept_closed_ts_except(&mut self, closed_ts: &closing::Closure, in_flight: Arc<KeysInFlight>) {
        let (range, x) = (closed_ts.range, closed_ts.x);
        if self.closed.close_except(range, x, in_flight.clone()) {
            log_nearly_complete(closed_ts, &in_flight);
            self.has_closed = true;
            self.gathered.closed_except.push(ClosedExcept {
                range,
                through: x,
                keys: in_flight,
            });
        }
    }
}

/// Adds what a commit writes of these keys; nothing after an error. The keys and values share the
/// memory of its payload.
pub(crate) fn add_writes(entry: &Entry, keys: &KeyRange, batch: &mut AppliedBatch) -> Result<(), String> {
    let timestamp = Timestamp(entry.timestamp);
    let set = write_set::decode(entry.payload.clone())?;
    batch.versions.reserve(set.writes.len());
    let ours = set.writes.into_iter().filter(|write| keys.contains(&write.key));
    batch.versions.extend(ours.map(|write| VersionWrite {
        key: Key(write.key),
        timestamp,
        value: write.value,
    }));
    let deletions = set.deleted.into_iter().map(|range| RangeDeletion {
        timestamp,
        keys: range.into(),
    });
    batch
        .deletions
        .extend(deletions.filter_map(|deletion| deletion.within(keys)));
    Ok(())
}

/// Logs the event `complete`.
pub(crate) fn log_complete(closed_ts: &closing::Closure) {
    let (range, x) = (closed_ts.range, closed_ts.x);
    tracing::trace!(
        target: events::TARGET, event = "complete", range = range.0, epoch = closed_ts.epoch.0, x = x.0,
        after = ?closed_ts.after
    );
}

/// Logs the event `nearly_complete`.
pub(crate) fn log_nearly_complete(closed_ts: &closing::Closure, in_flight: &KeysInFlight) {
    let (range, x) = (closed_ts.range, closed_ts.x);
    tracing::trace!(
        target: events::TARGET, event = "nearly_complete", range = range.0, epoch = closed_ts.epoch.0, x = x.0,
        after = ?closed_ts.after, in_flight = ?in_flight
    );
}

#[cfg(test)]
mod tests;
