//! Keeps a node's copy of the range map current.
//!
//! ```text
//! owner of the meta stream ── MAP entries ──> journal nodes ── Feed ──> Follower ──> watch::Sender<Arc<RangeMap>>
//! ```
//! A node follows every voter of the meta stream, not only the nearest, because the nearest may be
//! cut off from the stream's owner. This costs little: the stream is almost idle. The other journal
//! nodes have it as learners. They are followed only while no voter answers: the stream may have
//! moved meanwhile. Journal nodes feed only committed entries, so the newest version is right
//! whichever node sends it.

use std::collections::BTreeSet;
use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Duration;

use meridian_types::{Lsn, NodeName, RangeMap, StreamId};
use rand::rngs::StdRng;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::{Logged, decode};
use crate::backoff::Backoff;
use crate::env::Env;
use crate::internal::entry::Kind;
use crate::internal::feed_event::Event;
use crate::internal::{FeedRequest, FeedStart};
use crate::journals::{JournalNodes, journal_client, keep_running};
use crate::network::Network;
use crate::timeout::in_time;

const OPEN_TIMEOUT: Duration = Duration::from_secs(1);
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// For so long no voter must have answered before the learners are followed.
const VOTER_TIMEOUT: Duration = Duration::from_millis(500);

/// Why a journal node is followed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Voter,
    /// A learner that costs no message.
    OwnNode,
    Learner,
}

/// Keeps `map` at the newest version that a journal node sends, until `stop` is cancelled.
/// `founders` are followed while the map has no journal groups. Returns how far the log is read.
pub fn follow(
    env: &Env,
    founders: &[NodeName],
    map: &watch::Sender<Arc<RangeMap>>,
    stop: &CancellationToken,
) -> watch::Receiver<Logged> {
    let (nodes, own) = (
        JournalNodes::new(&env.network, founders.to_vec()),
        env.node.clone(),
    );
    let wanted = move |map: &RangeMap| sources(&nodes, &own, map);
    let (env, changes, map) = (env.clone(), map.subscribe(), map.clone());
    let open_voters = watch::Sender::new(0);
    let (logged, read) = watch::channel(Logged::default());
    let start = move |(journal, source): &(NodeName, Source), stop: CancellationToken| {
        let follower = Follower {
            subscriber: env.node.clone(),
            network: env.network.clone(),
            journal: journal.clone(),
            source: *source,
            open_voters: open_voters.clone(),
            map: map.clone(),
            logged: logged.clone(),
            after: Lsn(0),
            rng: env.rng(),
        };
        tokio::spawn(stop.run_until_cancelled_owned(follower.run()));
    };
    keep_running(changes, stop.clone(), wanted, start);
    read
}

fn sources(nodes: &JournalNodes, own: &NodeName, map: &RangeMap) -> BTreeSet<(NodeName, Source)> {
    let voters = nodes.voters(map, StreamId::META);
    let source = |node: NodeName| match (voters.contains(&node), node == *own) {
        (true, _) => (node, Source::Voter),
        (false, true) => (node, Source::OwnNode),
        (false, false) => (node, Source::Learner),
    };
    nodes.all(map).into_iter().map(source).collect()
}

struct Follower {
    subscriber: NodeName,
    network: Network,
    journal: NodeName,
    source: Source,
    /// How many feeds of voters are open.
    open_voters: watch::Sender<usize>,
    map: watch::Sender<Arc<RangeMap>>,
    logged: watch::Sender<Logged>,
    /// The last entry of the meta stream received from this journal node.
    after: Lsn,
    rng: StdRng,
}

impl Follower {
    async fn run(mut self) {
        if self.source != Source::Learner {
            return self.follow_again_and_again().await;
        }
        let mut voters = self.open_voters.subscribe();
        while voters.wait_for(|open| *open == 0).await.is_ok() {
            let stand_in = async {
                sleep(VOTER_TIMEOUT).await;
                self.follow_again_and_again().await;
            };
            tokio::select! {
                biased;
                _ = async { voters.wait_for(|open| *open > 0).await.is_ok() } => {}
                () = stand_in => {}
            }
        }
    }

    async fn follow_again_and_again(&mut self) {
        let first_pauses = Backoff::half_jitter(FIRST_PAUSE, LONGEST_PAUSE);
        let mut pauses = first_pauses.clone();
        loop {
            let before = self.after;
            if let Err(status) = self.follow().await {
                tracing::debug!(journal = %self.journal, %status, "cannot follow the range map");
            }
            // A journal node that has restarted between two probes needs the periodic reports.
            self.network.activity().note();
            if self.after > before {
                pauses = first_pauses.clone();
            }
            sleep(pauses.next(&mut self.rng)).await;
        }
    }

    async fn follow(&mut self) -> Result<(), Status> {
        let mut client = journal_client(&self.network, &self.journal);
        let call = client.feed(FeedRequest {
            subscriber: format!("{}.map", self.subscriber),
            streams: vec![FeedStart {
                stream: StreamId::META.0,
                after_lsn: self.after.0,
            }],
            ..FeedRequest::default()
        });
        let mut feed = in_time(OPEN_TIMEOUT, call).await?.into_inner();
        let _counted = (self.source == Source::Voter).then(|| {
            self.open_voters.send_modify(|open| *open += 1);
            DropGuard::new(self.open_voters.clone(), |voters| {
                voters.send_modify(|open| *open -= 1)
            })
        });
        while let Some(batch) = feed.message().await? {
            for event in batch.events {
                let Some(Event::Entry(fed)) = event.event else {
                    continue;
                };
                let Some(entry) = fed.entry.filter(|_| fed.stream == StreamId::META.0) else {
                    continue;
                };
                if entry.kind() == Kind::Map {
                    self.learn(&decode(&entry.payload)?);
                }
                self.after = self.after.max(Lsn(entry.lsn));
                self.logged
                    .send_modify(|logged| logged.lsn = logged.lsn.max(self.after));
            }
        }
        Ok(())
    }

    fn learn(&self, map: &RangeMap) {
        self.network.activity().note();
        // First, so that nobody sees this map as one that the log may lack.
        self.logged
            .send_modify(|logged| logged.version = logged.version.max(map.version));
        self.map.send_if_modified(|current| {
            let Some(map) = current.updated(map) else {
                return false;
            };
            tracing::info!(
                version = map.version, ranges = map.entries.len(), cluster_version = %map.cluster_version, "range map"
            );
            *current = Arc::new(map);
            true
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journals::tests::grouped;

    #[test]
    fn nodes_outside_the_group_of_the_meta_stream_are_only_stand_ins() {
        let own = NodeName::from("a2");
        let nodes = JournalNodes::seen_from(own.clone(), "a".to_owned(), vec!["a0".into()]);
        let founders = sources(&nodes, &own, &RangeMap::single(Vec::new()));
        assert_eq!(founders, [("a0".into(), Source::Voter)].into());
        let expected = [
            ("a1", Source::Voter),
            ("a2", Source::OwnNode),
            ("a3", Source::Learner),
        ];
        assert_eq!(
            sources(&nodes, &own, &grouped(&[&["a1"], &["a2", "a3"]])),
            expected.map(|(node, source)| (node.into(), source)).into()
        );
    }
}
