//! Sessions through the protocol, as drivers and tools use them.

use futures::{SinkExt, StreamExt, pin_mut};
use tokio_postgres::error::SqlState;

use super::server::{Server, code, rows};

#[tokio::test]
async fn schema_changes_belong_to_their_transaction() {
    let server = Server::open().await;
    let (a, b) = (server.connect().await, server.connect().await);
    let change = "BEGIN;
        CREATE TYPE mood AS ENUM ('sad', 'ok');
        CREATE TABLE t (id serial PRIMARY KEY, m mood NOT NULL DEFAULT 'ok');
        INSERT INTO t (m) VALUES ('sad'), (DEFAULT);
        ALTER TABLE t ADD COLUMN n int DEFAULT 7;
        CREATE INDEX t_n ON t (n);
        ALTER SEQUENCE t_id_seq INCREMENT BY 5 RESTART WITH 100;";
    a.batch_execute(change).await.unwrap();
    assert_eq!(
        rows(&a, "SELECT * FROM t ORDER BY id").await,
        ["1|sad|7", "2|ok|7"]
    );
    assert_eq!(code(&b, "SELECT * FROM t").await, SqlState::UNDEFINED_TABLE);
    a.batch_execute("ROLLBACK").await.unwrap();
    assert_eq!(code(&a, "SELECT * FROM t").await, SqlState::UNDEFINED_TABLE);
    a.batch_execute(change).await.unwrap();
    a.batch_execute("COMMIT").await.unwrap();
    assert_eq!(
        rows(&b, "SELECT * FROM t WHERE n = 7 ORDER BY m DESC").await,
        ["2|ok|7", "1|sad|7"]
    );
    let next = "SELECT nextval('t_id_seq'), nextval('t_id_seq')";
    assert_eq!(rows(&b, next).await, ["100|105"]);
}

#[tokio::test]
async fn savepoints_undo_a_part() {
    let server = Server::open().await;
    let client = server.connect().await;
    let begin = "CREATE TABLE t (a int PRIMARY KEY); BEGIN; INSERT INTO t VALUES (1); SAVEPOINT s";
    client.batch_execute(begin).await.unwrap();
    let again = "INSERT INTO t VALUES (1)";
    assert_eq!(code(&client, again).await, SqlState::UNIQUE_VIOLATION);
    assert_eq!(
        code(&client, "SELECT 1").await,
        SqlState::IN_FAILED_SQL_TRANSACTION
    );
    let end = "ROLLBACK TO s; CREATE TABLE u (a int); ROLLBACK TO s; INSERT INTO t VALUES (2);
        RELEASE s; COMMIT";
    client.batch_execute(end).await.unwrap();
    assert_eq!(rows(&client, "SELECT a FROM t ORDER BY a").await, ["1", "2"]);
    assert_eq!(code(&client, "SELECT * FROM u").await, SqlState::UNDEFINED_TABLE);
}

#[tokio::test]
async fn cursors() {
    let server = Server::open().await;
    let client = server.connect().await;
    let begin = "BEGIN;
        DECLARE f CURSOR FOR SELECT generate_series(1, 5);
        DECLARE s SCROLL CURSOR FOR SELECT generate_series(1, 5);
        DECLARE h CURSOR WITH HOLD FOR SELECT generate_series(1, 2);";
    client.batch_execute(begin).await.unwrap();
    assert_eq!(
        rows(&client, "FETCH 2 FROM f; MOVE f; FETCH f").await,
        ["1", "2", "4"]
    );
    assert_eq!(
        rows(&client, "FETCH LAST s; FETCH BACKWARD 2 FROM s").await,
        ["5", "4", "3"]
    );
    assert_eq!(rows(&client, "FETCH ALL f; FETCH ALL f").await, ["5"]);
    client.batch_execute("COMMIT").await.unwrap();
    assert_eq!(rows(&client, "FETCH ALL h").await, ["1", "2"]);
    assert_eq!(code(&client, "FETCH s").await, SqlState::INVALID_CURSOR_NAME);
}

/// pgbench and dumps copy more rows into a new table than a transaction can otherwise write.
#[tokio::test]
async fn copy_fills_a_new_table_at_once() {
    const ROWS: usize = 12_000;
    let server = Server::open().await;
    let client = server.connect().await;
    for end in ["ROLLBACK", "COMMIT"] {
        let begin = "BEGIN; CREATE TABLE t (a int PRIMARY KEY, b text)";
        client.batch_execute(begin).await.unwrap();
        let sink = client.copy_in::<_, bytes::Bytes>("COPY t FROM STDIN").await;
        let sink = sink.unwrap();
        pin_mut!(sink);
        for first in (0..ROWS).step_by(1_000) {
            let lines: String = (first..first + 1_000).map(|row| format!("{row}\tx\n")).collect();
            sink.send(lines.into()).await.unwrap();
        }
        assert_eq!(sink.finish().await.unwrap(), 12_000);
        assert_eq!(rows(&client, "SELECT count(*) FROM t").await, ["12000"]);
        client.batch_execute(end).await.unwrap();
        if end == "ROLLBACK" {
            assert_eq!(code(&client, "SELECT * FROM t").await, SqlState::UNDEFINED_TABLE);
        }
    }
    let all = "SELECT count(*), min(a), max(a) FROM t";
    assert_eq!(rows(&client, all).await, ["12000|0|11999"]);
    let stream = client.copy_out("COPY (SELECT * FROM t WHERE a < 2 ORDER BY a) TO STDOUT CSV");
    let parts: Vec<_> = stream.await.unwrap().map(Result::unwrap).collect().await;
    assert_eq!(parts.concat(), b"0,x\n1,x\n");
}

#[tokio::test]
async fn conflicts_that_clients_cannot_notice_are_hidden() {
    let server = Server::open().await;
    let client = server.connect().await;
    let create = "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0), (2, 0)";
    client.batch_execute(create).await.unwrap();
    let add = async || {
        let client = server.connect().await;
        for _ in 0..10 {
            let update = "UPDATE t SET n = n + 1 WHERE id = 1";
            client.batch_execute(update).await.unwrap();
            let block = format!("BEGIN; {update}; COMMIT");
            client.batch_execute(&block).await.unwrap();
        }
    };
    futures::future::join_all((0..6).map(|_| add())).await;
    assert_eq!(rows(&client, "SELECT n FROM t ORDER BY id").await, ["120", "0"]);
}

#[tokio::test]
async fn conflicts_that_clients_would_notice_are_errors() {
    let server = Server::open().await;
    let (a, b) = (server.connect().await, server.connect().await);
    let create = "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0)";
    a.batch_execute(create).await.unwrap();
    assert_eq!(rows(&a, "BEGIN; SELECT n FROM t").await, ["0"]);
    b.batch_execute("UPDATE t SET n = 5").await.unwrap();
    a.batch_execute("UPDATE t SET n = n + 1").await.unwrap();
    assert_eq!(code(&a, "COMMIT").await, SqlState::T_R_SERIALIZATION_FAILURE);
    assert_eq!(rows(&a, "SELECT n FROM t").await, ["5"]);
}

#[tokio::test]
async fn foreign_keys_wait_until_they_are_asked() {
    let server = Server::open().await;
    let client = server.connect().await;
    let create = "CREATE TABLE p (id int PRIMARY KEY);
        CREATE TABLE c (p int CONSTRAINT fk REFERENCES p DEFERRABLE INITIALLY DEFERRED);";
    client.batch_execute(create).await.unwrap();
    let begin = "BEGIN; INSERT INTO c VALUES (1); INSERT INTO p VALUES (1); SET CONSTRAINTS ALL IMMEDIATE";
    client.batch_execute(begin).await.unwrap();
    let violation = SqlState::FOREIGN_KEY_VIOLATION;
    assert_eq!(code(&client, "INSERT INTO c VALUES (2)").await, violation);
    let begin = "ROLLBACK; BEGIN; INSERT INTO c VALUES (3)";
    client.batch_execute(begin).await.unwrap();
    assert_eq!(code(&client, "SET CONSTRAINTS fk IMMEDIATE").await, violation);
}

/// What `\d abc` asks, recorded with `psql -E`, and PostgreSQL's answers.
#[tokio::test]
async fn psql_describes_a_table() {
    let server = Server::open().await;
    let client = server.connect().await;
    let create = "CREATE TABLE p (id serial PRIMARY KEY);
        CREATE TABLE abc (id serial PRIMARY KEY, name varchar(20) NOT NULL UNIQUE, p int REFERENCES p(id));";
    client.batch_execute(create).await.unwrap();
    let find = "SELECT c.oid, n.nspname, c.relname
        FROM pg_catalog.pg_class c
             LEFT JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
        WHERE c.relname OPERATOR(pg_catalog.~) '^(abc)$' COLLATE pg_catalog.default
          AND pg_catalog.pg_table_is_visible(c.oid)
        ORDER BY 2, 3;";
    let found = rows(&client, find).await.pop().unwrap();
    let (oid, name) = found.split_once('|').unwrap();
    assert_eq!(name, "public|abc");
    let columns = "SELECT a.attname,
          pg_catalog.format_type(a.atttypid, a.atttypmod),
          (SELECT pg_catalog.pg_get_expr(d.adbin, d.adrelid, true)
           FROM pg_catalog.pg_attrdef d
           WHERE d.adrelid = a.attrelid AND d.adnum = a.attnum AND a.atthasdef),
          a.attnotnull,
          (SELECT c.collname FROM pg_catalog.pg_collation c, pg_catalog.pg_type t
           WHERE c.oid = a.attcollation AND t.oid = a.atttypid
             AND a.attcollation <> t.typcollation) AS attcollation,
          a.attidentity,
          a.attgenerated
        FROM pg_catalog.pg_attribute a
        WHERE a.attrelid = 'OID' AND a.attnum > 0 AND NOT a.attisdropped
        ORDER BY a.attnum;";
    assert_eq!(
        rows(&client, &columns.replace("OID", oid)).await,
        [
            "id|integer|nextval('abc_id_seq'::regclass)|t|||",
            "name|character varying(20)||t|||",
            "p|integer||f|||"
        ]
    );
    let indexes = "SELECT c2.relname, i.indisprimary, i.indisunique, i.indisclustered, i.indisvalid,
          pg_catalog.pg_get_indexdef(i.indexrelid, 0, true),
          pg_catalog.pg_get_constraintdef(con.oid, true), contype, condeferrable, condeferred
        FROM pg_catalog.pg_class c, pg_catalog.pg_class c2, pg_catalog.pg_index i
          LEFT JOIN pg_catalog.pg_constraint con
            ON (conrelid = i.indrelid AND conindid = i.indexrelid AND contype IN ('p','u','x'))
        WHERE c.oid = 'OID' AND c.oid = i.indrelid AND i.indexrelid = c2.oid
        ORDER BY i.indisprimary DESC, c2.relname;";
    let index =
        |name: &str, column: &str| format!("CREATE UNIQUE INDEX {name} ON abc USING btree ({column})");
    assert_eq!(
        rows(&client, &indexes.replace("OID", oid)).await,
        [
            format!(
                "abc_pkey|t|t|f|t|{}|PRIMARY KEY (id)|p|f|f",
                index("abc_pkey", "id")
            ),
            format!(
                "abc_name_key|f|t|f|t|{}|UNIQUE (name)|u|f|f",
                index("abc_name_key", "name")
            )
        ]
    );
    let foreign = "SELECT conname, conrelid::pg_catalog.regclass AS ontable,
           pg_catalog.pg_get_constraintdef(oid, true) AS condef
      FROM pg_catalog.pg_constraint c
     WHERE confrelid IN (SELECT pg_catalog.pg_partition_ancestors('p')
                         UNION ALL VALUES ('p'::pg_catalog.regclass))
           AND contype = 'f' AND conparentid = 0
    ORDER BY conname;";
    let expected = "abc_p_fkey|abc|FOREIGN KEY (p) REFERENCES p(id)";
    assert_eq!(rows(&client, foreign).await, [expected]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_tables_get_indexes_and_cross_joins_let_others_work() {
    let server = Server::open().await;
    let (a, b) = (server.connect().await, server.connect().await);
    let create = "CREATE TABLE big AS SELECT i AS id, i % 7 AS n FROM generate_series(1, 3000) i;";
    a.batch_execute(create).await.unwrap();
    // With this many rows, the table is rewritten.
    a.batch_execute("CREATE INDEX big_n ON big (n); ALTER TABLE big ADD UNIQUE (id);")
        .await
        .unwrap();
    let found = rows(
        &a,
        "SELECT count(*) FROM big WHERE n = 3; SELECT n FROM big WHERE id = 10",
    )
    .await;
    assert_eq!(found, ["429", "3"]);
    let cross = a.simple_query("SELECT count(*) FROM big a, big b WHERE a.n + b.n = -1");
    pin_mut!(cross);
    let others = async {
        for _ in 0..10 {
            assert_eq!(rows(&b, "SELECT id FROM big WHERE id = 5").await, ["5"]);
        }
    };
    // All of them are answered before the long query ends.
    tokio::select! {
        biased;
        () = others => {}
        _ = cross => panic!("the long query ended first"),
    }
}

/// The rows of a result are those at its beginning, however late the client reads them.
#[tokio::test]
async fn changes_between_the_parts_of_a_result_do_not_show() {
    let server = Server::open().await;
    let (client, other) = (server.connect().await, server.connect().await);
    let create = "CREATE TABLE t (id int PRIMARY KEY, n int);
        INSERT INTO t SELECT g, g FROM generate_series(1, 3000) g; CREATE INDEX t_n ON t (n)";
    client.batch_execute(create).await.unwrap();
    let begin = "BEGIN; DECLARE c CURSOR FOR SELECT id FROM t WHERE n > 0 ORDER BY n";
    client.batch_execute(begin).await.unwrap();
    assert_eq!(rows(&client, "FETCH 2 FROM c").await, ["1", "2"]);
    let delete = "DELETE FROM t WHERE id > 2990";
    other.batch_execute(delete).await.unwrap();
    let change = "UPDATE t SET n = n + 5000 WHERE id < 10; DELETE FROM t WHERE id BETWEEN 1000 AND 2000";
    client.batch_execute(change).await.unwrap();
    let rest = rows(&client, "FETCH ALL FROM c").await;
    let expected: Vec<String> = (3..=3000).map(|id| id.to_string()).collect();
    assert_eq!(rest, expected);
    client.batch_execute("COMMIT").await.unwrap();
    assert_eq!(rows(&client, "SELECT count(*) FROM t").await, ["1989"]);
}

/// After a conflict, statements are replayed in the order in which they began.
#[tokio::test]
async fn rows_that_are_read_late_do_not_change_the_order_of_a_replay() {
    let server = Server::open().await;
    let (mut client, other) = (server.connect().await, server.connect().await);
    let create = "CREATE TABLE t (id int PRIMARY KEY, n int, x int); CREATE TABLE sums (n bigint);
        INSERT INTO t VALUES (1, 10, 0), (2, 20, 0)";
    client.batch_execute(create).await.unwrap();
    let transaction = client.transaction().await.unwrap();
    let update = "UPDATE t SET n = n + 1 RETURNING n";
    let portal = transaction.bind(update, &[]).await.unwrap();
    assert_eq!(transaction.query_portal(&portal, 1).await.unwrap().len(), 1);
    let insert = "INSERT INTO sums SELECT sum(n) FROM t";
    transaction.execute(insert, &[]).await.unwrap();
    assert_eq!(transaction.query_portal(&portal, 0).await.unwrap().len(), 1);
    other.batch_execute("UPDATE t SET x = 1").await.unwrap();
    transaction.commit().await.unwrap();
    assert_eq!(rows(&other, "SELECT n FROM sums").await, ["32"]);
}

#[tokio::test]
async fn temporary_relations_have_a_schema_of_their_own() {
    let server = Server::open().await;
    let (client, other) = (server.connect().await, server.connect().await);
    assert_eq!(
        code(&client, "SELECT * FROM pg_temp.x").await,
        SqlState::UNDEFINED_TABLE
    );
    let create = "CREATE TABLE pg_temp.x (a int); INSERT INTO pg_temp.x VALUES (1);
        CREATE VIEW pg_temp.v AS SELECT a + 1 FROM x; CREATE TEMP SEQUENCE s";
    client.batch_execute(create).await.unwrap();
    let found = "SELECT * FROM pg_temp.v; SELECT nextval('pg_temp.s')";
    assert_eq!(rows(&client, found).await, ["2", "1"]);
    assert_eq!(code(&other, "SELECT * FROM x").await, SqlState::UNDEFINED_TABLE);
    client
        .batch_execute("DROP TABLE pg_temp.x CASCADE")
        .await
        .unwrap();
    assert_eq!(code(&client, "SELECT * FROM x").await, SqlState::UNDEFINED_TABLE);
}

#[tokio::test]
async fn a_pool_gets_its_session_back_as_it_was() {
    let server = Server::open().await;
    let client = server
        .connect_with("application_name=pool options='-c statement_timeout=5s'")
        .await;
    let settings = "SELECT current_setting('application_name'), current_setting('statement_timeout'),
        current_setting('search_path'), coalesce(current_setting('my.own', true), '')";
    let initial = rows(&client, settings).await;
    assert_eq!(initial, ["pool|5s|\"$user\", public|"]);
    for reset in ["RESET ALL", "DISCARD ALL"] {
        let change = "SET application_name = 'other'; SET statement_timeout = 0; SET search_path = a;
            SET my.own = 'x'";
        client.batch_execute(change).await.unwrap();
        assert_eq!(rows(&client, settings).await, ["other|0|a|x"]);
        client.batch_execute(reset).await.unwrap();
        assert_eq!(rows(&client, settings).await, initial, "{reset}");
    }
    let open = "CREATE TEMP TABLE mine (id serial); INSERT INTO mine DEFAULT VALUES;
        PREPARE p AS SELECT 1; BEGIN; DECLARE c CURSOR WITH HOLD FOR SELECT 1; COMMIT";
    client.batch_execute(open).await.unwrap();
    client.batch_execute("DISCARD ALL").await.unwrap();
    assert_eq!(
        code(&client, "SELECT * FROM mine").await,
        SqlState::UNDEFINED_TABLE
    );
    let statement = code(&client, "EXECUTE p").await;
    assert_eq!(statement, SqlState::INVALID_SQL_STATEMENT_NAME);
    assert_eq!(code(&client, "FETCH c").await, SqlState::INVALID_CURSOR_NAME);
    let value = code(&client, "SELECT lastval()").await;
    assert_eq!(value, SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE);
    client
        .batch_execute("CREATE TEMP TABLE mine (id int)")
        .await
        .unwrap();
}

#[tokio::test]
async fn settings_change_the_running_transaction() {
    let server = Server::open().await;
    let client = server.connect().await;
    client
        .batch_execute("BEGIN; SET transaction_isolation = 'serializable'")
        .await
        .unwrap();
    assert_eq!(
        rows(&client, "SHOW transaction_isolation").await,
        ["serializable"]
    );
    client
        .batch_execute("COMMIT; BEGIN; SET transaction_read_only = on")
        .await
        .unwrap();
    let write = code(&client, "CREATE TABLE t (id int)").await;
    assert_eq!(write, SqlState::READ_ONLY_SQL_TRANSACTION);
    client.batch_execute("ROLLBACK").await.unwrap();
    assert_eq!(
        rows(&client, "SHOW transaction_isolation").await,
        ["repeatable read"]
    );
}

/// A rolled back change of the schema had the number that another session's change has now.
#[tokio::test]
async fn plans_of_a_rolled_back_schema_are_forgotten() {
    let server = Server::open().await;
    let (a, b) = (server.connect().await, server.connect().await);
    a.batch_execute("CREATE TABLE t (id int PRIMARY KEY)")
        .await
        .unwrap();
    let insert = a.prepare("INSERT INTO t VALUES ($1)").await.unwrap();
    a.batch_execute("BEGIN; TRUNCATE t").await.unwrap();
    a.execute(&insert, &[&1]).await.unwrap();
    a.batch_execute("ROLLBACK").await.unwrap();
    b.batch_execute("CREATE TABLE s (id int)").await.unwrap();
    a.execute(&insert, &[&2]).await.unwrap();
    assert_eq!(rows(&b, "SELECT id FROM t").await, ["2"]);
}

#[tokio::test]
async fn prepared_queries_for_single_rows_see_the_latest_state() {
    let server = Server::open().await;
    let (a, b) = (server.connect().await, server.connect().await);
    b.batch_execute(
        "CREATE TABLE t (id int PRIMARY KEY, a int, b text); INSERT INTO t VALUES (1, 1, 'x'), (2, 5, 'y')",
    )
    .await
    .unwrap();
    let query = a
        .prepare("SELECT b, a + 1 FROM t WHERE id = $1 AND a < 5")
        .await
        .unwrap();
    for number in 1..4 {
        let row = a.query_one(&query, &[&1]).await.unwrap();
        assert_eq!((row.get(0), row.get(1)), ("x", number + 1));
        assert!(a.query(&query, &[&2]).await.unwrap().is_empty());
        b.batch_execute("UPDATE t SET a = a + 1 WHERE id = 1")
            .await
            .unwrap();
    }
    // The rows get another storage id.
    b.batch_execute(
        "BEGIN; CREATE TABLE s AS SELECT * FROM t; TRUNCATE t; INSERT INTO t VALUES (1, 0, 'z'); COMMIT",
    )
    .await
    .unwrap();
    let row = a.query_one(&query, &[&1]).await.unwrap();
    assert_eq!((row.get(0), row.get(1)), ("z", 1));
    // Within a transaction, the snapshot counts.
    a.batch_execute("BEGIN; SELECT 1 FROM t").await.unwrap();
    b.batch_execute("DELETE FROM t").await.unwrap();
    assert_eq!(a.query(&query, &[&1]).await.unwrap().len(), 1);
    a.batch_execute("COMMIT").await.unwrap();
    assert!(a.query(&query, &[&1]).await.unwrap().is_empty());
}
