//! The operators `= <> < <= > >=`. The binder coerces both sides to a common type first.

use std::cmp::Ordering;

use super::Operator;
use super::args::{any, int4, text};
use super::hstore::order as hstore_order;
use meridian_sql_types::types::binary;
use meridian_sql_types::types::order::{compare, compare_char};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

pub(crate) fn order(args: &[Datum]) -> SqlResult<Ordering> {
    Ok(compare(any(args, 0)?, any(args, 1)?))
}

/// Compares values of type character, whose trailing spaces do not count.
fn padded_order(args: &[Datum]) -> SqlResult<Ordering> {
    Ok(compare_char(text(args, 0)?, text(args, 1)?))
}

/// Compares an xid with the bits of an integer.
fn xid_order(args: &[Datum]) -> SqlResult<Ordering> {
    Ok(compare(
        any(args, 0)?,
        &Datum::Oid(Oid(int4(args, 1)?.cast_unsigned())),
    ))
}

/// Bytes that only identical values share. They sort like PostgreSQL's memory for numbers of a
/// fixed size and for strings.
fn image(value: &Datum) -> SqlResult<Vec<u8>> {
    let mut bytes = vec![value.is_null().into()];
    match value {
        Datum::Opaque(ty, numbers) if ty.is_geometric() => {
            bytes.extend(numbers.chunks(8).flat_map(|number| number.iter().rev()));
        }
        _ => binary::write(value, value.type_of().into(), &mut bytes)?,
    }
    Ok(bytes)
}

/// Compares records by how their fields are represented, so that 1.0 differs from 1.00.
fn image_order(args: &[Datum]) -> SqlResult<Ordering> {
    let images = |index| match any(args, index)? {
        Datum::Record(fields) => fields.iter().map(image).collect::<SqlResult<Vec<_>>>(),
        _ => Err(SqlError::internal("an argument is no record")),
    };
    Ok(images(0)?.cmp(&images(1)?))
}

/// The function behind a comparison of a type of an extension.
macro_rules! comparison_function {
    ($name:literal, $type:ident, $order:ident, $test:ident) => {
        Function::new($name, &[$type; 2], Oid::BOOL, |_, args| {
            Ok(Datum::Bool($order(args)?.$test()))
        })
    };
}
pub(crate) use comparison_function;

macro_rules! comparisons {
    ($($type:ident $order:ident,)*) => {
        &[$(
            comparisons!("=", $type, $order, is_eq),
            comparisons!("<>", $type, $order, is_ne),
            comparisons!("<", $type, $order, is_lt),
            comparisons!("<=", $type, $order, is_le),
            comparisons!(">", $type, $order, is_gt),
            comparisons!(">=", $type, $order, is_ge),
        )*]
    };
    ($symbol:literal, $type:ident, $order:ident, $test:ident) => {
        Operator::binary($symbol, Oid::$type, Oid::$type, Oid::BOOL, |_, args| {
            Ok(Datum::Bool($order(args)?.$test()))
        })
    };
}

/// The comparisons of xid and aclitem, which have no order, and of hstore, which has other symbols.
pub const UNORDERED: &[Operator] = &[
    comparisons!("=", XID, order, is_eq),
    comparisons!("<>", XID, order, is_ne),
    comparisons!("=", HSTORE, order, is_eq),
    comparisons!("=", ACLITEM, order, is_eq),
    comparisons!("<>", HSTORE, order, is_ne),
    comparisons!("#<#", HSTORE, hstore_order, is_lt),
    comparisons!("#<=#", HSTORE, hstore_order, is_le),
    comparisons!("#>#", HSTORE, hstore_order, is_gt),
    comparisons!("#>=#", HSTORE, hstore_order, is_ge),
    Operator::binary("=", Oid::XID, Oid::INT4, Oid::BOOL, |_, args| {
        Ok(Datum::Bool(xid_order(args)?.is_eq()))
    }),
    Operator::binary("<>", Oid::XID, Oid::INT4, Oid::BOOL, |_, args| {
        Ok(Datum::Bool(xid_order(args)?.is_ne()))
    }),
];

/// The comparisons of `text_pattern_ops`, which ignore collations.
pub const BYTEWISE: &[Operator] = &[
    comparisons!("~<~", TEXT, order, is_lt),
    comparisons!("~<=~", TEXT, order, is_le),
    comparisons!("~>~", TEXT, order, is_gt),
    comparisons!("~>=~", TEXT, order, is_ge),
    comparisons!("~<~", CITEXT, order, is_lt),
    comparisons!("~<=~", CITEXT, order, is_le),
    comparisons!("~>~", CITEXT, order, is_gt),
    comparisons!("~>=~", CITEXT, order, is_ge),
    comparisons!("~<~", BPCHAR, padded_order, is_lt),
    comparisons!("~<=~", BPCHAR, padded_order, is_le),
    comparisons!("~>~", BPCHAR, padded_order, is_gt),
    comparisons!("~>=~", BPCHAR, padded_order, is_ge),
];

/// The comparisons of `record_image_ops`.
pub const IMAGES: &[Operator] = &[
    comparisons!("*=", RECORD, image_order, is_eq),
    comparisons!("*<>", RECORD, image_order, is_ne),
    comparisons!("*<", RECORD, image_order, is_lt),
    comparisons!("*<=", RECORD, image_order, is_le),
    comparisons!("*>", RECORD, image_order, is_gt),
    comparisons!("*>=", RECORD, image_order, is_ge),
];

/// The comparisons of all types that have an order.
pub const OPERATORS: &[Operator] = comparisons! {
    BOOL order,
    INT2 order,
    INT4 order,
    INT8 order,
    FLOAT4 order,
    FLOAT8 order,
    NUMERIC order,
    TEXT order,
    BPCHAR padded_order,
    NAME order,
    CHAR order,
    CITEXT order,
    BYTEA order,
    BIT order,
    VARBIT order,
    TSVECTOR order,
    TSQUERY order,
    VECTOR order,
    HALFVEC order,
    SPARSEVEC order,
    DATE order,
    TIME order,
    TIMETZ order,
    TIMESTAMP order,
    TIMESTAMPTZ order,
    INTERVAL order,
    UUID order,
    INET order,
    MACADDR order,
    MACADDR8 order,
    LTREE order,
    MONEY order,
    PG_LSN order,
    JSONB order,
    OID order,
    TID order,
    XID8 order,
    ANYENUM order,
    ANYARRAY order,
    ANYRANGE order,
    ANYMULTIRANGE order,
    RECORD order,
};
