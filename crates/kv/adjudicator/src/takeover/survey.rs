//! Asking the journal nodes what they know about a stream's owner (R17).

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_protocol::quorum::{Voters, majority};
use meridian_protocol::takeover::{OwnerView, is_owner_gone, recovered_floor};
use meridian_rpc::internal::adjudicator_client::AdjudicatorClient;
use meridian_rpc::internal::{LocateRequest, StreamState};
use meridian_rpc::timeout::answer_within;
use meridian_types::{DiskId, Epoch, NodeName, Position, StreamId, Timestamp, millis};

use crate::context::Context;
use crate::journals::{self, Canvass};
use crate::request::KnownOwner;

/// What a candidate knows about the replicas before it fences.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplicaKnowledge {
    /// The replicas whose lost disks were replaced, with the new disks.
    pub(super) rejoining: Vec<(usize, DiskId)>,
    /// Whether one of them is a voter.
    pub(super) rebuilds_voter: bool,
    /// How far each replica had persisted the log, according to the others or to an owner.
    pub(super) acknowledged: BTreeMap<NodeName, Position>,
}

impl ReplicaKnowledge {
    /// Keeps the highest position of each node. Lsn 0 proves nothing, so it must not hide the
    /// position of an earlier epoch.
    pub(super) fn note_acknowledged(&mut self, positions: impl IntoIterator<Item = (NodeName, Position)>) {
        for (node, at) in positions.into_iter().filter(|(_, at)| at.lsn.0 > 0) {
            let highest = self.acknowledged.entry(node).or_default();
            *highest = at.max(*highest);
        }
    }
}

/// The answers of at least a quorum.
pub(super) struct Survey {
    /// Those of the newest log.
    voters: Voters,
    /// The state of each voter that holds promises.
    views: BTreeMap<usize, StreamState>,
    /// The same for other nodes. They know nothing about the owner if they are former voters.
    others: BTreeMap<usize, StreamState>,
    /// The replicas whose lost disks were replaced, with the new disks.
    rejoining: BTreeMap<usize, DiskId>,
}

impl Survey {
    /// Asks all replicas, and waits no longer than `grace` once the nearest majority has answered.
    /// `None` when no majority answered.
    pub(super) async fn take(ctx: &Context, stream: StreamId, grace: Duration) -> Option<Self> {
        let heard = journals::states(ctx, stream, grace).await;
        let has_quorum = heard.has_quorum();
        let Canvass { answers, voters, .. } = heard;
        let (mut states, mut rejoining) = (BTreeMap::new(), BTreeMap::new());
        for (replica, answer) in answers {
            if answer.rejoining {
                rejoining.extend(DiskId::from_slice(&answer.disk_id).map(|disk| (replica, disk)));
                continue;
            }
            // A node that has not seen the stream yet has promised nothing.
            let state = answer.streams.into_iter().find(|state| state.stream == stream.0);
            states.insert(replica, state.unwrap_or_default());
        }
        let (views, others) = states
            .into_iter()
            .partition(|(replica, _)| voters.contains(*replica));
        has_quorum.then_some(Self {
            voters,
            views,
            others,
            rejoining,
        })
    }

    /// The highest epoch that any replica has promised.
    pub(super) fn promised(&self) -> Epoch {
        let all = self.views.values().chain(self.others.values());
        Epoch(all.map(|view| view.promised).max().unwrap_or_default())
    }

    /// Whether the owner has renewed its lease at a replica since an earlier survey.
    pub(super) fn is_renewed_since(&self, earlier: &Self) -> bool {
        self.views.iter().any(|(replica, view)| {
            let before = earlier.views.get(replica);
            view.owner_connected && before.is_some_and(|before| before.lease_end < view.lease_end)
        })
    }

    /// Whether the owner cannot serve, although journal nodes may still hear it (R39).
    pub(super) fn has_owner_failed(&self, ctx: &Context) -> bool {
        self.owner()
            .is_some_and(|owner| ctx.env.network.links().has_failed(&owner.node))
    }

    /// The floor of the next owner (R18), by the log that would be adopted.
    pub(super) fn reaches(&self) -> Timestamp {
        reaches(self.views.values())
    }

    /// Whether a quorum promises exactly this epoch.
    pub(super) fn has_quorum_for(&self, epoch: Epoch) -> bool {
        let promises = |voter: usize| {
            self.views
                .get(&voter)
                .is_some_and(|view| view.promised == epoch.0)
        };
        self.voters.is_quorum(promises)
    }

    /// Whether a replica with a replaced disk, which refuses the owner of `epoch`, would accept it
    /// after another fence.
    pub(super) fn would_accept_after_fence(&self, replica: usize, epoch: Epoch) -> bool {
        // If its disk is older than the stream, it accepts appends once it is fenced.
        let state = self.views.get(&replica).or(self.others.get(&replica));
        let is_unfenced = state.is_some_and(|state| state.promised < epoch.0);
        // A voter can be rebuilt only by an owner whose fence all others answer.
        let mut others = self.voters.all().filter(|voter| *voter != replica);
        let has_help = !self.voters.contains(replica) || others.all(|voter| self.views.contains_key(&voter));
        is_unfenced || (has_help && self.rejoining.contains_key(&replica))
    }

    /// What the fence needs to know.
    pub(super) fn knowledge(&self) -> ReplicaKnowledge {
        let mut known = ReplicaKnowledge {
            rejoining: self.rejoining.clone().into_iter().collect(),
            rebuilds_voter: self
                .rejoining
                .keys()
                .any(|replica| self.voters.contains(*replica)),
            acknowledged: BTreeMap::new(),
        };
        for view in self.views.values() {
            known.note_acknowledged(view.acked.iter().map(|acked| {
                (
                    NodeName(acked.node.clone()),
                    Position::new(view.acked_epoch, acked.lsn),
                )
            }));
        }
        known
    }

    /// The owner if it is not gone, or the successor that it has handed the stream over to.
    pub(super) async fn live_owner(&self, ctx: &Context, stream: StreamId) -> Option<KnownOwner> {
        match self.named_owner(ctx, stream).await {
            None if self.has_released() => self.successor(ctx, stream).await,
            owner => owner,
        }
    }

    /// The candidate that is taking over with the state of the last owner. Journal nodes do not
    /// know it before its fence, and the last owner may have stopped since.
    async fn successor(&self, ctx: &Context, stream: StreamId) -> Option<KnownOwner> {
        let lasts = self.views.values().filter_map(|view| view.last);
        let released = lasts.map(Position::from).max()?.epoch;
        let mut others = ctx.map.borrow().candidates(stream);
        others.retain(|node| *node != ctx.env.node);
        let claim = |node: NodeName| async move {
            let named = ask(ctx, stream, &node).await;
            // An idle owner of an earlier epoch may not know that it was deposed.
            named.filter(|named| named.node == node && named.epoch > released)
        };
        let claims = futures::future::join_all(others.into_iter().map(claim)).await;
        claims.into_iter().flatten().next()
    }

    /// The owner that the journal nodes name, if it is not gone. If its lease has lapsed, or it is
    /// silent or seems to have failed, it is asked itself: an idle owner answers, a paused one does
    /// not.
    async fn named_owner(&self, ctx: &Context, stream: StreamId) -> Option<KnownOwner> {
        let owner = self.owner()?;
        if owner.node == ctx.env.node {
            // This process, before it was restarted.
            return None;
        }
        let now = ctx.now();
        let (views, quorum) = self.owner_views();
        let leased_for_ever = |view: &OwnerView| OwnerView {
            lease_end: Timestamp::MAX,
            ..*view
        };
        let connected_only: Vec<OwnerView> = views.iter().map(leased_for_ever).collect();
        if is_owner_gone(&connected_only, now, quorum) {
            return None;
        }
        if self.has_released() {
            // The handover must not be disturbed: neither this owner nor its successor.
            return ask(ctx, stream, &owner.node).await;
        }
        if !is_owner_gone(&views, now, quorum) && !self.is_silent(ctx) && !self.has_owner_failed(ctx) {
            return Some(owner);
        }
        ask(ctx, stream, &owner.node)
            .await
            .filter(|named| named.node == owner.node)
    }

    /// What the current voters know about the owner, and how many are a majority. No owner commits
    /// without them, also in a joint configuration.
    fn owner_views(&self) -> (Vec<OwnerView>, usize) {
        let current = self.voters.current();
        let views = current.iter().filter_map(|voter| self.views.get(voter));
        (views.map(owner_view).collect(), majority(current.len()))
    }

    /// The owner of the highest epoch among those that replicas are connected to; without any, of
    /// the highest epoch.
    fn owner(&self) -> Option<KnownOwner> {
        let named = self.views.values().filter(|view| !view.owner.is_empty());
        let best = named.max_by_key(|view| (view.owner_connected, view.promised))?;
        Some(KnownOwner {
            node: NodeName(best.owner.clone()),
            epoch: Epoch(best.promised),
        })
    }

    /// Whether the owner's last record hands the stream over.
    fn has_released(&self) -> bool {
        let end = |view: &&StreamState| view.last.map(Position::from).unwrap_or_default();
        let newest = self.views.values().max_by_key(end);
        newest.is_some_and(|view| view.released_floor > 0)
    }

    fn is_silent(&self, ctx: &Context) -> bool {
        let limit = millis(ctx.config.suspect_after());
        self.views.values().all(|view| view.owner_silent_ms >= limit)
    }
}

/// Up to which timestamp the newest of these logs reaches.
pub(crate) fn reaches<'a>(states: impl Iterator<Item = &'a StreamState>) -> Timestamp {
    let newest = states.max_by_key(|state| state.last.map(Position::from).unwrap_or_default());
    newest.map_or(Timestamp::ZERO, |state| {
        let released = (state.released_floor > 0).then_some(Timestamp(state.released_floor));
        recovered_floor(Timestamp(state.lease_end), Timestamp(state.last_commit), released)
    })
}

fn owner_view(view: &StreamState) -> OwnerView {
    OwnerView {
        connected: view.owner_connected,
        lease_end: Timestamp(view.lease_end),
    }
}

/// Asks an adjudicator for the stream's owner: itself if it is alive, or the node to which it has
/// just handed the stream over.
async fn ask(ctx: &Context, stream: StreamId, node: &NodeName) -> Option<KnownOwner> {
    let mut client = AdjudicatorClient::new(ctx.env.network.transport(node));
    let call = client.locate(LocateRequest {
        stream: stream.0,
        passive: true,
    });
    let answer = answer_within(ctx.config.suspect_after() / 2, node, call).await?;
    (!answer.owner.is_empty()).then_some(KnownOwner {
        node: NodeName(answer.owner),
        epoch: Epoch(answer.epoch),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_epoch_without_acknowledgements_hides_no_earlier_ones() {
        let (mut known, node) = (ReplicaKnowledge::default(), NodeName::from("j1"));
        for (epoch, lsn) in [(1, 5), (2, 0), (1, 3)] {
            known.note_acknowledged([(node.clone(), Position::new(epoch, lsn))]);
        }
        assert_eq!(known.acknowledged[&node], Position::new(1, 5));
    }
}
