//! A connection to a SQL node, in PostgreSQL's protocol. Drivers hide what the checkers need: the
//! status of the transaction, and why a connection has ended.

use std::io;

use bytes::BytesMut;
use fallible_iterator::FallibleIterator;
use futures::FutureExt;
use meridian_sql::error::state;
use meridian_sql::{Datum, SqlError, SqlResult};
use postgres_protocol::IsNull;
use postgres_protocol::message::backend::{DataRowBody, ErrorResponseBody, Message};
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use super::session::Row;
use crate::cluster::postgres::Port;

/// How a text is sent.
#[derive(Clone, Copy)]
pub(super) enum Request<'a> {
    /// In the simple protocol, with the data for its COPY.
    Simple { data: &'a str },
    /// In the extended protocol.
    Unnamed,
    /// In the extended protocol, divided at its semicolons, with one Sync after the last part.
    Pipeline,
    /// As a statement that is prepared once, with these integers.
    Prepared(&'a [Datum]),
}

/// A connection with a session. An error of a method ends it, with 08006 if its node is ending.
pub(super) struct Connection {
    port: Port,
    socket: DuplexStream,
    input: BytesMut,
    output: BytesMut,
    cancel_request: BytesMut,
    is_idle: bool,
    /// The texts of the prepared statements, which are named after their indexes.
    prepared: Vec<String>,
    notifications: Vec<String>,
}

impl Connection {
    pub(super) async fn open(port: Port, settings: &[(&str, &str)]) -> SqlResult<Self> {
        let mut connection = Self {
            socket: port.connect(),
            port,
            input: BytesMut::new(),
            output: BytesMut::new(),
            cancel_request: BytesMut::new(),
            is_idle: true,
            prepared: Vec::new(),
            notifications: Vec::new(),
        };
        frontend::startup_message(settings.iter().copied(), &mut connection.output).map_err(malformed)?;
        connection.answer("", Request::Unnamed).await??;
        Ok(connection)
    }

    /// Whether no transaction block is open.
    pub(super) fn is_idle(&self) -> bool {
        self.is_idle
    }

    /// Sends a text. The inner result is the answer to its last statement.
    pub(super) async fn exchange(
        &mut self,
        text: &str,
        request: Request<'_>,
    ) -> SqlResult<SqlResult<Vec<Row>>> {
        self.encode(text, request).map_err(malformed)?;
        self.answer(text, request).await
    }

    /// Cancels the running statement. It waits for the node, so that it cannot hit the next one.
    pub(super) fn cancel(&self) -> impl Future<Output = ()> + use<> {
        let port = self.port.clone();
        let request = self.cancel_request.clone();
        async move {
            let mut socket = port.connect();
            if socket.write_all(&request).await.is_ok() {
                // The only answer is the end of the connection.
                let _ = socket.read_u8().await;
            }
        }
    }

    /// The payloads that have arrived since the last call.
    pub(super) fn notifications(&mut self) -> SqlResult<Vec<String>> {
        match self.answer("", Request::Unnamed).now_or_never().transpose()? {
            Some(answer) => Err(SqlError::internal(format!(
                "an answer without a request: {answer:?}"
            ))),
            None => Ok(std::mem::take(&mut self.notifications)),
        }
    }

    fn encode(&mut self, text: &str, request: Request<'_>) -> io::Result<()> {
        match request {
            Request::Simple { .. } => return frontend::query(text, &mut self.output),
            Request::Unnamed => self.encode_execution(text, None)?,
            Request::Prepared(values) => self.encode_execution(text, Some(values))?,
            Request::Pipeline => {
                for statement in text.split(';') {
                    self.encode_execution(statement, None)?;
                }
            }
        }
        frontend::sync(&mut self.output);
        Ok(())
    }

    /// Without values, the statement is the unnamed one.
    fn encode_execution(&mut self, text: &str, values: Option<&[Datum]>) -> io::Result<()> {
        let output = &mut self.output;
        let (name, values, is_known) = match values {
            None => (String::new(), &[][..], false),
            Some(values) => {
                let known = self.prepared.iter().position(|known| known == text);
                (
                    known.unwrap_or(self.prepared.len()).to_string(),
                    values,
                    known.is_some(),
                )
            }
        };
        if !is_known {
            frontend::parse(&name, text, [], output)?;
        }
        let write = |value: &Datum, output: &mut BytesMut| {
            let value = value.as_int().ok_or("no integer")?;
            output.extend_from_slice(value.to_string().as_bytes());
            Ok(IsNull::No)
        };
        frontend::bind("", &name, [], values, write, [], output).map_err(|_| io::ErrorKind::InvalidInput)?;
        frontend::execute("", 0, output)
    }

    /// Takes the messages up to ReadyForQuery.
    async fn answer(&mut self, text: &str, request: Request<'_>) -> SqlResult<SqlResult<Vec<Row>>> {
        let mut answer = Ok(Vec::new());
        let mut rows = Vec::new();
        loop {
            match (self.receive().await?, request) {
                (Message::DataRow(body), _) => rows.push(row(&body).map_err(malformed)?),
                (Message::CommandComplete(_), _) => answer = answer.map(|_| std::mem::take(&mut rows)),
                (Message::ErrorResponse(body), _) => answer = Err(self.error(&body)?),
                (Message::ParseComplete, Request::Prepared(_)) => self.prepared.push(text.to_owned()),
                (Message::CopyInResponse(_), Request::Simple { data }) => {
                    let data = frontend::CopyData::new(data.as_bytes()).map_err(malformed)?;
                    data.write(&mut self.output);
                    frontend::copy_done(&mut self.output);
                }
                (Message::NotificationResponse(body), _) => {
                    self.notifications
                        .push(body.message().map_err(malformed)?.to_owned());
                }
                (Message::BackendKeyData(key), _) => {
                    frontend::cancel_request(key.process_id(), key.secret_key(), &mut self.cancel_request);
                }
                (Message::ReadyForQuery(body), _) => {
                    self.is_idle = body.status() == b'I';
                    return Ok(answer);
                }
                _ => {}
            }
        }
    }

    /// Sends the output, and waits for the next message.
    async fn receive(&mut self) -> SqlResult<Message> {
        // If the node has closed the connection, its last message may say why.
        let _ = self.socket.write_all_buf(&mut self.output).await;
        loop {
            if let Some(message) = Message::parse(&mut self.input).map_err(malformed)? {
                return Ok(message);
            }
            if self.socket.read_buf(&mut self.input).await.map_err(malformed)? == 0 {
                return Err(self.closed());
            }
        }
    }

    fn closed(&self) -> SqlError {
        if self.port.is_ending() {
            SqlError::new(state::CONNECTION_FAILURE, "the SQL node has stopped")
        } else {
            SqlError::internal("a running SQL node has closed the connection")
        }
    }

    /// The error of a statement. Fails with one that is fatal.
    fn error(&self, body: &ErrorResponseBody) -> SqlResult<SqlError> {
        let field = |kind: u8| {
            let found = body.fields().find(|field| Ok(field.type_() == kind)).ok()??;
            Some(String::from_utf8_lossy(found.value_bytes()).into_owned())
        };
        let mut error = SqlError::new(
            field(b'C').unwrap_or_default().leak(),
            field(b'M').unwrap_or_default(),
        );
        error.detail = field(b'D');
        error.hint = field(b'H');
        match field(b'S').as_deref() {
            Some("ERROR") => Ok(error),
            _ if error.code == state::ADMIN_SHUTDOWN => Err(self.closed()),
            _ => Err(error),
        }
    }
}

fn row(body: &DataRowBody) -> io::Result<Row> {
    let value = |bytes: &[u8]| {
        let text = String::from_utf8_lossy(bytes);
        text.parse()
            .map_or_else(|_| Datum::Text(text.as_ref().into()), Datum::Int8)
    };
    let values = body
        .ranges()
        .map(|range| Ok(range.map_or(Datum::Null, |range| value(&body.buffer()[range]))));
    values.collect()
}

fn malformed(error: io::Error) -> SqlError {
    SqlError::new(state::PROTOCOL_VIOLATION, error.to_string())
}
