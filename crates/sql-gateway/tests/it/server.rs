//! A server over a store in memory, and clients of it.

use std::net::SocketAddr;
use std::sync::Arc;

use meridian_client::Builder;
use meridian_client::fake::FakeCluster;
use meridian_sql::engine::{Engine, Options};
use meridian_sql_gateway::ClientStore;
use tokio_postgres::error::{DbError, SqlState};
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};
use tokio_util::sync::CancellationToken;

/// A server with its own empty database.
pub struct Server {
    pub address: SocketAddr,
    /// The store.
    pub cluster: FakeCluster,
    shutdown: CancellationToken,
}

impl Server {
    pub async fn open() -> Self {
        Self::with(Builder::default()).await
    }

    /// A server that uses its store with these options.
    pub async fn with(builder: Builder) -> Self {
        let socket = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let shutdown = CancellationToken::new();
        let cluster = FakeCluster::new();
        let client = cluster.client_with(builder.changes_tables());
        tokio::spawn(meridian_sql_gateway::serve(
            socket,
            client,
            None,
            None,
            shutdown.clone(),
        ));
        Self::at(address, cluster, shutdown)
    }

    /// A server that runs already.
    pub fn at(address: SocketAddr, cluster: FakeCluster, shutdown: CancellationToken) -> Self {
        Self {
            address,
            cluster,
            shutdown,
        }
    }

    /// Fails unless indexes and chunks match their rows.
    pub async fn verify(&self) {
        let store = ClientStore::new(self.cluster.client_with(Builder::default().changes_tables()));
        let engine = Engine::new(Arc::new(store), Arc::new(|| 0), Options::default());
        assert_eq!(engine.verify().await.unwrap(), [""; 0]);
    }

    pub async fn connect(&self) -> Client {
        self.connect_with("").await
    }

    /// Connects to another database.
    pub async fn try_connect(&self, database: &str) -> Result<Client, tokio_postgres::Error> {
        let port = self.address.port();
        let config = format!("host=127.0.0.1 port={port} user=me dbname={database}");
        let (client, connection) = tokio_postgres::connect(&config, NoTls).await?;
        tokio::spawn(connection);
        Ok(client)
    }

    /// Connects to the first database, with further parameters.
    pub async fn connect_with(&self, parameters: &str) -> Client {
        let config = format!(
            "host=127.0.0.1 port={} user=me dbname=meridian {parameters}",
            self.address.port()
        );
        let (client, connection) = tokio_postgres::connect(&config, NoTls).await.unwrap();
        tokio::spawn(connection);
        client
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.shutdown.cancel();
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
