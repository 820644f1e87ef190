//! The values of XPath, their conversions and their comparisons.

use std::collections::BTreeSet;

use super::failure;
use super::syntax::Operator;
use crate::xml::tree::{NodeId, Tree};
use meridian_sql_types::SqlResult;
use meridian_sql_types::interrupt::tick;
use meridian_sql_types::types::xml::is_space;

#[derive(Clone, Debug)]
pub(in crate::xml) enum Value {
    /// Distinct nodes in document order.
    Nodes(Vec<NodeId>),
    Boolean(bool),
    Number(f64),
    String(String),
}

impl Value {
    pub(super) fn into_nodes(self) -> SqlResult<Vec<NodeId>> {
        match self {
            Self::Nodes(nodes) => Ok(nodes),
            _ => Err(failure("Invalid type")),
        }
    }

    pub(in crate::xml) fn into_string(self, tree: &Tree<'_>) -> String {
        match self {
            Self::Nodes(nodes) => nodes
                .first()
                .map(|node| tree.string(*node).into_owned())
                .unwrap_or_default(),
            Self::Boolean(value) => value.to_string(),
            Self::Number(value) => format_number(value),
            Self::String(value) => value,
        }
    }

    pub(super) fn number(&self, tree: &Tree<'_>) -> f64 {
        match self {
            Self::Nodes(nodes) => nodes
                .first()
                .map_or(f64::NAN, |node| parse_number(&tree.string(*node))),
            Self::Boolean(value) => f64::from(*value),
            Self::Number(value) => *value,
            Self::String(value) => parse_number(value),
        }
    }

    pub(super) fn is_true(&self) -> bool {
        match self {
            Self::Nodes(nodes) => !nodes.is_empty(),
            Self::Boolean(value) => *value,
            Self::Number(value) => *value != 0.0 && !value.is_nan(),
            Self::String(value) => !value.is_empty(),
        }
    }

    /// A comparison with a node-set is true if it is for any of its nodes.
    pub(super) fn compare(&self, operator: Operator, other: &Self, tree: &Tree<'_>) -> bool {
        let is_equality = matches!(operator, Operator::Equal | Operator::NotEqual);
        let string = |node: &NodeId| Self::String(tree.string(*node).into_owned());
        let ordering = match (self, other) {
            (Self::Nodes(_), Self::Boolean(_)) | (Self::Boolean(_), Self::Nodes(_)) => {
                self.is_true().partial_cmp(&other.is_true())
            }
            (Self::Nodes(left), Self::Nodes(right))
                if operator == Operator::Equal && left.len().min(right.len()) > 1 =>
            {
                let known = BTreeSet::from_iter(left.iter().map(|node| digest(tree, *node)));
                return right.iter().any(|node| known.contains(&digest(tree, *node)));
            }
            (Self::Nodes(nodes), _) => {
                return nodes
                    .iter()
                    .any(|node| string(node).compare(operator, other, tree));
            }
            (_, Self::Nodes(nodes)) => {
                return nodes
                    .iter()
                    .any(|node| self.compare(operator, &string(node), tree));
            }
            (Self::Boolean(_), _) | (_, Self::Boolean(_)) if is_equality => {
                self.is_true().partial_cmp(&other.is_true())
            }
            (Self::String(left), Self::String(right)) if is_equality => left.partial_cmp(right),
            _ => self.number(tree).partial_cmp(&other.number(tree)),
        };
        ordering.map_or(operator == Operator::NotEqual, |ordering| match operator {
            Operator::Less => ordering.is_lt(),
            Operator::LessOrEqual => ordering.is_le(),
            Operator::Greater => ordering.is_gt(),
            Operator::GreaterOrEqual => ordering.is_ge(),
            Operator::NotEqual => ordering.is_ne(),
            _ => ordering.is_eq(),
        })
    }
}

/// Stands for the string of a node, because those of nested elements repeat each other's text.
fn digest(tree: &Tree<'_>, node: NodeId) -> [u8; 32] {
    crate::index_terms::digest(tree.string(node).as_bytes())
}

/// Like PostgreSQL, it allows an exponent.
pub(super) fn parse_number(text: &str) -> f64 {
    tick(text.len());
    let text = text.trim_matches(is_space);
    let has_digits = text
        .strip_prefix('-')
        .unwrap_or(text)
        .starts_with(|c: char| c.is_ascii_digit() || c == '.');
    text.parse().ok().filter(|_| has_digits).unwrap_or(f64::NAN)
}

/// Like PostgreSQL, it keeps 15 digits, and gives very large and small numbers an exponent.
fn format_number(number: f64) -> String {
    let trimmed = |digits: &str| digits.trim_end_matches('0').trim_end_matches('.').to_owned();
    let size = number.abs();
    if number.is_nan() {
        "NaN".to_owned()
    } else if number.is_infinite() {
        if number < 0.0 { "-Infinity" } else { "Infinity" }.to_owned()
    } else if number.fract() == 0.0 && size < f64::from(i32::MAX) {
        (number as i32).to_string()
    } else if (1e-5..=1e9).contains(&size) {
        let magnitude = size.log10() as i32;
        let decimals = (if magnitude > 0 { 14 } else { 15 } - magnitude) as usize;
        trimmed(&format!("{number:.decimals$}"))
    } else {
        let scientific = format!("{number:.14e}");
        let (digits, exponent) = scientific.split_once('e').unwrap_or_default();
        format!(
            "{}e{:+03}",
            trimmed(digits),
            exponent.parse::<i32>().unwrap_or_default()
        )
    }
}
