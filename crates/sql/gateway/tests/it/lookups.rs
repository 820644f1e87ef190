//! Prepared point queries need no transaction, and give the same results.

mod ranges;

use futures::future::join;
use meridian_sql::engine::Options;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Statement};

use super::server::{Server, rows};

const TABLES: &str = "
    CREATE TABLE a (id int PRIMARY KEY, b int, c int, code int UNIQUE, n int);
    CREATE TABLE b (id int PRIMARY KEY, c int, n int);
    CREATE TABLE c (id int PRIMARY KEY, n int);
    INSERT INTO a SELECT i, nullif(i % 7, 0), i % 5, i + 1, i % 3 FROM generate_series(1, 600) i;
    INSERT INTO b SELECT i, i % 4, i % 2 FROM generate_series(2, 1500) i;
    INSERT INTO c SELECT i, i FROM generate_series(2, 1500) i;
    ANALYZE";

async fn texts(client: &Client, statement: &Statement, id: i32) -> Vec<String> {
    let found = client.query(statement, &[&id]).await.unwrap();
    found.iter().map(|row| row.get(0)).collect()
}

#[tokio::test]
async fn lookups_give_the_results_of_a_transaction() {
    // A job would add reads, and new statistics would replace a plan within a transaction.
    let (server, _) = Server::with_engine(Options::default()).await;
    let client = server.connect().await;
    rows(&client, TABLES).await;
    for query in [
        "concat_ws(' ', id, n) FROM a WHERE code = $1",
        "id::text FROM a WHERE code = $1",
        "code::text FROM a WHERE code IN ($1, 7, 9)",
        "id::text FROM a WHERE id IN ($1, 7, 9) AND n > 0",
        "id::text FROM a WHERE id = $1 AND $1 % 2 = 0",
        "concat_ws(' ', b.n, c.n) FROM a JOIN b ON b.id = a.b JOIN c ON c.id = a.c WHERE a.id = $1",
        "concat_ws(' ', b.n, c.n) FROM a JOIN b ON b.id = a.b LEFT JOIN c ON c.id = b.c WHERE a.code = $1",
        "concat_ws(' ', a.n, b.c) FROM a LEFT JOIN b ON b.id = a.b AND b.n < a.n WHERE a.id = $1",
        "n::text FROM a WHERE id = $1 AND EXISTS (SELECT FROM b WHERE id = a.b AND n = 1)",
        "n::text FROM a WHERE id = $1 AND NOT EXISTS (SELECT FROM b WHERE id = a.b AND n = 1)",
    ] {
        let statement = client.prepare(&format!("SELECT {query}")).await.unwrap();
        let mut expected = Vec::new();
        rows(&client, "BEGIN").await;
        for id in 0..30 {
            expected.push(texts(&client, &statement, id).await);
        }
        rows(&client, "COMMIT").await;
        let before = server.relay().requests().reads;
        for (id, expected) in (0..).zip(expected) {
            assert_eq!(texts(&client, &statement, id).await, expected, "{query}, {id}");
        }
        assert!(server.relay().requests().reads >= before + 30, "{query}");
    }
}

#[tokio::test]
async fn lookups_follow_the_schema_and_report_errors() {
    let server = Server::open().await;
    let (client, other) = (server.connect().await, server.connect().await);
    rows(&client, TABLES).await;
    let query = "SELECT (6 / b.n)::text FROM a JOIN b ON b.id = a.b WHERE a.id = $1";
    let statement = client.prepare(query).await.unwrap();
    for _ in 0..2 {
        assert_eq!(texts(&client, &statement, 3).await, ["6"]);
    }
    let error = client.query(&statement, &[&2]).await.unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::DIVISION_BY_ZERO));
    rows(&other, "TRUNCATE b; INSERT INTO b VALUES (3, 0, 2)").await;
    assert_eq!(texts(&client, &statement, 3).await, ["3"]);
}

/// Each commit moves the reference to a new row, and deletes the old one.
#[tokio::test]
async fn lookups_never_mix_two_snapshots() {
    let server = Server::open().await;
    let (reader, writer) = (server.connect().await, server.connect().await);
    rows(&writer, TABLES).await;
    let query = "SELECT (a.b = b.id)::text FROM a JOIN b ON b.id = a.b WHERE a.id = $1";
    let statement = reader.prepare(query).await.unwrap();
    let reads = async {
        for _ in 0..150 {
            assert_eq!(texts(&reader, &statement, 2).await, ["true"]);
        }
    };
    let writes = async {
        for old in 2..60 {
            let change = format!("UPDATE a SET b = b + 1 WHERE id = 2; DELETE FROM b WHERE id = {old}");
            rows(&writer, &change).await;
        }
    };
    join(reads, writes).await;
}
