//! `ltxtquery`: a condition on the labels of a path in any order, such as `a & !(b | c*)`.

use super::{MAX_LABELS, Scanner, Word, is_in_label, received, send};
use crate::interrupt::tick;
use crate::scan::Scan;
use crate::stack::with_stack;
use crate::types::opaque::Codec;
use crate::types::text::is_space;
use crate::{SqlError, SqlResult};

pub(in crate::types) const CODEC: Codec = Codec {
    input,
    output: super::as_stored,
    receive: |bytes| input(received(bytes)?).ok(),
    send: |bytes, out| send(bytes, super::as_stored, out),
};

/// A word, or an operator with the positions of its operands.
#[derive(Clone, Copy, Debug)]
pub enum Node<'a> {
    /// Some label matches.
    Word(Word<'a>),
    /// `!`
    Not(usize),
    /// `&`
    And(usize, usize),
    /// `|`
    Or(usize, usize),
}

/// The nodes of a query. Each one comes after its operands, so the last one is the root.
#[derive(Debug)]
pub struct Query<'a>(pub Vec<Node<'a>>);

/// What waits for the end of its right operand, from the weakest to the strongest. A binary
/// operator has the position of its left one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Pending {
    Parenthesis,
    Or(usize),
    And(usize),
    Not,
}

fn input(text: &str) -> SqlResult<Vec<u8>> {
    let (query, mut canonical) = (Query::parse(text)?, String::new());
    query.write(query.root(), true, &mut canonical);
    Ok(canonical.into())
}

impl<'a> Query<'a> {
    /// Reads a written or a stored query.
    pub fn parse(text: &'a str) -> SqlResult<Self> {
        let mut scanner = Scanner::new("ltxtquery", text);
        let (mut query, mut pending) = (Self(Vec::new()), Vec::new());
        let mut wants_operand = true;
        loop {
            scanner.rest.take_while(is_space);
            if query.0.len() + pending.len() > 2 * MAX_LABELS {
                return Err(SqlError::over_limit("ltxtquery is too large"));
            }
            if wants_operand {
                if scanner.rest.eat("!") {
                    pending.push(Pending::Not);
                } else if scanner.rest.eat("(") {
                    pending.push(Pending::Parenthesis);
                } else {
                    query.0.push(Node::Word(operand(&mut scanner)?));
                    wants_operand = false;
                }
                continue;
            }
            let is_and = scanner.rest.eat("&");
            query.finish(
                &mut pending,
                if is_and { Pending::And(0) } else { Pending::Or(0) },
            );
            if is_and || scanner.rest.eat("|") {
                pending.push(if is_and {
                    Pending::And(query.root())
                } else {
                    Pending::Or(query.root())
                });
                wants_operand = true;
            } else if scanner.rest.is_empty() && pending.is_empty() {
                // The limit above leaves room for the parentheses that the stored text adds.
                return match query.0.len() {
                    ..=MAX_LABELS => Ok(query),
                    _ => Err(SqlError::over_limit("ltxtquery is too large")),
                };
            } else if !scanner.rest.eat(")") || pending.pop().is_none() {
                return Err(SqlError::syntax("syntax error"));
            }
        }
    }

    /// Adds the nodes of the pending operators that are at least as strong as `weakest`.
    fn finish(&mut self, pending: &mut Vec<Pending>, weakest: Pending) {
        while let Some(operator) = pending.pop_if(|operator| *operator >= weakest) {
            let right = self.root();
            self.0.push(match operator {
                Pending::Or(left) => Node::Or(left, right),
                Pending::And(left) => Node::And(left, right),
                Pending::Not | Pending::Parenthesis => Node::Not(right),
            });
        }
    }

    /// The position of the root.
    pub fn root(&self) -> usize {
        self.0.len().saturating_sub(1)
    }

    /// Whether a path satisfies it.
    pub fn matches(&self, labels: &[&str]) -> bool {
        let mut values: Vec<bool> = Vec::with_capacity(self.0.len());
        for node in &self.0 {
            tick(4);
            values.push(match *node {
                Node::Word(word) => labels.iter().any(|label| word.matches(label)),
                Node::Not(operand) => !values[operand],
                Node::And(left, right) => values[left] && values[right],
                Node::Or(left, right) => values[left] || values[right],
            });
        }
        values.pop() == Some(true)
    }

    fn write(&self, position: usize, is_delimited: bool, out: &mut String) {
        with_stack(|| match self.0[position] {
            Node::Word(word) => out.push_str(&word.to_string()),
            Node::Not(operand) => {
                out.push('!');
                match self.0[operand] {
                    Node::Word(_) => self.write(operand, true, out),
                    _ => self.write_enclosed(operand, out),
                }
            }
            Node::Or(..) if !is_delimited => self.write_enclosed(position, out),
            node @ (Node::And(left, right) | Node::Or(left, right)) => {
                self.write(left, false, out);
                out.push_str(if matches!(node, Node::Or(..)) {
                    " | "
                } else {
                    " & "
                });
                self.write(right, false, out);
            }
        });
    }

    fn write_enclosed(&self, position: usize, out: &mut String) {
        out.push_str("( ");
        self.write(position, true, out);
        out.push_str(" )");
    }
}

fn operand<'a>(scanner: &mut Scanner<'a>) -> SqlResult<Word<'a>> {
    if !scanner.rest.starts_with(is_in_label) {
        return Err(SqlError::syntax("operand syntax error"));
    }
    let word = scanner
        .word()
        .map_err(|_| SqlError::invalid_value("operand is too long"))?;
    match scanner.rest.starts_with(is_in_label) {
        true => Err(SqlError::syntax("modifiers syntax error")),
        false => Ok(word),
    }
}
