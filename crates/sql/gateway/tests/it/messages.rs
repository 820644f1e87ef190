//! The messages of the protocol, one by one. With `POSTGRES_ADDRESS=127.0.0.1:5432`, the tests run
//! against PostgreSQL, where all but the last pass, too.

use bytes::BytesMut;
use postgres_protocol::message::frontend;

use crate::blocks::wire::Wire;
use crate::server::Server;

async fn connect() -> (Server, Wire) {
    let server = Server::open().await;
    let address = std::env::var("POSTGRES_ADDRESS").map_or(server.address, |other| other.parse().unwrap());
    (server, Wire::connect(address).await)
}

/// The types of the responses: CopyData with its length, and CommandComplete with its tag.
async fn shown(wire: &mut Wire, out: &[u8]) -> String {
    let responses = wire
        .responses(out)
        .await
        .into_iter()
        .map(|(kind, body)| match kind {
            b'd' => format!("d{}", body.len()),
            b'C' => format!("({})", String::from_utf8_lossy(&body).trim_end_matches('\0')),
            _ => char::from(kind).to_string(),
        });
    Vec::from_iter(responses).join(" ")
}

#[tokio::test]
async fn copy_sends_one_row_in_each_message() {
    let (_server, mut wire) = connect().await;
    let many = format!("H d29 {}d2 c (COPY 3000)", "d10 ".repeat(2_999));
    for (query, options, expected) in [
        ("VALUES (1), (NULL)", "binary", "H d29 d6 d2 c (COPY 2)"),
        ("SELECT 1 WHERE false", "binary", "H d21 c (COPY 0)"),
        ("SELECT", "binary", "H d21 d2 c (COPY 1)"),
        ("SELECT generate_series(1, 3000)", "binary", many.as_str()),
        ("SELECT repeat('x', 300000)", "binary", "H d300025 d2 c (COPY 1)"),
        ("VALUES (E'a\\nb'), ('')", "csv header", "H d8 d6 d3 c (COPY 2)"),
        ("SELECT 1 AS n WHERE false", "(header)", "H d2 c (COPY 0)"),
        ("SELECT", "", "H d1 c (COPY 1)"),
    ] {
        let mut out = BytesMut::new();
        frontend::query(&format!("COPY ({query}) TO STDOUT {options}"), &mut out).unwrap();
        assert_eq!(shown(&mut wire, &out).await, expected, "{query}");
    }
}

#[tokio::test]
async fn a_cursor_is_a_portal() {
    let (_server, mut wire) = connect().await;
    for opening in [
        r#"BEGIN; DECLARE "My rows" CURSOR FOR VALUES (1), (2), (3)"#,
        r#"DECLARE "My rows" CURSOR WITH HOLD FOR VALUES (1), (2), (3)"#,
        "BEGIN; DO $$ DECLARE c refcursor := 'My rows'; BEGIN OPEN c FOR VALUES (1), (2), (3); END $$",
    ] {
        wire.send(&format!("Q {opening}")).await;
        let mut out = BytesMut::new();
        frontend::describe(b'P', "My rows", &mut out).unwrap();
        for limit in [2, 2, 0] {
            frontend::execute("My rows", limit, &mut out).unwrap();
        }
        for _ in 0..2 {
            frontend::close(b'P', "My rows", &mut out).unwrap();
        }
        frontend::sync(&mut out);
        assert_eq!(
            shown(&mut wire, &out).await,
            "T D D s D (SELECT 1) (SELECT 0) 3 3",
            "{opening}"
        );
        let left = wire
            .send(r#"Q SELECT name FROM pg_cursors; FETCH "My rows""#)
            .await;
        assert!(
            left.contains("error 34000") && !left.contains("My rows"),
            "{left}"
        );
        wire.send("Q ROLLBACK").await;
    }
}

#[tokio::test]
async fn copy_warns_of_what_may_be_a_misread_file() {
    let (_server, mut wire) = connect().await;
    wire.send("Q CREATE TEMP TABLE t (k text, v text)").await;
    for (options, data, expected) in [
        ("csv header", "k", "G N (COPY 0)"),
        ("csv header", "k,v", "G (COPY 0)"),
        ("csv", "\u{feff}a,1\n", "G N (COPY 1)"),
        ("csv", "a,1\n", "G (COPY 1)"),
    ] {
        let mut out = BytesMut::new();
        frontend::query(&format!("COPY t FROM STDIN {options}"), &mut out).unwrap();
        frontend::CopyData::new(data.as_bytes()).unwrap().write(&mut out);
        frontend::copy_done(&mut out);
        assert_eq!(shown(&mut wire, &out).await, expected, "{data}");
    }
}
