//! What the server sends.

use bytes::{BufMut, Bytes, BytesMut};
use meridian_sql_types::charset::{Charset, utf8};
use meridian_sql_types::error::state;
use meridian_sql_types::session::{
    CopyFormat, CopyRow, Notice, Notification, ResultColumn, TransactionStatus,
};
use meridian_sql_types::types::long::Part;
use meridian_sql_types::{Oid, SqlError, SqlResult};
use pgwire::messages::Message;
use pgwire::messages::copy::{CopyBothResponse, CopyData, CopyDone, CopyInResponse, CopyOutResponse};
use pgwire::messages::data::{NoData, ParameterDescription};
use pgwire::messages::extendedquery::{BindComplete, CloseComplete, ParseComplete, PortalSuspended};
use pgwire::messages::response::{
    CommandComplete, EmptyQueryResponse, ErrorResponse, NoticeResponse, NotificationResponse, ReadyForQuery,
    SslResponse, TransactionStatus as Status,
};
use pgwire::messages::startup::{
    Authentication, BackendKeyData, NegotiateProtocolVersion, ParameterStatus, SecretKey, Startup,
};

use super::long::{LONG_VALUE_BYTES, Parts};
use crate::values::Format;

/// Beyond this size, buffers are freed after a large message.
const KEPT_BYTES: usize = 1 << 20;

/// Messages that the socket has not taken yet.
#[derive(Default)]
pub(crate) struct Responses {
    /// Everything up to the end of the last long value. It precedes `bytes`.
    pub(crate) parts: Parts,
    pub(crate) bytes: BytesMut,
    /// The encoding of the client, for both directions.
    pub(crate) charset: Charset,
    /// The settings as the client knows them.
    reported: Vec<(String, String)>,
}

impl Responses {
    /// Adds a message, or nothing if it is longer than the protocol allows.
    fn put(&mut self, message: &impl Message) -> SqlResult<()> {
        let before = self.bytes.len();
        message.encode(&mut self.bytes).map_err(|_| {
            self.bytes.truncate(before);
            too_long()
        })
    }

    /// Adds a message with a field for each column, which `write` appends in place. After an error
    /// it adds nothing.
    fn put_fields(
        &mut self,
        kind: u8,
        columns: usize,
        write: impl FnOnce(&mut BytesMut) -> SqlResult<()>,
    ) -> SqlResult<()> {
        let start = self.bytes.len();
        let [high, low] = column_count(columns)?.to_be_bytes();
        self.bytes.extend_from_slice(&[kind, 0, 0, 0, 0, high, low]);
        self.finish(start, write)
    }

    /// Lets `write` append the rest of the message that begins at `start`, and sets its length.
    #[inline]
    fn finish(&mut self, start: usize, write: impl FnOnce(&mut BytesMut) -> SqlResult<()>) -> SqlResult<()> {
        let error = match write(&mut self.bytes) {
            Ok(()) => match i32::try_from(self.bytes.len() - start - 1) {
                Ok(length) => {
                    self.bytes[start + 1..start + 5].copy_from_slice(&length.to_be_bytes());
                    return Ok(());
                }
                Err(_) => too_long(),
            },
            Err(error) => error,
        };
        self.bytes.truncate(start);
        Err(error)
    }

    /// Adds a message that is short by its nature.
    fn put_short(&mut self, message: &impl Message) {
        if let Err(error) = self.put(message) {
            tracing::warn!(%error, "a message to a client was left out");
        }
    }

    /// Adds a message with strings after `before` other bytes, in the client's encoding. A
    /// character without an equivalent is sent as `?`, and its error is returned in `Ok`.
    fn put_texts(&mut self, message: &impl Message, before: usize) -> SqlResult<Option<SqlError>> {
        let start = self.bytes.len();
        self.put(message)?;
        if self.charset.is_plain() {
            return Ok(None);
        }
        // The type stays, and the length is recomputed.
        let written = self.bytes.split_off(start + 1);
        let (head, mut rest) = written.split_at_checked(4 + before).unwrap_or_default();
        let (mut body, mut lost) = (head.get(4..).unwrap_or_default().to_vec(), None);
        while let Some(end) = rest.iter().position(|byte| *byte == 0) {
            let (text, others) = rest.split_at(end);
            let text = utf8(text).unwrap_or_default();
            lost = lost.or(self.charset.encode(text).err());
            body.extend(self.charset.encode_lossy(text));
            body.push(0);
            rest = others.get(1..).unwrap_or_default();
        }
        self.bytes
            .put_i32(i32::try_from(body.len() + 4).unwrap_or(i32::MAX));
        self.bytes.put_slice(&body);
        Ok(lost)
    }

    /// Adds a message that has only strings, and that must not fail.
    fn put_strings(&mut self, message: &impl Message) {
        if let Err(error) = self.put_texts(message, 0) {
            tracing::warn!(%error, "a message to a client was left out");
        }
    }

    /// The answer to SSLRequest.
    pub(crate) fn tls(&mut self, is_accepted: bool) {
        self.put_short(if is_accepted {
            &SslResponse::Accept
        } else {
            &SslResponse::Refuse
        });
    }

    /// NegotiateProtocolVersion: tells a client that wants a newer version, or options, what this
    /// server has.
    pub(crate) fn version(&mut self, refused_options: Vec<String>) {
        let newest = Startup::PROTOCOL_VERSION_3_0;
        self.put_short(&NegotiateProtocolVersion::new(newest, refused_options));
    }

    /// AuthenticationSASL, with these mechanisms.
    pub(crate) fn login_methods(&mut self, methods: &[&str]) {
        let methods = methods.iter().map(|&method| method.to_owned()).collect();
        self.put_short(&Authentication::SASL(methods));
    }

    /// AuthenticationSASLContinue.
    pub(crate) fn login_continues(&mut self, data: String) {
        self.put_short(&Authentication::SASLContinue(data.into()));
    }

    /// AuthenticationSASLFinal.
    pub(crate) fn login_ends(&mut self, data: String) {
        self.put_short(&Authentication::SASLFinal(data.into()));
    }

    /// AuthenticationOk.
    pub(crate) fn logged_in(&mut self) {
        self.put_short(&Authentication::Ok);
    }

    /// BackendKeyData: what the client needs to cancel its statements.
    pub(crate) fn cancel_key(&mut self, process: i32, secret: i32) {
        self.put_short(&BackendKeyData::new(process, SecretKey::I32(secret)));
    }

    /// ParameterStatus, unless the client knows the value.
    pub(crate) fn setting(&mut self, name: String, value: String) {
        match self.reported.iter_mut().find(|(known, _)| *known == name) {
            Some((_, known)) if *known == value => return,
            Some((_, known)) => known.clone_from(&value),
            None => self.reported.push((name.clone(), value.clone())),
        }
        self.put_strings(&ParameterStatus::new(name, value));
    }

    /// ReadyForQuery.
    pub(crate) fn ready(&mut self, status: TransactionStatus) {
        self.put_short(&ReadyForQuery::new(match status {
            TransactionStatus::Idle => Status::Idle,
            TransactionStatus::Open => Status::Transaction,
            TransactionStatus::Failed => Status::Error,
        }));
    }

    pub(crate) fn parsed(&mut self) {
        self.put_short(&ParseComplete::new());
    }

    pub(crate) fn bound(&mut self) {
        self.put_short(&BindComplete::new());
    }

    pub(crate) fn closed(&mut self) {
        self.put_short(&CloseComplete::new());
    }

    /// NoData: the statement returns no rows.
    pub(crate) fn no_columns(&mut self) {
        self.put_short(&NoData::new());
    }

    /// ParameterDescription: the types of a statement's parameters.
    pub(crate) fn parameters(&mut self, types: &[Oid]) -> SqlResult<()> {
        self.put(&ParameterDescription::new(
            types.iter().map(|oid| oid.0).collect(),
        ))
    }

    /// RowDescription: the columns of a result.
    pub(crate) fn columns(&mut self, columns: &[ResultColumn], formats: &[Format]) -> SqlResult<()> {
        let charset = self.charset;
        self.put_fields(b'T', columns.len(), |out| {
            for (index, column) in columns.iter().enumerate() {
                let (table, number) = column.source;
                let format = formats.get(index).copied().unwrap_or_default();
                out.extend_from_slice(&charset.encode(&column.name)?);
                out.extend_from_slice(&[0]);
                out.extend_from_slice(&table.0.to_be_bytes());
                out.extend_from_slice(&number.to_be_bytes());
                out.extend_from_slice(&column.ty.oid.0.to_be_bytes());
                out.extend_from_slice(&length(column.ty.oid).to_be_bytes());
                out.extend_from_slice(&column.ty.modifier.to_be_bytes());
                out.extend_from_slice(&format.code().to_be_bytes());
            }
            Ok(())
        })
    }

    /// DataRow. `write` appends its values, each after its length.
    pub(crate) fn row(
        &mut self,
        columns: usize,
        write: impl FnOnce(&mut BytesMut) -> SqlResult<()>,
    ) -> SqlResult<()> {
        self.put_fields(b'D', columns, write)
    }

    /// FunctionCallResponse. `write` appends its value, after its length.
    pub(crate) fn function_result(
        &mut self,
        write: impl FnOnce(&mut BytesMut) -> SqlResult<()>,
    ) -> SqlResult<()> {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&[b'V', 0, 0, 0, 0]);
        self.finish(start, write)
    }

    /// Completes the last message, which begins at `start`, with parts at ascending positions of
    /// `bytes`. After an error the message is gone.
    pub(crate) fn insert(&mut self, start: usize, parts: Vec<(usize, Part)>) -> SqlResult<()> {
        let inserted: usize = parts.iter().map(|(_, part)| part.sent_bytes()).sum();
        let Ok(length) = i32::try_from(self.bytes.len() - start - 1 + inserted) else {
            self.bytes.truncate(start);
            return Err(too_long());
        };
        self.bytes[start + 1..start + 5].copy_from_slice(&length.to_be_bytes());
        let mut taken = 0;
        for (position, part) in parts {
            self.parts
                .push(Part::Plain(self.bytes.split_to(position - taken).freeze()));
            self.parts.push(part);
            taken = position;
        }
        Ok(())
    }

    /// CommandComplete, or EmptyQueryResponse for an empty tag.
    pub(crate) fn complete(&mut self, tag: String) {
        if tag.is_empty() {
            self.put_short(&EmptyQueryResponse::new());
        } else {
            self.put_short(&CommandComplete::new(tag));
        }
    }

    /// PortalSuspended: a portal has more rows.
    pub(crate) fn suspended(&mut self) {
        self.put_short(&PortalSuspended::new());
    }

    /// CopyInResponse: the client may send data for COPY.
    pub(crate) fn copy_in(&mut self, format: CopyFormat) -> SqlResult<()> {
        let (overall, count, each) = copy_formats(format)?;
        self.put(&CopyInResponse::new(overall, count, each))
    }

    /// CopyOutResponse: the data of COPY follows.
    pub(crate) fn copy_out(&mut self, format: CopyFormat) -> SqlResult<()> {
        let (overall, count, each) = copy_formats(format)?;
        self.put(&CopyOutResponse::new(overall, count, each))
    }

    /// CopyBothResponse: both sides send data, as in replication.
    pub(crate) fn copy_both(&mut self) {
        self.put_short(&CopyBothResponse::new(0, 0, Vec::new()));
    }

    pub(crate) fn copy_data(&mut self, data: Bytes) -> SqlResult<()> {
        if data.len() < LONG_VALUE_BYTES {
            return self.put(&CopyData::new(data));
        }
        let start = self.bytes.len();
        self.put(&CopyData::new(Bytes::new()))?;
        self.insert(start, vec![(self.bytes.len(), Part::Plain(data))])
    }

    pub(crate) fn copy_row(&mut self, row: CopyRow) -> SqlResult<()> {
        if row.long.is_empty() {
            return self.copy_data(row.bytes);
        }
        let start = self.bytes.len();
        self.put(&CopyData::new(Bytes::new()))?;
        let (end, mut parts, mut taken) = (self.bytes.len(), Vec::new(), 0);
        for (position, part) in row.long {
            parts.push((end, Part::Plain(row.bytes.slice(taken..position))));
            parts.push((end, part));
            taken = position;
        }
        parts.push((end, Part::Plain(row.bytes.slice(taken..))));
        self.insert(start, parts)
    }

    pub(crate) fn copy_done(&mut self) {
        self.put_short(&CopyDone::new());
    }

    /// ErrorResponse. `severity` is ERROR, or FATAL if the connection ends.
    pub(crate) fn error(&mut self, severity: &str, error: &SqlError) {
        self.put_strings(&ErrorResponse::new(fields(severity, error)));
    }

    pub(crate) fn notice(&mut self, notice: &Notice) {
        self.put_strings(&NoticeResponse::new(fields(notice.severity, &notice.error)));
    }

    /// A notification, and a warning if the client's encoding lacks some of its characters.
    pub(crate) fn notification(&mut self, notification: &Notification) {
        let Notification {
            pid,
            channel,
            payload,
        } = notification.clone();
        let sent = self.put_texts(&NotificationResponse::new(pid, channel, payload), 4);
        if let Ok(Some(error)) | Err(error) = sent {
            self.notice(&Notice::warning(error));
        }
    }

    /// Frees memory after a large result.
    pub(crate) fn shrink(&mut self) {
        if self.bytes.is_empty() && self.bytes.capacity() > KEPT_BYTES {
            self.bytes = BytesMut::new();
        }
    }
}

/// Appends a value of a row: its length, and its bytes.
#[inline]
pub(crate) fn put_value(row: &mut BytesMut, value: &[u8]) -> SqlResult<()> {
    let length = i32::try_from(value.len())
        .map_err(|_| SqlError::over_limit("the value is too long for a message"))?;
    row.extend_from_slice(&length.to_be_bytes());
    row.extend_from_slice(value);
    Ok(())
}

/// Appends a NULL to a row.
pub(crate) fn put_null(row: &mut BytesMut) {
    row.put_i32(-1);
}

fn too_long() -> SqlError {
    SqlError::over_limit("the result is too long for a message")
}

fn column_count(columns: usize) -> SqlResult<i16> {
    i16::try_from(columns)
        .map_err(|_| SqlError::new(state::TOO_MANY_COLUMNS, "the result has too many columns"))
}

fn copy_formats(format: CopyFormat) -> SqlResult<(i8, i16, Vec<i16>)> {
    let count = column_count(format.columns)?;
    let code = i8::from(format.is_binary);
    Ok((code, count, vec![code.into(); format.columns]))
}

/// The length of a type's values as PostgreSQL has it in pg_type.typlen.
fn length(oid: Oid) -> i16 {
    match oid.built_in() {
        Some(found) => found.length,
        None if oid.element().or(oid.defining_object()).is_some() => -1,
        // An enum.
        None => 4,
    }
}

fn fields(severity: &str, error: &SqlError) -> Vec<(u8, String)> {
    let names = error.names.as_deref();
    let internal = names.and_then(|names| names.internal_query.as_ref());
    let optional = [
        (b'D', error.detail.clone()),
        (b'H', error.hint.clone()),
        (b'P', error.position.map(|position| position.to_string())),
        (b'p', internal.map(|(_, position)| position.to_string())),
        (b'q', internal.map(|(query, _)| query.clone())),
        (b'W', names.and_then(|names| names.context.clone())),
        (b's', names.and_then(|names| names.schema.clone())),
        (b't', names.and_then(|names| names.table.clone())),
        (b'c', names.and_then(|names| names.column.clone())),
        (b'd', names.and_then(|names| names.data_type.clone())),
        (b'n', names.and_then(|names| names.constraint.clone())),
        (b'R', names.and_then(|names| names.routine.map(str::to_owned))),
    ];
    let mut fields = vec![
        // The first one may be translated, the second one never is.
        (b'S', severity.to_owned()),
        (b'V', severity.to_owned()),
        (b'C', error.code.to_owned()),
        (b'M', error.message.clone()),
    ];
    fields.extend(
        optional
            .into_iter()
            .filter_map(|(kind, value)| Some((kind, value?))),
    );
    for (_, value) in &mut fields {
        // It would end the field.
        if value.contains('\0') {
            *value = value.replace('\0', "\u{fffd}");
        }
    }
    fields
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_sql_types::error::ErrorNames;

    #[test]
    fn errors_have_all_fields() {
        let error = SqlError::new("23505", "duplicate\0")
            .detail("d")
            .hint("h")
            .at(Some(7))
            .names(ErrorNames {
                table: Some("t".to_owned()),
                constraint: Some("t_pkey".to_owned()),
                ..ErrorNames::default()
            });
        let mut responses = Responses::default();
        responses.error("ERROR", &error);
        let expected = "SERROR\0VERROR\0C23505\0Mduplicate\u{fffd}\0Dd\0Hh\0P7\0tt\0nt_pkey\0\0";
        assert_eq!(responses.bytes.first(), Some(&b'E'));
        assert_eq!(responses.bytes.get(5..), Some(expected.as_bytes()));
    }

    #[test]
    fn a_message_that_fails_leaves_nothing() {
        let mut responses = Responses::default();
        responses.parsed();
        let before = responses.bytes.clone();
        let failed = responses.row(1, |out| put_value(out, b"half").and(Err(SqlError::internal("x"))));
        assert_eq!(failed, Err(SqlError::internal("x")));
        responses.complete("x".repeat(100_000));
        assert_eq!(responses.bytes, before);
    }

    #[test]
    fn a_row_has_its_own_length() {
        let mut responses = Responses::default();
        responses.parsed();
        let write = |out: &mut BytesMut| {
            put_null(out);
            put_value(out, b"xy")
        };
        responses.row(2, write).unwrap();
        let expected = b"D\0\0\0\x10\0\x02\xff\xff\xff\xff\0\0\0\x02xy";
        assert_eq!(responses.bytes.get(5..), Some(&expected[..]));
    }
}
