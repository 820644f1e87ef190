//! Passwords, stored as SCRAM-SHA-256 verifiers in the form that PostgreSQL uses.

use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use meridian_rpc::KvError;
use meridian_rpc::error::KvResult;
use postgres_protocol::authentication::sasl::{ChannelBinding, ScramSha256};
use ring::hmac;

/// Bounds the processor time of a login.
const MAX_ITERATIONS: u32 = 100_000;
const MIN_ITERATIONS: u32 = 4_096;

/// Stands in for the password of a user who has none or does not exist.
static NOBODY: LazyLock<String> = LazyLock::new(|| verifier(""));

/// The parts of a verifier that the check of a password needs.
struct Verifier<'a> {
    iterations: u32,
    salt: &'a str,
    server_key: Vec<u8>,
}

impl<'a> Verifier<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let (iterations, rest) = text.strip_prefix("SCRAM-SHA-256$")?.split_once(':')?;
        let (salt, keys) = rest.split_once('$')?;
        let (stored_key, server_key) = keys.split_once(':')?;
        let is_key = |key: &Vec<u8>| key.len() == 32;
        STANDARD.decode(salt).ok().filter(|salt| !salt.is_empty())?;
        STANDARD.decode(stored_key).ok().filter(is_key)?;
        Some(Self {
            iterations: iterations.parse().ok()?,
            salt,
            server_key: STANDARD.decode(server_key).ok().filter(is_key)?,
        })
    }
}

/// The verifier of a password, with a random salt.
pub fn verifier(password: &str) -> String {
    postgres_protocol::password::scram_sha_256(password.as_bytes())
}

/// Whether a text has the form of a verifier.
pub fn is_verifier(text: &str) -> bool {
    Verifier::parse(text).is_some()
}

/// Refuses a malformed verifier, and one that would be too weak or too slow to check.
pub fn check_verifier(text: &str) -> KvResult<()> {
    let iterations = Verifier::parse(text).map(|verifier| verifier.iterations);
    match iterations {
        Some(MIN_ITERATIONS..=MAX_ITERATIONS) => Ok(()),
        Some(other) => Err(KvError::invalid(format!(
            "the password's verifier has {other} iterations; {MIN_ITERATIONS} to {MAX_ITERATIONS} are possible"
        ))),
        None => Err(KvError::invalid(
            "the password's verifier is not one of SCRAM-SHA-256",
        )),
    }
}

/// Whether this is a verifier of the empty password, as psql makes for an empty answer.
pub fn is_of_empty(verifier: &str) -> bool {
    is_right("", verifier)
}

/// Whether the verifier belongs to this password. Takes as long without a verifier.
pub(crate) fn is_right(password: &str, verifier: &str) -> bool {
    let (stored, is_user) = match Verifier::parse(verifier) {
        Some(_) => (verifier, true),
        None => (NOBODY.as_str(), false),
    };
    Verifier::parse(stored)
        .and_then(|stored| log_in(password, &stored))
        .is_some()
        && is_user
}

/// Runs a SCRAM login with both sides in this function. The client's side holds the password, the
/// server's side the verifier. The client accepts the server's signature only if both belong
/// together.
fn log_in(password: &str, verifier: &Verifier<'_>) -> Option<()> {
    let mut client = ScramSha256::new(password.as_bytes(), ChannelBinding::unsupported());
    let hello = std::str::from_utf8(client.message()).ok()?.to_owned();
    let client_first = hello.strip_prefix("n,,")?;
    let (_, nonce) = client_first.split_once("r=")?;
    let Verifier {
        iterations,
        salt,
        server_key,
    } = verifier;
    let server_first = format!("r={nonce}server,s={salt},i={iterations}");
    client.update(server_first.as_bytes()).ok()?;
    let answer = std::str::from_utf8(client.message()).ok()?;
    let (client_final, _) = answer.rsplit_once(",p=")?;
    let signed = format!("{client_first},{server_first},{client_final}");
    let key = hmac::Key::new(hmac::HMAC_SHA256, server_key);
    let signature = STANDARD.encode(hmac::sign(&key, signed.as_bytes()));
    client.finish(format!("v={signature}").as_bytes()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_right_password_is_accepted() {
        for password in ["secret", "", "pässwörd with spaces", "a\u{a0}b", "🔑"] {
            let stored = verifier(password);
            check_verifier(&stored).unwrap();
            assert!(is_right(password, &stored), "{password:?}");
            for wrong in ["Secret", "secret ", "x"] {
                assert!(!is_right(wrong, &stored), "{password:?}, {wrong:?}");
            }
        }
        assert!(!is_right("", ""), "a user without a password");
    }

    /// The verifier of the password "pencil", as RFC 7677 and PostgreSQL compute it.
    #[test]
    fn verifiers_of_other_programs_work() {
        let stored = "SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==$WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU=";
        assert!(is_right("pencil", stored));
        assert!(!is_right("pen", stored));
    }

    #[test]
    fn malformed_verifiers_are_refused() {
        let good = verifier("x");
        for bad in [
            String::new(),
            "md5abcdef".to_owned(),
            good.replace("4096", "1"),
            good.replace("4096", "4000000000"),
            good.replace('$', ":"),
            good.chars().take(good.len() - 6).collect(),
        ] {
            assert!(check_verifier(&bad).is_err(), "{bad}");
        }
    }
}
