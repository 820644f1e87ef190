//! Authentication with SCRAM-SHA-256. The exchange and its cryptography are pgwire's, over ring.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::BytesMut;
use meridian_sql_types::{SqlError, SqlResult};
use pgwire::api::auth::sasl::scram::{
    ScramSecret, ScramServerAuth, ScramServerAuthWaitingForClientFinal as Waiting,
};
use pgwire::error::PgWireError;
use pgwire::messages::startup::PasswordMessageFamily;
use ring::hmac;

use super::violation;

const METHOD: &str = "SCRAM-SHA-256";
/// With channel binding, the password also proves that the connection ends here and not at an
/// attacker.
const BOUND_METHOD: &str = "SCRAM-SHA-256-PLUS";

const ITERATIONS: usize = 4_096;
const SALT_BYTES: usize = 16;

/// The SASL mechanisms that a client can choose from, the best one first.
pub(crate) fn methods(has_certificate: bool) -> &'static [&'static str] {
    if has_certificate {
        &[BOUND_METHOD, METHOD]
    } else {
        &[METHOD]
    }
}

/// The login of one client.
pub(crate) struct Login {
    waiting: Waiting,
    is_user: bool,
}

impl Login {
    /// Takes the client's first message, and returns the answer. A user without a verifier gets the
    /// same answers as one who types a wrong password; `key` is the server's secret for that.
    /// `certificate`: that of the server, if the client can use it for channel binding.
    pub(crate) fn begin(
        message: BytesMut,
        certificate: Option<&[u8]>,
        user: &str,
        verifier: Option<&str>,
        key: &hmac::Key,
    ) -> SqlResult<(String, Self)> {
        let initial = PasswordMessageFamily::Raw(message)
            .into_sasl_initial_response()
            .map_err(|_| violation("malformed SCRAM message"))?;
        if !methods(certificate.is_some()).contains(&initial.auth_method.as_str()) {
            return Err(violation(
                "client selected an invalid SASL authentication mechanism",
            ));
        }
        let known = verifier.and_then(parse);
        let is_user = known.is_some();
        let data = initial.data.unwrap_or_default();
        // The client's message begins with the channel binding that it has chosen.
        if data.starts_with(b"p=") != (initial.auth_method == BOUND_METHOD) {
            return Err(violation("malformed SCRAM message"));
        }
        let mut server = ScramServerAuth::new();
        if let Some(certificate) = certificate {
            let pem = format!(
                "-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n",
                STANDARD.encode(certificate)
            );
            server
                .configure_certificate(pem.as_bytes())
                .map_err(|error| SqlError::internal(error.to_string()))?;
        }
        let (answer, waiting) = server
            .on_client_first_message_with_secret(&data, known.unwrap_or_else(|| invented(user, key)))
            .map_err(|_| violation("malformed SCRAM message"))?;
        Ok((answer, Self { waiting, is_user }))
    }

    /// Takes the client's second message. Returns the last answer, or `None` if the password is
    /// wrong.
    pub(crate) fn finish(self, message: BytesMut) -> SqlResult<Option<String>> {
        let response = PasswordMessageFamily::Raw(message)
            .into_sasl_response()
            .map_err(|_| violation("malformed SCRAM message"))?;
        match self.waiting.on_client_final_message(&response.data) {
            Ok(answer) => Ok(self.is_user.then_some(answer)),
            Err(PgWireError::InvalidPassword(_)) => Ok(None),
            Err(_) => Err(violation("malformed SCRAM message")),
        }
    }
}

/// Reads `SCRAM-SHA-256$ITERATIONS:SALT$STORED:SERVER`.
fn parse(verifier: &str) -> Option<ScramSecret> {
    let (iterations, rest) = verifier.strip_prefix("SCRAM-SHA-256$")?.split_once(':')?;
    let (salt, keys) = rest.split_once('$')?;
    let (stored_key, server_key) = keys.split_once(':')?;
    let key = |text| STANDARD.decode(text).ok().filter(|key| key.len() == 32);
    Some(ScramSecret::Verifier {
        iterations: iterations.parse().ok().filter(|&iterations| iterations > 0)?,
        salt: STANDARD.decode(salt).ok().filter(|salt| !salt.is_empty())?,
        stored_key: key(stored_key)?,
        server_key: key(server_key)?,
    })
}

/// A mock verifier that no password has. Its salt is the same at each login, like that of a real
/// user.
fn invented(user: &str, key: &hmac::Key) -> ScramSecret {
    let derived = |purpose: &str| {
        let tag = hmac::sign(key, format!("{purpose}:{user}").as_bytes());
        tag.as_ref().to_vec()
    };
    let mut salt = derived("salt");
    salt.truncate(SALT_BYTES);
    ScramSecret::Verifier {
        salt,
        iterations: ITERATIONS,
        stored_key: derived("stored"),
        server_key: derived("server"),
    }
}

#[cfg(test)]
mod tests {
    use bytes::BufMut;
    use postgres_protocol::authentication::sasl::{ChannelBinding, ScramSha256};

    use super::*;

    fn log_in(password: &str, verifier: Option<&str>) -> bool {
        let key = hmac::Key::new(hmac::HMAC_SHA256, b"test");
        let mut client = ScramSha256::new(password.as_bytes(), ChannelBinding::unsupported());
        let mut first = BytesMut::from(&b"SCRAM-SHA-256\0"[..]);
        first.put_i32(i32::try_from(client.message().len()).unwrap());
        first.put_slice(client.message());
        let (answer, login) = Login::begin(first, None, "alice", verifier, &key).unwrap();
        client.update(answer.as_bytes()).unwrap();
        let last = login.finish(BytesMut::from(client.message())).unwrap();
        last.is_some_and(|last| client.finish(last.as_bytes()).is_ok())
    }

    #[test]
    fn only_the_right_password_logs_in() {
        let verifier = postgres_protocol::password::scram_sha_256(b"secret");
        assert!(log_in("secret", Some(&verifier)));
        assert!(!log_in("Secret", Some(&verifier)));
        assert!(!log_in("secret", None));
        assert!(!log_in("secret", Some("md5abc")));
    }

    #[test]
    fn other_methods_are_refused() {
        let key = hmac::Key::new(hmac::HMAC_SHA256, b"test");
        for message in [
            &b""[..],
            b"secret\0",
            b"SCRAM-SHA-256-PLUS\0\0\0\0\0",
            b"SCRAM-SHA-256\0\0\0\0\0",
        ] {
            assert!(Login::begin(BytesMut::from(message), None, "alice", None, &key).is_err());
        }
    }
}
