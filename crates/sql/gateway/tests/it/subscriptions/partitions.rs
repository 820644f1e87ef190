//! Subscriptions that write partitioned tables.

use super::eventually;
use super::publisher::{LATER, Publisher};
use crate::server::{Server, rows};

/// The publisher's replica identity is `id`, so a row of `low` has to be sought in its partitions.
const TREE: &str = "CREATE TABLE t (id int NOT NULL, n int, big text) PARTITION BY RANGE (id);
    CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (10) PARTITION BY LIST (n);
    CREATE TABLE zero PARTITION OF low (PRIMARY KEY (id)) FOR VALUES IN (0);
    CREATE TABLE other (big text, n int, id int PRIMARY KEY);
    ALTER TABLE low ATTACH PARTITION other DEFAULT;
    CREATE TABLE high PARTITION OF t (PRIMARY KEY (id)) FOR VALUES FROM (10) TO (20);
    CREATE TABLE f (a int, j json); CREATE TABLE p (id int PRIMARY KEY);
    INSERT INTO t VALUES (1, 0, repeat('x', 100000))";

#[tokio::test]
async fn changes_find_their_partitions_and_rows_move() {
    let publisher = Publisher::start().await;
    let node = Server::open().await;
    let admin = node.connect().await;
    rows(&admin, TREE).await;
    publisher.begin(LATER + 1, "t", &["id", "n", "big"]);
    for (kind, values) in [
        (b'I', ["2", "5", "b"]),
        (b'I', ["11", "0", "c"]),
        (b'I', ["12", "0", "d"]),
        (b'U', ["1", "7", ""]),
        (b'U', ["11", "1", ""]),
        (b'D', ["12", "0", "d"]),
        (b'I', ["12", "2", "again"]),
        (b'D', ["2", "0", "b"]),
        (b'U', ["3", "0", "missing"]),
        (b'D', ["99", "0", "nowhere"]),
    ] {
        publisher.change(kind, &values);
    }
    publisher.commit(LATER + 1);
    rows(&admin, &publisher.subscription("copy_data = false")).await;
    let all = "SELECT tableoid::regclass, id, n, length(big) FROM t ORDER BY id";
    eventually(&admin, all, "other|1|7|100000 high|11|1|1 high|12|2|5").await;
    node.verify().await;
}
