//! The text of one statement for the audit log: without comments, and without constants that become
//! values of rows.

use std::ops::Range;

use sqlparser::tokenizer::{Location, Token, Tokenizer};

use super::DIALECT;
use crate::session::Statement;

/// Longer statements are cut.
const MAX_BYTES: usize = 64 << 10;

/// Finds the bytes of the statements of a text, in their order and in one pass.
pub(super) struct Sources<'a> {
    text: &'a str,
    offset: usize,
    location: Location,
}

impl<'a> Sources<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self {
            text,
            offset: 0,
            location: Location::new(1, 1),
        }
    }

    /// From the end of the last statement up to this place; `None`: up to the end of the text.
    pub(super) fn until(&mut self, end: Option<Location>) -> Range<usize> {
        let start = self.offset;
        let Some(end) = end else {
            return start..self.text.len();
        };
        for character in self.text.get(start..).unwrap_or_default().chars() {
            if self.location >= end {
                break;
            }
            self.offset += character.len_utf8();
            self.location = match character {
                '\n' => Location::new(self.location.line + 1, 1),
                _ => Location::new(self.location.line, self.location.column + 1),
            };
        }
        start..self.offset
    }
}

/// The statement as it was written, with `?` for the constants in a query, a default, and USING.
pub(crate) fn redacted(statement: &Statement) -> String {
    let source = statement
        .source
        .clone()
        .and_then(|source| statement.text.get(source));
    let text = match (source, &statement.tree) {
        (Some(source), _) => source.to_owned(),
        (None, tree) => tree.as_ref().map(ToString::to_string).unwrap_or_default(),
    };
    let tokens = Tokenizer::new(&DIALECT, &text).with_unescape(false).tokenize();
    let mut shown = String::new();
    let (mut has_rows, mut depth) = (false, 0_usize);
    // The depth of the clause whose constants are hidden, and whether a comma ends it.
    let mut hidden: Option<(usize, bool)> = None;
    for token in tokens.unwrap_or_default() {
        match &token {
            Token::Whitespace(_) | Token::SemiColon => {
                if !shown.is_empty() && !shown.ends_with(' ') {
                    shown.push(' ');
                }
                continue;
            }
            Token::Word(word) if word.quote_style.is_none() && hidden.is_none() => {
                match word.value.to_uppercase().as_str() {
                    "TABLE" | "VIEW" => has_rows = true,
                    "DEFAULT" | "USING" if has_rows => hidden = Some((depth, true)),
                    "AS" if has_rows => hidden = Some((depth, depth > 0)),
                    _ => {}
                }
            }
            Token::LParen | Token::LBracket => depth += 1,
            Token::RParen | Token::RBracket => {
                depth = depth.saturating_sub(1);
                hidden = hidden.filter(|(within, _)| *within <= depth);
            }
            Token::Comma if hidden == Some((depth, true)) => hidden = None,
            _ => {}
        }
        let text = token.to_string();
        shown += if hidden.is_some() && is_constant(&token, &text) {
            "?"
        } else {
            &text
        };
        if shown.len() > MAX_BYTES {
            let end = (0..=MAX_BYTES).rfind(|end| shown.is_char_boundary(*end));
            shown.truncate(end.unwrap_or(0));
            return shown + "…";
        }
    }
    shown.trim_end().to_owned()
}

fn is_constant(token: &Token, text: &str) -> bool {
    match token {
        Token::Word(word) => {
            word.quote_style.is_none()
                && ["true", "false"]
                    .iter()
                    .any(|value| text.eq_ignore_ascii_case(value))
        }
        Token::Number(..) => true,
        // Strings of all kinds.
        _ => text.ends_with(['\'', '$', '"']),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_statement_stands_alone_and_without_values() {
        let cases = [
            ("select 'ä;\nö' /* ; */", "select 'ä;\nö'"),
            (
                "-- 4711\n grant  select\non \"a\"\"b\" to bob",
                "grant select on \"a\"\"b\" to bob",
            ),
            (
                "create table t (a text default E'x\\'', b varchar(10), c int[] default array[1, 2], check (b > 'a'))",
                "create table t (a text default ?, b varchar(10), c int[] default array[?, ?], check (b > 'a'))",
            ),
            (
                "create table t as values (1, $$x$$), (-2.5e3, U&'y'), (true, x'1f')",
                "create table t as values (?, ?), (-?, ?), (?, ?)",
            ),
            (
                "alter table t alter a type text using coalesce(b, 'x'), add c char(2) default 'y'",
                "alter table t alter a type text using coalesce(b, ?), add c char(2) default ?",
            ),
            (
                "create type mood as enum ('sad')",
                "create type mood as enum ('sad')",
            ),
            ("drop database d", "drop database d"),
        ];
        let text = cases.map(|(text, _)| text).join(";;");
        let statements = crate::syntax::parse(&text).unwrap_or_default();
        let shown: Vec<String> = statements.iter().map(|found| redacted(found)).collect();
        assert_eq!(shown, cases.map(|(_, shown)| shown));
    }
}
