//! The text of one statement for the audit log: without comments, and without values.
//!
//! Any constant may be a secret, so all are hidden, save for a few that describe an object.

use meridian_sql_types::types::text::truncate;

use crate::Options;
use crate::lexer::{Kind, Lexer, Token};

/// Longer statements are truncated.
const MAX_BYTES: usize = 64 << 10;

/// The words before a list of type modifiers or of options.
const BEFORE_MODIFIERS: [&str; 16] = [
    "bit",
    "char",
    "character",
    "dec",
    "decimal",
    "float",
    "interval",
    "numeric",
    "set",
    "time",
    "timestamp",
    "timestamptz",
    "varbit",
    "varchar",
    "varying",
    "with",
];

/// Where in a statement the next token stands.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Elsewhere,
    /// In a list of type modifiers or of options, whose numbers and booleans are shown.
    Modifiers,
    /// In `SET name =`, before or after a part of the name.
    BeforeSetting,
    AfterSetting,
    /// In the list of a setting's values, before or after one. Even a word is a value there.
    BeforeValue,
    AfterValue,
    /// In the name of a trigger's function, and in its arguments, which may be words too.
    TriggerFunction,
    TriggerArguments,
}

impl Place {
    /// The place after a token. `previous`: the word before that.
    fn after(self, previous: &str, token: &Token<'_>) -> Self {
        match (self, token.symbol) {
            (Self::TriggerFunction, "(") => Self::TriggerArguments,
            (Self::Modifiers | Self::TriggerArguments, "(" | ")") => Self::Elsewhere,
            (Self::Modifiers | Self::TriggerFunction | Self::TriggerArguments, _) => self,
            (_, "(") if BEFORE_MODIFIERS.contains(&previous) => Self::Modifiers,
            (Self::AfterSetting, "=" | "to") | (Self::AfterValue, ",") => Self::BeforeValue,
            (Self::BeforeValue, "-" | "+") => self,
            (Self::BeforeValue, _) => Self::AfterValue,
            // The first SET was the name of the database or role.
            (Self::BeforeSetting, "set") if previous == "set" => self,
            (Self::BeforeSetting, _) => Self::AfterSetting,
            (Self::AfterSetting, ".") | (_, "set") => Self::BeforeSetting,
            (_, "function" | "procedure") if previous == "execute" => Self::TriggerFunction,
            _ => Self::Elsewhere,
        }
    }

    /// Whether a token at this place is a value. `previous`: the two words before it.
    fn hides(self, previous: [&str; 2], token: &Token<'_>) -> bool {
        let is_number_or_boolean = token.kind == Kind::Number || matches!(token.symbol, "true" | "false");
        match self {
            Self::BeforeValue | Self::TriggerArguments => {
                !matches!(token.symbol, "default" | "," | "(" | ")" | "-" | "+")
            }
            _ if matches!(previous, ["connection", "limit"] | ["valid", "until"]) => false,
            _ if is_number_or_boolean => self != Self::Modifiers,
            _ => matches!(token.kind, Kind::String | Kind::BitString),
        }
    }
}

/// A statement as it was written, with `?` for its values. `options`: those it was parsed with.
pub fn redact_with(text: &str, options: Options) -> String {
    let mut lexer = Lexer::new(text, options);
    let mut shown = String::new();
    let mut end = 0;
    let mut place = Place::Elsewhere;
    let mut previous = [""; 2];
    while let Some(token) = lexer.token().ok().filter(|token| token.kind != Kind::End) {
        if token.symbol == ";" {
            continue;
        }
        if token.start > end && !shown.is_empty() {
            shown.push(' ');
        }
        end = token.end;
        shown += if place.hides(previous, &token) {
            "?"
        } else {
            token.source(text)
        };
        place = place.after(previous[1], &token);
        // Some names of types are no keywords.
        let word = if token.kind == Kind::Identifier {
            token.source(text)
        } else {
            token.symbol
        };
        previous = [previous[1], word];
        if shown.len() > MAX_BYTES {
            return truncate(&shown, MAX_BYTES).to_owned() + "…";
        }
    }
    shown
}
