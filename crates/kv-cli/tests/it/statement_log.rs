//! `dev` shows the statements that the settings of SQL ask to be logged.

use std::process::Stdio;

use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio_postgres::NoTls;

#[tokio::test]
async fn statements_are_logged_as_configured_and_without_passwords() {
    let dir = tempfile::tempdir().unwrap();
    let mut dev = Command::new(env!("CARGO_BIN_EXE_kv-cli"))
        .args([
            "dev",
            "--no-shell",
            "--listen",
            "127.0.0.1:0",
            "--postgres",
            "127.0.0.1:0",
            "--data",
        ])
        .arg(dir.path().join("data"))
        .env_remove("MERIDIAN_LOG")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(dev.stderr.take().unwrap()).lines();
    let url = loop {
        let line = lines.next_line().await.unwrap().expect("it prints its address");
        if let Some((_, address)) = line.split_once("psql postgres://") {
            break format!("postgres://me@{address}");
        }
    };
    let connect = async || {
        let (client, connection) = tokio_postgres::connect(&url, NoTls).await.unwrap();
        tokio::spawn(connection);
        client
    };
    let (first, outdated) = (connect().await, connect().await);
    outdated.batch_execute("SET log_statement = 'all'").await.unwrap();
    for text in [
        "SET log_min_duration_statement = '1h'; SELECT 'fast'",
        "SET log_statement = ddl; SELECT 'no ddl'; CREATE ROLE ann PASSWORD 'secret'; RESET log_statement",
        "ALTER DATABASE meridian SET log_min_duration_statement = 0",
    ] {
        first.batch_execute(text).await.unwrap();
    }
    // Its session has not seen the new role, so this statement begins twice.
    outdated.batch_execute("SELECT 'once'").await.unwrap();
    let second = connect().await;
    assert!(second.batch_execute("SELECT 1 / 0").await.is_err());
    second.batch_execute("SELECT\n'last'").await.unwrap();

    let mut logged = Vec::new();
    while logged.last().is_none_or(|line: &String| !line.contains("'last'")) {
        let line = lines
            .next_line()
            .await
            .unwrap()
            .expect("it logs the last statement");
        logged.extend(
            line.split_once("meridian_sql::statements: ")
                .map(|(_, event)| event.to_owned()),
        );
    }
    let [ddl, once, slow] = logged.as_slice() else {
        panic!("{logged:?}");
    };
    assert!(once.ends_with(r#"statement="SELECT 'once'""#), "{once}");
    let who = r#"user="me" database="meridian" pid="#;
    assert!(ddl.starts_with(&format!("statement {who}")), "{ddl}");
    assert!(
        ddl.ends_with(r#"statement="CREATE ROLE ann PASSWORD ?""#),
        "{ddl}"
    );
    assert!(
        slow.starts_with("duration duration_ms=") && slow.contains(who),
        "{slow}"
    );
    assert!(slow.ends_with(r#"statement="SELECT\n'last'""#), "{slow}");
}
