//! Two SQL nodes that ask each other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_client::Builder;
use meridian_client::fake::FakeCluster;
use meridian_sql_gateway::{Entrance, Options, Peer, Peers, Responder, budget, serve};
use parking_lot::Mutex;
use tokio_postgres::{AsyncMessage, Client, NoTls};
use tokio_util::sync::CancellationToken;

use crate::server::Server;

#[derive(Debug)]
struct Network {
    responders: BTreeMap<&'static str, Responder>,
    silent: Mutex<BTreeSet<String>>,
}

#[derive(Debug)]
struct Node(&'static str, Arc<Network>);

fn peer(name: &str) -> Peer {
    Peer {
        name: name.to_owned(),
        region: if name == "a" { "north" } else { "south" }.to_owned(),
    }
}

impl Peers for Node {
    fn own(&self) -> Peer {
        peer(self.0)
    }

    fn others(&self) -> Vec<Peer> {
        let others = self.1.responders.keys().filter(|name| **name != self.0);
        others.copied().map(peer).collect()
    }

    fn ask<'a>(&'a self, peer: &'a Peer, question: Bytes) -> BoxFuture<'a, Result<Bytes, String>> {
        if self.1.silent.lock().contains(&peer.name) {
            return Box::pin(std::future::ready(Err("it is silent".to_owned())));
        }
        self.1.responders[peer.name.as_str()].answer(question)
    }
}

pub struct Pair {
    pub a: Server,
    pub b: Server,
    network: Option<Arc<Network>>,
}

impl Pair {
    /// The nodes `sql-a` and `sql-b` of an embedded cluster, in the regions `a` and `b`.
    pub async fn open() -> Self {
        let [a, b] = Server::open_two().await;
        Self { a, b, network: None }
    }

    /// The node `a` in the region `north`, and `b` in `south`, over one store in memory. A test can
    /// [silence](Self::silence) them without cutting them off from the store.
    pub async fn over_fake() -> Self {
        let cluster = FakeCluster::new();
        let network = Arc::new(Network {
            responders: ["a", "b"].map(|name| (name, Responder::default())).into(),
            silent: Mutex::default(),
        });
        Self {
            a: start("a", &cluster, &network).await,
            b: start("b", &cluster, &network).await,
            network: Some(network),
        }
    }

    /// Whether the other node gets no answers from this one. It still serves its clients.
    pub fn silence(&self, name: &str, is_silent: bool) {
        let network = self.network.as_ref().expect("use Pair::over_fake");
        let mut silent = network.silent.lock();
        match is_silent {
            true => silent.insert(name.to_owned()),
            false => silent.remove(name),
        };
    }
}

async fn start(name: &'static str, cluster: &FakeCluster, network: &Arc<Network>) -> Server {
    let socket = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, stop) = (socket.local_addr().unwrap(), CancellationToken::new());
    let client = cluster.client_with(Builder::default().changes_tables());
    let peers = Arc::new(Node(name, network.clone()));
    let options = Options::within(budget(None)).peers(peers, network.responders[name].clone());
    let entrance = Entrance::default();
    tokio::spawn(serve(
        options.entrance(entrance.clone()),
        socket,
        client,
        None,
        None,
        stop.clone(),
    ));
    // It answers the other node once it has started.
    entrance.gate().await;
    Server::at(address, cluster.clone(), stop)
}

/// The messages of the notices that a client has got.
#[derive(Clone, Default)]
pub struct Notices(Arc<Mutex<Vec<String>>>);

impl Notices {
    pub fn take(&self) -> Vec<String> {
        std::mem::take(&mut *self.0.lock())
    }
}

/// A client whose notices are kept.
pub async fn connect_with_notices(server: &Server) -> (Client, Notices) {
    let config = format!(
        "host=127.0.0.1 port={} user=me dbname=meridian",
        server.address.port()
    );
    let (client, mut connection) = tokio_postgres::connect(&config, NoTls).await.unwrap();
    let notices = Notices::default();
    let kept = notices.clone();
    tokio::spawn(async move {
        while let Some(Ok(message)) = std::future::poll_fn(|task| connection.poll_message(task)).await {
            if let AsyncMessage::Notice(notice) = message {
                kept.0.lock().push(notice.message().to_owned());
            }
        }
    });
    (client, notices)
}
