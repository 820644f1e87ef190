//! Databases go through `pg_dump`, and clusters through `export`, and come back unchanged.
//!
//! The files `*-contents.txt` in `tests/backups` are the output of PostgreSQL 15.

use std::process::Stdio;

use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use crate::{advice, run_at, sh};

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/backups");

/// A real cluster, because only that limits the bytes of a transaction.
struct Cluster {
    dir: TempDir,
    endpoint: String,
    /// The URL of its databases, up to their names.
    url: String,
    _process: Child,
}

impl Cluster {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut process = Command::new(env!("CARGO_BIN_EXE_kv-cli"))
            .args([
                "dev",
                "--no-shell",
                "--listen",
                "127.0.0.1:0",
                "--postgres",
                "127.0.0.1:0",
            ])
            .current_dir(dir.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(process.stderr.take().unwrap()).lines();
        let (mut endpoint, mut url) = (None, None);
        while endpoint.is_none() || url.is_none() {
            let line = lines.next_line().await.unwrap().unwrap();
            let after =
                |words: &str, end: char| Some(line.split_once(words)?.1.split(end).next()?.to_owned());
            endpoint = endpoint.or(after("serving other clients at ", ' '));
            url = url.or(after("postgres://", '/'));
        }
        tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
        Self {
            dir,
            endpoint: endpoint.unwrap(),
            url: format!("postgres://{}", url.unwrap()),
            _process: process,
        }
    }

    /// Runs a script, which must succeed, and returns its output.
    async fn sh(&self, script: &str) -> String {
        let prelude = format!(
            r#"U={}; F={FILES}
            sql() {{ name=$1; shift; psql -XAtq -v ON_ERROR_STOP=1 "$U/$name" "$@"; }}
            load() {{ sql "$@" >/dev/null; }}
            dump() {{ name=$1; shift; pg_dump "$@" "$U/$name" -f dump.tmp; grep -v '^\\.*restrict ' dump.tmp; }}
            has() {{ sql "$1" -f "$F/$2-contents.sql" | diff "$F/$2-contents.txt" - >&2; }}"#,
            self.url
        );
        let run = sh(self.dir.path(), &format!("{prelude}\n{script}")).await;
        assert_eq!(run.code, 0, "{script}\n{}", run.stderr);
        run.stdout
    }
}

#[tokio::test]
#[ignore = "needs psql and pg_dump"]
async fn wide_rows_and_sequences_go_through_pg_dump_and_back() {
    let cluster = Cluster::start().await;
    let script = "load meridian -f $F/wide.sql -c 'create database copy'
        has meridian wide
        dump meridian >first.sql
        load copy -f first.sql
        has copy wide
        dump copy | cmp first.sql
        sql copy -c \"insert into article (title) values ('') returning id\"
        sql copy -c 'insert into page default values returning id'";
    assert_eq!(cluster.sh(script).await, "3701\n650\n");
}

#[tokio::test]
#[ignore = "needs psql and pg_dump"]
async fn the_usual_options_of_pg_dump_give_the_same_database() {
    let cluster = Cluster::start().await;
    cluster
        .sh("load meridian -f $F/small.sql; has meridian small; dump meridian >first.sql")
        .await;
    let ways = [
        "dump meridian | load copy -1",
        "dump meridian -n small --inserts | load copy",
        "dump meridian -T absent --column-inserts --rows-per-insert 2 | load copy -1",
        "dump meridian -s | load copy; dump meridian -a --disable-triggers | load copy",
        "dump meridian -c --if-exists >clean.sql; load copy -f clean.sql -f clean.sql",
        "load copy -c 'create schema small'; dump meridian -t 'small.*' | load copy",
        "pg_dump -Fc $U/meridian -f c; pg_restore -1 -d $U/copy c; pg_restore -1 -c -d $U/copy c",
        "pg_dump -Fd $U/meridian -f d; pg_restore -e -j 2 -d $U/copy d",
        "load copy -f first.sql; dump copy -C -c >create.sql; load meridian -f create.sql",
    ];
    for way in ways {
        let script = format!(
            "load meridian -c 'drop database if exists copy' -c 'create database copy'
            {way}
            has copy small
            dump copy | diff first.sql - >&2"
        );
        cluster.sh(&script).await;
    }
}

#[tokio::test]
#[ignore = "needs psql and pg_dump"]
async fn an_export_brings_tables_into_a_cluster_that_has_none() {
    let old = Cluster::start().await;
    old.sh("load meridian -f $F/small.sql -c 'create database other'
        load other -c \"create table t as select repeat('x', 1040000) as x\"")
        .await;
    run_at(&old.endpoint, &["put", "k", "v"], b"").await.expect(0, "");
    for name in ["all.jsonl", "all.csv"] {
        let file = old.dir.path().join(name);
        let file = file.to_str().unwrap();
        let run = run_at(&old.endpoint, &["export", file], b"").await;
        assert!(run.expect(0, "").contains("includes the SQL tables"), "{run:?}");

        // An import that stops at a bad last record shows no table, and can be continued.
        let new = Cluster::start().await;
        let damaged = format!("{}{{\"\n", std::fs::read_to_string(file).unwrap());
        let path = new.dir.path().join(name);
        std::fs::write(&path, damaged).unwrap();
        let run = run_at(
            &new.endpoint,
            &["import", path.to_str().unwrap(), "--batch", "3"],
            b"",
        )
        .await;
        let command = advice(run.expect(1, ""), "after you have corrected it");
        let count = "sql meridian -c \"select count(*) from pg_tables where schemaname = 'small'\"";
        assert_eq!(new.sh(count).await, "0\n");
        let skip = command
            .rsplit_once("--skip ")
            .unwrap()
            .1
            .split(' ')
            .next()
            .unwrap();
        let run = run_at(&new.endpoint, &["import", file, "--skip", skip], b"").await;
        run.expect(0, "");
        let script = "sql other -c 'select length(x) from t'
            sql meridian -c \"select nextval('small.note_id_seq') > 3, count(*) from small.note\"";
        assert_eq!(new.sh(script).await, "1040000\nt|3\n");
        assert_eq!(new.sh("dump meridian -s").await, old.sh("dump meridian -s").await);

        // Tables that exist are not overwritten.
        new.sh("load other -c 'delete from t'").await;
        run_at(&new.endpoint, &["del", "k"], b"").await.expect(0, "");
        let run = run_at(&new.endpoint, &["import", file], b"").await;
        assert!(run.expect(1, "").contains("are left out"), "{run:?}");
        assert_eq!(new.sh("sql other -c 'select count(*) from t'").await, "0\n");
        let run = run_at(&new.endpoint, &["get", "k"], b"").await;
        run.expect(0, "key  value\nk    v\n");
    }
}
