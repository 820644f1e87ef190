//! The text of one statement for the audit log: without comments, and without passwords and
//! constants that become values of rows.

use crate::Options;
use crate::lexer::{Kind, Lexer};

/// Longer statements are truncated.
const MAX_BYTES: usize = 64 << 10;

/// A statement as it was written, with `?` for the constants in a query, a default, and USING.
pub fn redact(text: &str) -> String {
    redact_with(text, Options::default())
}

/// Like [`redact`], for a statement that was parsed with these options.
pub fn redact_with(text: &str, options: Options) -> String {
    let mut lexer = Lexer::new(text, options);
    let mut shown = String::new();
    let (mut has_rows, mut depth, mut end) = (false, 0_usize, 0);
    let mut is_password = false;
    // The depth of the clause whose constants are hidden, and whether a comma ends it.
    let mut hidden: Option<(usize, bool)> = None;
    while let Some(token) = lexer.token().ok().filter(|token| token.kind != Kind::End) {
        match token.symbol {
            ";" => continue,
            "(" | "[" => depth += 1,
            ")" | "]" => {
                depth = depth.saturating_sub(1);
                hidden = hidden.filter(|(within, _)| *within <= depth);
            }
            "," if hidden == Some((depth, true)) => hidden = None,
            _ if hidden.is_some() => {}
            "table" | "view" => has_rows = true,
            // SELECT INTO creates a table too.
            "select" | "with" if shown.trim_matches(['(', ' ']).is_empty() => hidden = Some((0, false)),
            "default" | "using" if has_rows => hidden = Some((depth, true)),
            "as" if has_rows => hidden = Some((depth, depth > 0)),
            _ => {}
        }
        if token.start > end && !shown.is_empty() {
            shown.push(' ');
        }
        end = token.end;
        let is_constant = matches!(token.kind, Kind::String | Kind::BitString | Kind::Number)
            || matches!(token.symbol, "true" | "false");
        let is_hidden = hidden.is_some() && is_constant || is_password && token.kind == Kind::String;
        // A connection string may have one.
        is_password = matches!(token.symbol, "password" | "connection");
        shown += if is_hidden { "?" } else { token.source(text) };
        if shown.len() > MAX_BYTES {
            let end = (0..=MAX_BYTES).rfind(|end| shown.is_char_boundary(*end));
            shown.truncate(end.unwrap_or(0));
            return shown + "…";
        }
    }
    shown
}
