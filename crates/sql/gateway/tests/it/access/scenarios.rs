//! Access in what no script can say: several nodes, jobs, conflicts, plans and stored records.

use std::sync::Arc;
use std::time::Duration;

use meridian_sql::engine::{Engine, EngineSession, Options};
use meridian_sql_gateway::ClientStore;

use super::cluster::{edit_descriptor, embedded, nodes};
use super::session::Session;
use crate::embedded::{Embedded, Layout};

async fn open(node: &str, user: &str) -> Session {
    Session::open(node, user, "meridian").await.unwrap()
}

/// A node with the table `pay`, which `writer` may change and not read, and the owner's session.
async fn with_table() -> (Embedded, String, Session) {
    let (cluster, node) = embedded().await;
    let admin = open(&node, "admin").await;
    assert_eq!(admin.run("grant create on schema public to owner").await, "ok");
    let owner = open(&node, "owner").await;
    let create = "create table pay (id int primary key, n int check (n > 0), v text);
        insert into pay values (9000, 1, 'hidden'); grant insert, update on pay to writer";
    assert_eq!(owner.run(create).await, "ok");
    (cluster, node, owner)
}

#[tokio::test]
async fn errors_show_a_writer_only_the_values_that_it_gave() {
    let (_cluster, node, owner) = with_table().await;
    let writer = open(&node, "writer").await;
    for (statement, detail) in [
        ("update pay set n = -1", "Failing row contains (n) = (-1)."),
        (
            "insert into pay values (1, 0)",
            "Failing row contains (id, n) = (1, 0).",
        ),
    ] {
        assert_eq!(writer.detail(statement).await.unwrap(), detail);
    }
    assert_eq!(writer.detail("insert into pay default values").await, None);
    // The token keeps the server from replaying the transaction.
    writer
        .run("begin; update pay set n = 2; show meridian.commit_token")
        .await;
    assert_eq!(owner.run("update pay set n = 3").await, "ok");
    assert_eq!(writer.run("commit").await, "40001");
}

#[tokio::test]
async fn the_details_of_progress_are_for_the_same_user() {
    let (_cluster, node, owner) = with_table().await;
    let (writer, admin) = (open(&node, "writer").await, open(&node, "admin").await);
    let shown = "select usename, command, relname from sys.progress";
    let watch = async {
        while !admin.run(shown).await.contains("INSERT") {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let seen = owner.run(shown).await;
        assert!(
            seen.contains("writer") && !seen.contains("INSERT") && !seen.contains("pay"),
            "{seen}"
        );
        assert!(open(&node, "writer").await.run(shown).await.contains("pay"));
    };
    tokio::select! {
        ended = writer.run("insert into pay select 1, 1, pg_sleep(600)::text") => panic!("{ended}"),
        () = watch => {}
    }
}

#[tokio::test]
async fn jobs_are_for_the_owner_of_their_table() {
    let (_cluster, node, owner) = with_table().await;
    let job = owner.run("create index async on pay ((v::int))").await;
    let wait = format!("call sys.wait_for_job('{}')", job.trim_matches(['[', ']']));
    assert!(owner.run(&wait).await.ends_with('!'));
    assert!(owner.run("select details from sys.jobs").await.contains("hidden"));
    let writer = open(&node, "writer").await;
    assert_eq!(writer.run("select details from sys.jobs").await, "[]");
    for statement in [
        &wait,
        "create index async on pay (n)",
        "alter table async pay validate constraint pay_n_check",
    ] {
        assert_eq!(writer.run(statement).await, "42501", "{statement}");
    }
}

#[tokio::test]
async fn temporary_tables_are_for_their_session() {
    let (_cluster, node) = embedded().await;
    let first = open(&node, "owner").await;
    let create = "create temp table t as select 'hidden' v; grant all on t to public;
        select relnamespace::regnamespace from pg_class where relname = 't'";
    let schema = first.run(create).await;
    let schema = schema.trim_matches(['[', ']']);
    assert_eq!(first.run(&format!("select v from {schema}.t")).await, "[hidden]");
    for (user, read, created) in [
        ("stranger", "42501", "42501"),
        ("owner", "42501", "42P16"),
        ("admin", "0A000", "42P16"),
    ] {
        let other = open(&node, user).await;
        assert_eq!(other.run(&format!("select v from {schema}.t")).await, read);
        assert_eq!(other.run(&format!("delete from {schema}.t")).await, read);
        assert_eq!(
            other.run(&format!("create table {schema}.u (a int)")).await,
            created
        );
        let listed = "select count(*) from information_schema.tables where table_name = 't'";
        assert_eq!(other.run(listed).await, "[0]");
    }
}

#[tokio::test]
async fn a_session_that_ends_within_a_transaction_drops_no_temporary_table_of_another() {
    use meridian_sql::session::Session;
    async fn run(session: &mut EngineSession, text: &str) {
        for statement in session.parse(text).unwrap() {
            let prepared = session.prepare(&statement, &[]).await.unwrap();
            session.execute(prepared, Vec::new()).await.unwrap();
        }
        session.sync().await.unwrap();
    }
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let store = Arc::new(ClientStore::new(cluster.store()));
    let engine = Engine::new(store, Arc::new(|| 0), Options::default());
    let mut gone = engine.session("stranger", &[]).unwrap();
    run(&mut gone, "begin; create temp table t (a int)").await;
    drop(gone);
    // Its schema gets the same OID.
    let mut next = engine.session("owner", &[]).unwrap();
    run(&mut next, "create temp table t (a int)").await;
    engine.collect_garbage().await.unwrap();
    run(&mut next, "insert into t values (1)").await;
}

#[tokio::test]
async fn leakproof_conditions_pass_a_barrier_and_use_an_index() {
    let (_cluster, _, owner) = with_table().await;
    let create = "create view v with (security_barrier) as select * from pay where n in (select 2)";
    assert_eq!(owner.run(create).await, "ok");
    for condition in ["id = 5 and v::int = 1", "id in (5, 6)", "id between 5 and 6"] {
        let plan = owner
            .run(&format!("EXPLAIN select * from v where {condition}"))
            .await;
        assert!(plan.contains("Index Scan using pay_pkey"), "{plan}");
    }
    // An error would tell that the row exists.
    assert_eq!(
        owner
            .run("select * from v where id = 9000 and n = 1 / (id - id)")
            .await,
        "[]"
    );
}

#[tokio::test]
async fn owners_and_limits_of_databases_hold_on_all_nodes() {
    let (_cluster, [one, two]) = nodes(&[]).await;
    let admin = open(&one, "admin").await;
    assert_eq!(
        admin
            .run("create database shop owner owner connection limit 2")
            .await,
        "ok"
    );
    let first = Session::open(&one, "reader", "shop").await.unwrap();
    let second = Session::open(&two, "owner", "shop").await.unwrap();
    for node in [&one, &two] {
        let refused = Session::open(node, "writer", "shop").await.err();
        assert_eq!(refused.as_deref(), Some("53300"));
    }
    assert_eq!(second.run("create schema a").await, "ok");
    assert_eq!(admin.run("alter database shop owner to reader").await, "ok");
    assert_eq!(second.run("create schema b").await, "42501");
    assert_eq!(first.run("create schema b").await, "ok");
    // The other node learns of it within a second.
    first.close().await;
    let admitted = async {
        while Session::open(&two, "writer", "shop").await.is_err() {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), admitted)
        .await
        .unwrap();
}

/// Earlier versions have kept CREATE on a database with its schema `pg_catalog`, and have left
/// sequences and grantors behind at OWNER TO.
#[tokio::test]
async fn privileges_that_earlier_versions_have_stored_hold() {
    let (cluster, node) = embedded().await;
    let admin = open(&node, "admin").await;
    let create = "create table t (id serial); grant select on t to reader; select 't'::regclass::oid";
    let table = admin.run(create).await.trim_matches(['[', ']']).parse().unwrap();
    let give = |stored: &str| stored.replace(r#""owner":"admin""#, r#""owner":"owner""#);
    edit_descriptor(&cluster, table, give).await;
    let schema = r#"{"kind":"schema","oid":11,"name":"pg_catalog","owner":"pg_database_owner","acl":[
        {"to":"","by":"pg_database_owner","privileges":"U"},
        {"to":"owner","by":"pg_database_owner","privileges":"C"}]}"#;
    edit_descriptor(&cluster, 11, |_| schema.to_owned()).await;

    let (admin, owner) = (open(&node, "admin").await, open(&node, "owner").await);
    assert_eq!(
        owner.run("insert into t default values; create schema a").await,
        "ok"
    );
    assert_eq!(owner.run("revoke select on t from reader").await, "ok");
    assert_eq!(open(&node, "reader").await.run("table t").await, "42501");
    assert_eq!(
        admin.run("grant create on database meridian to reader").await,
        "ok"
    );
    assert_eq!(owner.run("create schema b").await, "ok");
    assert_eq!(
        admin.run("revoke create on database meridian from owner").await,
        "ok"
    );
    assert_eq!(owner.run("create schema c").await, "42501");
}

#[tokio::test]
async fn a_transaction_that_lets_a_sequence_cycle_repeats_no_value_of_others() {
    let (_cluster, node) = embedded().await;
    let (a, b) = (open(&node, "admin").await, open(&node, "admin").await);
    let next = "select nextval('s')";
    assert_eq!(a.run("create sequence s maxvalue 5").await, "ok");
    assert_eq!(a.run(next).await, "[1]");
    assert_eq!(a.run("begin; alter sequence s cycle").await, "ok");
    assert_eq!(a.run(next).await, "[2]");
    assert_eq!(b.run(next).await, "[3]");
    assert_eq!(b.run(next).await, "[4]");
    assert_eq!(a.run("commit").await, "ok");
    assert_eq!(b.run(next).await, "[5]");
    assert_eq!(b.run(next).await, "[1]");
}

#[tokio::test]
async fn sessions_that_empty_their_temporary_tables_do_not_conflict() {
    let (_cluster, node) = embedded().await;
    let (a, b) = (open(&node, "owner").await, open(&node, "writer").await);
    for session in [&a, &b] {
        let create = "create temp table t (n int unique) on commit delete rows";
        assert_eq!(session.run(create).await, "ok");
    }
    // A rollback to a savepoint rules out a replay.
    for more in [
        "savepoint s; rollback to s",
        "truncate t; insert into t values (1)",
        "",
    ] {
        for session in [&a, &b] {
            assert_eq!(
                session
                    .run(&format!("begin; insert into t values (1); {more}"))
                    .await,
                "ok"
            );
        }
        for session in [&a, &b] {
            assert_eq!(session.run("commit").await, "ok", "{more}");
            assert_eq!(session.run("table t").await, "[]");
        }
    }
    // These nearly fill a transaction, and overflow it.
    for count in [4_500, 5_500] {
        assert_eq!(
            a.run(&format!("insert into t select generate_series(1, {count})"))
                .await,
            "ok"
        );
        assert_eq!(a.run("table t").await, "[]");
    }
}

#[tokio::test]
async fn only_superusers_switch_off_foreign_keys() {
    let (_cluster, node) = embedded().await;
    let admin = open(&node, "admin").await;
    assert_eq!(admin.run("create database shop owner owner").await, "ok");
    let owner = open(&node, "owner").await;
    for statement in [
        "set session_replication_role = replica",
        "select set_config('Session_Replication_Role', 'replica', true)",
        "alter database shop set session_replication_role = replica",
    ] {
        assert_eq!(owner.run(statement).await, "42501", "{statement}");
        assert_ne!(admin.run(statement).await, "42501", "{statement}");
    }
    let node = format!("{node} options='-c session_replication_role=replica'");
    let refused = Session::open(&node, "owner", "meridian").await.err();
    assert_eq!(refused.as_deref(), Some("42501"));
    let admin = open(&node, "admin").await;
    assert_eq!(admin.run("show session_replication_role").await, "[replica]");
}
