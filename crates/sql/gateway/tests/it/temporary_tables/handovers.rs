//! A node hands its changes of temporary objects to the others, where no statement reads them.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use meridian_sql::catalog::{self, Catalog};
use meridian_sql::engine::{Engine, EngineSession, Engines, Options};
use meridian_sql::store::{Begin, Store};
use meridian_sql_gateway::{ClientStore, Peer, Peers, Responder};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::sync::{Semaphore, mpsc};

use super::{LEVELS, ORDINARY, TEMPORARY, requests, send, send_as, with_tables};
use crate::embedded::{DEADLINE, Embedded, Layout};
use crate::incremental_catalog::{lines, run, try_run};
use crate::server::{Server, rows};

/// Shows a test the calls to the node `near`. `far`, if it is listed, never answers.
#[derive(Debug)]
struct Tap {
    others: &'static [&'static str],
    calls: mpsc::UnboundedSender<Bytes>,
    /// Each answer of `near` takes a permit.
    answers: Semaphore,
}

impl Tap {
    fn new(others: &'static [&'static str], answers: usize) -> (Arc<Self>, mpsc::UnboundedReceiver<Bytes>) {
        let (calls, received) = mpsc::unbounded_channel();
        let answers = Semaphore::new(answers);
        (
            Arc::new(Self {
                others,
                calls,
                answers,
            }),
            received,
        )
    }
}

fn peer(name: &str) -> Peer {
    Peer {
        name: name.to_owned(),
        region: String::new(),
    }
}

impl Peers for Tap {
    fn own(&self) -> Peer {
        peer("own")
    }

    fn others(&self) -> Vec<Peer> {
        self.others.iter().copied().map(peer).collect()
    }

    fn ask<'a>(&'a self, peer: &'a Peer, question: Bytes) -> BoxFuture<'a, Result<Bytes, String>> {
        Box::pin(async move {
            if peer.name == "far" {
                return std::future::pending().await;
            }
            if question.starts_with(br#"{"topic":"temporary objects changed""#) {
                self.calls.send(question).unwrap();
                self.answers.acquire().await.unwrap().forget();
            }
            Ok(Bytes::new())
        })
    }
}

/// A node without jobs, whose handovers the test delivers.
struct Node {
    engines: Engines,
    calls: mpsc::UnboundedReceiver<Bytes>,
}

impl Node {
    fn new(cluster: &Embedded) -> Self {
        let (tap, calls) = Tap::new(&["near"], Semaphore::MAX_PERMITS);
        let options = Options {
            peers: Some(tap),
            ..Options::default()
        };
        let store = Arc::new(ClientStore::new(cluster.relay.client()));
        let engines = Engines::new(Engine::new(store, Arc::new(|| 0), options));
        Self { engines, calls }
    }

    fn session(&self) -> EngineSession {
        self.engines.opened()[0].session("ann", &[]).unwrap()
    }

    /// With the changes that it has heard of.
    fn catalog(&self) -> Arc<Catalog> {
        self.engines.opened()[0].apply_handed();
        self.known_catalog()
    }

    fn known_catalog(&self) -> Arc<Catalog> {
        self.engines.monitor().databases.known_catalog(0).unwrap()
    }

    /// The call with all that it has queued.
    fn call(&mut self) -> Option<Bytes> {
        let sending = tokio::task::unconstrained(self.engines.monitor().send_handovers());
        assert_eq!(sending.now_or_never(), None);
        self.calls.try_recv().ok()
    }

    fn hear(&self, call: &[u8]) {
        assert_eq!(self.engines.monitor().answer(call), r#"{"Ok":null}"#);
    }
}

/// Each of these needs the exact catalog.
const EXACT: &str = "
    CREATE TABLE made (a int); DROP TABLE made
    ALTER TABLE t ADD m int; ALTER TABLE t DROP m
    COMMENT ON TABLE t IS 'one'; COMMENT ON TABLE t IS NULL
    GRANT SELECT ON t TO PUBLIC; REVOKE SELECT ON t FROM PUBLIC
    TRUNCATE child
    EXPLAIN SELECT n FROM t WHERE id = 1
    EXPLAIN ANALYZE TABLE v
    ANALYZE t
    SELECT count(*) FROM pg_class
    SELECT to_regclass(n::text || 'x') FROM t WHERE id = 1
    DO 'BEGIN PERFORM FROM pg_class; COMMIT; PERFORM FROM t; END'
    BEGIN; SELECT FROM t; CREATE TEMP TABLE brief (a int) ON COMMIT DROP; COMMIT";

const OWN: &str = "
    SELECT a FROM own WHERE a = 1
    INSERT INTO own VALUES (2); DELETE FROM own WHERE a = 2
    CREATE TEMP TABLE more (a int); DROP TABLE more";

#[tokio::test]
async fn no_statement_makes_a_further_request_unless_a_handover_is_lost() {
    let mut wrong = Vec::new();
    for has_own in [false, true] {
        let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
        let (receiver, mut sender) = (Node::new(&cluster), Node::new(&cluster));
        let (mut here, mut there) = with_tables(receiver.session(), sender.session()).await;
        let texts = match has_own {
            true => {
                run(&mut here, "CREATE TEMP TABLE own (a int PRIMARY KEY)").await;
                Vec::from_iter(lines(OWN).chain(lines(ORDINARY)))
            }
            false => Vec::from_iter(lines(EXACT)),
        };
        for (text, is_described) in texts.into_iter().flat_map(|text| [(text, false), (text, true)]) {
            // A new OID is above all others, so its node may have to reserve further ones.
            let takes_oid = text.contains("CREATE") || text.contains("TRUNCATE");
            let reservation = if takes_oid { 2 } else { 0 };
            let mut usual = 0;
            for _ in 0..4 {
                usual = requests(&cluster, send_as(is_described, &mut here, text)).await;
            }
            for is_lost in [false, true] {
                for change in lines(TEMPORARY) {
                    run(&mut there, change).await;
                    let call = sender.call().unwrap();
                    if !is_lost {
                        receiver.hear(&call);
                    }
                    let sent = requests(&cluster, send_as(is_described, &mut here, text)).await;
                    if (sent > usual + reservation) != is_lost {
                        wrong.push(format!(
                            "{is_described}, {is_lost}, {change}: {text}: {sent}, {usual}"
                        ));
                    }
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test]
async fn only_a_block_with_a_schema_change_pays_for_a_temporary_table_before_its_commit() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (receiver, mut sender) = (Node::new(&cluster), Node::new(&cluster));
    let (mut here, mut there) = with_tables(receiver.session(), sender.session()).await;
    run(&mut here, "SET meridian.read_committed = on").await;
    let mut further = Vec::new();
    for first in ["UPDATE t SET n = n + 1", "COMMENT ON VIEW v IS '#'"] {
        for level in LEVELS {
            let mut counts = Vec::new();
            for change in [
                "",
                "",
                "",
                "CREATE TEMP TABLE x (a int); DROP TABLE first; ALTER TABLE x RENAME TO first",
            ] {
                let first = first.replace('#', &format!("{level} {}", counts.len()));
                send(&mut here, &format!("BEGIN ISOLATION LEVEL {level}; {first}"))
                    .await
                    .unwrap();
                run(&mut there, change).await;
                sender.call().inspect(|call| receiver.hear(call));
                let rest = "SELECT count(*) FROM pg_class; UPDATE t SET n = 1; COMMIT";
                counts.push(requests(&cluster, send(&mut here, rest)).await);
            }
            further.push(counts[3] - counts[2]);
        }
    }
    // The commit of a schema change is refused, and takes a newer snapshot. READ COMMITTED has one.
    assert_eq!(further, [0, 0, 0, 0, 2, 2]);
}

#[tokio::test]
async fn ordinary_statements_keep_their_catalog_for_many_changes_and_never_read_it() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (receiver, mut sender) = (Node::new(&cluster), Node::new(&cluster));
    let (mut here, mut there) = with_tables(receiver.session(), sender.session()).await;
    let (mut counts, mut versions) = (Vec::new(), Vec::new());
    for number in 0..80 {
        run(&mut there, &format!("CREATE TEMP TABLE x{number} ()")).await;
        receiver.hear(&sender.call().unwrap());
        counts.push(requests(&cluster, send(&mut here, "SELECT n FROM t WHERE id = 1")).await);
        versions.push(receiver.known_catalog().version);
    }
    versions.dedup();
    assert_eq!(versions.len(), 3, "{versions:?}");
    assert!(counts[4..].iter().all(|count| *count == 1), "{counts:?}");
}

#[tokio::test]
async fn a_block_catches_up_without_reads_although_larger_and_later_changes_have_arrived() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (receiver, mut sender) = (Node::new(&cluster), Node::new(&cluster));
    let (mut here, mut there) = with_tables(receiver.session(), sender.session()).await;
    let mut change = async |name: &str, kib: usize| {
        let comment = format!("COMMENT ON TABLE {name} IS '{}'", "a".repeat(kib << 10));
        run(
            &mut there,
            &format!("BEGIN; CREATE TEMP TABLE {name} (); {comment}; COMMIT"),
        )
        .await;
        receiver.hear(&sender.call().unwrap());
    };
    change("x", 100).await;
    change("y", 200).await;
    run(
        &mut here,
        "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT FROM t WHERE id = 1",
    )
    .await;
    change("z", 1).await;
    let query = "SELECT FROM pg_class WHERE relname IN ('x', 'y', 'z')";
    assert_eq!(requests(&cluster, send(&mut here, query)).await, 0);
    assert_eq!(run(&mut here, query).await.len(), 2);
}

#[tokio::test]
async fn a_drop_sees_the_dependencies_that_were_handed_over() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (receiver, mut sender) = (Node::new(&cluster), Node::new(&cluster));
    let (mut here, mut there) = with_tables(receiver.session(), sender.session()).await;
    let count = "SELECT count(*) FROM pg_class WHERE relname = 'above'";
    let mut earlier = receiver.session();
    send(&mut earlier, "BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE t")
        .await
        .unwrap();
    run(&mut there, "CREATE TEMP VIEW above AS TABLE v").await;
    receiver.hear(&sender.call().unwrap());
    assert_eq!(receiver.catalog().version, sender.catalog().version);
    assert_eq!(send(&mut earlier, count).await.unwrap(), ["[Int8(0)]"]);
    assert_eq!(send(&mut here, count).await.unwrap(), ["[Int8(1)]"]);
    assert_eq!(send(&mut here, "DROP VIEW v").await.unwrap_err().code, "2BP01");
    send(&mut here, "DROP VIEW v CASCADE").await.unwrap();
    assert_eq!(send(&mut there, "TABLE above").await.unwrap_err().code, "42P01");
}

/// `#` stands for a digit.
const RANDOM_CHANGES: &str = "
    CREATE TEMP TABLE x# (id serial PRIMARY KEY, a text DEFAULT 'é\"', f float8 DEFAULT 0.1)
    CREATE TEMP TABLE x# AS SELECT 1 AS id
    CREATE TEMP VIEW v# AS TABLE t
    CREATE TYPE pg_temp.e# AS ENUM ('a'); ALTER TYPE pg_temp.e# ADD VALUE 'b'
    CREATE OR REPLACE FUNCTION pg_temp.f() RETURNS int RETURN #
    CREATE OR REPLACE FUNCTION pg_temp.g#() RETURNS int RETURN #
    CREATE INDEX ON x# (id)
    ALTER TABLE x# OWNER TO user#
    ALTER TABLE x# RENAME TO x0
    TRUNCATE x#
    DROP TABLE x#
    DISCARD TEMP
    CREATE TEMP TABLE y# (); COMMENT ON TABLE t IS '#'
    CREATE TEMP TABLE z# (); ALTER DATABASE meridian CONNECTION LIMIT 10#
    SELECT FROM pg_class";

#[tokio::test]
async fn handovers_that_are_late_lost_or_repeated_give_only_stored_catalogs() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let store = ClientStore::new(cluster.relay.client());
    let mut nodes = [(); 3].map(|()| Node::new(&cluster));
    let mut sessions = nodes.each_ref().map(Node::session);
    run(&mut sessions[0], "CREATE TABLE t (a int)").await;
    let (changes, mut rng) = (Vec::from_iter(lines(RANDOM_CHANGES)), StdRng::seed_from_u64(0));
    let (mut stored, mut calls, mut followed) = (Vec::<Arc<Catalog>>::new(), Vec::new(), 0);
    for step in 0..300 {
        let text = changes.choose(&mut rng).unwrap();
        let text = text.replace('#', &rng.random_range(0..2).to_string());
        let own = rng.random_range(0..3);
        if try_run(&mut sessions[own], &text).await.is_err() {
            run(&mut sessions[own], "ROLLBACK").await;
        }
        calls.extend(nodes[own].call());
        let txn = store.begin(Begin::only_reading()).await.unwrap();
        stored.push(catalog::load(&*txn, &Arc::default()).await.unwrap());
        for node in &nodes {
            let before = node.catalog().version;
            for call in calls.iter().rev().take(3).filter(|_| rng.random_bool(0.6)) {
                node.hear(call);
            }
            let known = node.catalog();
            followed += known.version - before;
            if let Some(same) = stored.iter().find(|it| it.version == known.version) {
                assert!(known.has_contents_of(same), "step {step}: {text}");
            } else {
                assert!(known.version < stored[0].version, "step {step}: {text}");
            }
        }
    }
    assert!(followed > 100, "{followed}");
}

#[tokio::test]
async fn a_change_waits_for_the_version_that_it_follows() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let (receiver, mut sender) = (Node::new(&cluster), Node::new(&cluster));
    let (_here, mut there) = with_tables(receiver.session(), sender.session()).await;
    sender.call();
    let known = receiver.catalog().version;
    let mut calls = Vec::new();
    for name in ["x", "y"] {
        run(&mut there, &format!("CREATE TEMP TABLE {name} ()")).await;
        calls.push(String::from_utf8(sender.call().unwrap().into()).unwrap());
    }
    let of_other_database = calls[0].replace(r#""database":0"#, r#""database":1"#);
    let damaged = calls[0].replace(r#""{\""#, r#""[\""#);
    for useless in [&damaged, &of_other_database, &calls[1]] {
        receiver.hear(useless.as_bytes());
        assert_eq!(receiver.catalog().version, known, "{useless}");
    }
    receiver.hear(calls[0].as_bytes());
    assert_eq!(receiver.catalog().version, known + 2);
}

#[tokio::test]
async fn a_node_hands_over_only_small_changes_from_cluster_version_23() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let mut node = Node::new(&cluster);
    let mut session = node.session();
    run(&mut session, "CREATE TEMP TABLE x ()").await;
    let comment = |letter: &str, kib: usize| format!("COMMENT ON TABLE x IS '{}'", letter.repeat(kib << 10));
    run(&mut session, &comment("a", 300)).await;
    assert_eq!(node.call(), None);
    for letter in ["X", "Y", "Z"] {
        run(&mut session, &comment(letter, 100)).await;
    }
    let call = String::from_utf8(node.call().unwrap().into()).unwrap();
    assert_eq!(
        ["XXX", "YYY", "ZZZ"].map(|it| call.contains(it)),
        [false, true, true]
    );
    cluster.relay.set_version(22);
    run(&mut session, "DROP TABLE x").await;
    assert_eq!(node.call(), None);
}

#[tokio::test]
async fn a_server_sends_batches_and_waits_for_no_node() {
    let cluster = Arc::new(Embedded::start(Layout::WITHOUT_SQL).await);
    let (tap, mut calls) = Tap::new(&["far", "near"], 0);
    let options = meridian_sql_gateway::Options::default().peers(tap.clone(), Responder::default());
    let server = Server::beside(&cluster, options, None);
    let client = server.connect().await;
    let mut changes = async || {
        let call = tokio::time::timeout(DEADLINE, calls.recv()).await;
        String::from_utf8_lossy(&call.unwrap().unwrap())
            .matches("follows")
            .count()
    };
    rows(&client, "CREATE TABLE t ()").await;
    rows(&client, "CREATE TEMP TABLE first ()").await;
    assert_eq!(changes().await, 1);
    for name in ["x", "y", "z"] {
        rows(&client, &format!("CREATE TEMP TABLE {name} ()")).await;
    }
    tap.answers.add_permits(1);
    assert_eq!(changes().await, 3);
}
