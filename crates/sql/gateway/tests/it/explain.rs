//! EXPLAIN. Its plans are not those of PostgreSQL, but it shows them in the same way.

use tokio_postgres::error::SqlState;

use super::server::{Server, code, rows};

#[tokio::test]
async fn explain_analyze_shows_rows_and_times() {
    let server = Server::open().await;
    let client = server.connect().await;
    let create = "SET meridian.pushdown = on; CREATE TABLE t (id int PRIMARY KEY, n int);
        INSERT INTO t SELECT i, i % 3 FROM generate_series(1, 30) i";
    client.batch_execute(create).await.unwrap();
    let plain = "EXPLAIN (ANALYZE, TIMING OFF, SUMMARY OFF, BUFFERS, COSTS OFF)
        SELECT a.n, count(*) FROM t a JOIN t b ON b.id = a.id WHERE a.id < 5 GROUP BY a.n";
    assert_eq!(
        rows(&client, plain).await,
        [
            "HashAggregate (actual rows=3 loops=1)",
            "  ->  Hash or Lookup Join (actual rows=4 loops=1)",
            "        ->  Index Scan using t_pkey on t (actual rows=4 loops=1)",
            "        ->  Index Scan using t_pkey on t (actual rows=4 loops=1)",
            "        ->  Index Scan using t_pkey on t (never executed)",
        ]
    );
    let timed = rows(
        &client,
        "EXPLAIN (ANALYZE, COSTS OFF) UPDATE t SET n = 0 WHERE id = 1",
    )
    .await;
    assert!(timed[0].starts_with("Update on t (actual time="), "{timed:?}");
    assert!(timed.iter().any(|line| line.starts_with("Execution Time: ")));
    // It ran, and its transaction is committed.
    assert!(
        timed.iter().any(|line| line.trim_start().starts_with("call")),
        "{timed:?}"
    );
    assert_eq!(rows(&client, "SELECT n FROM t WHERE id = 1").await, ["0"]);
    let json = rows(&client, "EXPLAIN (ANALYZE, FORMAT JSON) SELECT * FROM t LIMIT 1").await;
    let json: serde_json::Value = serde_json::from_str(&json.concat()).unwrap();
    assert_eq!(json[0]["Plan"]["Node Type"], "Limit");
    assert_eq!(json[0]["Plan"]["Plans"][0]["Relation Name"], "t");
    assert_eq!(json[0]["Plan"]["Actual Rows"], 1);
    let prepared = "PREPARE p(int) AS SELECT * FROM t WHERE id = $1; EXPLAIN (COSTS OFF) EXECUTE p(1)";
    assert_eq!(rows(&client, prepared).await, ["Index Scan using t_pkey on t"]);
    let verbose = "EXPLAIN (VERBOSE) SELECT b.n, b.id + 1 FROM t a LEFT JOIN t b ON b.id = a.n";
    let verbose = rows(&client, verbose).await;
    assert_eq!(verbose[1], "  Output: t_1.n, (t_1.id + 1)");
    assert!(verbose.contains(&"        Output: t.n".to_owned()), "{verbose:?}");
    let wrong = "EXPLAIN (ANALYZE, NOPE) SELECT 1";
    assert_eq!(code(&client, wrong).await, SqlState::SYNTAX_ERROR);
    let wrong = "EXPLAIN (FORMAT XML) SELECT 1";
    assert_eq!(code(&client, wrong).await, SqlState::FEATURE_NOT_SUPPORTED);
    // In a block, it belongs to the block.
    let begin = "BEGIN; EXPLAIN ANALYZE DELETE FROM t; ROLLBACK; SELECT count(*) FROM t";
    assert_eq!(rows(&client, begin).await.pop().unwrap(), "30");
}

#[tokio::test]
async fn explain_shows_estimates_and_a_plan_follows_its_parameters() {
    let server = Server::open().await;
    let client = server.connect().await;
    let create = "CREATE TABLE skewed (id int PRIMARY KEY, state int, n int);
        CREATE INDEX ON skewed (state);
        INSERT INTO skewed SELECT i, (i % 300 = 0)::int, i FROM generate_series(1, 3000) i";
    client.batch_execute(create).await.unwrap();
    client.batch_execute("ANALYZE skewed").await.unwrap();
    let plan = rows(&client, "EXPLAIN SELECT n FROM skewed WHERE state = 1").await;
    assert!(
        plan[0].starts_with("Index Scan using skewed_state_idx on skewed  (cost="),
        "{plan:?}"
    );
    assert!(plan[0].ends_with(" rows=10)"), "{plan:?}");
    let json = rows(
        &client,
        "EXPLAIN (FORMAT JSON) SELECT n FROM skewed WHERE state = 0",
    )
    .await;
    let json: serde_json::Value = serde_json::from_str(&json.concat()).unwrap();
    assert_eq!(json[0]["Plan"]["Node Type"], "Seq Scan");
    assert_eq!(json[0]["Plan"]["Plan Rows"], 2990);

    // The order of the rows tells the plans apart: the index has them by state first.
    let first = "SELECT n FROM skewed WHERE state BETWEEN 0 AND $1 AND state >= $2";
    let statement = client.prepare(first).await.unwrap();
    let rare = client.query(&statement, &[&1, &1]).await.unwrap();
    assert_eq!(rare.len(), 10);
    let all = client.query(&statement, &[&1, &0]).await.unwrap();
    assert_eq!(all[299].get::<_, i32>(0), 300);
}

#[tokio::test]
async fn explain_analyze_counts_the_calls_of_triggers() {
    let server = Server::open().await;
    let client = server.connect().await;
    let create = "CREATE TABLE t (id int PRIMARY KEY);
        CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
        CREATE TRIGGER a BEFORE INSERT ON t FOR EACH ROW WHEN (NEW.id > 1) EXECUTE FUNCTION f();
        CREATE TRIGGER b AFTER INSERT ON t EXECUTE FUNCTION f()";
    client.batch_execute(create).await.unwrap();
    let insert = "EXPLAIN (ANALYZE, TIMING OFF, SUMMARY OFF) INSERT INTO t VALUES (1), (2), (3)";
    let mut lines = rows(&client, insert).await;
    lines.retain(|line| line.starts_with("Trigger"));
    assert_eq!(lines, ["Trigger a: calls=2", "Trigger b: calls=1"]);
}

#[tokio::test]
async fn a_limit_shows_its_rows_with_skip_locked_and_with_a_parameter() {
    let server = Server::open().await;
    let client = server.connect().await;
    let create = "CREATE TABLE jobs (id int PRIMARY KEY);
        INSERT INTO jobs SELECT generate_series(1, 30);
        PREPARE oldest(int) AS SELECT * FROM jobs ORDER BY id LIMIT $1";
    client.batch_execute(create).await.unwrap();
    let skipping = "EXPLAIN (ANALYZE, TIMING OFF, SUMMARY OFF, COSTS OFF)
        SELECT * FROM jobs ORDER BY id LIMIT 2 FOR UPDATE SKIP LOCKED";
    assert_eq!(
        rows(&client, skipping).await[1],
        "  ->  Limit (actual rows=2 loops=1)"
    );
    client.batch_execute("ANALYZE jobs").await.unwrap();
    let plan = rows(&client, "EXPLAIN EXECUTE oldest(3)").await;
    assert!(
        plan[0].starts_with("Limit") && plan[0].ends_with(" rows=3)"),
        "{plan:?}"
    );
}

#[tokio::test]
async fn a_scan_shows_the_partitions_that_remain() {
    let server = Server::open().await;
    let client = server.connect().await;
    let create = "SET meridian.pushdown = off; CREATE TABLE t (n int) PARTITION BY LIST (n);
        DO $$ BEGIN FOR i IN 0..9 LOOP
            EXECUTE format('CREATE TABLE t%s PARTITION OF t FOR VALUES IN (%1$s)', i);
        END LOOP; END $$";
    client.batch_execute(create).await.unwrap();
    let all = "  Partitions: 10 of 10 (t0, t1, t2, t3, t4, t5, t6, …, t9)";
    for (condition, expected) in [
        ("true", &[all][..]),
        ("n IN (7, 2)", &["  Partitions: 2 of 10 (t2, t7)"]),
        ("n = 10", &["  Partitions: 0 of 10"]),
    ] {
        for options in ["COSTS OFF", "ANALYZE"] {
            let query = format!("EXPLAIN ({options}) SELECT * FROM t WHERE {condition}");
            assert_eq!(
                rows(&client, &query).await[1..=expected.len()],
                *expected,
                "{query}"
            );
        }
    }
    let late = rows(
        &client,
        "EXPLAIN SELECT * FROM t WHERE n = (SELECT max(n) FROM t1)",
    )
    .await;
    assert!(
        late.concat().contains("Further Pruning: while it runs"),
        "{late:?}"
    );
    let json = rows(&client, "EXPLAIN (FORMAT JSON) SELECT * FROM t WHERE n = 3").await;
    let json: serde_json::Value = serde_json::from_str(&json.concat()).unwrap();
    assert_eq!(json[0]["Plan"]["Partitions"], "1 of 10 (t3)");

    // The plan of `q` is cached before the setting changes.
    let prepare = "CREATE UNIQUE INDEX ON t (n); INSERT INTO t VALUES (3), (4);
        SET plan_cache_mode = force_generic_plan; PREPARE q AS SELECT * FROM t WHERE n = $1";
    rows(&client, prepare).await;
    for (setting, shown) in [("on", "1 of 10"), ("off", "10 of 10"), ("on", "1 of 10")] {
        rows(&client, &format!("SET enable_partition_pruning = {setting}")).await;
        assert_eq!(rows(&client, "EXECUTE q(3)").await, ["3"]);
        let plan = rows(&client, "EXPLAIN EXECUTE q(3)").await.concat();
        assert!(plan.contains(&format!("Partitions: {shown}")), "{plan}");
        let late = rows(
            &client,
            "EXPLAIN SELECT * FROM t WHERE n = (SELECT max(n) FROM t1)",
        )
        .await;
        assert_eq!(late.concat().contains("Further Pruning"), setting == "on");
        let listed = rows(&client, "EXPLAIN (SETTINGS) TABLE t").await.concat();
        assert_eq!(listed.contains("enable_partition_pruning"), setting == "off");
    }
}

#[tokio::test]
async fn ranges_of_text_are_pruned_under_their_own_collation() {
    let server = Server::open().await;
    let client = server.connect().await;
    for ty in ["text", "varchar(5)", "char(5)"] {
        let create = format!(
            r#"CREATE TABLE t (s {ty} COLLATE "de-x-icu") PARTITION BY RANGE (s);
            CREATE TABLE ab PARTITION OF t FOR VALUES FROM ('a') TO ('c');
            CREATE TABLE cd PARTITION OF t FOR VALUES FROM ('c') TO ('e')"#
        );
        rows(&client, &create).await;
        for (condition, shown) in [
            ("s < 'B'", "1 of 2 (ab)"),
            ("s BETWEEN 'C' AND 'Z'", "1 of 2 (cd)"),
            ("s <= 'c'", "2 of 2"),
            (r#"s COLLATE "C" < 'B'"#, "2 of 2"),
            (r#"s COLLATE "sv-x-icu" < 'B'"#, "2 of 2"),
        ] {
            let plan = rows(&client, &format!("EXPLAIN SELECT * FROM t WHERE {condition}")).await;
            assert!(plan.concat().contains(shown), "{ty}, {condition}: {plan:?}");
        }
        rows(&client, "DROP TABLE t").await;
    }
}
