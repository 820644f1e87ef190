//! LISTEN and NOTIFY between the sessions of two SQL nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use futures::future::{join_all, poll_fn};
use meridian_client::Key;
use meridian_sql::catalog::keys;
use meridian_sql::engine::{Engine, Options};
use meridian_sql::store::{Begin, Store, read_range};
use meridian_sql_gateway::ClientStore;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio_postgres::{AsyncMessage, Client, NoTls};

use crate::embedded::{Embedded, overwrite};
use crate::nodes::{answer, code};
use crate::progress::eventually;
use crate::secured::Secured;
use crate::server::{Server, rows};

/// A session, with its notifications as `channel:payload`, and the error that ends it.
struct Session {
    client: Client,
    events: UnboundedReceiver<String>,
}

impl Session {
    async fn open(config: &str) -> Self {
        let (client, mut connection) = tokio_postgres::connect(config, NoTls).await.unwrap();
        let (sender, events) = unbounded_channel();
        tokio::spawn(async move {
            while let Some(message) = poll_fn(|task| connection.poll_message(task)).await {
                let _ = match message {
                    Ok(AsyncMessage::Notification(got)) => {
                        sender.send(format!("{}:{}", got.channel(), got.payload()))
                    }
                    Ok(_) => continue,
                    Err(error) if error.code().is_some() => return drop(sender.send(code(&error))),
                    Err(_) => return,
                };
            }
        });
        Self { client, events }
    }

    /// Runs statements, and returns the notifications that the session has got by their end.
    async fn run(&mut self, text: &str) -> Vec<String> {
        rows(&self.client, text).await;
        std::iter::from_fn(|| self.events.try_recv().ok()).collect()
    }

    async fn next(&mut self) -> String {
        self.events.recv().await.unwrap()
    }
}

/// One session on each node.
async fn open() -> (Embedded, Session, Session) {
    let cluster = Embedded::with_users(&["me"]).await;
    let a = Session::open(&cluster.config(0, "me")).await;
    let b = Session::open(&cluster.config(1, "me")).await;
    (cluster, a, b)
}

#[tokio::test]
async fn the_journal_lets_jobs_rest_and_wakes_a_listener() {
    let [a, b] = Server::open_two().await;
    let sender = b.connect().await;
    // With a role and a session, any commit wakes the job `roles`, whose interval is short.
    rows(&sender, "CREATE ROLE ann").await;
    let mut listener = Session::open(&a.config()).await;
    listener.run("LISTEN x").await;
    let resting = "SELECT count(*) FROM meridian.jobs WHERE job = 'roles' AND state = 'idle'";
    eventually(&sender, resting, "2").await;
    rows(&sender, "NOTIFY x, 'awake'").await;
    let woken = "SELECT count(*) FROM meridian.jobs WHERE job = 'roles' AND state <> 'idle'";
    eventually(&sender, woken, "2").await;
    assert_eq!(listener.next().await, "x:awake");
}

/// `session: statements => notifications`. PostgreSQL 15 gives the same.
const SCRIPT: &str = "
    b: NOTIFY x, 'before'
    a: LISTEN x; LISTEN \"Y\"; NOTIFY x, 'own' => x:own
    b: BEGIN; NOTIFY x, '1'; SELECT pg_notify('Y', NULL); NOTIFY y; NOTIFY x, '2'; NOTIFY x, '1'
    a: SELECT
    b: COMMIT
    a: SELECT => x:1 Y: x:2
    b: BEGIN; NOTIFY x, 'never'; ROLLBACK
    b: BEGIN; NOTIFY x, '3'; SAVEPOINT s; NOTIFY x, '4'; NOTIFY x, '5'; ROLLBACK TO s; NOTIFY x, '5'; COMMIT
    a: SELECT => x:3 x:5
    a: BEGIN
    b: BEGIN READ ONLY; NOTIFY x, '6'; COMMIT
    b: BEGIN; NOTIFY x, '6'; SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; COMMIT
    a: SELECT
    a: ROLLBACK => x:6 x:6
    a: BEGIN; UNLISTEN x; LISTEN z; ROLLBACK
    b: NOTIFY z; NOTIFY x, '7'
    a: SELECT => x:7
    a: BEGIN; LISTEN z
    b: NOTIFY x, 'unheard'; NOTIFY \"Y\", '8'
    a: UNLISTEN x; SAVEPOINT s; UNLISTEN *; ROLLBACK TO s; COMMIT => Y:8
    b: NOTIFY x; NOTIFY z, '9'
    a: SELECT => z:9
    a: DISCARD ALL
    b: NOTIFY z, 'after'
    a: LISTEN z";

#[tokio::test]
async fn notifications_follow_the_transactions_of_both_ends() {
    let (_cluster, mut a, mut b) = open().await;
    if let Ok(config) = std::env::var("POSTGRES") {
        (a, b) = (Session::open(&config).await, Session::open(&config).await);
    }
    for line in SCRIPT.trim().lines().map(str::trim) {
        let (name, rest) = line.split_once(": ").unwrap();
        let (text, expected) = rest.split_once(" => ").unwrap_or((rest, ""));
        let session = if name == "a" { &mut a } else { &mut b };
        assert_eq!(session.run(text).await.join(" "), expected, "{line}");
    }
}

#[tokio::test]
async fn an_idle_session_gets_each_notification_once_in_the_order_of_the_commits() {
    let (cluster, mut listener, mut sender) = open().await;
    let table = "CREATE TABLE counter (id int PRIMARY KEY, n int); INSERT INTO counter VALUES (1, 0)";
    sender.run(table).await;
    listener.run("LISTEN counted").await;
    // The commits conflict, and are retried.
    let count = async |node: usize| {
        let client = cluster.connect(node % 2, "me").await;
        let text =
            "BEGIN; UPDATE counter SET n = n + 1; SELECT pg_notify('counted', n::text) FROM counter; COMMIT";
        for _ in 0..10 {
            rows(&client, text).await;
        }
    };
    join_all((0..6).map(count)).await;
    for number in 1..=60 {
        assert_eq!(listener.next().await, format!("counted:{number}"));
    }
    assert_eq!(listener.run("SELECT").await, [""; 0]);
}

#[tokio::test]
async fn the_commit_decides_the_order_and_a_replay_repeats_nothing() {
    let (cluster, mut listener, mut first) = open().await;
    let second = cluster.connect(0, "me").await;
    first
        .run("CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0)")
        .await;
    listener.run("LISTEN x").await;
    first
        .run("BEGIN; NOTIFY x, 'began first'; UPDATE t SET n = 1; LISTEN x")
        .await;
    rows(&second, "UPDATE t SET n = 2; NOTIFY x, 'committed first'").await;
    assert_eq!(first.run("COMMIT").await, ["x:began first"]);
    assert_eq!(
        listener.run("SELECT").await,
        ["x:committed first", "x:began first"]
    );
}

#[tokio::test]
async fn a_large_transaction_notifies_when_its_rows_are_there() {
    let (_cluster, mut listener, mut sender) = open().await;
    sender
        .run("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (0)")
        .await;
    listener.run("LISTEN x").await;
    let insert = "INSERT INTO t SELECT generate_series(1, 10500) RETURNING pg_notify('x', id::text)";
    let listen = async {
        assert_eq!(listener.next().await, "x:1");
        assert_eq!(answer(&listener.client, "SELECT count(*) FROM t").await, "10501");
        for number in 2..=10_500 {
            assert_eq!(listener.next().await, format!("x:{number}"));
        }
    };
    tokio::join!(sender.run(insert), listen);
}

#[tokio::test]
async fn each_database_has_its_own_channels() {
    let (cluster, mut listener, mut sender) = open().await;
    rows(&cluster.connect(0, "admin").await, "CREATE DATABASE other").await;
    let config = |node| cluster.config(node, "me") + " dbname=other";
    let mut others = [Session::open(&config(0)).await, Session::open(&config(1)).await];
    listener.run("LISTEN x").await;
    others[0].run("LISTEN x").await;
    sender.run("NOTIFY x, 'first'").await;
    others[1].run("NOTIFY x, 'other'").await;
    assert_eq!(listener.run("SELECT").await, ["x:first"]);
    assert_eq!(others[0].run("SELECT").await, ["x:other"]);
}

#[tokio::test]
async fn a_listener_that_falls_far_behind_is_closed_and_delays_no_other() {
    let cluster = Secured::open(&["me"]).await;
    let mut slow = Session::open(&cluster.config(0, "me")).await;
    let mut sender = Session::open(&cluster.config(1, "me")).await;
    let mut fast = Session::open(&cluster.config(0, "me")).await;
    slow.run("LISTEN x; COMMIT; BEGIN").await;
    fast.run("LISTEN x").await;
    let send = |count| {
        format!("SELECT count(pg_notify('x', n || repeat('.', 7990))) FROM generate_series(1, {count}) n")
    };
    // These are more than one commit of the store takes.
    sender.run(&send(1_400)).await;
    for n in 1..=1_400 {
        assert!(fast.next().await.starts_with(&format!("x:{n}.")));
    }
    for _ in 0..5 {
        sender.run(&send(900)).await;
        for _ in 0..900 {
            assert!(fast.next().await.starts_with("x:"));
        }
    }
    rows(&slow.client, "COMMIT").await;
    assert_eq!(slow.next().await, "error 54000");
}

#[tokio::test]
async fn old_notifications_are_deleted_and_a_node_that_has_missed_some_says_so() {
    let (cluster, mut listener, mut sender) = open().await;
    let client = cluster.store();
    let (store, now) = (
        Arc::new(ClientStore::new(client.clone())),
        Arc::new(AtomicI64::new(0)),
    );
    let clock = now.clone();
    let clock = Arc::new(move || clock.load(Ordering::Relaxed));
    let engine = Engine::new(store.clone(), clock, Options::default());
    let stored_after = async |seconds: i64| {
        now.fetch_add(seconds * 1_000_000, Ordering::Relaxed);
        engine.collect_garbage().await.unwrap();
        let txn = store.begin(Begin::default()).await.unwrap();
        let queue = (keys::notifications(), keys::prefix_end(&keys::notifications()));
        let stored = read_range(&*txn, queue).await.unwrap();
        stored
            .iter()
            .filter(|(key, _)| *key != keys::notifications())
            .count()
    };
    listener.run("LISTEN x").await;
    sender.run("NOTIFY x, '1'").await;
    assert_eq!(stored_after(0).await, 1);
    sender.run("NOTIFY x, '2'").await;
    assert_eq!(stored_after(60).await, 2);
    assert_eq!(listener.run("SELECT").await, ["x:1", "x:2"]);
    assert_eq!(stored_after(60).await, 1);
    sender.run("NOTIFY x, '3'").await;
    assert_eq!(listener.run("SELECT").await, ["x:3"]);
    assert_eq!((stored_after(120).await, stored_after(120).await), (1, 0));

    // As if they were deleted up to a snapshot that the listener's node has not reached.
    overwrite(&client, &Key(keys::notifications()), &[0xff; 8]).await;
    assert_eq!(listener.next().await, "error 08006");
}

#[tokio::test]
async fn staged_notifications_arrive_with_their_commit_and_in_order() {
    let mut options = Options::default();
    (
        options.transactions.buffer_bytes,
        options.transactions.commit_keys,
    ) = (4 << 10, 20);
    let (server, engine) = Server::with_engine(options).await;
    let mut listener = Session::open(&server.config()).await;
    let sender = server.connect().await;
    let setup = "CREATE TABLE t (n int PRIMARY KEY);
        CREATE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            PERFORM pg_notify('x', NEW.n || repeat('.', 7000)), pg_notify('y', '');
            RETURN NULL;
        END $$;
        CREATE TRIGGER tell AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION tell()";
    rows(&sender, setup).await;
    listener.run("LISTEN x; COMMIT; BEGIN").await;
    for text in [
        "NOTIFY x, '0'",
        "BEGIN; INSERT INTO t VALUES (-1), (-2); ROLLBACK",
        "INSERT INTO t SELECT generate_series(1, 50)",
        "BEGIN READ ONLY; SELECT pg_notify('x', 51 || repeat('.', 7000)); COMMIT",
        "NOTIFY x, '52'",
    ] {
        rows(&sender, text).await;
    }
    // This server runs no jobs, and the listener's COMMIT gives up a read that is slow.
    engine.follow_notifications().await.unwrap();
    rows(&listener.client, "COMMIT").await;
    for n in 0..=52 {
        assert_eq!(listener.next().await.trim_end_matches('.'), format!("x:{n}"));
    }
}

#[tokio::test]
async fn the_stored_form_of_staged_notifications_stays() {
    let (cluster, mut listener, _) = open().await;
    let client = cluster.store();
    listener.run("LISTEN x").await;
    let entry = |lane: u8| Key([&keys::notifications()[..], &[lane; 16]].concat().into());
    overwrite(
        &client,
        &Key(keys::staged_events(0x7000_0000, 0)),
        b"\x01\0\0\0\x07x\0a\0",
    )
    .await;
    overwrite(&client, &entry(1), b"\x02\x70\0\0\0\0\0\0\x01w\0x\0").await;
    assert_eq!(listener.next().await, "x:a");
    // This one lists no channels, and its part is deleted.
    overwrite(&client, &entry(2), b"\x02\x70\0\0\x01\0\0\0\x01").await;
    assert_eq!(listener.next().await, "error 08006");
}
