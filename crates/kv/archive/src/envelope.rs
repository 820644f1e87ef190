//! Compresses, encrypts and checksums the content of a file.
//!
//! ```text
//! file       "MERIDARC"  format (1)  body  crc32c of label and all before (4)
//! body       compressed, or with a key: salt (32)  AES-256-GCM of compressed  tag (16)
//! compressed length of the content (4, little-endian)  LZ4 block
//! ```
//! The label names the archive and the file, and is not stored. So a file under another name, or
//! from another archive, fails like an altered one. Each file has its own key, which HKDF-SHA256
//! derives from the secret key, the salt and the label.

use std::path::Path;

use bytes::Bytes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::error::Unspecified;
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::{SecureRandom, SystemRandom};

use crate::error::{Error, Result};

const MAGIC: &[u8] = b"MERIDARC";
/// The version of the format of all files. docs/storage.md lists which program reads which one.
const FORMAT: u8 = 1;
const KEY_BYTES: usize = 32;
const SALT_BYTES: usize = 32;
/// Bounds the memory that one file takes in a reader.
pub(crate) const MAX_FILE_BYTES: usize = 1 << 30;

/// The key of an encrypted archive.
#[derive(Clone)]
pub struct SecretKey(pub [u8; KEY_BYTES]);

impl SecretKey {
    /// Reads a file with 64 hexadecimal digits.
    pub fn read(path: &Path) -> Result<Self> {
        let invalid = |why: &str| Error::Invalid(format!("the key file {} {why}", path.display()));
        let mut text = Vec::new();
        let read = |file| std::io::copy(&mut std::io::Read::take(file, 1_024), &mut text);
        std::fs::File::open(path)
            .and_then(read)
            .map_err(|error| invalid(&format!("cannot be read: {error}")))?;
        Self::parse(&String::from_utf8_lossy(&text)).ok_or_else(|| {
            invalid("must hold 64 hexadecimal digits: `openssl rand -hex 32` prints a new key")
        })
    }

    fn parse(text: &str) -> Option<Self> {
        let mut digits = text
            .trim_start_matches('\u{feff}')
            .trim()
            .chars()
            .map(|char| char.to_digit(16));
        let mut key = [0; KEY_BYTES];
        for byte in &mut key {
            *byte = u8::try_from(digits.next()?? * 16 + digits.next()??).ok()?;
        }
        digits.next().is_none().then_some(Self(key))
    }

    /// The key of one file. It encrypts only once, so the nonce can be constant.
    fn of_file(&self, salt: &[u8], label: &str) -> Result<(LessSafeKey, Nonce), Unspecified> {
        let secret = Salt::new(HKDF_SHA256, salt).extract(&self.0);
        let key = UnboundKey::from(secret.expand(&[label.as_bytes()], &AES_256_GCM)?);
        Ok((
            LessSafeKey::new(key),
            Nonce::assume_unique_for_key([0; NONCE_LEN]),
        ))
    }

    fn encrypt(&self, label: &str, body: &mut Vec<u8>) -> Result<[u8; SALT_BYTES], Unspecified> {
        // Not from the node's seed, which has only 64 bits and can be given twice.
        let mut salt = [0; SALT_BYTES];
        SystemRandom::new().fill(&mut salt)?;
        let (key, nonce) = self.of_file(&salt, label)?;
        key.seal_in_place_append_tag(nonce, Aad::empty(), body)?;
        Ok(salt)
    }

    fn decrypt(&self, label: &str, body: &[u8]) -> Option<Vec<u8>> {
        let (salt, encrypted) = body.split_at_checked(SALT_BYTES)?;
        let (key, nonce) = self.of_file(salt, label).ok()?;
        let mut plain = encrypted.to_vec();
        let length = key.open_in_place(nonce, Aad::empty(), &mut plain).ok()?.len();
        plain.truncate(length);
        Some(plain)
    }
}

fn checksum(label: &str, bytes: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(label.as_bytes()), bytes).to_be_bytes()
}

/// The bytes of a file with this content.
pub(crate) fn seal(label: &str, key: Option<&SecretKey>, content: &[u8]) -> Result<Bytes> {
    let mut body = lz4_flex::block::compress_prepend_size(content);
    let mut file = [MAGIC, &[FORMAT]].concat();
    if let Some(key) = key {
        let salt = key.encrypt(label, &mut body);
        file.extend(salt.map_err(|_| Error::Unavailable("the system gives no random numbers".to_owned()))?);
    }
    file.reserve_exact(body.len() + 4);
    file.extend(body);
    file.extend(checksum(label, &file));
    if content.len().max(file.len()) > MAX_FILE_BYTES {
        return Err(Error::Invalid(format!(
            "{label} would exceed the limit of {MAX_FILE_BYTES} bytes"
        )));
    }
    Ok(file.into())
}

/// Why a file cannot be unsealed.
pub(crate) enum Unreadable {
    Damaged(&'static str),
    Format(u8),
}

impl Unreadable {
    pub fn of(self, file: String) -> Error {
        match self {
            Self::Damaged(what) => Error::Damaged {
                file,
                what: what.to_owned(),
            },
            Self::Format(found) => Error::Invalid(format!(
                "{file} has format {found}, and this program knows {FORMAT}: use the version of Meridian that wrote it"
            )),
        }
    }
}

/// The content of a file.
pub(crate) fn unseal(label: &str, key: Option<&SecretKey>, file: &[u8]) -> Result<Bytes, Unreadable> {
    let checked = file
        .split_last_chunk()
        .filter(|(rest, sum)| checksum(label, rest) == **sum);
    let body = match checked.and_then(|(rest, _)| rest.strip_prefix(MAGIC)) {
        Some([FORMAT, body @ ..]) => body,
        Some([other, ..]) => return Err(Unreadable::Format(*other)),
        _ => {
            return Err(Unreadable::Damaged(
                "its checksum is wrong, so it was truncated, altered or swapped",
            ));
        }
    };
    let decrypt = |key: &SecretKey| {
        key.decrypt(label, body)
            .ok_or(Unreadable::Damaged("it was not written with the key"))
    };
    let decrypted = key.map(decrypt).transpose()?;
    let sized = lz4_flex::block::uncompressed_size(decrypted.as_deref().unwrap_or(body)).ok();
    let content = sized
        .filter(|(size, _)| *size <= MAX_FILE_BYTES)
        .and_then(|(size, block)| lz4_flex::block::decompress(block, size).ok());
    content
        .map(Bytes::from)
        .ok_or(Unreadable::Damaged("it cannot be decompressed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn with_a_key_even_a_change_with_a_new_checksum_is_noticed() {
        let key = SecretKey::parse(&format!("\u{feff}{}\r\n", "aB".repeat(32))).unwrap();
        let file = seal("name", Some(&key), b"a secret").unwrap();
        assert!(!file.windows(6).any(|bytes| bytes == b"secret"));
        assert_eq!(unseal("name", Some(&key), &file).ok().unwrap(), "a secret");
        for at in 0..file.len() - 4 {
            let mut forged = file[..file.len() - 4].to_vec();
            forged[at] ^= 1;
            forged.extend(checksum("name", &forged));
            assert!(unseal("name", Some(&key), &forged).is_err(), "byte {at}");
        }
        assert!(
            SecretKey::parse(&"a".repeat(63))
                .or(SecretKey::parse(&"a".repeat(65)))
                .is_none()
        );
    }
}
