//! Tests the follower against fake journal nodes that can be stopped.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use meridian_clock::ManualClock;
use meridian_types::{ClusterId, Timestamp};
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

use super::*;
use crate::guard::Identity;
use crate::internal::journal_server::{Journal, JournalServer};
use crate::internal::{
    AppendBatch, AppendReplyBatch, CheckpointedRequest, CheckpointedResponse, CommittedPosition, FeedBatch,
    FeedRequest, FenceRequest, FenceResponse, ReadRequest, ReadResponse, StateRequest, StateResponse,
    WatchBatch, WatchRequest,
};
use crate::journals::tests::grouped;
use crate::network::{LocalNodes, Network, TcpDialer};

const STREAM: StreamId = StreamId(1);

/// Reports the position of one stream. Its response streams end when the sender is dropped.
struct FakeJournal(watch::Receiver<Position>);

type Output<T> = BoxStream<'static, Result<T, Status>>;

fn not_used<T>() -> Result<T, Status> {
    Err(Status::unimplemented("not used in these tests"))
}

#[tonic::async_trait]
impl Journal for FakeJournal {
    type AppendStream = Output<AppendReplyBatch>;
    type ReadStream = Output<ReadResponse>;
    type FeedStream = Output<FeedBatch>;
    type WatchStream = Output<WatchBatch>;

    async fn fence(&self, _: Request<FenceRequest>) -> Result<Response<FenceResponse>, Status> {
        not_used()
    }

    async fn state(&self, _: Request<StateRequest>) -> Result<Response<StateResponse>, Status> {
        not_used()
    }

    async fn append(
        &self,
        _: Request<Streaming<AppendBatch>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        not_used()
    }

    async fn read(&self, _: Request<ReadRequest>) -> Result<Response<Self::ReadStream>, Status> {
        not_used()
    }

    async fn feed(&self, _: Request<FeedRequest>) -> Result<Response<Self::FeedStream>, Status> {
        not_used()
    }

    async fn checkpointed(
        &self,
        _: Request<CheckpointedRequest>,
    ) -> Result<Response<CheckpointedResponse>, Status> {
        Err(Status::unimplemented("not used in these tests"))
    }

    async fn watch(&self, _: Request<WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let batches = WatchStream::new(self.0.clone()).map(|position| {
            Ok(WatchBatch {
                committed: vec![CommittedPosition {
                    stream: STREAM.0,
                    position: Some(position.into()),
                }],
            })
        });
        Ok(Response::new(batches.boxed()))
    }
}

struct World {
    nodes: LocalNodes,
    watch: CommittedWatch,
    map: watch::Sender<Arc<RangeMap>>,
    _stop: tokio_util::sync::DropGuard,
}

impl World {
    /// Follows `j-1`, or `j-2` while `j-1` is away.
    fn start() -> Self {
        let nodes = LocalNodes::default();
        let identity = Identity {
            cluster: ClusterId::default(),
            node: "qp".into(),
            region: String::new(),
        };
        let network = Network::new(&identity, nodes.clone(), Arc::new(TcpDialer::default()));
        let map = watch::Sender::new(Arc::default());
        let network = network.with_members(map.subscribe());
        let clock = Arc::new(ManualClock::new(Timestamp(1_000_000), Duration::from_micros(1)));
        let env = Env::new("qp".into(), "a".to_owned(), clock, network, 7);
        let stop = CancellationToken::new();
        let watch = CommittedWatch::start(&env, vec!["j-1".into(), "j-2".into()], stop.clone());
        Self {
            nodes,
            watch,
            map,
            _stop: stop.drop_guard(),
        }
    }

    fn serve(&self, node: &str, position: Position) -> watch::Sender<Position> {
        let (sender, receiver) = watch::channel(position);
        let mut routes = Routes::builder();
        routes.add_service(JournalServer::new(FakeJournal(receiver)));
        self.nodes.register(node.into(), routes.routes());
        sender
    }

    async fn wait(&self, epoch: u64, lsn: u64) -> RecordStatus {
        let wait = self.watch.wait(STREAM, Epoch(epoch), Lsn(lsn));
        tokio::time::timeout(Duration::from_secs(5), wait).await.unwrap()
    }
}

#[test]
fn only_later_entries_of_the_same_epoch_show_that_a_record_is_committed() {
    let at = Position::new;
    for (last, wanted, expected) in [
        (at(2, 7), at(2, 8), None),
        (at(2, 8), at(2, 8), Some(RecordStatus::Committed)),
        (at(2, 9), at(2, 8), Some(RecordStatus::Committed)),
        // The owner of epoch 3 has not committed anything, and what epoch 2 committed says nothing
        // about the entries of epoch 3.
        (at(2, 9), at(3, 8), None),
        (at(3, 9), at(2, 8), Some(RecordStatus::LaterEpoch)),
        (at(3, 7), at(2, 8), Some(RecordStatus::LaterEpoch)),
    ] {
        assert_eq!(status_of(last, wanted), expected, "{last} {wanted}");
    }
}

#[tokio::test]
async fn waiters_are_answered_in_any_order_and_removed_when_dropped() {
    let watch = CommittedWatch::default();
    let waiting = |stream, epoch, lsn| {
        let watch = watch.clone();
        tokio::spawn(async move { watch.wait(StreamId(stream), Epoch(epoch), Lsn(lsn)).await })
    };
    let (first, second) = (waiting(1, 2, 5), waiting(1, 2, 5));
    let (later, other, newer) = (waiting(1, 2, 6), waiting(4, 2, 5), waiting(1, 3, 5));
    tokio::task::yield_now().await;
    watch.learn(STREAM, Position::new(2, 5));
    // Another node may report an older position later.
    watch.learn(STREAM, Position::new(2, 4));
    assert_eq!(first.await.unwrap(), RecordStatus::Committed);
    assert_eq!(second.await.unwrap(), RecordStatus::Committed);
    assert_eq!(watch.last(STREAM), Some(Position::new(2, 5)));
    assert!(!later.is_finished() && !other.is_finished());
    watch.learn(STREAM, Position::new(3, 6));
    assert_eq!(later.await.unwrap(), RecordStatus::LaterEpoch);
    assert_eq!(newer.await.unwrap(), RecordStatus::Committed);
    other.abort();
    assert!(other.await.is_err());
    assert!(watch.shared.state.lock().waiters.is_empty());
}

#[tokio::test]
async fn the_nearest_node_is_followed_unless_it_is_away() {
    let world = World::start();
    let second = world.serve("j-2", Position::new(1, 1));
    assert_eq!(world.wait(1, 1).await, RecordStatus::Committed);
    let first = world.serve("j-1", Position::new(1, 2));
    assert_eq!(world.wait(1, 2).await, RecordStatus::Committed);
    // The follower no longer reads from the second node.
    second.send_replace(Position::new(1, 3));
    let wait = world.watch.wait(STREAM, Epoch(1), Lsn(3));
    assert!(
        tokio::time::timeout(Duration::from_millis(100), wait)
            .await
            .is_err()
    );
    world.nodes.remove(&"j-1".into());
    drop(first);
    assert_eq!(world.wait(1, 3).await, RecordStatus::Committed);
    drop(second);
    let _second = world.serve("j-2", Position::new(2, 4));
    assert_eq!(world.wait(1, 4).await, RecordStatus::LaterEpoch);
}

#[tokio::test]
async fn the_follower_leaves_a_node_that_is_behind_until_it_has_caught_up() {
    let world = World::start();
    let nearest = world.serve("j-1", Position::new(1, 1));
    let other = world.serve("j-2", Position::new(1, 1));
    assert_eq!(world.wait(1, 1).await, RecordStatus::Committed);
    // The nearest node is cut off from the owner: its position stays, and its stream stays open.
    other.send_replace(Position::new(1, 5));
    assert_eq!(world.wait(1, 5).await, RecordStatus::Committed);
    // The follower reads from the other node as long as the nearest is behind.
    for lsn in 6..30 {
        other.send_replace(Position::new(1, lsn));
        assert_eq!(world.wait(1, lsn).await, RecordStatus::Committed);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    nearest.send_replace(Position::new(1, 29));
    let mut lsn = 30;
    let back = async {
        while other.receiver_count() > 1 {
            // Advance both, because the follower may read from either.
            nearest.send_replace(Position::new(1, lsn));
            other.send_replace(Position::new(1, lsn));
            lsn += 1;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), back)
        .await
        .expect("the nearest is followed again");
    nearest.send_replace(Position::new(1, lsn));
    assert_eq!(world.wait(1, lsn).await, RecordStatus::Committed);
}

#[tokio::test]
async fn a_stream_is_followed_into_another_group() {
    let world = World::start();
    let founder = world.serve("j-1", Position::new(1, 1));
    let _joined = world.serve("j-7", Position::new(1, 2));
    assert_eq!(world.wait(1, 1).await, RecordStatus::Committed);
    world
        .map
        .send_replace(Arc::new(grouped(&[&["j-1", "j-2"], &["j-7"]])));
    assert_eq!(world.wait(1, 2).await, RecordStatus::Committed);
    world.nodes.remove(&"j-1".into());
    let left = tokio::time::timeout(Duration::from_secs(5), founder.closed());
    left.await.expect("the former voter is not watched any more");
}
