//! A SQL node, and clients of it.

use std::net::SocketAddr;
use std::sync::Arc;

use meridian_client::Builder;
use meridian_client::fake::FakeCluster;
use meridian_sql::engine::{Engine, Options};
use meridian_sql_gateway::ClientStore;
use tokio_postgres::error::{DbError, SqlState};
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::embedded::{Embedded, Layout};
use crate::limits::OpenGate;

/// Either kind of cluster, for the helpers that tests of both share.
pub trait AnyCluster {
    /// A key-value client. Its transactions may change tables.
    fn sql_client(&self) -> meridian_client::Client;
}

impl AnyCluster for Embedded {
    fn sql_client(&self) -> meridian_client::Client {
        self.store()
    }
}

impl AnyCluster for FakeCluster {
    fn sql_client(&self) -> meridian_client::Client {
        self.client_with(Builder::default().changes_tables())
    }
}

/// A server with its own empty database.
pub struct Server {
    pub address: SocketAddr,
    cluster: Cluster,
}

enum Cluster {
    Embedded(Arc<Embedded>),
    OwnEngine {
        cluster: Arc<Embedded>,
        _stops: DropGuard,
    },
    Fake {
        store: FakeCluster,
        _stops: DropGuard,
    },
}

impl Server {
    /// The SQL node of a new embedded cluster.
    pub async fn open() -> Self {
        let [server] = Self::nodes(Layout::ONE_NODE).await;
        server
    }

    /// Like [`Self::open`], with these defaults in the node's configuration.
    pub async fn with_settings(settings: &'static [(&'static str, &'static str)]) -> Self {
        let layout = Layout {
            settings,
            ..Layout::ONE_NODE
        };
        let [server] = Self::nodes(layout).await;
        server
    }

    /// The two SQL nodes of a new embedded cluster.
    pub async fn open_two() -> [Self; 2] {
        Self::nodes(Layout::TWO_NODES).await
    }

    pub async fn nodes<const N: usize>(layout: Layout) -> [Self; N] {
        let cluster = Arc::new(Embedded::start(layout).await);
        std::array::from_fn(|node| Self {
            address: cluster.nodes[node],
            cluster: Cluster::Embedded(cluster.clone()),
        })
    }

    /// The only engine of a new embedded cluster. Its clock stands still, and it runs no jobs.
    pub async fn with_engine(options: Options) -> (Self, Arc<Engine>) {
        let cluster = Arc::new(Embedded::start(Layout::WITHOUT_SQL).await);
        let store = ClientStore::new(cluster.store());
        let engine = Engine::new(Arc::new(store), Arc::new(|| 0), options);
        (Self::of_engine(cluster, engine.clone()).await, engine)
    }

    /// Serves an engine that uses this cluster.
    pub async fn of_engine(cluster: Arc<Embedded>, engine: Arc<Engine>) -> Self {
        let socket = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let stop = CancellationToken::new();
        tokio::spawn(meridian_postgres::serve_and_drain(
            Default::default(),
            std::time::Duration::ZERO,
            socket,
            Arc::new(OpenGate(engine)),
            None,
            stop.clone(),
        ));
        Self::beside(cluster, address, stop)
    }

    /// A server that runs already, and uses this cluster.
    pub fn beside(cluster: Arc<Embedded>, address: SocketAddr, stop: CancellationToken) -> Self {
        let cluster = Cluster::OwnEngine {
            cluster,
            _stops: stop.drop_guard(),
        };
        Self { address, cluster }
    }

    /// A server over a new store in memory, for a test that needs [`Self::fake`].
    pub async fn open_fake() -> Self {
        Self::over(&FakeCluster::new(), Builder::default())
    }

    /// Two servers over one new store in memory.
    pub fn two_over_fake() -> [Self; 2] {
        let cluster = FakeCluster::new();
        std::array::from_fn(|_| Self::over(&cluster, Builder::default()))
    }

    /// Starts a server on the current runtime, which uses a store in memory with these options.
    pub fn over(cluster: &FakeCluster, builder: Builder) -> Self {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        socket.set_nonblocking(true).unwrap();
        let socket = tokio::net::TcpListener::from_std(socket).unwrap();
        let address = socket.local_addr().unwrap();
        let shutdown = CancellationToken::new();
        let client = cluster.client_with(builder.changes_tables());
        tokio::spawn(meridian_sql_gateway::serve(
            Default::default(),
            socket,
            client,
            None,
            None,
            shutdown.clone(),
        ));
        Self::at(address, cluster.clone(), shutdown)
    }

    /// A server that runs already.
    pub fn at(address: SocketAddr, store: FakeCluster, shutdown: CancellationToken) -> Self {
        Self {
            address,
            cluster: Cluster::Fake {
                store,
                _stops: shutdown.drop_guard(),
            },
        }
    }

    /// The store in memory, with its faults and counters.
    pub fn fake(&self) -> &FakeCluster {
        match &self.cluster {
            Cluster::Embedded(_) | Cluster::OwnEngine { .. } => {
                panic!("this cluster is real: use Server::open_fake")
            }
            Cluster::Fake { store, .. } => store,
        }
    }

    /// A key-value client. Its transactions may change tables.
    pub fn store(&self) -> meridian_client::Client {
        match &self.cluster {
            Cluster::Embedded(cluster) | Cluster::OwnEngine { cluster, .. } => cluster.store(),
            Cluster::Fake { store, .. } => store.sql_client(),
        }
    }

    /// How to connect to the first database.
    pub fn config(&self) -> String {
        format!(
            "host=127.0.0.1 port={} user=me dbname=meridian",
            self.address.port()
        )
    }

    /// Fails unless indexes and chunks match their rows.
    pub async fn verify(&self) {
        let store = ClientStore::new(self.store());
        let engine = Engine::new(Arc::new(store), Arc::new(|| 0), Options::default());
        assert_eq!(engine.verify().await.unwrap(), [""; 0]);
    }

    pub async fn connect(&self) -> Client {
        self.connect_with("").await
    }

    /// Connects to another database.
    pub async fn try_connect(&self, database: &str) -> Result<Client, tokio_postgres::Error> {
        let config = format!("{} dbname={database}", self.config());
        let (client, connection) = tokio_postgres::connect(&config, NoTls).await?;
        tokio::spawn(connection);
        Ok(client)
    }

    /// Connects to the first database, with further parameters.
    pub async fn connect_with(&self, parameters: &str) -> Client {
        let config = format!("{} {parameters}", self.config());
        let (client, connection) = tokio_postgres::connect(&config, NoTls).await.unwrap();
        tokio::spawn(connection);
        client
    }
}

/// The rows of all statements, as psql shows them with `-At`.
pub async fn rows(client: &Client, text: &str) -> Vec<String> {
    let messages = client.simple_query(text).await;
    let messages = messages.unwrap_or_else(|error| panic!("{text}: {error:?}"));
    let row = |message: &SimpleQueryMessage| match message {
        SimpleQueryMessage::Row(row) => {
            let fields = (0..row.len()).map(|index| row.get(index).unwrap_or_default());
            Some(fields.collect::<Vec<_>>().join("|"))
        }
        _ => None,
    };
    messages.iter().filter_map(row).collect()
}

/// The error of a text that must fail.
pub async fn error(client: &Client, text: &str) -> DbError {
    let error = client.simple_query(text).await.unwrap_err();
    error.as_db_error().unwrap().clone()
}

pub async fn code(client: &Client, text: &str) -> SqlState {
    error(client, text).await.code().clone()
}
