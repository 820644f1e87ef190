//! The names of array types. They are not stored, but must be unique in their schema.

use std::collections::BTreeSet;

use meridian_sql_ir::catalog::Catalog;
use meridian_sql_types::Oid;
use meridian_sql_types::types::text::{MAX_NAME_BYTES, truncate_name};

/// The name of the arrays of a type: `_name`. If that is taken or too long, it is truncated and
/// gets underscores until it is unique, and older types choose first.
pub(super) fn of(catalog: &Catalog, schema: Oid, element: &str) -> String {
    let usual = |element: &str| {
        let name = format!("_{element}");
        let holder = catalog
            .type_in(schema, &name)
            .or(catalog.relation_in(schema, &name));
        (name.len() <= MAX_NAME_BYTES && holder.is_none()).then_some(name)
    };
    if let Some(name) = usual(element) {
        return name;
    }
    let choose = |element: &str, chosen: &BTreeSet<String>| {
        let mut candidates =
            (1..MAX_NAME_BYTES).map(|count| truncate_name(&("_".repeat(count) + element)).to_owned());
        candidates
            .find(|name| !chosen.contains(name) && catalog.find_type(schema, name).is_none())
            .unwrap_or_else(|| format!("{:_>MAX_NAME_BYTES$}", chosen.len()))
    };
    let types = catalog.objects().filter_map(|object| object.ty());
    let types = types.flat_map(|ty| [Some(ty), ty.multirange()]).flatten();
    let names = types.filter_map(|ty| catalog.type_name(ty));
    let mut chosen = BTreeSet::new();
    for (home, older) in names.take_while(|name| *name != (schema, element)) {
        if home == schema && usual(older).is_none() {
            chosen.insert(choose(older, &chosen));
        }
    }
    choose(element, &chosen)
}
