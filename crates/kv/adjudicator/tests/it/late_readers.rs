//! Watches, and the tasks that wait for commits, while their nearest journal node answers late.

use std::time::Duration;

use futures::StreamExt;
use meridian_adjudicator::Config;
use meridian_changes::{CommitReader, LiveReader};
use meridian_rpc::direct::Messages;
use meridian_rpc::internal::commit_log_client::CommitLogClient;
use meridian_rpc::internal::commit_log_server::{CommitLog, CommitLogServer};
use meridian_rpc::internal::journal_client::JournalClient;
use meridian_rpc::internal::journal_server::{Journal, JournalServer};
use meridian_rpc::internal::*;
use meridian_rpc::owner::Owners;
use meridian_rpc::{CommittedWatch, Transport};
use meridian_types::{Epoch, Lsn, NodeName, StreamId};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

use super::cluster::{Cluster, Txn};
use super::real_journal::RealJournal;

const LATE: Duration = Duration::from_millis(280);

type Answer<T> = Result<Response<T>, Status>;

/// Passes on the answers of a journal node, late.
#[derive(Clone)]
struct Proxy(Transport);

async fn late<T>(answer: T) -> T {
    sleep(LATE).await;
    answer
}

fn all_late<T: Send + 'static>(answer: Response<Streaming<T>>) -> Response<Messages<T>> {
    Response::new(answer.into_inner().map(late).buffered(1_000).boxed())
}

#[tonic::async_trait]
impl Journal for Proxy {
    type AppendStream = Messages<AppendReplyBatch>;
    type ReadStream = Messages<ReadResponse>;
    type FeedStream = Messages<FeedBatch>;
    type WatchStream = Messages<WatchBatch>;

    async fn state(&self, request: Request<StateRequest>) -> Answer<StateResponse> {
        late(
            JournalClient::new(self.0.clone())
                .state(request.into_inner())
                .await,
        )
        .await
    }

    async fn feed(&self, request: Request<FeedRequest>) -> Answer<Self::FeedStream> {
        JournalClient::new(self.0.clone())
            .feed(request.into_inner())
            .await
            .map(all_late)
    }

    async fn watch(&self, request: Request<WatchRequest>) -> Answer<Self::WatchStream> {
        JournalClient::new(self.0.clone())
            .watch(request.into_inner())
            .await
            .map(all_late)
    }

    async fn fence(&self, _: Request<FenceRequest>) -> Answer<FenceResponse> {
        Err(Status::unimplemented("not for readers"))
    }

    async fn append(&self, _: Request<Streaming<AppendBatch>>) -> Answer<Self::AppendStream> {
        Err(Status::unimplemented("not for readers"))
    }

    async fn read(&self, _: Request<ReadRequest>) -> Answer<Self::ReadStream> {
        Err(Status::unimplemented("not for readers"))
    }

    async fn checkpointed(&self, _: Request<CheckpointedRequest>) -> Answer<CheckpointedResponse> {
        Err(Status::unimplemented("not for readers"))
    }
}

#[tonic::async_trait]
impl CommitLog for Proxy {
    async fn fetch(&self, request: Request<FetchRequest>) -> Answer<FetchResponse> {
        late(
            CommitLogClient::new(self.0.clone())
                .fetch(request.into_inner())
                .await,
        )
        .await
    }

    async fn hold(&self, _: Request<HoldRequest>) -> Answer<HoldResponse> {
        Err(Status::unimplemented("not for readers"))
    }

    async fn hold_for_slots(&self, _: Request<SlotHoldRequest>) -> Answer<HoldResponse> {
        Err(Status::unimplemented("not for readers"))
    }

    async fn measure_holds(&self, _: Request<MeasureHoldsRequest>) -> Answer<MeasureHoldsResponse> {
        Err(Status::unimplemented("not for readers"))
    }
}

#[tokio::test(start_paused = true)]
async fn readers_leave_a_late_journal_node_and_stay_away() {
    let names = ["j1", "j2", "j3"].map(NodeName::from).to_vec();
    let mut cluster = Cluster::bare(names.clone(), &["a1"], Config::default());
    let config = meridian_journal::Config {
        segment_bytes: 8 << 10,
        ..meridian_journal::Config::default()
    };
    let _journal = RealJournal::start_with(&cluster, &names, config).await;
    cluster.start_adjudicator("a1").await;
    let mut decider = cluster.decider("a1").await;
    sleep(Duration::from_millis(1_500)).await;

    let (env, _) = cluster.env("reader");
    let proxy = Proxy(env.network.transport(&names[0]));
    let routes = Routes::new(JournalServer::new(proxy.clone())).add_service(CommitLogServer::new(proxy));
    cluster.local.register("late".into(), routes);
    let sources = ["late", "j2"].map(NodeName::from).to_vec();
    let positions = CommittedWatch::start(&env, sources.clone(), CancellationToken::new());
    let owners = Owners::new(env.network.clone(), watch::channel(cluster.map()).1);
    let mut reader = LiveReader::new(CommitReader::new(env, owners, sources, cluster.now()));
    let (report, mut watched) = watch::channel(0);
    tokio::spawn(async move {
        loop {
            report.send_replace(reader.read(&|_| true).await.unwrap().through.0);
        }
    });

    let began = Instant::now();
    let mut delays = Vec::new();
    while began.elapsed() < Duration::from_secs(14) {
        let txn = Txn::writing(cluster.new_txn(), cluster.now(), "k");
        let committed = decider.commit(&txn).await;
        let at = Instant::now();
        positions
            .wait(StreamId(1), Epoch(committed.epoch), Lsn(committed.lsn))
            .await;
        let known = at.elapsed();
        watched
            .wait_for(|through| *through >= committed.commit)
            .await
            .unwrap();
        delays.push((at - began, known, at.elapsed()));
        sleep(Duration::from_millis(170)).await;
    }
    let is_late = |delay: Duration| delay > LATE / 2;
    assert!(delays.iter().any(|(_, known, _)| is_late(*known)));
    assert!(
        delays
            .iter()
            .any(|(_, known, watched)| !is_late(*known) && is_late(*watched))
    );
    delays.retain(|(at, _, watched)| *at > Duration::from_secs(7) && is_late(*watched));
    assert_eq!(delays, []);
}
