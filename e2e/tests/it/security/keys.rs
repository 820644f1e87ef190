//! The query processor checks every key of every operation.

use std::time::{Duration, Instant};

use meridian_client::proto::NewPassword;
use meridian_client::proto::permission::Action;
use meridian_client::{
    AccessChange, Client, Execute, KeyRange, Lock, LockMode, LockRequest, LockWait, LockerId, ScanOptions,
    TxnOptions, WatchEvent, WatchOptions, password_verifier,
};
use meridian_e2e::{Cluster, Layout};

use super::{add_user, grant, permission, reason};

const DENIED: &str = "PERMISSION_DENIED";
/// Within this time, changes apply at all nodes.
const EVERYWHERE: Duration = Duration::from_secs(2);

/// Runs each operation on a key or the keys with a prefix, and returns the reasons of the errors.
async fn reasons(client: &Client, prefix: &str) -> Vec<(&'static str, &'static str)> {
    let key = format!("{prefix}key");
    let range = || KeyRange::prefix(prefix.into());
    let condition = Execute::new().if_exists(key.as_str(), true).put("w/other", "x");
    let batch = client.transact(|txn| {
        let key = key.clone();
        async move { txn.batch_get(["r/key".to_owned(), key]).await }
    });
    let delete_range = client.transact(|txn| async move { txn.delete_range(range()).await });
    let clear_range = client.transact(|txn| async move { txn.clear_range(range()).await });
    vec![
        ("get", reason(&client.get(key.as_str()).await)),
        ("batch get", reason(&batch.await)),
        (
            "scan",
            reason(&client.scan(range(), ScanOptions::default()).await),
        ),
        ("count", reason(&client.count(range()).await)),
        ("precondition", reason(&client.execute(&condition).await)),
        ("put", reason(&client.put(key.as_str(), "x").await)),
        ("delete", reason(&client.delete(key.as_str()).await)),
        ("delete range", reason(&delete_range.await)),
        ("clear range", reason(&clear_range.await)),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_can_do_what_they_were_granted() {
    let cluster = Cluster::start_secure(Layout::one_of_each()).await;
    let admin = cluster.client().await;
    for key in ["r/key", "w/key", "x/key"] {
        admin.put(key, "secret").await.unwrap();
    }
    cluster.meridian(&["cert", "client", "alice"]);
    let alice = cluster
        .with_routers(cluster.builder_as("alice"), "")
        .connect()
        .await;
    assert_eq!(
        reason(&alice),
        "UNAUTHENTICATED",
        "a certificate alone makes no user"
    );

    add_user(&admin, "alice").await;
    let alice = cluster
        .with_routers(cluster.builder_as("alice"), "")
        .connect_lazy()
        .unwrap();
    let began = Instant::now();
    while reason(&alice.get("r/key").await) != DENIED {
        assert!(began.elapsed() < EVERYWHERE * 5, "the new user is not known");
    }
    grant(&admin, "alice", permission(Action::Read, "r/")).await;
    grant(&admin, "alice", permission(Action::Write, "w/")).await;
    tokio::time::sleep(EVERYWHERE).await;

    let all = |denied: &[&str]| -> Vec<(&str, &str)> {
        let names = [
            "get",
            "batch get",
            "scan",
            "count",
            "precondition",
            "put",
            "delete",
            "delete range",
            "clear range",
        ];
        names
            .map(|name| (name, if denied.contains(&name) { DENIED } else { "" }))
            .to_vec()
    };
    assert_eq!(
        reasons(&alice, "r/").await,
        all(&["put", "delete", "delete range", "clear range"])
    );
    let reads = [
        "get",
        "batch get",
        "scan",
        "count",
        "precondition",
        "delete range",
    ];
    assert_eq!(reasons(&alice, "w/").await, all(&reads));
    assert_eq!(
        reasons(&alice, "x/").await,
        all(&all(&[]).iter().map(|(name, _)| *name).collect::<Vec<_>>())
    );
    // A lock needs the permission to write, but a read for update does without one.
    let locker = alice.locker(LockerId { session: 1, scope: 0 });
    for (key, is_firm, expected) in [
        ("w/key", false, ""),
        ("w/key", true, DENIED),
        ("r/key", false, DENIED),
    ] {
        let (key, mode) = (key.into(), LockMode::ForUpdate);
        let request = LockRequest {
            locks: vec![Lock { key, mode }],
            watched: Vec::new(),
            wait: LockWait::Briefly,
            is_firm,
        };
        assert_eq!(reason(&locker.lock(request).await), expected);
    }
    drop(locker);
    assert_eq!(reason(&alice.locks().await), DENIED);
    let for_update = alice.transact(|txn| async move { txn.get_for_update("r/key").await });
    assert_eq!(for_update.await.unwrap().unwrap(), "secret");
    for key in ["r/number", "w/number"] {
        assert_eq!(reason(&alice.add(key, 1).await), DENIED);
    }
    // One forbidden key is enough.
    for range in [
        KeyRange::all(),
        KeyRange::new("r/".into(), "r1".into()),
        KeyRange::new("q".into(), "r/key1".into()),
    ] {
        let scan = alice.scan(range.clone(), ScanOptions::default().limit(1)).await;
        assert_eq!(reason(&scan), DENIED, "{range:?}");
    }
    // The error names the missing permission, and not whether the key exists.
    let of = |key: &'static str| {
        let alice = alice.clone();
        async move { alice.get(key).await.unwrap_err().to_string() }
    };
    assert_eq!(of("x/key").await, "permission denied: alice needs read on x/key");
    assert_eq!(
        of("x/none").await,
        "permission denied: alice needs read on x/none"
    );
    // An administrator sees everything but the keys that are reserved for the system.
    let rows = admin.scan(KeyRange::all(), ScanOptions::default()).await.unwrap();
    assert!(rows.iter().all(|row| !row.key.0.starts_with(&[0xff])), "{rows:?}");
    assert_eq!(reason(&admin.get(vec![0xff_u8; 40]).await), DENIED);
    assert_eq!(reason(&admin.put(vec![0xff_u8; 40], "x").await), DENIED);
    let text = cluster.log("query-1");
    assert!(
        text.lines()
            .any(|line| line.contains("refused") && line.contains("alice") && line.contains("x/none")),
        "{text}"
    );
    assert!(!text.contains("secret"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn passwords_log_in_until_they_change() {
    let cluster = Cluster::start_secure(Layout::one_of_each()).await;
    let admin = cluster.client().await;
    add_user(&admin, "bob").await;
    grant(&admin, "bob", permission(Action::Read, "")).await;
    let set = |password: &str| {
        let change = AccessChange::SetPassword(NewPassword {
            user: "bob".to_owned(),
            verifier: password_verifier(password),
        });
        let admin = admin.clone();
        async move { admin.change_access(change).await.unwrap() }
    };
    set("first").await;
    tokio::time::sleep(EVERYWHERE).await;
    let login = |password: &str| {
        let builder = Client::builder().tls(cluster.certificates().join("ca.crt"));
        cluster.with_routers(builder.login("bob", password), "").connect()
    };
    assert_eq!(reason(&login("wrong").await), "UNAUTHENTICATED");
    let bob = login("first").await.unwrap();
    assert_eq!(bob.get("x").await.unwrap(), None);
    let open = bob.begin(TxnOptions::default()).await.unwrap();
    open.get("x").await.unwrap();
    set("second").await;
    tokio::time::sleep(EVERYWHERE).await;
    assert_eq!(
        reason(&open.get("x").await),
        "UNAUTHENTICATED",
        "sessions of the old password end"
    );
    assert_eq!(reason(&login("first").await), "UNAUTHENTICATED");
    login("second").await.unwrap().get("x").await.unwrap();
    let text = cluster.log("router-1");
    assert!(
        text.contains("login refused") && !text.contains("wrong\""),
        "{text}"
    );
    for password in ["first", "second"] {
        assert!(!text.contains(password), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_needs_its_permission_for_as_long_as_it_lasts() {
    use meridian_client::proto::{Grant, grant::To};

    let cluster = Cluster::start_secure(Layout::one_of_each()).await;
    let admin = cluster.client().await;
    let mut all = admin
        .watch(KeyRange::all(), WatchOptions::default())
        .await
        .unwrap();
    cluster.meridian(&["cert", "client", "alice"]);
    add_user(&admin, "alice").await;
    grant(&admin, "alice", permission(Action::Read, "r/")).await;
    tokio::time::sleep(EVERYWHERE).await;
    let alice = cluster.with_routers(cluster.builder_as("alice"), "");
    let alice = alice.connect().await.unwrap();
    let (granted, now) = (KeyRange::prefix("r/".into()), WatchOptions::default());
    assert_eq!(reason(&alice.watch(KeyRange::all(), now).await), DENIED);
    assert_eq!(
        reason(&alice.watch(granted.clone(), now.with_tables()).await),
        DENIED
    );
    let mut watch = alice.watch(granted, now).await.unwrap();

    let revoked = Grant {
        to: Some(To::User("alice".to_owned())),
        what: Some(permission(Action::Read, "r/")),
    };
    admin.change_access(AccessChange::Revoke(revoked)).await.unwrap();
    tokio::time::sleep(EVERYWHERE).await;
    let commit = admin.put("r/key", "secret").await.unwrap().timestamp;
    let ended = loop {
        match watch.next().await {
            Ok(WatchEvent::Progress(_)) => {}
            other => break other,
        }
    };
    assert_eq!(reason(&ended), DENIED);
    // The changes of users wrote only reserved keys, so this is the first transaction.
    let first = loop {
        if let WatchEvent::Transaction(txn) = all.next().await.unwrap() {
            break txn;
        }
    };
    assert_eq!(first.commit, commit);
}
