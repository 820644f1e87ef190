//! An older copy of a disk votes, and an operator follows the advice about the lost commits.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use meridian_e2e::{Cluster, Layout};
use serde_json::{Value, json};
use tokio_postgres::NoTls;

/// Only detects a test that hangs.
const TIMEOUT: Duration = Duration::from_secs(90);

async fn until(what: &str, mut is_done: impl AsyncFnMut() -> bool) {
    let began = Instant::now();
    while !is_done().await {
        assert!(began.elapsed() < TIMEOUT, "never: {what}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// All that `kv-cli` prints, whatever its exit code.
fn said(cluster: &Cluster, router: &str, command: &str) -> String {
    let mut cli = Command::new(meridian_e2e::kv_cli());
    cli.args(["--endpoint", cluster.address(router)])
        .args(command.split(' '));
    let output = cli.output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

async fn until_said(cluster: &Cluster, router: &str, command: &str, words: &str) {
    until(words, async || said(cluster, router, command).contains(words)).await;
}

/// Replaces a directory by a copy of another one.
fn copy(cluster: &Cluster, from: &str, to: &str) {
    let _ = fs::remove_dir_all(cluster.directory().join(to));
    let mut copy = Command::new("cp");
    copy.current_dir(cluster.directory()).args(["-a", from, to]);
    assert!(copy.status().unwrap().success());
}

fn kept_checkpoints(cluster: &Cluster, node: &str) -> Vec<PathBuf> {
    let mut find = Command::new("find");
    find.arg(cluster.directory().join(node))
        .args(["-name", "*kept-*"]);
    let found = String::from_utf8(find.output().unwrap().stdout).unwrap();
    found.lines().map(PathBuf::from).collect()
}

fn export(cluster: &Cluster, region: &str, path: impl AsRef<std::path::Path>, flags: &[&str]) -> String {
    let path = cluster.directory().join(path);
    cluster.kv_cli(
        region,
        &[&["lost-commits", "export", path.to_str().unwrap()], flags].concat(),
    )
}

async fn sql(cluster: &Cluster, node: &str) -> tokio_postgres::Client {
    cluster.wait_until_ready(node).await;
    let (client, connection) = tokio_postgres::connect(&cluster.postgres(node), NoTls)
        .await
        .unwrap();
    tokio::spawn(connection);
    client
}

async fn text(client: &tokio_postgres::Client, query: &str) -> String {
    client.query_one(query, &[]).await.unwrap().get(0)
}

const TABLES: &str = r#"
    create type mood as enum ('low', 'high');
    create table "Order" (id int generated always as identity primary key, note text, mood mood,
                          tags int[], twice int generated always as (id * 2) stored);
    create index on "Order" (mood);
    create table account (name text primary key, balance numeric);
    create table audit (name text);
    create function audit() returns trigger language plpgsql
        as 'begin insert into audit values (new.note); return null; end';
    insert into "Order" (note) values ('goes'), (repeat('old', 40000));
    create trigger audit after insert on "Order" for each row execute function audit()"#;
const LATE_TABLE: &str = "create table late (id int primary key)";
const LOST: [&str; 7] = [
    r#"insert into "Order" (note, mood, tags) values (e'it''s\n\\', 'high', '{1,NULL}')"#,
    r#"insert into "Order" (note) values (repeat('new', 100000))"#,
    r#"update "Order" set mood = 'low' where id = 2"#,
    r#"delete from "Order" where id = 1"#,
    "insert into account values (e'ann\\r\\nlee', 1.50)",
    LATE_TABLE,
    "insert into late values (7)",
];
const CONTENT: &str = r#"select concat_ws(' ', (select string_agg(md5(o::text), ',' order by id) from "Order" o),
    (select count(*) from audit), (select sum(id) from late))"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn the_advice_of_the_node_with_lost_commits_brings_them_back() {
    let mut cluster = Cluster::start_alone(false).await;
    for node in ["n2", "n3"] {
        cluster.join(node, "local");
        cluster.wait_until_member(node, Some("active")).await;
    }
    until("three voters", async || {
        cluster.wait_until_grouped(1).await[0].len() == 3
    })
    .await;
    until_said(&cluster, "n3", "doctor", "no problems found").await;
    sql(&cluster, "main").await.batch_execute(TABLES).await.unwrap();
    cluster.pause("n2");
    copy(&cluster, "n2", "older");
    cluster.kill("n3");
    cluster.resume("n2");

    let session = sql(&cluster, "main").await;
    cluster
        .client()
        .await
        .put("a key", b"\xff\n".to_vec())
        .await
        .unwrap();
    for statement in LOST {
        session.batch_execute(statement).await.unwrap();
    }
    let content = text(&session, CONTENT).await;
    cluster.kill_all();
    copy(&cluster, "older", "n2");
    cluster.start_node("n2");
    cluster.start_node("n3");
    let newer = "insert into account values (e'ann\\r\\nlee', 9); create table other (word text)";
    sql(&cluster, "n3").await.batch_execute(newer).await.unwrap();

    // The holder stays up, and shows its clients the cluster's history.
    cluster.start_node("main");
    until_said(&cluster, "n3", "doctor", "keep the disk of main").await;
    assert!(cluster.log("main").contains("keep the disk of main"));
    let balance = "select balance::text from account";
    assert_eq!(text(&sql(&cluster, "main").await, balance).await, "9");

    cluster.kill_all();
    cluster.start_node("n2");
    cluster.start_node("n3");
    let session = sql(&cluster, "n3").await;
    for command in [
        "doctor",
        "status",
        "verify --check journal",
        "node decommission main",
    ] {
        until_said(&cluster, "n3", command, "the cluster has lost").await;
    }

    let exported = export(&cluster, "local", "main", &[]);
    let commits = exported
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap());
    let lost = commits.filter(|commit| commit["status"] == "lost");
    let changes = Vec::from_iter(lost.flat_map(|commit| commit["changes"].as_array().unwrap().clone()));
    let row = json!({"id": "3", "note": "it's\n\\", "mood": "high", "tags": "{1,NULL}", "twice": "6"});
    let inserted =
        json!({"change": "upsert", "database": "meridian", "table": "public.\"Order\"", "row": row});
    assert!(changes.contains(&inserted), "{exported:.3000}");
    let script = || export(&cluster, "local", "main", &["--script", "sql", "--uncertain"]);
    assert!(script().contains("no such table: create it, and export again"));
    session.batch_execute(LATE_TABLE).await.unwrap();
    session.batch_execute(&script()).await.unwrap();
    assert_eq!(text(&session, CONTENT).await, content);
    assert_eq!(text(&session, balance).await, "9", "the newer row stays");
    let script = export(&cluster, "local", "main", &["--script", "shell"]);
    cluster.kv_cli("local", &["-e", &script]);
    assert_eq!(
        cluster.client().await.get("a key").await.unwrap().unwrap(),
        b"\xff\n"[..]
    );

    cluster.meridian(&["init", "--replace-lost-disk", "main"]);
    cluster.start_node("main");
    assert!(said(&cluster, "n3", "lost-commits dismiss n2").contains("there is no alarm"));
    cluster.kv_cli("local", &["lost-commits", "dismiss", "main"]);
    for file in kept_checkpoints(&cluster, "main") {
        fs::rename(&file, cluster.directory().join(file.file_name().unwrap())).unwrap();
    }
    until_said(&cluster, "n3", "doctor", "no problems found").await;
    until("verify passes", async || {
        cluster.try_kv_cli("local", &["verify"]).is_ok()
    })
    .await;
    assert!(
        export(&cluster, "local", "main", &[]).contains("a key"),
        "the file stays"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn a_store_with_lost_commits_is_kept_although_the_journal_has_trimmed_past_them() {
    const DIRS: [&str; 3] = ["journal-1", "storage-1", "storage-2"];
    let layout = Layout {
        storages: 2,
        ..Layout::one_of_each()
    };
    let mut cluster = Cluster::start_growing(layout, false).await;
    cluster.kill_all();
    DIRS.iter()
        .for_each(|dir| copy(&cluster, dir, &format!("{dir}.older")));
    cluster.start_all();
    cluster.wait_until_writable().await;
    // The read then waits until the other one has applied the write.
    cluster.kill("storage-1");
    cluster.kv_cli("", &["-e", "put precious 1; get precious"]);
    cluster.stop("storage-2").await;
    cluster.kill_all();
    for dir in DIRS {
        copy(&cluster, dir, &format!("{dir}.newer"));
        copy(&cluster, &format!("{dir}.older"), dir);
    }
    cluster.start_all();
    cluster.wait_until_writable().await;
    let client = cluster.client().await;
    for _ in 0..100 {
        client.put("other", vec![0; 100]).await.unwrap();
    }
    let trimmings = || cluster.log("journal-1").matches("log trimmed").count();
    let before = trimmings();
    until("the journal is trimmed", async || {
        client.put("other", vec![0; 4_000]).await.unwrap();
        trimmings() > before + 1
    })
    .await;

    cluster.kill("storage-2");
    copy(&cluster, "storage-2.newer", "storage-2");
    cluster.start_node("storage-2");
    cluster.wait_until_ready("storage-2").await;
    let kept = kept_checkpoints(&cluster, "storage-2");
    let script = ["--script", "shell", "--uncertain"];
    assert!(
        kept.iter()
            .any(|file| export(&cluster, "", file, &script).contains("\nput precious 1\n")),
        "{kept:?}"
    );
    for command in ["doctor", "node decommission storage-2"] {
        until_said(&cluster, "router-1", command, "out of its data directory").await;
    }
    assert!(export(&cluster, "", "journal-1.newer", &["--whole-log"]).contains("precious"));
}
