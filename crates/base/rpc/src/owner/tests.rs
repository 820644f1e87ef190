//! Tests the search for an owner among candidates that answer, do not run, or stay silent.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::stream::BoxStream;
use meridian_clock::ManualClock;
use meridian_types::{ClusterId, Timestamp};
use tokio::time::Instant;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

use super::*;
use crate::env::Env;
use crate::guard::Identity;
use crate::internal::adjudicator_server::{Adjudicator, AdjudicatorServer};
use crate::internal::{
    AttemptQuery, CloseThroughRequest, CloseThroughResponse, DecideBatch, DecisionBatch, ExchangeBatch,
    ExchangeEnd, LocateRequest, LocateResponse, OutcomeAnswer, OutcomeQuery, RaiseFloorRequest,
    RaiseFloorResponse,
};
use crate::network::{LocalNodes, TcpDialer};

const STREAM: StreamId = StreamId(1);

/// How a candidate behaves.
#[derive(Clone, Copy, PartialEq)]
enum Behaviour {
    Owner(u64),
    /// Answers, and takes over if it is asked actively.
    Available,
    /// Cut off or paused.
    Silent,
}

struct Fake {
    name: &'static str,
    behaviour: Behaviour,
    takeovers: Arc<AtomicUsize>,
}

fn not_used<T>() -> Result<T, Status> {
    Err(Status::unimplemented("not used in these tests"))
}

#[tonic::async_trait]
impl Adjudicator for Fake {
    type DecideStream = BoxStream<'static, Result<DecisionBatch, Status>>;

    async fn locate(&self, request: Request<LocateRequest>) -> Result<Response<LocateResponse>, Status> {
        let passive = request.into_inner().passive;
        let epoch = match self.behaviour {
            Behaviour::Silent => std::future::pending().await,
            Behaviour::Owner(epoch) => epoch,
            Behaviour::Available if passive => 0,
            Behaviour::Available => {
                self.takeovers.fetch_add(1, Ordering::SeqCst);
                9
            }
        };
        let owner = if epoch > 0 { self.name } else { "" };
        Ok(Response::new(LocateResponse {
            stream: STREAM.0,
            owner: owner.to_owned(),
            epoch,
        }))
    }

    async fn decide(
        &self,
        _: Request<Streaming<DecideBatch>>,
    ) -> Result<Response<Self::DecideStream>, Status> {
        not_used()
    }

    async fn close_through(
        &self,
        _: Request<CloseThroughRequest>,
    ) -> Result<Response<CloseThroughResponse>, Status> {
        not_used()
    }

    async fn outcome(&self, _: Request<OutcomeQuery>) -> Result<Response<OutcomeAnswer>, Status> {
        not_used()
    }

    async fn attempt_outcome(&self, _: Request<AttemptQuery>) -> Result<Response<OutcomeAnswer>, Status> {
        not_used()
    }

    async fn ready(
        &self,
        _: Request<crate::internal::ReadyRequest>,
    ) -> Result<Response<crate::internal::ReadyResponse>, Status> {
        Err(Status::unimplemented("not used in these tests"))
    }

    async fn hand_over(
        &self,
        _: Request<Streaming<crate::internal::HandOverPart>>,
    ) -> Result<Response<crate::internal::HandOverAnswer>, Status> {
        Err(Status::unimplemented("not used in these tests"))
    }

    async fn exchange(&self, _: Request<Streaming<ExchangeBatch>>) -> Result<Response<ExchangeEnd>, Status> {
        not_used()
    }

    async fn raise_floor(
        &self,
        _: Request<RaiseFloorRequest>,
    ) -> Result<Response<RaiseFloorResponse>, Status> {
        not_used()
    }
}

/// Asks the candidates `a`, `b` and `c`; those with `None` do not run. Returns the owner, how often
/// each candidate took over, and how long the search took.
async fn ask(candidates: [Option<Behaviour>; 3]) -> (KvResult<Owner>, [usize; 3], Duration) {
    let nodes = LocalNodes::default();
    let names = ["a", "b", "c"];
    let takeovers = names.map(|_| Arc::new(AtomicUsize::new(0)));
    for ((name, behaviour), takeovers) in names.into_iter().zip(candidates).zip(&takeovers) {
        let Some(behaviour) = behaviour else { continue };
        let takeovers = takeovers.clone();
        let mut routes = Routes::builder();
        routes.add_service(AdjudicatorServer::new(Fake {
            name,
            behaviour,
            takeovers,
        }));
        nodes.register(name.into(), routes.routes());
    }
    let identity = Identity {
        cluster: ClusterId::default(),
        node: "qp".into(),
        region: String::new(),
    };
    let network = Network::new(&identity, nodes, Arc::new(TcpDialer::default()));
    let clock = Arc::new(ManualClock::new(Timestamp(1_000_000), Duration::from_micros(1)));
    let env = Env::new("qp".into(), "a".to_owned(), clock, network, 7);
    let (_sender, map) = watch::channel(Arc::new(RangeMap::single(names.map(NodeName::from).to_vec())));
    let owners = Owners::new(env.network, map);
    let began = Instant::now();
    let found = owners.owner(STREAM).await;
    let takeovers = takeovers.map(|count| count.load(Ordering::SeqCst));
    (found, takeovers, began.elapsed())
}

fn owner(node: &str, epoch: u64) -> KvResult<Owner> {
    Ok(Owner {
        node: node.into(),
        epoch: Epoch(epoch),
    })
}

#[tokio::test(start_paused = true)]
async fn an_existing_owner_is_found_without_a_takeover() {
    let found = ask([
        Some(Behaviour::Silent),
        Some(Behaviour::Available),
        Some(Behaviour::Owner(4)),
    ])
    .await;
    assert_eq!((found.0, found.1), (owner("c", 4), [0, 0, 0]));
    assert!(found.2 < Duration::from_millis(100), "{:?}", found.2);
}

#[tokio::test(start_paused = true)]
async fn only_the_first_available_candidate_is_asked_to_take_over() {
    let found = ask([Some(Behaviour::Available); 3]).await;
    assert_eq!((found.0, found.1), (owner("a", 9), [1, 0, 0]));
    let found = ask([None, Some(Behaviour::Available), Some(Behaviour::Available)]).await;
    assert_eq!((found.0, found.1), (owner("b", 9), [0, 1, 0]));
    assert!(found.2 < Duration::from_millis(100), "{:?}", found.2);
    // A silent candidate is skipped soon.
    let found = ask([
        Some(Behaviour::Silent),
        Some(Behaviour::Available),
        Some(Behaviour::Available),
    ])
    .await;
    assert_eq!((found.0, found.1), (owner("b", 9), [0, 1, 0]));
    assert!(found.2 < Duration::from_millis(500), "{:?}", found.2);
}

#[tokio::test(start_paused = true)]
async fn the_search_ends_in_time_if_no_candidate_answers() {
    for candidates in [
        [None; 3],
        [Some(Behaviour::Silent); 3],
        [Some(Behaviour::Silent), None, None],
    ] {
        let (found, _, took) = ask(candidates).await;
        assert!(found.unwrap_err().to_string().contains("no owner of stream s1"));
        assert!(took < Duration::from_secs(3), "{took:?}");
    }
}
