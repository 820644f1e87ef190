//! Tests the notice that asks clients to open another session: when the router stops, when the
//! session is old, in a drained region, and when there is a faster way.

use std::sync::Arc;
use std::time::Duration;

use meridian_router::Config;
use meridian_rpc::network::links::{Fitness, Route};
use meridian_types::RangeMap;

use crate::sessions::Session;
use crate::world::{WIRES, Wire, World, assert_not_applied, begin, config, until, within};

fn patient() -> Config {
    Config {
        drain_ms: 3_600_000,
        ..config()
    }
}

#[tokio::test]
async fn a_stopping_router_sends_the_notice_and_stops_when_its_clients_have_left() {
    for wire in WIRES {
        let world = World::new(wire, &["qp-1"]).await;
        let router = world.router("router", patient()).await;
        let mut session = Session::open(&router.client()).await.unwrap();
        session.echo(1).await;
        router.shutdown.cancel();
        session.is_asked_to_close().await;
        // Open sessions continue, and new ones are refused.
        session.echo(2).await;
        assert_not_applied(&Session::open(&router.client()).await.err().unwrap());
        drop(session);
        within(router.stopped).await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn a_session_gets_the_notice_and_continues_when_a_node_becomes_slow_or_its_route_changes() {
    let world = World::new(Wire::Tcp, &["qp-1"]).await;
    let router = world.router("router", patient()).await;
    let links = router.network.links();
    for slow in [Some("qp-1"), Some("router"), None] {
        let mut session = Session::open(&router.client()).await.unwrap();
        session.echo(1).await;
        match slow {
            Some(node) => assert!(links.set_fitness(&node.into(), Fitness::Slow)),
            None => links.redirect(&"qp-1".into(), Route::Closed),
        }
        session.is_asked_to_close().await;
        session.echo(2).await;
    }
}

#[tokio::test]
async fn an_old_session_gets_the_notice_and_continues() {
    for wire in WIRES {
        let world = World::new(wire, &["qp-1"]).await;
        let config = Config {
            max_connection_age_ms: 200,
            ..config()
        };
        let router = world.router("router", config).await;
        let mut session = Session::open(&router.client()).await.unwrap();
        session.is_asked_to_close().await;
        session.echo(1).await;
        let mut next = Session::open(&router.client()).await.unwrap();
        next.echo(1).await;
        session.echo(2).await;
    }
}

#[tokio::test]
async fn a_drained_region_refuses_clients_until_it_is_undrained() {
    for wire in WIRES {
        let world = World::new(wire, &["qp-1"]).await;
        let router = world.router("router", config()).await;
        let mut session = Session::open(&router.client()).await.unwrap();
        let map = RangeMap::single(vec!["a".into(), "b".into()]);
        let adjudicators = vec![("a".into(), "here".to_owned()), ("b".into(), "there".to_owned())];
        let drained = map.with_drained("here", &adjudicators).unwrap();
        world.map.send_replace(Arc::new(drained.clone()));
        session.is_asked_to_close().await;
        session.echo(1).await;
        assert_not_applied(&Session::open(&router.client()).await.err().unwrap());
        assert_not_applied(&begin(&router.client()).await.unwrap_err());
        assert_eq!(router.service.status().figures["region_drained"], 1);
        world
            .map
            .send_replace(Arc::new(drained.with_undrained("here").unwrap()));
        let mut again = Session::open(&router.client()).await.unwrap();
        again.echo(1).await;
        // The router waits for the client to leave and does not cut the session.
        tokio::time::sleep(Duration::from_millis(50)).await;
        session.echo(2).await;
        drop(session);
        until("one session is left", || {
            router.service.status().figures["sessions"] == 1
        })
        .await;
    }
}
