//! The items of `jsonb`.
//!
//! | item | for |
//! |---|---|
//! | `p`, the hash of the keys that lead to it in 8 bytes, the scalar as in a key | each scalar |
//! | `k`, the text | each key or string that `?` finds |
//!
//! Arrays are no part of a path, because containment does not depend on positions.

use std::sync::Arc;

use meridian_sql_types::Datum;
use meridian_sql_types::encoding::key;
use meridian_sql_types::value::Json;

use super::{HASH_SEED, Item, ItemQuery, hash, present};

pub(super) fn items(value: &Datum, with_keys: bool) -> Vec<Item> {
    let Datum::Jsonb(root) = value else {
        return Vec::new();
    };
    let mut items = scalars(root);
    if with_keys {
        let string = |value: &Json| match value {
            Json::String(text) => Some(key_item(text)),
            _ => None,
        };
        match &**root {
            Json::Object(pairs) => items.extend(pairs.iter().map(|(key, _)| key_item(key))),
            Json::Array(values) => items.extend(values.iter().filter_map(string)),
            scalar => items.extend(string(scalar)),
        }
    }
    items
}

pub(super) fn query(operator: &str, value: &Datum, with_keys: bool) -> ItemQuery {
    let keys = || present(value).filter_map(Datum::as_text).map(key_item).collect();
    match (operator, value) {
        // The keys add nothing to the scalars under them.
        ("@>", Datum::Jsonb(root)) => match scalars(root) {
            none if none.is_empty() => ItemQuery::all_of(items(value, with_keys)),
            scalars => ItemQuery::all_of(scalars),
        },
        ("?", Datum::Text(key)) => ItemQuery::Item(key_item(key)),
        ("@?" | "@@", _) => super::jsonpath::query(operator, value),
        ("?|", _) => ItemQuery::any_of(keys()),
        ("?&", _) => ItemQuery::all_of(keys()),
        _ => ItemQuery::Anything,
    }
}

fn key_item(key: &str) -> Item {
    [b"k", key.as_bytes()].concat()
}

/// The hash of a path with one more key.
pub(super) fn below(path: u64, key: &str) -> u64 {
    hash(hash(path, key.as_bytes()), &[0])
}

pub(super) fn scalar_item(path: u64, scalar: &Json) -> Item {
    let mut item = [&b"p"[..], &path.to_be_bytes()].concat();
    key::append(&Datum::Jsonb(Arc::new(scalar.clone())), false, &mut item);
    item
}

fn scalars(root: &Json) -> Vec<Item> {
    let (mut items, mut waiting) = (Vec::new(), vec![(HASH_SEED, root)]);
    while let Some((path, value)) = waiting.pop() {
        match value {
            Json::Object(pairs) => waiting.extend(pairs.iter().map(|(key, value)| (below(path, key), value))),
            Json::Array(values) => waiting.extend(values.iter().map(|value| (path, value))),
            scalar => items.push(scalar_item(path, scalar)),
        }
    }
    items
}
