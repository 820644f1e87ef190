//! The client's side of PostgreSQL's protocol, over a pipe to a server of this process.
//!
//! Messages are read piece by piece, because a row may be far larger than what is kept of it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use futures::FutureExt;
use meridian_postgres::local;
use postgres_protocol::IsNull;
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, DuplexStream, Take, copy_buf, sink};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::answer::{Answer, Collector, Column, Note, Row, Transaction};
use crate::failure::{Failure, Kind};

/// A value or an error is truncated to this size.
const VALUE_BYTES: usize = 64 << 10;
/// Enough for the description of the most columns with the longest names.
const DESCRIPTION_BYTES: usize = 1 << 20;
/// The server ignores a cancel request that comes before it has begun the statement.
const CANCEL_INTERVAL: Duration = Duration::from_millis(100);
const TEXT_OID: u32 = 25;
const NO_COPY: &str = "the console cannot send files; use \\copy in psql, or INSERT";

type Pipe = BufReader<DuplexStream>;

/// The messages of a request.
pub(super) struct Request {
    bytes: BytesMut,
    is_extended: bool,
}

impl Request {
    /// A text with any number of statements.
    pub(super) fn simple(text: &str) -> Result<Self, Failure> {
        let mut bytes = BytesMut::new();
        frontend::query(text, &mut bytes).map_err(unfit)?;
        Ok(Self {
            bytes,
            is_extended: false,
        })
    }

    /// One statement, with the texts of its parameters.
    pub(super) fn extended(text: &str, parameters: &[Option<String>]) -> Result<Self, Failure> {
        let mut bytes = BytesMut::new();
        frontend::parse("", text, None::<u32>, &mut bytes).map_err(unfit)?;
        let bound = frontend::bind(
            "",
            "",
            None::<i16>,
            parameters,
            |value, out| match value {
                Some(value) => {
                    out.extend_from_slice(value.as_bytes());
                    Ok(IsNull::No)
                }
                None => Ok(IsNull::Yes),
            },
            None::<i16>,
            &mut bytes,
        );
        bound.map_err(|_| Failure::new(Kind::Request, "the statement has too many parameters"))?;
        frontend::describe(b'P', "", &mut bytes).map_err(unfit)?;
        frontend::execute("", 0, &mut bytes).map_err(unfit)?;
        frontend::sync(&mut bytes);
        Ok(Self {
            bytes,
            is_extended: true,
        })
    }
}

fn unfit(error: io::Error) -> Failure {
    Failure::new(Kind::Request, format!("the statement cannot be sent: {error}"))
}

/// A session. Dropping it cancels its statement, and rolls its transaction back.
pub(super) struct Connection {
    pipe: Pipe,
    cancel: Arc<dyn Fn() + Send + Sync>,
    /// Its `pg_backend_pid`.
    pub(super) process: i32,
    /// A statement may have changed `client_encoding`.
    pub(super) is_utf8: bool,
    /// Whether the server waits for a request.
    is_ready: bool,
}

impl Drop for Connection {
    fn drop(&mut self) {
        if self.is_ready {
            // Otherwise pg_stat_database counts the session as abandoned.
            let mut bytes = BytesMut::new();
            frontend::terminate(&mut bytes);
            let _ = self.pipe.write_all(&bytes).now_or_never();
        } else {
            // A statement that computes does not notice the end of the pipe.
            (self.cancel)();
        }
    }
}

impl Connection {
    /// Waits until the server is ready.
    pub(super) async fn open(client: local::Client) -> Result<Self, Failure> {
        let mut connection = Self {
            pipe: BufReader::new(client.pipe),
            cancel: client.cancel,
            process: client.process,
            is_utf8: true,
            is_ready: false,
        };
        let first = connection.collect(0, false).await;
        match first.error {
            Some(error) => Err(error.into()),
            None => Ok(connection),
        }
    }

    /// Runs a request, and keeps up to `row_limit` rows of each result. Fails only if the session
    /// had ended before, so that nothing has run.
    pub(super) async fn run(
        &mut self,
        request: &Request,
        row_limit: usize,
        cancelled: &CancellationToken,
    ) -> Result<Answer, Failure> {
        self.is_ready = false;
        if self.pipe.write_all(&request.bytes).await.is_err() {
            let last_words = self.collect(0, false).await.error.unwrap_or_default();
            return Err(Failure::new(Kind::Ended, last_words.message));
        }
        let cancelling = keep_cancelling(self.cancel.clone(), cancelled);
        tokio::select! {
            biased;
            never = cancelling => match never {},
            answer = self.collect(row_limit, request.is_extended) => Ok(answer),
        }
    }

    async fn collect(&mut self, row_limit: usize, is_extended: bool) -> Answer {
        let mut collector = Collector::new(row_limit);
        let received = self.receive(&mut collector, is_extended).await;
        let transaction = received
            .inspect_err(|error| tracing::debug!(%error, "a session of the console has ended"))
            .ok();
        self.is_ready = transaction.is_some();
        if !self.is_ready {
            collector.fail(Note {
                code: "08006".to_owned(),
                ..Note::new("FATAL", "the server has closed the session")
            });
        }
        collector.finish(transaction)
    }

    /// Takes the messages up to ReadyForQuery.
    async fn receive(&mut self, collector: &mut Collector, is_extended: bool) -> io::Result<Transaction> {
        loop {
            let kind = self.pipe.read_u8().await?;
            let length = self.pipe.read_u32().await?.saturating_sub(4);
            let mut body = AsyncReadExt::take(&mut self.pipe, length.into());
            let limit = match (kind, collector.room_for_row()) {
                (b'D', Some(room_bytes)) => {
                    let (row, is_shortened) = read_row(&mut body, room_bytes).await?;
                    collector.add_row(row, is_shortened);
                    continue;
                }
                (b'D' | b'd', None) => {
                    copy_buf(&mut body, &mut sink()).await?;
                    collector.omit_row();
                    continue;
                }
                (b'T', _) => DESCRIPTION_BYTES,
                _ => VALUE_BYTES,
            };
            let bytes = read_start(&mut body, length, limit).await?;
            match kind {
                b'Z' => return Ok(transaction(&bytes)),
                b'G' => self.refuse_copy(is_extended).await?,
                b'S' => {
                    if let Some(value) = bytes.strip_prefix(b"client_encoding\0") {
                        self.is_utf8 = value == b"UTF8\0";
                    }
                }
                _ => add(collector, kind, &bytes, length),
            }
        }
    }

    async fn refuse_copy(&mut self, is_extended: bool) -> io::Result<()> {
        let mut bytes = BytesMut::new();
        frontend::copy_fail(NO_COPY, &mut bytes)?;
        if is_extended {
            // The server has skipped the first one.
            frontend::sync(&mut bytes);
        }
        self.pipe.write_all(&bytes).await
    }
}

async fn keep_cancelling(cancel: Arc<dyn Fn() + Send + Sync>, cancelled: &CancellationToken) -> ! {
    cancelled.cancelled().await;
    loop {
        cancel();
        sleep(CANCEL_INTERVAL).await;
    }
}

/// Reads `length` bytes, and returns the first `limit` of them.
async fn read_start(body: &mut Take<&mut Pipe>, length: u32, limit: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; limit.min(length as usize)];
    body.read_exact(&mut bytes).await?;
    let mut rest = AsyncReadExt::take(body, u64::from(length) - bytes.len() as u64);
    copy_buf(&mut rest, &mut sink()).await?;
    Ok(bytes)
}

/// Reads a DataRow, and says whether a value is shortened. The texts take about `room_bytes` at
/// most.
async fn read_row(body: &mut Take<&mut Pipe>, mut room_bytes: usize) -> io::Result<(Row, bool)> {
    let (mut row, mut is_shortened) = (Vec::new(), false);
    let count = body.read_u16().await?;
    for _ in 0..count {
        let length = body.read_i32().await?;
        let Ok(length) = u32::try_from(length) else {
            row.push(None);
            continue;
        };
        let bytes = read_start(body, length, VALUE_BYTES.min(room_bytes)).await?;
        room_bytes -= bytes.len();
        is_shortened |= bytes.len() < length as usize;
        row.push(Some(shown(&bytes, length)));
    }
    Ok((row, is_shortened))
}

/// The first bytes of a text that has `length` of them.
fn shown(bytes: &[u8], length: u32) -> String {
    let text = String::from_utf8_lossy(bytes);
    match bytes.len() < length as usize {
        true => format!("{}…", text.trim_end_matches(char::REPLACEMENT_CHARACTER)),
        false => text.into_owned(),
    }
}

/// Adds a message whose body has `length` bytes and begins with these.
fn add(collector: &mut Collector, kind: u8, mut body: &[u8], length: u32) {
    match kind {
        b'T' => collector.begin(columns(body)),
        b'C' => collector.complete(take_string(&mut body)),
        b'E' => collector.fail(Note::parse(body)),
        b'N' => collector.notice(Note::parse(body)),
        b'A' => {
            let process = body.try_get_i32().unwrap_or_default();
            let (channel, payload) = (take_string(&mut body), take_string(&mut body));
            let message = format!("channel \"{channel}\", from process {process}: {payload}");
            collector.notice(Note::new("NOTIFY", message));
        }
        // COPY … TO STDOUT.
        b'H' => collector.begin(vec![Column {
            name: "line".to_owned(),
            type_oid: TEXT_OID,
        }]),
        b'd' => {
            let mut line = shown(body, length);
            line.truncate(line.strip_suffix('\n').map_or(line.len(), str::len));
            collector.add_row(vec![Some(line)], body.len() < length as usize);
        }
        _ => {}
    }
}

fn transaction(body: &[u8]) -> Transaction {
    match body {
        b"T" => Transaction::Open,
        b"E" => Transaction::Failed,
        _ => Transaction::Idle,
    }
}

/// Reads a RowDescription.
fn columns(mut body: &[u8]) -> Vec<Column> {
    let mut columns = Vec::new();
    for _ in 0..body.try_get_u16().unwrap_or_default() {
        let name = take_string(&mut body);
        // The table and the column, the type, and its size, typmod and format.
        let Some((&[_, _, _, _, _, _, a, b, c, d, ..], rest)) = body.split_first_chunk::<18>() else {
            break;
        };
        body = rest;
        let type_oid = u32::from_be_bytes([a, b, c, d]);
        columns.push(Column { name, type_oid });
    }
    columns
}

/// Takes a string and the zero byte that ends it.
fn take_string(body: &mut &[u8]) -> String {
    let whole = *body;
    let mut parts = whole.splitn(2, |byte| *byte == 0);
    let text = String::from_utf8_lossy(parts.next().unwrap_or_default()).into_owned();
    *body = parts.next().unwrap_or_default();
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_not_shortened_within_a_character() {
        let bytes = "aé".as_bytes();
        assert_eq!(shown(bytes, 3), "aé");
        assert_eq!(shown(&bytes[..2], 3), "a…");
    }
}
