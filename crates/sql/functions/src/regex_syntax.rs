//! Translates PostgreSQL's regular expressions to those of the crate `regex`.
//!
//! Both languages share most of their syntax. They differ in escapes, in classes, and in how much
//! an expression matches: in PostgreSQL the first quantifier decides whether the whole expression
//! is greedy or non-greedy.

use super::regex_posix::{self, Flavor};
use super::regex_tree::{Greed, Node, Translated};
use ::regex_syntax::hir::{ClassUnicode, ClassUnicodeRange};
use meridian_sql_types::error::state;
use meridian_sql_types::limits;
use meridian_sql_types::scan::Scan;
use meridian_sql_types::{SqlError, SqlResult};

/// The largest count in a quantifier.
const MAX_COUNT: u32 = 255;
/// How deep groups may be nested.
const MAX_DEPTH: usize = 100;
/// How many characters and ranges one pair of brackets may list.
const MAX_MEMBERS: usize = 1 << 16;

/// How an expression is read and matched.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Options {
    /// Whether matching is case-insensitive.
    pub ignores_case: bool,
    /// Whether `.` and `[^...]` do not match a newline.
    pub stops_at_lines: bool,
    /// Whether `^` and `$` match at each line.
    pub anchors_at_lines: bool,
    /// Whether white space and comments in the expression are ignored.
    pub is_expanded: bool,
    /// Whether the expression is a literal text.
    pub is_literal: bool,
    /// Whether all matches are wanted.
    pub is_global: bool,
    /// Whether only ASCII characters have a case and belong to classes.
    pub is_ascii: bool,
    /// The syntax.
    pub flavor: Flavor,
}

impl Options {
    /// The defaults, under the collation C or another one.
    pub fn new(is_ascii: bool) -> Self {
        Self {
            is_ascii,
            ..Self::default()
        }
    }

    /// Whether the translation spells out both cases, because the crate would fold all of Unicode.
    fn folds_ascii(self) -> bool {
        self.is_ascii && self.ignores_case
    }

    fn literal(self, character: char) -> Node {
        match self.folds_ascii() && character.is_ascii_alphabetic() {
            true => Node::Letter(character),
            false => Node::Literal(character),
        }
    }

    fn class(self, members: &str, is_negated: bool) -> String {
        let negation = if is_negated { "^" } else { "" };
        match members {
            LOWER | UPPER if self.folds_ascii() => format!("[{negation}a-zA-Z]"),
            _ if self.is_ascii && members != CONTROL => format!("[{negation}{members}&&[:ascii:]]"),
            _ => format!("[{negation}{members}]"),
        }
    }

    /// Changes one option. Returns whether it exists.
    pub fn set(&mut self, letter: char) -> bool {
        match letter {
            'g' => self.is_global = true,
            'c' => self.ignores_case = false,
            'i' => self.ignores_case = true,
            'm' | 'n' => (self.stops_at_lines, self.anchors_at_lines) = (true, true),
            'p' => (self.stops_at_lines, self.anchors_at_lines) = (true, false),
            's' => (self.stops_at_lines, self.anchors_at_lines) = (false, false),
            'w' => (self.stops_at_lines, self.anchors_at_lines) = (false, true),
            't' => self.is_expanded = false,
            'x' => self.is_expanded = true,
            'q' => self.is_literal = true,
            // Only within the expression does `e` select the extended syntax, as in PostgreSQL.
            'b' | 'e' => (self.flavor, self.is_literal) = (Flavor::Basic, false),
            _ => return false,
        }
        true
    }
}

fn invalid(reason: &str) -> SqlError {
    SqlError::new(
        state::INVALID_REGULAR_EXPRESSION,
        format!("invalid regular expression: {reason}"),
    )
}

/// The error for an expression beyond the limits.
pub fn too_complex() -> SqlError {
    invalid("regular expression is too complex").hint("Split it into several simpler ones.")
}

const BAD_ESCAPE: &str = "invalid escape \\ sequence";
const BAD_OPERAND: &str = "quantifier operand invalid";
const BAD_PARENTHESES: &str = "parentheses () not balanced";
const BAD_BRACKETS: &str = "brackets [] not balanced";
const BAD_COUNT: &str = "invalid repetition count(s)";

/// What an escape stands for.
enum Escape {
    Character(char),
    /// Characters, in the syntax of the crate, without brackets.
    Class(&'static str, bool),
    /// A zero-width assertion.
    Place(&'static str),
    BackReference(usize),
}

struct Parser<'a> {
    rest: &'a str,
    options: Options,
    groups: usize,
    /// The groups that are not closed yet.
    open: Vec<usize>,
    /// Within lookahead and lookbehind, nothing captures.
    is_looking: bool,
}

/// Reads an expression.
pub fn parse(pattern: &str, options: Options) -> SqlResult<Translated> {
    limits::REGEX.check(pattern)?;
    let rewritten;
    let mut parser = Parser {
        rest: pattern,
        options,
        groups: 0,
        open: Vec::new(),
        is_looking: false,
    };
    if let Some(literal) = pattern.strip_prefix("***=") {
        parser.rest = literal;
        parser.options.is_literal = true;
    } else if let Some(rest) = pattern.strip_prefix("***:") {
        (parser.rest, parser.options.flavor) = (rest, Flavor::Advanced);
    }
    parser.embedded_options()?;
    if parser.options.flavor != Flavor::Advanced && !parser.options.is_literal {
        rewritten = regex_posix::advanced(parser.rest, parser.options.flavor);
        parser.rest = &rewritten;
    }
    let root = if parser.options.is_literal {
        Node::Sequence(
            parser
                .rest
                .chars()
                .map(|character| parser.options.literal(character))
                .collect(),
        )
    } else {
        let root = parser.alternatives(0)?;
        if !parser.rest.is_empty() {
            return Err(invalid(BAD_PARENTHESES));
        }
        root
    };
    Ok(Translated {
        root,
        options: parser.options,
        groups: parser.groups,
    })
}

impl Parser<'_> {
    /// Reads options like `(?i)`, which may only be at the beginning.
    fn embedded_options(&mut self) -> SqlResult<()> {
        let is_options = self
            .rest
            .strip_prefix("(?")
            .is_some_and(|rest| rest.starts_with(|first: char| first.is_ascii_alphabetic()));
        if self.options.is_literal || self.options.flavor != Flavor::Advanced || !is_options {
            return Ok(());
        }
        self.rest.eat("(?");
        while let Some(letter) = self.rest.take_char() {
            if letter == ')' {
                return Ok(());
            }
            if letter == 'g' || !self.options.set(letter) {
                break;
            }
            if letter == 'e' {
                self.options.flavor = Flavor::Extended;
            }
        }
        Err(invalid("invalid embedded option"))
    }

    /// Skips what does not belong to the expression in expanded syntax, and comments.
    fn skip_space(&mut self) {
        loop {
            if self.rest.starts_with("(?#") {
                self.rest = self.rest.split_once(')').map_or("", |(_, rest)| rest);
            } else if self.options.is_expanded && self.rest.starts_with(char::is_whitespace) {
                self.rest = self.rest.trim_start();
            } else if self.options.is_expanded && self.rest.starts_with('#') {
                self.rest = self.rest.split_once('\n').map_or("", |(_, rest)| rest);
            } else {
                return;
            }
        }
    }

    fn alternatives(&mut self, depth: usize) -> SqlResult<Node> {
        if depth > MAX_DEPTH {
            return Err(too_complex());
        }
        let mut branches = vec![self.branch(depth)?];
        while self.rest.eat("|") {
            branches.push(self.branch(depth)?);
        }
        Ok(match (branches.pop(), branches.is_empty()) {
            (Some(only), true) => only,
            (last, _) => {
                branches.extend(last);
                Node::Alternatives(branches)
            }
        })
    }

    fn branch(&mut self, depth: usize) -> SqlResult<Node> {
        let mut nodes = Vec::new();
        loop {
            self.skip_space();
            if matches!(self.rest.peek(), None | Some('|' | ')')) {
                return Ok(Node::Sequence(nodes));
            }
            let (atom, is_place) = self.atom(depth)?;
            self.skip_space();
            let node = match self.quantifier()? {
                None => atom,
                Some(_) if is_place => return Err(invalid(BAD_OPERAND)),
                Some(quantifier) => {
                    self.skip_space();
                    if self.quantifier()?.is_some() {
                        return Err(invalid(BAD_OPERAND));
                    }
                    quantifier.apply(atom)
                }
            };
            nodes.push(node);
        }
    }

    /// An atom, and whether it is an assertion, which takes no quantifier.
    fn atom(&mut self, depth: usize) -> SqlResult<(Node, bool)> {
        let flags = if self.options.is_ascii { "-u" } else { "" };
        let place = |place: &str| Ok((Node::Translated(format!("(?{flags}:{place})")), true));
        let Some(first) = self.rest.take_char() else {
            return Err(SqlError::internal("an expression ended early"));
        };
        let node = match first {
            '(' => return self.group(depth),
            '[' if self.rest.eat("[:<:]]") => return place(r"\b{start}"),
            '[' if self.rest.eat("[:>:]]") => return place(r"\b{end}"),
            '[' => self.bracket()?,
            '.' if self.options.stops_at_lines => Node::Translated("[^\\n]".to_owned()),
            '.' => Node::Translated("(?s:.)".to_owned()),
            '^' if self.options.anchors_at_lines => return place("(?m:^)"),
            '^' => return place(r"\A"),
            '$' if self.options.anchors_at_lines => return place("(?m:$)"),
            '$' => return place(r"\z"),
            '*' | '+' | '?' => return Err(invalid(BAD_OPERAND)),
            '{' if self.rest.starts_with(|next: char| next.is_ascii_digit()) => {
                return Err(invalid(BAD_OPERAND));
            }
            '\\' => match self.escape()? {
                Escape::Character(character) => self.options.literal(character),
                Escape::Class(class, is_negated) => Node::Translated(self.options.class(class, is_negated)),
                Escape::Place(name) => return place(name),
                Escape::BackReference(number) => Node::BackReference(number),
            },
            literal => self.options.literal(literal),
        };
        Ok((node, false))
    }

    /// What follows `(`, and whether it is an assertion.
    fn group(&mut self, depth: usize) -> SqlResult<(Node, bool)> {
        let kind = ["?:", "?=", "?!", "?<=", "?<!"]
            .into_iter()
            .find(|kind| self.rest.eat(kind));
        let around = kind.filter(|kind| *kind != "?:");
        let number = (kind.is_none() && !self.is_looking).then_some(self.groups + 1);
        self.groups = number.unwrap_or(self.groups);
        let (was_looking, were_open) = (self.is_looking, self.open.len());
        self.is_looking |= around.is_some();
        self.open.extend(number);
        let inner = Box::new(self.alternatives(depth + 1)?);
        self.is_looking = was_looking;
        self.open.truncate(were_open);
        if !self.rest.eat(")") {
            return Err(invalid(BAD_PARENTHESES));
        }
        let node = match around {
            Some(kind) => Node::Around {
                inner,
                is_behind: kind.contains('<'),
                is_negated: kind.contains('!'),
            },
            None => Node::Group { number, inner },
        };
        Ok((node, around.is_some()))
    }

    fn number(&mut self) -> SqlResult<Option<u32>> {
        let digits = self.rest.digits();
        if digits.is_empty() {
            return Ok(None);
        }
        match digits.parse() {
            Ok(number) if number <= MAX_COUNT => Ok(Some(number)),
            _ => Err(invalid(BAD_COUNT)),
        }
    }

    fn quantifier(&mut self) -> SqlResult<Option<Quantifier>> {
        let (least, most, is_fixed) = match self.rest.peek() {
            Some('*') => (0, None, false),
            Some('+') => (1, None, false),
            Some('?') => (0, Some(1), false),
            Some('{') if self.rest.as_bytes().get(1).is_some_and(u8::is_ascii_digit) => {
                self.rest.take_char();
                let least = self.number()?.unwrap_or(0);
                let (most, is_fixed) = if self.rest.eat(",") {
                    (self.number()?, false)
                } else {
                    (Some(least), true)
                };
                if !self.rest.starts_with('}') {
                    let reason = if self.rest.is_empty() {
                        "braces {} not balanced"
                    } else {
                        BAD_COUNT
                    };
                    return Err(invalid(reason));
                }
                if most.is_some_and(|most| most < least) {
                    return Err(invalid(BAD_COUNT));
                }
                (least, most, is_fixed)
            }
            _ => return Ok(None),
        };
        self.rest.take_char();
        let greed = if self.rest.eat("?") {
            Greed::Lazy
        } else {
            Greed::Greedy
        };
        Ok(Some(Quantifier {
            least,
            most,
            greed: (!is_fixed).then_some(greed),
        }))
    }

    fn hexadecimal(&mut self, digits: usize) -> SqlResult<Escape> {
        let (code, rest) = self
            .rest
            .split_at_checked(digits)
            .ok_or_else(|| invalid(BAD_ESCAPE))?;
        self.rest = rest;
        u32::from_str_radix(code, 16)
            .ok()
            .and_then(char::from_u32)
            .map(Escape::Character)
            .ok_or_else(|| invalid(BAD_ESCAPE))
    }

    /// A character in octal, which has several digits or begins with zero, or a back reference.
    fn digits(&mut self, first: char) -> SqlResult<Escape> {
        let end = |is_digit: fn(char) -> bool| self.rest.len() - self.rest.trim_start_matches(is_digit).len();
        let decimal = self.rest.get(..end(|digit| digit.is_ascii_digit()));
        let number: usize = format!("{first}{}", decimal.unwrap_or_default())
            .parse()
            .unwrap_or(usize::MAX);
        if first != '0' && (number < 10 || number <= self.groups) {
            if number > self.groups || self.is_looking || self.open.contains(&number) {
                return Err(invalid("invalid backreference number"));
            }
            self.rest.digits();
            return Ok(Escape::BackReference(number));
        }
        let length = end(|digit| matches!(digit, '0'..='7')).min(2);
        let (digits, rest) = self.rest.split_at(length);
        self.rest = rest;
        u32::from_str_radix(&format!("{first}{digits}"), 8)
            .ok()
            .and_then(char::from_u32)
            .map(Escape::Character)
            .ok_or_else(|| invalid(BAD_ESCAPE))
    }

    fn escape(&mut self) -> SqlResult<Escape> {
        let Some(letter) = self.rest.take_char() else {
            return Err(invalid(BAD_ESCAPE));
        };
        Ok(match letter {
            'a' => Escape::Character('\x07'),
            'b' => Escape::Character('\x08'),
            'B' => Escape::Character('\\'),
            'e' => Escape::Character('\x1b'),
            'f' => Escape::Character('\x0c'),
            'n' => Escape::Character('\n'),
            'r' => Escape::Character('\r'),
            't' => Escape::Character('\t'),
            'v' => Escape::Character('\x0b'),
            'c' => {
                let letter = self.rest.take_char().ok_or_else(|| invalid(BAD_ESCAPE))?;
                Escape::Character(char::from_u32(u32::from(letter) & 0x1f).unwrap_or_default())
            }
            'u' => self.hexadecimal(4)?,
            'U' => self.hexadecimal(8)?,
            'x' => {
                let is_digit = |character: char| character.is_ascii_hexdigit();
                let digits = self.rest.len() - self.rest.trim_start_matches(is_digit).len();
                self.hexadecimal(digits)?
            }
            'd' => Escape::Class(DIGIT, false),
            'D' => Escape::Class(DIGIT, true),
            's' => Escape::Class(SPACE, false),
            'S' => Escape::Class(SPACE, true),
            'w' => Escape::Class(WORD, false),
            'W' => Escape::Class(WORD, true),
            'A' => Escape::Place(r"\A"),
            'Z' => Escape::Place(r"\z"),
            'm' => Escape::Place(r"\b{start}"),
            'M' => Escape::Place(r"\b{end}"),
            'y' => Escape::Place(r"\b"),
            'Y' => Escape::Place(r"\B"),
            '0'..='9' => return self.digits(letter),
            letter if letter.is_ascii_alphanumeric() => return Err(invalid(BAD_ESCAPE)),
            other => Escape::Character(other),
        })
    }

    /// `[...]`, after the first bracket.
    fn bracket(&mut self) -> SqlResult<Node> {
        let is_negated = self.rest.eat("^");
        let mut class = String::from(if is_negated { "[^" } else { "[" });
        if is_negated && self.options.stops_at_lines {
            class += "\\n";
        }
        let mut is_first = true;
        let mut ranges = Vec::new();
        let mut named = Vec::new();
        loop {
            if !is_first && self.rest.eat("]") {
                push_ranges(&mut class, ranges);
                class.push(']');
                return Ok(Node::Translated(class));
            }
            is_first = false;
            if ranges.len() >= MAX_MEMBERS {
                return Err(too_complex());
            }
            let start = match self.bracket_item()? {
                Escape::Character(start) => start,
                Escape::Class(found, is_negated) => {
                    if !named.contains(&(found, is_negated)) {
                        named.push((found, is_negated));
                        class += &self.options.class(found, is_negated);
                    }
                    continue;
                }
                Escape::Place(_) | Escape::BackReference(_) => return Err(invalid(BAD_ESCAPE)),
            };

            let mut range = start..=start;
            if self.rest.starts_with('-') && !self.rest.starts_with("-]") {
                self.rest.take_char();
                match self.bracket_item()? {
                    Escape::Character(end) if end >= start => range = start..=end,
                    _ => return Err(invalid("invalid character range")),
                }
            }
            ranges.push(ClassUnicodeRange::new(start, *range.end()));
            if self.options.folds_ascii() {
                let letters = ('a'..='z').zip('A'..='Z').map(<[char; 2]>::from);
                ranges.extend(
                    letters
                        .filter(|cases| cases.iter().any(|case| range.contains(case)))
                        .flatten()
                        .map(|case| ClassUnicodeRange::new(case, case)),
                );
            }
        }
    }

    /// A character or class between brackets.
    fn bracket_item(&mut self) -> SqlResult<Escape> {
        for (open, close) in [("[:", ":]"), ("[.", ".]"), ("[=", "=]")] {
            if !self.rest.eat(open) {
                continue;
            }
            let (name, rest) = self.rest.split_once(close).ok_or_else(|| invalid(BAD_BRACKETS))?;
            self.rest = rest;
            if open == "[:" {
                return named_class(name).map(|class| Escape::Class(class, false));
            }
            let mut characters = name.chars();
            return match (characters.next(), characters.next()) {
                (Some(only), None) => Ok(Escape::Character(only)),
                _ => regex_posix::named_character(name)
                    .map(Escape::Character)
                    .ok_or_else(|| invalid("invalid collating element")),
            };
        }
        match self.rest.take_char() {
            None => Err(invalid(BAD_BRACKETS)),
            Some('\\') => self.escape(),
            Some(character) => Ok(Escape::Character(character)),
        }
    }
}

const CONTROL: &str = r"\p{Cc}";
const LOWER: &str = r"\p{Lowercase}";
const UPPER: &str = r"\p{Uppercase}";
const DIGIT: &str = "0-9";
const SPACE: &str = r"\s";
const WORD: &str = r"\p{Alphabetic}0-9_";

fn named_class(name: &str) -> SqlResult<&'static str> {
    Ok(match name {
        "alnum" => r"\p{Alphabetic}0-9",
        "alpha" => r"\p{Alphabetic}",
        "ascii" => r"\x00-\x7f",
        "blank" => r" \t",
        "cntrl" => CONTROL,
        "digit" => DIGIT,
        "graph" => r"[^\s\p{Cc}]",
        "lower" => LOWER,
        "print" => r" [^\s\p{Cc}]",
        "punct" => r"[:punct:]\p{P}",
        "space" => SPACE,
        "upper" => UPPER,
        "word" => WORD,
        "xdigit" => "0-9a-fA-F",
        _ => return Err(invalid("invalid character class")),
    })
}

/// Writes the members of a class. The crate reads a long list in quadratic time, so it gets short
/// ones.
fn push_ranges(class: &mut String, ranges: Vec<ClassUnicodeRange>) {
    for list in ClassUnicode::new(ranges).ranges().chunks(256) {
        class.push('[');
        for range in list {
            push_class(class, range.start());
            if range.end() > range.start() {
                class.push('-');
                push_class(class, range.end());
            }
        }
        class.push(']');
    }
}

/// Appends a character so that it has no special meaning between brackets.
fn push_class(class: &mut String, character: char) {
    if character.is_ascii_alphanumeric() || !character.is_ascii() {
        class.push(character);
    } else {
        *class += &format!("\\x{{{:x}}}", u32::from(character));
    }
}

struct Quantifier {
    least: u32,
    most: Option<u32>,
    greed: Option<Greed>,
}

impl Quantifier {
    fn apply(self, inner: Node) -> Node {
        Node::Repeat {
            inner: Box::new(inner),
            least: self.least,
            most: self.most,
            greed: self.greed,
        }
    }
}
