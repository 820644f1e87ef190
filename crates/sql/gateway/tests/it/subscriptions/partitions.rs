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

#[tokio::test]
async fn a_moved_row_arrives_before_any_after_trigger_fires() {
    let publisher = Publisher::start().await;
    let node = Server::open().await;
    let admin = node.connect().await;
    rows(&admin, TREE).await;
    let triggers = "CREATE TABLE log (n serial, event text, found bigint);
        CREATE FUNCTION log() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            INSERT INTO public.log (event, found) SELECT tg_when || ' ' || tg_op, count(*) FROM public.t;
            RETURN coalesce(new, old);
        END $$;
        CREATE TRIGGER early BEFORE INSERT OR DELETE ON t FOR EACH ROW EXECUTE FUNCTION log();
        CREATE TRIGGER late AFTER INSERT OR DELETE ON t FOR EACH ROW EXECUTE FUNCTION log();
        ALTER TABLE t ENABLE REPLICA TRIGGER early, ENABLE REPLICA TRIGGER late";
    rows(&admin, triggers).await;
    publisher.begin(LATER + 1, "t", &["id", "n", "big"]);
    publisher.change(b'U', &["1", "7", ""]);
    publisher.commit(LATER + 1);
    rows(&admin, &publisher.subscription("copy_data = false")).await;
    let expected = "BEFORE DELETE|1 BEFORE INSERT|0 AFTER DELETE|1 AFTER INSERT|1";
    eventually(&admin, "SELECT event, found FROM log ORDER BY n", expected).await;
}
