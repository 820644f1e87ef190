//! One line for each committed change of the schema or of privileges, and for each refusal.

use crate::secured::Secured;
use crate::{expect, run};

#[tokio::test]
async fn each_change_has_one_line() {
    let cluster = Secured::open(&["bob"]).await;
    let admin = cluster.connect(0, "admin").await;
    cluster.take_audit().await;
    for statement in [
        "create table t (id int primary key, n int check (n > 0))",
        "create index on t (n)",
        "alter table t rename to u",
        "alter table u owner to bob",
        "grant select on u to public",
        "alter default privileges grant select on tables to bob",
        "truncate u",
        "reassign owned by bob to admin",
        "drop table u",
        "create database other",
        "alter database other owner to bob",
        "grant connect on database other to bob",
        "drop database other",
    ] {
        expect(&[(&admin, statement, "")]).await;
        assert_eq!(cluster.take_audit().await, [format!("admin admin: {statement}")]);
    }
    expect(&[
        (&admin, "drop table if exists u", ""),
        (&admin, "drop database if exists other", ""),
    ])
    .await;
    assert_eq!(cluster.take_audit().await, [""; 0]);
}

#[tokio::test]
async fn lines_have_no_values_and_nothing_that_was_rolled_back() {
    let cluster = Secured::open(&["bob"]).await;
    let (bob, admin) = (cluster.connect(0, "bob").await, cluster.connect(1, "admin").await);
    cluster.take_audit().await;
    let several = "create table t as select 'secret' as s, 4711 as n; insert into t values ('secret', 1);
        grant select on t to public; -- secret
        grant insert on t to public";
    expect(&[
        (&bob, several, ""),
        (&bob, "begin; drop table t; rollback", ""),
        (&bob, "drop table t; select 1 / 0", "22012"),
        (&bob, "begin; savepoint s; drop table t; rollback to s", ""),
        (&bob, "revoke insert on t from public; commit", ""),
        // The other change causes a replay of this one.
        (&bob, "begin; comment on table t is 'mine'", ""),
        (&admin, "create schema s", ""),
        (&bob, "commit", ""),
    ])
    .await;
    let expected = [
        "admin bob: create table t as select ? as s, ? as n",
        "admin bob: grant select on t to public",
        "admin bob: grant insert on t to public",
        "admin bob: revoke insert on t from public",
        "admin admin: create schema s",
        "admin bob: comment on table t is 'mine'",
    ];
    assert_eq!(cluster.take_audit().await, expected);
}

#[tokio::test]
async fn each_refusal_has_one_line() {
    let cluster = Secured::open(&["bob"]).await;
    let (bob, admin) = (cluster.connect(0, "bob").await, cluster.connect(1, "admin").await);
    let objects = "create table t (id serial, s text); create schema s; create table s.t (n int)";
    expect(&[
        (&admin, objects, ""),
        (&admin, "create database other", ""),
        (
            &bob,
            "create table own (n int primary key, up int references own)",
            "",
        ),
    ])
    .await;
    cluster.take_audit().await;
    for statement in [
        "alter table own disable trigger all",
        "insert into t (s) values ('secret')",
        "select * from s.t",
        "select nextval('t_id_seq')",
        "drop table t",
        "alter table t rename to u",
        "grant select on t to bob",
        "alter table own owner to admin",
        "alter default privileges for role admin grant select on tables to bob",
        "create table pg_catalog.x (n int)",
        "create database mine",
        "drop database other",
        "drop owned by admin",
    ] {
        assert_eq!(run(&bob, statement).await, "42501", "{statement}");
        let lines = cluster.take_audit().await;
        let is_right = |line: &String| line.starts_with("refused bob: ") && !line.contains("secret");
        assert!(
            lines.len() == 1 && lines.iter().all(is_right),
            "{statement}: {lines:?}"
        );
    }
}
