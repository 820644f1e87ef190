//! Functions that compute nothing of their own.

use meridian_sql_types::{Oid, SqlError};

use super::operator_functions::OperatorFunction;
use super::{Descriptor, Volatility};

/// The second name of a function, its usual name, and the types of its arguments.
pub(super) const SYNONYMS: &[(&str, &str, &[Oid])] = &[
    ("dexp", "exp", &[Oid::FLOAT8]),
    ("dlog1", "ln", &[Oid::FLOAT8]),
    ("dlog10", "log", &[Oid::FLOAT8]),
    ("dround", "round", &[Oid::FLOAT8]),
    ("dtrunc", "trunc", &[Oid::FLOAT8]),
    ("numeric_div_trunc", "div", &[Oid::NUMERIC; 2]),
    ("numeric_exp", "exp", &[Oid::NUMERIC]),
    ("numeric_ln", "ln", &[Oid::NUMERIC]),
    ("numeric_log", "log", &[Oid::NUMERIC; 2]),
    ("numeric_sqrt", "sqrt", &[Oid::NUMERIC]),
    ("textlen", "length", &[Oid::TEXT]),
];

macro_rules! comparisons {
    ($($before:literal $after:literal $left:ident $right:ident,)*) => {
        &[$((
            [
                concat!($before, "eq", $after),
                concat!($before, "ne", $after),
                concat!($before, "lt", $after),
                concat!($before, "le", $after),
                concat!($before, "gt", $after),
                concat!($before, "ge", $after),
            ],
            [Oid::$left, Oid::$right],
        ),)*]
    };
}

const SYMBOLS: [&str; 6] = ["=", "<>", "<", "<=", ">", ">="];

/// The comparisons that have no operator in the registry, because the binder converts an operand.
const CONVERTED: &[([&str; 6], [Oid; 2])] = comparisons! {
    "int24" "" INT2 INT4,
    "int28" "" INT2 INT8,
    "int42" "" INT4 INT2,
    "int48" "" INT4 INT8,
    "int82" "" INT8 INT2,
    "int84" "" INT8 INT4,
    "float48" "" FLOAT4 FLOAT8,
    "float84" "" FLOAT8 FLOAT4,
    "name" "text" NAME TEXT,
    "text" "name" TEXT NAME,
    "date_" "_timestamp" DATE TIMESTAMP,
    "date_" "_timestamptz" DATE TIMESTAMPTZ,
    "timestamp_" "_date" TIMESTAMP DATE,
    "timestamp_" "_timestamptz" TIMESTAMP TIMESTAMPTZ,
    "timestamptz_" "_date" TIMESTAMPTZ DATE,
    "timestamptz_" "_timestamp" TIMESTAMPTZ TIMESTAMP,
    "oidvector" "" OIDVECTOR OIDVECTOR,
};

/// The functions of those comparisons, such as `int48eq`.
pub(super) fn converted_comparisons() -> impl Iterator<Item = OperatorFunction> {
    CONVERTED.iter().flat_map(|(names, args)| {
        let named = names.iter().copied().zip(SYMBOLS);
        named.map(|(name, symbol)| OperatorFunction {
            name,
            symbol,
            args: args.to_vec(),
        })
    })
}

/// The signature of such a comparison, if these are the operands of one.
pub(super) fn converted_operator(symbol: &'static str, args: &'static [Oid]) -> Option<Descriptor> {
    let is_converted = SYMBOLS.contains(&symbol) && CONVERTED.iter().any(|(_, known)| known == args);
    is_converted.then(|| Descriptor {
        volatility: match args.contains(&Oid::TIMESTAMPTZ) {
            true => Volatility::Stable,
            false => Volatility::Immutable,
        },
        ..Descriptor::pure(symbol, args, Oid::BOOL, |_, _| {
            Err(SqlError::internal(
                "the function of a comparison was not bound as its operator",
            ))
        })
    })
}
