//! Reports the positions in the checkpoints of a node's replicas to the journal nodes, which trim
//! only what all replicas have in theirs (R30). Their answers say whether a replica could be the
//! only one with its keys.
//!
//! ```text
//! checkpoint written ── a majority finds the range map current ── reported with its members' version
//! ```
//! So a journal node that has not heard of a replica believes no checkpoint that was written after
//! that replica was added (R35).
//!
//! A journal node also believes a position only if its own log has the same entry there.

mod standing;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::join_all;
use meridian_rpc::Network;
use meridian_rpc::convert::range_to_bytes;
use meridian_rpc::internal::{
    CheckpointedRequest, CheckpointedResponse, CommittedPosition, ReplicaCheckpoint,
};
use meridian_rpc::journals::{JournalNodes, journal_client};
use meridian_rpc::owner::Owners;
use meridian_types::{ClusterVersion, NodeName, RangeMap, ReplicaId, StreamId};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::config::Origin;
use crate::shared::Shared;
use standing::{Standing, Verdict};

/// The pause between two rounds.
const PAUSE: Duration = Duration::from_secs(2);
/// How many unchanged checkpoints a round repeats, because a journal node forgets them when it
/// restarts.
const REPEATED: usize = 8;

/// The replicas whose checkpoints a node reports.
#[derive(Clone, Default)]
pub(crate) struct Reports {
    added: Arc<Mutex<Vec<Weak<Shared>>>>,
    on_added: Arc<Notify>,
}

impl Reports {
    /// Reports the replica's checkpoints until it stops.
    pub fn add(&self, replica: &Arc<Shared>) {
        self.added.lock().push(Arc::downgrade(replica));
        self.on_added.notify_one();
    }

    /// Runs until shutdown. `founders` are the journal nodes until the range map lists them.
    pub async fn run(
        self,
        network: Network,
        owners: Owners,
        founders: Vec<NodeName>,
        shutdown: CancellationToken,
    ) {
        let mut reporter = Reporter {
            journals: JournalNodes::new(&network, founders),
            network,
            owners,
            replicas: BTreeMap::new(),
            rounds: 0,
        };
        let work = async {
            loop {
                let added = std::mem::take(&mut *self.added.lock());
                added.into_iter().for_each(|replica| reporter.add(replica));
                if !reporter.round().await {
                    tokio::select! {
                        biased;
                        () = self.on_added.notified() => {}
                        () = reporter.network.activity().sleep(PAUSE) => {}
                    }
                }
            }
        };
        tokio::select! {
            biased;
            () = shutdown.cancelled() => {}
            () = work => {}
        }
    }
}

struct Reported {
    /// A strong reference would keep the store of a stopped replica open.
    shared: Weak<Shared>,
    standing: Standing,
    has_asked_for_checkpoint: bool,
}

struct Reporter {
    network: Network,
    owners: Owners,
    journals: JournalNodes,
    replicas: BTreeMap<ReplicaId, Reported>,
    rounds: usize,
}

impl Reporter {
    fn add(&mut self, shared: Weak<Shared>) {
        let Some(id) = shared.upgrade().map(|shared| shared.config.replica) else {
            return;
        };
        let reported = Reported {
            shared,
            standing: Standing::default(),
            has_asked_for_checkpoint: false,
        };
        self.replicas.insert(id, reported);
    }

    /// Returns whether there is news for the next one.
    async fn round(&mut self) -> bool {
        self.replicas.retain(|_, replica| replica.look());
        if self.replicas.is_empty() {
            return false;
        }
        self.rounds = self.rounds.wrapping_add(1);
        let map = self.owners.map();
        let journals = self.journals.all(&map);
        let requests = journals.iter().map(|journal| self.request(journal, &map));
        let requests: Vec<CheckpointedRequest> = requests.collect();
        let calls = journals.iter().zip(&requests);
        let answers = join_all(calls.map(|(journal, request)| send(&self.network, journal, request))).await;
        let map = self.owners.map();
        let mut agreeing = BTreeSet::new();
        for ((journal, request), answer) in journals.iter().zip(&requests).zip(answers) {
            let Some(answer) = answer else { continue };
            self.note_answer(journal, request, &answer);
            if !answer.map_is_uncertain && answer.map_version <= map.version {
                agreeing.insert(journal);
            }
        }
        let is_current = self.is_quorum_of_meta(&agreeing, &map);
        let (journals, mut has_news) = (self.journals.all(&map), false);
        let mut has_lagging_feed = false;
        for replica in self.replicas.values_mut() {
            has_lagging_feed |= replica.standing.has_lagging_feed();
            replica.judge(&journals, map.cluster_version >= ClusterVersion::ELASTIC);
            has_news |= is_current && replica.standing.confirm();
        }
        if has_lagging_feed && map.cluster_version >= ClusterVersion::ELASTIC {
            self.find_owners(&map).await;
        }
        has_news
    }

    /// Only an owner brings a journal node up to date, and an unused or ended stream may have none.
    async fn find_owners(&self, map: &RangeMap) {
        let find = |stream| timeout(PAUSE, self.owners.find_again(stream));
        let owners = join_all(map.streams().into_iter().map(find)).await;
        tracing::debug!(?owners, "a feed lags behind another journal node");
    }

    /// Whether these journal nodes are a quorum of the meta stream, so that one of them holds each
    /// committed range map (I7).
    fn is_quorum_of_meta(&self, nodes: &BTreeSet<&NodeName>, map: &RangeMap) -> bool {
        let is_majority = |voters: Vec<NodeName>| {
            voters.iter().filter(|voter| nodes.contains(voter)).count() > voters.len() / 2
        };
        // During a move, the voters may also be those of an abandoned target (R33).
        let mut groups = map.journal.groups_of(StreamId::META);
        groups.all(|group| is_majority(self.journals.of_group(map, group)))
    }

    fn request(&self, journal: &NodeName, map: &RangeMap) -> CheckpointedRequest {
        let mut request = CheckpointedRequest {
            node: self.network.node().0.clone(),
            deletes_ranges: true,
            members_version: map.members.version,
            ..CheckpointedRequest::default()
        };
        let turns = self.replicas.len().div_ceil(REPEATED);
        for (index, (id, replica)) in self.replicas.iter().enumerate() {
            let positions = replica
                .standing
                .reported()
                .iter()
                .map(|(stream, at)| CommittedPosition {
                    stream: stream.0,
                    position: Some((*at).into()),
                });
            if *id == ReplicaId::CONFIGURED {
                let Some(shared) = replica.shared.upgrade() else {
                    continue;
                };
                (request.start, request.end) = range_to_bytes(shared.config.keys.clone());
                request.positions = positions.collect();
            } else if replica.standing.awaits(journal) || index % turns == self.rounds % turns {
                request.replicas.push(ReplicaCheckpoint {
                    replica: id.0,
                    positions: positions.collect(),
                });
            }
        }
        request
    }

    fn note_answer(
        &mut self,
        journal: &NodeName,
        request: &CheckpointedRequest,
        answer: &CheckpointedResponse,
    ) {
        // Older programs answer only with `continues`.
        let is_elastic = self.owners.map().cluster_version >= ClusterVersion::ELASTIC;
        let placed = request.replicas.iter().map(|report| ReplicaId(report.replica));
        for id in placed.chain([ReplicaId::CONFIGURED]) {
            let verdict =
                if answer.continued.contains(&id.0) || (answer.continues && id == ReplicaId::CONFIGURED) {
                    Verdict::Continued
                } else if answer.overtaken.contains(&id.0) || !is_elastic {
                    Verdict::Overtaken
                } else {
                    Verdict::Open
                };
            if let Some(replica) = self.replicas.get_mut(&id) {
                replica.standing.note_verdict(journal, verdict);
            }
        }
    }
}

impl Reported {
    /// Notes the state of the replica. Returns whether it still runs.
    fn look(&mut self) -> bool {
        let Some(shared) = self
            .shared
            .upgrade()
            .filter(|shared| !shared.shutdown.is_cancelled())
        else {
            return false;
        };
        let checkpoint = shared.checkpoints.verified();
        let progress = checkpoint
            .iter()
            .flat_map(|checkpoint| &checkpoint.header.progress);
        let positions = progress.map(|(stream, progress)| (*stream, progress.position));
        self.standing.note_checkpoint(positions.collect());
        let flags = [&shared.figures.caught_up, &shared.figures.feed_connected];
        if flags.iter().all(|flag| flag.load(Ordering::Relaxed)) && shared.restore_status().is_none() {
            self.standing.note_caught_up(|| shared.applied());
        }
        true
    }

    fn judge(&mut self, journals: &[NodeName], is_elastic: bool) {
        let Some(shared) = self.shared.upgrade() else {
            return;
        };
        // The journal lacks the data that a restored cluster began with.
        let lacks_origin =
            matches!(shared.config.origin, Origin::Restored) && shared.checkpoints.verified().is_none();
        let is_recoverable = self.standing.judge(journals, is_elastic) && !lacks_origin;
        shared
            .figures
            .recoverable
            .store(u64::from(is_recoverable), Ordering::Relaxed);
        let is_placed = shared.config.replica != ReplicaId::CONFIGURED;
        if is_placed && !self.has_asked_for_checkpoint && self.standing.needs_checkpoint() {
            self.has_asked_for_checkpoint = true;
            shared.checkpoints.request();
        }
        if is_placed && is_elastic && self.standing.count_lagging_round() {
            shared.checkpoints.request();
        }
    }
}

async fn send(
    network: &Network,
    journal: &NodeName,
    request: &CheckpointedRequest,
) -> Option<CheckpointedResponse> {
    let mut client = journal_client(network, journal);
    let why = match timeout(PAUSE, client.checkpointed(request.clone())).await {
        Ok(Ok(answer)) => return Some(answer.into_inner()),
        Ok(Err(status)) => status.to_string(),
        Err(_) => format!("no answer in {PAUSE:?}"),
    };
    tracing::debug!(node = request.node, %journal, why, "cannot report the checkpoints to a journal node");
    None
}
