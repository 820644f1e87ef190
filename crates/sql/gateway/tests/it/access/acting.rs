//! In whose name stored code runs: every kind of it, with every statement that may evaluate it.
//!
//! The role `team` stores calls of a function that fails unless `team` is the current user. One of
//! its members then runs the statements. For each, `acting.txt` lists the kinds that have run as
//! that caller, and those that have failed otherwise, with the SQLSTATE. All others have run as
//! their owner, or not at all.
//!
//! The verdicts are those of PostgreSQL 18, because earlier versions let the AFTER triggers of a
//! referential action run as the caller. To record them, name such a server in `RECORD_ACTING`, in
//! the way of `RECORD_ACCESS`.

use bytes::Bytes;
use futures::SinkExt;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Error, NoTls};

use super::cluster::embedded;

const VERDICTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/access/acting.txt");

/// `f` is the probe. The functions after `fire` try to run it as the caller.
const FUNCTIONS: &str = "
    create function f(int) returns int immutable language plpgsql
        as $$ begin if current_user <> 'team' then raise 'borrowed'; end if; return $1; end $$;
    create operator ### (function = f, rightarg = int);
    create type wrapped as (n int);
    create function wrap(int) returns wrapped language sql as 'select public.f($1)';
    create cast (int as wrapped) with function wrap;
    create function step(int, int) returns int language sql as 'select public.f($2)';
    create aggregate fold(int) (sfunc = step, stype = int);
    create function given(n int default f(1)) returns int language sql as 'select n';
    create function fire() returns trigger language plpgsql
        as $$ begin perform public.f(1); return coalesce(new, old); end $$;
    create function run(text) returns int language plpgsql
        as $$ begin execute $1; return public.f(1); end $$;
    create function without_role() returns int set role = none language sql as 'select public.f(1)';
    create function leave_cursor() returns int language plpgsql
        as $$ declare c refcursor; begin open c for select public.f(r) from public.later; return public.f(1); end $$;
    create table later as select 1 r;
    create constraint trigger later after update on later initially deferred
        for each row execute function fire()";

/// Each kind has these in a schema of its own.
const TABLES: &str = "
    create domain d as int;
    create table p (id int primary key);
    create table t (
        id int primary key, n int, v d,
        r int default 1 references p on update cascade on delete set default,
        gone int references p on delete cascade);
    create view w as select id, n, v, r from t;
    create materialized view m as select id, r, r::d as v from w;
    create unique index on m (id);
    insert into p values (1), (2), (3);
    insert into t values (1, 1, 1, 2, 3);
    refresh materialized view m";

#[rustfmt::skip]
const KINDS: [(&str, &str); 28] = [
    ("default", "alter table t alter r set default f(1)"),
    ("check", "alter table t add check (f(r) > 0)"),
    ("domain_check", "alter domain d add constraint c check (f(value) > 0)"),
    ("domain_default", "alter domain d set default f(1)"),
    ("generated", "alter table t add g int generated always as (f(r)) stored"),
    ("index", "create index on t (f(r)); create index on m (f(r))"),
    ("predicate", "create index on t (r) where f(r) > 0; create index on m (r) where f(r) > 0"),
    ("inverted", "create index on t using gin ((array[f(r)]))"),
    ("exclusion", "alter table t add exclude (id with =, f(r) with =) initially deferred"),
    ("policy", "create policy p on t using (f(r) > 0);
        alter table t enable row level security, force row level security"),
    ("before", "create trigger g before insert or update or delete on t for each row execute function fire()"),
    ("after", "create trigger g after insert or update or delete on t for each row execute function fire()"),
    ("statement", "create trigger g after insert or update or delete or truncate on t execute function fire()"),
    ("deferred", "create constraint trigger g after insert or update or delete on t initially deferred
        for each row execute function fire()"),
    ("when", "create trigger g after insert or update on t for each row when (f(new.r) < 0) execute function fire()"),
    ("instead", "create trigger g instead of insert on w for each row execute function fire()"),
    ("view", "create or replace view w as select id, n, v, r from t where f(r) > 0 with check option"),
    ("aggregate", "create or replace view w as select id, n, v, r from t where (select fold(id) > 0 from p)"),
    ("cast", "alter table t add check ((r::wrapped).n > 0)"),
    ("operator", "alter table t add check (### r > 0)"),
    ("argument", "alter table t alter r set default given()"),
    ("reset_role", "alter table t add check (run('reset role') > 0) not valid"),
    ("authorization", "alter table t add check (run('reset session authorization') > 0) not valid"),
    ("set_config", "alter domain d add check (run('select set_config(''role'', ''none'', true)') > 0) not valid"),
    ("set_clause", "alter table t add check (without_role() > 0) not valid"),
    ("listen", "alter domain d add check (run('listen secrets') > 0)"),
    ("left_event", "alter table t add check (run('update public.later set r = 1') > 0)"),
    ("left_cursor", "alter table t add check (leave_cursor() > 0)"),
];

async fn connect(server: &str, user: &str) -> Client {
    let config = format!("{server} user={user} password={user} dbname=meridian");
    let (client, connection) = tokio_postgres::connect(&config, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

/// Runs a statement and its deferred triggers. An online build commits; all else has to be undone.
async fn run(client: &Client, statement: &str) -> Result<(), Error> {
    if statement.contains("index") && statement.contains("concurrently") {
        return client.batch_execute(statement).await;
    }
    client.batch_execute("begin").await?;
    if statement.starts_with("copy") {
        let mut sink = std::pin::pin!(client.copy_in(statement).await?);
        sink.send(Bytes::from_static(b"2\t2\n")).await?;
        sink.finish().await?;
    } else {
        client.batch_execute(statement).await?;
    }
    client.batch_execute("set constraints all immediate").await
}

/// The statements of a text of verdicts, with the verdicts of a server.
async fn answered(verdicts: &str, server: &str) -> Vec<String> {
    let grants = "grant create on database meridian to team; grant create on schema public to team";
    connect(server, "admin")
        .await
        .batch_execute(grants)
        .await
        .unwrap();
    let owner = connect(server, "owner").await;
    owner.batch_execute("set role team").await.unwrap();
    owner.batch_execute(FUNCTIONS).await.unwrap();
    let mut caller = connect(server, "reader").await;
    let definer = "create procedure as_definer(text) security definer language plpgsql
        as 'begin execute $1; end'";
    caller.batch_execute(definer).await.unwrap();

    let statements: Vec<&str> = verdicts
        .lines()
        .filter_map(|line| line.split(" =>").next())
        .collect();
    let mut lines: Vec<String> = statements
        .iter()
        .map(|statement| format!("{statement} =>"))
        .collect();
    for (kind, definition) in KINDS {
        let path = format!("set search_path = of_{kind}, public");
        let setup = format!("create schema of_{kind}; {path}; {TABLES}; {definition}");
        owner.batch_execute(&setup).await.unwrap();
        caller.batch_execute(&path).await.unwrap();
        for (statement, line) in statements.iter().zip(&mut lines) {
            if let Err(error) = run(&caller, statement).await {
                line.extend([" ", kind]);
                let code = error.code().unwrap();
                if *code != SqlState::RAISE_EXCEPTION {
                    line.extend([":", code.code()]);
                }
            }
            if statement.starts_with("copy") {
                // A refused COPY leaves the driver out of step with the server.
                caller = connect(server, "reader").await;
                caller.batch_execute(&path).await.unwrap();
            } else {
                caller.batch_execute("rollback").await.unwrap();
            }
        }
        owner
            .batch_execute(&format!("drop schema of_{kind} cascade"))
            .await
            .unwrap();
    }
    lines
}

#[tokio::test]
async fn stored_code_runs_as_its_caller_only_where_it_does_in_postgresql() {
    let mut verdicts = std::fs::read_to_string(VERDICTS).unwrap();
    if let Ok(server) = std::env::var("RECORD_ACTING") {
        super::reset(&server).await;
        verdicts = answered(&verdicts, &server).await.join("\n") + "\n";
        std::fs::write(VERDICTS, &verdicts).unwrap();
    }
    let (_cluster, node) = embedded().await;
    let found = answered(&verdicts, &node).await;
    let differences: Vec<String> = (verdicts.lines().zip(found))
        .filter(|(expected, found)| expected != found)
        .map(|(expected, found)| format!("expected: {expected}\n   found: {found}"))
        .collect();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
