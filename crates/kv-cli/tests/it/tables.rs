//! A table that is split by name, in an embedded cluster (R36).

use std::net::Ipv4Addr;

use meridian::embedded::{Cluster, Options};
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

use crate::{Run, run_at};

struct World {
    cluster: Cluster,
    _dir: tempfile::TempDir,
}

impl World {
    async fn start() -> Self {
        let (dir, any) = (tempfile::tempdir().unwrap(), (Ipv4Addr::LOCALHOST, 0).into());
        let options = Options::new(dir.path()).listen(any).postgres(any);
        let cluster = Cluster::start(options).await.unwrap();
        Self { cluster, _dir: dir }
    }

    async fn connect(&self, database: &str) -> Client {
        let port = self.cluster.postgres_addresses()[0].1.port();
        let config = format!("host=127.0.0.1 port={port} user=me dbname={database}");
        let (client, connection) = tokio_postgres::connect(&config, NoTls).await.unwrap();
        tokio::spawn(connection);
        client
    }

    async fn run(&self, args: &[&str]) -> Run {
        run_at(&self.cluster.address().unwrap().to_string(), args, b"").await
    }

    async fn stdout(&self, args: &[&str]) -> String {
        let run = self.run(args).await;
        assert_eq!(run.code, 0, "{run:?}");
        run.stdout
    }
}

/// The first column of all rows, or the code of the error.
async fn answer(client: &Client, text: &str) -> String {
    let line = |message: &SimpleQueryMessage| match message {
        SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
        _ => None,
    };
    match client.simple_query(text).await {
        Ok(messages) => messages.iter().filter_map(line).collect::<Vec<_>>().join("\n"),
        Err(error) => error.code().unwrap().code().to_owned(),
    }
}

/// How many ranges take part in the commit of a statement.
async fn ranges_of(client: &Client, statement: &str) -> usize {
    let plan = answer(client, &format!("EXPLAIN ANALYZE {statement}")).await;
    assert!(plan.contains("home at "), "{plan}");
    // The home lists only the votes that it has waited for.
    1 + plan.matches("prepare at ").count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_of_a_split_table_needs_only_its_range_and_still_meets_locks_and_schema_changes() {
    let world = World::start().await;
    let (a, b) = (world.connect("meridian").await, world.connect("meridian").await);
    // As in pgbench, the rows do not end up in the table's first index.
    let schema = "CREATE TABLE account (id int NOT NULL, balance int);
        INSERT INTO account SELECT 2 * i, 0 FROM generate_series(1, 45) i;
        ALTER TABLE account ADD PRIMARY KEY (id)";
    assert_eq!(answer(&a, schema).await, "");
    for id in ["30", "60"] {
        world.stdout(&["split", "--table", "account", id]).await;
    }
    assert_eq!(answer(&a, "UPDATE account SET balance = 1").await, "");
    for (statement, ranges) in [
        ("UPDATE account SET balance = 2 WHERE id = 10", 1),
        ("UPDATE account SET balance = 2 WHERE id = 30", 1),
        ("UPDATE account SET balance = balance + 1 WHERE id = 70", 1),
        ("INSERT INTO account VALUES (41, 0)", 1),
        ("DELETE FROM account WHERE id = 80", 1),
        ("UPDATE account SET balance = 3 WHERE id IN (40, 70)", 2),
    ] {
        assert_eq!(ranges_of(&a, statement).await, ranges, "{statement}");
    }

    assert_eq!(answer(&a, "BEGIN; INSERT INTO account VALUES (71, -1)").await, "");
    assert_eq!(
        answer(&b, "ALTER TABLE account ADD CHECK (balance >= 0)").await,
        ""
    );
    assert_eq!(answer(&a, "COMMIT").await, "40001");

    for client in [&a, &b] {
        assert_eq!(answer(client, "SET meridian.read_committed = on").await, "");
    }
    let locking = "BEGIN; SELECT id FROM account WHERE id = 70 FOR UPDATE";
    assert_eq!(answer(&a, locking).await, "70");
    assert_eq!(answer(&b, "BEGIN; LOCK TABLE account IN SHARE MODE").await, "");
    assert_eq!(answer(&a, "COMMIT").await, "", "ROW SHARE passes SHARE");
    let shares = "SELECT count(*) FROM pg_locks WHERE mode = 'ShareLock'";
    assert_eq!(answer(&a, shares).await, "1", "mirrors are not listed");
    assert_eq!(answer(&a, "SET lock_timeout = 50").await, "");
    let write = "UPDATE account SET balance = 4 WHERE id = 40";
    assert_eq!(answer(&a, write).await, "55P03");
    assert_eq!(answer(&b, "ROLLBACK").await, "");
    assert_eq!(ranges_of(&a, write).await, 1);
    world.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn borders_are_shown_and_found_by_name() {
    let world = World::start().await;
    let first = world.connect("meridian").await;
    assert_eq!(answer(&first, "CREATE DATABASE shop").await, "");
    let schema = "CREATE TYPE area AS ENUM ('east', 'west');
        CREATE TABLE sale (area area, day int, buyer text, PRIMARY KEY (area, day, buyer))";
    assert_eq!(answer(&world.connect("shop").await, schema).await, "");
    let place = ["--table", "shop.public.sale", "west", "-5", "\x1b[2J"];
    world.stdout(&[&["split"], &place[..]].concat()).await;
    let name = r"shop.public.sale (area, day, buyer)=(west, -5, \x1b[2J)";
    for command in ["ranges", "status"] {
        let shown = world.stdout(&[command, "--format", "table"]).await;
        assert!(shown.contains(name), "{shown}");
    }
    world.stdout(&[&["merge"], &place[..]].concat()).await;
    assert!(
        !world
            .stdout(&["ranges", "--format", "table"])
            .await
            .contains("sale")
    );

    for (place, error) in [
        (&["sale"][..], "there is no table sale"),
        (
            &["shop.sale", "north"],
            "column area: type area has no value north",
        ),
        (&["shop.sale", "east", "x"], "column day: invalid input syntax"),
        (&["shop.sale", "east", "1", "b", "c"], "is (area, day, buyer)"),
    ] {
        let run = world.run(&[&["split", "--table"], place].concat()).await;
        assert!(run.expect(1, "").contains(error), "{run:?}");
    }
    world.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn owners_report_waits_repeated_additions_and_the_hops_of_a_commit_across_ranges() {
    let world = World::start().await;
    let (a, b) = (world.connect("meridian").await, world.connect("meridian").await);
    let schema = "CREATE TABLE account (id int PRIMARY KEY, balance int);
        INSERT INTO account SELECT i, 0 FROM generate_series(1, 4) i";
    assert_eq!(answer(&a, schema).await, "");

    let add = "UPDATE account SET balance = balance + 1 WHERE id = 1";
    assert_eq!(answer(&a, &format!("BEGIN; {add}; SELECT 7")).await, "7");
    assert_eq!(answer(&b, add).await, "");
    assert_eq!(answer(&a, "COMMIT").await, "");
    let counts = "SELECT concat_ws(' ', key, conflicts, retries) FROM meridian.contended_rows";
    assert_eq!(answer(&b, counts).await, "(id)=(1) 1 0");
    let texts = "SELECT query FROM meridian.contended_statements";
    assert_eq!(
        answer(&b, texts).await,
        "UPDATE account SET balance = balance + $1 WHERE id = $2"
    );

    world.stdout(&["split", "--table", "account", "3"]).await;
    let settings = "SET meridian.read_committed = on; SET meridian.trace_commits = on";
    for client in [&a, &b] {
        assert_eq!(answer(client, settings).await, "");
    }
    assert_eq!(
        answer(&a, "BEGIN; UPDATE account SET balance = 5 WHERE id = 4").await,
        ""
    );
    let release = async {
        while answer(&a, "SELECT count(*) FROM pg_locks WHERE NOT granted").await == "0" {
            tokio::task::yield_now().await;
        }
        answer(&a, "ROLLBACK").await
    };
    let answers = tokio::join!(
        answer(&b, "BEGIN; UPDATE account SET balance = 6; COMMIT"),
        release
    );
    assert_eq!(answers, (String::new(), String::new()));
    let waits = "SELECT key FROM meridian.contended_rows WHERE lock_waits > 0 AND total_wait_time > 0";
    assert_eq!(answer(&a, waits).await, "(id)=(4)");

    let placed = "SELECT DISTINCT step FROM meridian.last_commit
        WHERE node IS NOT NULL AND step IN ('commit attempt', 'home', 'journal', 'prepare') ORDER BY 1";
    assert_eq!(answer(&b, placed).await, "commit attempt\nhome\njournal\nprepare");
    world.cluster.shutdown().await;
}
