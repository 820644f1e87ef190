//! The hash functions of types other than `text`, such as `hashint8`. Applications divide work and
//! make keys of advisory locks with them.

use meridian_sql_types::types::text::char_byte;
use meridian_sql_types::{Datum, Oid, SqlResult};

use super::partitions::of_value;
use crate::Function;
use crate::args::{any, int};

fn hash(args: &[Datum], ty: Oid, seed: i64) -> SqlResult<u64> {
    let value = match (any(args, 0)?, ty) {
        (Datum::Text(text), Oid::BPCHAR) => &Datum::text(text.trim_end_matches(' ')),
        (Datum::Text(text), Oid::CHAR) => &Datum::Int4(char_byte(text).cast_signed().into()),
        (value, _) => value,
    };
    Ok(of_value(value, seed.cast_unsigned()))
}

/// The plain hash is the lower half of the extended one with the seed 0.
macro_rules! hashes {
    ($($type:ident $plain:literal $suffix:literal,)*) => {
        &[$(
            Function::new($plain, &[Oid::$type], Oid::INT4, |_, args| {
                Ok(Datum::Int4((hash(args, Oid::$type, 0)? as u32).cast_signed()))
            }),
            Function::new(concat!($plain, $suffix), &[Oid::$type, Oid::INT8], Oid::INT8, |_, args| {
                Ok(Datum::Int8(hash(args, Oid::$type, int(args, 1)?)?.cast_signed()))
            }),
        )*]
    };
}

/// The functions of the types whose hashes are PostgreSQL's.
pub(crate) const FUNCTIONS: &[Function] = hashes! {
    INT2 "hashint2" "extended",
    INT4 "hashint4" "extended",
    INT8 "hashint8" "extended",
    OID "hashoid" "extended",
    FLOAT4 "hashfloat4" "extended",
    FLOAT8 "hashfloat8" "extended",
    NUMERIC "hash_numeric" "_extended",
    CHAR "hashchar" "extended",
    NAME "hashname" "extended",
    BPCHAR "hashbpchar" "extended",
    INET "hashinet" "extended",
    MACADDR "hashmacaddr" "extended",
    UUID "uuid_hash" "_extended",
    PG_LSN "pg_lsn_hash" "_extended",
    TIME "time_hash" "_extended",
    TIMETZ "timetz_hash" "_extended",
    TIMESTAMP "timestamp_hash" "_extended",
    INTERVAL "interval_hash" "_extended",
};
