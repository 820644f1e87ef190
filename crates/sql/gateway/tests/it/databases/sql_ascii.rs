//! Databases in SQL_ASCII. The expected values are PostgreSQL's.

use bytes::Bytes;
use futures::{SinkExt, TryStreamExt};
use tokio_postgres::error::SqlState;

use crate::server::{Server, code, rows};

#[tokio::test]
async fn any_bytes_come_back_and_count_as_bytes() {
    let server = Server::open().await;
    let create = "CREATE DATABASE raw ENCODING 'SQL_ASCII' LOCALE 'C' TEMPLATE template0";
    rows(&server.connect().await, create).await;
    let raw = server.try_connect("raw").await.unwrap();
    rows(
        &raw,
        "CREATE TABLE file (name text PRIMARY KEY); SET client_encoding = 'SQL_ASCII'",
    )
    .await;
    let mut sink = Box::pin(raw.copy_in("COPY file FROM STDIN").await.unwrap());
    sink.send(Bytes::from_static(b"\xff\xfe\ncaf\xe9\ncaf\\303\\251\n"))
        .await
        .unwrap();
    sink.as_mut().finish().await.unwrap();
    let out = raw
        .copy_out("COPY (SELECT * FROM file ORDER BY 1) TO STDOUT")
        .await
        .unwrap();
    let lines: Vec<Bytes> = out.try_collect().await.unwrap();
    assert_eq!(lines.concat(), b"caf\xc3\xa9\ncaf\xe9\n\xff\xfe\n");
    let query = "SELECT name, length(name), octet_length(name) FROM file WHERE name = $1";
    let row = raw.query_one(query, &[&"café"]).await.unwrap();
    assert_eq!((row.get(0), row.get(1), row.get(2)), ("café", 5, 5));
    let query = r"SELECT name::bytea, upper(name)::bytea, ascii(substr(name, 4)), md5(name) = md5('\x636166e9'::bytea),
        convert_to(name, 'LATIN1'), name = 'caf' || chr(233) AND name ~ '[\x80-\xff]' FROM file WHERE name = E'caf\351'";
    assert_eq!(
        rows(&raw, query).await,
        [r"\x636166e9|\x434146e9|233|t|\x636166e9|t"]
    );
    // A job computes the entries of this index.
    rows(&raw, "CREATE INDEX CONCURRENTLY ON file ((name::bytea))").await;
    let query = r"SET enable_seqscan = off; SELECT length(name) FROM file WHERE name::bytea = '\x636166e9'";
    assert_eq!(rows(&raw, query).await, ["4"]);
    // Escapes stand for bytes in the bodies of routines, too.
    let routines = r"CREATE FUNCTION quoted() RETURNS text LANGUAGE sql AS $$ SELECT E'\xc3\xa9' $$;
        CREATE FUNCTION called() RETURNS text LANGUAGE sql AS $$ SELECT 1; SELECT E'\xff' $$;
        CREATE FUNCTION unquoted() RETURNS text RETURN E'\xfe';
        CREATE FUNCTION dynamic(OUT s text) LANGUAGE plpgsql AS $$ BEGIN EXECUTE $q$SELECT E'\xfd'$q$ INTO s; END $$";
    rows(&raw, routines).await;
    let query = "SELECT length(quoted()), (called() || unquoted() || dynamic())::bytea";
    assert_eq!(rows(&raw, query).await, [r"2|\xfffefd"]);
    // A client in UTF-8 gets only what is valid there.
    rows(&raw, "SET client_encoding = 'UTF8'").await;
    assert_eq!(
        rows(&raw, "SELECT name FROM file WHERE length(name) = 5").await,
        ["café"]
    );
    for (statement, expected) in [
        ("SELECT name FROM file", SqlState::CHARACTER_NOT_IN_REPERTOIRE),
        (r"SELECT U&'\00e9'", SqlState::FEATURE_NOT_SUPPORTED),
        (r#"SELECT 'a' COLLATE "de-x-icu""#, SqlState::UNDEFINED_OBJECT),
        (
            "CREATE DATABASE d TEMPLATE raw ENCODING 'UTF8'",
            SqlState::INVALID_PARAMETER_VALUE,
        ),
    ] {
        assert_eq!(code(&raw, statement).await, expected, "{statement}");
    }
}

#[tokio::test]
async fn texts_and_passphrases_are_encrypted_as_their_bytes() {
    let server = Server::open().await;
    let create = "CREATE DATABASE raw ENCODING 'SQL_ASCII' LOCALE 'C' TEMPLATE template0";
    rows(&server.connect().await, create).await;
    let raw = server.try_connect("raw").await.unwrap();
    rows(&raw, "CREATE EXTENSION pgcrypto").await;
    let query = r"SELECT pgp_sym_decrypt_bytea(pgp_sym_encrypt('é', 'k'), 'k'),
        pgp_sym_decrypt(pgp_sym_encrypt(E'\xff', 'k'), 'k')::bytea";
    assert_eq!(rows(&raw, query).await, [r"\xc3a9|\xff"]);
    // PostgreSQL has written this message.
    let query = "SELECT pgp_sym_decrypt(decode('\
        c30d04070302b6e2539fc0c4d5bb79d236018343e25c3eb4a3af8a162a05dd0d4143e682c01737c42192ba894867\
        bf57a3405c9f524353e3e59107cdc1e208ba5c22f50e2d5741', 'hex'), 'é')";
    assert_eq!(rows(&raw, query).await, ["hello"]);
}

#[tokio::test]
async fn the_stored_characters_of_bytes_do_not_show() {
    let server = Server::open().await;
    let create = "CREATE DATABASE raw ENCODING 'SQL_ASCII' LOCALE 'C' TEMPLATE template0";
    rows(&server.connect().await, create).await;
    let raw = server.try_connect("raw").await.unwrap();
    let query = r#"SELECT xpath('/a', '<a b="é"/>')::text ~ 'é', varcharsend('é'), json_send('"é"')"#;
    assert_eq!(rows(&raw, query).await, [r"t|\xc3a9|\x22c3a922"]);
}
