//! The core function library of XPath.

use std::collections::BTreeMap;

use super::evaluate::{Evaluator, Focus};
use super::syntax::Expr;
use super::value::parse_number;
use super::{Value, failure};
use crate::args::grow;
use crate::xml::tree::NodeId;
use meridian_sql_types::interrupt::{Pace, spend};
use meridian_sql_types::types::xml::is_space;
use meridian_sql_types::{SqlError, SqlResult};

/// The least and the most arguments of a function.
fn arity(name: &str) -> SqlResult<(usize, usize)> {
    Ok(match name {
        "false" | "last" | "position" | "true" => (0, 0),
        "local-name" | "name" | "namespace-uri" | "normalize-space" | "number" | "string"
        | "string-length" => (0, 1),
        "boolean" | "ceiling" | "count" | "floor" | "lang" | "not" | "round" | "sum" => (1, 1),
        "contains" | "starts-with" | "substring-after" | "substring-before" => (2, 2),
        "substring" => (2, 3),
        "translate" => (3, 3),
        "concat" => (2, usize::MAX),
        "id" => {
            return Err(SqlError::unsupported("the XPath function id").hint("Compare the attribute instead."));
        }
        _ => {
            return Err(
                failure("Unregistered function").hint(format!("XPath 1.0 has no function {name:.100}."))
            );
        }
    })
}

/// Halves go up, also below zero.
fn round(number: f64) -> f64 {
    let below = number.floor();
    (if number - below >= 0.5 { below + 1.0 } else { below }).copysign(number)
}

impl Evaluator<'_> {
    pub(super) fn call(&self, name: &str, arguments: &[Expr<'_>], focus: Focus) -> SqlResult<Value> {
        let (least, most) = arity(name)?;
        if !(least..=most).contains(&arguments.len()) {
            return Err(failure("Invalid number of arguments"));
        }
        let tree = self.tree;
        // The context node stands in for an optional argument.
        let value = |index: usize| self.value(arguments.get(index).unwrap_or(&Expr::Current), focus);
        let number = |index| value(index).map(|value| value.number(tree));
        let (mut memory, mut bytes) = (self.context.memory.scratch(), 0);
        let mut string = |index| -> SqlResult<String> {
            let string = value(index)?.into_string(tree);
            bytes += string.len();
            grow(&mut memory, bytes)
                .and_then(|()| spend(string.len()))
                .map(|()| string)
        };
        Ok(match name {
            "true" | "false" => Value::Boolean(name == "true"),
            "boolean" | "not" => Value::Boolean(value(0)?.is_true() == (name == "boolean")),
            "lang" => Value::Boolean(self.is_in_language(focus.node, &string(0)?)),
            "contains" => Value::Boolean(string(0)?.contains(&string(1)?)),
            "starts-with" => Value::Boolean(string(0)?.starts_with(&string(1)?)),
            "last" => Value::Number(focus.size as f64),
            "position" => Value::Number(focus.position as f64),
            "count" => Value::Number(value(0)?.into_nodes()?.len() as f64),
            "sum" => {
                let add = |sum, node| sum + parse_number(&tree.string(node));
                Value::Number(value(0)?.into_nodes()?.into_iter().fold(0.0, add))
            }
            "number" => Value::Number(number(0)?),
            "floor" => Value::Number(number(0)?.floor()),
            "ceiling" => Value::Number(number(0)?.ceil()),
            "round" => Value::Number(round(number(0)?)),
            "string-length" => Value::Number(string(0)?.chars().count() as f64),
            "local-name" | "name" | "namespace-uri" => {
                let found = value(0)?.into_nodes()?.first().map_or("", |node| match name {
                    "name" => &tree[*node].name,
                    "local-name" => tree[*node].local_name(),
                    _ => tree.uri(*node),
                });
                spend(found.len())?;
                Value::String(found.to_owned())
            }
            "normalize-space" => {
                let text = string(0)?;
                let words = text.split(is_space).paced().filter(|word| !word.is_empty());
                Value::String(words.flat_map(|word| [" ", word]).skip(1).collect())
            }
            "substring-before" | "substring-after" => {
                let text = string(0)?;
                let (before, after) = text.split_once(&string(1)?).unwrap_or_default();
                Value::String(if name == "substring-before" { before } else { after }.to_owned())
            }
            "substring" => {
                let (text, start) = (string(0)?, round(number(1)?));
                let end = if arguments.len() > 2 {
                    start + round(number(2)?)
                } else {
                    f64::INFINITY
                };
                let numbered = text.chars().paced().zip(1_u32..);
                Value::String(
                    numbered
                        .filter(|(_, at)| (start..end).contains(&f64::from(*at)))
                        .map(|(c, _)| c)
                        .collect(),
                )
            }
            "translate" => Value::String(translate(&string(0)?, &string(1)?, &string(2)?)),
            // `string` and `concat`
            _ => Value::String(
                (0..arguments.len().max(1))
                    .map(string)
                    .collect::<SqlResult<_>>()?,
            ),
        })
    }

    fn is_in_language(&self, node: NodeId, wanted: &str) -> bool {
        let tree = self.tree;
        let mut attributes = tree.lineage(node).flat_map(|element| tree.properties(element));
        let declared = attributes.find(|attribute| &*tree[*attribute].name == "xml:lang");
        let parts = declared.and_then(|attribute| tree[attribute].value.split_at_checked(wanted.len()));
        parts.is_some_and(|(start, rest)| {
            start.eq_ignore_ascii_case(wanted) && (rest.is_empty() || rest.starts_with('-'))
        })
    }
}

fn translate(text: &str, from: &str, to: &str) -> String {
    let (mut replacements, mut to) = (BTreeMap::new(), to.chars());
    for c in from.chars().paced() {
        replacements.entry(c).or_insert(to.next());
    }
    text.chars()
        .paced()
        .filter_map(|c| replacements.get(&c).copied().unwrap_or(Some(c)))
        .collect()
}
