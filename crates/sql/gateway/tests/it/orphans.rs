//! No order of statements leaves a row whose foreign key refers to nothing.

use tokio_postgres::error::SqlState;

use super::server::{Server, code, rows};

const PARENT: &str = "CREATE TABLE p (id int PRIMARY KEY); INSERT INTO p VALUES (1), (2)";

#[tokio::test]
async fn a_new_foreign_key_and_a_deletion_of_its_parent_do_not_both_commit() {
    let server = Server::open().await;
    let (a, b) = (server.connect().await, server.connect().await);
    rows(&a, PARENT).await;
    for create in [
        "CREATE TABLE c (p int REFERENCES p); INSERT INTO c VALUES (1)",
        "CREATE TABLE c (p int, FOREIGN KEY (p) REFERENCES p DEFERRABLE INITIALLY DEFERRED);
         INSERT INTO c VALUES (1)",
        "CREATE TABLE c (n int); ALTER TABLE c ADD p int REFERENCES p; INSERT INTO c VALUES (0, 1)",
        "CREATE TABLE c (p int); ALTER TABLE c ADD FOREIGN KEY (p) REFERENCES p NOT VALID;
         INSERT INTO c VALUES (1)",
    ] {
        for remove in ["DELETE FROM p WHERE id = 1", "UPDATE p SET id = 3 WHERE id = 1"] {
            for (open, meanwhile) in [(remove, create), (create, remove)] {
                rows(&b, &format!("BEGIN; {open}")).await;
                rows(&a, meanwhile).await;
                let failed = code(&b, "COMMIT").await;
                let expected = [
                    SqlState::T_R_SERIALIZATION_FAILURE,
                    SqlState::FOREIGN_KEY_VIOLATION,
                ];
                assert!(expected.contains(&failed), "{meanwhile} during {open}");
                rows(
                    &a,
                    "DROP TABLE IF EXISTS c; DELETE FROM p; INSERT INTO p VALUES (1), (2)",
                )
                .await;
            }
        }
    }
}

#[tokio::test]
async fn single_sessions_leave_no_orphans() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, PARENT).await;
    let child = "CREATE TABLE c (id int PRIMARY KEY, p int REFERENCES p DEFERRABLE INITIALLY DEFERRED);
        INSERT INTO c VALUES (1, 1)";
    rows(&client, child).await;
    rows(&client, "CREATE SCHEMA other").await;
    for text in [
        "ALTER TABLE c ALTER p TYPE bigint USING p + 100",
        "ALTER TABLE p ALTER id TYPE bigint USING id + 100",
        "CREATE TABLE other.p (id int PRIMARY KEY REFERENCES public.p); INSERT INTO other.p VALUES (99)",
        "BEGIN; INSERT INTO c VALUES (2, 99); SAVEPOINT s; DELETE FROM c WHERE id = 2;
         SET CONSTRAINTS ALL IMMEDIATE; ROLLBACK TO s; COMMIT",
        "BEGIN; INSERT INTO c VALUES (2, 99); UPDATE c SET id = 3 WHERE id = 2; COMMIT",
    ] {
        assert_eq!(
            code(&client, text).await,
            SqlState::FOREIGN_KEY_VIOLATION,
            "{text}"
        );
        assert_eq!(rows(&client, "SELECT * FROM c").await, ["1|1"]);
    }
}

#[tokio::test]
async fn a_foreign_key_keeps_what_it_refers_to() {
    for drop in ["DROP INDEX p_code", "ALTER TABLE p DROP code"] {
        let server = Server::open().await;
        let client = server.connect().await;
        let tables = "CREATE TABLE p (id int PRIMARY KEY, code int); CREATE UNIQUE INDEX p_code ON p (code);
            CREATE TABLE c (code int REFERENCES p (code))";
        rows(&client, tables).await;
        let retype = "ALTER TABLE p ALTER code TYPE text";
        assert_eq!(code(&client, retype).await, SqlState::DATATYPE_MISMATCH);
        assert_eq!(code(&client, drop).await, SqlState::DEPENDENT_OBJECTS_STILL_EXIST);
        rows(&client, &format!("{drop} CASCADE; INSERT INTO c VALUES (1)")).await;
    }
}

#[tokio::test]
async fn one_transaction_validates_keys_to_any_number_of_rows() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, "CREATE TABLE c AS SELECT generate_series(1, 3500) AS id").await;
    let mut keys = String::new();
    for parent in ["x", "y", "z"] {
        rows(
            &client,
            &format!("CREATE TABLE {parent} AS TABLE c; ALTER TABLE {parent} ADD PRIMARY KEY (id)"),
        )
        .await;
        keys += &format!("ALTER TABLE c ADD FOREIGN KEY (id) REFERENCES {parent};");
    }
    rows(&client, &keys).await;
    assert_eq!(
        code(&client, "DELETE FROM z WHERE id = 7").await,
        SqlState::FOREIGN_KEY_VIOLATION
    );
}
