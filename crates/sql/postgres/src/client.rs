//! A client for another server: simple queries, COPY … TO STDOUT and replication.
//!
//! The messages and SCRAM are those of the crate `postgres-protocol`. `tokio-postgres`, which is
//! built on it, cannot open replication connections.

mod environment;
mod hosts;
mod login;
mod passfile;
mod transport;

use std::io;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use fallible_iterator::FallibleIterator;
use futures::FutureExt;
use futures::future::BoxFuture;
use meridian_sql_publisher::conninfo::Conninfo;
use meridian_sql_publisher::{Publisher, TextRows};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};
use postgres_protocol::message::backend::{DataRowBody, ErrorResponseBody, Header, Message};
use postgres_protocol::message::frontend;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::Mutex;
use tokio::time::timeout;

pub use self::environment::Environment;

/// PostgreSQL sends no longer message.
const MAX_MESSAGE_BYTES: usize = 1 << 30;
/// The memory limit for the rows of a query.
const MAX_RESULT_BYTES: usize = 64 << 20;
const READ_BYTES: usize = 64 << 10;
/// The code for a login that either side refuses, and that is not worth repeating.
const REFUSED: &str = state::INVALID_AUTHORIZATION_SPECIFICATION;
/// A replicating server that sends nothing for so long is lost: `wal_receiver_timeout`.
const SILENCE: Duration = Duration::from_secs(60);
/// The tag of CopyBothResponse, which `postgres-protocol` does not know.
const COPY_BOTH: u8 = b'W';

/// The errors of the other server whose codes callers can tell. The others get 08000.
const KNOWN_CODES: [&str; 14] = [
    state::FEATURE_NOT_SUPPORTED,
    state::INVALID_AUTHORIZATION_SPECIFICATION,
    state::INVALID_PASSWORD,
    state::INVALID_CATALOG_NAME,
    state::INSUFFICIENT_PRIVILEGE,
    state::SYNTAX_ERROR,
    state::UNDEFINED_COLUMN,
    state::UNDEFINED_OBJECT,
    state::UNDEFINED_FUNCTION,
    state::UNDEFINED_TABLE,
    state::DUPLICATE_OBJECT,
    state::CONFIGURATION_LIMIT_EXCEEDED,
    state::OBJECT_NOT_IN_PREREQUISITE_STATE,
    state::OBJECT_IN_USE,
];

trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// A connection that has logged in.
pub struct Connection {
    reader: Mutex<Reader>,
    writer: Mutex<WriteHalf<Box<dyn Socket>>>,
    version: u32,
    address: Conninfo,
}

struct Reader {
    socket: ReadHalf<Box<dyn Socket>>,
    buffer: BytesMut,
    is_replicating: bool,
    keeps_codes: bool,
}

impl Connection {
    /// Connects and logs in. `parameters`: further ones for the startup message.
    pub async fn open(to: &Conninfo, parameters: &[(&str, &str)]) -> SqlResult<Self> {
        hosts::open(to, parameters).boxed().await
    }

    /// The connection string for just the host that was reached, with its password.
    pub fn address(&self) -> &Conninfo {
        &self.address
    }

    /// Lets the errors of commands keep any SQLSTATE. Codes are static, so each error leaks five
    /// bytes: this is not for servers.
    #[must_use]
    pub fn keeping_codes(mut self) -> Self {
        self.reader.get_mut().keeps_codes = true;
        self
    }

    fn new(socket: Box<dyn Socket>, address: Conninfo) -> Self {
        let (socket, writer) = tokio::io::split(socket);
        Self {
            reader: Mutex::new(Reader {
                socket,
                buffer: BytesMut::new(),
                is_replicating: false,
                keeps_codes: false,
            }),
            writer: Mutex::new(writer),
            version: 0,
            address,
        }
    }

    async fn write(&self, encode: impl FnOnce(&mut BytesMut) -> io::Result<()>) -> SqlResult<()> {
        let mut message = BytesMut::new();
        encode(&mut message).map_err(broken)?;
        let mut writer = self.writer.lock().await;
        writer.write_all(&message).await.map_err(broken)?;
        writer.flush().await.map_err(broken)
    }
}

impl Reader {
    /// The next message. `None`: CopyBothResponse.
    async fn next(&mut self) -> SqlResult<Option<Message>> {
        loop {
            if let Some(header) = Header::parse(&self.buffer).map_err(broken)? {
                let length = 1 + header.len().unsigned_abs() as usize;
                if length > MAX_MESSAGE_BYTES {
                    return Err(unexpected());
                }
                if self.buffer.len() >= length {
                    if header.tag() != COPY_BOTH {
                        return Message::parse(&mut self.buffer).map_err(broken);
                    }
                    self.buffer.advance(length);
                    self.is_replicating = true;
                    return Ok(None);
                }
            }
            // Messages keep their buffer in memory, so it is filled before the next one is taken.
            if self.buffer.capacity() == self.buffer.len() {
                self.buffer.reserve(READ_BYTES);
            }
            let reading = self.socket.read_buf(&mut self.buffer);
            let read = match self.is_replicating {
                true => timeout(SILENCE, reading)
                    .await
                    .map_err(|_| failed("the server has sent nothing for a minute".to_owned()))?,
                false => reading.await,
            };
            if read.map_err(broken)? == 0 {
                return Err(failed("the server has closed the connection".to_owned()));
            }
        }
    }

    /// Returns the error, once the server is ready for the next command or gone.
    async fn recover(&mut self, error: &ErrorResponseBody) -> SqlError {
        while !self.is_replicating {
            if matches!(self.next().await, Err(_) | Ok(Some(Message::ReadyForQuery(_)))) {
                break;
            }
        }
        let mut found = reported(error);
        if self.keeps_codes
            && let Ok(Some(field)) = error.fields().find(|field| Ok(field.type_() == b'C'))
        {
            found.code = String::from_utf8_lossy(field.value_bytes()).into_owned().leak();
        }
        found
    }
}

impl Publisher for Connection {
    fn version(&self) -> u32 {
        self.version
    }

    fn query<'a>(&'a self, text: &'a str) -> BoxFuture<'a, SqlResult<TextRows>> {
        async move {
            self.write(|out| frontend::query(text, out)).await?;
            let (mut reader, mut rows, mut bytes) = (self.reader.lock().await, Vec::new(), 0);
            loop {
                match reader.next().await? {
                    Some(Message::DataRow(row)) => {
                        let values = values(&row).map_err(broken)?;
                        bytes += row.buffer().len() + (1 + values.len()) * size_of::<String>();
                        if bytes > MAX_RESULT_BYTES {
                            let what = format!("a result has more than {} MiB", MAX_RESULT_BYTES >> 20);
                            return Err(SqlError::over_limit(what));
                        }
                        rows.push(values);
                    }
                    Some(Message::ErrorResponse(error)) => return Err(reader.recover(&error).await),
                    Some(Message::ReadyForQuery(_)) => return Ok(rows),
                    None | Some(Message::CopyInResponse(_)) => return Err(unexpected()),
                    Some(_) => {}
                }
            }
        }
        .boxed()
    }

    fn begin_copy<'a>(&'a self, text: &'a str) -> BoxFuture<'a, SqlResult<()>> {
        async move {
            self.write(|out| frontend::query(text, out)).await?;
            let mut reader = self.reader.lock().await;
            loop {
                match reader.next().await? {
                    None | Some(Message::CopyOutResponse(_)) => return Ok(()),
                    Some(Message::ErrorResponse(error)) => return Err(reader.recover(&error).await),
                    Some(Message::ReadyForQuery(_) | Message::CopyInResponse(_)) => return Err(unexpected()),
                    Some(_) => {}
                }
            }
        }
        .boxed()
    }

    fn receive(&self) -> BoxFuture<'_, SqlResult<Option<Bytes>>> {
        async move {
            let mut reader = self.reader.lock().await;
            loop {
                match reader.next().await? {
                    Some(Message::CopyData(data)) => return Ok(Some(data.into_bytes())),
                    Some(Message::ErrorResponse(error)) => return Err(reader.recover(&error).await),
                    Some(Message::CopyDone | Message::CommandComplete(_)) if reader.is_replicating => {
                        return Ok(None);
                    }
                    // Only now is it certain that no error has cut the data short.
                    Some(Message::ReadyForQuery(_)) => return Ok(None),
                    _ => {}
                }
            }
        }
        .boxed()
    }

    fn send(&self, data: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        self.write(move |out| frontend::CopyData::new(data).map(|message| message.write(out)))
            .boxed()
    }
}

fn values(row: &DataRowBody) -> io::Result<Vec<Option<String>>> {
    let (mut ranges, mut values) = (row.ranges(), Vec::new());
    while let Some(range) = ranges.next()? {
        let value = range.and_then(|range| row.buffer().get(range));
        values.push(value.map(|value| String::from_utf8_lossy(value).into_owned()));
    }
    Ok(values)
}

/// An error of the other server.
fn reported(response: &ErrorResponseBody) -> SqlError {
    let (mut error, mut fields) = (SqlError::new(state::CONNECTION_EXCEPTION, ""), response.fields());
    while let Ok(Some(field)) = fields.next() {
        let value = String::from_utf8_lossy(field.value_bytes()).into_owned();
        match field.type_() {
            b'C' => {
                error.code = KNOWN_CODES
                    .into_iter()
                    .find(|code| *code == value)
                    .unwrap_or(error.code)
            }
            b'M' => error.message = value,
            b'D' => error.detail = Some(value),
            b'H' => error.hint = Some(value),
            _ => {}
        }
    }
    error
}

fn failed(what: String) -> SqlError {
    SqlError::new(state::CONNECTION_FAILURE, what)
}

fn refused(what: impl Into<String>) -> SqlError {
    SqlError::new(REFUSED, what)
}

fn missing(name: &str) -> SqlError {
    refused(format!("the connection string needs \"{name}\""))
}

fn broken(error: io::Error) -> SqlError {
    failed(error.to_string())
}

fn unexpected() -> SqlError {
    SqlError::new(
        state::PROTOCOL_VIOLATION,
        "the server has sent an unexpected message",
    )
    .hint("Check that it is a PostgreSQL server.")
}
