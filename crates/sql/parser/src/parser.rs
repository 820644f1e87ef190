//! The state of the parser, and the steps that all rules are made of.
//!
//! Rules match the symbols of tokens: `self.eat("where")`, `self.expect(")")`. A phrase is several
//! symbols with spaces between them.

mod alter_table;
mod calls;
mod constants;
mod constraints;
mod copy;
mod create_table;
mod dml;
mod explicit_operators;
mod expr;
mod from;
mod json;
mod large_objects;
mod names;
mod objects;
mod operators_and_casts;
mod options;
mod partitions;
mod plpgsql;
mod policies;
mod primary;
mod privileges;
mod publications;
mod query;
mod roles;
mod routines;
mod settings;
mod statement;
mod subscriptions;
mod triggers;
mod types;
mod unsupported;
mod user_types;
mod utility;
mod windows;
mod xml;

use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::tick;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{SqlError, SqlResult};

pub use self::explicit_operators::with_explicit_operators;
pub use self::expr::qualifiable_operator_length;
use crate::ast::Location;
use crate::lexer::{Kind, Token, Tokens};
use crate::{Parsed, limits};

/// After so many tokens, the spare room of lists costs more than giving it back.
const LONG_TEXT_TOKENS: usize = 50_000;

/// A rule of the grammar.
pub(crate) type Rule<'a, T> = fn(&mut Parser<'a>) -> SqlResult<T>;

pub(crate) struct Parser<'a> {
    tokens: Tokens<'a>,
    /// The index of the next token.
    index: usize,
    /// The index of the furthest token at which a phrase stopped matching. An error is reported
    /// there, because the text could still have been valid up to it.
    furthest: usize,
    /// The weight of the levels down to the node that is being parsed.
    depth: usize,
    /// The same for the deepest leaf below that node.
    deepest: usize,
    max_depth: usize,
    /// The weight of an operator in a chain. More levels do not allow longer chains.
    link_weight: usize,
    /// How many parentheses around expressions are open.
    parentheses: usize,
    /// A missing feature within the current statement, for which the tree has no node.
    unsupported: Option<&'static str>,
    rewriting: Option<Box<explicit_operators::Rewriting>>,
}

/// Marks the parentheses that enclose a query. Any number of tokens can come before the one that
/// tells `((SELECT 1) UNION …)` from `((SELECT 1) + 1)`, and trying both takes exponential time.
fn mark_queries(tokens: &mut [Token<'_>]) {
    let mut closing = Vec::new();
    // Whether the last opening parenthesis began a query that nothing turns into an expression.
    let mut stays_query = false;
    for index in (0..tokens.len()).rev() {
        let symbol = |index: usize| tokens.get(index).map_or(";", |token| token.symbol);
        match symbol(index) {
            ")" => closing.push(index),
            "(" => {
                let opens_query = match symbol(index + 1) {
                    "select" | "with" | "table" => true,
                    "values" => symbol(index + 2) == "(",
                    "(" => stays_query,
                    _ => false,
                };
                let after = closing.pop().map_or(")", |end| symbol(end + 1));
                stays_query = opens_query
                    && matches!(
                        after,
                        ")" | "union"
                            | "intersect"
                            | "except"
                            | "order"
                            | "limit"
                            | "offset"
                            | "fetch"
                            | "for"
                    );
                tokens[index].opens_query = opens_query;
            }
            _ => {}
        }
    }
}

impl<'a> Parser<'a> {
    pub fn new(mut tokens: Tokens<'a>, max_depth: usize) -> Self {
        mark_queries(&mut tokens.list);
        Self {
            tokens,
            index: 0,
            furthest: 0,
            depth: 0,
            deepest: 0,
            max_depth: max_depth * limits::LEVEL_WEIGHT,
            link_weight: max_depth.div_ceil(limits::MAX_DEPTH),
            parentheses: 0,
            unsupported: None,
            rewriting: None,
        }
    }

    pub fn statements(mut self) -> SqlResult<Vec<Parsed>> {
        let mut statements = Vec::new();
        while self.token(0).kind != Kind::End {
            tick(64);
            if self.eat(";") {
                continue;
            }
            let (start, first) = (self.location(), self.index);
            let mut statement = self.statement()?;
            self.require(self.at(";"))?;
            if let Some(feature) = self.unsupported.take() {
                statement = unsupported::feature(feature);
            }
            let source = start.0 as usize..self.previous_end();
            let notices = self
                .tokens
                .notices
                .extract_if(.., |(offset, _)| *offset < source.end);
            let notices = notices.map(|(_, notice)| notice).collect();
            statements.push(Parsed {
                fingerprint: self.fingerprint(&statement, first),
                statement,
                source,
                notices,
            });
        }
        Ok(statements)
    }

    /// Parses the whole text by one rule.
    pub fn whole<T>(mut self, rule: Rule<'a, T>) -> SqlResult<T> {
        let node = rule(&mut self)?;
        self.require(self.token(0).kind == Kind::End)?;
        self.unsupported
            .map_or(Ok(node), |feature| Err(SqlError::unsupported(feature)))
    }

    fn is_legacy(&self) -> bool {
        self.tokens.is_legacy
    }

    #[inline]
    fn token(&self, ahead: usize) -> &Token<'a> {
        self.tokens
            .list
            .get(self.index + ahead)
            .unwrap_or(&self.tokens.last)
    }

    /// The symbol of a lookahead token.
    #[inline]
    fn peek(&self, ahead: usize) -> &'a str {
        self.token(ahead).symbol
    }

    fn location(&self) -> Location {
        Location(self.token(0).start)
    }

    fn previous_end(&self) -> usize {
        self.tokens
            .list
            .get(self.index.wrapping_sub(1))
            .map_or(0, |token| token.end as usize)
    }

    /// The text from a location to the last token that was taken.
    fn text_since(&self, start: Location) -> &'a str {
        self.tokens
            .text
            .get(start.0 as usize..self.previous_end())
            .unwrap_or_default()
    }

    /// Takes the next token, and returns its symbol.
    fn advance(&mut self) -> &'a str {
        let symbol = self.peek(0);
        self.index += 1;
        symbol
    }

    /// Takes the next token, and returns its value.
    fn take_value(&mut self) -> String {
        tick(16);
        let value = self
            .tokens
            .list
            .get_mut(self.index)
            .map(|token| std::mem::take(&mut token.value));
        self.index += 1;
        value.unwrap_or_default().into_owned()
    }

    #[inline]
    fn at(&self, symbol: &str) -> bool {
        self.peek(0) == symbol
    }

    #[inline]
    fn eat(&mut self, symbol: &str) -> bool {
        let is_next = self.at(symbol);
        self.index += usize::from(is_next);
        is_next
    }

    fn eat_any(&mut self, symbols: &[&str]) -> bool {
        symbols.iter().any(|symbol| self.eat(symbol))
    }

    /// Takes all symbols of a phrase, or none.
    fn eat_phrase(&mut self, phrase: &str) -> bool {
        if phrase.as_bytes().first() != self.peek(0).as_bytes().first() {
            return false;
        }
        let mut count = 0;
        for symbol in phrase.split(' ') {
            if self.peek(count) != symbol {
                self.valid_until(count);
                return false;
            }
            count += 1;
        }
        self.index += count;
        true
    }

    /// Notes that no syntax error lies before this lookahead token.
    fn valid_until(&mut self, ahead: usize) {
        self.furthest = self.furthest.max(self.index + ahead);
    }

    /// Takes a symbol or a phrase that must come next.
    fn expect(&mut self, phrase: &str) -> SqlResult<()> {
        let is_next = self.eat(phrase) || self.eat_phrase(phrase);
        self.require(is_next)
    }

    fn expect_any(&mut self, symbols: &[&str]) -> SqlResult<()> {
        let is_next = self.eat_any(symbols);
        self.require(is_next)
    }

    /// Takes the first of the phrases that comes next, and returns what it stands for.
    fn choice<T: Copy>(&mut self, phrases: &[(&str, T)]) -> Option<T> {
        for (phrase, value) in phrases {
            if self.eat_phrase(phrase) {
                return Some(*value);
            }
        }
        None
    }

    fn expect_choice<T: Copy>(&mut self, phrases: &[(&str, T)]) -> SqlResult<T> {
        self.choice(phrases).ok_or_else(|| self.unexpected())
    }

    /// `[phrase rule]`
    fn after<T>(&mut self, phrase: &str, rule: Rule<'a, T>) -> SqlResult<Option<T>> {
        let is_next = self.eat_phrase(phrase);
        self.when(is_next, rule)
    }

    fn when<T>(&mut self, condition: bool, rule: Rule<'a, T>) -> SqlResult<Option<T>> {
        Ok(if condition { Some(rule(self)?) } else { None })
    }

    /// `rule [, …]`
    fn list<T>(&mut self, rule: Rule<'a, T>) -> SqlResult<Vec<T>> {
        let mut items = vec![rule(self)?];
        while self.eat(",") {
            items.push(rule(self)?);
        }
        if self.index > LONG_TEXT_TOKENS {
            items.shrink_to_fit();
        }
        Ok(items)
    }

    /// `[phrase rule [, …]]`
    fn list_after<T>(&mut self, phrase: &str, rule: Rule<'a, T>) -> SqlResult<Vec<T>> {
        if self.eat_phrase(phrase) {
            self.list(rule)
        } else {
            Ok(Vec::new())
        }
    }

    /// `[rule [, …]] closing`
    fn list_until<T>(&mut self, closing: &str, rule: Rule<'a, T>) -> SqlResult<Vec<T>> {
        let items = if self.at(closing) {
            Vec::new()
        } else {
            self.list(rule)?
        };
        self.expect(closing)?;
        Ok(items)
    }

    /// `( rule )`
    fn enclosed<T>(&mut self, rule: Rule<'a, T>) -> SqlResult<T> {
        self.expect("(")?;
        let node = rule(self)?;
        self.expect(")")?;
        Ok(node)
    }

    /// `( rule [, …] )`
    fn tuple<T>(&mut self, rule: Rule<'a, T>) -> SqlResult<Vec<T>> {
        self.expect("(")?;
        let items = self.list(rule)?;
        self.expect(")")?;
        Ok(items)
    }

    /// `[( rule [, …] )]`
    fn optional_tuple<T>(&mut self, rule: Rule<'a, T>) -> SqlResult<Vec<T>> {
        if self.at("(") {
            self.tuple(rule)
        } else {
            Ok(Vec::new())
        }
    }

    /// `[phrase ( rule [, …] )]`
    fn tuple_after<T>(&mut self, phrase: &str, rule: Rule<'a, T>) -> SqlResult<Vec<T>> {
        if self.eat_phrase(phrase) {
            self.tuple(rule)
        } else {
            Ok(Vec::new())
        }
    }

    /// Parses a child of the current node. Every cycle of rules passes through here.
    fn nested<T>(&mut self, levels: usize, rule: impl FnOnce(&mut Self) -> SqlResult<T>) -> SqlResult<T> {
        let siblings = std::mem::replace(&mut self.deepest, self.depth);
        self.deepen(levels)?;
        self.depth += levels * limits::LEVEL_WEIGHT;
        let node = with_stack(|| rule(self));
        self.depth -= levels * limits::LEVEL_WEIGHT;
        self.deepest = self.deepest.max(siblings);
        node
    }

    /// Parses parentheses that add no node, so the `levels` that their content counts as are given
    /// back.
    fn on_same_level<T>(&mut self, levels: usize, rule: Rule<'a, T>) -> SqlResult<T> {
        if self.parentheses >= limits::MAX_PARENTHESES {
            return Err(limits::too_deep());
        }
        let depth = self.depth;
        self.depth = depth.saturating_sub(levels * limits::LEVEL_WEIGHT);
        self.parentheses += 1;
        let node = rule(self);
        self.parentheses -= 1;
        self.depth = depth;
        node
    }

    /// Notes that the current node becomes the left child of a new one, which makes the tree higher
    /// without any recursion in the parser.
    fn deepen(&mut self, levels: usize) -> SqlResult<()> {
        self.deepen_by(levels * limits::LEVEL_WEIGHT)
    }

    fn deepen_by(&mut self, weight: usize) -> SqlResult<()> {
        self.deepest += weight;
        if self.deepest > self.max_depth {
            return Err(limits::too_deep());
        }
        Ok(())
    }

    fn require(&self, is_valid: bool) -> SqlResult<()> {
        is_valid.ok_or_else(|| self.unexpected())
    }

    /// The error for a token that no rule accepts.
    #[cold]
    fn unexpected(&self) -> SqlError {
        let token = self.token(self.furthest.saturating_sub(self.index));
        let message = match (token.kind, &self.tokens.error) {
            (Kind::Invalid, Some(error)) => return error.clone(),
            (Kind::End, _) => "syntax error at end of input".to_owned(),
            _ => format!("syntax error at or near \"{}\"", token.source(self.tokens.text)),
        };
        self.syntax_error(Location(token.start), &message)
    }

    fn syntax_error(&self, location: Location, message: &str) -> SqlError {
        self.error(location, state::SYNTAX_ERROR, message)
    }

    fn error(&self, location: Location, code: &'static str, message: &str) -> SqlError {
        SqlError::new(code, message).at(location.position(self.tokens.text))
    }

    /// Refuses an option that was given before.
    fn refuse_repeated(&self, is_repeated: bool, location: Location) -> SqlResult<()> {
        if is_repeated {
            return Err(self.syntax_error(location, "conflicting or redundant options"));
        }
        Ok(())
    }
}
