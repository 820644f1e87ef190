//! Finds the indexes from before cluster version 9 whose entries may not match their expressions.
//!
//! The releases of that time lost collations within composite values and the bodies of routines.
//! A body is bound only when it runs, so every object whose name occurs in it counts as used.

use std::collections::BTreeSet;

use meridian_sql_types::Oid;

use super::observers::{DYNAMIC_SQL, names};
use super::operators_and_casts::Notation;
use super::{Catalog, Index, Object, Routine, Table};
use crate::expr::{Expr, Kind};

/// What can compare records by the collation of the database.
const ORDERING_WORDS: [&str; 6] = ["between", "order", "least", "greatest", "min", "max"];
const ORDERING_OPERATORS: [&str; 4] = ["<", "<=", ">", ">="];

/// Whether a collation can reach such a place in these keys and predicate of an index.
pub fn is_outdated<'e>(
    catalog: &Catalog,
    table: &Table,
    index: &Index,
    exprs: impl Iterator<Item = &'e Expr>,
) -> bool {
    if index.passes_collations || index.expressions().next().is_none() {
        return false;
    }
    let mut used = Vec::new();
    let mut has_records = false;
    let mut has_collated_column = false;
    for expr in exprs {
        expr.walk(&mut |node| {
            let ty = node.ty.oid;
            has_records |= ty.element().unwrap_or(ty).is_row();
            used.extend(defining_objects(catalog, [ty]));
            match &node.kind {
                Kind::Routine { callee, args: _ } => used.push(callee.routine.oid),
                Kind::Column(at) => {
                    has_collated_column |= table
                        .columns
                        .get(*at)
                        .is_some_and(|column| column.collation.is_some())
                }
                _ => {}
            }
        });
    }
    if has_records
        && (has_collated_column
            || index
                .expressions()
                .any(|text| text_collates(catalog, text, &mut used)))
    {
        return true;
    }
    let mut seen = BTreeSet::new();
    while let Some(oid) = used.pop() {
        if seen.insert(oid)
            && catalog
                .object(oid)
                .is_some_and(|object| object_collates(catalog, object, &mut used))
        {
            return true;
        }
    }
    false
}

/// Whether an object may have a collation of its own. Adds the objects that it uses.
fn object_collates(catalog: &Catalog, object: &Object, used: &mut Vec<Oid>) -> bool {
    match object {
        Object::Routine(routine) => routine_collates(catalog, routine, used),
        Object::View(_) => true,
        _ => {
            used.extend(defining_objects(catalog, object.ty()));
            let domain = object.as_type().and_then(|ty| ty.as_domain());
            domain.is_some_and(|domain| domain.collation.is_some())
                || object.columns().any(|column| column.collation.is_some())
        }
    }
}

fn routine_collates(catalog: &Catalog, routine: &Routine, used: &mut Vec<Oid>) -> bool {
    let types = routine.parameters.iter().map(|parameter| parameter.ty);
    used.extend(defining_objects(catalog, types.chain([routine.result])));
    used.extend(routine.supports());
    routine.texts().any(|text| text_collates(catalog, text, used))
}

fn text_collates(catalog: &Catalog, text: &str, used: &mut Vec<Oid>) -> bool {
    let names: BTreeSet<String> = names(text).collect();
    let is_used = |routine: &Routine| match &routine.notation {
        Some(Notation::Cast(_)) => true,
        Some(Notation::Operator(_)) => text.contains(&routine.name),
        None => names.contains(&routine.name),
    };
    used.extend(
        catalog
            .routines()
            .filter(|routine| is_used(routine))
            .map(|routine| routine.oid),
    );
    for name in &names {
        used.extend(catalog.relations_named(name));
        let types = catalog.types_named(name).into_iter();
        used.extend(types.filter_map(|ty| catalog.type_object(ty)).map(Object::oid));
    }
    let has = |word: &str| names.contains(word);
    let mut operators = text.split(|c| !"<>=-#@".contains(c));
    let may_order =
        ORDERING_WORDS.into_iter().any(has) || operators.any(|symbol| ORDERING_OPERATORS.contains(&symbol));
    has("collate")
        || DYNAMIC_SQL.into_iter().any(has)
        || may_order && !catalog.database.collation().is_bytewise()
}

/// The objects that define these types and their parts.
fn defining_objects(catalog: &Catalog, types: impl IntoIterator<Item = Oid>) -> impl Iterator<Item = Oid> {
    let nested = catalog.nested_types(types).into_iter();
    nested.filter_map(|ty| catalog.type_object(ty)).map(Object::oid)
}
