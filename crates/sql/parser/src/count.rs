//! Counts the tokens of a text, and reserves their memory before it is parsed.

use std::sync::Arc;

use meridian_sql_types::memory::{Budget, Held, Memory};
use meridian_sql_types::{SqlError, SqlResult, interrupt};

use crate::Options;
use crate::lexer::{Kind, Lexer, Token, Tokens};
use crate::limits::Length;

/// The memory for each token while a text is parsed and planned, and that of its tree and plan.
const PARSING_BYTES: usize = 600;
const TREE_BYTES: usize = 250;
/// Both for a token of [data](TokenCounts::data). A constant and its comma need a node of the tree,
/// and besides that first their tokens, and then their nodes in the plans.
const DATA_BYTES: usize = 150;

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

    /// The memory of their tree and plan.
    pub fn tree_bytes(self) -> usize {
        self.syntax * TREE_BYTES + self.data * DATA_BYTES
    }
}

/// The memory for parsing one text, which is then the only limit on its length.
#[derive(Debug)]
pub struct Reservation {
    counts: TokenCounts,
    text_bytes: usize,
    held: Held,
}

impl Reservation {
    /// Fails with 53200 if the text is too long for this memory.
    pub fn new(text: &str, options: Options, memory: &Memory) -> SqlResult<Self> {
        let mut held = memory.hold();
        held.set(text.len() * 4).map_err(too_long)?;
        // A count that stops early is one for which there is no memory.
        let counts = count_tokens(text, options, memory.limit() / DATA_BYTES)?;
        held.add(counts.syntax * PARSING_BYTES + counts.data * DATA_BYTES)
            .map_err(too_long)?;
        Ok(Self {
            counts,
            text_bytes: text.len(),
            held,
        })
    }

    /// The same, but only for a text that is too long to be parsed without a reservation.
    pub fn if_needed(text: &str, options: Options, budget: &Arc<Budget>) -> SqlResult<Option<Self>> {
        let Length { bytes, tokens } = Length::UNCOUNTED;
        let is_short = text.len() <= tokens
            || (text.len() <= bytes && count_tokens(text, options, tokens)?.total() <= tokens);
        if is_short {
            return Ok(None);
        }
        let memory = Memory::within(budget.clone(), budget.statement_limit());
        Self::new(text, options, &memory).map(Some)
    }

    /// Reads the tokens of its text.
    pub(crate) fn tokenize<'a>(&self, lexer: Lexer<'a>) -> SqlResult<Tokens<'a>> {
        let count = self.counts.total();
        lexer.tokenize_within(Length::counted(count), Some(count))
    }

    /// Adds room for a second list of the tokens.
    pub(crate) fn add_token_list(&mut self) -> SqlResult<()> {
        self.held
            .add(self.counts.total() * size_of::<Token<'_>>())
            .map_err(too_long)
    }

    /// Keeps only the memory of the trees and their plans.
    pub(crate) fn finish(mut self) -> Held {
        let spare = self.held.bytes() - self.counts.tree_bytes() - self.text_bytes * 3;
        self.held.release(spare);
        self.held
    }
}

fn too_long(error: SqlError) -> SqlError {
    error.detail("The memory was needed to parse the text. Shorter texts and COPY need less.")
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
