//! Reports the node's state, to candidates before a takeover and to operators.

use std::collections::BTreeMap;

use meridian_rpc::figure;
use meridian_rpc::internal::{self, ReplicaPosition, StateRequest, StateResponse, StreamState};
use meridian_rpc::v1::{ServiceStatus, StreamStatus};
use meridian_types::{NodeName, Position, StreamId, millis};
use tokio::time::Instant;

use super::{Journal, JournalState, Phase};
use crate::stream::Stream;

/// Counters since the node started.
#[derive(Clone, Copy, Debug, Default)]
pub struct Figures {
    /// Groups written, with one sync each.
    pub groups: u64,
    /// Records written.
    pub records: u64,
    /// Their size.
    pub written_bytes: u64,
    /// The size of the log on disk in bytes, as of the last look.
    pub log_bytes: u64,
    /// The size of the files `replaced-*` in bytes, as of the last look.
    pub replaced_bytes: u64,
}

impl Journal {
    /// The state of the requested streams, or of all if none is named.
    pub fn state(&self, request: &StateRequest) -> StateResponse {
        let mut response = self.state_in_memory(request);
        if !request.streams.is_empty() {
            for shown in &mut response.streams {
                let last = shown.last.map(Position::from).unwrap_or_default();
                (shown.voters, shown.voters_unknown) = self.voters_at(StreamId(shown.stream), last);
            }
        }
        response
    }

    fn state_in_memory(&self, request: &StateRequest) -> StateResponse {
        let now = self.clock.now();
        let state = self.lock();
        let ids: Vec<StreamId> = match request.streams.as_slice() {
            [] => state.streams.keys().copied().collect(),
            named => named.iter().map(|id| StreamId(*id)).collect(),
        };
        let is_younger = state.is_younger_than_disk(&request.sources);
        let shown = |id: &StreamId| {
            let shown = self.stream_state(&state, *id);
            // The node would answer a fence with a promise.
            let rejoining = shown.rejoining && !is_younger;
            StreamState { rejoining, ..shown }
        };
        let streams: Vec<StreamState> = ids.iter().map(shown).collect();
        StateResponse {
            disk_id: self.identity.disk_id.to_bytes(),
            // Refers to the requested streams. A replaced disk that holds no stream yet is
            // rejoining too.
            rejoining: streams.iter().any(|stream| stream.rejoining)
                || (streams.is_empty() && self.identity.rejoining),
            streams,
            now_earliest: now.earliest.0,
            now_latest: now.latest.0,
            deletes_ranges: true,
            outdated: state
                .checkpoints
                .outdated()
                .iter()
                .map(|node| node.0.clone())
                .collect(),
        }
    }

    fn stream_state(&self, state: &JournalState, id: StreamId) -> StreamState {
        let unseen;
        let stream = match state.streams.get(&id) {
            Some(stream) => stream,
            None => {
                unseen = Stream::new(Self::unseen(&self.identity));
                &unseen
            }
        };
        let owner = &stream.owner;
        let by_id = owner
            .connection
            .and_then(|connection| state.connections.get(&connection));
        // An owner that has fenced but not appended yet is found by its name.
        let by_name = || {
            let named = |name: &NodeName| {
                state
                    .connections
                    .values()
                    .find(|connection| connection.owner == *name)
            };
            owner
                .name
                .as_ref()
                .filter(|_| owner.has_just_fenced)
                .and_then(named)
        };
        let connection = by_id.or_else(by_name);
        let heard = connection
            .map(|connection| connection.last_heard)
            .max(owner.last_heard);
        let silence = Instant::now().saturating_duration_since(heard.unwrap_or(self.started_at));
        StreamState {
            stream: id.0,
            promised: stream.log.promised().0,
            owner: owner.name.as_ref().map(|name| name.0.clone()).unwrap_or_default(),
            last: Some(stream.log.last().into()),
            committed_lsn: stream.log.committed().0,
            lease_end: stream.summary.lease_end.0,
            last_commit: stream.summary.last_commit.0,
            released_floor: stream.released_floor(),
            owner_connected: connection.is_some(),
            owner_silent_ms: millis(silence),
            bytes: stream.index.bytes(),
            rejoining: stream.log.is_rejoining().is_some(),
            base: stream.base().map(internal::LogBase::from),
            acked: stream
                .acked
                .as_ref()
                .map_or_else(Vec::new, |acked| acked.replicas.positions(&acked.highest)),
            acked_epoch: stream.acked.as_ref().map_or(0, |acked| acked.epoch.0),
            sealed: stream.index.sealed().is_some(),
            ..StreamState::default()
        }
    }

    /// The status for operators.
    pub fn status(&self, role: &str) -> ServiceStatus {
        let state = self.lock();
        let streams = state.streams.iter().map(|(id, stream)| StreamStatus {
            stream: id.0,
            promised_epoch: stream.log.promised().0,
            owner: stream
                .owner
                .name
                .as_ref()
                .map(|name| name.0.clone())
                .unwrap_or_default(),
            last_epoch: stream.log.last().epoch.0,
            last_lsn: stream.log.last().lsn.0,
            committed_lsn: stream.log.committed().0,
            lease_end: stream.summary.lease_end.0,
            bytes: stream.index.bytes(),
            acked: acked_by_name(stream)
                .into_iter()
                .map(|acked| (acked.node, acked.lsn))
                .collect(),
        });
        // No owner rebuilds a stream that has moved to another group.
        let is_held = |id: StreamId| {
            let holders = state.members.groups.holders(id);
            id == StreamId::META || holders.is_empty() || holders.contains(&self.identity.node)
        };
        let mut held = state.streams.iter();
        let is_rejoining = held.any(|(id, stream)| stream.log.is_rejoining().is_some() && is_held(*id));
        let tail_bytes: usize = state.streams.values().map(|stream| stream.tail.bytes()).sum();
        let figures = BTreeMap::from([
            (figure::TAIL_BYTES.to_owned(), tail_bytes as u64),
            ("groups".to_owned(), state.figures.groups),
            ("records".to_owned(), state.figures.records),
            (
                figure::APPEND_CONNECTIONS.to_owned(),
                state.connections.len() as u64,
            ),
            ("written_bytes".to_owned(), state.figures.written_bytes),
            (figure::LOG_BYTES.to_owned(), state.figures.log_bytes),
            (figure::REPLACED_BYTES.to_owned(), state.figures.replaced_bytes),
            (
                figure::ARCHIVE_HOLD_BYTES.to_owned(),
                self.config.archive_hold_bytes,
            ),
            (
                figure::SLOTS_UNREPORTED_S.to_owned(),
                self.slots_unreported_s(&state),
            ),
            (figure::WAITING_MESSAGES.to_owned(), state.pending.len() as u64),
        ]);
        let counted = state
            .checkpoints
            .nodes()
            .map(|node| (format!("keeps_for_{node}"), 1));
        let silences = state.checkpoints.silences(Instant::now());
        let silences = silences.map(|(node, silence)| {
            (
                format!("{}{node}", figure::SILENT_MS_OF),
                silence.as_millis() as u64,
            )
        });
        let counted = counted.chain(state.slots.figures(self.config.slot_hold_bytes));
        let informed = state.holds.informed();
        let counted = counted.chain(informed.map(|node| (format!("{}{node}", figure::ARCHIVE_KNOWN_TO), 1)));
        let dispute = || state.verdicts.keys().find_map(|id| state.dispute(*id));
        ServiceStatus {
            role: role.to_owned(),
            state: match &state.phase {
                Phase::Serving if is_rejoining => "rejoining".to_owned(),
                Phase::Serving => dispute().unwrap_or_else(|| "ready".to_owned()),
                Phase::Diverged => "diverged".to_owned(),
                Phase::Closing => "shutting down".to_owned(),
                Phase::Failed(what) => format!("stopped: {what}"),
            },
            // The positions of another history would make the other nodes seem to lag.
            streams: streams.filter(|_| state.phase != Phase::Diverged).collect(),
            figures: figures.into_iter().chain(counted).chain(silences).collect(),
            ..ServiceStatus::default()
        }
    }
}

fn acked_by_name(stream: &Stream) -> Vec<ReplicaPosition> {
    let acked = stream.acked.as_ref();
    acked.map_or_else(Vec::new, |acked| acked.replicas.positions(&acked.lsns))
}
