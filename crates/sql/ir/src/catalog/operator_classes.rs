//! The operator classes of the built-in types, with PostgreSQL's OIDs.

mod inverted;
mod vectors;

use meridian_sql_types::Oid;
use meridian_sql_types::types::TypeKind;

use super::{Catalog, IndexColumn, PG_CATALOG};
use crate::inverted::ItemKind;

/// How an index compares the values of a type.
#[derive(Debug, PartialEq, Eq)]
pub struct OperatorClass {
    /// Its OID.
    pub oid: Oid,
    /// Its name.
    pub name: &'static str,
    /// The name of its access method.
    pub method: &'static str,
    /// The type that it compares.
    pub input: Oid,
    /// Types whose classes have the same family can be compared with each other.
    pub family: Oid,
    /// Whether it is the default class of its type.
    pub is_default: bool,
    /// For an inverted index, what the items of a value are.
    pub items: Option<ItemKind>,
    /// The extension without which it does not exist.
    pub extension: Option<&'static str>,
}

const fn btree(oid: u32, name: &'static str, input: Oid, family: u32, is_default: bool) -> OperatorClass {
    OperatorClass {
        oid: Oid(oid),
        name,
        method: "btree",
        input,
        family: Oid(family),
        is_default,
        items: None,
        extension: None,
    }
}

const fn hash(oid: u32, name: &'static str, input: Oid, family: u32, is_default: bool) -> OperatorClass {
    OperatorClass {
        method: "hash",
        ..btree(oid, name, input, family, is_default)
    }
}

/// Those of `btree` and `hash`.
pub static ALL: &[OperatorClass] = &[
    btree(10000, "array_ops", Oid::ANYARRAY, 397, true),
    btree(10002, "bit_ops", Oid::BIT, 423, true),
    btree(10003, "bool_ops", Oid::BOOL, 424, true),
    btree(10004, "bpchar_ops", Oid::BPCHAR, 426, true),
    btree(4219, "bpchar_pattern_ops", Oid::BPCHAR, 2097, false),
    btree(10006, "bytea_ops", Oid::BYTEA, 428, true),
    btree(16002, "citext_ops", Oid::CITEXT, 16003, true),
    btree(16006, "citext_pattern_ops", Oid::CITEXT, 16007, false),
    btree(10007, "char_ops", Oid::CHAR, 429, true),
    btree(10009, "cidr_ops", Oid::INET, 1974, false),
    btree(3122, "date_ops", Oid::DATE, 434, true),
    btree(10069, "enum_ops", Oid::ANYENUM, 3522, true),
    btree(10012, "float4_ops", Oid::FLOAT4, 1970, true),
    btree(3123, "float8_ops", Oid::FLOAT8, 1970, true),
    btree(16012, "btree_hstore_ops", Oid::HSTORE, 16012, true),
    btree(10015, "inet_ops", Oid::INET, 1974, true),
    btree(1979, "int2_ops", Oid::INT2, 1976, true),
    btree(1978, "int4_ops", Oid::INT4, 1976, true),
    btree(3124, "int8_ops", Oid::INT8, 1976, true),
    btree(10022, "interval_ops", Oid::INTERVAL, 1982, true),
    btree(10088, "jsonb_ops", Oid::JSONB, 4033, true),
    btree(16166, "ltree_ops", Oid::LTREE, 16166, true).of("ltree"),
    btree(10026, "macaddr8_ops", Oid::MACADDR8, 3371, true),
    btree(10024, "macaddr_ops", Oid::MACADDR, 1984, true),
    btree(10047, "money_ops", Oid::MONEY, 2099, true),
    btree(10080, "multirange_ops", Oid::ANYMULTIRANGE, 4199, true),
    btree(10028, "name_ops", Oid::NAME, 1994, true),
    btree(3125, "numeric_ops", Oid::NUMERIC, 1988, true),
    btree(1981, "oid_ops", Oid::OID, 1989, true),
    btree(10032, "oidvector_ops", Oid::OIDVECTOR, 1991, true),
    btree(10067, "pg_lsn_ops", Oid::PG_LSN, 3253, true),
    btree(10076, "range_ops", Oid::ANYRANGE, 3901, true),
    btree(10034, "record_ops", Oid::RECORD, 2994, true),
    btree(3126, "text_ops", Oid::TEXT, 1994, true),
    btree(4217, "text_pattern_ops", Oid::TEXT, 2095, false),
    btree(10050, "tid_ops", Oid::TID, 2789, true),
    btree(10038, "time_ops", Oid::TIME, 1996, true),
    btree(3128, "timestamp_ops", Oid::TIMESTAMP, 434, true),
    btree(3127, "timestamptz_ops", Oid::TIMESTAMPTZ, 434, true),
    btree(10041, "timetz_ops", Oid::TIMETZ, 2000, true),
    btree(10074, "tsquery_ops", Oid::TSQUERY, 3683, true),
    btree(10071, "tsvector_ops", Oid::TSVECTOR, 3626, true),
    btree(10065, "uuid_ops", Oid::UUID, 2968, true),
    btree(10043, "varbit_ops", Oid::VARBIT, 2002, true),
    btree(10044, "varchar_ops", Oid::TEXT, 1994, false),
    btree(4218, "varchar_pattern_ops", Oid::TEXT, 2095, false),
    hash(10059, "aclitem_ops", Oid::ACLITEM, 2235, true),
    hash(10001, "array_ops", Oid::ANYARRAY, 627, true),
    hash(10048, "bool_ops", Oid::BOOL, 2222, true),
    hash(10005, "bpchar_ops", Oid::BPCHAR, 427, true),
    hash(10058, "bpchar_pattern_ops", Oid::BPCHAR, 2231, false),
    hash(10049, "bytea_ops", Oid::BYTEA, 2223, true),
    hash(10008, "char_ops", Oid::CHAR, 431, true),
    hash(16004, "citext_ops", Oid::CITEXT, 16005, true),
    hash(10054, "cid_ops", Oid::CID, 2226, true),
    hash(10010, "cidr_ops", Oid::INET, 1975, false),
    hash(10011, "date_ops", Oid::DATE, 435, true),
    hash(10070, "enum_ops", Oid::ANYENUM, 3523, true),
    hash(10013, "float4_ops", Oid::FLOAT4, 1971, true),
    hash(10014, "float8_ops", Oid::FLOAT8, 1971, true),
    hash(16013, "hash_hstore_ops", Oid::HSTORE, 16013, true),
    hash(10016, "inet_ops", Oid::INET, 1975, true),
    hash(10019, "int2_ops", Oid::INT2, 1977, true),
    hash(10020, "int4_ops", Oid::INT4, 1977, true),
    hash(10021, "int8_ops", Oid::INT8, 1977, true),
    hash(10023, "interval_ops", Oid::INTERVAL, 1983, true),
    hash(10089, "jsonb_ops", Oid::JSONB, 4034, true),
    hash(16167, "hash_ltree_ops", Oid::LTREE, 16167, true).of("ltree"),
    hash(10027, "macaddr8_ops", Oid::MACADDR8, 3372, true),
    hash(10025, "macaddr_ops", Oid::MACADDR, 1985, true),
    hash(10081, "multirange_ops", Oid::ANYMULTIRANGE, 4225, true),
    hash(10029, "name_ops", Oid::NAME, 1995, true),
    hash(10030, "numeric_ops", Oid::NUMERIC, 1998, true),
    hash(10031, "oid_ops", Oid::OID, 1990, true),
    hash(10033, "oidvector_ops", Oid::OIDVECTOR, 1992, true),
    hash(10068, "pg_lsn_ops", Oid::PG_LSN, 3254, true),
    hash(10077, "range_ops", Oid::ANYRANGE, 3903, true),
    hash(10035, "record_ops", Oid::RECORD, 6194, true),
    hash(10037, "text_ops", Oid::TEXT, 1995, true),
    hash(10056, "text_pattern_ops", Oid::TEXT, 2229, false),
    hash(10055, "tid_ops", Oid::TID, 2227, true),
    hash(10039, "time_ops", Oid::TIME, 1997, true),
    hash(10046, "timestamp_ops", Oid::TIMESTAMP, 2040, true),
    hash(10040, "timestamptz_ops", Oid::TIMESTAMPTZ, 1999, true),
    hash(10042, "timetz_ops", Oid::TIMETZ, 2001, true),
    hash(10066, "uuid_ops", Oid::UUID, 2969, true),
    hash(10045, "varchar_ops", Oid::TEXT, 1995, false),
    hash(10057, "varchar_pattern_ops", Oid::TEXT, 2229, false),
    btree(10053, "xid8_ops", Oid::XID8, 5067, true),
    hash(10052, "xid8_ops", Oid::XID8, 5032, true),
    hash(10051, "xid_ops", Oid::XID, 2225, true),
];

/// Those of all access methods, also if their extension is not installed.
pub fn all() -> impl Iterator<Item = &'static OperatorClass> {
    ALL.iter().chain(inverted::ALL).chain(vectors::ALL)
}

impl OperatorClass {
    /// Its schema, and the OID of its extension. `None`: that is not installed.
    pub fn home(&self, catalog: &Catalog) -> Option<(Oid, Option<Oid>)> {
        let Some(name) = self.extension else {
            return Some((PG_CATALOG, None));
        };
        let (schema, extension) = catalog.extension(name)?;
        Some((schema, Some(extension.oid)))
    }

    /// The class of an index's column, which has this type.
    pub fn of_key(catalog: &Catalog, method: &str, key: &IndexColumn, ty: Oid) -> Option<&'static Self> {
        match &key.operator_class {
            Some(name) => Self::named(method, name),
            None => Self::default_for(catalog, method, ty),
        }
    }

    /// The class of an access method with this name.
    pub fn named(method: &str, name: &str) -> Option<&'static Self> {
        all().find(|class| class.method == method && class.name == name)
    }

    /// The default class of an access method for a type.
    pub fn default_for(catalog: &Catalog, method: &str, ty: Oid) -> Option<&'static Self> {
        let input = input_type(catalog, ty);
        all()
            .find(|class| class.method == method && class.is_default && [input, ty].contains(&class.input))
            .filter(|class| class.home(catalog).is_some())
    }

    /// Whether it takes values of a type without converting them.
    pub fn accepts(&self, catalog: &Catalog, ty: Oid) -> bool {
        let input = input_type(catalog, ty);
        [input, ty].contains(&self.input)
            || input == Oid::CITEXT && self.items == Some(ItemKind::Trigrams)
            || matches!(
                (input, self.input),
                (Oid::TEXT, Oid::BPCHAR) | (Oid::INT4, Oid::OID) | (Oid::OID, Oid::INT4)
            )
    }
}

/// The type whose operator classes serve this one.
fn input_type(catalog: &Catalog, ty: Oid) -> Oid {
    match (ty, catalog.type_descriptor(ty).map(|found| found.kind)) {
        (Oid::VARCHAR | Oid::PG_NODE_TREE, _) => Oid::TEXT,
        (Oid::CIDR, _) => Oid::INET,
        (Oid::OIDVECTOR, _) => ty,
        (_, Some(TypeKind::Array { .. })) => Oid::ANYARRAY,
        (_, Some(TypeKind::Enum)) => Oid::ANYENUM,
        (_, Some(TypeKind::Composite)) => Oid::RECORD,
        (_, Some(TypeKind::Range { .. })) => Oid::ANYRANGE,
        (_, Some(TypeKind::Multirange { .. })) => Oid::ANYMULTIRANGE,
        _ if ty.is_oid() => Oid::OID,
        _ => ty,
    }
}
