//! The items of `jsonb` that a `jsonpath` asks for: those of its comparisons with `==`.

use meridian_sql_types::Datum;
use meridian_sql_types::types::jsonpath::parse;
use meridian_sql_types::types::jsonpath::tree::{Node, Step};

use super::json::{below, scalar_item};
use super::{HASH_SEED, ItemQuery};

/// Deeper parts are left to the filter.
const MAX_DEPTH: usize = 16;

/// The hash of the keys that lead to some values, if these are known.
type Place = Option<u64>;

/// For `@?` and `@@`.
pub(super) fn query(operator: &str, value: &Datum) -> ItemQuery {
    let Datum::Opaque(_, written) = value else {
        return ItemQuery::Anything;
    };
    match parse(&String::from_utf8_lossy(written)) {
        Ok(path) if operator == "@@" => if_true(&path.root, None, 0),
        Ok(path) => if_found(&path.root, None, 0).1,
        Err(_) => ItemQuery::Anything,
    }
}

/// What a document has if a predicate is true. `current`: the place of `@`.
fn if_true(predicate: &Node, current: Place, depth: usize) -> ItemQuery {
    let part = |part| if_true(part, current, depth + 1);
    match predicate {
        _ if depth > MAX_DEPTH => ItemQuery::Anything,
        Node::And(parts) => ItemQuery::all(parts.iter().map(part)),
        Node::Or(parts) => ItemQuery::any(parts.iter().map(part)),
        Node::Exists(path) => if_found(path, current, depth + 1).1,
        Node::Compare("==", left, right) => match (&**left, &**right) {
            (path, Node::Literal(scalar)) | (Node::Literal(scalar), path) => {
                let (place, filters) = if_found(path, current, depth + 1);
                let item = place.map(|place| ItemQuery::Item(scalar_item(place, scalar)));
                ItemQuery::all(item.into_iter().chain([filters]))
            }
            _ => ItemQuery::Anything,
        },
        _ => ItemQuery::Anything,
    }
}

/// Where a path leads, and what a document has if it leads to a value.
fn if_found(path: &Node, current: Place, depth: usize) -> (Place, ItemQuery) {
    match path {
        Node::Root => (Some(HASH_SEED), ItemQuery::Anything),
        Node::Current => (current, ItemQuery::Anything),
        Node::Steps(start, steps) if depth <= MAX_DEPTH => {
            let (mut place, first) = if_found(start, current, depth + 1);
            let mut filters = vec![first];
            for step in steps {
                match step {
                    Step::Key(key) => place = place.map(|place| below(place, key)),
                    Step::AnyElement | Step::Elements(_) => {}
                    Step::Filter(predicate) => filters.push(if_true(predicate, place, depth + 1)),
                    _ => place = None,
                }
            }
            (place, ItemQuery::all(filters))
        }
        _ => (None, ItemQuery::Anything),
    }
}
