//! What the node knows of the histories of its logs, and what a divergence forbids (R40).

use std::collections::BTreeMap;
use std::io;

use meridian_protocol::divergence::{EpochStart, History, Verdict};
use meridian_rpc::KvError;
use meridian_rpc::internal::entry::Kind;
use meridian_rpc::internal::{self, AppendRequest, CommitGap, CommittedPosition, KeptSpan, StreamHistory};
use meridian_types::{Epoch, Lsn, NodeName, Position, StreamId, Timestamp};

use super::{Journal, JournalState, Phase};
use crate::error::StartError;
use crate::files::is_full;
use crate::side_file;
use crate::stream::Stream;

/// Where the epochs began in the trimmed part of each log.
pub const EPOCHS_FILE: &str = "EPOCHS";
/// How far each log was committed when a voter last lagged or an owner left. Without it, a node
/// that restarts would take the commits since its last lease for entries in flight.
pub const COMMITTED_FILE: &str = "COMMITTED";

/// The history of each stream at one node.
pub type Histories = BTreeMap<StreamId, History>;

/// Entries that an append would remove from a log.
pub struct Removal {
    /// They are the end of the log.
    pub span: KeptSpan,
    /// The log restarts at the owner's base, so most of them are usually the cluster's too.
    pub is_restart: bool,
}

/// The result of keeping the commits of a [`Removal`].
pub struct Clearance {
    /// That of the removal.
    pub span: KeptSpan,
    /// After an error the entries must stay in the log.
    pub copied: io::Result<()>,
}

impl Journal {
    /// Reads [`EPOCHS_FILE`] and [`COMMITTED_FILE`]. Call this before the first append.
    pub fn recover_histories(&self) -> Result<(), StartError> {
        let trimmed = from_wire(side_file::load(self.files(), EPOCHS_FILE)?);
        let committed: Vec<CommittedPosition> = side_file::load(self.files(), COMMITTED_FILE)?;
        let mut state = self.lock();
        state.trimmed_histories = trimmed;
        for noted in committed {
            let id = StreamId(noted.stream);
            let at = noted.position.map(Position::from).unwrap_or_default();
            if let Some(stream) = state.streams.get_mut(&id)
                && stream.log.committed() < at.lsn
                && stream.log.position_at(at.lsn) == Some(at)
            {
                stream.log.on_recovered_committed(at.lsn);
                state.commits.note(id);
            }
        }
        Ok(())
    }

    /// Writes [`COMMITTED_FILE`]. It omits the meta stream, which is fed only once it has an owner.
    pub fn record_committed(&self) -> io::Result<()> {
        let state = self.lock();
        let streams = state.streams.iter().filter(|(id, _)| **id != StreamId::META);
        let positions = Vec::from_iter(streams.map(|(id, stream)| CommittedPosition {
            stream: id.0,
            position: stream.log.position_at(stream.log.committed()).map(Into::into),
        }));
        drop(state);
        side_file::overwrite(self.files(), COMMITTED_FILE, &positions)
    }

    /// Writes [`EPOCHS_FILE`], before the logs are trimmed up to these entries at most.
    pub fn record_epochs(&self, limits: &BTreeMap<StreamId, Lsn>) -> io::Result<()> {
        let mut trimmed = Histories::new();
        for (id, limit) in limits {
            let state = self.lock();
            if let Some(((mut history, _), stream)) = state.history(*id).zip(state.streams.get(id)) {
                let committed = history.committed.max(*limit);
                history.truncate(*limit);
                let starts = history.starts.iter();
                history
                    .gaps
                    .extend(starts.filter_map(|start| stream.index.commits_around(start.at.lsn, committed)));
                trimmed.insert(*id, history);
            }
        }
        side_file::write(self.files(), EPOCHS_FILE, [Ok(to_wire(&trimmed))])?;
        self.lock().trimmed_histories = trimmed;
        Ok(())
    }

    /// The histories of all logs; none unless the node serves.
    pub fn histories(&self) -> Histories {
        let with_voters = |id: StreamId| {
            self.check_serving().ok()?;
            let (mut history, last) = self.lock().history(id)?;
            history.voters = match self.voters_at(id, last) {
                (Some(voters), _) => voters.current.into_iter().map(NodeName).collect(),
                (None, false) => self.founders.voter_names(),
                // Unknown. The only founder of a cluster that has grown would be a majority alone.
                (None, true) => Vec::new(),
            };
            Some((id, history))
        };
        self.stream_ids().into_iter().filter_map(with_voters).collect()
    }

    /// Whether an owner has appended to the stream since the node started.
    pub fn has_been_appended(&self, id: StreamId) -> bool {
        self.lock()
            .streams
            .get(&id)
            .is_some_and(|stream| stream.acked.is_some())
    }

    /// The entries of a log after `after`, and how many are commits. `None` if none is.
    pub fn commits_after(&self, id: StreamId, after: Lsn) -> Option<(KeptSpan, u64)> {
        let state = self.lock();
        let stream = state.streams.get(&id)?;
        let entries = stream.index.from(after.next());
        let count = entries.filter(|(_, slot)| slot.kind == Kind::Commit).count();
        (count > 0).then(|| (span_after(id, stream, after), count as u64))
    }

    /// What these appends would remove from the logs.
    pub fn removals(&self, appends: &[AppendRequest]) -> Vec<Removal> {
        let state = self.lock();
        appends
            .iter()
            .filter_map(|append| state.removal(append))
            .collect()
    }

    /// Sets the verdicts on the logs that another one contradicts. Returns whether they changed.
    pub fn set_verdicts(&self, verdicts: BTreeMap<StreamId, Verdict>) -> bool {
        let mut state = self.lock();
        let has_changed = state.verdicts != verdicts;
        state.verdicts = verdicts;
        has_changed
    }

    /// The worst verdict on any log.
    pub fn verdict(&self) -> Verdict {
        self.lock()
            .verdicts
            .values()
            .copied()
            .max()
            .unwrap_or(Verdict::Agreed)
    }

    /// Fails if the node must not vote in one of these streams.
    pub fn check_undisputed(&self, streams: &[u64]) -> Result<(), KvError> {
        let state = self.lock();
        let dispute = streams.iter().find_map(|id| state.dispute(StreamId(*id)));
        dispute.map_or(Ok(()), |what| Err(KvError::unavailable(what)))
    }

    /// Ends all votes, feeds and trimming, but not the process.
    pub fn quarantine(&self) {
        let mut state = self.lock();
        if state.phase == Phase::Serving {
            state.phase = Phase::Diverged;
        }
        drop(state);
        self.wake_writer();
        self.stopped.cancel();
    }

    /// Whether [`Self::quarantine`] is in effect.
    pub fn has_diverged(&self) -> bool {
        self.lock().phase == Phase::Diverged
    }
}

impl JournalState {
    fn removal(&self, append: &AppendRequest) -> Option<Removal> {
        let id = StreamId(append.stream);
        let stream = self.streams.get(&id)?;
        let prev = append.prev.map_or(Position::START, Position::from);
        let entries = append
            .entries
            .iter()
            .map(|entry| Position::new(entry.epoch, entry.lsn));
        let after =
            stream
                .log
                .would_remove_after(Epoch(append.epoch), prev, append.base.is_some(), entries)?;
        Some(Removal {
            span: span_after(id, stream, after),
            is_restart: after < prev.lsn,
        })
    }

    /// Why the append must not remove what it would, if so. The log may have grown during the copy,
    /// so this is checked under the same lock as the decision.
    pub(super) fn unkept(&self, append: &AppendRequest, clearances: &[Clearance]) -> Option<String> {
        let removal = self.removal(append)?;
        let Some(clearance) = clearances.iter().find(|clearance| clearance.span == removal.span) else {
            return Some("the log has changed while the entries that it replaces were kept".to_owned());
        };
        let error = clearance.copied.as_ref().err()?;
        let cause = if is_full(error) { "disk full: " } else { "" };
        Some(format!(
            "{cause}the entries that it replaces cannot be kept: {error}"
        ))
    }

    /// The history of a log without its voters, and its last entry.
    fn history(&self, id: StreamId) -> Option<(History, Position)> {
        let Stream { log, index, .. } = self.streams.get(&id)?;
        let start = |at: Position| {
            let timestamp = index.get(at.lsn)?.timestamp;
            Some(EpochStart { at, timestamp })
        };
        let mut history = History {
            base: log.base(),
            starts: log.epoch_starts().map(start).collect::<Option<_>>()?,
            last: log.last().lsn,
            committed: log.committed(),
            ..History::default()
        };
        history.extend_back(self.trimmed_histories.get(&id).unwrap_or(&History::default()));
        Some((history, log.last()))
    }

    /// Why the node must not vote in the stream, if so.
    pub(super) fn dispute(&self, id: StreamId) -> Option<String> {
        (*self.verdicts.get(&id)? >= Verdict::Disputed).then(|| {
            format!(
                "another journal node has other commits in stream {id}, because an older copy of a disk has \
                 voted. Keep all disks, and start all journal nodes: their majority decides"
            )
        })
    }
}

fn span_after(id: StreamId, stream: &Stream, after: Lsn) -> KeptSpan {
    KeptSpan {
        stream: id.0,
        after_lsn: after.0,
        last: Some(stream.log.last().into()),
        ..KeptSpan::default()
    }
}

/// Histories as they are sent and stored.
pub fn to_wire(histories: &Histories) -> Vec<StreamHistory> {
    let start = |start: &EpochStart| internal::EpochStart {
        epoch: start.at.epoch.0,
        lsn: start.at.lsn.0,
        timestamp: start.timestamp.0,
    };
    let gap = |(before, after): &(Timestamp, Timestamp)| CommitGap {
        before: before.0,
        after: after.0,
    };
    let sent = histories.iter().map(|(id, history)| StreamHistory {
        stream: id.0,
        base: Some(history.base.into()),
        starts: history.starts.iter().map(start).collect(),
        last_lsn: history.last.0,
        committed_lsn: history.committed.0,
        gaps: history.gaps.iter().map(gap).collect(),
        voters: history.voters.iter().map(|voter| voter.0.clone()).collect(),
    });
    sent.collect()
}

/// The inverse of [`to_wire`].
pub fn from_wire(streams: Vec<StreamHistory>) -> Histories {
    let start = |start: internal::EpochStart| EpochStart {
        at: Position::new(start.epoch, start.lsn),
        timestamp: Timestamp(start.timestamp),
    };
    let gap = |gap: CommitGap| (Timestamp(gap.before), Timestamp(gap.after));
    let histories = streams.into_iter().map(|sent| {
        let history = History {
            base: sent.base.map(Position::from).unwrap_or_default(),
            starts: sent.starts.into_iter().map(start).collect(),
            last: Lsn(sent.last_lsn),
            committed: Lsn(sent.committed_lsn),
            gaps: sent.gaps.into_iter().map(gap).collect(),
            voters: sent.voters.into_iter().map(NodeName).collect(),
        };
        (StreamId(sent.stream), history)
    });
    histories.collect()
}
