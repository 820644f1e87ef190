//! Clauses that the parser knows from other dialects. The verdicts are those of PostgreSQL 15.

use crate::server::{Server, error, rows};

const SYNTAX_ERRORS: &[&str] = &[
    "delete from t limit 1",
    "delete from t order by a",
    "delete from t where a > 0 order by a limit 1 returning a",
    "delete from t returning a limit 1",
    "delete t from t",
    "delete u from t join u on t.a = u.a",
    "delete from t join u on t.a = u.a",
    "delete from t, u",
    "delete t",
    "delete from t as x (b)",
    "delete from t tablesample bernoulli (0)",
    "delete from t partition (p)",
    "delete from t with (nolock)",
    "delete from t output deleted.a",
    "update t set a = 0 limit 1",
    "update t set a = 0 order by a",
    "update or ignore t set a = 0",
    "update t join u on t.a = u.a set a = 0",
    "update t from u set a = 0",
    "update t tablesample bernoulli (0) set a = 0",
    "update t set a = 0 output inserted.a",
    "with w as (select 1) delete from t limit 1",
    "with w as (select 1) delete from t offset 1",
    "with w as (select 1) update t set a = 0 fetch first 1 row only",
    "with w as (delete from t returning a limit 1) select * from w",
    "with w as (update t set a = 0 returning a offset 1) select * from w",
    "(delete from t returning a) limit 1",
    "select * from (delete from t returning a) x",
    "select 1 union all delete from t returning a",
    "insert into u (with w as (select 1) delete from t returning a)",
    "explain analyze delete from t limit 1",
    "prepare p as delete from t limit 1",
    "copy (delete from t returning a limit 1) to stdout",
    "insert ignore into t values (4)",
    "insert or replace into t values (4)",
    "insert overwrite t select 4",
    "insert t values (4)",
    "insert into t value (4)",
    "insert into t values row (4)",
    "insert into t set a = 4",
    "insert into t partition (a = 1) select 4",
    "insert into t values (4) on duplicate key update a = 5",
    "replace into t values (4)",
    "truncate t partition (a = 1)",
    "truncate if exists t",
    "truncate t on cluster c",
    "drop table t purge",
    "drop index i on u",
    "copy t to stdout gzip",
    "copy t to stdout ignoreheader 1",
    "select top 1 a from t",
    "select a from t prewhere a = 1",
    "select a from t qualify a = 1",
    "select a from t sort by a",
    "select a from t cluster by a",
    "select a from t distribute by a",
    "select a from t start with a = 1 connect by a = 2",
    "select a from t group by a with rollup",
    "select a from t order by a limit 1 by a",
    "select a from t order by a with fill",
    "select a from t limit 1 fetch first 2 rows only",
    "select a from t fetch first 50 percent rows only",
    "select a from t fetch first 1 row with ties",
    "select a from t for json auto",
    "select * except (a) from t",
    "select * as b from t",
    "select a from t with ordinality",
    "select * from (select a from t) x tablesample bernoulli (0)",
    "select * from unnest(array[1]) x with offset",
    "select * from t join u",
    "select * from t left join u",
    "select * from t global join u on true join u v",
    "select * from t left semi join u on true",
    "select a from t minus select a from u",
    "select a from t union all by name select a from u",
    "select lag(a) ignore nulls over () from t",
    "select array_agg(a limit 1) from t",
    "select ceil(1.5 to day)",
    "select try_cast('1' as int)",
    "create view v as select a from t prewhere a = 1",
    "create table c as select a from t sort by a",
    "rollback and chain to s",
];

const SETUP: &str = "create table t (a int); create table u (a int); create index i on t (a);
    insert into t values (1), (2), (3); insert into u values (1)";

#[tokio::test]
async fn they_are_syntax_errors_and_change_nothing() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, SETUP).await;
    let mut wrong = Vec::new();
    for text in SYNTAX_ERRORS {
        match client.simple_query(text).await {
            Err(error) if error.code().is_some_and(|code| code.code() == "42601") => {}
            other => wrong.push(format!("{text}: {:?}", other.map(drop))),
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert_eq!(rows(&client, "select a from t order by a").await, ["1", "2", "3"]);
}

#[tokio::test]
async fn the_hint_deletes_one_row() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, SETUP).await;
    let refused = error(&client, "delete from t limit 1").await;
    assert!(refused.hint().unwrap().contains("IN (SELECT"));
    rows(
        &client,
        "delete from t where a in (select a from t order by a limit 1)",
    )
    .await;
    assert_eq!(rows(&client, "select a from t order by a").await, ["2", "3"]);
}

#[tokio::test]
async fn with_recursive_does_not_ignore_a_limit() {
    let server = Server::open().await;
    let client = server.connect().await;
    let plain = "with recursive r as (select 1 n union select 2 order by 1 desc limit 1) select * from r";
    assert_eq!(rows(&client, plain).await, ["2"]);
    let recursive =
        "with recursive r (n) as (select 1 union all select n + 1 from r where n < 5 limit 2) table r";
    assert_eq!(error(&client, recursive).await.code().code(), "0A000");
}
