//! Parses the text of a query.

use super::query::{Connective, Lexeme, MAX_DISTANCE, Query};
use super::{Cursor, weight_of};
use crate::error::state;
use crate::limits;
use crate::scan::Scan;
use crate::stack::with_stack;
use crate::{SqlError, SqlResult};

/// The characters with which the operators of a query begin.
pub const OPERATORS: &str = "!&|()<";
/// The maximum nesting of parentheses and negations around a lexeme.
const MAX_DEPTH: usize = 1_000;

/// Turns an operand into a query: an empty one for a stop word.
pub type Normalize<'a> = &'a mut dyn FnMut(Lexeme) -> SqlResult<Query>;

/// A query whose stop words have been left out. A phrase around it must still skip them.
#[derive(Default)]
struct Part {
    query: Query,
    /// The distances to the stop words at its ends. They are equal if it is empty.
    gaps: (u16, u16),
}

impl Part {
    fn join(self, connective: Connective, right: Self) -> SqlResult<Self> {
        let empty = (self.query.is_empty(), right.query.is_empty());
        let (connective, gaps) = match (connective, empty) {
            (Connective::FollowedBy(distance), _) => {
                let between = (self.gaps.1 + distance + right.gaps.0).min(MAX_DISTANCE);
                let before = if empty.0 { between } else { self.gaps.0 };
                let after = if empty.1 { between } else { right.gaps.1 };
                (Connective::FollowedBy(between), (before, after))
            }
            (_, (true, false)) => (connective, right.gaps),
            (_, (false, true)) => (connective, self.gaps),
            _ => (connective, (0, 0)),
        };
        let query = self.query.join(connective, right.query)?;
        Ok(Self { query, gaps })
    }
}

struct Parser<'a, 'b> {
    cursor: Cursor<'a>,
    normalize: Normalize<'b>,
}

/// Reads a query, and passes each operand through `normalize`.
pub fn parse(text: &str, normalize: Normalize<'_>) -> SqlResult<Query> {
    let cursor = Cursor::new("tsquery", limits::TSQUERY.check(text)?);
    let mut parser = Parser { cursor, normalize };
    if !parser.cursor.has_more() {
        return Ok(Query::default());
    }
    let whole = parser.expression(0, 0)?;
    match parser.cursor.has_more() {
        true => Err(parser.cursor.syntax_error()),
        false => Ok(whole.query),
    }
}

/// Checks the N of `<N>`.
pub fn distance(number: impl TryInto<u16>) -> SqlResult<u16> {
    let valid = number.try_into().ok().filter(|number| *number <= MAX_DISTANCE);
    valid.ok_or_else(|| {
        let message = format!(
            "distance in phrase operator must be an integer value between zero and {MAX_DISTANCE} inclusive"
        );
        SqlError::invalid_value(message)
    })
}

impl Parser<'_, '_> {
    /// Reads operands and the operators between them that bind tighter than `above`.
    fn expression(&mut self, above: u8, depth: usize) -> SqlResult<Part> {
        let mut left = self.operand(depth)?;
        loop {
            let before = self.cursor.rest;
            let Some(connective) = self.connective()?.filter(|found| found.precedence() > above) else {
                self.cursor.rest = before;
                return Ok(left);
            };
            left = left.join(connective, self.expression(connective.precedence(), depth)?)?;
        }
    }

    fn connective(&mut self) -> SqlResult<Option<Connective>> {
        self.cursor.has_more();
        Ok(match self.cursor.rest.take_char() {
            Some('&') => Some(Connective::And),
            Some('|') => Some(Connective::Or),
            Some('<') => {
                let number = self
                    .cursor
                    .rest
                    .eat("-")
                    .then_some(1)
                    .or_else(|| self.cursor.number());
                let number = number.map(distance).transpose()?;
                let is_complete = self.cursor.rest.eat(">") && !self.cursor.rest.is_empty();
                number.filter(|_| is_complete).map(Connective::FollowedBy)
            }
            _ => None,
        })
    }

    fn operand(&mut self, depth: usize) -> SqlResult<Part> {
        if depth > MAX_DEPTH {
            return Err(
                SqlError::new(state::STATEMENT_TOO_COMPLEX, "tsquery is nested too deeply")
                    .hint(format!("At most {MAX_DEPTH} levels are possible.")),
            );
        }
        if !self.cursor.has_more() {
            return Err(self.cursor.error("no operand"));
        }
        if self.cursor.rest.eat("!") {
            let Part { query, gaps } = with_stack(|| self.operand(depth + 1))?;
            let query = query.negated()?;
            return Ok(Part { query, gaps });
        }
        if self.cursor.rest.eat("(") {
            let inner = with_stack(|| self.expression(0, depth + 1))?;
            return match self.cursor.has_more() && self.cursor.rest.eat(")") {
                true => Ok(inner),
                false => Err(self.cursor.syntax_error()),
            };
        }
        if self.cursor.rest.peek() == Some(':') {
            return Err(self.cursor.syntax_error());
        }
        let mut lexeme = Lexeme {
            text: self.cursor.lexeme(OPERATORS)?,
            ..Lexeme::default()
        };
        if self.cursor.rest.eat(":") {
            while let Some(c) = self
                .cursor
                .rest
                .peek()
                .filter(|c| *c == '*' || weight_of(*c).is_some())
            {
                lexeme.is_prefix |= c == '*';
                lexeme.weights |= weight_of(c).map_or(0, |weight| 1 << weight);
                self.cursor.rest.take_char();
            }
        }
        let query = (self.normalize)(lexeme)?;
        Ok(Part { query, gaps: (0, 0) })
    }
}
