//! What inverted indexes store for the types of text search and of extensions, and what a search
//! needs of them. A row that has what is needed may still not match, so it must be rechecked.

use crate::args::opaque;
use crate::regex_syntax::{self, Options};
use crate::regex_tree::Node as Pattern;
use crate::trigrams::{self, Measure, is_in_word};
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::types::hstore;
use meridian_sql_types::types::text_search::query::{Connective, Node, Query, Tree};
use meridian_sql_types::types::text_search::vector::entries;
use meridian_sql_types::{Context, Datum, SqlResult};
use sha2::{Digest, Sha256};

/// What a hash index stores for a long value.
pub fn digest(encoded: &[u8]) -> [u8; 32] {
    Sha256::digest(encoded).into()
}

/// The terms that every matching row has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Needs {
    /// None: any row may match.
    Anything,
    /// No row matches.
    Nothing,
    /// This term.
    Term(Vec<u8>),
    /// A term that begins with these bytes.
    Prefix(Vec<u8>),
    /// What all of these need.
    All(Vec<Needs>),
    /// What one of these needs.
    Any(Vec<Needs>),
    /// So many of these terms.
    AtLeast(usize, Vec<Vec<u8>>),
}

impl Needs {
    pub(crate) fn all(parts: impl IntoIterator<Item = Self>) -> Self {
        let mut all = Vec::new();
        for part in parts {
            match part {
                Self::Anything => {}
                Self::Nothing => return Self::Nothing,
                Self::All(inner) if all.is_empty() => all = inner,
                Self::All(inner) => all.extend(inner),
                other => all.push(other),
            }
        }
        if all.len() > 1 {
            Self::All(all)
        } else {
            all.pop().unwrap_or(Self::Anything)
        }
    }

    pub(crate) fn any(parts: impl IntoIterator<Item = Self>) -> Self {
        let mut any = Vec::new();
        for part in parts {
            match part {
                Self::Anything => return Self::Anything,
                Self::Nothing => {}
                Self::Any(inner) if any.is_empty() => any = inner,
                Self::Any(inner) => any.extend(inner),
                other => any.push(other),
            }
        }
        if any.len() > 1 {
            Self::Any(any)
        } else {
            any.pop().unwrap_or(Self::Nothing)
        }
    }
}

/// Deeper parts of a query need nothing, so that a recursion over [`Needs`] is safe.
pub(crate) const MAX_DEPTH: usize = 32;

fn bytes(value: &Datum) -> SqlResult<&[u8]> {
    opaque(std::slice::from_ref(value), 0)
}

/// The terms of a `tsvector`.
pub fn lexemes(vector: &Datum) -> SqlResult<Vec<Vec<u8>>> {
    Ok(entries(bytes(vector)?).map(|entry| entry.lexeme.into()).collect())
}

/// What `@@` with a `tsquery` needs.
pub fn of_tsquery(query: &Datum) -> SqlResult<Needs> {
    Ok(Query::decode(bytes(query)?)
        .root()
        .map_or(Needs::Nothing, |root| of_tree(root, false, 0)))
}

/// `depth` counts the changes between AND and OR. `is_in_or`: which of them the parent is.
fn of_tree(tree: Tree<'_>, is_in_or: bool, depth: usize) -> Needs {
    match tree.node() {
        Node::Lexeme(lexeme) if lexeme.is_prefix => Needs::Prefix(lexeme.text.as_str().into()),
        Node::Lexeme(lexeme) => Needs::Term(lexeme.text.as_str().into()),
        Node::Binary(left, connective, right) if depth < MAX_DEPTH => {
            let is_or = connective == Connective::Or;
            let depth = depth + usize::from(is_or != is_in_or);
            let sides = [left, right].map(|side| with_stack(|| of_tree(side, is_or, depth)));
            if is_or {
                Needs::any(sides)
            } else {
                Needs::all(sides)
            }
        }
        Node::Not(_) | Node::Binary(..) => Needs::Anything,
    }
}

/// The terms of a text for `gin_trgm_ops`.
pub fn trigrams(text: &str) -> Vec<Vec<u8>> {
    trigrams::of_text(text).into_iter().map(Vec::from).collect()
}

/// What a text needs that has this part. The flags tell whether it is at the start or the end.
fn of_literal(literal: &str, is_at_start: bool, is_at_end: bool) -> Needs {
    let words: Vec<&str> = literal.split(|c| !is_in_word(c)).collect();
    let known = words.iter().enumerate().filter(|(_, word)| !word.is_empty());
    let mut all: Vec<_> = known
        .flat_map(|(at, word)| {
            trigrams::of_word(word, is_at_start || at > 0, is_at_end || at + 1 < words.len())
        })
        .collect();
    all.sort_unstable();
    all.dedup();
    Needs::all(all.into_iter().map(|trigram| Needs::Term(trigram.into())))
}

/// The trigrams that `LIKE` and `ILIKE` need.
pub fn of_like(pattern: &str) -> Needs {
    let (mut literals, mut literal, mut chars) = (Vec::new(), String::new(), pattern.chars());
    while let Some(c) = chars.next() {
        match c {
            '%' | '_' => literals.push(std::mem::take(&mut literal)),
            '\\' => literal.extend(chars.next()),
            _ => literal.push(c),
        }
    }
    literals.push(literal);
    let numbered = literals.iter().enumerate();
    Needs::all(numbered.map(|(at, literal)| of_literal(literal, at == 0, at + 1 == literals.len())))
}

/// The trigrams that `~` and `~*` need. An invalid pattern needs none, so its error is raised.
pub fn of_regex(pattern: &str) -> Needs {
    regex_syntax::parse(pattern, Options::default())
        .map_or(Needs::Anything, |parsed| of_pattern(&parsed.root))
}

fn of_pattern(pattern: &Pattern) -> Needs {
    let literal = |part: &Pattern| match part {
        Pattern::Literal(c) => Some(*c),
        _ => None,
    };
    match pattern {
        Pattern::Sequence(parts) => {
            let runs = parts.split(|part| literal(part).is_none());
            let runs =
                runs.map(|run| of_literal(&run.iter().filter_map(literal).collect::<String>(), false, false));
            Needs::all(runs.chain(parts.iter().map(of_pattern)))
        }
        Pattern::Alternatives(branches) => Needs::any(branches.iter().map(of_pattern)),
        Pattern::Group { inner, .. }
        | Pattern::Repeat {
            inner, least: 1.., ..
        } => of_pattern(inner),
        _ => Needs::Anything,
    }
}

/// The trigrams that `%`, `%>` and `%>>` need in their left operand.
pub fn of_similarity(context: &Context, symbol: &str, text: &str) -> Needs {
    let measure = match symbol {
        "%" => Measure::Whole,
        "%>" => Measure::Word,
        "%>>" => Measure::StrictWord,
        _ => return Needs::Anything,
    };
    // No similarity is above the share of these trigrams that a text has.
    let wanted = trigrams(text);
    let is_enough =
        |count: &usize| f64::from(*count as f32 / wanted.len().max(1) as f32) >= measure.threshold(context);
    match (0..=wanted.len()).find(is_enough) {
        None => Needs::Nothing,
        Some(0) => Needs::Anything,
        Some(count) => Needs::AtLeast(count, wanted),
    }
}

fn key_term(key: &str) -> Vec<u8> {
    [b"K", key.as_bytes()].concat()
}

/// The terms of an `hstore`: its keys, and its values that are not NULL.
pub fn hstore_terms(value: &Datum) -> SqlResult<Vec<Vec<u8>>> {
    let terms = |(key, value): hstore::Pair<'_>| {
        [
            Some(key_term(key)),
            value.map(|value| [b"V", value.as_bytes()].concat()),
        ]
    };
    let mut all: Vec<_> = hstore::pairs(bytes(value)?).flat_map(terms).flatten().collect();
    all.sort_unstable();
    all.dedup();
    Ok(all)
}

/// What `@>`, `?`, `?|` and `?&` need in their left operand.
pub fn of_hstore(symbol: &str, right: &Datum) -> SqlResult<Needs> {
    let key = |key: &Datum| key.as_text().map(|key| Needs::Term(key_term(key)));
    Ok(match (symbol, right) {
        ("@>", _) => Needs::all(hstore_terms(right)?.into_iter().map(Needs::Term)),
        ("?", _) => Needs::any(key(right)),
        ("?|", Datum::Array(keys)) => Needs::any(keys.values.iter().filter_map(key)),
        ("?&", Datum::Array(keys)) => Needs::all(keys.values.iter().filter_map(key)),
        _ => Needs::Anything,
    })
}
