//! Two SQL nodes with TLS and users see and signal each other's sessions.

use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_e2e::Cluster;
use meridian_rpc::Encryption;
use meridian_rpc::internal::SqlQuestion;
use meridian_rpc::internal::sql_peer_client::SqlPeerClient;
use meridian_tls::{ClientFiles, ClientTls};
use tonic::Code;
use tonic::transport::Endpoint;

const TIMEOUT: Duration = Duration::from_secs(60);
const RUNAWAY: &str = "DO $$ BEGIN LOOP PERFORM pg_sleep(0.01); END LOOP; END $$";
const VICTIM: &str = "FROM meridian.sessions WHERE query LIKE 'DO %' AND state = 'active'";
const NODES: &str = "SELECT string_agg(node || '=' || answered, ' ' ORDER BY node) FROM meridian.sql_nodes";

fn start_psql(url: &str, text: &str) -> Child {
    let mut psql = Command::new("psql");
    psql.args([url, "-XAtc", text]).env("HOME", "/nonexistent");
    let started = psql.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    started.expect("psql is installed (Debian: postgresql-client)")
}

/// The rows that it has printed, and its warnings and errors.
fn printed(psql: Child) -> [String; 2] {
    let output = psql.wait_with_output().unwrap();
    [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap().trim_end().to_owned())
}

fn psql(url: &str, text: &str) -> [String; 2] {
    printed(start_psql(url, text))
}

/// Waits for these rows, and returns the warnings that came with them.
fn until(url: &str, text: &str, expected: &str) -> String {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let [rows, errors] = psql(url, text);
        if rows == expected {
            return errors;
        }
        assert!(Instant::now() < deadline, "{text}: {rows} {errors}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// How a node refuses a question of the administrator, who is no node.
async fn refusal(cluster: &Cluster, node: &str) -> Code {
    let file = |name: &str| cluster.certificates().join(name);
    let files = ClientFiles {
        authorities: file("ca.crt"),
        certificate: Some((file("users/admin.crt"), file("users/admin.key"))),
    };
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.address(node))).unwrap();
    let channel = Encryption::Client(Arc::new(ClientTls::new(files).unwrap())).channel(&endpoint);
    let question = SqlQuestion {
        node: node.to_owned(),
        caller: "main".to_owned(),
        question: r#"{"topic": "sessions", "question": {}}"#.into(),
    };
    SqlPeerClient::new(channel)
        .ask(question)
        .await
        .unwrap_err()
        .code()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs psql"]
async fn sessions_are_seen_and_signalled_from_another_node_until_theirs_is_gone() {
    let mut cluster = Cluster::start_alone(true).await;
    cluster.wait_until_ready("main").await;
    cluster.join_for_sql("second");
    cluster.wait_until_ready("second").await;
    let (main, second) = (cluster.postgres("main"), cluster.postgres("second"));
    until(&main, NODES, "main=true second=true");
    until(&second, NODES, "main=true second=true");
    assert_eq!(refusal(&cluster, "second").await, Code::PermissionDenied);

    until(&main, "CREATE USER ann PASSWORD 'secret'", "CREATE ROLE");
    let (address, _) = main.split_once('?').unwrap();
    let ann = format!("{}?sslmode=require", address.replace("admin@", "ann:secret@"));
    for (call, end) in [
        (
            "pg_cancel_backend(pid)",
            "canceling statement due to user request",
        ),
        (
            "pg_terminate_backend(pid, 60000)",
            "terminating connection due to administrator command",
        ),
    ] {
        let runaway = start_psql(&second, RUNAWAY);
        until(&main, &format!("SELECT node {VICTIM}"), "second");
        let [pid, _] = psql(&main, &format!("SELECT pid {VICTIM}"));
        let ssl = format!(
            "SELECT ssl, version LIKE 'TLSv1._', bits >= 128, client_dn FROM pg_stat_ssl WHERE pid = {pid}"
        );
        until(&main, &ssl, "t|t|t|/CN=admin");
        let of_victim = format!("FROM pg_stat_activity WHERE pid = {pid}");
        until(
            &ann,
            &format!("SELECT usename, query {of_victim}"),
            "admin|<insufficient privilege>",
        );
        let signal = format!("SELECT {call} {of_victim}");
        let [_, refused] = psql(&ann, &signal);
        assert!(refused.contains("must be a superuser to"), "{refused}");
        assert_eq!(psql(&main, &signal), ["t", ""]);
        let [_, error] = printed(runaway);
        assert!(error.contains(end), "{error}");
    }

    cluster.pause("second");
    let warning = until(&main, NODES, "main=true second=false");
    assert!(
        warning.contains("SQL node \"second\" in region \"local\" did not answer"),
        "{warning}"
    );
    cluster.resume("second");
    until(&main, NODES, "main=true second=true");
    cluster.kill("second");
    let warning = until(&main, "SELECT DISTINCT node FROM meridian.sessions", "main");
    assert!(warning.contains("SQL node \"second\""), "{warning}");
    cluster.start_node("second");
    until(&main, NODES, "main=true second=true");
    cluster.decommission("local", "second").await;
    assert_eq!(until(&main, NODES, "main=true"), "");
}
