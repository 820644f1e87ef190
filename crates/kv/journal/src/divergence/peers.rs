//! The calls to the other journal nodes, and their last answers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use meridian_rpc::internal::{Comparison, LostCommitsAlarm, SlotHorizon};
use meridian_rpc::lost_commits;
use meridian_types::NodeName;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use tonic::Code;

use super::Divergence;
use crate::journal::history::{self, Histories};

/// A call is awaited only during this first part of its time. So a node that owners can reach, but
/// other journal nodes cannot, mostly answers without a delay.
const PATIENCE: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// An older answer does not count, because its node may have another disk by now.
const FRESH: Duration = Duration::from_secs(3);

/// Another journal node.
#[derive(Default)]
pub(super) struct Peer {
    /// The call in flight: when it began, and a token that is cancelled at its end.
    call: Option<(Instant, CancellationToken)>,
    /// Whether it has answered the last call, or called since.
    is_reached: bool,
    /// `None` also if it runs a program that cannot compare.
    answer: Option<Answer>,
}

struct Answer {
    at: Instant,
    histories: Arc<Histories>,
    alarms: Vec<LostCommitsAlarm>,
    slots: Option<SlotHorizon>,
}

impl Divergence {
    /// All other journal nodes.
    pub(super) fn peers(&self) -> Vec<NodeName> {
        let map = self.network.map().borrow().clone();
        let mut nodes = self.journals.all(&map);
        nodes.retain(|node| node != self.network.node());
        nodes
    }

    /// The peers that share a group with this node, or all if it is in none.
    pub(super) fn partners(&self) -> Vec<NodeName> {
        let map = self.network.map().borrow().clone();
        let groups = || {
            map.journal
                .groups
                .values()
                .filter(|group| group.contains(self.network.node()))
        };
        let mut nodes = self.peers();
        nodes.retain(|node| groups().next().is_none() || groups().any(|group| group.contains(node)));
        nodes
    }

    /// How many of these nodes were reached at the last attempt.
    pub(super) fn count_reached(&self, nodes: &[NodeName]) -> usize {
        let state = self.state.lock();
        let peers = nodes.iter().filter_map(|node| state.peers.get(node));
        peers.filter(|peer| peer.is_reached).count()
    }

    /// The peers that were not reached, or lack an alarm or a dismissal.
    pub(super) fn uninformed(&self) -> Vec<NodeName> {
        let mut nodes = self.peers();
        let state = self.state.lock();
        let lacks_news = |answer: &Answer| state.alarms.has_news_for(&answer.alarms);
        let is_due = |peer: &Peer| !peer.is_reached || peer.answer.as_ref().is_some_and(lacks_news);
        nodes.retain(|node| state.peers.get(node).is_none_or(is_due));
        nodes
    }

    /// The histories that the peers have just sent.
    pub(super) fn fresh_histories(&self) -> BTreeMap<NodeName, Arc<Histories>> {
        let state = self.state.lock();
        let fresh = state.peers.iter().filter_map(|(node, peer)| {
            let answer = peer
                .answer
                .as_ref()
                .filter(|answer| answer.at.elapsed() < FRESH)?;
            Some((node.clone(), answer.histories.clone()))
        });
        fresh.collect()
    }

    /// Tells the journal what the peers know of the replication slots.
    pub(super) fn pass_on_slots(&self) {
        let told = |node: &NodeName| self.state.lock().peers.get(node)?.answer.as_ref()?.slots;
        self.journal
            .learn_slots(&Vec::from_iter(self.peers().iter().map(told)));
    }

    /// Compares the logs with those of the nodes, and waits briefly for `wanted` answers.
    pub(super) async fn compare_with(self: &Arc<Self>, nodes: &[NodeName], mut wanted: usize) {
        let mut calls = FuturesUnordered::new();
        for node in nodes {
            let (began, ended) = self.call(node);
            calls.push(async move {
                let has_ended = timeout_at(began + PATIENCE, ended.cancelled()).await.is_ok();
                has_ended && self.count_reached(std::slice::from_ref(node)) > 0
            });
        }
        while wanted > 0
            && let Some(has_answered) = calls.next().await
        {
            wanted -= usize::from(has_answered);
        }
    }

    /// Starts a call, unless one is in flight.
    fn call(self: &Arc<Self>, node: &NodeName) -> (Instant, CancellationToken) {
        let mut state = self.state.lock();
        let peer = state.peers.entry(node.clone()).or_default();
        let call = peer.call.get_or_insert_with(|| {
            let ended = self.journal.ended().child_token();
            tokio::spawn(
                ended
                    .clone()
                    .run_until_cancelled_owned(self.clone().exchange(node.clone())),
            );
            (Instant::now(), ended)
        });
        call.clone()
    }

    async fn exchange(self: Arc<Self>, node: NodeName) {
        let answer = lost_commits::compare(&self.network, &node, self.comparison(), CALL_TIMEOUT).await;
        let failure = answer.map(|answer| self.receive(answer)).err();
        let mut state = self.state.lock();
        let peer = state.peers.entry(node).or_default();
        let is_reached = failure.is_none_or(|status| status.code() == Code::Unimplemented);
        if peer.is_reached && !is_reached {
            self.journal.comparison_due.notify_one();
        }
        peer.is_reached = is_reached;
        if let Some((_, ended)) = peer.call.take() {
            ended.cancel();
        }
    }

    /// What this node tells others.
    pub(super) fn comparison(&self) -> Comparison {
        let slots = Some(self.journal.slot_horizon());
        Comparison {
            node: self.network.node().0.clone(),
            streams: history::to_wire(&self.journal.histories()),
            alarms: self.state.lock().alarms.to_vec(),
            slots,
        }
    }

    /// Takes what another node has told, in a call or in an answer.
    pub(super) fn receive(&self, told: Comparison) {
        let mut has_news = self.state.lock().alarms.merge(&told.alarms);
        if !told.node.is_empty() {
            let node = NodeName(told.node);
            let answer = Answer {
                at: Instant::now(),
                histories: Arc::new(history::from_wire(told.streams)),
                alarms: told.alarms,
                slots: told.slots,
            };
            self.state.lock().peers.entry(node.clone()).or_default().answer = Some(answer);
            self.pass_on_slots();
            has_news |= self.judge();
            // Only now, because requests stop waiting when enough peers are reached.
            self.state.lock().peers.entry(node).or_default().is_reached = true;
        }
        if has_news {
            self.journal.comparison_due.notify_one();
        }
    }
}
