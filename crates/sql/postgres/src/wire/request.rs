//! What a client sends once it has a session.

use bytes::{BufMut, Bytes, BytesMut};
use meridian_sql_types::charset::{Charset, utf8};
use meridian_sql_types::{Oid, SqlError, SqlResult};
use pgwire::error::PgWireError;
use pgwire::messages::PgWireFrontendMessage as Message;
use pgwire::messages::extendedquery::{TARGET_TYPE_BYTE_PORTAL, TARGET_TYPE_BYTE_STATEMENT};

use super::{context, violation};

/// As in PostgreSQL: one gigabyte.
const MAX_LENGTH: usize = 0x3fff_ffff;
/// The longest message while a client logs in.
const MAX_LOGIN_LENGTH: usize = 10_000;
/// The type and the length.
const HEADER: usize = 5;
const KNOWN: &[u8] = b"QPBDECHSXFdcf";
const EXTENDED: &[u8] = b"PBDECHS";
const PASSWORD: u8 = b'p';
const FUNCTION_CALL: u8 = b'F';

/// A message of a client.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// Run these statements.
    Query(String),
    /// Prepare a statement.
    Parse {
        /// Its name.
        name: String,
        /// Its text.
        text: String,
        /// The type OIDs of parameters that the client knows; 0 for others.
        types: Vec<Oid>,
    },
    /// Create a portal.
    Bind(Bind),
    /// Tell the types of a statement or portal.
    Describe(Target),
    /// Run a portal.
    Execute {
        /// Its name.
        portal: String,
        /// The row limit after which the portal is suspended; 0: none.
        limit: usize,
    },
    /// Forget a statement or portal.
    Close(Target),
    /// Send what is ready.
    Flush,
    /// The end of a pipeline.
    Sync,
    /// The end of the session.
    Terminate,
    /// Data for COPY.
    CopyData(Bytes),
    /// The end of the data.
    CopyDone,
    /// The client cannot send the rest.
    CopyFail(String),
    /// The fast-path call of a function by its OID.
    FunctionCall,
    /// The message is malformed, but the next one can be read.
    Malformed {
        /// What is wrong.
        error: SqlError,
        /// Whether it belongs to the extended protocol, so that the rest up to Sync is skipped.
        is_extended: bool,
    },
}

/// Values for the parameters of a statement.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Bind {
    /// The portal to create.
    pub(crate) portal: String,
    /// The statement.
    pub(crate) statement: String,
    /// The formats of the parameters: none, one for all, or one for each.
    pub(crate) parameter_formats: Vec<i16>,
    /// The values; `None` for NULL.
    pub(crate) parameters: Vec<Option<Bytes>>,
    /// The formats of the columns: none, one for all, or one for each.
    pub(crate) result_formats: Vec<i16>,
}

/// What a message names.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// A prepared statement.
    Statement(String),
    /// A portal.
    Portal(String),
}

/// Takes the next message from the input if it is complete. Fails if nothing after it can be read.
pub(crate) fn next(input: &mut BytesMut, charset: Charset) -> SqlResult<Option<Request>> {
    let Some(&[kind, a, b, c, d]) = input.first_chunk::<HEADER>() else {
        return Ok(None);
    };
    if !KNOWN.contains(&kind) {
        return Err(violation(format!("invalid frontend message type {kind}")));
    }
    let Some(frame) = frame(input, [a, b, c, d], MAX_LENGTH)? else {
        return Ok(None);
    };
    Ok(Some(decode(kind, frame, charset).unwrap_or_else(|error| {
        Request::Malformed {
            error,
            is_extended: EXTENDED.contains(&kind),
        }
    })))
}

/// The length of the next message, with its header, as soon as that has arrived. `None` also if
/// [`next`] refuses the header.
pub(crate) fn next_length(input: &[u8]) -> Option<usize> {
    let &[kind, a, b, c, d] = input.first_chunk::<HEADER>()?;
    let length = u32::from_be_bytes([a, b, c, d]) as usize;
    (KNOWN.contains(&kind) && length <= MAX_LENGTH).then_some(length + 1)
}

/// What stands for the next message if it is not read.
pub(crate) fn refused(input: &[u8], error: SqlError) -> Request {
    match input.first() {
        // Unlike an error, it is ignored after a COPY that has failed already.
        Some(b'd') => Request::CopyFail(error.message),
        kind => Request::Malformed {
            error,
            is_extended: kind.is_some_and(|kind| EXTENDED.contains(kind)),
        },
    }
}

/// Whether the input begins with Sync. Some drivers close their portal before it.
pub(crate) fn is_sync(mut input: &[u8]) -> bool {
    while let Some(&[b'C', a, b, c, d]) = input.first_chunk::<HEADER>() {
        let length = usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap_or(usize::MAX);
        input = input.get(length.saturating_add(1)..).unwrap_or_default();
    }
    input.starts_with(b"S\0\0\0\x04")
}

/// The length of the messages with which the input begins, if they are complete, bind the unnamed
/// statement to the unnamed portal, perhaps describe these, and execute that.
pub(crate) fn execution_length(input: &[u8]) -> Option<usize> {
    let (mut end, mut is_bound) = (0, false);
    loop {
        let rest = input.get(end..)?;
        let message = rest.get(..next_length(rest)?)?;
        end += message.len();
        match (*message.first()?, message.get(HEADER..)?) {
            (b'B', [0, 0, ..]) if !is_bound => is_bound = true,
            (b'D', [b'S', 0]) => {}
            (b'D', [b'P', 0]) if is_bound => {}
            (b'E', [0, ..]) if is_bound => return Some(end),
            _ => return None,
        }
    }
}

/// Takes the next message of a login, without its header.
pub(crate) fn next_of_login(input: &mut BytesMut) -> SqlResult<Option<BytesMut>> {
    let Some(&[kind, a, b, c, d]) = input.first_chunk::<HEADER>() else {
        return Ok(None);
    };
    if kind != PASSWORD {
        return Err(violation(format!(
            "expected SASL response, got message type {kind}"
        )));
    }
    Ok(frame(input, [a, b, c, d], MAX_LOGIN_LENGTH)?.map(|mut frame| frame.split_off(HEADER)))
}

fn frame(input: &mut BytesMut, length: [u8; 4], limit: usize) -> SqlResult<Option<BytesMut>> {
    let length = u32::from_be_bytes(length) as usize;
    if !(4..=limit).contains(&length) {
        return Err(violation("invalid message length"));
    }
    Ok((input.len() > length).then(|| input.split_to(length + 1)))
}

fn decode(kind: u8, mut frame: BytesMut, charset: Charset) -> SqlResult<Request> {
    if kind == FUNCTION_CALL {
        return Ok(Request::FunctionCall);
    }
    match charset.is_plain() {
        true => check_text(kind, frame.get(HEADER..).unwrap_or_default())?,
        false => convert_text(kind, &mut frame, charset)?,
    }
    let message = Message::decode(&mut frame, &context()).map_err(|error| match error {
        PgWireError::MessageTooLarge(..) => violation("invalid message length"),
        _ => violation("insufficient data left in message"),
    })?;
    let message = message.ok_or_else(|| violation("insufficient data left in message"))?;
    Ok(match message {
        Message::Query(query) => Request::Query(query.query),
        Message::Parse(parse) => Request::Parse {
            name: parse.name.unwrap_or_default(),
            text: parse.query,
            types: parse.type_oids.into_iter().map(Oid).collect(),
        },
        Message::Bind(bind) => Request::Bind(Bind {
            portal: bind.portal_name.unwrap_or_default(),
            statement: bind.statement_name.unwrap_or_default(),
            parameter_formats: bind.parameter_format_codes,
            parameters: bind.parameters,
            result_formats: bind.result_column_format_codes,
        }),
        Message::Describe(describe) => {
            Request::Describe(target("DESCRIBE", describe.target_type, describe.name)?)
        }
        Message::Close(close) => Request::Close(target("CLOSE", close.target_type, close.name)?),
        Message::Execute(execute) => Request::Execute {
            portal: execute.name.unwrap_or_default(),
            limit: usize::try_from(execute.max_rows).unwrap_or(0),
        },
        Message::Flush(_) => Request::Flush,
        Message::Sync(_) => Request::Sync,
        Message::Terminate(_) => Request::Terminate,
        Message::CopyData(data) => Request::CopyData(data.data),
        Message::CopyDone(_) => Request::CopyDone,
        Message::CopyFail(fail) => Request::CopyFail(fail.message),
        Message::SslNegotiation(_)
        | Message::Startup(_)
        | Message::CancelRequest(_)
        | Message::PasswordMessageFamily(_)
        | Message::PortalSuspended(_) => return Err(violation("unexpected message")),
    })
}

fn target(message: &str, kind: u8, name: Option<String>) -> SqlResult<Target> {
    let name = name.unwrap_or_default();
    match kind {
        TARGET_TYPE_BYTE_STATEMENT => Ok(Target::Statement(name)),
        TARGET_TYPE_BYTE_PORTAL => Ok(Target::Portal(name)),
        other => Err(violation(format!("invalid {message} message subtype {other}"))),
    }
}

/// pgwire replaces malformed characters silently, which must not happen to statements.
fn check_text(kind: u8, body: &[u8]) -> SqlResult<()> {
    let strings = match kind {
        b'Q' => 1,
        // The name and the statement. The rest is binary.
        b'P' => 2,
        _ => 0,
    };
    for string in body.split(|byte| *byte == 0).take(strings) {
        utf8(string)?;
    }
    Ok(())
}

/// Converts the strings with which a message begins to UTF-8.
fn convert_text(kind: u8, frame: &mut BytesMut, charset: Charset) -> SqlResult<()> {
    let strings = match kind {
        // The letter before the name in Describe and Close is the same in all encodings.
        b'Q' | b'D' | b'C' | b'E' | b'f' => 1,
        b'P' | b'B' => 2,
        _ => return Ok(()),
    };
    let body = frame.split_off(HEADER);
    let mut converted = Vec::with_capacity(body.len());
    for (position, part) in body.splitn(strings + 1, |byte| *byte == 0).enumerate() {
        converted.extend((position > 0).then_some(0));
        match position < strings {
            true => converted.extend_from_slice(charset.decode(part)?.as_bytes()),
            false => converted.extend_from_slice(part),
        }
    }
    let length = i32::try_from(converted.len() + 4).map_err(|_| violation("invalid message length"))?;
    frame.truncate(1);
    frame.put_i32(length);
    frame.put_slice(&converted);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(input: &mut BytesMut) -> SqlResult<Option<Request>> {
        super::next(input, Charset::UTF8)
    }

    #[test]
    fn messages_are_read_one_by_one() {
        let mut input = BytesMut::from(&b"Q\0\0\0\x0dSELECT 1\0S\0\0\0\x04E\0\0"[..]);
        assert_eq!(next(&mut input), Ok(Some(Request::Query("SELECT 1".to_owned()))));
        assert_eq!(next(&mut input), Ok(Some(Request::Sync)));
        assert_eq!(next(&mut input), Ok(None));
    }

    #[test]
    fn malformed_text_does_not_end_the_connection() {
        let mut input = BytesMut::from(&b"Q\0\0\0\x06\xff\0S\0\0\0\x04"[..]);
        let Ok(Some(Request::Malformed { error, is_extended })) = next(&mut input) else {
            panic!("must be malformed");
        };
        assert_eq!(error.message, "invalid byte sequence for encoding \"UTF8\": 0xff");
        assert!(!is_extended);
        assert_eq!(next(&mut input), Ok(Some(Request::Sync)));
    }

    #[test]
    fn truncated_and_unknown_messages_are_refused() {
        let mut truncated = BytesMut::from(&b"B\0\0\0\x06\0\0"[..]);
        assert!(matches!(
            next(&mut truncated),
            Ok(Some(Request::Malformed {
                is_extended: true,
                ..
            }))
        ));
        for fatal in [&b"p\0\0\0\x04"[..], b"S\0\0\0\x03", b"Q\x7f\0\0\0"] {
            assert_eq!(next(&mut BytesMut::from(fatal)).unwrap_err().code, "08P01");
        }
    }
}
