//! Tests that a client that misuses its connection does not affect others.

use meridian_router::Config;
use meridian_rpc::KvError;
use meridian_rpc::v1::{ScanPage, ScanRequest};
use tonic::{Code, Streaming};

use crate::backend::Script;
use crate::sessions::Session;
use crate::world::{Client, RouterNode, Wire, World, begin, config, error, get, handle, until, within};

/// Two connections to a router with one query processor. Each has a session.
struct Neighbours {
    world: World,
    router: RouterNode,
    /// The client that misbehaves.
    other: Client,
    others_session: Session,
    session: Session,
}

impl Neighbours {
    async fn new(config: Config) -> Self {
        let world = World::new(Wire::Tcp, &["qp-1"]).await;
        let router = world.router("router", config).await;
        let other = world.another_client(&router);
        Self {
            session: Session::open(&router.client()).await.unwrap(),
            others_session: Session::open(&other).await.unwrap(),
            world,
            router,
            other,
        }
    }

    /// Opens this many endless scans, reads their first pages and nothing more.
    async fn leave_scans_unread(&self, scans: usize) -> Vec<Streaming<ScanPage>> {
        let mut unread = Vec::new();
        for _ in 0..scans {
            self.world.backends[0].script("Scan", Script::Endless(100_000));
            let request = ScanRequest {
                transaction: handle("qp-1"),
                ..ScanRequest::default()
            };
            let mut other = self.other.clone();
            let mut pages = within(other.scan(request)).await.unwrap().into_inner();
            within(pages.message()).await.unwrap();
            unread.push(pages);
        }
        within(self.world.backends[0].until_nothing_moves()).await;
        unread
    }

    /// Checks that the well-behaved client is served, in its old session and with new calls.
    async fn assert_served(&mut self) {
        for id in 1..10 {
            self.session.echo(id).await;
        }
        begin(&self.router.client()).await.unwrap();
        Session::open(&self.router.client()).await.unwrap().echo(1).await;
    }
}

#[tokio::test]
async fn unread_scans_of_one_client_do_not_delay_others() {
    let mut neighbours = Neighbours::new(config()).await;
    let unread = neighbours.leave_scans_unread(12).await;
    neighbours.assert_served().await;
    // Even the misbehaving client's session still works.
    neighbours.others_session.echo(1).await;
    drop(unread);
}

/// The query processor receives all of these calls and their cancellation at the same moment.
#[tokio::test]
async fn cancelling_many_calls_at_once_does_not_close_the_connection() {
    // Few enough that no connection is silent for too long while the links are paused.
    const CALLS: usize = 50;
    let mut neighbours = Neighbours::new(config()).await;
    for _ in 0..3 {
        neighbours.world.hold_lines(true);
        let calls: Vec<_> = (0..CALLS)
            .map(|_| {
                let mut other = neighbours.other.clone();
                tokio::spawn(async move { other.get(get("qp-1")).await })
            })
            .collect();
        let router = &neighbours.router;
        until("all calls are open", || router.figure("requests") == CALLS as u64).await;
        for call in calls {
            call.abort();
        }
        until("all calls are cancelled", || router.figure("requests") == 0).await;
        neighbours.world.hold_lines(false);
        neighbours.assert_served().await;
        neighbours.others_session.echo(1).await;
    }
}

/// A client whose calls never end gets most of the router's permits, but never the last ones.
#[tokio::test]
async fn a_client_with_many_calls_leaves_capacity_to_others() {
    let max_requests = 40;
    let config = Config {
        max_requests,
        ..config()
    };
    let mut neighbours = Neighbours::new(config).await;
    let mut calls = Vec::new();
    for _ in 0..max_requests {
        neighbours.world.backends[0].script("Get", Script::Hang);
        let mut other = neighbours.other.clone();
        calls.push(tokio::spawn(async move { other.get(get("qp-1")).await }));
    }
    until("the client has reached its limit", || {
        calls.iter().filter(|call| call.is_finished()).count() == max_requests / 4
    })
    .await;
    for call in calls {
        if call.is_finished() {
            let refused = call.await.unwrap().unwrap_err();
            assert_eq!(refused.code(), Code::ResourceExhausted);
            let Some(KvError::Overloaded { what, .. }) = error(&refused) else {
                panic!("{refused:?}");
            };
            assert!(what.contains("this connection"), "{what}");
        }
    }
    neighbours.world.backends[0].forget_scripts();
    neighbours.assert_served().await;
}
