//! What an inverted index stores for an `ltree`, and what a search needs of it.
//!
//! ```text
//! P, and each label with a space after it     one for the path: its descendants are a range
//! L, and a label in lower case                one for each label
//! ```

use super::text_of;
use crate::index_terms::{MAX_DEPTH, Needs};
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::types::ltree::lquery::{Item, Pattern};
use meridian_sql_types::types::ltree::ltxtquery::{Node, Query};
use meridian_sql_types::types::ltree::{SEPARATOR, Word, labels};
use meridian_sql_types::{Datum, SqlResult, unicode};

const PATH: &str = "P";
/// Ancestors with longer terms are found as one range, which bounds the size of a search.
const MAX_ANCESTOR_BYTES: usize = 256;
/// The most ranges into which the alternatives of a pattern are multiplied.
const MAX_PREFIXES: usize = 64;

/// The elements of an array that are not NULL, or a single value.
fn present(value: &Datum) -> impl Iterator<Item = SqlResult<&str>> {
    let all = match value {
        Datum::Array(array) => array.values.as_slice(),
        single => std::slice::from_ref(single),
    };
    all.iter().filter(|value| !value.is_null()).map(text_of)
}

fn with_label(mut term: String, label: &str) -> String {
    term.push_str(label);
    term.push(SEPARATOR);
    term
}

fn path_term(path: &str) -> Vec<u8> {
    labels(path).fold(PATH.to_owned(), with_label).into()
}

fn label_term(label: &str) -> Vec<u8> {
    format!("L{}", unicode::fold_case(label)).into()
}

/// The terms of a path, or of an array of paths.
pub fn of_value(value: &Datum) -> SqlResult<Vec<Vec<u8>>> {
    let mut terms = Vec::new();
    for path in present(value) {
        let path = path?;
        terms.push(path_term(path));
        terms.extend(labels(path).map(label_term));
    }
    Ok(terms)
}

/// The first and the last term of the paths that `<`, `<=`, `>` or `>=` finds.
pub fn range(symbol: &str, right: &Datum) -> SqlResult<(Vec<u8>, Vec<u8>)> {
    let bound = path_term(text_of(right)?);
    Ok(if symbol.starts_with('<') {
        (PATH.into(), bound)
    } else {
        (bound, PATH.into())
    })
}

/// What any other operator needs in its left operand. An array on its right means any element.
pub fn needs(symbol: &str, right: &Datum) -> SqlResult<Needs> {
    let of_operand = |operand: SqlResult<&str>| -> SqlResult<Needs> {
        let operand = operand?;
        Ok(match symbol {
            "=" => Needs::Term(path_term(operand)),
            "<@" => Needs::Prefix(path_term(operand)),
            "@>" => ancestors(operand),
            "~" | "?" => of_pattern(&Pattern::parse(operand)?),
            "@" => {
                let query = Query::parse(operand)?;
                of_query(&query, query.root(), false, 0)
            }
            _ => Needs::Anything,
        })
    };
    Ok(Needs::any(
        present(right).map(of_operand).collect::<SqlResult<Vec<_>>>()?,
    ))
}

fn ancestors(path: &str) -> Needs {
    let (mut term, mut all) = (PATH.to_owned(), vec![Needs::Term(PATH.into())]);
    for label in labels(path) {
        term = with_label(term, label);
        if term.len() > MAX_ANCESTOR_BYTES {
            all.push(Needs::Prefix(term.into()));
            break;
        }
        all.push(Needs::Term(term.as_str().into()));
    }
    Needs::any(all)
}

/// Whether an item cannot match without a label that one of its words matches.
fn needs_word(item: &Item<'_>) -> bool {
    !item.words.is_empty() && !item.is_negated && item.counts().0 > 0
}

/// The ranges of the labels with which a pattern begins, or else the labels that it has anywhere.
fn of_pattern(pattern: &Pattern<'_>) -> Needs {
    let mut prefixes = vec![PATH.to_owned()];
    let mut rest = pattern.0.as_slice();
    let mut is_open = false;
    while let [item, others @ ..] = rest
        && !is_open
        && needs_word(item)
        && item
            .words
            .iter()
            .all(|word| !word.ignores_case && !word.is_by_parts)
        && prefixes.len() * item.words.len() <= MAX_PREFIXES
        && prefixes.iter().all(|prefix| prefix.len() <= MAX_ANCESTOR_BYTES)
    {
        let extended = |prefix: &String, word: &Word<'_>| match word.is_prefix {
            true => format!("{prefix}{}", word.text),
            false => with_label(prefix.clone(), word.text),
        };
        let longer = prefixes
            .iter()
            .flat_map(|prefix| item.words.iter().map(move |word| extended(prefix, word)));
        prefixes = longer.collect();
        is_open = item.counts() != (1, 1) || item.words.iter().any(|word| word.is_prefix);
        rest = others;
    }
    if rest.len() == pattern.0.len() {
        let needed = rest.iter().filter(|item| needs_word(item));
        return Needs::all(needed.map(|item| Needs::any(item.words.iter().map(of_word))));
    }
    let need = if rest.is_empty() && !is_open {
        Needs::Term
    } else {
        Needs::Prefix
    };
    Needs::any(prefixes.into_iter().map(|prefix| need(prefix.into_bytes())))
}

fn of_word(word: &Word<'_>) -> Needs {
    match (word.is_by_parts, word.is_prefix) {
        (true, _) => Needs::Anything,
        (false, true) => Needs::Prefix(label_term(word.text)),
        (false, false) => Needs::Term(label_term(word.text)),
    }
}

/// `depth` counts the changes between AND and OR. `is_in_or`: which of them the parent is.
fn of_query(query: &Query<'_>, position: usize, is_in_or: bool, depth: usize) -> Needs {
    match query.0[position] {
        Node::Word(word) => of_word(&word),
        node @ (Node::And(left, right) | Node::Or(left, right)) if depth < MAX_DEPTH => {
            let is_or = matches!(node, Node::Or(..));
            let depth = depth + usize::from(is_or != is_in_or);
            let sides = [left, right].map(|side| with_stack(|| of_query(query, side, is_or, depth)));
            if is_or {
                Needs::any(sides)
            } else {
                Needs::all(sides)
            }
        }
        Node::Not(_) | Node::And(..) | Node::Or(..) => Needs::Anything,
    }
}
