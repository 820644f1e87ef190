//! PostgreSQL's character sets, and their conversions from and to UTF-8, in which texts are stored.

mod binary;
pub mod raw;
mod table;

use std::borrow::Cow;

use self::table::{DEFINITIONS, Definition, Form};
use crate::error::state;
use crate::interrupt::{Pace, tick};
use crate::{SqlError, SqlResult};

/// A character set, which PostgreSQL also calls an encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Charset(u8);

/// Added to the number of a client's character set if its database is in SQL_ASCII.
const UNCONVERTED: u8 = 0x80;

impl Default for Charset {
    fn default() -> Self {
        Self::UTF8
    }
}

impl Charset {
    /// Requests no conversion.
    pub const SQL_ASCII: Self = Self(0);
    /// The server encoding of all databases but those in SQL_ASCII.
    pub const UTF8: Self = Self(6);

    /// All of them, in the order of their numbers.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..).zip(&DEFINITIONS).map(|(number, _)| Self(number))
    }

    /// The one with this number.
    pub fn numbered(number: i32) -> Option<Self> {
        Self::all().find(|charset| charset.number() == number)
    }

    /// The one with this name or alias. Case and punctuation do not matter.
    pub fn named(name: &str) -> Option<Self> {
        let plain = |name: &str| name.replace(|next: char| !next.is_ascii_alphanumeric(), "");
        let name = plain(name).to_ascii_uppercase().replace("WINDOWS", "WIN");
        let mut all = Self::all();
        all.find(|charset| {
            charset
                .definition()
                .names
                .split(' ')
                .any(|known| plain(known) == name)
        })
    }

    fn definition(self) -> &'static Definition {
        &DEFINITIONS[usize::from(self.0 & !UNCONVERTED)]
    }

    /// The same character set for a client whose database may be in SQL_ASCII. Its texts are then
    /// checked, but keep their [bytes](raw).
    #[must_use]
    pub const fn unconverted_if(self, is_sql_ascii: bool) -> Self {
        Self(if is_sql_ascii {
            self.0 | UNCONVERTED
        } else {
            self.0 & !UNCONVERTED
        })
    }

    /// Whether it is that of a client whose database is in SQL_ASCII.
    pub const fn is_unconverted(self) -> bool {
        self.0 & UNCONVERTED != 0
    }

    /// Refuses unconverted bytes that are no text for the client.
    pub fn check_unconverted(self, bytes: &[u8]) -> SqlResult<()> {
        match self.is_unconverted() {
            true => self.unconverted_if(false).count(bytes).map(drop),
            false => Ok(()),
        }
    }

    /// Its encoding ID in the catalog.
    pub const fn number(self) -> i32 {
        (self.0 & !UNCONVERTED) as i32
    }

    /// Its canonical name.
    pub fn name(self) -> &'static str {
        self.definition().names.split(' ').next().unwrap_or_default()
    }

    /// The maximum length of a character, in bytes.
    pub fn max_length(self) -> u8 {
        self.definition().max_length
    }

    /// Whether texts go unchanged between it and UTF-8.
    pub fn is_plain(self) -> bool {
        matches!(self, Self::UTF8 | Self::SQL_ASCII)
    }

    /// Refuses one that cannot be converted.
    pub fn supported(self) -> SqlResult<Self> {
        match self.definition().form {
            Form::Unsupported => Err(SqlError::unsupported(format!("the encoding {}", self.name()))
                .hint("Convert the texts to UTF-8, for example with iconv.")),
            _ => Ok(self),
        }
    }

    /// Decodes a text, which cannot contain the character 0.
    pub fn decode(self, bytes: &[u8]) -> SqlResult<Cow<'_, str>> {
        if self.is_plain() || bytes.iter().paced().all(|byte| (1..0x80).contains(byte)) {
            return utf8(bytes).map(Cow::Borrowed);
        }
        if self.is_unconverted() {
            return self.check_unconverted(bytes).map(|()| raw::text(bytes));
        }
        let (mapping, mut text) = (self.supported()?.definition().mapping(), String::new());
        let mut rest = bytes;
        while !rest.is_empty() {
            let sequence = self.split_character(&mut rest)?;
            let character = mapping.character(sequence);
            text.push(character.ok_or_else(|| untranslatable(sequence, self, Self::UTF8))?);
        }
        Ok(text.into())
    }

    /// Encodes a text.
    pub fn encode(self, text: &str) -> SqlResult<Cow<'_, [u8]>> {
        if self.is_plain() || text.is_ascii() {
            return Ok(text.as_bytes().into());
        }
        if self.is_unconverted() {
            return Ok(raw::bytes(text));
        }
        let (mapping, mut bytes) = (self.supported()?.definition().mapping(), Vec::new());
        for character in text.chars().paced() {
            if !mapping.append(character, &mut bytes) {
                return Err(untranslatable(character.to_string().as_bytes(), Self::UTF8, self));
            }
        }
        Ok(bytes.into())
    }

    /// The same for a message that must not fail: `?` stands for the characters that it lacks.
    pub fn encode_lossy(self, text: &str) -> Vec<u8> {
        let mut bytes = Vec::new();
        for character in text.chars().paced() {
            let buffer = &mut [0; 4];
            let encoded = self.encode(character.encode_utf8(buffer));
            bytes.extend_from_slice(encoded.as_deref().unwrap_or(b"?"));
        }
        bytes
    }

    /// The number of characters, which must be well-formed.
    pub fn count(self, mut bytes: &[u8]) -> SqlResult<usize> {
        if self.supported()? == Self::UTF8 {
            return Ok(utf8(bytes)?.chars().count());
        }
        let mut count = 0;
        while !bytes.is_empty() {
            self.split_character(&mut bytes)?;
            count += 1;
        }
        Ok(count)
    }

    /// The length of the data without a last character that is cut off.
    pub fn whole_length(self, bytes: &[u8]) -> usize {
        let (form, mut rest) = (self.definition().form, bytes);
        while let Some(after) = rest.get(form.length(rest)..) {
            rest = after;
        }
        bytes.len() - rest.len()
    }

    fn split_character<'a>(self, bytes: &mut &'a [u8]) -> SqlResult<&'a [u8]> {
        tick(8);
        let form = self.definition().form;
        match bytes.split_at_checked(form.length(bytes)) {
            Some((sequence, rest)) if form.is_well_formed(sequence) => {
                *bytes = rest;
                Ok(sequence)
            }
            _ => Err(self.malformed(bytes)),
        }
    }

    /// Shows as many bytes as the first one announces.
    fn malformed(self, bytes: &[u8]) -> SqlError {
        let shown = listed(bytes.get(..self.definition().form.length(bytes)).unwrap_or(bytes));
        let what = format!("invalid byte sequence for encoding \"{}\": {shown}", self.name());
        SqlError::new(state::CHARACTER_NOT_IN_REPERTOIRE, what)
    }
}

/// The text, which must be UTF-8 and cannot contain the character 0.
pub fn utf8(bytes: &[u8]) -> SqlResult<&str> {
    let invalid = match std::str::from_utf8(bytes) {
        Ok(text) if !bytes.contains(&0) => return Ok(text),
        Ok(text) => text.find('\0').unwrap_or_default(),
        Err(error) => error.valid_up_to(),
    };
    Err(Charset::UTF8.malformed(bytes.get(invalid..).unwrap_or_default()))
}

fn listed(bytes: &[u8]) -> String {
    let bytes: Vec<_> = bytes.iter().map(|byte| format!("0x{byte:02x}")).collect();
    bytes.join(" ")
}

fn untranslatable(bytes: &[u8], from: Charset, to: Charset) -> SqlError {
    let what = format!(
        "character with byte sequence {} in encoding \"{}\" has no equivalent in encoding \"{}\"",
        listed(bytes),
        from.name(),
        to.name()
    );
    SqlError::new(state::UNTRANSLATABLE_CHARACTER, what)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The messages are those of PostgreSQL.
    #[test]
    fn malformed_text_is_refused() {
        assert_eq!(utf8("añ🔑".as_bytes()), Ok("añ🔑"));
        for (bytes, shown) in [
            (&b"ab\xff"[..], "0xff"),
            (b"\xc3(a", "0xc3 0x28"),
            (b"a\0b", "0x00"),
            (b"\xe2\x82", "0xe2 0x82"),
        ] {
            let error = utf8(bytes).unwrap_err();
            assert_eq!(error.code, "22021");
            assert_eq!(
                error.message,
                format!("invalid byte sequence for encoding \"UTF8\": {shown}")
            );
        }
    }

    #[test]
    fn data_is_cut_only_between_characters() {
        let (charset, bytes) = (Charset::named("GB18030").unwrap(), b"a\xd6\xd0\x81\x30\x81\x30");
        let lengths = Vec::from_iter((0..=7).map(|end| charset.whole_length(&bytes[..end])));
        assert_eq!(lengths, [0, 1, 1, 3, 3, 3, 3, 7]);
    }
}
