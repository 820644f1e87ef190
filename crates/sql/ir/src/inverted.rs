//! Inverted indexes: the items of a value, and those that a condition asks for.
//!
//! Such an index has one entry for each item of each row, so writers of different rows never
//! conflict. It finds at least the rows for which a condition is true, and they are rechecked.
//!
//! ```text
//! the prefix of the index, the position of the column in one byte, the item, 00, the primary key
//! ```
//! Within an item, `00` is `01 01` and `01` is `01 02`. NULL has no items.

mod extent;
mod json;
mod jsonpath;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use bytes::Bytes;
use meridian_sql_functions::index_terms::{self, Needs};
use meridian_sql_functions::ltree;
use meridian_sql_types::encoding::key;
use meridian_sql_types::interrupt::{self, tick};
use meridian_sql_types::{Context, Datum, SqlResult};
use serde::{Deserialize, Serialize};

use crate::catalog::keys::prefix_end;

/// A part of a value by which its row can be found.
pub type Item = Vec<u8>;

/// The item of an empty array or range.
const EMPTY: Item = Vec::new();
/// A longer item is cut here, and ends with its hash.
const MAX_ITEM_BYTES: usize = 120;

/// What the items of a value are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ItemKind {
    /// The value as a whole.
    Value,
    /// A `character` without its padding.
    Unpadded,
    /// The elements of an array.
    Elements,
    /// The scalars of a `jsonb`, each with the keys that lead to it.
    JsonPaths,
    /// The same, and what `?` finds.
    Json,
    /// The lexemes of a `tsvector`.
    Lexemes,
    /// An `ltree` as a whole, and its labels.
    Labels,
    /// The same for each element of an array.
    LabelArrays,
    /// The trigrams of a text.
    Trigrams,
    /// The keys and values of an `hstore`.
    Pairs,
    /// The addresses that a network covers.
    Network,
    /// The values that a range or a multirange covers.
    Range,
    /// The stretch of the x-axis that a geometric value covers.
    Shape,
}

/// Which items a row must have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ItemQuery {
    /// The index does not help.
    Anything,
    /// This one.
    Item(Item),
    /// One from the first up to those that begin with the second.
    Between(Item, Item),
    /// What so many of these ask for.
    AtLeast(usize, Vec<ItemQuery>),
}

impl ItemQuery {
    /// All of these.
    pub fn all(parts: impl IntoIterator<Item = Self>) -> Self {
        let parts: Vec<Self> = parts.into_iter().filter(|part| *part != Self::Anything).collect();
        match parts.len() {
            0 => Self::Anything,
            all => Self::AtLeast(all, parts),
        }
    }

    /// One of these.
    pub fn any(parts: impl IntoIterator<Item = Self>) -> Self {
        let parts: Vec<Self> = parts.into_iter().collect();
        match parts.contains(&Self::Anything) {
            true => Self::Anything,
            false => Self::AtLeast(1, parts),
        }
    }

    fn all_of(items: Vec<Item>) -> Self {
        Self::all(distinct(items).into_iter().map(Self::Item))
    }

    fn any_of(items: Vec<Item>) -> Self {
        Self::any(distinct(items).into_iter().map(Self::Item))
    }

    /// If it only asks for one of some items: the keys of their entries. `prefix`: that of their
    /// column.
    pub fn ranges(&self, prefix: &[u8]) -> Option<Vec<(Bytes, Bytes)>> {
        let single = |query: &Self| {
            let (start, last) = match query {
                Self::Item(item) => (entry_prefix(prefix, item), entry_prefix(prefix, item)),
                Self::Between(from, to) => (beginning(prefix, from), beginning(prefix, to)),
                Self::Anything | Self::AtLeast(..) => return None,
            };
            Some((Bytes::from(start), prefix_end(&last)))
        };
        let mut ranges: Vec<_> = match self {
            Self::AtLeast(1, parts) => parts.iter().map(single).collect::<Option<_>>()?,
            query => vec![single(query)?],
        };
        ranges.retain(|(start, end)| start < end);
        Some(ranges)
    }
}

impl From<Needs> for ItemQuery {
    fn from(needs: Needs) -> Self {
        match needs {
            Needs::Anything => Self::Anything,
            Needs::Nothing => Self::any([]),
            Needs::Term(item) => Self::Item(item),
            Needs::Prefix(start) => Self::Between(start.clone(), start),
            Needs::All(parts) => Self::all(parts.into_iter().map(Self::from)),
            Needs::Any(parts) => Self::any(parts.into_iter().map(Self::from)),
            Needs::AtLeast(needed, items) => {
                Self::AtLeast(needed, items.into_iter().map(Self::Item).collect())
            }
        }
    }
}

impl ItemKind {
    /// The distinct items of a value.
    pub fn items(self, value: &Datum) -> SqlResult<Vec<Item>> {
        interrupt::catch(|| {
            Ok(distinct(match (self, value) {
                (_, Datum::Null) => Vec::new(),
                (Self::Value | Self::Unpadded, _) => vec![self.whole(value)],
                (Self::Elements, _) => Some(elements(value))
                    .filter(|items| !items.is_empty())
                    .unwrap_or_else(|| vec![EMPTY]),
                (Self::Json | Self::JsonPaths, _) => json::items(value, self == Self::Json),
                (Self::Lexemes, _) => index_terms::lexemes(value)?,
                (Self::Labels | Self::LabelArrays, _) => ltree::terms::of_value(value)?,
                (Self::Trigrams, _) => index_terms::trigrams(&text_of(value)),
                (Self::Pairs, _) => index_terms::hstore_terms(value)?,
                (Self::Range, _) => vec![extent::item(extent::of_range(value))],
                (Self::Shape, _) => vec![extent::item(extent::of_shape(value))],
                (Self::Network, _) => vec![extent::item(extent::of_network(value))],
            }))
        })
    }

    /// Bytes that equal values share.
    pub fn whole(self, value: &Datum) -> Item {
        match value.as_text().filter(|_| self == Self::Unpadded) {
            Some(text) => encoded(&Datum::text(text.trim_end_matches(' '))),
            None => encoded(value),
        }
    }

    /// The operators for which it finds rows, with the indexed value on their left.
    pub fn operators(self) -> &'static [&'static str] {
        match self {
            Self::Value => &["=", "<=", ">="],
            Self::Unpadded => &["="],
            Self::Elements => &["&&", "@>", "<@", "="],
            Self::JsonPaths => &["@>", "@?", "@@"],
            Self::Json => &["@>", "@?", "@@", "?", "?|", "?&"],
            Self::Lexemes => &["@@", "@@@"],
            Self::Labels => &["=", "<", "<=", ">", ">=", "@>", "<@", "~", "?", "@"],
            Self::LabelArrays => &["@>", "<@", "~", "?", "@"],
            Self::Trigrams => &["=", "~~", "~~*", "~", "~*", "%", "%>", "%>>"],
            Self::Pairs => &["@>", "?", "?|", "?&"],
            Self::Range => &["&&", "=", "@>", "<@", "-|-", "<<", ">>", "&<", "&>"],
            Self::Shape => &["&&", "@>", "<@", "~="],
            Self::Network => &["&&", "=", "<<", "<<=", ">>", ">>="],
        }
    }

    /// What the rows have for which one of these operators is true with `value` on its right.
    pub fn query(self, operator: &str, value: &Datum, context: &Context) -> SqlResult<ItemQuery> {
        interrupt::catch(|| {
            Ok(match (self, operator) {
                _ if value.is_null() => ItemQuery::any([]),
                (Self::Value, "<=") => ItemQuery::Between(Vec::new(), encoded(value)),
                (Self::Value, ">=") => ItemQuery::Between(encoded(value), Vec::new()),
                (Self::Value | Self::Unpadded, _) => ItemQuery::Item(self.whole(value)),
                (Self::Elements, "&&") => ItemQuery::any_of(elements(value)),
                (Self::Elements, "@>") => ItemQuery::all_of(elements(value)),
                (Self::Elements, "<@") => ItemQuery::any_of([elements(value), vec![EMPTY]].concat()),
                (Self::Elements, _) => ItemQuery::all_of(self.items(value)?),
                (Self::Json | Self::JsonPaths, _) => json::query(operator, value, self == Self::Json),
                (Self::Lexemes, _) => index_terms::of_tsquery(value)?.into(),
                (Self::Labels, "<" | "<=" | ">" | ">=") => {
                    let (first, last) = ltree::terms::range(operator, value)?;
                    ItemQuery::Between(first, last)
                }
                // Between two arrays, these are the operators of all arrays.
                (Self::LabelArrays, "@>" | "<@") if matches!(value, Datum::Array(_)) => ItemQuery::Anything,
                (Self::Labels | Self::LabelArrays, _) => ltree::terms::needs(operator, value)?.into(),
                (Self::Trigrams, "=") => ItemQuery::all_of(self.items(value)?),
                (Self::Trigrams, "~~" | "~~*") => index_terms::of_like(&text_of(value)).into(),
                (Self::Trigrams, "~" | "~*") => index_terms::of_regex(&text_of(value)).into(),
                (Self::Trigrams, _) => index_terms::of_similarity(context, operator, &text_of(value)).into(),
                (Self::Pairs, _) => index_terms::of_hstore(operator, value)?.into(),
                (Self::Range, _) => extent::range_query(operator, extent::of_range(value)),
                (Self::Shape, _) => extent::overlapping(extent::of_shape(value)),
                (Self::Network, _) => extent::overlapping(extent::of_network(value)),
            })
        })
    }
}

/// The key prefix of all entries for an item. `prefix`: that of its column.
pub fn entry_prefix(prefix: &[u8], item: &[u8]) -> Vec<u8> {
    let mut key = beginning(prefix, item);
    if item.len() > MAX_ITEM_BYTES {
        append_escaped(&hash(HASH_SEED, item).to_be_bytes(), &mut key);
    }
    key.push(0);
    key
}

/// The same for all items that begin like this one.
fn beginning(prefix: &[u8], item: &[u8]) -> Vec<u8> {
    let item = item.get(..MAX_ITEM_BYTES).unwrap_or(item);
    let mut key = Vec::with_capacity(prefix.len() + item.len() + 24);
    key.extend_from_slice(prefix);
    append_escaped(item, &mut key);
    key
}

fn append_escaped(bytes: &[u8], out: &mut Vec<u8>) {
    for &byte in bytes {
        match byte {
            0 | 1 => out.extend([1, byte + 1]),
            _ => out.push(byte),
        }
    }
}

const HASH_SEED: u64 = 0xcbf2_9ce4_8422_2325;

/// FNV-1a. It is stored, and a collision only adds false positives to a search.
fn hash(seed: u64, bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.iter().fold(seed, step)
}

fn distinct(mut items: Vec<Item>) -> Vec<Item> {
    items.sort_unstable_by(|a, b| {
        tick(4);
        a.cmp(b)
    });
    items.dedup();
    items
}

fn encoded(value: &Datum) -> Item {
    tick(16 + value.steps());
    let mut item = Item::new();
    key::append(value, false, &mut item);
    item
}

/// That of a `text` or a `citext`.
fn text_of(value: &Datum) -> Cow<'_, str> {
    match value {
        Datum::Opaque(_, bytes) => String::from_utf8_lossy(bytes),
        _ => value.as_text().unwrap_or_default().into(),
    }
}

/// The elements of an array that are not NULL.
fn present(array: &Datum) -> impl Iterator<Item = &Datum> {
    let values = match array {
        Datum::Array(array) => array.values.as_slice(),
        _ => &[],
    };
    values.iter().filter(|value| !value.is_null())
}

fn elements(array: &Datum) -> Vec<Item> {
    present(array).map(encoded).collect()
}
