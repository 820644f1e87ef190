//! Names, definitions and sequences as earlier versions have stored them.

use super::cluster::{edit_descriptor, embedded, nodes};
use super::session::Session;
use crate::embedded::Embedded;

async fn expect(node: &str, steps: &[(&str, &str, &str)]) {
    for (user, statement, verdict) in steps {
        let session = Session::open(node, user, "meridian").await.unwrap();
        assert_eq!(session.run(statement).await, *verdict, "{user}: {statement}");
    }
}

/// Replaces text in the descriptor of a relation.
async fn edit(cluster: &Embedded, node: &str, relation: &str, old: &str, new: &str) {
    let admin = Session::open(node, "admin", "meridian").await.unwrap();
    let oid = admin.run(&format!("select '{relation}'::regclass::oid")).await;
    let oid = oid.trim_matches(['[', ']']).parse().unwrap();
    let replace = |stored: &str| {
        assert!(stored.contains(old), "{stored}");
        stored.replace(old, new)
    };
    edit_descriptor(cluster, oid, replace).await;
}

#[tokio::test]
async fn insert_is_enough_for_the_default_of_an_earlier_serial_column() {
    let (cluster, node) = embedded().await;
    let create = "create table old (id serial); create table new (id serial);
        create table i (id int generated always as identity);
        grant insert on old, new, i to writer; grant create on schema public to writer";
    expect(&node, &[("admin", create, "ok")]).await;
    edit(&cluster, &node, "old_id_seq", r#","needs_usage":true"#, "").await;
    let borrow = "create table own (n int default nextval('old_id_seq')); insert into own default values";
    let steps = [
        (
            "writer",
            "insert into old default values; select lastval()",
            "[1]",
        ),
        ("writer", "insert into new default values", "42501"),
        ("writer", "select nextval('old_id_seq')", "42501"),
        ("writer", borrow, "42501"),
        ("writer", "insert into i default values", "ok"),
        (
            "writer",
            "insert into i default values; select lastval()",
            "42501",
        ),
        ("admin", "alter table i alter id set default 1", "42601"),
        ("admin", "alter table i alter id drop default", "42601"),
    ];
    expect(&node, &steps).await;
}

#[tokio::test]
async fn a_subquery_in_a_default_reads_as_the_owner_of_its_table() {
    let (cluster, node) = embedded().await;
    let pay = "create table pay as select 9000 n; grant create on schema public to owner";
    let create = "create table t (n int default 4711); grant insert on t to writer";
    expect(&node, &[("admin", pay, "ok"), ("owner", create, "ok")]).await;
    // Only definitions without a version mark can hold a subquery.
    edit(&cluster, &node, "t", "/*2*/4711", "(select max(n) from pay)").await;
    let steps = [
        ("admin", "insert into t default values", "42501"),
        ("admin", "create table u (like t including defaults)", "0A000"),
        ("admin", "grant select on pay to owner", "ok"),
        ("writer", "insert into t default values", "ok"),
        ("owner", "table t", "[9000]"),
    ];
    expect(&node, &steps).await;
}

#[tokio::test]
async fn columns_with_long_names_are_found_by_their_truncated_ones() {
    let (cluster, node) = embedded().await;
    let create = "create table t as select 1 wide; create view v as select 1 wide;
        create table twins as select 1 wide1, 2 wide2";
    expect(&node, &[("admin", create, "ok")]).await;
    let long = "ä".repeat(40);
    for relation in ["t", "v", "twins"] {
        edit(&cluster, &node, relation, "wide", &long).await;
    }
    edit(&cluster, &node, "v", "/*2*/", "").await;
    for (statement, verdict) in [
        ("select @, t.@, (t).@ from t", "[1|1|1]"),
        ("select * from t join v using (@)", "[1]"),
        ("table t union table v order by @", "[1]"),
        ("copy t to stdout", "ok"),
        (
            "create unique index on t (@); alter table t add check (@ > 0)",
            "ok",
        ),
        ("insert into t (@) values (1)", "23505"),
        ("update t set @ = 0", "23514"),
        ("comment on column v.@ is 'kept'", "ok"),
        (
            "create view w as select *, t.@ as n from t join v using (@)",
            "ok",
        ),
        ("create or replace view v as select 1 as @, 2 as m", "ok"),
        ("alter table t drop @", "2BP01"),
        ("alter table t rename @ to a; alter view v rename @ to b", "ok"),
        ("select @, n from w", "[1|1]"),
        ("alter table twins drop @2", "42703"),
        ("select b from twins x (a, b)", "[2]"),
    ] {
        expect(&node, &[("admin", &statement.replace('@', &long), verdict)]).await;
    }
}

#[tokio::test]
async fn names_of_databases_and_roles_are_not_truncated() {
    let long = "n".repeat(70);
    let (_cluster, [node]) = nodes(&[&long]).await;
    let admin = Session::open(&node, "admin", "meridian").await.unwrap();
    for (statement, verdict) in [
        ("create database @1", "ok"),
        ("create database @2 owner @", "ok"),
        ("revoke connect on database @1 from public", "ok"),
        ("grant connect on database @1 to @x", "42704"),
        ("grant connect on database @1 to @", "ok"),
        ("drop database @2", "ok"),
        ("create schema authorization @; drop schema @", "ok"),
    ] {
        assert_eq!(
            admin.run(&statement.replace('@', &long)).await,
            verdict,
            "{statement}"
        );
    }
    let user = Session::open(&node, &long, &format!("{long}1")).await.unwrap();
    assert_eq!(user.run(&format!("set session authorization {long}")).await, "ok");
}

#[tokio::test]
async fn a_later_type_does_not_take_the_place_of_a_built_in_one_in_a_view() {
    let (_cluster, node) = embedded().await;
    let create = "grant create on schema public to stranger; set search_path = public, pg_catalog;
        create view v as select 'a'::text, 'text'::regtype::oid";
    let steps = [
        ("admin", create, "ok"),
        ("stranger", "create type public.text as enum ('b')", "ok"),
        ("admin", "table v", "[a|25]"),
    ];
    expect(&node, &steps).await;
}
