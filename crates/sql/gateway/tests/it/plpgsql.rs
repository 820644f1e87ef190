//! PL/pgSQL with concurrent sessions, and what only a client of the protocol sees of it.

use tokio_postgres::error::{ErrorPosition, SqlState};

use crate::server::{Server, code, error, rows};

const TALLY: &str = "CREATE TABLE tally (key int PRIMARY KEY, n int);
    CREATE FUNCTION count_once(k int) RETURNS void LANGUAGE plpgsql AS $$
    BEGIN
      INSERT INTO tally VALUES (k, 1);
    EXCEPTION WHEN OTHERS THEN
      UPDATE tally SET n = n + 1 WHERE key = k;
    END $$";

#[tokio::test]
async fn handlers_lose_no_concurrent_update() {
    for options in ["", "options='-c meridian.read_committed=on'"] {
        let server = Server::open().await;
        let client = server.connect().await;
        client.batch_execute(TALLY).await.unwrap();
        let calls = (0..4).map(|_| async {
            let client = server.connect_with(options).await;
            for key in 0..5 {
                let block = format!("BEGIN; SELECT count_once({key}); COMMIT");
                client.batch_execute(&block).await.unwrap();
            }
        });
        futures::future::join_all(calls).await;
        assert_eq!(rows(&client, "SELECT n FROM tally").await, ["4"; 5]);
    }
}

#[tokio::test]
async fn a_replay_takes_the_handler_and_opens_cursors_again() {
    let server = Server::open().await;
    let (a, b) = (server.connect().await, server.connect().await);
    a.batch_execute(TALLY).await.unwrap();
    let block = "BEGIN; DO $$ DECLARE c CURSOR FOR SELECT 1; BEGIN OPEN c; PERFORM count_once(1); END $$";
    a.batch_execute(block).await.unwrap();
    b.batch_execute("SELECT count_once(1)").await.unwrap();
    a.batch_execute("COMMIT").await.unwrap();
    assert_eq!(rows(&b, "SELECT n FROM tally").await, ["2"]);
}

/// A replay would miss the cursor, and the handler would hide that.
#[tokio::test]
async fn a_routine_that_fetches_from_a_declared_cursor_is_not_replayed() {
    let server = Server::open().await;
    let (a, b) = (server.connect().await, server.connect().await);
    a.batch_execute(TALLY).await.unwrap();
    let block = "BEGIN; DECLARE c SCROLL CURSOR FOR SELECT 1; FETCH ALL c;
        DO $$ DECLARE c refcursor := 'c'; k int; BEGIN FETCH FIRST FROM c INTO k; PERFORM count_once(k);
        EXCEPTION WHEN OTHERS THEN END $$";
    a.batch_execute(block).await.unwrap();
    b.batch_execute("SELECT count_once(1)").await.unwrap();
    let refused = error(&a, "COMMIT").await;
    assert!(
        refused
            .hint()
            .unwrap()
            .contains("a cursor both inside and outside")
    );
}

#[tokio::test]
async fn errors_say_where_in_the_body_they_are() {
    let server = Server::open().await;
    let client = server.connect().await;
    let raised = error(
        &client,
        "DO $$ BEGIN\nRAISE 'no' USING HINT = 'h', TABLE = 't'; END $$",
    )
    .await;
    assert_eq!((raised.hint(), raised.table()), (Some("h"), Some("t")));
    let context = "PL/pgSQL function inline_code_block line 2 at RAISE";
    assert_eq!(raised.where_(), Some(context));
    let unknown = error(&client, "DO $$ BEGIN PERFORM nothing; END $$").await;
    let query = "SELECT nothing".to_owned();
    assert_eq!(
        unknown.position(),
        Some(&ErrorPosition::Internal { position: 8, query })
    );
}

#[tokio::test]
async fn endless_nesting_is_refused() {
    let server = Server::open().await;
    let client = server.connect().await;
    let create = "CREATE FUNCTION down() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN down(); END'";
    client.batch_execute(create).await.unwrap();
    let blocks = format!("DO '{}{}'", "BEGIN ".repeat(5_000), "END; ".repeat(5_000));
    let records = "DO 'DECLARE r record; BEGIN LOOP r := ROW(r); END LOOP; END'";
    for statement in ["SELECT down()", &blocks, records] {
        assert_eq!(code(&client, statement).await, SqlState::STATEMENT_TOO_COMPLEX);
    }
}
