//! Two SQL nodes that ask each other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_sql_gateway::{Entrance, Options, Peer, Peers, Responder};
use parking_lot::Mutex;
use tokio_postgres::{AsyncMessage, Client, NoTls};

use crate::embedded::{Embedded, Layout};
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

    /// The node `a` in the region `north`, and `b` in `south`, of an embedded cluster. A test can
    /// [silence](Self::silence) them without cutting them off from the store.
    pub async fn silenceable() -> Self {
        let cluster = Arc::new(Embedded::start(Layout::WITHOUT_SQL).await);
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
        let network = self.network.as_ref().expect("use Pair::silenceable");
        let mut silent = network.silent.lock();
        match is_silent {
            true => silent.insert(name.to_owned()),
            false => silent.remove(name),
        };
    }
}

async fn start(name: &'static str, cluster: &Arc<Embedded>, network: &Arc<Network>) -> Server {
    let peers = Arc::new(Node(name, network.clone()));
    let options = Options::default().peers(peers, network.responders[name].clone());
    let entrance = Entrance::default();
    let server = Server::beside(cluster, options.entrance(entrance.clone()), None);
    // It answers the other node once it has started.
    entrance.gate().await;
    server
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
