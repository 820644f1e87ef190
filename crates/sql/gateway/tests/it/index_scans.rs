//! Index scans whose rows storage returns together with the entries.

use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use super::embedded::Layout;
use super::server::{Server, code, rows};

const TABLE: &str = "
    CREATE TABLE item (id int PRIMARY KEY, place int NOT NULL, shelf int, name text);
    CREATE INDEX ON item (place);
    CREATE INDEX ON item (shelf) INCLUDE (place);
    INSERT INTO item SELECT i, i * 37 % 700, i % 50, 'n' || i FROM generate_series(1, 700) i;
    SET enable_seqscan = off";

/// Compares queries with the same ones over a copy of the table, which has no index.
async fn compare(client: &Client) {
    for rest in [
        "WHERE place > 5 ORDER BY place",
        "WHERE place > 5 ORDER BY place DESC",
        "WHERE place > 5 ORDER BY place DESC LIMIT 600",
        "WHERE place > 5 ORDER BY place LIMIT 3 OFFSET 40",
        "WHERE place > 5 AND name LIKE '%77' ORDER BY place LIMIT 4",
        "WHERE place > 5 AND name LIKE '%77' ORDER BY place DESC LIMIT 4",
        "WHERE shelf IN (3, 7, 20) ORDER BY id",
        "JOIN (VALUES (3), (7)) v (n) ON shelf = n ORDER BY id",
    ] {
        let query = format!("SELECT id, md5(name) FROM item {rest}");
        let copied = format!("WITH item AS MATERIALIZED (SELECT * FROM item) {query}");
        assert_eq!(rows(client, &query).await, rows(client, &copied).await, "{rest}");
    }
}

#[tokio::test]
async fn index_scans_see_wide_rows_and_own_writes_in_any_database() {
    let server = Server::open().await;
    let first = server.connect().await;
    rows(&first, "CREATE DATABASE other").await;
    for client in [first, server.try_connect("other").await.unwrap()] {
        for change in [
            TABLE,
            "UPDATE item SET name = repeat('w', id * 120) WHERE shelf = 7",
            "BEGIN; UPDATE item SET name = 'own' WHERE id = 3",
            "DELETE FROM item WHERE id = 53; INSERT INTO item VALUES (0, 900, 3, 'new')",
        ] {
            rows(&client, change).await;
            compare(&client).await;
        }
    }
}

async fn storage_reads(store: &meridian_client::Client) -> u64 {
    let status = store.cluster_status().await.unwrap();
    let services = status.nodes.iter().flat_map(|node| &node.services);
    let storage = services.filter(|service| service.role == "storage");
    storage.map(|service| service.figures["reads"]).sum()
}

#[tokio::test]
async fn rows_by_index_take_no_more_requests_than_rows_by_primary_key() {
    let server = Server::open().await;
    let (client, store) = (server.connect().await, server.store());
    // The first objects are cut into ranges, and a lookup does not wait for those of its rows.
    for number in 0..Layout::ONE_NODE.cut_objects {
        rows(&client, &format!("CREATE TABLE cut_{number} (id int)")).await;
    }
    rows(&client, TABLE).await;
    let mut counts = Vec::new();
    for rest in [
        "id BETWEEN 1 AND 100",
        "place BETWEEN 1 AND 100",
        "place < 90 ORDER BY place DESC LIMIT 5",
        "shelf IN (3, 7)",
    ] {
        // Background jobs read too, but not during each attempt.
        let mut fewest = u64::MAX;
        for _ in 0..20 {
            let before = storage_reads(&store).await;
            rows(&client, &format!("SELECT name FROM item WHERE {rest}")).await;
            fewest = fewest.min(storage_reads(&store).await - before);
        }
        counts.push(fewest);
    }
    assert!(
        counts.iter().all(|count| (1..=counts[0]).contains(count)),
        "{counts:?}"
    );
}

#[tokio::test]
async fn a_serializable_index_scan_conflicts_with_changes_of_its_rows_only() {
    let server = Server::open().await;
    let (reader, writer) = (server.connect().await, server.connect().await);
    rows(&reader, TABLE).await;
    let read_and_write = "
        BEGIN ISOLATION LEVEL SERIALIZABLE;
        SELECT name FROM item WHERE place BETWEEN 30 AND 40;
        UPDATE item SET name = name || 'x' WHERE id = 10";
    rows(&reader, read_and_write).await;
    rows(&writer, "UPDATE item SET name = 'unread' WHERE id = 2").await;
    rows(&reader, "COMMIT").await;
    rows(&reader, read_and_write).await;
    rows(&writer, "UPDATE item SET name = 'read' WHERE id = 1").await;
    assert_eq!(code(&reader, "COMMIT").await, SqlState::T_R_SERIALIZATION_FAILURE);
}
