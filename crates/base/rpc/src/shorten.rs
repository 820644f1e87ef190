//! Shortens the texts of errors so that every client accepts them, whatever they quote.

use std::borrow::Cow;
use std::fmt::{self, Display, Formatter};

use meridian_types::Key;

/// How many bytes of a key a message shows.
const KEY_BYTES: usize = 64;

/// Displays a key; of a long one only the beginning and its length.
pub struct ShortKey<'a>(pub &'a Key);

impl Display for ShortKey<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let key = &self.0.0;
        match key.get(..KEY_BYTES) {
            Some(start) if key.len() > KEY_BYTES => {
                write!(f, "{}... ({} bytes)", start.escape_ascii(), key.len())
            }
            _ => self.0.fmt(f),
        }
    }
}

/// Shortens a text to at most `max_bytes` bytes, if the note about the omission fits. Cuts the
/// middle, because the beginning says what happened and the end what to do.
pub fn text(text: &str, max_bytes: usize) -> Cow<'_, str> {
    if text.len() <= max_bytes {
        return Cow::Borrowed(text);
    }
    let remark = format!(" ... ({} bytes in all) ... ", text.len());
    let room = max_bytes.saturating_sub(remark.len());
    let start = text.floor_char_boundary(room / 2);
    let end = text.ceil_char_boundary(text.len() - room / 2);
    Cow::Owned([&text[..start], &remark, &text[end..]].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_keys_are_shown_with_their_length() {
        let key = |bytes| Key(vec![b'k'; bytes].into());
        assert_eq!(ShortKey(&key(64)).to_string(), "k".repeat(64));
        let long = ShortKey(&key(4_096)).to_string();
        assert_eq!(long, format!("{}... (4096 bytes)", "k".repeat(64)));
    }

    #[test]
    fn long_texts_keep_their_beginning_and_end() {
        assert_eq!(text("short", 5), "short");
        let long = format!("it broke: {}; do this", "é".repeat(5_000));
        for max_bytes in 60..200 {
            let short = text(&long, max_bytes);
            assert!(short.len() <= max_bytes, "{} > {max_bytes}", short.len());
            assert!(
                short.starts_with("it broke") && short.ends_with("do this"),
                "{short}"
            );
            assert!(short.contains("(10019 bytes in all)"), "{short}");
        }
    }
}
