//! The row events of partitioned tables.

use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use super::Publisher;
use crate::nodes::answer;
use crate::server::{code, rows};

const LISTED: &str = "SELECT tablename FROM pg_publication_tables WHERE pubname = 'p' ORDER BY 1";

/// `two` has another order of columns.
async fn open(options: &str) -> (Publisher, Client) {
    let (publisher, session) = Publisher::open(options).await;
    let tree = "CREATE TABLE root (id int PRIMARY KEY, v text) PARTITION BY RANGE (id);
        CREATE TABLE one PARTITION OF root FOR VALUES FROM (0) TO (10);
        CREATE TABLE middle PARTITION OF root FOR VALUES FROM (10) TO (30) PARTITION BY RANGE (id);
        CREATE TABLE two (v text, id int PRIMARY KEY);
        ALTER TABLE middle ATTACH PARTITION two FOR VALUES FROM (10) TO (20)";
    rows(&session, tree).await;
    (publisher, session)
}

#[tokio::test]
async fn a_partitioned_table_is_published_as_its_present_leaves() {
    let (mut publisher, a) = open("").await;
    let script = "
        PREPARE add AS INSERT INTO root VALUES ($1, 'a'); EXECUTE add(0)
        ALTER PUBLICATION p ADD TABLE ONLY root; EXECUTE add(1); EXECUTE add(11) => I one 1|a, I two a|11
        UPDATE root SET id = 12 WHERE id = 1 => D one 1|-, I two a|12
        CREATE TABLE three PARTITION OF middle DEFAULT; EXECUTE add(21) => I three 21|a
        ALTER TABLE root DETACH PARTITION one; DELETE FROM one
        TRUNCATE root => T two three
        ALTER TABLE two REPLICA IDENTITY NOTHING; ALTER TABLE root REPLICA IDENTITY NOTHING
        EXECUTE add(11); EXECUTE add(21); DELETE FROM root WHERE id = 21 => I two a|11, I three 21|a, D three 21|-";
    publisher.run(&a, script).await;
    assert_eq!(answer(&a, LISTED).await, "three two");
    let refused = code(&a, "DELETE FROM root").await;
    assert_eq!(refused, SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE);
}

#[tokio::test]
async fn changes_are_sent_as_those_of_the_highest_published_ancestor() {
    let (mut publisher, a) = open("WITH (publish_via_partition_root)").await;
    let script = "
        ALTER PUBLICATION p ADD TABLE middle, two; INSERT INTO root VALUES (1, 'a'), (11, 'b') => I middle 11|b
        ALTER PUBLICATION p ADD TABLE root; UPDATE two SET id = 12 => U root 11|->12|b
        UPDATE root SET id = 13 WHERE id = 1 => D root 1|-, I root 13|a
        TRUNCATE middle
        TRUNCATE root => T root";
    publisher.run(&a, script).await;
    assert_eq!(answer(&a, LISTED).await, "root");
}

#[tokio::test]
async fn open_writers_follow_the_publications_of_ancestors() {
    let (mut publisher, a) = open("").await;
    let b = publisher.server.connect().await;
    for (write, change, expected) in [
        (
            "root VALUES (11, 'a')",
            "ALTER PUBLICATION p ADD TABLE root",
            "I two a|11",
        ),
        (
            "two VALUES ('b', 12)",
            "ALTER PUBLICATION p SET (publish_via_partition_root)",
            "I root 12|b",
        ),
        (
            "root VALUES (13, 'c')",
            "ALTER PUBLICATION p SET TABLE middle",
            "I middle 13|c",
        ),
    ] {
        rows(
            &a,
            &format!("BEGIN; SAVEPOINT s; ROLLBACK TO s; INSERT INTO {write}"),
        )
        .await;
        rows(&b, change).await;
        publisher.run(&a, &format!("COMMIT => {expected}")).await;
    }
    rows(&b, "ALTER PUBLICATION p SET (publish_via_partition_root = false)").await;
    rows(&a, "BEGIN; TRUNCATE middle").await;
    rows(&b, "ALTER PUBLICATION p SET (publish_via_partition_root)").await;
    publisher.run(&a, "COMMIT => T middle").await;
    // These writers are replayed. The first has made ancestors that the other catalog lacks.
    let below = "CREATE TABLE new PARTITION OF root FOR VALUES FROM (90) TO (99) PARTITION BY LIST (id);
        CREATE TABLE newest PARTITION OF new DEFAULT";
    rows(
        &a,
        &format!("BEGIN; {below}; INSERT INTO newest VALUES (91, 'z')"),
    )
    .await;
    rows(&b, "ALTER PUBLICATION p SET TABLE root").await;
    publisher.run(&a, "COMMIT => I root 91|z").await;
    rows(
        &b,
        "CREATE SCHEMA s; CREATE TABLE three (LIKE root INCLUDING ALL)",
    )
    .await;
    rows(&b, "ALTER PUBLICATION p SET TABLES IN SCHEMA s").await;
    for (write, change, expected) in [
        (
            "one VALUES (1, 'd')",
            "ALTER TABLE root SET SCHEMA s",
            "I root 1|d",
        ),
        (
            "three VALUES (31, 'e')",
            "ALTER TABLE s.root ATTACH PARTITION three DEFAULT",
            "I root 31|e",
        ),
    ] {
        rows(&a, &format!("BEGIN; INSERT INTO {write}")).await;
        rows(&b, change).await;
        publisher.run(&a, &format!("COMMIT => {expected}")).await;
    }
}

#[tokio::test]
async fn an_open_writer_follows_a_rename_that_began_before_the_publication() {
    let (mut publisher, a) = open("WITH (publish_via_partition_root)").await;
    let (b, c) = (publisher.server.connect().await, publisher.server.connect().await);
    rows(&b, "BEGIN; ALTER TABLE root RENAME TO renamed").await;
    rows(&c, "ALTER PUBLICATION p ADD TABLE root").await;
    rows(&a, "BEGIN; INSERT INTO one VALUES (1, 'a')").await;
    rows(&b, "COMMIT").await;
    publisher.run(&a, "COMMIT => I renamed 1|a").await;
}
