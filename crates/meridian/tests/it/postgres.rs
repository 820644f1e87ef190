//! PostgreSQL clients of an embedded cluster, with and without users.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use meridian::embedded::{Cluster, Options, Place};
use tokio_postgres::{Client, NoTls};

const ANY_PORT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 0);

async fn connect(address: SocketAddr) -> Client {
    let config = format!("host=127.0.0.1 port={} user=me dbname=meridian", address.port());
    let (client, connection) = tokio_postgres::connect(&config, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_region_serves_the_same_tables() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options::new(dir.path()).regions(3).postgres(ANY_PORT);
    let cluster = Cluster::start(options.clone()).await.unwrap();
    let addresses = cluster.postgres_addresses();
    let [(_, a), (_, b)] = addresses.as_slice() else {
        panic!("{addresses:?}");
    };
    let (a, b) = (connect(*a).await, connect(*b).await);
    a.batch_execute("CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 10), (2, 20)")
        .await
        .unwrap();
    b.batch_execute("UPDATE t SET n = n + 1").await.unwrap();
    let row = a.query_one("SELECT sum(n) FROM t", &[]).await.unwrap();
    assert_eq!(row.get::<_, i64>(0), 32);
    // Other programs cannot damage the tables.
    let error = cluster
        .client()
        .unwrap()
        .put(meridian_client::Key::from(&b"\xffSt"[..]), "x")
        .await
        .unwrap_err();
    assert!(error.to_string().contains("change them with SQL"), "{error}");
    cluster.shutdown().await;

    let cluster = Cluster::start(options).await.unwrap();
    let (_, address) = cluster.postgres_addresses().remove(0);
    let rows = connect(address)
        .await
        .query("SELECT * FROM t", &[])
        .await
        .unwrap();
    assert_eq!(rows.len(), 2, "tables survive a restart");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_further_database_is_protected_although_the_first_has_no_table() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options::new(dir.path()).postgres(ANY_PORT);
    let cluster = Cluster::start(options).await.unwrap();
    let (_, address) = cluster.postgres_addresses().remove(0);
    let session = connect(address).await;
    let (client, own) = (
        cluster.client().unwrap(),
        meridian_client::Key::from(&b"\xffSx"[..]),
    );
    client.put(own.clone(), "of an older program").await.unwrap();
    let error = session.batch_execute("CREATE DATABASE shop").await.unwrap_err();
    let hint = error.as_db_error().unwrap().hint().unwrap();
    assert!(hint.contains("delete them here"), "{hint}");
    client.delete(own).await.unwrap();
    session.batch_execute("CREATE DATABASE shop").await.unwrap();
    let key = meridian_client::Key::from(&b"\xffSd\0\0\0\x01c"[..]);
    let error = client.put(key, "x").await.unwrap_err();
    assert!(error.to_string().contains("change them with SQL"), "{error}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_server_of_a_cut_or_killed_region_does_not_answer_the_others() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options::new(dir.path()).regions(3).postgres(ANY_PORT);
    let cluster = Cluster::start(options).await.unwrap();
    let addresses = cluster.postgres_addresses();
    let (_a, b) = (connect(addresses[0].1).await, connect(addresses[1].1).await);
    let answering = async || {
        let query = "SELECT string_agg(node, ' ' ORDER BY node) FROM meridian.sessions";
        // Region b may have to take over the ranges first.
        for _ in 0..20 {
            if let Ok(row) = b.query_one(query, &[]).await {
                return row.get::<_, String>(0);
            }
        }
        panic!("region b does not serve");
    };
    let region = Place::Region("a".to_owned());
    assert_eq!(answering().await, "sql-a sql-b");
    cluster.cut(&region).unwrap();
    assert_eq!(answering().await, "sql-b");
    cluster.heal(&region).unwrap();
    assert_eq!(answering().await, "sql-a sql-b");
    cluster.crash(&region).await.unwrap();
    assert_eq!(answering().await, "sql-b");
    cluster.revive(&region).await.unwrap();
    assert_eq!(answering().await, "sql-a sql-b");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_that_do_not_fit_into_one_answer_are_read_by_key_and_by_index() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options::new(dir.path()).postgres(ANY_PORT);
    let cluster = Cluster::start(options).await.unwrap();
    let client = connect(cluster.postgres_addresses()[0].1).await;
    let create = "CREATE TABLE t (id int PRIMARY KEY, n int, body text); CREATE INDEX ON t (n);
        ALTER TABLE t ALTER body SET STORAGE EXTERNAL";
    client.batch_execute(create).await.unwrap();
    for id in 1..=30 {
        let insert = "INSERT INTO t VALUES ($1, 7, repeat('x', 500000))";
        client.execute(insert, &[&id]).await.unwrap();
    }
    let all: Vec<String> = (1..=30).map(|id| id.to_string()).collect();
    for condition in ["n = 7".to_owned(), format!("id IN ({})", all.join(","))] {
        let query = format!("SELECT sum(octet_length(body)) FROM t WHERE {condition}");
        let row = client.query_one(&query, &[]).await.unwrap();
        assert_eq!(row.get::<_, i64>(0), 15_000_000, "{condition}");
    }
    cluster.shutdown().await;
}

/// Runs a statement in psql. Returns what it has printed, with the errors.
async fn psql(address: SocketAddr, options: String, password: &'static str, text: &'static str) -> String {
    let run = move || {
        let output = Command::new("psql")
            .arg(format!(
                "host=127.0.0.1 port={} dbname=meridian {options}",
                address.port()
            ))
            .args(["-XAtc", text])
            .env("PGPASSWORD", password)
            .env("HOME", "/nonexistent")
            .output()
            .expect("psql is installed (Debian: postgresql-client)");
        [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap())
    };
    let [out, errors] = tokio::task::spawn_blocking(run).await.unwrap();
    (out + &errors).trim_end().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs psql"]
async fn users_of_a_secured_cluster_log_in_over_tls() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options::new(dir.path()).secure().postgres(ANY_PORT);
    let cluster = Cluster::start(options).await.unwrap();
    let (_, address) = cluster.postgres_addresses().remove(0);
    let certificates = cluster.certificates().unwrap();
    let certificate = |user: &str| {
        let file = |name: &str| Path::new(&certificates).join(name).display().to_string();
        format!(
            "user={user} sslmode=verify-full sslrootcert={} sslcert={} sslkey={}",
            file("ca.crt"),
            file("users/admin.crt"),
            file("users/admin.key")
        )
    };
    let verified = |user: &str| {
        format!(
            "user={user} sslmode=verify-full sslrootcert={}",
            certificates.join("ca.crt").display()
        )
    };
    let who = "SELECT current_user, current_setting('is_superuser')";
    assert_eq!(psql(address, certificate("admin"), "", who).await, "admin|on");

    let client = cluster.client().unwrap();
    let new = meridian_client::proto::NewUser {
        name: "alice".to_owned(),
        verifier: meridian_client::password_verifier("secret"),
    };
    client
        .change_access(meridian_client::AccessChange::AddUser(new))
        .await
        .unwrap();
    // The process learns of it within two seconds.
    let mut answer = String::new();
    for _ in 0..40 {
        answer = psql(address, verified("alice"), "secret", who).await;
        if answer == "alice|off" {
            break;
        }
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    assert_eq!(answer, "alice|off");
    let create = "CREATE TABLE t (id int)";
    let answer = psql(address, verified("alice"), "secret", create).await;
    assert!(answer.contains("permission denied for schema public"), "{answer}");
    let answer = psql(address, verified("alice"), "wrong", who).await;
    assert!(answer.contains("password authentication failed"), "{answer}");
    let plain = "user=alice sslmode=disable".to_owned();
    let answer = psql(address, plain, "secret", who).await;
    assert!(answer.contains("accepts only encrypted connections"), "{answer}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_committed_is_an_option_of_one_start() {
    let dir = tempfile::tempdir().unwrap();
    let plain = Options::new(dir.path()).postgres(ANY_PORT);
    let refused = Cluster::start(plain.clone().sql_setting("lock_timeout", "soon")).await;
    assert!(refused.err().unwrap().to_string().contains("lock_timeout"));
    for (options, level) in [
        (plain.clone().read_committed(), "read committed"),
        (plain, "repeatable read"),
    ] {
        let cluster = Cluster::start(options).await.unwrap();
        let client = connect(cluster.postgres_addresses()[0].1).await;
        let row = client.query_one("SHOW transaction_isolation", &[]).await.unwrap();
        assert_eq!(row.get::<_, &str>(0), level);
        cluster.shutdown().await;
    }
}
