//! The options of `pgp_sym_encrypt` and `pgp_sym_decrypt`, such as `cipher-algo=aes256`.

use meridian_sql_types::SqlResult;
use meridian_sql_types::interrupt::Pace;

use super::{failure, other_cipher};

/// Algorithms have the numbers of RFC 4880, section 9.
pub(super) struct Options {
    pub(super) cipher: u8,
    /// 0 for none.
    pub(super) compression: u8,
    pub(super) compression_level: u8,
    /// Whether lines end with CRLF in the message, and with LF outside.
    pub(super) converts_lines: bool,
    /// Whether the message ends with a checksum.
    pub(super) is_protected: bool,
    /// Whether the data has a random key, which the passphrase encrypts.
    pub(super) has_session_key: bool,
    pub(super) is_unicode: bool,
    /// How the passphrase becomes a key: 0 plainly, 1 with a salt, and 3 also repeatedly.
    pub(super) key_mode: u8,
    pub(super) key_count: Option<usize>,
    pub(super) key_digest: u8,
    /// The cipher of the session key, if it is not that of the data.
    pub(super) key_cipher: Option<u8>,
}

impl Options {
    pub(super) fn parse(list: &str) -> SqlResult<Self> {
        let mut options = Self {
            cipher: 7,
            compression: 0,
            compression_level: 6,
            converts_lines: false,
            is_protected: true,
            has_session_key: false,
            is_unicode: false,
            key_mode: 3,
            key_count: None,
            key_digest: 2,
            key_cipher: None,
        };
        for item in list.split_terminator(',').paced() {
            options.set(&format!("{item:.1000}").to_ascii_lowercase())?;
        }
        Ok(options)
    }

    fn set(&mut self, item: &str) -> SqlResult<()> {
        let illegal =
            || failure("Illegal argument to function").hint(format!("Check the option \"{item}\"."));
        let (name, value) = item.split_once('=').ok_or_else(illegal)?;
        let value = value.trim_ascii();
        let number = |max: u8| {
            value
                .parse::<u8>()
                .ok()
                .filter(|it| *it <= max)
                .ok_or_else(illegal)
        };
        match name.trim_ascii() {
            "cipher-algo" => self.cipher = cipher(value)?,
            "compress-algo" => self.compression = number(2)?,
            "compress-level" => self.compression_level = number(9)?,
            "convert-crlf" => self.converts_lines = number(u8::MAX)? != 0,
            "disable-mdc" => self.is_protected = number(u8::MAX)? == 0,
            "sess-key" => self.has_session_key = number(u8::MAX)? != 0,
            "unicode-mode" => self.is_unicode = number(u8::MAX)? != 0,
            "s2k-mode" if number(3)? != 2 => self.key_mode = number(3)?,
            "s2k-count" if self.key_mode == 3 => {
                let count = value
                    .parse::<usize>()
                    .ok()
                    .filter(|it| (1_024..=65_011_712).contains(it));
                self.key_count = Some(count.ok_or_else(illegal)?);
            }
            "s2k-digest-algo" => {
                self.key_digest = match value {
                    "md5" => 1,
                    "sha1" | "sha-1" => 2,
                    "sha256" => 8,
                    "sha384" => 9,
                    "sha512" => 10,
                    _ => return Err(failure("Unsupported digest algorithm")),
                }
            }
            "s2k-cipher-algo" => self.key_cipher = Some(cipher(value)?),
            _ => return Err(illegal()),
        }
        Ok(())
    }
}

fn cipher(name: &str) -> SqlResult<u8> {
    match name {
        "aes" | "aes128" => Ok(7),
        "aes192" => Ok(8),
        "aes256" => Ok(9),
        "bf" | "blowfish" | "3des" | "cast5" | "twofish" => Err(other_cipher(name)),
        _ => Err(failure("Unsupported cipher algorithm")),
    }
}
