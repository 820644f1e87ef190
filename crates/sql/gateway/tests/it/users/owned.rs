//! DROP OWNED and REASSIGN OWNED. The expected answers are those of PostgreSQL 15.

use meridian_client::AccessChange;

use super::expect;
use crate::embedded::Embedded;
use crate::secured::add_member;

const RELATIONS: &str = "SELECT relname, pg_get_userbyid(relowner) FROM pg_class
    WHERE relname IN ('pay', 'p', 'p_id_seq', 'c', 'v', 'seen') ORDER BY 1";
const OBJECTS: &str = "CREATE SCHEMA s; CREATE TYPE s.mood AS ENUM ('sad');
    CREATE TABLE p (id serial PRIMARY KEY); CREATE TABLE s.c (p int REFERENCES p, m s.mood);
    CREATE VIEW v AS SELECT * FROM p; GRANT SELECT ON p TO bob";
const PAY: &str = "CREATE TABLE pay (n int); GRANT SELECT ON pay TO dan WITH GRANT OPTION;
    ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO dan";

#[tokio::test]
async fn drop_owned_drops_objects_and_revokes_privileges() {
    let cluster = Embedded::with_users(&["dan", "bob"]).await;
    let admin = cluster.connect(0, "admin").await;
    let (dan, bob) = (cluster.connect(1, "dan").await, cluster.connect(0, "bob").await);
    let all = "c|dan p|dan p_id_seq|dan pay|admin seen|bob v|dan";
    expect(&[
        (&admin, PAY, ""),
        (&dan, OBJECTS, ""),
        (&dan, "GRANT SELECT ON pay TO bob", ""),
        (&bob, "CREATE VIEW seen AS SELECT * FROM p", ""),
        (&bob, "DROP OWNED BY dan", "42501"),
        (&admin, "DROP OWNED BY nobody", "42704"),
        (&admin, "DROP OWNED BY dan", "2BP01"),
        (&admin, "BEGIN; DROP OWNED BY dan, bob RESTRICT", ""),
        (&admin, RELATIONS, "pay|admin"),
        (&admin, "ROLLBACK", ""),
        (&admin, RELATIONS, all),
        (&dan, "DROP OWNED BY CURRENT_USER CASCADE", ""),
        (&admin, RELATIONS, "pay|admin"),
        (&dan, "SELECT count(*) FROM pay", "0"),
        (&admin, "DROP OWNED BY dan", ""),
        (&dan, "SELECT count(*) FROM pay", "42501"),
        (&bob, "SELECT count(*) FROM pay", "42501"),
        (&dan, "CREATE SCHEMA s", "42501"),
        (&admin, "CREATE SCHEMA s; CREATE TABLE later (n int)", ""),
        (&dan, "SELECT * FROM later", "42501"),
    ])
    .await;
}

#[tokio::test]
async fn reassign_owned_moves_objects_and_leaves_privileges() {
    let cluster = Embedded::with_users(&["dan", "bob", "eve"]).await;
    cluster.change(AccessChange::AddRole("team".to_owned())).await;
    cluster.change(add_member("dan", "team")).await;
    let admin = cluster.connect(0, "admin").await;
    let (dan, bob) = (cluster.connect(1, "dan").await, cluster.connect(0, "bob").await);
    let eve = cluster.connect(1, "eve").await;
    expect(&[
        (&admin, PAY, ""),
        (&admin, "GRANT CREATE ON SCHEMA public TO team", ""),
        (&dan, OBJECTS, ""),
        (&bob, "REASSIGN OWNED BY dan TO bob", "42501"),
        (&dan, "REASSIGN OWNED BY dan TO bob", "42501"),
        (&dan, "REASSIGN OWNED BY dan TO nobody", "42704"),
        (&dan, "REASSIGN OWNED BY dan TO team", ""),
        (&admin, "REASSIGN OWNED BY team TO eve", ""),
        (&admin, RELATIONS, "c|eve p|eve p_id_seq|eve pay|admin v|eve"),
        (
            &admin,
            "SELECT relacl FROM pg_class WHERE relname = 'p'",
            "{eve=arwdDxt/eve,bob=r/eve}",
        ),
        (&dan, "SELECT count(*) FROM p", "42501"),
        (&dan, "SELECT count(*) FROM pay", "0"),
        (&eve, "REVOKE SELECT ON p FROM bob; DROP SCHEMA s CASCADE", ""),
        (&bob, "SELECT count(*) FROM p", "42501"),
    ])
    .await;
}

/// Here Meridian differs from PostgreSQL.
#[tokio::test]
async fn reassign_owned_leaves_temporary_tables_and_needs_a_superuser_for_databases() {
    let cluster = Embedded::with_users(&["dan", "bob"]).await;
    cluster.change(AccessChange::AddRole("team".to_owned())).await;
    cluster.change(add_member("dan", "team")).await;
    let (admin, dan) = (cluster.connect(0, "admin").await, cluster.connect(0, "dan").await);
    expect(&[
        (&admin, "CREATE DATABASE own OWNER dan", ""),
        (&dan, "CREATE TEMP TABLE t (id serial)", ""),
        (&dan, "REASSIGN OWNED BY dan TO team", "42501"),
        (&admin, "REASSIGN OWNED BY dan TO bob", ""),
        (&dan, "INSERT INTO t DEFAULT VALUES; SELECT id FROM t", "1"),
    ])
    .await;
}
