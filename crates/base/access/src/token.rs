//! Tokens: the proof that a user has logged in, signed with a key that all nodes know.
//!
//! ```text
//! base64url( expires: 8 bytes │ password version: 8 bytes │ user │ HMAC-SHA-256 of all before: 32 bytes )
//! ```

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use meridian_types::Timestamp;
use ring::hmac;

const TAG_BYTES: usize = 32;
/// A longer text is no token. Bounds the work for a wrong one.
const MAX_TEXT_BYTES: usize = 512;

/// The user whom a login has identified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Token {
    pub(crate) user: String,
    pub(crate) password_version: u64,
    pub(crate) expires: Timestamp,
}

impl Token {
    pub(crate) fn sign(&self, key: &[u8]) -> String {
        let mut bytes = self.expires.0.to_be_bytes().to_vec();
        bytes.extend(self.password_version.to_be_bytes());
        bytes.extend(self.user.as_bytes());
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), &bytes);
        bytes.extend(tag.as_ref());
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// `None` if the token was not signed with this key, or has expired.
    pub(crate) fn verify(text: &str, key: &[u8], now: Timestamp) -> Option<Self> {
        // An empty key, before the first user exists, must not sign anything.
        if text.len() > MAX_TEXT_BYTES || key.is_empty() {
            return None;
        }
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (signed, tag) = bytes.split_at_checked(bytes.len().checked_sub(TAG_BYTES)?)?;
        hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, key), signed, tag).ok()?;
        let (expires, rest) = signed.split_first_chunk()?;
        let (password_version, user) = rest.split_first_chunk()?;
        let token = Self {
            user: std::str::from_utf8(user).ok()?.to_owned(),
            password_version: u64::from_be_bytes(*password_version),
            expires: Timestamp(u64::from_be_bytes(*expires)),
        };
        (now < token.expires).then_some(token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_foreign_and_expired_tokens_are_refused() {
        let token = Token {
            user: "alice".to_owned(),
            password_version: 3,
            expires: Timestamp(100),
        };
        let text = token.sign(b"key");
        assert_eq!(Token::verify(&text, b"key", Timestamp(99)), Some(token.clone()));
        assert_eq!(Token::verify(&text, b"key", Timestamp(100)), None);
        assert_eq!(Token::verify(&text, b"other", Timestamp(1)), None);
        assert_eq!(Token::verify(&token.sign(b""), b"", Timestamp(1)), None);
        let bytes = URL_SAFE_NO_PAD.decode(&text).unwrap();
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert_eq!(
                Token::verify(&URL_SAFE_NO_PAD.encode(changed), b"key", Timestamp(1)),
                None
            );
            assert_eq!(
                Token::verify(&URL_SAFE_NO_PAD.encode(&bytes[..at]), b"key", Timestamp(1)),
                None
            );
        }
    }
}
