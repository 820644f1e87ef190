//! Admission control by disk space: refuses a commit that does not fit before it is sent, so the
//! refusal is definite. Journal and storage nodes report their room. While it is ample everywhere,
//! a commit reads one flag.
//!
//! The reports are hints, on which safety does not depend.

mod policy;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use meridian_rpc::disk::{REPORT_INTERVAL, SpaceHint};
use meridian_rpc::error::KvResult;
use meridian_rpc::internal::disk_client::DiskClient;
use meridian_rpc::internal::{DiskRoom, WatchRoomRequest};
use meridian_rpc::journals::JournalNodes;
use meridian_rpc::owner::Owners;
use meridian_rpc::{KvError, Network};
use meridian_types::mutation::PATHS;
use meridian_types::{Key, MemberState, NodeName, RangeMap, Role, StreamId, Write};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::{Code, Status};

use crate::shards::StorageNode;
use policy::{Demand, Fit, Purpose, Report, lacking_replicas, lacking_voters};

/// The pause before a node is called again.
const PAUSE: Duration = Duration::from_millis(500);

/// The disks of the cluster, as one query processor sees them.
pub(crate) struct Disks {
    network: Network,
    owners: Owners,
    journals: JournalNodes,
    /// The replicas until the range map lists the members.
    configured: Vec<StorageNode>,
    known: watch::Sender<Known>,
    /// Whether the room of some node is not ample.
    is_tight: AtomicBool,
    /// The cost of all commits that were admitted meanwhile. It wraps around.
    admitted: AtomicU64,
}

#[derive(Default)]
struct Known {
    /// All journal and storage nodes. `None`: it does not answer.
    reports: BTreeMap<NodeName, Option<Report>>,
    /// Sets of replicas that can answer reads in each other's place.
    replica_sets: Vec<Vec<StorageNode>>,
    /// The number of query processors, which share the room.
    sharers: u64,
}

impl Disks {
    pub(crate) fn new(
        network: Network,
        owners: Owners,
        founders: Vec<NodeName>,
        storage: &[StorageNode],
    ) -> Self {
        Self {
            journals: JournalNodes::new(&network, founders),
            network,
            owners,
            configured: storage.to_vec(),
            known: watch::Sender::default(),
            is_tight: AtomicBool::new(false),
            admitted: AtomicU64::new(0),
        }
    }

    /// What these writes ask of the disks. `None` if they certainly fit.
    pub(crate) fn demand(&self, writes: &[Write], hint: SpaceHint) -> Option<Demand> {
        let sizes = writes
            .iter()
            .map(|Write { key, value }| (key.as_ref(), value.as_ref().map(|value| value.len())));
        (self.is_tight.load(Relaxed) || hint.deferred_bytes > 0).then(|| Demand::of(sizes, hint))
    }

    /// Admits a commit of these sorted keys. While the commits before it may have taken the room,
    /// it waits for new reports (backpressure).
    pub(crate) async fn admit(
        &self,
        demand: Demand,
        home: StreamId,
        written: &[Key],
        deadline: Instant,
    ) -> KvResult<()> {
        let voters = self.journals.voters(&self.owners.map(), home);
        let mut known = self.known.subscribe();
        while !self.try_admit(&known.borrow_and_update(), demand, &voters, written)? {
            if timeout_at(deadline - PAUSE, known.changed()).await.is_err() {
                return Err(KvError::overloaded(
                    "other commits are taking the last room on the disks",
                    PAUSE,
                ));
            }
        }
        Ok(())
    }

    fn try_admit(
        &self,
        known: &Known,
        demand: Demand,
        voters: &[NodeName],
        written: &[Key],
    ) -> KvResult<bool> {
        let admitted = self.admitted.load(Relaxed);
        let fit = |node: &NodeName| {
            let report = known.reports.get(node)?.as_ref()?;
            Some(report.fit(demand, admitted, known.sharers))
        };
        let lacking = |degree: Fit| {
            let lacks = |node: &NodeName| fit(node).map(|fit| fit >= degree);
            let mut nodes = lacking_voters(voters, lacks);
            for replicas in &known.replica_sets {
                nodes.extend(lacking_replicas(replicas, written, lacks));
            }
            nodes
        };
        if lacking(Fit::Uncertain).is_empty() {
            self.admitted.fetch_add(demand.cost, Relaxed);
            return Ok(true);
        }
        let full = lacking(Fit::No);
        if full.is_empty() {
            return Ok(false);
        }
        tracing::trace!(target: PATHS, path = "disk-full-refusal");
        Err(refusal(&full, demand.purpose))
    }

    /// Follows the reports of all journal and storage nodes, until the future is dropped.
    pub(crate) async fn follow(&self) {
        let mut maps = self.owners.map_changes();
        let mut watched = BTreeSet::new();
        let mut watches = FuturesUnordered::new();
        loop {
            let map = maps.borrow_and_update().clone();
            for node in self.note_map(&map) {
                if watched.insert(node.clone()) {
                    watches.push(self.watch(node));
                }
            }
            tokio::select! {
                biased;
                Some(removed) = watches.next() => { watched.remove(&removed); }
                Ok(()) = maps.changed() => {}
                else => return,
            }
        }
    }

    /// Returns the nodes that have disks.
    fn note_map(&self, map: &RangeMap) -> BTreeSet<NodeName> {
        let replica_sets = self.replica_sets(map);
        let storage = replica_sets.iter().flatten().map(|replica| replica.name.clone());
        let nodes: BTreeSet<_> = storage.chain(self.journals.all(map)).collect();
        self.change(|known| {
            known.replica_sets = replica_sets;
            known.sharers = map.members.serving(Role::Query).count().max(1) as u64;
            known.reports.retain(|node, _| nodes.contains(node));
            for node in &nodes {
                known
                    .reports
                    .entry(node.clone())
                    .or_insert(Some(Report::UNLIMITED));
            }
        });
        nodes
    }

    /// Reads go to other regions only if the cluster places shards.
    fn replica_sets(&self, map: &RangeMap) -> Vec<Vec<StorageNode>> {
        let Some(members) = map.members.stored() else {
            return vec![self.configured.clone()];
        };
        let mut sets: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for replica in members.replicas() {
            if replica.state == MemberState::Active {
                let region = members.nodes.get(&replica.node).map(|member| &member.region);
                let set = sets.entry(region.filter(|_| members.placement.nodes.is_empty()));
                set.or_default().push(StorageNode {
                    name: replica.node,
                    keys: replica.keys,
                });
            }
        }
        sets.into_values().collect()
    }

    /// Follows one node, and returns its name when it has left.
    async fn watch(&self, node: NodeName) -> NodeName {
        while self.known.borrow().reports.contains_key(&node) {
            match self.read_reports(&node).await {
                Ok(()) => {}
                Err(status) if status.code() == Code::Unimplemented => {
                    self.note(&node, |_| Some(Report::UNLIMITED));
                    sleep(REPORT_INTERVAL).await;
                }
                Err(status) => {
                    tracing::debug!(%node, %status, "a node does not report the room on its disk");
                    // A restart does not empty a full disk.
                    self.note(&node, |last| last.and_then(Report::if_full));
                }
            }
            sleep(PAUSE).await;
        }
        node
    }

    /// Reads one stream of reports to its end. Fails if the node does not answer.
    async fn read_reports(&self, node: &NodeName) -> Result<(), Status> {
        let patience = REPORT_INTERVAL * 2;
        let late = |_| Status::deadline_exceeded("it did not answer in time");
        let mut client = DiskClient::new(self.network.transport(node));
        let opened = timeout(patience, client.watch_room(WatchRoomRequest {})).await;
        let mut reports = opened.map_err(late)??.into_inner();
        while let Some(report) = timeout(patience, reports.next()).await.map_err(late)? {
            match report {
                Ok(room) => self.note_room(node, room),
                Err(status) => {
                    tracing::debug!(%node, %status, "the reports of a disk have ended");
                    break;
                }
            }
        }
        Ok(())
    }

    fn note_room(&self, node: &NodeName, room: DiskRoom) {
        self.note(node, |last| {
            Some(Report::after(last, room, self.admitted.load(Relaxed)))
        });
    }

    fn note(&self, node: &NodeName, next: impl FnOnce(Option<Report>) -> Option<Report>) {
        self.change(|known| {
            if let Some(report) = known.reports.get_mut(node) {
                *report = next(*report);
            }
        });
    }

    fn change(&self, change: impl FnOnce(&mut Known)) {
        self.known.send_modify(|known| {
            change(known);
            let is_tight = known
                .reports
                .values()
                .flatten()
                .any(|report| !report.room.is_ample());
            self.is_tight.store(is_tight, Relaxed);
        });
    }
}

fn refusal(full: &BTreeSet<&NodeName>, purpose: Purpose) -> KvError {
    let names = Vec::from_iter(full.iter().map(|node| node.0.as_str())).join(", ");
    let noun = if full.len() == 1 { "node" } else { "nodes" };
    let advice = match purpose {
        Purpose::Growth => "delete data",
        Purpose::Deletion => "delete less at a time, drop whole tables or ranges of keys",
        Purpose::Upkeep => "remove other files there",
    };
    KvError::disk_full(format_args!(
        "no room for this transaction on {noun} {names}, so it was not applied; {advice}, or enlarge the disk"
    ))
}
