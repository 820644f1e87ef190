//! One line for each committed change of the schema or of privileges, and for each refusal.

use super::{expect, run};
use crate::secured::Secured;

#[tokio::test]
async fn each_change_has_one_line() {
    let cluster = Secured::open(&["bob"]).await;
    let admin = cluster.connect(0, "admin").await;
    cluster.take_audit().await;
    for statement in [
        "create table t (id int primary key, n numeric(9, 2) check (n > id))",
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
        "admin bob: comment on table t is ?",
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

#[tokio::test]
async fn no_kind_of_statement_shows_its_values() {
    let cluster = Secured::open(&["bob"]).await;
    cluster.store_users().await;
    let admin = cluster.connect(0, "admin").await;
    cluster.take_audit().await;
    for (line, value) in [
        ("alter database meridian set app.jwt_secret = ?", "'secret'"),
        ("alter role bob set app.key to ?", "secret"),
        ("alter role bob in database meridian set app.pin = -?", "4711"),
        ("alter role bob set search_path = ?, ?", "\"secret\""),
        (
            "alter role bob connection limit 5 valid until 'infinity' password ?",
            "'secret'",
        ),
        ("create domain d as int default ? check (value <> ?)", "4711"),
        ("create table t (s varchar(9) check (s <> ?))", "'secret'"),
        ("create index on t (s) where s = ?", "'secret'"),
        ("create policy p on t using (s = ?)", "'secret'"),
        ("create view v with (security_invoker = true) as select ?", "true"),
        (
            "create function f(a int = ?) returns int set app.pin = ? return ?",
            "4711",
        ),
        (
            "create function g() returns trigger language plpgsql as ?",
            "$$begin raise 'secret'; end$$",
        ),
        (
            "create trigger g after insert on t execute function g(?, ?)",
            "secret",
        ),
    ] {
        expect(&[(&admin, &line.replace('?', value), "")]).await;
        assert_eq!(cluster.take_audit().await, [format!("admin admin: {line}")]);
    }
}

#[tokio::test]
async fn each_signal_has_one_line() {
    let cluster = Secured::open(&["bob"]).await;
    let admin = cluster.connect(0, "admin").await;
    let bob = cluster.connect(0, "bob").await;
    let pid = run(&bob, "select pg_backend_pid()").await;
    cluster.take_audit().await;
    for function in ["pg_cancel_backend", "pg_terminate_backend"] {
        expect(&[(&admin, &format!("begin; select {function}({pid}); rollback"), "t")]).await;
        let line = format!("admin admin: {function}({pid}) -- a session of bob");
        assert_eq!(cluster.take_audit().await, [line]);
    }
}
