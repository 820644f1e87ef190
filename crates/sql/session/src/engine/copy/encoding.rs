//! Converts the text of COPY … FROM to UTF-8, and recognizes files in another encoding than the
//! statement says.
//!
//! psql drops what follows a zero byte in a line. So of a file in UTF-16, which has such a byte in
//! each ASCII character, only the byte order mark and the first letter may arrive.

use meridian_sql_types::charset::{self, Charset};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

/// The byte order mark of UTF-8.
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

const CONVERT: &str =
    "If the file is in UTF-16, convert it first: iconv -f UTF-16 -t UTF-8. Text cannot contain zero bytes.";

/// Decodes data that arrives in parts of any size.
#[derive(Default)]
pub(super) struct Decoder {
    /// The first two bytes of the data.
    start: Vec<u8>,
    /// The bytes of a character that is not whole yet.
    undecoded: Vec<u8>,
}

impl Decoder {
    /// Appends the next data in UTF-8. Data in UTF-8 is [validated](validate) later, by lines.
    /// After an error, the lines before the faulty one have been appended, and a stand-in for it.
    pub(super) fn decode(
        &mut self,
        charset: Charset,
        data: &[u8],
        is_last: bool,
        out: &mut Vec<u8>,
    ) -> SqlResult<()> {
        let missing = 2 - self.start.len();
        self.start.extend(data.iter().take(missing));
        // An encoding of single bytes would take the mark for letters.
        if let [first @ 0xff, 0xfe] | [first @ 0xfe, 0xff] = self.start[..]
            && !charset.is_unconverted()
        {
            let what = format!(
                "invalid byte sequence for encoding \"{}\": {first:#x}",
                charset.name()
            );
            return Err(SqlError::new(state::CHARACTER_NOT_IN_REPERTOIRE, what)
                .detail("The data begins with the byte order mark of UTF-16.")
                .hint(CONVERT));
        }
        if charset.is_plain() {
            out.extend_from_slice(data);
            return Ok(());
        }
        self.undecoded.extend_from_slice(data);
        let whole = if is_last {
            self.undecoded.len()
        } else {
            charset.whole_length(&self.undecoded)
        };
        let whole = self.undecoded.drain(..whole);
        let text = charset.decode(whole.as_slice()).map_err(|error| {
            let lines = whole
                .as_slice()
                .split_inclusive(|byte| matches!(byte, b'\r' | b'\n'));
            for line in lines.map_while(|line| charset.decode(line).ok()) {
                out.extend_from_slice(line.as_bytes());
            }
            // The search for the end of a line looks up to three bytes ahead.
            out.extend_from_slice("\u{fffd}".as_bytes());
            with_advice(error, whole.as_slice())
        })?;
        out.extend_from_slice(text.as_bytes());
        Ok(())
    }

    /// A warning if all of the data was one byte of a header.
    pub(super) fn truncation_warning(&self) -> Option<SqlError> {
        matches!(self.start[..], [byte] if byte.is_ascii_graphic()).then(|| {
            SqlError::new(
                state::WARNING,
                "the data has ended after the first byte of its header",
            )
            .detail("psql sends no more than that of a file in UTF-16.")
            .hint(CONVERT)
        })
    }
}

/// Refuses bytes that are not UTF-8, or contain a zero.
pub(super) fn validate(bytes: &[u8]) -> SqlResult<&str> {
    charset::utf8(bytes).map_err(|error| with_advice(error, bytes))
}

fn with_advice(error: SqlError, bytes: &[u8]) -> SqlError {
    error.hint(if bytes.contains(&0) {
        CONVERT
    } else {
        "If the file has another encoding, name it: COPY … (ENCODING 'WIN1252')."
    })
}

/// A warning if the first row begins with a byte order mark. The mark stays, because a dump may
/// have a value that begins with this character.
pub(super) fn mark_warning(first_row: &[u8]) -> Option<SqlError> {
    first_row.starts_with(BYTE_ORDER_MARK).then(|| {
        SqlError::new(state::WARNING, "the first value begins with a byte order mark")
            .hint("Unless the mark belongs to the value, save the file as UTF-8 without BOM.")
    })
}
