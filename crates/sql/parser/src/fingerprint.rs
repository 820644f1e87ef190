//! Query fingerprints: what statements have in common that differ only in their constants, for
//! statistics.
//!
//! The parser marks the tokens that are constants, and the query id is a hash of the others. It
//! follows `pg_stat_statements` of PostgreSQL 15, which hashes the analyzed tree instead:
//!
//! - Positions in ORDER BY, GROUP BY and DISTINCT ON, and type modifiers, are no constants.
//! - A utility statement keeps its constants. PREPARE stands for the statement that it prepares.
//! - Unlike there, aliases count, and the types of constants and the meanings of names do not.

use std::fmt::Write;
use std::ops::Range;

use meridian_sql_types::keywords::Category;

use crate::Options;
use crate::ast::Statement;
use crate::lexer::{Kind, Lexer, Token};
use crate::passwords::{cut, may_have_password, push_gap, without_passwords};

/// The query id of a statement, and what is needed to normalize its text.
#[derive(Debug, Clone, Default)]
pub struct Fingerprint {
    id: i64,
    /// The statement with the comments around it.
    extent: Range<usize>,
    is_utility: bool,
    /// The highest number of a parameter.
    parameters: u32,
    /// The offsets of the tokens that look like constants and are none, or the reverse. Most
    /// statements have none, and so need no memory.
    exceptions: Vec<u32>,
}

impl Fingerprint {
    /// `tokens`: those of the statement, after the parser has marked them.
    pub(crate) fn of(statement: &Statement, tokens: &[Token<'_>], text: &str, extent: Range<usize>) -> Self {
        match statement {
            Statement::Dml(_) => Self::of_query(tokens, text, extent),
            Statement::Prepare(_) => {
                let header = tokens.iter().position(|token| token.symbol == "as");
                let (header, body) = tokens.split_at(header.map_or(0, |last| last + 1));
                let mut found = Self::of_query(body, text, extent);
                let modifiers = header
                    .iter()
                    .filter(|token| is_literal(token) && !is_constant(token));
                found.exceptions.splice(..0, modifiers.map(|token| token.start));
                found
            }
            _ => Self::of_utility(tokens, text, extent),
        }
    }

    pub(crate) fn of_query(tokens: &[Token<'_>], text: &str, extent: Range<usize>) -> Self {
        let (mut hash, mut parameters, mut exceptions) = (Hash::NEW, 0, Vec::new());
        for token in tokens {
            if is_constant(token) != is_literal(token) {
                exceptions.push(token.start);
            }
            if token.kind == Kind::Parameter {
                let number = token.source(text).trim_start_matches('$').parse::<u32>();
                parameters = number.unwrap_or(0).max(parameters);
            }
            match is_constant(token) {
                true if token.symbol == "-" => {}
                true => hash.add(Hash::CONSTANT),
                false => hash.add_token(token, text),
            }
        }
        Self {
            id: hash.finish(),
            extent,
            is_utility: false,
            parameters,
            exceptions,
        }
    }

    fn of_utility(tokens: &[Token<'_>], text: &str, extent: Range<usize>) -> Self {
        // Whoever sees a hash of a password can brute-force it.
        let hides_strings = may_have_password(text.get(extent.clone()).unwrap_or_default());
        let mut hash = Hash::NEW;
        for token in tokens {
            match hides_strings && token.kind == Kind::String {
                true => hash.add(Hash::CONSTANT),
                false => hash.add_token(token, text),
            }
        }
        Self {
            id: hash.finish(),
            extent,
            is_utility: true,
            ..Self::default()
        }
    }

    /// The same in every process. It is 0 only in the default fingerprint, which stands for none.
    pub fn id(&self) -> i64 {
        self.id
    }

    /// The statement as it was written, with the comments around it. `text`: what was parsed.
    pub fn written<'t>(&self, text: &'t str) -> &'t str {
        text.get(self.extent.clone()).unwrap_or_default().trim_ascii()
    }

    /// The same without passwords, and with `$1`, `$2`, … for its constants.
    pub fn normalized(&self, text: &str, options: Options, max_bytes: usize) -> String {
        if self.is_utility {
            return without_passwords(self.written(text), options, max_bytes);
        }
        let own = text.get(self.extent.clone()).unwrap_or_default();
        let hides_comments = may_have_password(own);
        let (mut lexer, mut shown) = (Lexer::new(own, options), String::new());
        let (mut number, mut end, mut follows_sign) = (u64::from(self.parameters), 0, false);
        while shown.len() <= max_bytes
            && let Ok(token) = lexer.token()
        {
            if !follows_sign {
                let gap = own.get(end..token.start as usize).unwrap_or_default();
                push_gap(&mut shown, gap, hides_comments);
            }
            if token.kind == Kind::End {
                break;
            }
            end = token.end as usize;
            let offset = token.start + self.extent.start as u32;
            let is_replaced = is_literal(&token) != self.exceptions.binary_search(&offset).is_ok();
            follows_sign = is_replaced && token.symbol == "-";
            if !is_replaced {
                shown += token.source(own);
            } else if !follows_sign {
                number += 1;
                // Writing to a string cannot fail.
                _ = write!(shown, "${number}");
            }
        }
        cut(shown.trim_ascii(), max_bytes)
    }
}

fn is_literal(token: &Token<'_>) -> bool {
    match token.kind {
        Kind::String | Kind::BitString | Kind::Number => true,
        Kind::Keyword(Category::Reserved) => matches!(token.symbol, "null" | "true" | "false"),
        _ => false,
    }
}

/// No string is shown, whatever rule has taken it.
fn is_constant(token: &Token<'_>) -> bool {
    token.is_constant || matches!(token.kind, Kind::String | Kind::BitString)
}

/// FNV-1a. Nodes of different releases must agree on it, so it is not the standard library's.
struct Hash(u64);

impl Hash {
    const NEW: Self = Self(0xcbf2_9ce4_8422_2325);
    // UTF-8 does not have these bytes.
    const CONSTANT: u8 = 0xfd;
    const END_OF_NAME: u8 = 0xfe;
    const END_OF_TOKEN: u8 = 0xff;

    fn add(&mut self, byte: u8) {
        self.0 = (self.0 ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    }

    fn add_all(&mut self, bytes: impl Iterator<Item = u8>, end: u8) {
        bytes.for_each(|byte| self.add(byte));
        self.add(end);
    }

    /// The parser has taken the values of tokens, so names come from the text.
    fn add_token(&mut self, token: &Token<'_>, text: &str) {
        let source = token.source(text);
        match token.kind {
            Kind::Identifier if source.contains('"') => {
                let name = source.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
                self.add_all(name.unwrap_or(source).bytes(), Self::END_OF_NAME);
            }
            Kind::Identifier | Kind::Keyword(Category::Unreserved) => {
                let folded = source.bytes().map(|byte| byte.to_ascii_lowercase());
                self.add_all(folded, Self::END_OF_NAME);
            }
            _ if token.symbol.is_empty() => self.add_all(source.bytes(), Self::END_OF_TOKEN),
            _ => self.add_all(token.symbol.bytes(), Self::END_OF_TOKEN),
        }
    }

    fn finish(self) -> i64 {
        self.0.max(1).cast_signed()
    }
}
