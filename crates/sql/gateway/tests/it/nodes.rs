//! Sessions on two SQL nodes of one cluster.
//!
//! With `POSTGRES='host=… user=…'` they are sessions of that PostgreSQL server instead, each pair
//! in a new schema. That checks the expected values of the tests.

use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

use crate::server::Server;

pub struct Nodes {
    pub a: Client,
    pub b: Client,
    _servers: Vec<Server>,
}

impl Nodes {
    pub async fn open() -> Self {
        if let Ok(config) = std::env::var("POSTGRES") {
            return Self::of_postgres(&config).await;
        }
        let [first, second] = Server::open_two().await;
        Self {
            a: first.connect().await,
            b: second.connect().await,
            _servers: vec![first, second],
        }
    }

    async fn of_postgres(config: &str) -> Self {
        let connect = async || {
            let (client, connection) = tokio_postgres::connect(config, NoTls).await.unwrap();
            tokio::spawn(connection);
            client
        };
        let (a, b) = (connect().await, connect().await);
        let schema = format!("test_{}", answer(&a, "SELECT pg_backend_pid()").await);
        let path = format!("SET search_path = {schema}");
        a.batch_execute(&format!("CREATE SCHEMA {schema}; {path}"))
            .await
            .unwrap();
        b.batch_execute(&path).await.unwrap();
        let _servers = Vec::new();
        Self { a, b, _servers }
    }

    /// Runs lines of the form `a: statements` or `b: statements => answer`.
    pub async fn run(&self, script: &str) {
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (node, rest) = line.split_once(": ").unwrap();
            let (text, expected) = rest.split_once(" => ").unwrap_or((rest, ""));
            let client = if node == "a" { &self.a } else { &self.b };
            assert_eq!(answer(client, text).await, expected, "{line}");
        }
    }
}

/// The rows of all statements with spaces between them, or the code of the error.
pub async fn answer(client: &Client, text: &str) -> String {
    let row = |message: &SimpleQueryMessage| match message {
        SimpleQueryMessage::Row(row) => {
            let fields = (0..row.len()).map(|index| row.get(index).unwrap_or("NULL"));
            Some(fields.collect::<Vec<_>>().join("|"))
        }
        _ => None,
    };
    match client.simple_query(text).await {
        Ok(messages) => messages.iter().filter_map(row).collect::<Vec<_>>().join(" "),
        Err(error) => code(&error),
    }
}

pub fn code(error: &tokio_postgres::Error) -> String {
    format!("error {}", error.code().unwrap().code())
}
