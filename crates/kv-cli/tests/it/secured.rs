//! A secured cluster in the process of `dev`: its grants, its removed users, and its copies.

use std::process::Stdio;

use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use crate::sh;

#[tokio::test]
#[ignore = "needs psql"]
async fn nobody_gets_at_the_tables_without_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let mut child = Command::new(env!("CARGO_BIN_EXE_kv-cli"))
        .args("dev --data data --secure --listen 127.0.0.1:0 --postgres 127.0.0.1:0 --no-shell".split(' '))
        .current_dir(dir)
        .stdin(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    let mut after = async |start: &str| loop {
        let line = lines.next_line().await.unwrap().expect("it prints its addresses");
        if let Some(rest) = line.strip_prefix(start) {
            break rest.to_owned();
        }
    };
    let endpoint = after("serving other clients at ").await;
    let psql = after("PostgreSQL clients: ").await;
    tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
    let admin = format!("$KV --endpoint {endpoint} --certs data/certs --user admin");
    let succeeds = async |script: &str| {
        let run = sh(dir, script).await;
        assert_eq!(run.code, 0, "{script}: {run:?}");
        run
    };

    succeeds(&format!(
        "{admin} user add dan --no-password; {admin} role add all"
    ))
    .await;
    for (grant, warns) in [
        ("user grant dan read public/", false),
        ("user grant dan write", false),
        ("user grant dan role all", false),
        ("role grant all read", true),
        ("user grant dan role all", true),
        ("user grant dan read \"$(printf '\\377')\"", true),
        ("user grant dan archive", true),
    ] {
        let said = succeeds(&format!("{admin} {grant}")).await.stderr;
        assert_eq!(
            said.contains("also reads the tables of SQL"),
            warns,
            "{grant}: {said}"
        );
    }

    let may_read = format!("{psql} -XqAtc \"select has_table_privilege('dan', 't', 'select')\"");
    let script = format!(
        "{psql} -Xqc 'create table t (n int); grant select on t to dan'; {may_read}
        {admin} user remove dan; {admin} user add dan --no-password; {may_read}"
    );
    assert_eq!(succeeds(&script).await.stdout, "t\nf\n");

    succeeds(&format!("{admin} archive start files")).await;
    let warning = "WARNING: this data had users";
    let restored = succeeds("$KV archive restore --archive files --at latest --data new")
        .await
        .stderr;
    assert!(
        restored.contains("WARNING: the archived cluster had users"),
        "{restored}"
    );
    assert!(
        restored.ends_with("start it with: kv-cli dev --data new --secure\n"),
        "{restored}"
    );
    for (command, warns) in [
        ("dev --data new", true),
        ("dev --data new --secure --listen 127.0.0.1:0", false),
        ("fork --archive files --at latest --data fork", true),
    ] {
        let said = succeeds(&format!("$KV {command} --postgres 127.0.0.1:0 -e 'count a'"))
            .await
            .stderr;
        assert_eq!(said.contains(warning), warns, "{command}: {said}");
    }
}
