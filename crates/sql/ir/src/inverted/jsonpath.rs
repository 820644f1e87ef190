//! The items of `jsonb` that a `jsonpath` asks for: those of its comparisons with `==`.

use meridian_sql_types::Datum;
use meridian_sql_types::types::jsonpath::parse;
use meridian_sql_types::types::jsonpath::tree::{Node, Step};

use super::json::{below, scalar_item};
use super::{HASH_SEED, ItemQuery};

/// Deeper parts are left to the filter.
const MAX_DEPTH: usize = 16;

/// The hash of the keys that lead to some values, if these are known.
type PathHash = Option<u64>;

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

/// What a document has if a predicate is true. `current`: the path of `@`.
fn if_true(predicate: &Node, current: PathHash, depth: usize) -> ItemQuery {
    let part = |part| if_true(part, current, depth + 1);
    match predicate {
        _ if depth > MAX_DEPTH => ItemQuery::Anything,
        Node::And(parts) => ItemQuery::all(parts.iter().map(part)),
        Node::Or(parts) => ItemQuery::any(parts.iter().map(part)),
        Node::Exists(path) => if_found(path, current, depth + 1).1,
        Node::Compare("==", left, right) => match (&**left, &**right) {
            (path, Node::Literal(scalar)) | (Node::Literal(scalar), path) => {
                let (hash, filters) = if_found(path, current, depth + 1);
                let item = hash.map(|hash| ItemQuery::Item(scalar_item(hash, scalar)));
                ItemQuery::all(item.into_iter().chain([filters]))
            }
            _ => ItemQuery::Anything,
        },
        _ => ItemQuery::Anything,
    }
}

/// Where a path leads, and what a document has if it leads to a value.
fn if_found(path: &Node, current: PathHash, depth: usize) -> (PathHash, ItemQuery) {
    match path {
        Node::Root => (Some(HASH_SEED), ItemQuery::Anything),
        Node::Current => (current, ItemQuery::Anything),
        Node::Steps(start, steps) if depth <= MAX_DEPTH => {
            let (mut hash, first) = if_found(start, current, depth + 1);
            let mut filters = vec![first];
            for step in steps {
                match step {
                    Step::Key(key) => hash = hash.map(|hash| below(hash, key)),
                    Step::AnyElement | Step::Elements(_) => {}
                    Step::Filter(predicate) => filters.push(if_true(predicate, hash, depth + 1)),
                    _ => hash = None,
                }
            }
            (hash, ItemQuery::all(filters))
        }
        _ => (None, ItemQuery::Anything),
    }
}
