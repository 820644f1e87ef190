//! The grammar of XPath 1.0.

use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::{Pace, tick};
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::types::xml::{is_space, names};
use meridian_sql_types::{SqlError, SqlResult};

/// The most levels of parentheses, predicates and calls. Dropping an expression recurses.
const MAX_DEPTH: usize = 100;
/// The longest expression, which bounds the memory of its tree.
const MAX_BYTES: usize = 256 << 10;

pub(super) enum Expr<'a> {
    Number(f64),
    Literal(&'a str),
    Call(&'a str, Vec<Expr<'a>>),
    Negation(Box<Expr<'a>>),
    /// Operators of one precedence, which apply from left to right.
    Chain(Box<Expr<'a>>, Vec<(Operator, Expr<'a>)>),
    /// The root node.
    Root,
    /// The context node.
    Current,
    /// A node-set, its predicates, and the steps from its nodes.
    Path(Box<Expr<'a>>, Vec<Expr<'a>>, Vec<Step<'a>>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operator {
    Or,
    And,
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
    Union,
}

/// The binary operators from the weakest to the strongest. Negation comes before the last level.
const LEVELS: [&[(&str, Operator)]; 7] = [
    &[("or", Operator::Or)],
    &[("and", Operator::And)],
    &[("=", Operator::Equal), ("!=", Operator::NotEqual)],
    &[
        ("<=", Operator::LessOrEqual),
        ("<", Operator::Less),
        (">=", Operator::GreaterOrEqual),
        (">", Operator::Greater),
    ],
    &[("+", Operator::Add), ("-", Operator::Subtract)],
    &[
        ("*", Operator::Multiply),
        ("div", Operator::Divide),
        ("mod", Operator::Modulo),
    ],
    &[("|", Operator::Union)],
];

pub(super) struct Step<'a> {
    pub(super) axis: Axis,
    pub(super) test: Test<'a>,
    pub(super) predicates: Vec<Expr<'a>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Axis {
    Ancestor,
    AncestorOrSelf,
    Attribute,
    Child,
    Descendant,
    DescendantOrSelf,
    Following,
    FollowingSibling,
    Parent,
    Preceding,
    PrecedingSibling,
    Itself,
}

#[derive(Clone, Copy)]
pub(super) enum Test<'a> {
    /// `node()`
    Node,
    Text,
    Comment,
    /// With its target, if that matters.
    Instruction(Option<&'a str>),
    /// A prefix and a local name, which is missing for `*`.
    Name(Option<&'a str>, Option<&'a str>),
}

const NODE_TYPES: [&str; 4] = ["node", "text", "comment", "processing-instruction"];

pub(super) fn parse<'a>(text: &'a str, code: &'static str) -> SqlResult<Expr<'a>> {
    if text.len() > MAX_BYTES {
        return Err(SqlError::over_limit(format!(
            "an XPath expression can have at most {MAX_BYTES} bytes"
        )));
    }
    let mut parser = Parser {
        rest: text.trim_start_matches(is_space),
        code,
        depth: 0,
    };
    let expr = parser.expr()?;
    if parser.rest.is_empty() {
        Ok(expr)
    } else {
        Err(parser.error())
    }
}

fn any_node<'a>(axis: Axis) -> Step<'a> {
    Step {
        axis,
        test: Test::Node,
        predicates: Vec::new(),
    }
}

fn starts_name(c: char) -> bool {
    c != ':' && names::is_start(c)
}

#[derive(Clone, Copy)]
struct Parser<'a> {
    /// Never begins with white space.
    rest: &'a str,
    code: &'static str,
    depth: usize,
}

impl<'a> Parser<'a> {
    fn error(&self) -> SqlError {
        SqlError::new(self.code, "invalid XPath expression")
            .detail("Invalid expression")
            .hint(match self.rest {
                "" => "It ends too early.".to_owned(),
                rest => format!("The error is at \"{rest:.30}\"."),
            })
    }

    fn take(&mut self, bytes: usize) -> &'a str {
        tick(16 + bytes);
        let (taken, rest) = self.rest.split_at(bytes);
        self.rest = rest.trim_start_matches(is_space);
        taken
    }

    fn eat(&mut self, symbol: &str) -> bool {
        let is_next = self.rest.starts_with(symbol);
        if is_next {
            self.take(symbol.len());
        }
        is_next
    }

    fn expect(&mut self, symbol: &str) -> SqlResult<()> {
        self.eat(symbol).ok_or_else(|| self.error())
    }

    /// A name without a colon.
    fn name(&mut self) -> Option<&'a str> {
        let characters = self
            .rest
            .chars()
            .paced()
            .take_while(|c| *c != ':' && names::is_part(*c));
        let end = characters.map(char::len_utf8).sum();
        self.rest.starts_with(starts_name).then(|| self.take(end))
    }

    /// Takes a name and the symbol after it, if both come next.
    fn name_before(&mut self, symbol: &str) -> Option<&'a str> {
        let mut ahead = *self;
        let name = ahead.name().filter(|_| ahead.eat(symbol))?;
        *self = ahead;
        Some(name)
    }

    fn literal(&mut self) -> Option<&'a str> {
        let quote = self.rest.chars().next().filter(|c| matches!(c, '"' | '\''))?;
        let (text, _) = self.rest[1..].split_once(quote)?;
        self.take(text.len() + 2);
        Some(text)
    }

    fn number(&mut self) -> Option<f64> {
        let digits = |from: usize| {
            from + self.rest[from..]
                .bytes()
                .paced()
                .take_while(u8::is_ascii_digit)
                .count()
        };
        let mut end = digits(0);
        if self.rest[end..].starts_with('.') {
            end = digits(end + 1);
        }
        let exponent = ["e-", "e+", "E-", "E+", "e", "E"]
            .into_iter()
            .find(|mark| self.rest[end..].starts_with(mark));
        let end = exponent.map_or(end, |mark| digits(end + mark.len()));
        let number = self.rest[..end].parse().ok()?;
        self.take(end);
        Some(number)
    }

    fn expr(&mut self) -> SqlResult<Expr<'a>> {
        if self.depth == MAX_DEPTH {
            let what = format!("an XPath expression can have at most {MAX_DEPTH} levels");
            return Err(SqlError::new(state::STATEMENT_TOO_COMPLEX, what));
        }
        self.depth += 1;
        let expr = with_stack(|| self.chain(0));
        self.depth -= 1;
        expr
    }

    fn chain(&mut self, level: usize) -> SqlResult<Expr<'a>> {
        let Some(operators) = LEVELS.get(level) else {
            return self.path();
        };
        let mut signs = 0;
        while level + 1 == LEVELS.len() && self.eat("-") {
            signs += 1;
        }
        let (mut expr, mut others) = (self.chain(level + 1)?, Vec::new());
        while let Some((_, operator)) = operators.iter().find(|(symbol, _)| self.eat(symbol)) {
            others.push((*operator, self.chain(level + 1)?));
        }
        if !others.is_empty() {
            expr = Expr::Chain(Box::new(expr), others);
        }
        // Two signs still make a number of their operand.
        for _ in 0..signs.min(2 - signs % 2) {
            expr = Expr::Negation(Box::new(expr));
        }
        Ok(expr)
    }

    fn path(&mut self) -> SqlResult<Expr<'a>> {
        let (mut predicates, mut steps) = (Vec::new(), Vec::new());
        let start = if let Some(primary) = self.primary()? {
            predicates = self.predicates()?;
            primary
        } else if let Some(after) = self.rest.strip_prefix('/') {
            let starts_step = |c| starts_name(c) || matches!(c, '/' | '.' | '@' | '*');
            if !after.trim_start_matches(is_space).starts_with(starts_step) {
                self.take(1);
            }
            Expr::Root
        } else {
            steps.push(self.step()?);
            Expr::Current
        };
        while self.rest.starts_with('/') {
            let is_deep = self.eat("//") || !self.eat("/");
            let mut step = self.step()?;
            if is_deep && step.axis == Axis::Child && step.predicates.is_empty() {
                step.axis = Axis::Descendant;
            } else if is_deep {
                steps.push(any_node(Axis::DescendantOrSelf));
            }
            steps.push(step);
        }
        Ok(match predicates.is_empty() && steps.is_empty() {
            true => start,
            false => Expr::Path(Box::new(start), predicates, steps),
        })
    }

    fn primary(&mut self) -> SqlResult<Option<Expr<'a>>> {
        if self.rest.starts_with('$') {
            return Err(super::failure("Undefined variable"));
        }
        if self.eat("(") {
            let inner = self.expr()?;
            return self.expect(")").map(|()| Some(inner));
        }
        let mut ahead = *self;
        let Some(function) = ahead.name_before("(").filter(|name| !NODE_TYPES.contains(name)) else {
            return Ok(self
                .literal()
                .map(Expr::Literal)
                .or_else(|| self.number().map(Expr::Number)));
        };
        *self = ahead;
        let mut arguments = Vec::new();
        while !self.eat(")") {
            if !arguments.is_empty() {
                self.expect(",")?;
            }
            arguments.push(self.expr()?);
        }
        Ok(Some(Expr::Call(function, arguments)))
    }

    fn predicates(&mut self) -> SqlResult<Vec<Expr<'a>>> {
        let mut predicates = Vec::new();
        while self.eat("[") {
            predicates.push(self.expr()?);
            self.expect("]")?;
        }
        Ok(predicates)
    }

    fn step(&mut self) -> SqlResult<Step<'a>> {
        if self.eat("..") {
            return Ok(any_node(Axis::Parent));
        }
        if self.eat(".") {
            return Ok(any_node(Axis::Itself));
        }
        Ok(Step {
            axis: self.axis()?,
            test: self.test()?,
            predicates: self.predicates()?,
        })
    }

    fn axis(&mut self) -> SqlResult<Axis> {
        let name = if self.eat("@") {
            Some("attribute")
        } else {
            self.name_before("::")
        };
        Ok(match name.unwrap_or("child") {
            "ancestor" => Axis::Ancestor,
            "ancestor-or-self" => Axis::AncestorOrSelf,
            "attribute" => Axis::Attribute,
            "child" => Axis::Child,
            "descendant" => Axis::Descendant,
            "descendant-or-self" => Axis::DescendantOrSelf,
            "following" => Axis::Following,
            "following-sibling" => Axis::FollowingSibling,
            "parent" => Axis::Parent,
            "preceding" => Axis::Preceding,
            "preceding-sibling" => Axis::PrecedingSibling,
            "self" => Axis::Itself,
            "namespace" => {
                return Err(SqlError::unsupported("the XPath axis namespace").hint("Use namespace-uri()."));
            }
            _ => return Err(self.error()),
        })
    }

    fn test(&mut self) -> SqlResult<Test<'a>> {
        if let Some(node_type) = self.name_before("(") {
            let test = match node_type {
                "node" => Test::Node,
                "text" => Test::Text,
                "comment" => Test::Comment,
                "processing-instruction" => Test::Instruction(self.literal()),
                _ => return Err(self.error()),
            };
            return self.expect(")").map(|()| test);
        }
        let prefix = self.name_before(":");
        if self.eat("*") {
            return Ok(Test::Name(prefix, None));
        }
        let local = self.name().ok_or_else(|| self.error())?;
        Ok(Test::Name(prefix, Some(local)))
    }
}
