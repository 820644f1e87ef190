//! A connection of a PostgreSQL client.

use std::net::SocketAddr;

use tokio_postgres::{Config, NoTls};
use tokio_util::task::AbortOnDropHandle;

use crate::error::{Error, Result};

/// The user of all connections. PostgreSQL trusts it to be the superuser.
pub(super) const USER: &str = "bench";

/// A connection, and the task that drives it.
pub struct SqlSession {
    _driver: AbortOnDropHandle<()>,
    /// The client library.
    pub client: tokio_postgres::Client,
}

impl SqlSession {
    /// Connects to a server.
    ///
    /// # Errors
    /// It does not accept the connection.
    pub async fn connect(address: SocketAddr) -> Result<Self> {
        let mut config = Config::new();
        config.host(address.ip().to_string()).port(address.port());
        config.user(USER).dbname("postgres");
        let connected = config.connect(NoTls).await;
        let (client, connection) = connected.map_err(Error::system("sql", "cannot connect"))?;
        // Statements that are waiting for an answer return the connection's error.
        let driver = tokio::spawn(async move { drop(connection.await) });
        Ok(Self {
            _driver: AbortOnDropHandle::new(driver),
            client,
        })
    }

    /// Makes names refer to the tables of a schema, and times look the same on all systems.
    ///
    /// # Errors
    /// The server refuses the settings.
    pub async fn use_schema(&self, schema: &str) -> Result<()> {
        let settings = format!("SET search_path = {schema}; SET timezone = 'UTC'");
        self.query_first(&settings).await.map(drop)
    }

    /// Runs a statement and returns the first column of its first row.
    ///
    /// # Errors
    /// The statement fails.
    pub async fn query_first(&self, statement: &str) -> Result<String> {
        use tokio_postgres::SimpleQueryMessage::Row;
        let answer = self.client.simple_query(statement).await;
        let answer = answer.map_err(|error| {
            Error::system("sql", "a statement failed")(format!("{statement}: {}", message_of(&error)))
        })?;
        let first = answer.iter().find_map(|message| match message {
            Row(row) => row.get(0).map(str::to_owned),
            _ => None,
        });
        Ok(first.unwrap_or_default())
    }
}

/// The server's message if there is one, and otherwise the client library's.
pub fn message_of(error: &tokio_postgres::Error) -> String {
    match error.as_db_error() {
        Some(from_server) => from_server.to_string(),
        None => error.to_string(),
    }
}
