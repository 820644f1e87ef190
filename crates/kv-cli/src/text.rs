//! Shows bytes as text. The user can type what the shell shows into it again.

use std::fmt::Write;
use std::os::unix::ffi::OsStrExt;

pub use meridian_health::text::{grouped, utc};
pub use meridian_sql_gateway::{parse_token, token_text};

/// Keeps printable text, and escapes control characters, backslashes and bytes that are not UTF-8
/// in the way that [`words`](crate::words) reads. The result is always one line.
pub fn escape(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\n' => text.push_str("\\n"),
                '\r' => text.push_str("\\r"),
                '\t' => text.push_str("\\t"),
                '\\' => text.push_str("\\\\"),
                c if c.is_control() => {
                    let mut utf8 = [0; 4];
                    c.encode_utf8(&mut utf8)
                        .bytes()
                        .for_each(|byte| hex(&mut text, byte));
                }
                c => text.push(c),
            }
        }
        chunk.invalid().iter().for_each(|byte| hex(&mut text, *byte));
    }
    text
}

fn hex(text: &mut String, byte: u8) {
    // Writing to a string cannot fail.
    let _ = write!(text, "\\x{byte:02x}");
}

/// Quotes bytes so that a Unix shell reads them as one word.
pub(crate) fn unix_word(bytes: &[u8]) -> String {
    let is_plain = |letter: char| letter.is_alphanumeric() || "-_./:=,+@%".contains(letter);
    match str::from_utf8(bytes) {
        Ok(text) if !text.is_empty() && text.chars().all(is_plain) => text.to_owned(),
        Ok(text) if !text.contains(char::is_control) => format!("'{}'", text.replace('\'', "'\\''")),
        _ => format!("$'{}'", escape(bytes).replace('\'', "\\'")),
    }
}

/// This program as it was started, for suggested commands. It need not be in `PATH`.
pub(crate) fn program() -> String {
    std::env::args_os()
        .next()
        .map_or("kv-cli".to_owned(), |name| unix_word(name.as_bytes()))
}
