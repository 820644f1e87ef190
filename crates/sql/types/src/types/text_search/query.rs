//! `tsquery`.
//!
//! The stored bytes sort as PostgreSQL's values do, except that weights and `:*` count. They begin
//! with the number of nodes and the bytes of all lexemes with their zeros, in four bytes each.
//!
//! | node | bytes |
//! |---|---|
//! | `<N>` | 0, the right operand, the left one, N inverted in two bytes |
//! | `\|`, `&` | 1 or 2, the right operand, the left one |
//! | `!` | 3, the operand |
//! | lexeme | 4, its [`checksum`] so that the greatest is first, itself, 0, weights, 1 for `:*` |

use super::{
    MAX_LEXEME_BYTES, MAX_VALUE_BYTES, WEIGHTS, checksum, put_count, put_text, syntax, take, take_text,
    write_lexeme,
};
use crate::interrupt::tick;
use crate::stack::with_stack;
use crate::types::opaque::Codec;
use crate::{Datum, Oid, SqlError, SqlResult};

/// The greatest N of `<N>`.
pub const MAX_DISTANCE: u16 = 1 << 14;
/// The maximum number of lexemes and operators of a query. It also bounds every recursion over one.
const MAX_NODES: usize = 1 << 15;

pub(in crate::types) const CODEC: Codec = Codec {
    input: |text| syntax::parse(text, &mut Query::lexeme)?.encode(),
    output: |bytes, out| {
        if let Some(root) = Query::decode(bytes).root() {
            write(root, 0, out);
        }
    },
    receive,
    send,
};

/// An operand of a query.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lexeme {
    /// The word.
    pub text: String,
    /// A bit for each weight that matches, the lowest for D. 0: all do.
    pub weights: u8,
    /// Prefix matching: whether longer words match too.
    pub is_prefix: bool,
}

impl Lexeme {
    /// Whether it matches a word of a document.
    pub fn matches(&self, word: &str) -> bool {
        word == self.text || self.is_prefix && word.starts_with(&self.text)
    }

    /// Whether it matches words of a weight.
    pub fn takes(&self, weight: u8) -> bool {
        self.weights == 0 || self.weights & (1 << weight) != 0
    }
}

/// An operator between two queries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Connective {
    /// `|`
    Or,
    /// `&`
    And,
    /// `<N>`
    FollowedBy(u16),
}

impl Connective {
    pub(super) fn precedence(self) -> u8 {
        match self {
            Self::Or => 1,
            Self::And => 2,
            Self::FollowedBy(_) => 3,
        }
    }
}

#[derive(Clone, Debug)]
enum Item {
    Lexeme(Lexeme),
    Not,
    /// With the number of items of the right operand.
    Binary(Connective, usize),
}

/// A query, possibly empty. It is in postfix order, so that dropping it needs no stack.
#[derive(Clone, Debug, Default)]
pub struct Query(Vec<Item>);

/// A part of a query.
#[derive(Clone, Copy, Debug)]
pub struct Tree<'a> {
    root: &'a Item,
    operands: &'a [Item],
}

/// The top of a [`Tree`].
#[derive(Clone, Copy, Debug)]
pub enum Node<'a> {
    /// An operand.
    Lexeme(&'a Lexeme),
    /// `!`
    Not(Tree<'a>),
    /// The left operand, the operator and the right operand.
    Binary(Tree<'a>, Connective, Tree<'a>),
}

impl<'a> Tree<'a> {
    /// `Query` gives each operator its operands, so the items are never empty.
    fn of(items: &'a [Item]) -> Self {
        static MISSING: Item = Item::Lexeme(Lexeme {
            text: String::new(),
            weights: 0,
            is_prefix: false,
        });
        let (root, operands) = items.split_last().unwrap_or((&MISSING, &[]));
        Self { root, operands }
    }

    /// Its top.
    pub fn node(self) -> Node<'a> {
        match self.root {
            Item::Lexeme(lexeme) => Node::Lexeme(lexeme),
            Item::Not => Node::Not(Self::of(self.operands)),
            Item::Binary(connective, size) => {
                let (left, right) = self.operands.split_at(self.operands.len().saturating_sub(*size));
                Node::Binary(Self::of(left), *connective, Self::of(right))
            }
        }
    }
}

impl Query {
    /// A query of one lexeme.
    pub fn lexeme(lexeme: Lexeme) -> SqlResult<Self> {
        if lexeme.text.len() > MAX_LEXEME_BYTES {
            let message = format!("word is too long in tsquery: \"{}\"", lexeme.text);
            return Err(SqlError::over_limit(message));
        }
        Ok(Self(vec![Item::Lexeme(lexeme)]))
    }

    /// Its negation. That of an empty query is empty.
    pub fn negated(mut self) -> SqlResult<Self> {
        self.0.extend((!self.is_empty()).then_some(Item::Not));
        self.checked()
    }

    /// Joins two queries. If one is empty, the other is the result.
    pub fn join(mut self, connective: Connective, right: Self) -> SqlResult<Self> {
        tick(4 * right.len());
        let operator =
            (!self.is_empty() && !right.is_empty()).then_some(Item::Binary(connective, right.len()));
        self.0.extend(right.0.into_iter().chain(operator));
        self.checked()
    }

    fn checked(self) -> SqlResult<Self> {
        Self::check_length(self.len()).map(|()| self)
    }

    /// Refuses a query of so many lexemes and operators.
    pub fn check_length(nodes: usize) -> SqlResult<()> {
        if nodes > MAX_NODES {
            return Err(too_large());
        }
        Ok(())
    }

    /// The number of its lexemes and operators.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether it has no lexeme.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The whole of it, unless it is empty.
    pub fn root(&self) -> Option<Tree<'_>> {
        (!self.is_empty()).then(|| Tree::of(&self.0))
    }

    /// Its operands, from left to right.
    pub fn lexemes(&self) -> impl DoubleEndedIterator<Item = &Lexeme> {
        self.0.iter().filter_map(|item| match item {
            Item::Lexeme(lexeme) => Some(lexeme),
            Item::Not | Item::Binary(..) => None,
        })
    }

    /// The value.
    pub fn finish(&self) -> SqlResult<Datum> {
        Ok(Datum::Opaque(Oid::TSQUERY, self.encode()?.into()))
    }

    fn encode(&self) -> SqlResult<Vec<u8>> {
        let size = self.lexemes().map(|lexeme| lexeme.text.len() + 1).sum();
        if size > MAX_VALUE_BYTES {
            return Err(too_large());
        }
        let mut bytes = Vec::new();
        put_count(self.len(), &mut bytes);
        put_count(size, &mut bytes);
        if let Some(root) = self.root() {
            encode(root, &mut bytes);
        }
        Ok(bytes)
    }

    /// Reads stored bytes.
    pub fn decode(bytes: &[u8]) -> Self {
        let mut items = Vec::new();
        if decode(&mut bytes.get(8..).unwrap_or_default(), &mut items).is_none() {
            items.clear();
        }
        items.reverse();
        Self(items)
    }
}

fn too_large() -> SqlError {
    SqlError::over_limit("tsquery is too large").hint(format!(
        "Split it into queries of at most {MAX_NODES} words and operators, and 1 MiB."
    ))
}

fn encode(tree: Tree<'_>, out: &mut Vec<u8>) {
    with_stack(|| match tree.node() {
        Node::Lexeme(lexeme) => {
            out.push(4);
            out.extend((checksum(lexeme.text.as_bytes()) ^ (u32::MAX >> 1)).to_be_bytes());
            put_text(&lexeme.text, out);
            out.extend([lexeme.weights, lexeme.is_prefix.into()]);
        }
        Node::Not(operand) => {
            out.push(3);
            encode(operand, out);
        }
        Node::Binary(left, connective, right) => {
            out.push(match connective {
                Connective::FollowedBy(_) => 0,
                Connective::Or => 1,
                Connective::And => 2,
            });
            encode(right, out);
            encode(left, out);
            if let Connective::FollowedBy(distance) = connective {
                out.extend((!distance).to_be_bytes());
            }
        }
    });
}

/// Appends the items of a tree in reverse order.
fn decode(bytes: &mut &[u8], items: &mut Vec<Item>) -> Option<()> {
    let [tag] = take(bytes)?;
    if tag == 4 {
        take::<4>(bytes)?;
        let text = take_text(bytes)?.to_owned();
        let [weights, is_prefix] = take(bytes)?;
        items.push(Item::Lexeme(Lexeme {
            text,
            weights,
            is_prefix: is_prefix != 0,
        }));
        return Some(());
    }
    let at = items.len();
    items.push(Item::Not);
    with_stack(|| decode(bytes, items))?;
    if tag < 3 {
        let right = items.len() - at - 1;
        with_stack(|| decode(bytes, items))?;
        let connective = match tag {
            0 => Connective::FollowedBy(!u16::from_be_bytes(take(bytes)?)),
            1 => Connective::Or,
            _ => Connective::And,
        };
        *items.get_mut(at)? = Item::Binary(connective, right);
    }
    Some(())
}

/// Writes a tree, in parentheses if its operator binds less tightly than `least`.
fn write(tree: Tree<'_>, least: u8, out: &mut String) {
    with_stack(|| match tree.node() {
        Node::Lexeme(lexeme) => {
            write_lexeme(&lexeme.text, out);
            out.extend((lexeme.is_prefix || lexeme.weights != 0).then_some(':'));
            out.extend(lexeme.is_prefix.then_some('*'));
            let weights = (0..4).rev().filter(|weight| lexeme.weights & (1 << weight) != 0);
            out.extend(weights.map(|weight: usize| WEIGHTS[weight]));
        }
        Node::Not(operand) => {
            out.push('!');
            write(operand, u8::MAX, out);
        }
        Node::Binary(left, connective, right) => {
            let own = connective.precedence();
            out.extend((own < least).then_some("( "));
            write(left, own, out);
            match connective {
                Connective::Or => out.push_str(" | "),
                Connective::And => out.push_str(" & "),
                Connective::FollowedBy(1) => out.push_str(" <-> "),
                Connective::FollowedBy(distance) => out.push_str(&format!(" <{distance}> ")),
            }
            let is_phrase = matches!(connective, Connective::FollowedBy(_));
            write(right, own + u8::from(is_phrase), out);
            out.extend((own < least).then_some(" )"));
        }
    });
}

/// The protocol has each operator before its right operand, and that before the left one.
fn receive(mut bytes: &[u8]) -> Option<Vec<u8>> {
    let count = usize::try_from(u32::from_be_bytes(take(&mut bytes)?)).ok()?;
    let mut items = Vec::new();
    for _ in 0..Some(count).filter(|count| *count <= MAX_NODES)? {
        items.push(match take(&mut bytes)? {
            [1, weights @ 0..16] => Item::Lexeme(Lexeme {
                weights,
                is_prefix: take(&mut bytes)? != [0],
                text: take_text(&mut bytes)
                    .filter(|text| (1..=MAX_LEXEME_BYTES).contains(&text.len()))?
                    .to_owned(),
            }),
            [2, 1] => Item::Not,
            [2, 2] => Item::Binary(Connective::And, 0),
            [2, 3] => Item::Binary(Connective::Or, 0),
            [2, 4] => {
                let distance = u16::from_be_bytes(take(&mut bytes)?);
                Item::Binary(
                    Connective::FollowedBy(Some(distance).filter(|n| *n <= MAX_DISTANCE)?),
                    0,
                )
            }
            _ => return None,
        });
    }
    items.reverse();
    let mut sizes: Vec<usize> = Vec::new();
    for item in &mut items {
        let operands = match item {
            Item::Lexeme(_) => 0,
            Item::Not => sizes.pop()?,
            Item::Binary(_, right) => {
                *right = sizes.pop()?;
                *right + sizes.pop()?
            }
        };
        sizes.push(operands + 1);
    }
    (sizes.len() <= 1 && bytes.is_empty()).then(|| Query(items).encode().ok())?
}

fn send(bytes: &[u8], out: &mut Vec<u8>) {
    let Query(items) = Query::decode(bytes);
    put_count(items.len(), out);
    for item in items.iter().rev() {
        match item {
            Item::Lexeme(lexeme) => {
                out.extend([1, lexeme.weights, lexeme.is_prefix.into()]);
                put_text(&lexeme.text, out);
            }
            Item::Not => out.extend([2, 1]),
            Item::Binary(Connective::And, _) => out.extend([2, 2]),
            Item::Binary(Connective::Or, _) => out.extend([2, 3]),
            Item::Binary(Connective::FollowedBy(distance), _) => {
                out.extend([2, 4]);
                out.extend(distance.to_be_bytes());
            }
        }
    }
}
