//! Finds out that the journal has lost the range map which this node knows.
//!
//! Until a node has read its map in the journal, it takes over no range and changes no map. If the
//! journal ends before that map, the node stops: it would hand the map on, and later take other
//! changes with the same numbers for its successors.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use meridian_rpc::Network;
use meridian_rpc::internal::StateRequest;
use meridian_rpc::journals::journal_client;
use meridian_rpc::meta::Logged;
use meridian_rpc::timeout::answer_within;
use meridian_types::{Lsn, NodeName, RangeMap, StreamId};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(1);

/// What the check needs of a node.
#[derive(Clone)]
pub(crate) struct MapCheck {
    pub(crate) network: Network,
    pub(crate) founders: Vec<NodeName>,
    pub(crate) map: watch::Receiver<Arc<RangeMap>>,
    pub(crate) logged: watch::Receiver<Logged>,
}

impl MapCheck {
    /// Returns why the node must stop, once that is certain. Sends nothing while the map is one
    /// from the journal.
    pub(crate) async fn lost(self) -> String {
        loop {
            self.network.activity().sleep(INTERVAL).await;
            let map = self.map.borrow().clone();
            if self.logged.borrow().reaches(map.version) {
                continue;
            }
            let end = self.end_of_log(&map).await;
            if end.is_some_and(|end| self.logged.borrow().lacks(map.version, end)) {
                return format!(
                    "it knows version {} of the range map, which the journal has lost: the directories of the journal \
                     nodes are older copies. Put the newer ones back. To go on with the older ones, stop all nodes, \
                     and delete the file NAME.members of each, in its `data_dir` or beside its configuration. \
                     If the older journal is trimmed, the storage nodes need their directories of that time too. \
                     But if `kv-cli doctor` says that this node holds lost commits, keep its disk, move only its own \
                     NAME.members away, and start it with `--join`",
                    map.version
                );
            }
        }
    }

    /// Returns when the node has read every map that was committed before the call.
    pub(crate) async fn caught_up(mut self) {
        loop {
            let map = self.map.borrow().clone();
            if let Some(end) = self.end_of_log(&map).await {
                // Not for ever: the last entries may never be committed.
                let read = self.logged.wait_for(|logged| logged.lsn >= end);
                if matches!(timeout(TIMEOUT, read).await, Ok(Ok(_))) {
                    return;
                }
            }
            sleep(INTERVAL).await;
        }
    }

    /// No entry that was committed before the call lies beyond this one. `None`: too few answer.
    async fn end_of_log(&self, map: &RangeMap) -> Option<Lsn> {
        let groups = map.journal.groups_of(StreamId::META);
        let mut groups: Vec<BTreeSet<NodeName>> = groups
            .filter_map(|group| map.journal.groups.get(&group).cloned())
            .collect();
        if groups.is_empty() {
            groups.push(self.founders.iter().cloned().collect());
        }
        let mut end = Lsn(0);
        for nodes in groups {
            let answers = join_all(nodes.iter().map(|node| self.last_entry(node))).await;
            let ends: Vec<Lsn> = answers.into_iter().flatten().collect();
            if ends.len() <= nodes.len() / 2 {
                return None;
            }
            end = ends.into_iter().fold(end, Lsn::max);
        }
        Some(end)
    }

    /// `None` also if the node's disk is being rebuilt.
    async fn last_entry(&self, node: &NodeName) -> Option<Lsn> {
        let mut client = journal_client(&self.network, node);
        let request = StateRequest {
            streams: vec![StreamId::META.0],
            ..StateRequest::default()
        };
        let answer = answer_within(TIMEOUT, node, client.state(request)).await?;
        let last = answer.streams.first()?.last?;
        (!answer.rejoining).then_some(Lsn(last.lsn))
    }
}
