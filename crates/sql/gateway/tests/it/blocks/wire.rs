//! A client that sends exactly the messages that a script names, and shows all responses.

use std::net::SocketAddr;

use bytes::BytesMut;
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

pub struct Wire(BufReader<TcpStream>);

impl Wire {
    pub async fn connect(address: SocketAddr) -> Self {
        let socket = TcpStream::connect(address).await.unwrap();
        socket.set_nodelay(true).unwrap();
        let mut wire = Self(BufReader::new(socket));
        let mut out = BytesMut::new();
        frontend::startup_message([("user", "postgres"), ("database", "postgres")], &mut out).unwrap();
        wire.exchange(&out, 0).await;
        wire
    }

    /// `Q statements` is a simple query, in which `\n` is a line break. `E statements` is a
    /// pipeline of the extended protocol, with one Sync at its end. `C statements` also closes each
    /// portal.
    pub async fn send(&mut self, message: &str) -> String {
        let mut out = BytesMut::new();
        match message.split_at(2) {
            ("Q ", text) => frontend::query(&text.replace("\\n", "\n"), &mut out).unwrap(),
            (kind, text) => {
                for statement in text.split("; ") {
                    frontend::parse("", statement, [], &mut out).unwrap();
                    // The unnamed portal for the unnamed statement, without parameters or formats.
                    out.extend_from_slice(b"B\0\0\0\x0c\0\0\0\0\0\0\0\0");
                    frontend::execute("", 0, &mut out).unwrap();
                    if kind == "C " {
                        frontend::close(b'P', "", &mut out).unwrap();
                    }
                }
                frontend::sync(&mut out);
            }
        }
        self.exchange(&out, message.split("; ").count()).await
    }

    /// Sends these bytes, and returns the types and bodies of the responses before ReadyForQuery.
    pub async fn responses(&mut self, out: &[u8]) -> Vec<(u8, Vec<u8>)> {
        self.0.write_all(out).await.unwrap();
        let mut responses = Vec::new();
        loop {
            match self.response().await {
                (b'Z', _) => return responses,
                response => responses.push(response),
            }
        }
    }

    async fn response(&mut self) -> (u8, Vec<u8>) {
        let kind = self.0.read_u8().await.unwrap();
        let length = self.0.read_u32().await.unwrap();
        let mut body = vec![0; usize::try_from(length).unwrap() - 4];
        self.0.read_exact(&mut body).await.unwrap();
        (kind, body)
    }

    async fn exchange(&mut self, out: &[u8], statements: usize) -> String {
        self.0.write_all(out).await.unwrap();
        let mut shown: Vec<String> = Vec::new();
        let mut tags = Vec::new();
        loop {
            let (kind, body) = self.response().await;
            let text = String::from_utf8_lossy(&body);
            let field = |name: char| {
                text.split('\0')
                    .find_map(|field| field.strip_prefix(name))
                    .unwrap()
            };
            match kind {
                b'C' => {
                    tags.push(shown.len());
                    shown.push(text.trim_end_matches('\0').to_owned());
                }
                b'D' => shown.push(row(&body)),
                b'E' => {
                    // The commit at Sync has failed. PostgreSQL has sent the last tag before, and
                    // Meridian has held it back, so that no client takes it for a success.
                    if let Some(last) = tags.last().filter(|_| tags.len() == statements) {
                        shown.remove(*last);
                    }
                    shown.push(format!("error {}", field('C')));
                }
                b'N' if field('S') == "WARNING" => shown.push(format!("warning {}", field('C'))),
                // COPY FROM STDIN gets no rows.
                b'G' => self.0.write_all(b"c\0\0\0\x04").await.unwrap(),
                b'Z' => return format!("{} [{text}]", shown.join(", ")),
                _ => {}
            }
        }
    }
}

fn row(body: &[u8]) -> String {
    let (mut fields, mut rest) = (Vec::new(), &body[2..]);
    while let Some((length, after)) = rest.split_first_chunk() {
        let (field, after) = after.split_at(usize::try_from(i32::from_be_bytes(*length)).unwrap_or(0));
        fields.push(String::from_utf8_lossy(field));
        rest = after;
    }
    format!("({})", fields.join("|"))
}
