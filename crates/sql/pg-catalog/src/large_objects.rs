//! The columns of the catalogs of large objects. Their rows are stored, so the binder plans a scan.

use meridian_sql_ir::catalog::PG_CATALOG;
use meridian_sql_ir::large_objects::{PG_LARGEOBJECT, PG_LARGEOBJECT_METADATA};
use meridian_sql_ir::system::Relation;

use crate::declare::relation;

const fn stored(columns: Relation) -> Relation {
    Relation {
        is_empty: false,
        ..columns
    }
}

pub(super) static RELATIONS: &[Relation] = &[
    stored(relation! {
        PG_CATALOG.pg_largeobject = PG_LARGEOBJECT.0, is_restricted = true;
        empty;
        loid: oid, pageno: int4, data: bytea,
    }),
    stored(relation! {
        PG_CATALOG.pg_largeobject_metadata = PG_LARGEOBJECT_METADATA.0;
        empty;
        oid: oid, lomowner: oid, lomacl: aclitem_array,
    }),
];
