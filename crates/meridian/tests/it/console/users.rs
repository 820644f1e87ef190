//! The console of a cluster with TLS and users.

use std::time::Duration;

use meridian::embedded::{Cluster, Options};
use meridian_client::proto::permission::Action;
use meridian_client::proto::{Grant, NewPassword, NewUser, Permission, grant};
use meridian_client::{AccessChange, Key, KeyRange, RangeChange, ScanOptions, password_verifier};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::browser::Browser;
use super::start;
use crate::process::PATIENCE;

async fn change(cluster: &Cluster, change: AccessChange) {
    cluster.client().unwrap().change_access(change).await.unwrap();
}

async fn add_alice(cluster: &Cluster) {
    let new = NewUser {
        name: "alice".to_owned(),
        verifier: password_verifier("secret"),
    };
    change(cluster, AccessChange::AddUser(new)).await;
}

fn as_alice(password: &str) -> Value {
    json!({ "user": "alice", "password": password })
}

fn status_for_alice() -> Grant {
    Grant {
        to: Some(grant::To::User("alice".to_owned())),
        what: Some(grant::What::Permission(Permission {
            action: Action::Status.into(),
            ..Permission::default()
        })),
    }
}

/// A browser without a certificate, and one in which the administrator has logged in with one.
async fn encrypted(cluster: &Cluster, plain: &Browser) -> (Browser, Browser) {
    let certificates = cluster.certificates().unwrap();
    let admin = plain.encrypted(&certificates, Some("admin"));
    (
        plain.encrypted(&certificates, None),
        admin.log_in(json!({})).await,
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_log_in_only_over_tls_and_are_audited() {
    let (dir, cluster, plain) = start(Options::secure).await;
    let (browser, admin) = encrypted(&cluster, &plain).await;
    add_alice(&cluster).await;
    let page = plain.send("GET / HTTP/1.1\r\nHost: localhost:7\r\n", "").await;
    assert!(
        page.status == 307 && page.head.contains("location: https://localhost:7/"),
        "{page:?}"
    );
    plain
        .call("login", as_alice("secret"))
        .await
        .expect(403, "Use https://");

    let hello = browser.ok("hello", json!({})).await;
    assert!(hello["has_users"] == true && hello["certificate_user"].is_null());
    browser.call("overview", json!({})).await.expect(401, "log in");
    browser.call("login", json!({})).await.expect(401, "name a user");
    browser
        .call("login", json!({ "user": "admin" }))
        .await
        .expect(401, "wrong user or password");
    admin
        .call("login", json!({ "user": "alice" }))
        .await
        .expect(401, "wrong user or password");
    let mut without_key = browser.clone();
    without_key.token.clone_from(&admin.token);
    let reply = without_key.call("me", json!({})).await;
    reply.expect(401, "lacks the certificate");
    let alice = browser.log_in(as_alice("secret")).await;
    let who = alice.ok("query", json!({ "sql": "SELECT current_user" })).await;
    assert_eq!(who["rows"], json!([["alice"]]));
    for _ in 0..3 {
        let wrong = browser.call("login", as_alice("old")).await;
        wrong.expect(401, "wrong user or password");
    }
    browser.log_in(as_alice("secret")).await;

    alice
        .call("overview", json!({}))
        .await
        .expect(403, "alice needs status");
    admin
        .ok("faults", json!({ "action": "heal", "target": "" }))
        .await;
    let expected = [
        "admin with a certificate, for the console",
        "alice with a password, for the console",
        "login refused",
        "\"refused\"",
        "fault heal",
    ];
    let end = Instant::now() + PATIENCE;
    let log = loop {
        let log = std::fs::read_to_string(dir.path().join("audit.jsonl")).unwrap();
        if expected.iter().all(|words| log.contains(words)) {
            break log;
        }
        assert!(Instant::now() < end, "{log}");
        sleep(Duration::from_millis(20)).await;
    };
    assert!(!log.contains("secret") && !log.contains(&alice.token), "{log}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_sees_and_does_only_what_is_granted_at_the_moment() {
    let (_dir, cluster, plain) = start(Options::secure).await;
    let (browser, admin) = encrypted(&cluster, &plain).await;
    add_alice(&cluster).await;
    let (alice, session) = (browser.log_in(as_alice("secret")).await, admin.open().await);
    let create = r#"CREATE TABLE "<script>" (id text PRIMARY KEY); INSERT INTO "<script>" VALUES ('needle')"#;
    admin.succeed(&session, create).await;
    let client = cluster.client().unwrap();
    let of_sql = KeyRange::prefix(Key::from_static(meridian_types::TABLES_PREFIX));
    let rows = client.scan(of_sql, ScanOptions::default()).await.unwrap();
    let is_needle = |key: &Key| key.0.windows(6).any(|part| part == b"needle");
    let border = rows.into_iter().map(|row| row.key).find(is_needle).unwrap();
    client.change_ranges(RangeChange::Split(border.0)).await.unwrap();

    let me = json!({ "user": "alice", "may_see_status": false, "may_inject_faults": false });
    assert_eq!(alice.ok("me", json!({})).await, me);
    let select = json!({ "sql": r#"SELECT * FROM public."<script>""# });
    alice.call("query", select).await.expect(403, "42501");
    let outcome = alice.run(&alice.open().await, r#"DROP TABLE "<script>""#).await;
    assert_eq!(outcome["error"]["code"], "42501", "{outcome}");
    let terminate = json!({ "sql": format!("SELECT pg_terminate_backend({})", session["pid"]) });
    alice.call("query", terminate).await.expect(403, "42501");
    admin.succeed(&session, "CREATE DATABASE closed").await;
    admin
        .succeed(&session, "REVOKE CONNECT ON DATABASE closed FROM PUBLIC")
        .await;
    let closed = json!({ "database": "closed" });
    alice
        .call("sql/open", closed)
        .await
        .expect(403, "CONNECT privilege");

    // The administrator's copy must not reach her through the cache.
    let named = "public.<script> (id)=(needle)";
    admin
        .until("overview", json!({}), |reply| reply.body.contains(named))
        .await;
    alice
        .call("overview", json!({}))
        .await
        .expect(403, "kv-cli user grant alice status");
    change(&cluster, AccessChange::Grant(status_for_alice())).await;
    let overview = alice.ok("overview", json!({})).await;
    assert!(
        overview["ranges"].is_array() && !overview.to_string().contains("<script>"),
        "{overview}"
    );
    let kill = json!({ "action": "kill", "target": "local" });
    alice.call("faults", kill).await.expect(403, "alice needs admin");
    change(&cluster, AccessChange::Revoke(status_for_alice())).await;
    alice
        .call("overview", json!({}))
        .await
        .expect(403, "alice needs status");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_ends_with_its_password_or_its_user() {
    let (_dir, cluster, plain) = start(Options::secure).await;
    let (browser, admin) = encrypted(&cluster, &plain).await;
    add_alice(&cluster).await;
    let alice = browser.log_in(as_alice("secret")).await;
    let session = alice.open().await;
    let renew = async {
        let sleeping = "SELECT pid FROM pg_stat_activity WHERE query = 'SELECT pg_sleep(600)'";
        admin.until_rows(sleeping, 1).await;
        let new = NewPassword {
            user: "alice".to_owned(),
            verifier: password_verifier("other"),
        };
        change(&cluster, AccessChange::SetPassword(new)).await;
    };
    let (outcome, ()) = tokio::join!(alice.run(&session, "SELECT pg_sleep(600)"), renew);
    assert_eq!(outcome["is_ended"], true, "{outcome}");
    alice.call("me", json!({})).await.expect(401, "was changed");

    let alice = browser.log_in(as_alice("other")).await;
    change(&cluster, AccessChange::RemoveUser("alice".to_owned())).await;
    add_alice(&cluster).await;
    assert_eq!(
        alice.call("me", json!({})).await.status,
        401,
        "she is another alice"
    );

    let session = admin.open().await;
    for last in ["NOLOGIN", "VALID UNTIL '2001-01-01'"] {
        admin
            .succeed(&session, "ALTER ROLE alice LOGIN PASSWORD 'secret'")
            .await;
        browser
            .until("login", as_alice("secret"), |reply| reply.status == 200)
            .await;
        let alice = browser.log_in(as_alice("secret")).await;
        admin.succeed(&session, &format!("ALTER ROLE alice {last}")).await;
        alice.until("me", json!({}), |reply| reply.status == 401).await;
        assert_eq!(
            browser.call("login", as_alice("secret")).await.status,
            401,
            "{last}"
        );
    }
    cluster.shutdown().await;
}
