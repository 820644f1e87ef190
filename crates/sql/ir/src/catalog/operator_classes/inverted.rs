//! The operator classes of the access methods whose indexes are inverted ones.

use meridian_sql_types::Oid;

use super::{OperatorClass, btree};
use crate::inverted::ItemKind::{self, *};

/// All of them. Those of extensions have no fixed OIDs in PostgreSQL.
pub(super) static ALL: &[OperatorClass] = &[
    class("gin", 10064, "array_ops", Oid::ANYARRAY, 2745, Elements),
    class("gin", 10090, "jsonb_ops", Oid::JSONB, 4036, Json),
    class("gin", 10091, "jsonb_path_ops", Oid::JSONB, 4037, JsonPaths).by_name(),
    class("gin", 10073, "tsvector_ops", Oid::TSVECTOR, 3659, Lexemes),
    class("gist", 10072, "tsvector_ops", Oid::TSVECTOR, 3655, Lexemes),
    class("gin", 8180, "gin_trgm_ops", Oid::TEXT, 8180, Trigrams)
        .by_name()
        .of("pg_trgm"),
    class("gist", 8181, "gist_trgm_ops", Oid::TEXT, 8181, Trigrams)
        .by_name()
        .of("pg_trgm"),
    class("gin", 8182, "gin_hstore_ops", Oid::HSTORE, 8182, Pairs).of("hstore"),
    class("gist", 8183, "gist_hstore_ops", Oid::HSTORE, 8183, Pairs).of("hstore"),
    class("gist", 16168, "gist_ltree_ops", Oid::LTREE, 16168, Labels).of("ltree"),
    class(
        "gist",
        16169,
        "gist__ltree_ops",
        Oid(Oid::LTREE.0 + 1),
        16169,
        LabelArrays,
    )
    .of("ltree"),
    class("gist", 10017, "inet_ops", Oid::INET, 3550, Network).by_name(),
    class("gist", 10078, "range_ops", Oid::ANYRANGE, 3919, Range),
    class("gist", 10082, "multirange_ops", Oid::ANYMULTIRANGE, 6158, Range),
    class("spgist", 10079, "range_ops", Oid::ANYRANGE, 3474, Range),
    class("brin", 10159, "range_inclusion_ops", Oid::ANYRANGE, 4103, Range),
    class("spgist", 10018, "inet_ops", Oid::INET, 3794, Network),
    class("spgist", 10086, "text_ops", Oid::TEXT, 4017, Value),
    class("brin", 10130, "inet_inclusion_ops", Oid::INET, 4102, Network),
    class("gist", 10060, "box_ops", Oid::BOX, 2593, Shape),
    class("gist", 10061, "point_ops", Oid::POINT, 1029, Shape),
    class("gist", 10062, "poly_ops", Oid::POLYGON, 2594, Shape),
    class("gist", 10063, "circle_ops", Oid::CIRCLE, 2595, Shape),
    class("spgist", 10083, "box_ops", Oid::BOX, 5000, Shape),
    class("spgist", 10084, "quad_point_ops", Oid::POINT, 4015, Shape),
    class("spgist", 10085, "kd_point_ops", Oid::POINT, 4016, Shape).by_name(),
    class("spgist", 10087, "poly_ops", Oid::POLYGON, 5008, Shape),
    class("brin", 10163, "box_inclusion_ops", Oid::BOX, 4104, Shape),
    minmax(10160, "pg_lsn_minmax_ops", Oid::PG_LSN, 4082),
    minmax(10092, "bytea_minmax_ops", Oid::BYTEA, 4064),
    minmax(10094, "char_minmax_ops", Oid::CHAR, 4062),
    minmax(10096, "name_minmax_ops", Oid::NAME, 4065),
    minmax(10098, "int8_minmax_ops", Oid::INT8, 4054),
    minmax(10101, "int2_minmax_ops", Oid::INT2, 4054),
    minmax(10104, "int4_minmax_ops", Oid::INT4, 4054),
    minmax(10107, "text_minmax_ops", Oid::TEXT, 4056),
    minmax(10109, "oid_minmax_ops", Oid::OID, 4068),
    minmax(10115, "float4_minmax_ops", Oid::FLOAT4, 4070),
    minmax(10118, "float8_minmax_ops", Oid::FLOAT8, 4070),
    minmax(10121, "macaddr_minmax_ops", Oid::MACADDR, 4074),
    minmax(10124, "macaddr8_minmax_ops", Oid::MACADDR8, 4109),
    minmax(10131, "bpchar_minmax_ops", Oid::BPCHAR, 4076),
    minmax(10133, "time_minmax_ops", Oid::TIME, 4077),
    minmax(10136, "date_minmax_ops", Oid::DATE, 4059),
    minmax(10139, "timestamp_minmax_ops", Oid::TIMESTAMP, 4059),
    minmax(10142, "timestamptz_minmax_ops", Oid::TIMESTAMPTZ, 4059),
    minmax(10145, "interval_minmax_ops", Oid::INTERVAL, 4078),
    minmax(10148, "timetz_minmax_ops", Oid::TIMETZ, 4058),
    minmax(10153, "numeric_minmax_ops", Oid::NUMERIC, 4055),
    minmax(10156, "uuid_minmax_ops", Oid::UUID, 4081),
    btree_gin(8100, "bool_ops", Oid::BOOL),
    btree_gin(8101, "bpchar_ops", Oid::BPCHAR),
    btree_gin(8102, "bytea_ops", Oid::BYTEA),
    btree_gin(8103, "date_ops", Oid::DATE),
    btree_gin(8104, "enum_ops", Oid::ANYENUM),
    btree_gin(8105, "float4_ops", Oid::FLOAT4),
    btree_gin(8106, "float8_ops", Oid::FLOAT8),
    btree_gin(8107, "inet_ops", Oid::INET),
    btree_gin(8108, "int2_ops", Oid::INT2),
    btree_gin(8109, "int4_ops", Oid::INT4),
    btree_gin(8110, "int8_ops", Oid::INT8),
    btree_gin(8111, "interval_ops", Oid::INTERVAL),
    btree_gin(8112, "macaddr_ops", Oid::MACADDR),
    btree_gin(16170, "macaddr8_ops", Oid::MACADDR8),
    btree_gin(8113, "numeric_ops", Oid::NUMERIC),
    btree_gin(8114, "oid_ops", Oid::OID),
    btree_gin(8115, "text_ops", Oid::TEXT),
    btree_gin(8116, "time_ops", Oid::TIME),
    btree_gin(8117, "timestamp_ops", Oid::TIMESTAMP),
    btree_gin(8118, "timestamptz_ops", Oid::TIMESTAMPTZ),
    btree_gin(8119, "timetz_ops", Oid::TIMETZ),
    btree_gin(8120, "uuid_ops", Oid::UUID),
    btree_gin(8121, "char_ops", Oid::CHAR),
    btree_gin(8122, "name_ops", Oid::NAME),
    btree_gin(8123, "money_ops", Oid::MONEY),
    btree_gin(8124, "bit_ops", Oid::BIT),
    btree_gin(8125, "varbit_ops", Oid::VARBIT),
    btree_gin(8130, "cidr_ops", Oid::INET).by_name(),
    btree_gin(8131, "varchar_ops", Oid::TEXT).by_name(),
    btree_gist(8140, "gist_bool_ops", Oid::BOOL),
    btree_gist(8141, "gist_bpchar_ops", Oid::BPCHAR),
    btree_gist(8142, "gist_bytea_ops", Oid::BYTEA),
    btree_gist(8143, "gist_date_ops", Oid::DATE),
    btree_gist(8144, "gist_enum_ops", Oid::ANYENUM),
    btree_gist(8145, "gist_float4_ops", Oid::FLOAT4),
    btree_gist(8146, "gist_float8_ops", Oid::FLOAT8),
    btree_gist(8147, "gist_inet_ops", Oid::INET),
    btree_gist(8148, "gist_int2_ops", Oid::INT2),
    btree_gist(8149, "gist_int4_ops", Oid::INT4),
    btree_gist(8150, "gist_int8_ops", Oid::INT8),
    btree_gist(8151, "gist_interval_ops", Oid::INTERVAL),
    btree_gist(8152, "gist_macaddr_ops", Oid::MACADDR),
    btree_gist(16171, "gist_macaddr8_ops", Oid::MACADDR8),
    btree_gist(8153, "gist_numeric_ops", Oid::NUMERIC),
    btree_gist(8154, "gist_oid_ops", Oid::OID),
    btree_gist(8155, "gist_text_ops", Oid::TEXT),
    btree_gist(8156, "gist_time_ops", Oid::TIME),
    btree_gist(8157, "gist_timestamp_ops", Oid::TIMESTAMP),
    btree_gist(8158, "gist_timestamptz_ops", Oid::TIMESTAMPTZ),
    btree_gist(8159, "gist_timetz_ops", Oid::TIMETZ),
    btree_gist(8160, "gist_uuid_ops", Oid::UUID),
    btree_gist(8161, "gist_cash_ops", Oid::MONEY),
    btree_gist(8162, "gist_bit_ops", Oid::BIT),
    btree_gist(8163, "gist_vbit_ops", Oid::VARBIT),
    btree_gist(8170, "gist_cidr_ops", Oid::INET).by_name(),
];

const fn class(
    method: &'static str,
    oid: u32,
    name: &'static str,
    input: Oid,
    family: u32,
    items: ItemKind,
) -> OperatorClass {
    OperatorClass {
        method,
        items: Some(items),
        ..btree(oid, name, input, family, true)
    }
}

const fn scalar(input: Oid) -> ItemKind {
    if input.0 == Oid::BPCHAR.0 { Unpadded } else { Value }
}

const fn minmax(oid: u32, name: &'static str, input: Oid, family: u32) -> OperatorClass {
    class("brin", oid, name, input, family, scalar(input))
}

const fn btree_gin(oid: u32, name: &'static str, input: Oid) -> OperatorClass {
    class("gin", oid, name, input, oid, scalar(input)).of("btree_gin")
}

const fn btree_gist(oid: u32, name: &'static str, input: Oid) -> OperatorClass {
    class("gist", oid, name, input, oid, scalar(input)).of("btree_gist")
}

impl OperatorClass {
    /// Whether it takes the parameter `siglen`.
    pub fn has_signatures(&self) -> bool {
        self.method == "gist"
            && matches!(
                self.name,
                "tsvector_ops" | "gist_trgm_ops" | "gist_hstore_ops" | "gist_ltree_ops" | "gist__ltree_ops"
            )
    }

    /// The same, but not the default of its type.
    const fn by_name(mut self) -> Self {
        self.is_default = false;
        self
    }

    /// The same as a part of an extension.
    pub(super) const fn of(mut self, extension: &'static str) -> Self {
        self.extension = Some(extension);
        self
    }
}
