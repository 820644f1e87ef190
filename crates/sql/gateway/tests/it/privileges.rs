//! Users who log in, and what GRANT lets them do.

use meridian_client::proto::permission::Action;
use meridian_client::proto::{Grant, NewPassword, NewUser, Permission, grant};
use meridian_client::{AccessChange, password_verifier};
use tokio_postgres::{Client, SimpleQueryMessage};

use crate::embedded::{Embedded, Layout};

/// A cluster with users.
struct Server {
    cluster: Embedded,
}

fn user(name: &str) -> AccessChange {
    AccessChange::AddUser(NewUser {
        name: name.to_owned(),
        verifier: password_verifier(name),
    })
}

fn member(name: &str, role: &str) -> AccessChange {
    AccessChange::Grant(Grant {
        to: Some(grant::To::User(name.to_owned())),
        what: Some(grant::What::MemberOf(role.to_owned())),
    })
}

impl Server {
    /// The users `admin`, `alice`, `bob` and `carol`, whose passwords are their names. Carol has
    /// the role `readers`.
    async fn open() -> Self {
        let cluster = Embedded::start(Layout {
            regions: 1,
            ..Layout::WITH_USERS
        })
        .await;
        for change in [
            user("alice"),
            user("bob"),
            user("carol"),
            AccessChange::AddRole("readers".to_owned()),
            member("carol", "readers"),
            AccessChange::SetPassword(NewPassword {
                user: "admin".to_owned(),
                verifier: password_verifier("admin"),
            }),
        ] {
            cluster.change(change).await;
        }
        Self { cluster }
    }

    async fn log_in(&self, user: &str, password: &str) -> Result<Client, tokio_postgres::Error> {
        self.cluster
            .connect_with(0, user, &format!("password={password}"))
            .await
    }
}

/// The rows of all statements, or the code and the text of the error.
async fn run(client: &Client, text: &str) -> String {
    let messages = match client.simple_query(text).await {
        Ok(messages) => messages,
        Err(error) => {
            let error = error.as_db_error().unwrap();
            return format!("{} {}", error.code().code(), error.message());
        }
    };
    let row = |message: &SimpleQueryMessage| match message {
        SimpleQueryMessage::Row(row) => {
            let fields = (0..row.len()).map(|index| row.get(index).unwrap_or("NULL"));
            Some(fields.collect::<Vec<_>>().join("|"))
        }
        _ => None,
    };
    messages.iter().filter_map(row).collect::<Vec<_>>().join(" ")
}

#[tokio::test]
async fn a_materialized_view_is_refreshed_as_its_owner() {
    let server = Server::open().await;
    let admin = server.log_in("admin", "admin").await.unwrap();
    let bob = server.log_in("bob", "bob").await.unwrap();
    let create = "CREATE TABLE secret AS SELECT 1 AS n; GRANT SELECT ON secret TO alice;
        CREATE MATERIALIZED VIEW seen AS SELECT current_user::text, n FROM secret;
        ALTER MATERIALIZED VIEW seen OWNER TO alice; GRANT SELECT ON seen TO bob";
    assert_eq!(run(&admin, create).await, "");
    let refresh = "REFRESH MATERIALIZED VIEW seen";
    assert_eq!(
        run(&bob, refresh).await,
        "42501 must be owner of materialized view seen"
    );
    assert_eq!(run(&admin, refresh).await, "");
    assert_eq!(run(&bob, "TABLE seen").await, "alice|1");
    assert_eq!(run(&admin, "REVOKE SELECT ON secret FROM alice").await, "");
    assert_eq!(
        run(&admin, refresh).await,
        "42501 permission denied for table secret"
    );
}

#[tokio::test]
async fn passwords_are_those_of_the_cluster() {
    let server = Server::open().await;
    let alice = server.log_in("alice", "alice").await.unwrap();
    assert_eq!(run(&alice, "SELECT current_user").await, "alice");
    assert_eq!(run(&alice, "SHOW is_superuser").await, "off");
    let admin = server.log_in("admin", "admin").await.unwrap();
    assert_eq!(run(&admin, "SHOW is_superuser").await, "on");
    for (user, password) in [("alice", "bob"), ("nobody", "nobody")] {
        let error = server.log_in(user, password).await.err().unwrap();
        assert_eq!(error.code().unwrap().code(), "28P01", "{user}");
    }
}

#[tokio::test]
async fn functions_run_as_their_callers_or_their_owners() {
    let server = Server::open().await;
    let admin = server.log_in("admin", "admin").await.unwrap();
    let alice = server.log_in("alice", "alice").await.unwrap();
    let bob = server.log_in("bob", "bob").await.unwrap();
    assert_eq!(run(&admin, "GRANT CREATE ON SCHEMA public TO alice").await, "");
    let create = "CREATE TABLE secret AS SELECT 42 AS n;
        CREATE FUNCTION peek() RETURNS text RETURN (SELECT current_user || n FROM secret);
        CREATE FUNCTION lend() RETURNS text SECURITY DEFINER RETURN peek();
        CREATE VIEW lent AS SELECT lend(); GRANT SELECT ON lent TO bob";
    assert_eq!(run(&alice, create).await, "");
    assert_eq!(run(&bob, "SELECT lend(), current_user").await, "alice42|bob");
    // The plan that was made for the owner does not serve the caller.
    assert_eq!(
        run(&bob, "SELECT peek()").await,
        "42501 permission denied for table secret"
    );
    for statement in [
        "DROP FUNCTION lend",
        "ALTER FUNCTION lend SET search_path = pg_temp",
        "ALTER FUNCTION lend OWNER TO bob",
        "COMMENT ON FUNCTION lend IS ''",
    ] {
        assert_eq!(run(&bob, statement).await, "42501 must be owner of function lend");
    }
    assert_eq!(
        run(&alice, "REVOKE ALL ON ALL FUNCTIONS IN SCHEMA public FROM PUBLIC").await,
        ""
    );
    for statement in ["SELECT lend()", "TABLE lent"] {
        assert_eq!(
            run(&bob, statement).await,
            "42501 permission denied for function lend"
        );
    }
    let create = "ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC;
        CREATE PROCEDURE later() BEGIN ATOMIC END; GRANT EXECUTE ON FUNCTION lend TO bob";
    assert_eq!(run(&alice, create).await, "");
    assert_eq!(run(&bob, "TABLE lent").await, "alice42");
    assert_eq!(
        run(&bob, "CALL later()").await,
        "42501 permission denied for procedure later"
    );
    let create = "CREATE FUNCTION twice(n int) RETURNS int IMMUTABLE RETURN n * 2";
    assert_eq!(run(&alice, create).await, "");
    assert_eq!(run(&bob, "CREATE TEMP TABLE own (n int)").await, "");
    for statement in [
        "ALTER TABLE own ADD m int GENERATED ALWAYS AS (twice(n)) STORED",
        "CREATE INDEX ON own (twice(n))",
        "CREATE INDEX ON own (n) WHERE twice(n) > 0",
    ] {
        assert_eq!(
            run(&bob, statement).await,
            "42501 permission denied for function twice"
        );
    }
}

#[tokio::test]
async fn owners_decide_what_others_may_do() {
    let server = Server::open().await;
    let admin = server.log_in("admin", "admin").await.unwrap();
    let alice = server.log_in("alice", "alice").await.unwrap();
    let bob = server.log_in("bob", "bob").await.unwrap();
    let carol = server.log_in("carol", "carol").await.unwrap();

    // In PostgreSQL 15 and here, only superusers create objects in the schema public.
    let denied = "42501 permission denied for schema public";
    assert_eq!(run(&alice, "CREATE TABLE t (id int PRIMARY KEY)").await, denied);
    assert_eq!(run(&admin, "GRANT CREATE ON SCHEMA public TO alice").await, "");
    let create = "CREATE TABLE t (id serial PRIMARY KEY, n int);
        INSERT INTO t (n) VALUES (1), (2);
        CREATE VIEW big AS SELECT id FROM t WHERE n > 1";
    assert_eq!(run(&alice, create).await, "");

    let denied = "42501 permission denied for table t";
    for statement in [
        "SELECT * FROM t",
        "SELECT 1 FROM (SELECT 1) a WHERE EXISTS (SELECT 1 FROM t)",
        "INSERT INTO t (n) VALUES (3)",
        "UPDATE t SET n = 0",
        "DELETE FROM t",
        "TRUNCATE t",
        "COPY t TO STDOUT",
        "CREATE TEMPORARY TABLE r (id int REFERENCES t)",
    ] {
        assert_eq!(run(&bob, statement).await, denied, "{statement}");
    }
    let owner = "42501 must be owner of table t";
    for statement in [
        "DROP TABLE t",
        "ALTER TABLE t ADD COLUMN x int",
        "CREATE INDEX ON t (n)",
        "COMMENT ON TABLE t IS 'mine'",
        "ALTER TABLE t OWNER TO bob",
    ] {
        assert_eq!(run(&bob, statement).await, owner, "{statement}");
    }
    assert_eq!(run(&bob, "GRANT SELECT ON t TO bob").await, denied);

    // A role, a view, everyone.
    run(
        &alice,
        "GRANT SELECT ON t TO readers; GRANT SELECT ON big TO PUBLIC",
    )
    .await;
    assert_eq!(run(&carol, "SELECT id, n FROM t ORDER BY id").await, "1|1 2|2");
    assert_eq!(run(&bob, "SELECT * FROM big").await, "2");
    assert_eq!(run(&bob, "SELECT * FROM t").await, denied);

    // Inserting does not include reading.
    run(&alice, "GRANT INSERT ON t TO bob; GRANT USAGE ON t_id_seq TO bob").await;
    assert_eq!(run(&bob, "INSERT INTO t (n) VALUES (3)").await, "");
    assert_eq!(
        run(&bob, "INSERT INTO t (n) VALUES (3) RETURNING id").await,
        denied
    );
    assert_eq!(
        run(&bob, "SELECT setval('t_id_seq', 1)").await,
        "42501 permission denied for sequence t_id_seq"
    );
    let asked = "SELECT has_table_privilege('t', 'INSERT'), has_table_privilege('carol', 't', 'INSERT'),
        has_table_privilege('carol', 't', 'SELECT'), has_schema_privilege('public', 'CREATE')";
    assert_eq!(run(&bob, asked).await, "t|f|t|f");
    assert_eq!(
        run(&bob, "SELECT relacl FROM pg_class WHERE relname = 't'").await,
        "{alice=arwdDxt/alice,readers=r/alice,bob=a/alice}"
    );

    // An open transaction and a prepared statement notice.
    let insert = bob.prepare("INSERT INTO t (n) VALUES (4)").await.unwrap();
    bob.execute(&insert, &[]).await.unwrap();
    run(&alice, "REVOKE INSERT ON t FROM bob").await;
    let error = bob.execute(&insert, &[]).await.unwrap_err();
    assert_eq!(error.code().unwrap().code(), "42501");
}

#[tokio::test]
async fn privileges_can_be_passed_on_and_given_by_default() {
    let server = Server::open().await;
    let admin = server.log_in("admin", "admin").await.unwrap();
    let bob = server.log_in("bob", "bob").await.unwrap();
    let carol = server.log_in("carol", "carol").await.unwrap();
    let create = "CREATE SCHEMA s;
        ALTER DEFAULT PRIVILEGES IN SCHEMA s GRANT SELECT ON TABLES TO readers;
        CREATE TABLE s.t (id int); CREATE TABLE u (id int);
        GRANT SELECT ON u TO bob WITH GRANT OPTION";
    assert_eq!(run(&admin, create).await, "");
    let denied = "42501 permission denied for schema s";
    assert_eq!(run(&carol, "SELECT * FROM s.t").await, denied);
    run(&admin, "GRANT USAGE ON SCHEMA s TO readers").await;
    assert_eq!(run(&carol, "SELECT count(*) FROM s.t").await, "0");
    assert_eq!(run(&bob, "GRANT SELECT ON u TO carol").await, "");
    assert_eq!(run(&carol, "SELECT count(*) FROM u").await, "0");
    assert_eq!(
        run(&admin, "REVOKE SELECT ON u FROM bob").await,
        "2BP01 dependent privileges exist"
    );
    run(&admin, "REVOKE SELECT ON u FROM bob CASCADE").await;
    let denied = "42501 permission denied for table u";
    assert_eq!(run(&carol, "SELECT count(*) FROM u").await, denied);
    assert_eq!(
        run(&admin, "GRANT SELECT ON u TO nobody").await,
        "42704 role \"nobody\" does not exist"
    );
}

#[tokio::test]
async fn changes_of_users_apply_to_open_sessions() {
    let server = Server::open().await;
    let admin = server.log_in("admin", "admin").await.unwrap();
    let bob = server.log_in("bob", "bob").await.unwrap();
    run(&admin, "CREATE TABLE t (id int); GRANT SELECT ON t TO readers").await;
    let count = "SELECT count(*) FROM t";
    assert_eq!(run(&bob, count).await, "42501 permission denied for table t");
    server.cluster.change(member("bob", "readers")).await;
    assert_eq!(run(&bob, count).await, "0");
    let superuser = grant::What::Permission(Permission {
        action: Action::Admin.into(),
        ..Permission::default()
    });
    server
        .cluster
        .change(AccessChange::Grant(Grant {
            to: Some(grant::To::User("bob".to_owned())),
            what: Some(superuser),
        }))
        .await;
    assert_eq!(run(&bob, "INSERT INTO t VALUES (1); SELECT * FROM t").await, "1");
    server
        .cluster
        .change(AccessChange::RemoveUser("bob".to_owned()))
        .await;
    assert_eq!(
        run(&bob, count).await,
        "28000 role \"bob\" does not exist any more"
    );
}

#[tokio::test]
async fn keys_of_other_programs_are_left_alone() {
    let cluster = Embedded::start(Layout::ONE_NODE).await;
    let other = cluster.store();
    let client = cluster.connect(0, "me").await;
    for key in [&b"\xffS"[..], b"\xffSa/1", b"\xffSecret", b"\xffSz"] {
        let key = meridian_client::Key::from(key);
        other.put(key.clone(), "mine").await.unwrap();
        let refused = run(&client, "CREATE TABLE t (id int)").await;
        assert!(
            refused.starts_with("55000 SQL keeps its tables under keys"),
            "{refused}"
        );
        other.delete(key).await.unwrap();
    }
    other
        .put(meridian_client::Key::from(&b"\xffT"[..]), "beside")
        .await
        .unwrap();
    assert_eq!(run(&client, "CREATE TABLE t (id int)").await, "");
}
