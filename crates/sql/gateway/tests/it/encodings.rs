//! Clients with other encodings than UTF-8. With `POSTGRES_ADDRESS=host:port`, that PostgreSQL
//! server is asked instead, which checks the expected values.

use bytes::{BufMut, BytesMut};

use crate::blocks::wire::Wire;
use crate::server::Server;

fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    let mut message = BytesMut::new();
    message.put_u8(kind);
    message.put_u32(u32::try_from(body.len() + 4).unwrap());
    message.put_slice(body);
    message.to_vec()
}

fn query(text: &[u8]) -> Vec<u8> {
    message(b'Q', &[text, b"\0"].concat())
}

/// A statement with one parameter, which has the format of the result.
fn extended(text: &[u8], format: u8, value: &[u8]) -> Vec<u8> {
    let length = u32::try_from(value.len()).unwrap().to_be_bytes();
    let bind = [
        b"\0\x95\x5c\0\0\x01\0",
        &[format, 0, 1][..],
        &length,
        value,
        &[0, 1, 0, format],
    ];
    [
        message(b'P', &[b"\x95\x5c\0", text, b"\0\0\0"].concat()),
        message(b'B', &bind.concat()),
        message(b'E', &[0; 5]),
        message(b'C', b"S\x95\x5c\0"),
        message(b'S', b""),
    ]
    .concat()
}

/// In Shift JIS, `95 5c` is 表, whose second byte is that of the backslash.
#[tokio::test]
async fn all_texts_of_the_protocol_are_converted() {
    let server = Server::open().await;
    let address = std::env::var("POSTGRES_ADDRESS").map_or(server.address, |given| given.parse().unwrap());
    let mut wire = Wire::connect(address).await;
    let array = b"\0\0\0\x01\0\0\0\x01\0\0\0\x19\0\0\0\x02\0\0\0\x01\xff\xff\xff\xff\0\0\0\x02\x95\x5c";
    let copy = [
        query(b"COPY t FROM STDIN"),
        message(b'd', b"a\x95"),
        message(b'd', b"\x5c\n"),
        message(b'c', b""),
    ];
    // What is sent, the type of one response, and a part of it.
    let exchanges: [(Vec<u8>, u8, &[u8]); 18] = [
        (query(b"SET NAMES 'shift_jis'"), b'S', b"client_encoding\0SJIS\0"),
        (query(b"SELECT ascii(E'\x95\x5c')"), b'D', b"34920"),
        (query(b"SELECT chr(34920)"), b'D', b"\0\x02\x95\x5c"),
        (query(b"SELECT 1 AS \x95\x5c, 2 AS b"), b'T', b"\0\x02\x95\x5c\0"),
        (query(b"SELECT \x95\x5c"), b'E', b"\"\x95\x5c\""),
        (query(b"SELECT chr(233)"), b'E', b"C22P05\0"),
        (query(b"SELECT '\x95 '"), b'E', b"C22021\0"),
        (
            query(b"LISTEN \x95\x5c; NOTIFY \x95\x5c, '\xb1'"),
            b'A',
            b"\x95\x5c\0\xb1\0",
        ),
        (extended(b"SELECT ascii($1)", 0, b"\x95\x5c"), b'D', b"34920"),
        (
            extended(b"SELECT $1::jsonb || '1'", 1, b"\x01\"\x95\x5c\""),
            b'D',
            b"\x01[\"\x95\x5c\", 1]",
        ),
        (extended(b"SELECT $1::text[]", 1, array), b'D', array),
        (extended(b"SELECT $1::bytea", 1, b"\x95 "), b'D', b"\0\x02\x95 "),
        (query(b"CREATE TEMP TABLE t (a text)"), b'C', b"CREATE TABLE"),
        (copy.concat(), b'C', b"COPY 1"),
        (query(b"COPY t TO STDOUT"), b'd', b"a\x95\x5c\n"),
        (
            query(b"COPY t TO STDOUT (ENCODING 'EUC_JP')"),
            b'd',
            b"a\xc9\xbd\n",
        ),
        (
            query(b"BEGIN; SET LOCAL client_encoding = UTF8; TABLE t"),
            b'D',
            "a表".as_bytes(),
        ),
        (query(b"COMMIT; TABLE t"), b'D', b"a\x95\x5c"),
    ];
    for (sent, kind, part) in exchanges {
        let responses = wire.responses(&sent).await;
        let has_part = |body: &[u8]| body.windows(part.len()).any(|window| window == part);
        let is_found = responses
            .iter()
            .any(|(found, body)| *found == kind && has_part(body));
        assert!(is_found, "{}: {responses:?}", sent.escape_ascii());
    }
}

/// There are enough messages for the server to join them.
#[tokio::test]
async fn copy_reports_its_first_faulty_row_and_skips_the_other_messages() {
    let server = Server::open().await;
    let address = std::env::var("POSTGRES_ADDRESS").map_or(server.address, |given| given.parse().unwrap());
    let mut wire = Wire::connect(address).await;
    wire.responses(&query(b"CREATE TEMP TABLE t (a int CHECK (a > 0))"))
        .await;
    let good = message(b'd', b"1\n").repeat(200);
    // Two rows among the good ones, the type of the last response, and a part of it.
    let cases: [(&[u8], &[u8], u8, &str); 4] = [
        (b"x\n", b"\x95 \n", b'E', "C22P02"),
        (b"0\n", b"\x95 \n", b'E', "C23514"),
        (b"\x95 \n", b"x\n", b'E', "C22021"),
        (b"2\n", b"3\n", b'C', "COPY 402"),
    ];
    for (first, second, kind, part) in cases {
        let sent = [
            query(b"COPY t FROM STDIN (ENCODING 'SJIS')"),
            good.clone(),
            message(b'd', first),
            message(b'd', second),
            good.clone(),
            message(b'c', b""),
        ];
        let responses = wire.responses(&sent.concat()).await;
        let kinds: Vec<u8> = responses.iter().map(|(kind, _)| *kind).collect();
        assert_eq!(kinds, [b'G', kind], "{responses:?}");
        assert!(
            String::from_utf8_lossy(&responses[1].1).contains(part),
            "{responses:?}"
        );
    }
}

#[tokio::test]
async fn copy_reports_the_row_before_unconvertible_bytes_however_it_ends() {
    let server = Server::open().await;
    let mut wire = Wire::connect(server.address).await;
    wire.responses(&query(b"CREATE TEMP TABLE t (a int NOT NULL)"))
        .await;
    for (kind, row, code) in [
        ("text", "\\N\n", "C23502"),
        ("text", "x\r\n", "C22P02"),
        ("text", "x\r", "C22P02"),
        ("csv", "\"x\"\n", "C22P02"),
        ("text", "1\r\n", "C22021"),
    ] {
        let copy = format!("COPY t FROM STDIN (FORMAT {kind}, ENCODING 'SJIS')");
        let mut data = row.as_bytes().to_vec();
        data.extend_from_slice(b"1\x95 \n");
        let sent = [query(copy.as_bytes()), message(b'd', &data), message(b'c', b"")];
        let responses = wire.responses(&sent.concat()).await;
        let report = String::from_utf8_lossy(&responses[1].1);
        assert!(report.contains(code), "{row:?}: {report}");
    }
}
