//! The kinds of keys by which rows of system relations are found.

use std::collections::BTreeSet;

use meridian_sql_ir::catalog::{Catalog, FIRST_OID, Object, PG_CATALOG, Table};
use meridian_sql_ir::privileges::inquiry::hashed_role_oid;
use meridian_sql_ir::system::{Key, Scope, Wanted};
use meridian_sql_types::types::text::MAX_NAME_BYTES;
use meridian_sql_types::{Datum, Oid};

use crate::parts::Part;
use crate::{builtins, operators, procedures};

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
        let holder = |oid| Some(Part::Default.find(catalog, oid)?.0);
        let of = |oid| owners(catalog, oid).chain(holder(oid));
        wanted.oids().flat_map(of).collect()
    })
}

/// The OID of one of its labels.
pub(super) const fn label_oid(column: &'static str) -> Key {
    cheap(column, |catalog, wanted| {
        let labels = wanted.oids().filter_map(|oid| Part::Label.find(catalog, oid));
        labels.map(|(object, _)| object).collect()
    })
}

/// The OID of one of its constraints, which may be derived from a foreign key.
pub(super) const fn constraint_oid(column: &'static str) -> Key {
    cheap(column, |catalog, wanted| {
        let of = |oid| owners(catalog, oid).chain(catalog.derived_key(oid).map(|(table, _)| table.oid));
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

/// The name of that routine or operator, which may be built in.
pub(super) const fn routine_name(column: &'static str) -> Key {
    cheap(column, |catalog, wanted| {
        let built_in = procedures::members().iter().chain(operators::members());
        let built_in = built_in.filter(|member| wanted.has_name(member.function.name));
        let oids = built_in.map(|member| Oid(member.function.id.0));
        oids.chain(wanted.routines(catalog)).collect()
    })
}

/// The specific name of that routine, which ends with its OID.
pub(super) const fn specific_name(column: &'static str) -> Key {
    cheap(column, |_, wanted| {
        let Wanted::Values(_, names) = wanted else {
            return Scope::ALL;
        };
        let numbers = names
            .iter()
            .filter_map(|name| name.rsplit('_').next()?.parse().ok());
        numbers.map(Oid).collect()
    })
}

/// The name of one of its triggers or policies.
pub(super) const fn part_name(column: &'static str) -> Key {
    costly(column, |catalog, wanted| match wanted {
        Wanted::Values(_, names) => names.iter().flat_map(|name| catalog.part_holders(name)).collect(),
        Wanted::Prefix(_) => Scope::ALL,
    })
}

/// The OID of a role that it names, and that is not built in.
pub(super) const fn role_oid(column: &'static str) -> Key {
    costly(column, |catalog, wanted| {
        let roles = catalog.owners().chain(catalog.grantees());
        let roles = roles.filter(|name| wanted.has(&Datum::Oid(hashed_role_oid(name))));
        let objects = roles.flat_map(|name| catalog.objects_naming(name));
        objects.map(Object::oid).collect()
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

/// The OID of the table of which it is a partition, or of an index of that.
pub(super) const fn parent_oid(column: &'static str) -> Key {
    cheap(column, |catalog, wanted| {
        let parents = wanted.oids().flat_map(|oid| owners(catalog, oid));
        let parents = parents.filter(|oid| catalog.table(*oid).is_some_and(Table::is_partitioned));
        let partitions = BTreeSet::from_iter(parents).into_iter().flat_map(|oid| {
            catalog
                .partitions(oid)
                .into_iter()
                .chain(catalog.pending_partition(oid))
        });
        partitions.map(|table| table.oid).collect()
    })
}

/// The name of one of its constraints. That of NOT NULL has the OID of the table.
pub(super) const fn constraint_name(column: &'static str) -> Key {
    costly(column, |catalog, wanted| {
        let Wanted::Values(_, names) = wanted else {
            return Scope::ALL;
        };
        let not_null = names
            .iter()
            .filter_map(|name| name.split('_').nth(1)?.parse().ok());
        let holders = names.iter().flat_map(|name| catalog.constraint_holders(name));
        let derived = names.iter().filter(|name| name.contains("_fkey"));
        let deriving = derived.flat_map(|name| relations_beginning(catalog, name));
        holders.chain(not_null.map(Oid)).chain(deriving).collect()
    })
}

/// The relations from which a generated name may come. A long name has only the beginning of the
/// relation's.
fn relations_beginning(catalog: &Catalog, generated: &str) -> Vec<Oid> {
    let may_be_cut = generated.len() > MAX_NAME_BYTES - 2 * char::MAX_LEN_UTF8;
    let beginnings = generated.match_indices('_').map(|(end, _)| &generated[..end]);
    let found = beginnings.flat_map(|name| {
        if may_be_cut && name.len() >= MAX_NAME_BYTES / 3 {
            catalog.relations_from(name)
        } else {
            catalog.relations_named(name)
        }
    });
    found.collect()
}

/// The OID of something on which it depends.
pub(super) const fn needed_oid(column: &'static str) -> Key {
    costly(column, |catalog, wanted| {
        let needed = wanted.oids().flat_map(|oid| owners(catalog, oid));
        let dependents = catalog.possible_dependents(needed).into_iter();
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
        .relations_in(catalog)
        .filter(|relation| wanted.has_name(relation.name));
    let mut oids: Vec<Oid> = system.map(|relation| Oid(relation.oid)).collect();
    let relations = wanted.relations(catalog).into_iter();
    oids.extend(relations.flat_map(|oid| owners(catalog, oid)));
    oids
}

fn with_referrers(catalog: &Catalog, tables: impl Iterator<Item = Oid>) -> Scope {
    let referrers = |oid| catalog.references_to(oid).map(|(table, _)| table.oid);
    tables.flat_map(|oid| referrers(oid).chain([oid])).collect()
}
