//! The syntax tree of a jsonpath.

use std::sync::Arc;

use crate::value::Json;

/// A jsonpath.
pub struct Path {
    /// Lax mode: whether it corrects the structure where it does not fit, instead of failing.
    pub is_lax: bool,
    /// What it computes.
    pub root: Node,
    /// The expressions of its `like_regex`.
    pub patterns: Vec<Pattern>,
}

/// A regular expression, which is checked when the path is used.
pub struct Pattern {
    /// The expression.
    pub text: String,
    /// Some of the letters `ismxq`, in that order.
    pub flags: String,
}

/// An expression.
pub enum Node {
    /// `$`
    Root,
    /// `@`
    Current,
    /// `last`
    Last,
    /// A literal.
    Literal(Json),
    /// `$name`
    Variable(Arc<str>),
    /// Steps from the values of an expression.
    Steps(Box<Node>, Vec<Step>),
    /// `+ - * / %`, from left to right.
    Arithmetic(Box<Node>, Vec<(&'static str, Node)>),
    /// `+` or `-` before an expression.
    Sign(&'static str, Box<Node>),
    /// `== != < <= > >=`
    Compare(&'static str, Box<Node>, Box<Node>),
    /// `&&`
    And(Vec<Node>),
    /// `||`
    Or(Vec<Node>),
    /// `!`
    Not(Box<Node>),
    /// `is unknown`
    IsUnknown(Box<Node>),
    /// `exists`
    Exists(Box<Node>),
    /// `starts with`
    StartsWith(Box<Node>, Box<Node>),
    /// `like_regex`, with an index into the patterns.
    Matches(Box<Node>, usize),
}

/// A step from a value to others.
pub enum Step {
    /// `.key`
    Key(Arc<str>),
    /// `.*`
    AnyKey,
    /// `.**`, with the levels that count. `u32::MAX` is `last`.
    Any(u32, u32),
    /// `[*]`
    AnyElement,
    /// `[1, 3 to 5]`
    Elements(Vec<(Node, Option<Node>)>),
    /// `? (...)`
    Filter(Node),
    /// `.size()`
    Method(Method),
    /// `.keyvalue()`
    KeyValue,
    /// `.datetime()`, with its template.
    Datetime(Option<String>),
}

/// A method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Method {
    Abs,
    Ceiling,
    Double,
    Floor,
    Size,
    Type,
}

impl Method {
    /// The name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Abs => "abs",
            Self::Ceiling => "ceiling",
            Self::Double => "double",
            Self::Floor => "floor",
            Self::Size => "size",
            Self::Type => "type",
        }
    }
}

impl Node {
    /// Whether it is true, false or unknown.
    pub fn is_predicate(&self) -> bool {
        matches!(
            self,
            Self::Compare(..)
                | Self::And(..)
                | Self::Or(..)
                | Self::Not(_)
                | Self::IsUnknown(_)
                | Self::Exists(_)
                | Self::StartsWith(..)
                | Self::Matches(..)
        )
    }
}
