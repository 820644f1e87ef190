//! The syntax of jsonpath.
//!
//! ```text
//! predicate  = and { "||" and }                  and     = not { "&&" not }
//! not        = [ "!" ] comparison                comparison = sum [ "==" sum | "starts with" text | ... ]
//! sum        = product { ("+" | "-") product }   product = sign { ("*" | "/" | "%") sign }
//! sign       = { "+" | "-" } primary { step }
//! ```

use std::ops::Range;

use bigdecimal::BigDecimal;

use super::lexer::{Token, syntax_error, tokens};
use super::tree::{Method, Node, Path, Pattern, Step};
use crate::error::state;
use crate::interrupt::tick;
use crate::stack::with_stack;
use crate::value::Json;
use crate::{SqlError, SqlResult};

/// The maximum number of consecutive steps, with those around a filter. Evaluation recurses for
/// each.
const MAX_STEPS: usize = 100;
/// The maximum nesting depth of expressions. The canonical text of a chain has a level for each
/// operator. Dropping a path cannot grow the stack.
const MAX_DEPTH: usize = 500;
/// The same on nodes before cluster version 15.
const MAX_PORTABLE_DEPTH: usize = 32;
/// The maximum number of consecutive signs, and of all that apply to one operand.
const MAX_SIGNS: usize = 32;
const MAX_OPEN_SIGNS: usize = MAX_SIGNS * MAX_PORTABLE_DEPTH;

#[derive(Default)]
struct Parser<'a> {
    text: &'a str,
    tokens: Vec<(Token, Range<usize>)>,
    at: usize,
    depth: usize,
    max_depth: usize,
    signs: usize,
    steps: usize,
    /// How many filters and subscripts are open.
    filters: usize,
    subscripts: usize,
    patterns: Vec<Pattern>,
}

/// Parses a jsonpath.
pub fn parse(text: &str) -> SqlResult<Path> {
    parse_within(text, MAX_DEPTH)
}

/// Whether nodes before cluster version 15 can read a stored jsonpath.
pub fn is_portable(stored: &[u8]) -> bool {
    stored.len() < 2 * MAX_PORTABLE_DEPTH
        || parse_within(&String::from_utf8_lossy(stored), MAX_PORTABLE_DEPTH).is_ok()
}

fn parse_within(text: &str, max_depth: usize) -> SqlResult<Path> {
    let tokens = tokens(text)?;
    if tokens.is_empty() {
        return Err(SqlError::invalid_text(format!(
            "invalid input syntax for type jsonpath: \"{text}\""
        )));
    }
    let mut parser = Parser {
        text,
        tokens,
        max_depth,
        ..Parser::default()
    };
    let is_strict = parser.take_word("strict");
    if !is_strict {
        parser.take_word("lax");
    }
    let root = parser.predicate()?;
    if parser.at < parser.tokens.len() {
        return Err(parser.unexpected());
    }
    Ok(Path {
        is_lax: !is_strict,
        root,
        patterns: parser.patterns,
    })
}

fn too_complex() -> SqlError {
    SqlError::new(
        state::STATEMENT_TOO_COMPLEX,
        "jsonpath is too long or nested too deep",
    )
    .hint(format!(
        "Split it into paths of at most {MAX_DEPTH} levels and {MAX_STEPS} steps in a row."
    ))
}

impl Parser<'_> {
    fn peek(&self, ahead: usize) -> Option<&Token> {
        self.tokens.get(self.at + ahead).map(|(token, _)| token)
    }

    fn unexpected(&self) -> SqlError {
        let near = match self.tokens.get(self.at) {
            // PostgreSQL has read to the end before it knows such a word.
            Some((Token::Word(_), place)) if place.end == self.text.len() => None,
            Some((_, place)) => self.text.get(place.clone()),
            None => None,
        };
        syntax_error(near.unwrap_or_default())
    }

    /// Takes the first of these symbols that comes next.
    fn take(&mut self, symbols: &[&'static str]) -> Option<&'static str> {
        match self.peek(0) {
            Some(Token::Symbol(found)) if symbols.contains(found) => {
                let found = *found;
                self.at += 1;
                Some(found)
            }
            _ => None,
        }
    }

    fn expect(&mut self, symbol: &'static str) -> SqlResult<()> {
        match self.take(&[symbol]) {
            Some(_) => Ok(()),
            None => Err(self.unexpected()),
        }
    }

    fn is_word(&self, ahead: usize, word: &str) -> bool {
        matches!(self.peek(ahead), Some(Token::Word(found)) if found.eq_ignore_ascii_case(word))
    }

    fn take_word(&mut self, word: &str) -> bool {
        let found = self.is_word(0, word);
        self.at += usize::from(found);
        found
    }

    fn take_text(&mut self) -> SqlResult<String> {
        match self.peek(0) {
            Some(Token::Text(text)) => {
                let text = text.clone();
                self.at += 1;
                Ok(text)
            }
            _ => Err(self.unexpected()),
        }
    }

    fn check(&self, node: Node, is_predicate: bool) -> SqlResult<Node> {
        if node.is_predicate() == is_predicate {
            Ok(node)
        } else {
            Err(self.unexpected())
        }
    }

    fn predicate(&mut self) -> SqlResult<Node> {
        if self.depth >= self.max_depth {
            return Err(too_complex());
        }
        self.depth += 1;
        let node = with_stack(|| self.or());
        self.depth -= 1;
        node
    }

    fn or(&mut self) -> SqlResult<Node> {
        let mut parts = vec![self.and()?];
        while matches!(self.peek(0), Some(Token::Symbol("||"))) {
            self.add_predicate(&mut parts, Self::and)?;
        }
        Ok(single(parts, Node::Or))
    }

    fn and(&mut self) -> SqlResult<Node> {
        let mut parts = vec![self.comparison()?];
        while matches!(self.peek(0), Some(Token::Symbol("&&"))) {
            self.add_predicate(&mut parts, Self::comparison)?;
        }
        Ok(single(parts, Node::And))
    }

    /// Reads an operator and the predicate behind it. There must be one before it, too.
    fn add_predicate(
        &mut self,
        parts: &mut Vec<Node>,
        parse: fn(&mut Self) -> SqlResult<Node>,
    ) -> SqlResult<()> {
        if !parts.last().is_some_and(Node::is_predicate) {
            return Err(self.unexpected());
        }
        self.at += 1;
        let next = parse(self)?;
        parts.push(self.check(next, true)?);
        Ok(())
    }

    fn comparison(&mut self) -> SqlResult<Node> {
        if self.take(&["!"]).is_some() {
            // Only a predicate in parentheses, or exists, can be negated.
            if !matches!(self.peek(0), Some(Token::Symbol("("))) && !self.is_word(0, "exists") {
                return Err(self.unexpected());
            }
            let inner = self.primary()?;
            return Ok(Node::Not(self.check(inner, true)?.into()));
        }
        let left = self.sum()?;
        if left.is_predicate() {
            if self.is_word(0, "is") && self.is_word(1, "unknown") {
                self.at += 2;
                return Ok(Node::IsUnknown(left.into()));
            }
            return Ok(left);
        }
        if let Some(symbol) = self.take(&["==", "!=", "<>", "<=", ">=", "<", ">"]) {
            let symbol = if symbol == "<>" { "!=" } else { symbol };
            let right = self.sum()?;
            return Ok(Node::Compare(
                symbol,
                left.into(),
                self.check(right, false)?.into(),
            ));
        }
        if self.is_word(0, "starts") && self.is_word(1, "with") {
            self.at += 2;
            let start = match self.peek(0) {
                Some(Token::Variable(name)) => Node::Variable(name.as_str().into()),
                Some(Token::Text(text)) => Node::Literal(Json::String(text.as_str().into())),
                _ => return Err(self.unexpected()),
            };
            self.at += 1;
            return Ok(Node::StartsWith(left.into(), start.into()));
        }
        if self.take_word("like_regex") {
            let text = self.take_text()?;
            let flags = if self.take_word("flag") {
                self.take_text()?
            } else {
                String::new()
            };
            let flags = canonical_flags(&flags)?;
            self.patterns.push(Pattern { text, flags });
            return Ok(Node::Matches(left.into(), self.patterns.len() - 1));
        }
        Ok(left)
    }

    fn sum(&mut self) -> SqlResult<Node> {
        self.arithmetic(&["+", "-"], Self::product)
    }

    fn product(&mut self) -> SqlResult<Node> {
        self.arithmetic(&["*", "/", "%"], Self::sign)
    }

    fn arithmetic(
        &mut self,
        symbols: &[&'static str],
        parse: fn(&mut Self) -> SqlResult<Node>,
    ) -> SqlResult<Node> {
        let first = parse(self)?;
        let mut rest = Vec::new();
        while !first.is_predicate()
            && let Some(symbol) = self.take(symbols)
        {
            let next = parse(self)?;
            rest.push((symbol, self.check(next, false)?));
        }
        Ok(if rest.is_empty() {
            first
        } else {
            Node::Arithmetic(first.into(), rest)
        })
    }

    fn sign(&mut self) -> SqlResult<Node> {
        let mut signs = Vec::new();
        while let Some(symbol) = self.take(&["+", "-"]) {
            signs.push(symbol);
            if signs.len() > MAX_SIGNS || self.signs + signs.len() > MAX_OPEN_SIGNS {
                return Err(too_complex());
            }
        }
        self.signs += signs.len();
        let mut node = self.primary()?;
        self.signs -= signs.len();
        if !signs.is_empty() {
            node = self.check(node, false)?;
        }
        for symbol in signs.into_iter().rev() {
            node = match node {
                Node::Literal(Json::Number(number)) if symbol == "-" => Node::Literal(Json::Number(-number)),
                Node::Literal(Json::Number(_)) => node,
                _ => Node::Sign(symbol, node.into()),
            };
        }
        Ok(node)
    }

    /// A value or a predicate in parentheses, with the steps behind it.
    fn primary(&mut self) -> SqlResult<Node> {
        tick(64);
        let word = |word: &str| match word {
            "true" => Some(Node::Literal(Json::Bool(true))),
            "false" => Some(Node::Literal(Json::Bool(false))),
            "null" => Some(Node::Literal(Json::Null)),
            _ if word.eq_ignore_ascii_case("last") => Some(Node::Last),
            _ => None,
        };
        let node = match self.peek(0) {
            Some(Token::Symbol("$")) => Node::Root,
            Some(Token::Symbol("@")) if self.filters > 0 => Node::Current,
            Some(Token::Symbol("@")) => return Err(SqlError::syntax("@ is not allowed in root expressions")),
            Some(Token::Symbol("(")) => {
                self.at += 1;
                let inner = self.predicate()?;
                self.expect(")")?;
                return self.steps(inner);
            }
            Some(Token::Text(text)) => Node::Literal(Json::String(text.as_str().into())),
            Some(Token::Variable(name)) => Node::Variable(name.as_str().into()),
            Some(Token::Number(number)) => Node::Literal(Json::Number(number.clone())),
            Some(Token::Word(_)) if self.is_word(0, "exists") => {
                self.at += 1;
                self.expect("(")?;
                let inner = self.predicate()?;
                let inner = self.check(inner, false)?;
                self.expect(")")?;
                return Ok(Node::Exists(inner.into()));
            }
            Some(Token::Word(found)) => word(found).ok_or_else(|| self.unexpected())?,
            _ => return Err(self.unexpected()),
        };
        if matches!(node, Node::Last) && self.subscripts == 0 {
            return Err(SqlError::syntax("LAST is allowed only in array subscripts"));
        }
        self.at += 1;
        self.steps(node)
    }

    fn steps(&mut self, base: Node) -> SqlResult<Node> {
        let mut steps = Vec::new();
        while let Some(symbol) = self.take(&[".", "[", "?"]) {
            self.steps += 1;
            if self.steps > MAX_STEPS {
                return Err(too_complex());
            }
            steps.push(match symbol {
                "." => self.member()?,
                "[" => {
                    self.subscripts += 1;
                    let step = self.elements()?;
                    self.subscripts -= 1;
                    step
                }
                _ => {
                    self.expect("(")?;
                    self.filters += 1;
                    let condition = self.predicate()?;
                    self.filters -= 1;
                    let condition = self.check(condition, true)?;
                    self.expect(")")?;
                    Step::Filter(condition)
                }
            });
        }
        self.steps -= steps.len();
        Ok(if steps.is_empty() {
            base
        } else {
            Node::Steps(base.into(), steps)
        })
    }

    fn elements(&mut self) -> SqlResult<Step> {
        if matches!(self.peek(0), Some(Token::Symbol("*"))) {
            self.at += 1;
            self.expect("]")?;
            return Ok(Step::AnyElement);
        }
        let mut ranges = Vec::new();
        loop {
            let from = self.predicate()?;
            let from = self.check(from, false)?;
            let to = if self.take_word("to") {
                let to = self.predicate()?;
                Some(self.check(to, false)?)
            } else {
                None
            };
            ranges.push((from, to));
            if self.take(&[","]).is_none() {
                self.expect("]")?;
                return Ok(Step::Elements(ranges));
            }
        }
    }

    /// What follows a point.
    fn member(&mut self) -> SqlResult<Step> {
        let step = match self.peek(0) {
            Some(Token::Symbol("*")) => Step::AnyKey,
            Some(Token::Symbol("**")) => {
                self.at += 1;
                return self.levels();
            }
            Some(Token::Text(text)) => Step::Key(text.as_str().into()),
            Some(Token::Word(word)) => {
                if !matches!(self.peek(1), Some(Token::Symbol("("))) {
                    Step::Key(word.as_str().into())
                } else {
                    let mut step = match word.to_ascii_lowercase().as_str() {
                        "abs" => Step::Method(Method::Abs),
                        "ceiling" => Step::Method(Method::Ceiling),
                        "datetime" => Step::Datetime(None),
                        "double" => Step::Method(Method::Double),
                        "floor" => Step::Method(Method::Floor),
                        "keyvalue" => Step::KeyValue,
                        "size" => Step::Method(Method::Size),
                        "type" => Step::Method(Method::Type),
                        name @ ("bigint" | "boolean" | "date" | "decimal" | "integer" | "number"
                        | "string" | "time" | "time_tz" | "timestamp" | "timestamp_tz") => {
                            return Err(SqlError::unsupported(format!("the jsonpath method .{name}()")));
                        }
                        _ => {
                            self.at += 1;
                            return Err(self.unexpected());
                        }
                    };
                    self.at += 2;
                    if let Step::Datetime(template) = &mut step {
                        *template = self.take_text().ok();
                    }
                    self.expect(")")?;
                    return Ok(step);
                }
            }
            _ => return Err(self.unexpected()),
        };
        self.at += 1;
        Ok(step)
    }

    fn levels(&mut self) -> SqlResult<Step> {
        if self.take(&["{"]).is_none() {
            return Ok(Step::Any(0, u32::MAX));
        }
        let from = self.level()?;
        let to = if self.take_word("to") { self.level()? } else { from };
        self.expect("}")?;
        Ok(Step::Any(from, to))
    }

    fn level(&mut self) -> SqlResult<u32> {
        let level = match self.peek(0) {
            Some(Token::Number(number)) => whole(number),
            Some(Token::Word(word)) if word.eq_ignore_ascii_case("last") => Some(u32::MAX),
            _ => None,
        };
        let level = level.ok_or_else(|| self.unexpected())?;
        self.at += 1;
        Ok(level)
    }
}

/// The only part, or all joined.
fn single(mut parts: Vec<Node>, join: fn(Vec<Node>) -> Node) -> Node {
    match parts.pop() {
        Some(only) if parts.is_empty() => only,
        last => {
            parts.extend(last);
            join(parts)
        }
    }
}

fn whole(number: &BigDecimal) -> Option<u32> {
    let (digits, scale) = number.as_bigint_and_exponent();
    if scale == 0 { digits.try_into().ok() } else { None }
}

/// The flags of XQuery, each once and in their order.
fn canonical_flags(flags: &str) -> SqlResult<String> {
    const ALL: &str = "ismxq";
    if let Some(flag) = flags.chars().find(|flag| !ALL.contains(*flag)) {
        let detail = format!("Unrecognized flag character \"{flag}\" in LIKE_REGEX predicate.");
        return Err(SqlError::syntax("invalid input syntax for type jsonpath").detail(detail));
    }
    if flags.contains('x') && !flags.contains('q') {
        return Err(SqlError::no_feature(
            "XQuery \"x\" flag (expanded regular expressions) is not implemented",
        ));
    }
    Ok(ALL.chars().filter(|flag| flags.contains(*flag)).collect())
}
