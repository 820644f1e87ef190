//! The option ENCODING of COPY: character sets with one byte for each character.

use std::borrow::Cow;

use encoding_rs::Encoding;
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

/// Those that PostgreSQL knows and that need several bytes for a character.
const MULTIBYTE: [&str; 15] = [
    "BIG5",
    "EUCCN",
    "EUCJIS2004",
    "EUCJP",
    "EUCKR",
    "EUCTW",
    "GB18030",
    "GBK",
    "JOHAB",
    "MULEINTERNAL",
    "SHIFTJIS",
    "SHIFTJIS2004",
    "SJIS",
    "UHC",
    "WIN932",
];
/// The parts of ISO 8859 that are LATIN1 to LATIN10.
const LATIN: [u8; 10] = [1, 2, 3, 4, 9, 10, 13, 14, 15, 16];

/// A character set other than UTF-8.
#[derive(Clone, Debug)]
pub(super) struct Charset {
    name: String,
    /// The characters of the bytes from 128 on.
    high: Vec<Option<char>>,
}

impl Charset {
    /// `None`: the data needs no conversion.
    pub(super) fn named(given: &str) -> SqlResult<Option<Self>> {
        let name: String = given.chars().filter(char::is_ascii_alphanumeric).collect();
        let name = name.to_uppercase();
        if ["UTF8", "UNICODE", "SQLASCII"].contains(&name.as_str()) {
            return Ok(None);
        }
        if MULTIBYTE.contains(&name.as_str()) {
            return Err(SqlError::unsupported(format!("COPY with the encoding {given}"))
                .hint("Convert the file to UTF-8, for example with iconv."));
        }
        let label = label(&name).unwrap_or_default();
        let encoding = Encoding::for_label(label.as_bytes()).filter(|found| found.is_single_byte());
        let encoding = encoding.ok_or_else(|| {
            let what = "argument to option \"encoding\" must be a valid encoding name";
            SqlError::new(state::INVALID_PARAMETER_VALUE, what)
        })?;
        let character = |byte: u8| {
            // The library follows web browsers, which read some parts of ISO 8859 as Windows does.
            if label.starts_with("iso") && byte < 0xa0 {
                return Some(char::from(byte));
            }
            let byte = [byte];
            let text = encoding.decode_without_bom_handling_and_without_replacement(&byte)?;
            text.chars().next().filter(|character| !character.is_control())
        };
        let high = (128..=u8::MAX).map(character).collect();
        Ok(Some(Self { name, high }))
    }

    /// The data in UTF-8.
    pub(super) fn decode<'a>(&self, data: &'a [u8]) -> SqlResult<Cow<'a, [u8]>> {
        if data.is_ascii() {
            return Ok(data.into());
        }
        let character = |byte: &u8| match byte.checked_sub(128) {
            None => Ok(char::from(*byte)),
            Some(position) => {
                let found = self.high.get(usize::from(position)).copied().flatten();
                found.ok_or_else(|| untranslatable(&[*byte], &self.name, "UTF8"))
            }
        };
        let text: String = data.iter().map(character).collect::<SqlResult<_>>()?;
        Ok(text.into_bytes().into())
    }

    /// The text in this character set.
    pub(super) fn encode(&self, text: &str) -> SqlResult<Vec<u8>> {
        let byte = |character: char| {
            let ascii = u8::try_from(character).ok().filter(u8::is_ascii);
            let high = || {
                (128..=u8::MAX)
                    .zip(&self.high)
                    .find(|(_, known)| **known == Some(character))
            };
            let found = ascii.or_else(|| high().map(|(byte, _)| byte));
            found.ok_or_else(|| untranslatable(character.to_string().as_bytes(), "UTF8", &self.name))
        };
        text.chars().map(byte).collect()
    }
}

/// What the library calls a character set of PostgreSQL.
fn label(name: &str) -> Option<String> {
    if let Some(number) = name.strip_prefix("LATIN") {
        let part = LATIN.get(number.parse::<usize>().ok()?.checked_sub(1)?)?;
        return Some(format!("iso-8859-{part}"));
    }
    if let Some(part) = name.strip_prefix("ISO8859") {
        return Some(format!("iso-8859-{part}"));
    }
    Some(
        match name
            .strip_prefix("WINDOWS")
            .or(name.strip_prefix("WIN"))
            .unwrap_or(name)
        {
            "KOI8" | "KOI8R" => "koi8-r".to_owned(),
            "KOI8U" => "koi8-u".to_owned(),
            "866" => "ibm866".to_owned(),
            page if page != name => format!("windows-{page}"),
            _ => return None,
        },
    )
}

fn untranslatable(bytes: &[u8], from: &str, to: &str) -> SqlError {
    let bytes: Vec<String> = bytes.iter().map(|byte| format!("0x{byte:02x}")).collect();
    let what = format!(
        "character with byte sequence {} in encoding \"{from}\" has no equivalent in encoding \"{to}\"",
        bytes.join(" ")
    );
    SqlError::new(state::UNTRANSLATABLE_CHARACTER, what)
}
