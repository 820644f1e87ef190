//! What drivers do with statements and portals that they have named in the protocol.

use bytes::{Buf, BytesMut};
use postgres_protocol::IsNull;
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::server::Server;

/// A connection that sends what a test wants.
struct Raw {
    stream: TcpStream,
    out: BytesMut,
}

impl Raw {
    async fn connect(server: &Server) -> Self {
        let mut raw = Self {
            stream: TcpStream::connect(server.address).await.unwrap(),
            out: BytesMut::new(),
        };
        let parameters = [("user", "me"), ("database", "meridian")];
        frontend::startup_message(parameters, &mut raw.out).unwrap();
        raw.answers().await;
        raw
    }

    async fn query(&mut self, text: &str) -> Vec<String> {
        frontend::query(text, &mut self.out).unwrap();
        self.answers().await
    }

    /// Binds a portal without parameters.
    fn bind(&mut self, portal: &str, statement: &str) {
        let none: [(); 0] = [];
        let write = |(), _: &mut BytesMut| Ok(IsNull::Yes);
        let bound = frontend::bind(portal, statement, [], none, write, [], &mut self.out);
        assert!(bound.is_ok());
    }

    /// Sends everything. Returns the rows, tags and errors up to ReadyForQuery, as they are sent.
    async fn answers(&mut self) -> Vec<String> {
        self.stream.write_all(&self.out).await.unwrap();
        self.out.clear();
        let mut answers = Vec::new();
        loop {
            let kind = self.stream.read_u8().await.unwrap();
            let length = self.stream.read_u32().await.unwrap() as usize - 4;
            let mut body = vec![0; length];
            self.stream.read_exact(&mut body).await.unwrap();
            let mut body = body.as_slice();
            match kind {
                b'Z' => return answers,
                // The number of columns, and the length of the first one.
                b'D' => body.advance(6),
                b'C' | b'E' => {}
                _ => continue,
            }
            answers.push(String::from_utf8_lossy(body).trim_end_matches('\0').to_owned());
        }
    }
}

#[tokio::test]
async fn sql_knows_the_statements_and_portals_of_the_protocol() {
    let server = Server::open().await;
    let mut raw = Raw::connect(&server).await;
    frontend::parse(
        "numbers",
        "SELECT n FROM generate_series(1, 6) n",
        [],
        &mut raw.out,
    )
    .unwrap();
    frontend::sync(&mut raw.out);
    raw.answers().await;
    let explained = raw.query("EXPLAIN (COSTS OFF) EXECUTE numbers").await;
    assert_eq!(explained, ["Function Scan", "EXPLAIN"]);
    let executed = raw.query("EXECUTE numbers").await;
    assert_eq!(executed.len(), 7);

    assert_eq!(raw.query("BEGIN").await, ["BEGIN"]);
    raw.bind("portal", "numbers");
    frontend::execute("portal", 1, &mut raw.out).unwrap();
    frontend::sync(&mut raw.out);
    assert_eq!(raw.answers().await, ["1"]);
    assert_eq!(raw.query("MOVE FORWARD 2 portal").await, ["MOVE 2"]);
    assert_eq!(raw.query("FETCH 1 FROM portal").await, ["4", "FETCH 1"]);
    frontend::execute("portal", 0, &mut raw.out).unwrap();
    frontend::sync(&mut raw.out);
    assert_eq!(raw.answers().await, ["5", "6", "SELECT 2"]);
    assert_eq!(raw.query("MOVE ALL IN portal").await, ["MOVE 0"]);
    let refused = raw.query("FETCH BACKWARD 1 FROM portal").await;
    assert!(refused[0].contains("cursor can only scan forward"), "{refused:?}");
    assert_eq!(raw.query("COMMIT").await, ["ROLLBACK"]);

    // Without it in the protocol, SQL does not know it, either.
    frontend::close(b'S', "numbers", &mut raw.out).unwrap();
    frontend::sync(&mut raw.out);
    raw.answers().await;
    let refused = raw.query("EXECUTE numbers").await;
    assert!(refused[0].contains("does not exist"), "{refused:?}");
}

/// From its second time on, the statement is an instance of a template.
#[tokio::test]
async fn a_locking_join_that_is_read_in_parts_has_its_own_literals() {
    let server = Server::open().await;
    let mut raw = Raw::connect(&server).await;
    raw.query("SET meridian.read_committed = on").await;
    raw.query("CREATE TABLE t (id int PRIMARY KEY, n int)").await;
    raw.query("INSERT INTO t SELECT i, 10 * i FROM generate_series(1, 9) i")
        .await;
    for low in 1..=5 {
        let query = format!(
            "SELECT b.n FROM t a JOIN t b USING (id) WHERE id > {low} \
            AND id IN (SELECT id FROM t WHERE id < 9) ORDER BY id FOR UPDATE OF a"
        );
        raw.query("BEGIN").await;
        frontend::parse("", &query, [], &mut raw.out).unwrap();
        raw.bind("", "");
        frontend::execute("", 1, &mut raw.out).unwrap();
        frontend::sync(&mut raw.out);
        assert_eq!(raw.answers().await, [(10 * (low + 1)).to_string()]);
        assert_eq!(raw.query("COMMIT").await, ["COMMIT"]);
    }
}
