//! The shell of PostgreSQL.

use std::net::SocketAddr;
use std::process::Stdio;

use tokio::process::Command;

use crate::fake::Running;

/// Runs commands in psql, and returns what it has printed to both outputs.
pub async fn psql(address: SocketAddr, options: &str, password: &str, commands: &[&str]) -> (String, String) {
    let mut psql = Command::new("psql");
    psql.arg(format!(
        "host=localhost hostaddr=127.0.0.1 port={} {options}",
        address.port()
    ))
    .arg("-XAtw")
    .env("PGPASSWORD", password)
    // Neither may the files of the user matter.
    .env("HOME", "/nonexistent")
    .stdin(Stdio::null());
    for command in commands {
        psql.args(["-c", command]);
    }
    let output = psql.output().await.unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap().trim_end().to_owned();
    (text(output.stdout), text(output.stderr))
}

#[tokio::test]
#[ignore = "needs psql"]
async fn statements_return_rows_tags_notices_and_errors() {
    let server = Running::open().await;
    let run = async |commands: &[&str]| psql(server.address, "user=alice", "", commands).await;
    let (out, _) = run(&[
        "SELECT 'a'; SELECT 'b'; BEGIN",
        "ROLLBACK",
        ";",
        "SELECT counting",
    ])
    .await;
    assert_eq!(out, "a\nb\nBEGIN\nROLLBACK\n1\n2\n3\n4\n5\n6\n7\n8\n9\n10");
    let (_, errors) = run(&[
        "SELECT notice",
        "\\set VERBOSITY verbose",
        "SELECT 'a'; SELECT error",
    ])
    .await;
    assert_eq!(
        errors,
        "NOTICE:  take note\n\
         ERROR:  23505: duplicate key\n\
         LINE 1: SELECT 'a'; SELECT error\n               ^\n\
         DETAIL:  Key (c)=(1) already exists.\n\
         HINT:  Use another one.\n\
         SCHEMA NAME:  public\n\
         TABLE NAME:  t\n\
         COLUMN NAME:  c\n\
         CONSTRAINT NAME:  t_pkey"
    );
    let (out, _) = run(&["\\echo :SERVER_VERSION_NAME :ENCODING"]).await;
    assert_eq!(out, "15.0 (Meridian) UTF8");
}

#[tokio::test]
#[ignore = "needs psql"]
async fn settings_reach_the_session() {
    let server = Running::open().await;
    let options = "user=alice application_name=test options='-c search_path=x'";
    let (out, errors) = psql(server.address, options, "", &["SELECT 'a'"]).await;
    assert_eq!((out.as_str(), errors.as_str()), ("a", ""));
    let settings = server.log.settings.lock().clone();
    for (name, value) in [("application_name", "test"), ("search_path", "x")] {
        assert!(
            settings.contains(&(name.to_owned(), value.to_owned())),
            "{settings:?}"
        );
    }
}
