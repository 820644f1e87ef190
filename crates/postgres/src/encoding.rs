//! The encoding of texts. It is always UTF-8.

use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

/// The text, which must be UTF-8 and cannot contain the character 0.
pub(crate) fn utf8(bytes: &[u8]) -> SqlResult<&str> {
    let (text, invalid) = match std::str::from_utf8(bytes) {
        Ok(text) => (text, bytes.iter().position(|byte| *byte == 0)),
        Err(error) => ("", Some(error.valid_up_to())),
    };
    let Some(invalid) = invalid else {
        return Ok(text);
    };
    let rest = bytes.get(invalid..).unwrap_or_default();
    let length = match rest.first() {
        Some(0xc0..=0xdf) => 2,
        Some(0xe0..=0xef) => 3,
        Some(0xf0..=0xf7) => 4,
        _ => 1,
    };
    let shown: Vec<_> = rest
        .iter()
        .take(length)
        .map(|byte| format!("0x{byte:02x}"))
        .collect();
    Err(SqlError::new(
        state::CHARACTER_NOT_IN_REPERTOIRE,
        format!("invalid byte sequence for encoding \"UTF8\": {}", shown.join(" ")),
    ))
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
}
