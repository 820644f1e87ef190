//! What `migrate` does without a PostgreSQL. `e2e/replication/run.sh` tests the rest.

use std::net::Ipv4Addr;

use meridian::embedded::{Cluster, Options};

use crate::run_at;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_arguments_and_databases_end_it_at_once_and_show_no_password() {
    let (dir, any) = (tempfile::tempdir().unwrap(), (Ipv4Addr::LOCALHOST, 0).into());
    let options = Options::new(dir.path()).listen(any).postgres(any);
    let cluster = Cluster::start(options).await.unwrap();
    let (endpoint, sql) = (
        cluster.address().unwrap().to_string(),
        cluster.postgres_addresses()[0].1,
    );
    let (first, missing) = (
        format!("postgres://me:secret@{sql}/meridian"),
        format!("postgres://me:secret@{sql}/none"),
    );
    let mistyped = format!("postgres://me:secret@{sql}/meridian?sslmode=verify");
    let (first, missing, mistyped) = (first.as_str(), missing.as_str(), mistyped.as_str());
    let cases: [(&[&str], i32, &str); 5] = [
        (&[mistyped, "--to", first], 2, "invalid value for \"sslmode\""),
        (
            &[first, "--to", first, "--check", "--cutover"],
            2,
            "cannot be used with",
        ),
        (&[missing, "--to", first], 1, "cannot connect to the source"),
        (
            &[first, "--to", missing, "--check"],
            1,
            "cannot connect to Meridian",
        ),
        (&[first, "--to", first, "--abandon"], 0, "no migration to abandon"),
    ];
    for (args, code, message) in cases {
        let words: Vec<_> = ["migrate"].iter().chain(args).copied().collect();
        let run = run_at(&endpoint, &words, b"").await;
        let stderr = run.expect(code, "");
        assert!(stderr.contains(message) && !stderr.contains("secret"), "{stderr}");
    }
    cluster.shutdown().await;
}
