//! A SQL node, and clients of it.

use std::net::SocketAddr;
use std::sync::Arc;

use meridian_access::Access;
use meridian_sql::engine::{Engine, Options};
use meridian_sql_gateway::ClientStore;
use tokio::net::TcpListener;
use tokio_postgres::error::{DbError, SqlState};
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::embedded::relay::Relay;
use crate::embedded::{Embedded, Layout};
use crate::limits::OpenGate;

/// A server with its own empty database.
pub struct Server {
    pub address: SocketAddr,
    pub cluster: Arc<Embedded>,
    /// Ends a server that runs beside the cluster.
    _stops: Option<DropGuard>,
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
            cluster: cluster.clone(),
            _stops: None,
        })
    }

    /// The only engine of a new embedded cluster. Its clock stands still, it runs no jobs, and it
    /// uses the [`Relay`].
    pub async fn with_engine(options: Options) -> (Self, Arc<Engine>) {
        let cluster = Arc::new(Embedded::start(Layout::WITHOUT_SQL).await);
        let store = ClientStore::new(cluster.relay.client());
        let engine = Engine::new(Arc::new(store), Arc::new(|| 0), options);
        (Self::of_engine(cluster, engine.clone()).await, engine)
    }

    /// Serves an engine that uses this cluster.
    pub async fn of_engine(cluster: Arc<Embedded>, engine: Arc<Engine>) -> Self {
        let (server, socket, stop) = Self::bind(cluster);
        tokio::spawn(meridian_postgres::serve_and_drain(
            Default::default(),
            std::time::Duration::ZERO,
            socket,
            Arc::new(OpenGate(engine)),
            None,
            stop,
        ));
        server
    }

    /// The only SQL nodes of a new embedded cluster, as by [`Self::beside`]. They do not hear from
    /// each other.
    pub async fn relayed<const N: usize>() -> [Self; N] {
        let cluster = Arc::new(Embedded::start(Layout::WITHOUT_SQL).await);
        std::array::from_fn(|_| Self::beside(&cluster, Default::default(), None))
    }

    /// Starts a further SQL node on the current runtime. It uses the [`Relay`] of the cluster.
    pub fn beside(
        cluster: &Arc<Embedded>,
        options: meridian_sql_gateway::Options,
        access: Option<Access>,
    ) -> Self {
        let (server, socket, stop) = Self::bind(cluster.clone());
        let options = options.settings([("meridian.pushdown".to_owned(), "always".to_owned())]);
        let client = cluster.relay.client();
        tokio::spawn(meridian_sql_gateway::serve(
            options, socket, client, access, None, stop,
        ));
        server
    }

    fn bind(cluster: Arc<Embedded>) -> (Self, TcpListener, CancellationToken) {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        socket.set_nonblocking(true).unwrap();
        let stop = CancellationToken::new();
        let server = Self {
            address: socket.local_addr().unwrap(),
            cluster,
            _stops: Some(stop.clone().drop_guard()),
        };
        (server, TcpListener::from_std(socket).unwrap(), stop)
    }

    pub fn relay(&self) -> &Relay {
        &self.cluster.relay
    }

    /// A key-value client. Its transactions may change tables.
    pub fn store(&self) -> meridian_client::Client {
        self.cluster.store()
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
