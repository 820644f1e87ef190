//! The setting `meridian.ordered_sequences`.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicI64, Ordering};

use crate::nodes::Nodes;
use crate::server::Server;

#[tokio::test]
async fn values_follow_the_calls_on_all_nodes() {
    let script = "
        a: CREATE TABLE t (id serial); CREATE SEQUENCE s INCREMENT -2 MINVALUE -6 MAXVALUE 0 CYCLE
        a: SELECT nextval('t_id_seq') => 1
        a: SET meridian.ordered_sequences = on; SELECT nextval('t_id_seq') => 2
        b: SET meridian.ordered_sequences = on; SELECT nextval('t_id_seq') => 3
        a: BEGIN; INSERT INTO t VALUES (DEFAULT), (DEFAULT) RETURNING id => 4 5
        b: INSERT INTO t DEFAULT VALUES RETURNING id => 6
        a: INSERT INTO t DEFAULT VALUES RETURNING id; COMMIT => 7
        b: SELECT last_value FROM t_id_seq => 7
        b: SELECT setval('t_id_seq', 100) => 100
        a: SELECT nextval('t_id_seq') => 101
        a: SELECT nextval('s'), nextval('s') => 0|-2
        b: SELECT nextval('s'), nextval('s'), nextval('s') => -4|-6|0";
    Nodes::open().await.run(script).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contending_calls_keep_their_order_and_never_fail() {
    const SESSIONS: usize = 12;
    const CALLS: usize = 40;
    let [first, second] = Server::open_two().await;
    let setup = "CREATE SEQUENCE s; ALTER DATABASE meridian SET meridian.ordered_sequences = on";
    first.connect().await.batch_execute(setup).await.unwrap();

    let highest = AtomicI64::new(0);
    let sessions = [&first, &second]
        .into_iter()
        .cycle()
        .take(SESSIONS)
        .map(async |node| {
            let (client, mut values) = (node.connect().await, Vec::new());
            for _ in 0..CALLS {
                let before = highest.load(Ordering::SeqCst);
                let value: i64 = client.query_one("SELECT nextval('s')", &[]).await.unwrap().get(0);
                assert!(value > before, "{value} after {before}");
                highest.fetch_max(value, Ordering::SeqCst);
                values.push(value);
            }
            values
        });
    let values: BTreeSet<i64> = futures::future::join_all(sessions)
        .await
        .into_iter()
        .flatten()
        .collect();
    assert_eq!(values.len(), SESSIONS * CALLS);
}
