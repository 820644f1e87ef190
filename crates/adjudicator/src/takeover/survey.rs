//! Asking the journal nodes what they know about a stream's owner (R17).

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_protocol::takeover::{OwnerView, is_owner_gone, recovered_floor};
use meridian_rpc::internal::adjudicator_client::AdjudicatorClient;
use meridian_rpc::internal::{LocateRequest, StreamState};
use meridian_types::{DiskId, Epoch, NodeName, Position, StreamId, Timestamp};

use crate::context::Context;
use crate::journals::{self, GRACE};
use crate::request::KnownOwner;

/// What a candidate knows about the replicas before it fences.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplicaKnowledge {
    /// A replica whose lost disk was replaced, with the new disk.
    pub(super) rejoining: Option<(usize, DiskId)>,
    /// How far each replica had persisted the log, according to the appends that the others hold.
    pub(super) acknowledged: Vec<Position>,
}

/// The answers of at least a majority.
pub(super) struct Survey {
    /// The state of each replica that holds promises.
    views: BTreeMap<usize, StreamState>,
    /// A replica whose lost disk was replaced, with the new disk.
    rejoining: Option<(usize, DiskId)>,
}

impl Survey {
    /// Asks all replicas, and waits only briefly once the nearest majority has answered. `None`
    /// when no majority answered.
    pub(super) async fn take(ctx: &Context, stream: StreamId) -> Option<Self> {
        Self::take_within(ctx, stream, GRACE).await
    }

    /// [`Self::take`], but replicas that are far away have time to answer as well.
    pub(super) async fn take_patiently(ctx: &Context, stream: StreamId) -> Option<Self> {
        Self::take_within(ctx, stream, ctx.config.call_timeout()).await
    }

    async fn take_within(ctx: &Context, stream: StreamId, grace: Duration) -> Option<Self> {
        let answers = journals::states(ctx, stream, grace).await;
        let mut views = BTreeMap::new();
        let mut rejoining = None;
        for (replica, answer) in answers.into_iter().enumerate() {
            let Some(answer) = answer else { continue };
            if answer.rejoining {
                rejoining = DiskId::from_slice(&answer.disk_id).map(|disk| (replica, disk));
                continue;
            }
            // A node that has not seen the stream yet has promised nothing.
            let state = answer.streams.into_iter().find(|state| state.stream == stream.0);
            views.insert(replica, state.unwrap_or_default());
        }
        (views.len() >= ctx.quorum()).then_some(Self { views, rejoining })
    }

    /// The highest epoch that any replica has promised.
    pub(super) fn promised(&self) -> Epoch {
        Epoch(
            self.views
                .values()
                .map(|view| view.promised)
                .max()
                .unwrap_or_default(),
        )
    }

    /// Whether the owner has renewed its lease at a replica since an earlier survey.
    pub(super) fn is_renewed_since(&self, earlier: &Self) -> bool {
        self.views.iter().any(|(replica, view)| {
            let before = earlier.views.get(replica);
            view.owner_connected && before.is_some_and(|before| before.lease_end < view.lease_end)
        })
    }

    /// The floor of the next owner (R18), by the log that would be adopted.
    pub(super) fn reaches(&self) -> Timestamp {
        reaches(self.views.values())
    }

    /// How many replicas promise exactly this epoch.
    pub(super) fn promising(&self, epoch: Epoch) -> usize {
        self.views
            .values()
            .filter(|view| view.promised == epoch.0)
            .count()
    }

    /// How many replicas answered and are not being rebuilt.
    pub(super) fn voting(&self) -> usize {
        self.views.len()
    }

    /// What the fence needs to know.
    pub(super) fn knowledge(&self, ctx: &Context) -> ReplicaKnowledge {
        let acknowledged = |node: &NodeName| {
            let by = |view: &StreamState| {
                let of_node = view.acked.iter().find(|acked| acked.node == node.0)?;
                Some(Position::new(view.acked_epoch, of_node.lsn))
            };
            self.views.values().filter_map(by).max().unwrap_or_default()
        };
        ReplicaKnowledge {
            rejoining: self.rejoining,
            acknowledged: ctx.journals.iter().map(acknowledged).collect(),
        }
    }

    /// A replica whose lost disk was replaced.
    pub(super) fn rejoining(&self) -> Option<(usize, DiskId)> {
        self.rejoining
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

    /// The owner that the journal nodes name, if it is not gone. If its lease has lapsed or it is
    /// silent, it is asked itself: an idle owner answers, a paused one does not.
    async fn named_owner(&self, ctx: &Context, stream: StreamId) -> Option<KnownOwner> {
        let owner = self.owner()?;
        if owner.node == ctx.env.node {
            // This process, before it was restarted.
            return None;
        }
        let now = ctx.now();
        let views: Vec<OwnerView> = self.views.values().map(owner_view).collect();
        let leased_for_ever = |view: &OwnerView| OwnerView {
            lease_end: Timestamp::MAX,
            ..*view
        };
        let connected_only: Vec<OwnerView> = views.iter().map(leased_for_ever).collect();
        if is_owner_gone(&connected_only, now, ctx.quorum()) {
            return None;
        }
        if self.has_released() {
            // The handover must not be disturbed: neither this owner nor its successor.
            return ask(ctx, stream, &owner.node).await;
        }
        if !is_owner_gone(&views, now, ctx.quorum()) && !self.is_silent(ctx) {
            return Some(owner);
        }
        ask(ctx, stream, &owner.node)
            .await
            .filter(|named| named.node == owner.node)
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
        let limit = u64::try_from(ctx.config.suspect_after().as_millis()).unwrap_or(u64::MAX);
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
    let timeout = ctx.config.suspect_after() / 2;
    let answer = tokio::time::timeout(timeout, call).await.ok()?.ok()?.into_inner();
    (!answer.owner.is_empty()).then_some(KnownOwner {
        node: NodeName(answer.owner),
        epoch: Epoch(answer.epoch),
    })
}
