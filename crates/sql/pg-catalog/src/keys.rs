//! The kinds of keys by which rows of system relations are found.

use meridian_sql_ir::catalog::{Catalog, FIRST_OID, Object, PG_CATALOG};
use meridian_sql_ir::system::{Key, Scope, Wanted};
use meridian_sql_types::Oid;

use crate::builtins;
use crate::dependencies::{may_depend, part_owners};

const fn cheap(column: &'static str, scope: fn(&Catalog, &Wanted) -> Scope) -> Key {
    Key {
        column,
        scope,
        is_costly: false,
    }
}

const fn costly(column: &'static str, scope: fn(&Catalog, &Wanted) -> Scope) -> Key {
    Key {
        column,
        scope,
        is_costly: true,
    }
}

/// The OID of the object from which the row is computed, or of one of its parts.
pub const fn oid(column: &'static str) -> Key {
    cheap(column, |catalog, wanted| {
        wanted.oids().flat_map(|oid| owners(catalog, oid)).collect()
    })
}

/// The same, or the OID of one of its defaults.
pub(super) const fn oid_or_default(column: &'static str) -> Key {
    cheap(column, |catalog, wanted| {
        let of = |oid| owners(catalog, oid).chain(part_owners(catalog, oid));
        wanted.oids().flat_map(of).collect()
    })
}

/// The name of that relation, or of one of its indexes.
pub const fn name(column: &'static str) -> Key {
    cheap(column, |catalog, wanted| {
        named(catalog, wanted).into_iter().collect()
    })
}

/// The name of a type that it defines, or of their arrays.
pub(super) const fn type_name(column: &'static str) -> Key {
    cheap(column, |catalog, wanted| {
        let Wanted::Values(_, names) = wanted else {
            return Scope::ALL;
        };
        // The name of an array may have been truncated.
        if names.iter().any(|name| name.starts_with('_') && name.len() >= 60) {
            return Scope::ALL;
        }
        let names = names.iter().flat_map(|name| {
            name.char_indices().map_while(|(at, _)| {
                name.get(at..)
                    .filter(|_| name.bytes().take(at).all(|byte| byte == b'_'))
            })
        });
        let types = names.flat_map(|name| catalog.types_named(name));
        types.flat_map(|ty| owners(catalog, ty)).collect()
    })
}

/// The OID of that object, or 0 for the rows of all others.
pub(super) const fn oid_or_none(column: &'static str) -> Key {
    cheap(column, |catalog, wanted| {
        match wanted.oids().any(|oid| oid.0 == 0) {
            true => Scope::ALL,
            false => wanted.oids().flat_map(|oid| owners(catalog, oid)).collect(),
        }
    })
}

/// The OID of that table, or of one to which it refers.
pub(super) const fn referenced_oid(column: &'static str) -> Key {
    cheap(column, |catalog, wanted| {
        match wanted.oids().any(|oid| oid.0 == 0) {
            // Other constraints have this one.
            true => Scope::ALL,
            false => with_referrers(catalog, wanted.oids()),
        }
    })
}

/// The name of that table, or of one to which it refers.
pub(super) const fn referenced_name(column: &'static str) -> Key {
    cheap(column, |catalog, wanted| {
        with_referrers(catalog, named(catalog, wanted).into_iter())
    })
}

/// The name of one of its constraints. That of NOT NULL has the OID of the table.
pub(super) const fn constraint_name(column: &'static str) -> Key {
    costly(column, |catalog, wanted| {
        let Wanted::Values(_, names) = wanted else {
            return Scope::ALL;
        };
        let tables = catalog.tables();
        let tables = tables.filter(|table| table.constraints().any(|(name, _)| names.contains(name)));
        let not_null = names
            .iter()
            .filter_map(|name| name.split('_').nth(1)?.parse().ok());
        let types = catalog.objects().filter_map(|object| object.as_type());
        let domains = types.filter(|found| found.checks().iter().any(|check| names.contains(&check.name)));
        tables
            .map(|table| table.oid)
            .chain(domains.map(|found| found.oid))
            .chain(not_null.map(Oid))
            .collect()
    })
}

/// The OID of something on which it depends.
pub(super) const fn needed_oid(column: &'static str) -> Key {
    /// With more, looking at every object for each of them gains little.
    const LIMIT: usize = 16;
    costly(column, |catalog, wanted| {
        let needed: Option<Vec<_>> = wanted.oids().map(|oid| catalog.object(oid)).collect();
        let is_few = |needed: &Vec<&std::sync::Arc<Object>>| {
            needed.len() <= LIMIT && !needed.iter().any(|on| catalog.is_used_as_type(on.oid()))
        };
        let Some(needed) = needed.filter(is_few) else {
            return Scope::ALL;
        };
        let dependents = catalog
            .objects()
            .filter(|object| needed.iter().any(|on| may_depend(object, on)));
        dependents
            .map(|object| object.oid())
            .chain(wanted.oids())
            .collect()
    })
}

/// What an OID may name or be a part of. The built-in extension is one of `pg_catalog`.
pub(super) fn owners(catalog: &Catalog, oid: Oid) -> impl Iterator<Item = Oid> {
    let built_in = (oid.0 < FIRST_OID).then_some(PG_CATALOG);
    let of_type = catalog.type_object(oid).map(Object::oid);
    catalog
        .holders(oid)
        .map(Object::oid)
        .chain([oid])
        .chain(of_type)
        .chain(built_in)
}

/// The objects and system relations that have the wanted names, or whose indexes do.
fn named(catalog: &Catalog, wanted: &Wanted) -> Vec<Oid> {
    let system = builtins()
        .relations()
        .filter(|relation| wanted.has_name(relation.name));
    let mut oids: Vec<Oid> = system.map(|relation| Oid(relation.oid)).collect();
    for prefix in wanted.prefixes() {
        let found = catalog
            .relations_from(prefix)
            .filter(|(name, _)| wanted.has_name(name));
        oids.extend(found.flat_map(|(_, oid)| owners(catalog, oid)));
    }
    oids
}

fn with_referrers(catalog: &Catalog, tables: impl Iterator<Item = Oid>) -> Scope {
    let referrers = |oid| catalog.references_to(oid).map(|(table, _)| table.oid);
    tables.flat_map(|oid| referrers(oid).chain([oid])).collect()
}
