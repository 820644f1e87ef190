//! Reads the tokens of a body, and hands the SQL between them to the parser of SQL.
//!
//! Most words of PL/pgSQL are no keywords of SQL, so rules match tokens by how they were written.

use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::{Compiler, Slot, Sql, Target, Variable};
use crate::ast::{Dml, Location, Query, Statement};
use crate::lexer::{Kind, Lexer, Token};
use crate::limits;
use crate::parser::Parser;

/// The words that cannot name a variable or a label.
const RESERVED: [&str; 24] = [
    "all", "begin", "by", "case", "declare", "else", "end", "execute", "for", "foreach", "from", "if", "in",
    "into", "loop", "not", "null", "or", "strict", "then", "to", "using", "when", "while",
];

/// A part of the body, with its offset there.
#[derive(Clone, Copy)]
pub(super) struct Piece<'t> {
    pub(super) text: &'t str,
    pub(super) start: usize,
}

impl<'a> Compiler<'a> {
    pub(super) fn token(&self, ahead: usize) -> &Token<'a> {
        let found = self.tokens.list.get(self.index + ahead);
        found.unwrap_or(&self.tokens.last)
    }

    /// The offset of the next token.
    pub(super) fn offset(&self) -> usize {
        self.token(0).start as usize
    }

    pub(super) fn line(&self) -> u32 {
        let offset = self.offset();
        self.line_ends.partition_point(|end| *end < offset) as u32 + 1
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.index >= self.tokens.list.len()
    }

    pub(super) fn is(&self, ahead: usize, word: &str) -> bool {
        let written = self.token(ahead).source(self.tokens.text);
        written.eq_ignore_ascii_case(word)
    }

    pub(super) fn at(&self, word: &str) -> bool {
        self.is(0, word)
    }

    pub(super) fn at_any(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.at(word))
    }

    pub(super) fn eat(&mut self, word: &str) -> bool {
        let is_next = self.at(word);
        self.index += usize::from(is_next);
        is_next
    }

    pub(super) fn eat_any(&mut self, words: &[&str]) -> bool {
        words.iter().any(|word| self.eat(word))
    }

    pub(super) fn expect(&mut self, word: &str) -> SqlResult<()> {
        self.expect_any(&[word])
    }

    pub(super) fn expect_any(&mut self, words: &[&str]) -> SqlResult<()> {
        let is_next = self.eat_any(words);
        self.require(is_next)
    }

    pub(super) fn choice<T: Copy>(&mut self, words: &[(&str, T)]) -> Option<T> {
        let found = words.iter().find(|(word, _)| self.eat(word));
        found.map(|(_, value)| *value)
    }

    pub(super) fn expect_choice<T: Copy>(&mut self, words: &[(&str, T)]) -> SqlResult<T> {
        self.choice(words).ok_or_else(|| self.near("syntax error"))
    }

    pub(super) fn require(&self, is_valid: bool) -> SqlResult<()> {
        is_valid.ok_or_else(|| self.near("syntax error"))
    }

    /// An error about the next token.
    pub(super) fn near(&self, what: &str) -> SqlError {
        let token = self.token(0);
        self.syntax_error(
            self.offset(),
            match (token.kind, &self.tokens.error) {
                (Kind::Invalid, Some(error)) => return error.clone(),
                (Kind::End, _) => format!("{what} at end of input"),
                _ => format!("{what} at or near \"{}\"", token.source(self.tokens.text)),
            },
        )
    }

    pub(super) fn syntax_error(&self, offset: usize, message: impl Into<String>) -> SqlError {
        self.error(offset, state::SYNTAX_ERROR, message)
    }

    pub(super) fn error(&self, offset: usize, code: &'static str, message: impl Into<String>) -> SqlError {
        SqlError::new(code, message).at(Location(offset as u32).position(self.tokens.text))
    }

    /// Takes the next token, and returns its value.
    pub(super) fn take(&mut self) -> String {
        let token = self.token(0);
        let value = match token.kind {
            Kind::Parameter => format!("${}", token.value),
            _ => token.value.to_string(),
        };
        self.index += 1;
        value
    }

    pub(super) fn at_name(&self) -> bool {
        let token = self.token(0);
        (token.is_word() || token.kind == Kind::Parameter) && !self.at_any(&RESERVED)
    }

    pub(super) fn name(&mut self) -> SqlResult<String> {
        self.require(self.at_name())?;
        Ok(self.take())
    }

    /// `name[.name…]`
    pub(super) fn dotted(&mut self) -> SqlResult<Vec<String>> {
        let mut parts = vec![self.name()?];
        while self.at(".") && self.token(1).is_word() {
            self.index += 1;
            parts.push(self.take());
        }
        Ok(parts)
    }

    /// The value of a rule that only looks ahead.
    pub(super) fn peeking<T>(&mut self, rule: impl FnOnce(&mut Self) -> T) -> T {
        let index = self.index;
        let found = rule(self);
        self.index = index;
        found
    }

    pub(super) fn variable(&self, slot: Slot) -> SqlResult<&Variable> {
        let found = self.program.variables.get(slot);
        found.ok_or_else(|| SqlError::internal("a slot without a variable"))
    }

    /// A variable or a field of one. Further fields are left unread.
    pub(super) fn reference(&mut self) -> SqlResult<Target> {
        let offset = self.offset();
        let parts = self.dotted()?;
        let Some((slot, rest)) = self.program.lookup(self.scope, &parts) else {
            let what = format!("\"{}\" is not a known variable", parts.join("."));
            return Err(self.syntax_error(offset, what));
        };
        self.index -= 2 * rest.len().saturating_sub(1);
        let field = rest.first().cloned();
        Ok(Target { slot, field })
    }

    /// The same, where it is assigned.
    pub(super) fn target(&mut self) -> SqlResult<Target> {
        let offset = self.offset();
        let target = self.reference()?;
        let variable = self.variable(target.slot)?;
        if variable.is_constant {
            let what = format!("variable \"{}\" is declared CONSTANT", variable.name);
            return Err(self.error(offset, state::ERROR_IN_ASSIGNMENT, what));
        }
        Ok(target)
    }

    pub(super) fn is_row(&self, target: &Target) -> bool {
        target.field.is_none() && self.variable(target.slot).is_ok_and(|found| found.ty.is_row())
    }

    /// One row, or a list of scalars.
    pub(super) fn targets(&mut self) -> SqlResult<Vec<Target>> {
        let mut targets = Vec::new();
        loop {
            let offset = self.offset();
            let target = self.target()?;
            if self.is_row(&target) && !targets.is_empty() {
                let name = &self.variable(target.slot)?.name;
                return Err(self.syntax_error(offset, format!("\"{name}\" is not a scalar variable")));
            }
            if self.is_row(&target) && self.at(",") {
                let what = "record variable cannot be part of multiple-item INTO list";
                return Err(self.syntax_error(offset, what));
            }
            targets.push(target);
            if !self.eat(",") {
                return Ok(targets);
            }
        }
    }

    /// The text from an offset to the last token that was taken.
    pub(super) fn since(&self, start: usize) -> Piece<'a> {
        let last = self.tokens.list.get(self.index.wrapping_sub(1));
        let end = last.map_or(0, |token| token.end as usize);
        let text = self.tokens.text.get(start..end).unwrap_or_default();
        Piece { text, start }
    }

    /// Takes all tokens before one of these words that is outside of parentheses. `what`: what
    /// errors call them.
    pub(super) fn until(&mut self, ends: &[&str], what: &str) -> SqlResult<Piece<'a>> {
        let (start, mut open) = (self.offset(), 0_usize);
        while open > 0 || !self.at_any(ends) {
            self.require(!self.is_at_end())?;
            match self.token(0).symbol {
                "(" | "[" => open += 1,
                ")" | "]" if open > 0 => open -= 1,
                ")" | "]" => return Err(self.near("mismatched parentheses")),
                ";" if open > 0 => return Err(self.near("mismatched parentheses")),
                ";" => {
                    let end = ends.first().copied().unwrap_or_default().to_uppercase();
                    let what = format!("missing \"{end}\" at end of SQL {what}");
                    return Err(self.syntax_error(self.offset(), what));
                }
                _ => {}
            }
            self.index += 1;
        }
        match self.since(start) {
            Piece { text: "", .. } if what == "statement" => Err(self.near("missing SQL statement")),
            Piece { text: "", .. } => Err(self.near(&format!("missing {what}"))),
            piece => Ok(piece),
        }
    }

    /// Parses a piece as SQL. The positions of errors are those in the body.
    pub(super) fn parse<'t, T>(
        &self,
        piece: Piece<'t>,
        rule: impl FnOnce(Parser<'t>) -> SqlResult<T>,
    ) -> SqlResult<T> {
        // The limit on the whole body covers its pieces.
        let length = limits::Length::counted(usize::MAX);
        let tokens = Lexer::new(piece.text, self.options).tokenize_within(length, None)?;
        rule(Parser::new(tokens, limits::MAX_DEPTH)).map_err(|mut error| {
            let first = Location(piece.start as u32).position(self.tokens.text);
            error.position = error.position.zip(first).map(|(own, first)| own + first - 1);
            error
        })
    }

    pub(super) fn sql(&mut self, text: &str, tree: Statement) -> Sql {
        self.program.sql.push((text.into(), tree));
        Sql {
            id: self.program.sql.len() - 1,
            scope: self.scope,
        }
    }

    pub(super) fn query_sql(&mut self, text: &str, query: Query) -> Sql {
        self.sql(text, Statement::Dml(Dml::Query(query.into())))
    }

    pub(super) fn expression_of(&mut self, piece: Piece<'_>) -> SqlResult<Sql> {
        let query = self.parse(piece, |parser| parser.whole(Parser::expression_query))?;
        Ok(self.query_sql(piece.text, query))
    }

    pub(super) fn statement_of(&mut self, piece: Piece<'_>) -> SqlResult<Sql> {
        let parsed = self.parse(piece, Parser::statements)?.pop();
        let parsed = parsed.ok_or_else(|| self.near("missing SQL statement"))?;
        Ok(self.sql(piece.text, parsed.statement))
    }

    /// An expression that ends before one of these words.
    pub(super) fn expression(&mut self, ends: &[&str]) -> SqlResult<Sql> {
        let piece = self.until(ends, "expression")?;
        self.expression_of(piece)
    }

    /// `[word expression]`
    pub(super) fn expression_after(&mut self, word: &str, ends: &[&str]) -> SqlResult<Option<Sql>> {
        self.eat(word).then(|| self.expression(ends)).transpose()
    }

    /// A statement of SQL that ends before one of these words.
    pub(super) fn sql_statement(&mut self, ends: &[&str]) -> SqlResult<Sql> {
        let piece = self.until(ends, "statement")?;
        self.statement_of(piece)
    }
}
