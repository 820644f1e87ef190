//! What a client sends once it has a session.

use std::ffi::CStr;

use bytes::{Buf, Bytes, BytesMut};
use meridian_sql_types::charset::Charset;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::violation;

/// As in PostgreSQL: one gigabyte.
const MAX_LENGTH: usize = 0x3fff_ffff;
/// The longest message without statements or values, and while a client logs in.
const MAX_SHORT_LENGTH: usize = 10_000;
/// The type and the length.
const HEADER: usize = 5;
const KNOWN: &[u8] = b"QPBDECHSXFdcf";
const EXTENDED: &[u8] = b"PBDECHS";
const PASSWORD: u8 = b'p';
/// Less input than this is not worth a copy to join its messages.
const MIN_JOINED_BYTES: usize = 1 << 10;
/// Joined data is no longer than the messages of psql, so batches of rows keep their usual size.
const MAX_JOINED_BYTES: usize = 8 << 10;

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
    FunctionCall(Oid, Box<Bind>),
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
    Ok(Some(decode(kind, &frame.freeze(), charset).unwrap_or_else(
        |error| Request::Malformed {
            error,
            is_extended: EXTENDED.contains(&kind),
        },
    )))
}

/// The length of the next message, with its header, as soon as that has arrived. `None` also if
/// [`next`] refuses the header.
pub(crate) fn next_length(input: &[u8]) -> Option<usize> {
    let &[kind, a, b, c, d] = input.first_chunk::<HEADER>()?;
    let length = u32::from_be_bytes([a, b, c, d]) as usize;
    (KNOWN.contains(&kind) && length <= MAX_LENGTH).then_some(length + 1)
}

/// Appends the complete CopyData messages with which the input begins to the data of the one before
/// them. Many clients send a message for each row.
pub(crate) fn join_copy_data(first: Bytes, input: &mut BytesMut) -> Bytes {
    if input.len() < MIN_JOINED_BYTES || first.len() >= MAX_JOINED_BYTES / 4 {
        return first;
    }
    let mut joined = Vec::with_capacity(MAX_JOINED_BYTES);
    joined.extend_from_slice(&first);
    let mut rest = &input[..];
    while let Some(&[b'd', a, b, c, d]) = rest.first_chunk::<HEADER>()
        && let Some(data) = rest.get(HEADER..=u32::from_be_bytes([a, b, c, d]) as usize)
        && joined.len() + data.len() <= MAX_JOINED_BYTES
    {
        joined.extend_from_slice(data);
        rest = &rest[HEADER + data.len()..];
    }
    let taken = input.len() - rest.len();
    input.advance(taken);
    joined.into()
}

/// What stands for the next message if it is not read.
pub(crate) fn refused(input: &[u8], error: SqlError) -> Request {
    match input.first() {
        // Unlike an error, it is ignored after a COPY that has failed already.
        Some(b'd') => Request::CopyFail(error.into_fields().message),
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
    Ok(frame(input, [a, b, c, d], MAX_SHORT_LENGTH)?.map(|mut frame| frame.split_off(HEADER)))
}

fn frame(input: &mut BytesMut, length: [u8; 4], limit: usize) -> SqlResult<Option<BytesMut>> {
    let length = u32::from_be_bytes(length) as usize;
    if !(4..=limit).contains(&length) {
        return Err(violation("invalid message length"));
    }
    Ok((input.len() > length).then(|| input.split_to(length + 1)))
}

fn decode(kind: u8, frame: &Bytes, charset: Charset) -> SqlResult<Request> {
    if frame.len() > 1 + MAX_SHORT_LENGTH && !b"QPBFd".contains(&kind) {
        return Err(violation("invalid message length"));
    }
    let rest = frame.get(HEADER..).unwrap_or_default();
    let mut fields = Fields { rest, charset };
    let request = match kind {
        b'Q' => Request::Query(fields.text()?),
        b'P' => Request::Parse {
            name: fields.text()?,
            text: fields.text()?,
            types: fields.list(|item| item.array().map(u32::from_be_bytes).map(Oid))?,
        },
        b'B' => Request::Bind(Bind {
            portal: fields.lossy_text()?,
            statement: fields.lossy_text()?,
            parameter_formats: fields.formats()?,
            parameters: fields.list(|item| item.value(frame))?,
            result_formats: fields.formats()?,
        }),
        b'D' => Request::Describe(fields.target("DESCRIBE")?),
        b'C' => Request::Close(fields.target("CLOSE")?),
        b'E' => Request::Execute {
            portal: fields.lossy_text()?,
            limit: usize::try_from(i32::from_be_bytes(fields.array()?)).unwrap_or(0),
        },
        b'H' => Request::Flush,
        b'S' => Request::Sync,
        b'X' => Request::Terminate,
        b'F' => Request::FunctionCall(
            Oid(u32::from_be_bytes(fields.array()?)),
            Box::new(Bind {
                portal: String::new(),
                statement: String::new(),
                parameter_formats: fields.formats()?,
                parameters: fields.list(|item| item.value(frame))?,
                result_formats: vec![i16::from_be_bytes(fields.array()?)],
            }),
        ),
        b'd' => Request::CopyData(frame.slice_ref(rest)),
        b'c' => Request::CopyDone,
        b'f' => Request::CopyFail(fields.lossy_text()?),
        _ => return Err(violation("unexpected message")),
    };
    // Otherwise a zero byte in a statement would cut off its rest, such as a WHERE clause.
    if !fields.rest.is_empty() && b"QPBDCEF".contains(&kind) {
        return Err(violation("invalid message format"));
    }
    Ok(request)
}

/// The unread part of a message.
struct Fields<'a> {
    rest: &'a [u8],
    charset: Charset,
}

impl<'a> Fields<'a> {
    fn array<const N: usize>(&mut self) -> SqlResult<[u8; N]> {
        let (first, rest) = self.rest.split_first_chunk::<N>().ok_or_else(truncated)?;
        self.rest = rest;
        Ok(*first)
    }

    fn string(&mut self) -> SqlResult<&'a [u8]> {
        let string = CStr::from_bytes_until_nul(self.rest).map(CStr::to_bytes);
        let string = string.map_err(|_| violation("invalid string in message"))?;
        self.rest = self.rest.get(string.len() + 1..).unwrap_or_default();
        Ok(string)
    }

    fn text(&mut self) -> SqlResult<String> {
        let string = self.string()?;
        Ok(self.charset.decode(string)?.into_owned())
    }

    /// Replaces malformed UTF-8, which must not happen to statements.
    fn lossy_text(&mut self) -> SqlResult<String> {
        if !self.charset.is_plain() {
            return self.text();
        }
        Ok(match self.string()? {
            [] => String::new(),
            // Strict validation is the faster one.
            string => match std::str::from_utf8(string) {
                Ok(text) => text.to_owned(),
                Err(_) => String::from_utf8_lossy(string).into_owned(),
            },
        })
    }

    fn list<T>(&mut self, item: impl Fn(&mut Self) -> SqlResult<T>) -> SqlResult<Vec<T>> {
        let count = usize::from(u16::from_be_bytes(self.array()?));
        let mut items = Vec::with_capacity(count.min(self.rest.len()));
        for _ in 0..count {
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn formats(&mut self) -> SqlResult<Vec<i16>> {
        self.list(|item| item.array().map(i16::from_be_bytes))
    }

    /// A parameter, which shares the memory of its message. `None`: NULL.
    fn value(&mut self, frame: &Bytes) -> SqlResult<Option<Bytes>> {
        let length = match i32::from_be_bytes(self.array()?) {
            -1 => return Ok(None),
            length => usize::try_from(length).map_err(|_| truncated())?,
        };
        let (value, rest) = self.rest.split_at_checked(length).ok_or_else(truncated)?;
        self.rest = rest;
        Ok(Some(frame.slice_ref(value)))
    }

    fn target(&mut self, message: &str) -> SqlResult<Target> {
        match self.array::<1>()? {
            [b'S'] => self.lossy_text().map(Target::Statement),
            [b'P'] => self.lossy_text().map(Target::Portal),
            [other] => Err(violation(format!("invalid {message} message subtype {other}"))),
        }
    }
}

fn truncated() -> SqlError {
    violation("insufficient data left in message")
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
    fn copy_data_is_joined_up_to_another_message_or_a_limit() {
        let (row, first) = (b"d\0\0\0\x061\nd\0\0\0\x04", Bytes::from_static(b"1\n"));
        for rest in [
            &b""[..],
            b"c\0\0\0\x04",
            b"d\0",
            b"d\0\0\0\x061",
            b"d\0\0\0\x03",
            b"d\xff\xff\xff\xff",
        ] {
            let mut input = BytesMut::from(&row.repeat(100)[..]);
            input.extend_from_slice(rest);
            assert_eq!(join_copy_data(first.clone(), &mut input), "1\n".repeat(101));
            assert_eq!(&input[..], rest);
        }
        let mut input = BytesMut::from(&row.repeat(MAX_JOINED_BYTES / 2)[..]);
        assert_eq!(join_copy_data(first, &mut input).len(), MAX_JOINED_BYTES);
        assert_eq!(&input[..], row);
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

    #[test]
    fn a_bind_message_needs_all_its_fields() {
        let read = |body: &[u8]| {
            let frame = Bytes::from([&[0_u8; HEADER][..], body].concat());
            decode(b'B', &frame, Charset::named("LATIN1").unwrap())
        };
        let body = b"\xe4\0s\0\0\x01\0\x01\0\x03\0\0\0\x02\xe4\0\xff\xff\xff\xff\0\0\0\0\0\x02\0\0\0\x01";
        let bind = Bind {
            portal: "ä".to_owned(),
            statement: "s".to_owned(),
            parameter_formats: vec![1],
            parameters: vec![Some(Bytes::from_static(b"\xe4\0")), None, Some(Bytes::new())],
            result_formats: vec![0, 1],
        };
        assert_eq!(read(&body[..]), Ok(Request::Bind(bind)));
        for length in 0..body.len() {
            assert_eq!(read(&body[..length]).unwrap_err().code, "08P01");
        }
    }

    #[test]
    fn fields_must_fill_their_message_exactly() {
        let error = |kind: u8, body: &[u8]| {
            let frame = Bytes::from([&[0_u8; HEADER][..], body].concat());
            decode(kind, &frame, Charset::UTF8).unwrap_err()
        };
        for kind in *b"QPBDCEf" {
            assert_eq!(error(kind, b"SELECT 1"), violation("invalid string in message"));
        }
        let cut = error(b'Q', b"DELETE FROM t\0 WHERE false\0");
        assert_eq!(cut, violation("invalid message format"));
        // Only the length -1 means NULL.
        assert_eq!(error(b'B', b"\0\0\0\0\0\x01\xff\xff\xff\xfe\0\0"), truncated());
    }
}
