//! The message FunctionCall. With `POSTGRES_ADDRESS=127.0.0.1:5432`, the test runs against
//! PostgreSQL.

use bytes::{BufMut, BytesMut};
use postgres_protocol::message::frontend;

use crate::blocks::wire::Wire;
use crate::server::Server;

const TEXT: i16 = 0;
const BINARY: i16 = 1;

async fn oid_of(wire: &mut Wire, name: &str) -> u32 {
    let mut out = BytesMut::new();
    frontend::query(
        &format!("SELECT min(oid::int) FROM pg_proc WHERE proname = '{name}'"),
        &mut out,
    )
    .unwrap();
    let responses = wire.responses(&out).await;
    let (_, row) = responses.iter().find(|(kind, _)| *kind == b'D').unwrap();
    String::from_utf8_lossy(&row[6..]).parse().unwrap()
}

/// The result, or the code of the error. Arguments and result have the same format.
async fn call(wire: &mut Wire, function: u32, format: i16, arguments: &[&[u8]]) -> Result<Vec<u8>, String> {
    let mut body = BytesMut::new();
    body.put_u32(function);
    [1, format, arguments.len() as i16]
        .into_iter()
        .for_each(|field| body.put_i16(field));
    for argument in arguments {
        body.put_u32(argument.len() as u32);
        body.put_slice(argument);
    }
    body.put_i16(format);
    let message = [&b"F"[..], &(body.len() as u32 + 4).to_be_bytes(), &body].concat();
    let (kind, body) = wire.responses(&message).await.remove(0);
    if kind == b'V' {
        return Ok(body[4..].to_vec());
    }
    let code = body
        .split(|byte| *byte == 0)
        .find_map(|field| field.strip_prefix(b"C"));
    Err(String::from_utf8_lossy(code.unwrap()).into_owned())
}

#[tokio::test]
async fn functions_are_called_by_their_oids() {
    let server = Server::open().await;
    let address = std::env::var("POSTGRES_ADDRESS").map_or(server.address, |other| other.parse().unwrap());
    let wire = &mut Wire::connect(address).await;
    let (create, open) = (oid_of(wire, "lo_creat").await, oid_of(wire, "lo_open").await);
    let (read, write) = (oid_of(wire, "loread").await, oid_of(wire, "lowrite").await);
    let (series, unlink) = (
        oid_of(wire, "generate_series").await,
        oid_of(wire, "lo_unlink").await,
    );
    let (zero, contents) = (0_i32.to_be_bytes(), vec![7; 300_000]);

    // Outside of a block, a call commits.
    let object = call(wire, create, BINARY, &[&zero]).await.unwrap();
    wire.send("Q BEGIN").await;
    for number in [0_i32, 1] {
        let opened = call(wire, open, BINARY, &[&object, &0x6_0000_i32.to_be_bytes()]).await;
        assert_eq!(opened.unwrap(), number.to_be_bytes());
    }
    let length = call(wire, write, BINARY, &[&zero, &contents]).await.unwrap();
    assert_eq!(call(wire, read, TEXT, &[b"1", b"2"]).await.unwrap(), b"\\x0707");
    let rest = call(wire, read, BINARY, &[&1_i32.to_be_bytes(), &length]).await;
    assert!(rest.unwrap() == contents[2..]);
    assert_eq!(call(wire, read, BINARY, &[&zero]).await.unwrap_err(), "08P01");
    assert_eq!(call(wire, create, BINARY, &[&zero]).await.unwrap_err(), "25P02");
    wire.send("Q ROLLBACK").await;

    assert_eq!(call(wire, 1, TEXT, &[]).await.unwrap_err(), "42883");
    assert_eq!(
        call(wire, series, TEXT, &[b"1", b"2"]).await.unwrap_err(),
        "0A000"
    );
    assert_eq!(
        call(wire, unlink, BINARY, &[&object]).await.unwrap(),
        1_i32.to_be_bytes()
    );

    wire.send("Q BEGIN; CREATE FUNCTION twice(text) RETURNS text RETURN $1 || $1")
        .await;
    let twice = oid_of(wire, "twice").await;
    assert_eq!(call(wire, twice, TEXT, &[b"ab"]).await.unwrap(), b"abab");

    // An OID keeps its function when another one takes the name.
    wire.send("Q ALTER FUNCTION twice RENAME TO doubled; CREATE FUNCTION twice(text) RETURNS text RETURN $1")
        .await;
    assert_eq!(call(wire, twice, TEXT, &[b"ab"]).await.unwrap(), b"abab");

    wire.send("Q CREATE FUNCTION second(VARIADIC int[]) RETURNS int RETURN $1[2]")
        .await;
    let second = oid_of(wire, "second").await;
    assert_eq!(call(wire, second, TEXT, &[b"{4,5}"]).await.unwrap(), b"5");
}
