//! The messages of PostgreSQL's protocol, version 3.0.
//!
//! Only this module and those below it use the crate `pgwire`, because it makes breaking releases
//! often. The rest of the crate sees [`request`]s, [`response`]s and the [`scram`] exchange.

pub(crate) mod long;
pub(crate) mod opening;
pub(crate) mod request;
pub(crate) mod response;
pub(crate) mod scram;
pub(crate) mod standby;

use meridian_sql_types::SqlError;
use meridian_sql_types::error::state;
use pgwire::messages::{DecodeContext, ProtocolVersion};

/// How pgwire shall read the messages after the first ones.
fn context() -> DecodeContext {
    let mut context = DecodeContext::new(ProtocolVersion::PROTOCOL3_0);
    context.awaiting_frontend_ssl = false;
    context.awaiting_frontend_startup = false;
    context
}

/// The error for a message that breaks the protocol.
pub(crate) fn violation(message: impl Into<String>) -> SqlError {
    SqlError::new(state::PROTOCOL_VIOLATION, message)
}

#[cfg(test)]
mod tests {
    use bytes::{BufMut, BytesMut};
    use meridian_sql_types::charset::Charset;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use ring::hmac;

    use super::*;

    fn frame(kind: u8, body: &[u8]) -> BytesMut {
        let mut frame = BytesMut::new();
        frame.put_u8(kind);
        frame.put_u32(u32::try_from(body.len() + 4).unwrap());
        frame.put_slice(body);
        frame
    }

    proptest! {
        /// Whatever a client sends, the server goes on.
        #[test]
        fn malformed_messages_do_no_harm(
            kind in prop::sample::select(b"QPBDECHSXFdcf".as_slice()),
            body in vec(prop_oneof![Just(0), Just(1), Just(255), any::<u8>()], 0..40),
        ) {
            for charset in [Charset::UTF8, Charset::named("SJIS").unwrap()] {
                let mut input = frame(kind, &body);
                prop_assert!(matches!(request::next(&mut input, charset), Ok(Some(_))));
                prop_assert!(input.is_empty());
            }
        }

        #[test]
        fn malformed_logins_do_no_harm(
            code in prop::sample::select(vec![196_608_u32, 196_610, 80_877_102, 80_877_103, 80_877_104]),
            body in vec(prop_oneof![Just(0), Just(b'a'), any::<u8>()], 0..40),
            scram in "(SCRAM-SHA-256\\x00)?(\\x00\\x00\\x00[\\x00-\\x20])?([nyp],?,?[nr]?=?.{0,8}){0,3}",
        ) {
            let mut input = BytesMut::new();
            input.put_u32(u32::try_from(body.len() + 8).unwrap());
            input.put_u32(code);
            input.put_slice(&body);
            let _ = opening::next(&mut input);
            prop_assert!(input.is_empty());
            let key = hmac::Key::new(hmac::HMAC_SHA256, b"test");
            let message = BytesMut::from(scram.as_str());
            if let Ok((_, login)) = scram::Login::begin(message, None, "alice", None, &key) {
                let _ = login.finish(BytesMut::from(body.as_slice()));
            }
        }
    }
}
