//! Collations.

use meridian_sql_ir::catalog::{Column, PG_CATALOG};
use meridian_sql_ir::privileges::inquiry::BOOTSTRAP;
use meridian_sql_ir::system::Relation;
use meridian_sql_types::Oid;
use meridian_sql_types::collation::Collation;

use crate::declare::{NO_OID, NULL, relation};
use crate::encodings::UTF8;

pub(super) static RELATIONS: &[Relation] = &[relation! {
    PG_CATALOG.pg_collation = 3456;
    |_| for collation in Collation::all();
    oid: oid = collation.oid(),
    collname: name = collation.name(),
    collnamespace: oid = PG_CATALOG,
    collowner: oid = BOOTSTRAP,
    collprovider: char = provider(collation),
    collisdeterministic: bool = true,
    collencoding: int4 = if collation.is_icu() || collation.oid().0 < 10_000 { -1 } else { UTF8 },
    collcollate: text = libc_locale(collation),
    collctype: text = libc_locale(collation),
    colliculocale: text = collation.locale().filter(|_| collation.is_icu()),
    collversion: text = NULL,
}];

fn provider(collation: Collation) -> &'static str {
    match collation {
        Collation::DEFAULT => "d",
        _ if collation.is_icu() => "i",
        _ => "c",
    }
}

fn libc_locale(collation: Collation) -> Option<&'static str> {
    let name = collation.name();
    (provider(collation) == "c").then_some(if name == "ucs_basic" { "C" } else { name })
}

/// The collation of a type; none if it is not collatable.
pub(super) fn default_collation(ty: Oid) -> Oid {
    match ty.element().unwrap_or(ty) {
        Oid::NAME => Collation::C.oid(),
        element if element.is_collatable() => Collation::DEFAULT.oid(),
        _ => NO_OID,
    }
}

pub(super) fn collation_of(column: &Column) -> Oid {
    let named = column.collation.as_deref().and_then(Collation::named);
    named.map_or_else(|| default_collation(column.ty.oid), Collation::oid)
}
