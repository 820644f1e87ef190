//! Keeps passwords out of the texts of statements that are logged or shown to others.
//!
//! A password can stand in a string of any depth, as in the body of DO. So a text that mentions one
//! loses all its strings and comments.

use meridian_sql_types::types::text::truncate;

use crate::Options;
use crate::lexer::{Kind, Lexer};

const ELLIPSIS: &str = "…";

/// A text in at most so many bytes, with `?` for each string if it may have a password. It need not
/// be valid, or complete.
pub fn without_passwords(text: &str, options: Options, max_bytes: usize) -> String {
    if !may_have_password(text) {
        return cut(text, max_bytes);
    }
    let (mut lexer, mut shown, mut end) = (Lexer::new(text, options), String::new(), 0);
    while shown.len() <= max_bytes {
        let Ok(token) = lexer.token() else {
            shown += " ?";
            break;
        };
        let gap = text.get(end..token.start as usize).unwrap_or_default();
        push_gap(&mut shown, gap, true);
        match token.kind {
            Kind::End => break,
            Kind::String => shown.push('?'),
            _ => shown += token.source(text),
        }
        end = token.end as usize;
    }
    cut(shown.trim_ascii(), max_bytes)
}

pub(crate) fn may_have_password(text: &str) -> bool {
    let has = |word: &str| {
        let (word, mut parts) = (word.as_bytes(), text.as_bytes().windows(word.len()));
        parts.any(|part| part[0].to_ascii_lowercase() == word[0] && part.eq_ignore_ascii_case(word))
    };
    // A connection string can have one without that word.
    has("password") || has("postgres://") || has("postgresql://") || has("subscription") && has("connection")
}

/// Appends what stands between two tokens.
pub(crate) fn push_gap(shown: &mut String, gap: &str, hides_comments: bool) {
    let is_hidden = hides_comments && !gap.trim_ascii().is_empty();
    let gap = if is_hidden { " " } else { gap };
    let gap = if shown.is_empty() {
        gap.trim_ascii_start()
    } else {
        gap
    };
    shown.push_str(gap);
}

/// The text, or its beginning with an ellipsis.
pub(crate) fn cut(text: &str, max_bytes: usize) -> String {
    if text.len() <= max_bytes {
        return text.to_owned();
    }
    [truncate(text, max_bytes.saturating_sub(ELLIPSIS.len())), ELLIPSIS].concat()
}
