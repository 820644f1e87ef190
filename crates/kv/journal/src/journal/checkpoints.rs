//! Handles the reports of storage nodes about their checkpoints (R30, R35).

mod counted;

use std::collections::BTreeMap;

use meridian_rpc::KvError;
use meridian_rpc::convert::range_from_bytes;
use meridian_rpc::error::check_limit;
use meridian_rpc::internal::{CheckpointedRequest, CheckpointedResponse, CommittedPosition};
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{NodeName, Position, ReplicaId, StreamId};
use tokio::time::Instant;

pub use counted::Checkpoints;

use super::{Journal, JournalState};
use crate::stream::Stream;

impl Journal {
    /// Handles a storage node's report of its checkpoints. Ignores positions that this log does not
    /// confirm; the storage node reports them again.
    pub fn checkpointed(&self, request: CheckpointedRequest) -> Result<CheckpointedResponse, KvError> {
        let placed = request.replicas.iter();
        let reports: Vec<(ReplicaId, &[CommittedPosition])> = [(0, &request.positions)]
            .into_iter()
            .chain(placed.map(|report| (report.replica, &report.positions)))
            .map(|(replica, positions)| (ReplicaId(replica), positions.as_slice()))
            .collect();
        let limit = self.config.max_streams;
        for (_, positions) in &reports {
            check_limit("streams of a checkpoint", positions.len(), limit)?;
        }
        let node = NodeName(request.node.clone());
        self.learn_members();
        let mut guard = self.lock();
        let state = &mut *guard;
        state.check_serving()?;
        check_sender(state, &node, &request)?;
        state
            .checkpoints
            .heard(&node, request.deletes_ranges, Instant::now());
        // R35: this checkpoint may be newer than that of a replica which this node does not count.
        let is_informed =
            state.members.members.version >= request.members_version || is_broken(Rule::ReportVersion);
        let mut response = CheckpointedResponse {
            map_version: state.members.map_version,
            map_is_uncertain: !self.knows_members(state),
            ..CheckpointedResponse::default()
        };
        for (replica, positions) in reports {
            let positions: BTreeMap<StreamId, Position> = positions
                .iter()
                .filter_map(|reported| Some((StreamId(reported.stream), reported.position?.into())))
                .collect();
            if is_informed {
                state.note_checkpoint(&self.identity.node, &node, replica, &positions);
            }
            if !state.continues_from(&node, replica, &positions) {
                response.overtaken.push(replica.0);
            } else if is_informed
                && !response.map_is_uncertain
                && state.checkpoints.counts_replica(&node, replica)
            {
                response.continued.push(replica.0);
            }
        }
        response.continues = response.continued.contains(&ReplicaId::CONFIGURED.0);
        Ok(response)
    }
}

fn check_sender(state: &JournalState, node: &NodeName, request: &CheckpointedRequest) -> Result<(), KvError> {
    if !state.checkpoints.counts(node) {
        return Err(KvError::invalid(
            "the node that reports its checkpoint is not one of the storage nodes that this journal node knows",
        ));
    }
    let keys = range_from_bytes(request.start.clone(), request.end.clone());
    match state.members.members.nodes.get(node) {
        Some(member) if !keys.includes(&member.keys) => Err(KvError::invalid(format!(
            "{node} holds fewer keys than it is a member with: undo the change of its `storage_keys`"
        ))),
        _ => Ok(()),
    }
}

impl JournalState {
    fn note_checkpoint(
        &mut self,
        own: &NodeName,
        node: &NodeName,
        replica: ReplicaId,
        positions: &BTreeMap<StreamId, Position>,
    ) {
        for (id, position) in positions {
            let Some(stream) = self.streams.get(id) else {
                continue;
            };
            let is_former_voter = || {
                let holders = self.members.groups.holders(*id);
                !holders.is_empty() && !holders.contains(own)
            };
            if is_held(stream, *position) {
                self.checkpoints.note(node, replica, *id, position.lsn);
            } else if position.lsn > stream.log.committed() && is_former_voter() {
                // Its log will never reach the checkpoint.
                self.checkpoints.note(node, replica, *id, stream.log.committed());
            }
        }
    }

    /// Whether nothing after these positions is trimmed, or may be without another report.
    fn continues_from(
        &self,
        node: &NodeName,
        replica: ReplicaId,
        positions: &BTreeMap<StreamId, Position>,
    ) -> bool {
        let mut streams = self.streams.iter().filter(|(id, _)| **id != StreamId::META);
        streams.all(|(id, stream)| {
            let unprotected = self.checkpoints.unprotected(node, replica, *id);
            let held = positions.get(id).copied().unwrap_or_default().lsn;
            held >= unprotected.max(stream.index.base().position.lsn)
        })
    }
}

/// Whether this log durably holds the same entry. Then both agree on everything up to it, and all
/// of it is committed.
fn is_held(stream: &Stream, position: Position) -> bool {
    if position.lsn <= stream.index.base().position.lsn {
        return true;
    }
    let slot = stream.index.get(position.lsn);
    let is_same = stream.log.epoch_at(position.lsn) == Some(position.epoch);
    is_same && slot.is_some_and(|slot| slot.location.is_placed())
}
