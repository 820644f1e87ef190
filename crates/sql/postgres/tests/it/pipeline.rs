//! Messages that a client sends before it reads, with errors among them.

use bytes::{Buf, BytesMut};
use postgres_protocol::IsNull;
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::fake::Running;

/// A connection that sends what a test wants.
pub struct Raw {
    pub stream: TcpStream,
    pub out: BytesMut,
    input: BytesMut,
    /// The pid and the secret key, for cancel requests.
    key: (i32, i32),
}

impl Raw {
    pub async fn connect(server: &Running) -> Self {
        let mut raw = Self {
            stream: TcpStream::connect(server.address).await.unwrap(),
            out: BytesMut::new(),
            input: BytesMut::new(),
            key: (0, 0),
        };
        frontend::startup_message([("user", "alice")], &mut raw.out).unwrap();
        raw.answers().await;
        raw
    }

    pub fn query(&mut self, text: &str) -> &mut Self {
        frontend::query(text, &mut self.out).unwrap();
        self
    }

    fn parse(&mut self, name: &str, text: &str) -> &mut Self {
        frontend::parse(name, text, [], &mut self.out).unwrap();
        self
    }

    fn bind(&mut self, portal: &str, statement: &str) -> &mut Self {
        let none: [(); 0] = [];
        let write = |(), _: &mut BytesMut| Ok(IsNull::Yes);
        let bound = frontend::bind(portal, statement, [], none, write, [], &mut self.out);
        assert!(bound.is_ok());
        self
    }

    fn describe(&mut self, kind: u8, name: &str) -> &mut Self {
        frontend::describe(kind, name, &mut self.out).unwrap();
        self
    }

    fn close(&mut self, kind: u8, name: &str) -> &mut Self {
        frontend::close(kind, name, &mut self.out).unwrap();
        self
    }

    fn execute(&mut self, portal: &str, limit: i32) -> &mut Self {
        frontend::execute(portal, limit, &mut self.out).unwrap();
        self
    }

    fn sync(&mut self) -> &mut Self {
        frontend::sync(&mut self.out);
        self
    }

    pub async fn send(&mut self) {
        self.stream.write_all(&self.out).await.unwrap();
        self.out.clear();
    }

    /// Sends everything, and returns the answers up to ReadyForQuery in short.
    pub async fn answers(&mut self) -> String {
        self.send().await;
        let mut answers = Vec::new();
        loop {
            while let Some((kind, body)) = self.message() {
                answers.push(match kind {
                    b'1' => "parsed".to_owned(),
                    b'2' => "bound".to_owned(),
                    b'3' => "closed".to_owned(),
                    b'n' => "no columns".to_owned(),
                    b'T' => "columns".to_owned(),
                    b't' => "parameters".to_owned(),
                    b'D' => "row".to_owned(),
                    b's' => "suspended".to_owned(),
                    b'I' => "empty".to_owned(),
                    b'C' => body.trim_end_matches('\0').to_owned(),
                    b'E' => {
                        let code = body.split('\0').find_map(|field| field.strip_prefix('C'));
                        code.unwrap().to_owned()
                    }
                    b'Z' => {
                        answers.push(format!("ready {body}"));
                        return answers.join(", ");
                    }
                    _ => continue,
                });
            }
            let read = self.stream.read_buf(&mut self.input).await.unwrap();
            assert!(read > 0, "the server has ended the connection after {answers:?}");
        }
    }

    fn message(&mut self) -> Option<(u8, String)> {
        let &[kind, a, b, c, d] = self.input.first_chunk()?;
        let length = u32::from_be_bytes([a, b, c, d]) as usize;
        if self.input.len() <= length {
            return None;
        }
        if kind == b'K' {
            let mut key = &self.input[5..];
            self.key = (key.get_i32(), key.get_i32());
        }
        let mut message = self.input.split_to(length + 1);
        message.advance(5);
        Some((kind, String::from_utf8_lossy(&message).into_owned()))
    }
}

/// The answers are those of PostgreSQL 15 to the same messages.
#[tokio::test]
async fn an_error_skips_the_rest_of_its_pipeline() {
    let server = Running::open().await;
    let mut client = Raw::connect(&server).await;
    client.parse("", "SELECT 'a'").bind("", "").execute("", 0);
    client.parse("", "SELECT error").bind("", "").execute("", 0);
    client.parse("", "SELECT 'b'").bind("", "").execute("", 0).sync();
    let expected = "parsed, bound, row, SELECT 1, parsed, bound, 23505, ready I";
    assert_eq!(client.answers().await, expected);
    client.parse("", "SELECT 'a'; SELECT 'b'").sync();
    assert_eq!(client.answers().await, "42601, ready I");
    client.bind("", "missing").sync().execute("missing", 0).sync();
    assert_eq!(client.answers().await, "26000, ready I");
    assert_eq!(client.answers().await, "34000, ready I");
    client.query("SELECT 'a'; SELECT error; SELECT 'b'");
    assert_eq!(client.answers().await, "columns, row, SELECT 1, 23505, ready I");
}

#[tokio::test]
async fn errors_do_not_wait_for_the_end_of_the_pipeline() {
    let server = Running::open().await;
    let mut client = Raw::connect(&server).await;
    client.parse("", "SELECT 'a").send().await;
    client.stream.readable().await.unwrap();
    assert_eq!(client.sync().answers().await, "42601, ready I");
}

/// PostgreSQL sends the tag first, because its commits hardly ever fail.
#[tokio::test]
async fn an_error_at_the_commit_replaces_the_tag() {
    let server = Running::open().await;
    let mut client = Raw::connect(&server).await;
    client.query("SELECT 'a'; SELECT conflict");
    assert_eq!(
        client.answers().await,
        "columns, row, SELECT 1, columns, row, 40001, ready I"
    );
    client.parse("", "SELECT 'a'").bind("", "").execute("", 0);
    client
        .parse("", "SELECT conflict")
        .bind("", "")
        .execute("", 0)
        .sync();
    let expected = "parsed, bound, row, SELECT 1, parsed, bound, row, 40001, ready I";
    assert_eq!(client.answers().await, expected);
}

#[tokio::test]
async fn statements_and_portals_have_names() {
    let server = Running::open().await;
    let mut client = Raw::connect(&server).await;
    client.parse("s", "SELECT counting").describe(b'S', "s").sync();
    assert_eq!(client.answers().await, "parsed, parameters, columns, ready I");
    client.parse("s", "SELECT 'x'").sync();
    assert_eq!(client.answers().await, "42P05, ready I");
    // Outside of a transaction block, a portal ends with Sync.
    client.bind("p", "s").describe(b'P', "p").execute("p", 2).sync();
    assert_eq!(
        client.answers().await,
        "bound, columns, row, row, suspended, ready I"
    );
    client.execute("p", 2).sync();
    assert_eq!(client.answers().await, "34000, ready I");
    client.query("BEGIN");
    client.answers().await;
    client.bind("p", "s").execute("p", 9).sync();
    client.answers().await;
    client.execute("p", 9).execute("p", 9).sync();
    assert_eq!(client.answers().await, "row, SELECT 1, SELECT 0, ready T");
    client.close(b'P', "p").execute("p", 0).sync();
    assert_eq!(client.answers().await, "closed, 34000, ready E");
    client.query("ROLLBACK");
    client.answers().await;
    client.query("BEGIN; SELECT error").answers().await;
    assert_eq!(client.query("DEALLOCATE s").answers().await, "25P02, ready E");
    client.query("ROLLBACK").answers().await;
    client.query("DEALLOCATE s");
    assert_eq!(client.answers().await, "DEALLOCATE, ready I");
    client.bind("", "s").sync();
    assert_eq!(client.answers().await, "26000, ready I");
}

#[tokio::test]
async fn a_malformed_query_is_answered_after_the_statement_before_it() {
    let server = Running::open().await;
    let mut client = Raw::connect(&server).await;
    client.parse("", "BEGIN").bind("", "").execute("", 0);
    client.out.extend_from_slice(b"Q\0\0\0\x0cSELECT 1");
    assert_eq!(client.answers().await, "parsed, bound, BEGIN, 08P01, ready E");
    assert_eq!(client.query("ROLLBACK").answers().await, "ROLLBACK, ready I");
}

#[tokio::test]
async fn statements_without_rows_say_so() {
    let server = Running::open().await;
    let mut client = Raw::connect(&server).await;
    client.parse("", "").bind("", "").describe(b'P', "");
    client.execute("", 0).execute("", 0).sync();
    assert_eq!(
        client.answers().await,
        "parsed, bound, no columns, empty, empty, ready I"
    );
    client.describe(b'X', "").sync();
    assert_eq!(client.answers().await, "08P01, ready I");
    client
        .parse("", "BEGIN")
        .bind("", "")
        .execute("", 0)
        .execute("", 0)
        .sync();
    assert_eq!(client.answers().await, "parsed, bound, BEGIN, 55000, ready E");
    client.parse("", "SELECT 'a'").sync();
    assert_eq!(client.answers().await, "25P02, ready E");
    client.parse("", "ROLLBACK").bind("", "").execute("", 0).sync();
    assert_eq!(client.answers().await, "parsed, bound, ROLLBACK, ready I");
}

#[tokio::test]
async fn flush_and_the_rest_of_a_failed_copy_leave_the_session_idle() {
    let server = Running::open().await;
    let mut client = Raw::connect(&server).await;
    client.query("BEGIN; SELECT quick_idle_timeout");
    frontend::copy_done(&mut client.out);
    frontend::flush(&mut client.out);
    client.send().await;
    let mut answers = Vec::new();
    let closed = client.stream.read_to_end(&mut answers);
    let closed = tokio::time::timeout(std::time::Duration::from_secs(60), closed).await;
    closed.expect("the idle timeout does not apply").unwrap();
    assert!(String::from_utf8_lossy(&answers).contains("25P03"));
}

#[tokio::test]
async fn a_cancel_request_after_flush_spares_the_next_statement() {
    let server = Running::open().await;
    let mut client = Raw::connect(&server).await;
    frontend::flush(&mut client.parse("", "BEGIN").out);
    client.send().await;
    client.stream.read_buf(&mut client.input).await.unwrap();

    let mut request = BytesMut::new();
    frontend::cancel_request(client.key.0, client.key.1, &mut request);
    let mut other = TcpStream::connect(server.address).await.unwrap();
    other.write_all(&request).await.unwrap();
    other.read_to_end(&mut Vec::new()).await.unwrap();

    client.bind("", "").execute("", 0).sync();
    assert_eq!(client.answers().await, "parsed, bound, BEGIN, ready T");
}
