//! The operator `<->` of the extension `btree_gist`: how far apart two plain values are.

use std::sync::LazyLock;

use meridian_sql_types::types::order::compare;
use meridian_sql_types::value::Interval;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use crate::args::any;
use crate::{Call, Function, Operator};

pub(crate) const SYMBOL: &str = "<->";

/// The operator `-` of a type.
fn subtraction(ty: Oid) -> Option<Call> {
    let found =
        crate::operators().find(|found| found.symbol == "-" && found.left == Some(ty) && found.right == ty);
    found.map(|found| found.call)
}

/// The greater argument minus the lesser one.
fn distance(context: &Context, args: &[Datum], subtract: Option<Call>) -> SqlResult<Datum> {
    let mut pair = [any(args, 0)?.clone(), any(args, 1)?.clone()];
    pair.sort_by(|a, b| compare(b, a));
    let is_infinite = |value: &Datum| {
        matches!(
            value,
            Datum::Timestamp(i64::MIN | i64::MAX) | Datum::TimestampTz(i64::MIN | i64::MAX)
        )
    };
    match (&pair, subtract) {
        ([Datum::Oid(greater), Datum::Oid(lesser)], _) => Ok(Datum::Oid(Oid(greater.0 - lesser.0))),
        _ if pair.iter().any(is_infinite) => Ok(Datum::Interval(Interval::INFINITY)),
        (_, Some(subtract)) => subtract(context, &pair),
        (_, None) => Err(SqlError::internal("a distance of values without a difference")),
    }
}

macro_rules! distances {
    ($($name:literal $type:ident $result:ident,)*) => {
        pub(crate) const FUNCTIONS: &[Function] =
            &[$(Function::new($name, &[Oid::$type; 2], Oid::$result, distances!($type)),)*];
        pub(crate) const OPERATORS: &[Operator] =
            &[$(Operator::binary(SYMBOL, Oid::$type, Oid::$type, Oid::$result, distances!($type)),)*];
    };
    ($type:ident) => {
        |context, args| {
            static SUBTRACT: LazyLock<Option<Call>> = LazyLock::new(|| subtraction(Oid::$type));
            distance(context, args, *SUBTRACT)
        }
    };
}

distances! {
    "int2_dist" INT2 INT2,
    "int4_dist" INT4 INT4,
    "int8_dist" INT8 INT8,
    "float4_dist" FLOAT4 FLOAT4,
    "float8_dist" FLOAT8 FLOAT8,
    "cash_dist" MONEY MONEY,
    "oid_dist" OID OID,
    "date_dist" DATE INT4,
    "time_dist" TIME INTERVAL,
    "ts_dist" TIMESTAMP INTERVAL,
    "tstz_dist" TIMESTAMPTZ INTERVAL,
    "interval_dist" INTERVAL INTERVAL,
}
