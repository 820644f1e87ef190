//! The trimmer's operations on the node's state: how far each stream can be trimmed, what must be
//! copied, and the switch to the new base.
//!
//! The lock is held for one stream at a time. The trimmer checks its findings again before it uses
//! them.

use std::collections::BTreeMap;

use meridian_protocol::events;
use meridian_rpc::internal::entry::Kind;
use meridian_types::{LogBase, Lsn, Position, StreamId, Timestamp};

use super::{Journal, JournalState, undos_of};
use crate::stream::{DurableState, MovedEntry, Stream};
use crate::trim_policy::{self, TrimCandidates, TrimState};
use crate::wal::{Location, LogEnd};

/// What a base file contains for one stream.
pub struct BaseContent {
    /// The base after which the log begins.
    pub base: LogBase,
    /// The promise, and whether the stream was rebuilt.
    pub durable: DurableState,
    /// The entries to copy, in order.
    pub entries: Vec<(Position, Location)>,
}

impl Journal {
    /// The ids of all streams.
    pub fn stream_ids(&self) -> Vec<StreamId> {
        self.lock().streams.keys().copied().collect()
    }

    /// Where the log ends. Only earlier segments are trimmed.
    pub fn log_end(&self) -> LogEnd {
        self.lock().end
    }

    /// Asks the writer to complete the active segment as soon as it has nothing to write.
    pub fn request_roll(&self) {
        self.lock().is_roll_due = true;
        self.wake_writer();
    }

    /// Adds to `segments` the entries of the stream that must stay. Returns the last entry that can
    /// go.
    pub fn add_trim_candidates(
        &self,
        id: StreamId,
        horizon: Timestamp,
        segments: &mut TrimCandidates,
    ) -> Lsn {
        let mut state = self.lock();
        let Some(stream) = state.streams.get(&id) else {
            return Lsn(0);
        };
        let mut known = trim_state(&state, id, stream, horizon);
        if !self.knows_members(&state) {
            known.checkpointed = None;
        }
        let allowed = trim_policy::trim_limit(&known);
        assert!(allowed <= known.committed, "uncommitted entries are trimmed");
        let limit = allowed.max(stream.index.base().position.lsn);
        segments.spans.extend(stream.replaced.spans(&stream.index));
        segments.add_needed(stream.index.from(limit.next()).map(|(_, slot)| slot.location));
        state.checkpoints.release(id, limit);
        limit
    }

    /// What a base file that replaces the segments up to `last` must contain for the stream, if its
    /// entries up to `limit` go. `None` if entries were replaced meanwhile, so that this is no
    /// longer allowed.
    pub fn base_content(&self, id: StreamId, limit: Lsn, last: u32) -> Option<BaseContent> {
        let state = self.lock();
        let stream = state.streams.get(&id)?;
        let mut spans = stream.replaced.spans(&stream.index);
        if spans.any(|(first, by)| first <= last && last < by) {
            return None;
        }
        let index = &stream.index;
        let before = index.base();
        let lsn = limit.min(index.last_up_to(last)).max(before.position.lsn);
        let base = match index.summary_at(lsn)? {
            _ if lsn == before.position.lsn => before,
            summary => LogBase {
                position: Position {
                    epoch: stream.log.epoch_at(lsn)?,
                    lsn,
                },
                last_commit: summary.last_commit,
                // A release with no later entry before the base counts like a lease, because an
                // `Opened` record follows after the base.
                lease_end: summary.lease_end.max(summary.released.unwrap_or_default()),
            },
        };
        let kept = index
            .from(lsn.next())
            .take_while(|(_, slot)| slot.location.is_up_to(last));
        let entries = kept.map(|(lsn, slot)| Some((stream.log.position_at(lsn)?, slot.location)));
        Some(BaseContent {
            base,
            durable: stream.durable.clone(),
            entries: entries.collect::<Option<_>>()?,
        })
    }

    /// Switches the stream to the new, durable base file that replaces the segments up to `last`.
    /// The segments still exist.
    pub fn switch_to_base(&self, id: StreamId, base: LogBase, moved: &[MovedEntry], last: u32) {
        let mut guard = self.lock();
        let state = &mut *guard;
        let Some(stream) = state.streams.get_mut(&id) else {
            return;
        };
        let undos = undos_of(state.pending.iter_mut(), id);
        let before = stream.index.base().position;
        stream.trim(base, last, moved, undos);
        let position = stream.index.base().position;
        // Segments ascend along the log, so the first entry after the copied ones stands for all.
        let copied = moved.last().map_or(position.lsn, |entry| entry.lsn);
        let next = stream.index.get(copied.next());
        assert!(
            next.is_none_or(|slot| !slot.location.is_up_to(last)),
            "a kept entry lies in a file that is deleted"
        );
        if position != before {
            tracing::trace!(
                target: events::TARGET, event = "trimmed", stream = id.0, epoch = position.epoch.0, lsn = position.lsn.0
            );
        }
        if base.position.lsn > before.lsn {
            // This node may not have known yet that these entries are committed.
            state.commits.note(id);
        }
    }

    /// The size of the log on disk in bytes, as last recorded.
    pub fn log_bytes(&self) -> u64 {
        self.lock().figures.log_bytes
    }

    /// Records the size of the log on disk in bytes.
    pub fn note_log_bytes(&self, bytes: u64) {
        self.lock().figures.log_bytes = bytes;
    }

    /// Records the size of the files with replaced entries, for the status.
    pub fn note_replaced_bytes(&self, bytes: u64) {
        self.lock().figures.replaced_bytes = bytes;
    }
}

fn trim_state(state: &JournalState, id: StreamId, stream: &Stream, horizon: Timestamp) -> TrimState {
    let index = &stream.index;
    let committed = stream
        .log
        .committed()
        .max(state.checkpoints.highest(id))
        .min(index.last());
    let mut last_old_commit = Lsn(index.first_from(horizon).0 - 1);
    // Uncommitted entries may be replaced by others with other timestamps.
    if last_old_commit > committed {
        let mut entries = index.from(index.base().position.lsn.next()).rev();
        let found = entries.find(|(lsn, slot)| *lsn <= committed && slot.kind == Kind::Commit);
        last_old_commit = found.map_or(Lsn(0), |(lsn, _)| lsn);
    }
    // An archive keeps all ranges in use. It also implies that no adjudicator is left of the
    // versions that expect an old commit after the base.
    let last_old_lease = state
        .holds
        .archived()
        .filter(|_| last_old_commit >= index.base().position.lsn)
        .and_then(|_| index.last_old_lease(last_old_commit, committed, horizon));
    TrimState {
        is_meta: id == StreamId::META,
        committed,
        checkpointed: state.checkpoints.of_all(id),
        last_old: last_old_lease.unwrap_or(last_old_commit),
        newest_lease: index.newest_lease(committed),
        newest_map: (id == StreamId::META)
            .then(|| index.newest_map(committed))
            .flatten(),
        sealed: index.sealed(),
    }
}

/// The last entry of each stream that can go.
pub type TrimPlan = BTreeMap<StreamId, Lsn>;
