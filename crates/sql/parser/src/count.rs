//! Counts the tokens of a text, so that memory can be reserved before it is parsed.

use meridian_sql_types::{SqlResult, interrupt};

use crate::Options;
use crate::lexer::{Kind, Lexer, Token};

/// The tokens of a text, up to the first invalid one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TokenCounts {
    /// The constants in lists of VALUES, IN and ARRAY, and the punctuation between them. They
    /// become leaves of the tree and of the plan, which take little memory.
    pub data: usize,
    /// All others.
    pub syntax: usize,
}

impl TokenCounts {
    pub(crate) fn total(self) -> usize {
        self.data + self.syntax
    }
}

/// Counts the tokens of a text, but stops after one more than `limit`.
pub fn count_tokens(text: &str, options: Options, limit: usize) -> SqlResult<TokenCounts> {
    interrupt::catch(|| {
        let mut lexer = Lexer::new(text, options);
        let (mut counts, mut list) = (TokenCounts::default(), List::default());
        while counts.total() <= limit
            && let Ok(token) = lexer.token()
            && token.kind != Kind::End
        {
            list = list.after(&token);
            counts.data += usize::from(list.is_data);
            counts.syntax += usize::from(!list.is_data);
        }
        Ok(counts)
    })
}

/// Where a token is in a list of values.
#[derive(Clone, Copy, Default)]
struct List {
    /// The open parentheses and brackets since the list's keyword. `None`: it is in no list.
    depth: Option<usize>,
    is_data: bool,
}

impl List {
    fn after(self, token: &Token<'_>) -> Self {
        let (depth, is_data) = match (self.depth, token.symbol) {
            (None | Some(0), "in" | "array") | (_, "values") => (Some(0), false),
            (None, _) | (_, "select" | ";") => (None, false),
            (Some(depth), "(" | "[") => (Some(depth + 1), depth == 0),
            (Some(depth @ 1..), ")" | "]") => (Some(depth - 1), self.is_data),
            (depth, ",") => (depth, self.is_data),
            (Some(0), _) => (None, false),
            (Some(1), "null" | "true" | "false") => (Some(1), true),
            (Some(1), _) => (Some(1), matches!(token.kind, Kind::String | Kind::Number)),
            (depth, _) => (depth, false),
        };
        Self { depth, is_data }
    }
}
