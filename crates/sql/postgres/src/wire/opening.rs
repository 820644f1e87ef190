//! What a client may send first. These messages have no type, only a length and a code.

use bytes::BytesMut;
use meridian_sql_types::{SqlError, SqlResult};
use pgwire::messages::Message;
use pgwire::messages::cancel::CancelRequest;
use pgwire::messages::startup::{GssEncRequest, SecretKey, SslRequest, Startup};

use super::{context, violation};

/// Bounds what clients can send before they have logged in.
const MAX_LENGTH: usize = 10_000;
const HEADER: usize = 8;

/// A client's first message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Opening {
    /// SSLRequest.
    Tls,
    /// GSSENCRequest.
    Gss,
    /// CancelRequest, for a statement of another connection.
    Cancel {
        /// The pid of that connection.
        process: i32,
        /// The secret key that the connection was given.
        secret: i32,
    },
    /// StartupMessage.
    Session {
        /// The minor version of the protocol, 3.x.
        minor_version: u16,
        /// User, database and settings.
        parameters: Vec<(String, String)>,
    },
}

/// Takes the message from the input if it is complete.
pub(crate) fn next(input: &mut BytesMut) -> SqlResult<Option<Opening>> {
    let Some(header) = input.first_chunk::<HEADER>() else {
        return Ok(None);
    };
    let [a, b, c, d, major_high, major_low, minor_high, minor_low] = *header;
    let length = u32::from_be_bytes([a, b, c, d]) as usize;
    if !(HEADER..=MAX_LENGTH).contains(&length) {
        return Err(violation("invalid length of startup packet"));
    }
    if input.len() < length {
        return Ok(None);
    }
    let mut message = input.split_to(length);
    if SslRequest::is_ssl_request_packet(&message) {
        return Ok(Some(Opening::Tls));
    }
    if GssEncRequest::is_gss_enc_request_packet(&message) {
        return Ok(Some(Opening::Gss));
    }
    if CancelRequest::is_cancel_request_packet(&message) {
        let request = CancelRequest::decode(&mut message, &context()).ok().flatten();
        let request = request.ok_or_else(|| violation("invalid length of cancel request"))?;
        let SecretKey::I32(secret) = request.secret_key else {
            return Err(violation("invalid length of cancel request"));
        };
        let process = request.pid;
        return Ok(Some(Opening::Cancel { process, secret }));
    }
    let major = u16::from_be_bytes([major_high, major_low]);
    let minor_version = u16::from_be_bytes([minor_high, minor_low]);
    if major != 3 {
        return Err(SqlError::no_feature(format!(
            "unsupported frontend protocol {major}.{minor_version}: server supports 3.0 to 3.0"
        )));
    }
    let startup = Startup::decode(&mut message, &context()).ok().flatten();
    let startup = startup.ok_or_else(|| violation("invalid startup packet layout"))?;
    Ok(Some(Opening::Session {
        minor_version,
        parameters: startup.parameters.into_iter().collect(),
    }))
}

#[cfg(test)]
mod tests {
    use meridian_sql_types::error::state;

    use super::*;

    fn read(bytes: &[u8]) -> SqlResult<Option<Opening>> {
        next(&mut BytesMut::from(bytes))
    }

    #[test]
    fn first_messages_are_told_apart() {
        assert_eq!(read(&[0, 0, 0, 8, 4, 210, 22, 47]), Ok(Some(Opening::Tls)));
        assert_eq!(read(&[0, 0, 0, 8, 4, 210, 22, 48]), Ok(Some(Opening::Gss)));
        let cancel = [0, 0, 0, 16, 4, 210, 22, 46, 0, 0, 0, 7, 0, 0, 0, 9];
        let expected = Opening::Cancel {
            process: 7,
            secret: 9,
        };
        assert_eq!(read(&cancel), Ok(Some(expected)));
        assert_eq!(read(&cancel[..12]), Ok(None));
        let session = b"\0\0\0\x14\0\x03\0\0user\0alice\0\0";
        let expected = Opening::Session {
            minor_version: 0,
            parameters: vec![("user".to_owned(), "alice".to_owned())],
        };
        assert_eq!(read(session), Ok(Some(expected)));
    }

    #[test]
    fn other_protocols_are_refused() {
        assert_eq!(
            read(b"GET / HTTP/1.1\r\n").unwrap_err().code,
            state::PROTOCOL_VIOLATION
        );
        assert_eq!(read(&[0, 0, 0, 3, 0, 3, 0, 0]).unwrap_err().code, "08P01");
        assert_eq!(read(&[0, 0, 0, 9, 0, 2, 0, 0, 0]).unwrap_err().code, "0A000");
        assert_eq!(read(&[0, 0, 0, 8, 4, 210, 22, 46]).unwrap_err().code, "08P01");
    }
}
