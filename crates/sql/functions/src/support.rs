//! The support functions from which PostgreSQL builds its aggregates and indexes, and users their
//! own.

use std::cmp::Ordering;

use meridian_sql_types::types::order::{compare, compare_char};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use crate::Function;
use crate::args::{any, array, boolean, float, int, numeric};
use crate::arithmetic::{check_float, to_int4, to_int8};
use crate::numeric::{add, divide, from_int};

const INT8S: Oid = Oid(1_016);
const FLOAT8S: Oid = Oid(1_022);

fn order(args: &[Datum], ty: Oid) -> SqlResult<Ordering> {
    Ok(match (any(args, 0)?, any(args, 1)?) {
        (Datum::Text(a), Datum::Text(b)) if ty == Oid::BPCHAR => compare_char(a, b),
        (a, b) => compare(a, b),
    })
}

/// The first argument if it compares to the second one in this way, or else the second.
fn choose(args: &[Datum], ty: Oid, wanted: Ordering) -> SqlResult<Datum> {
    any(args, usize::from(order(args, ty)? != wanted)).cloned()
}

macro_rules! orders {
    ($($type:ident $compare:literal $($prefix:literal)?,)*) => {
        &[$(
            Function::new($compare, &[Oid::$type; 2], Oid::INT4, |_, args| {
                Ok(Datum::Int4(order(args, Oid::$type)? as i32))
            }),
            $(Function::new(concat!($prefix, "larger"), &[Oid::$type; 2], Oid::$type, |_, args| {
                choose(args, Oid::$type, Ordering::Greater)
            }),
            Function::new(concat!($prefix, "smaller"), &[Oid::$type; 2], Oid::$type, |_, args| {
                choose(args, Oid::$type, Ordering::Less)
            }),)?
        )*]
    };
}

/// Texts are compared by their bytes.
pub(super) const ORDERS: &[Function] = orders! {
    BOOL "btboolcmp",
    INT2 "btint2cmp" "int2",
    INT4 "btint4cmp" "int4",
    INT8 "btint8cmp" "int8",
    OID "btoidcmp" "oid",
    FLOAT4 "btfloat4cmp" "float4",
    FLOAT8 "btfloat8cmp" "float8",
    NUMERIC "numeric_cmp" "numeric_",
    MONEY "cash_cmp" "cash",
    TEXT "bttextcmp" "text_",
    BPCHAR "bpcharcmp" "bpchar_",
    DATE "date_cmp" "date_",
    TIME "time_cmp" "time_",
    TIMETZ "timetz_cmp" "timetz_",
    TIMESTAMP "timestamp_cmp" "timestamp_",
    TIMESTAMPTZ "timestamptz_cmp" "timestamptz_",
    INTERVAL "interval_cmp" "interval_",
    INET "network_cmp" "network_",
    MACADDR8 "macaddr8_cmp",
    PG_LSN "pg_lsn_cmp" "pg_lsn_",
    UUID "uuid_cmp",
    BIT "bitcmp",
    VARBIT "varbitcmp",
    CHAR "btcharcmp",
    NAME "btnamecmp",
    BYTEA "byteacmp",
    JSONB "jsonb_cmp",
    MACADDR "macaddr_cmp",
    TSQUERY "tsquery_cmp",
    TSVECTOR "tsvector_cmp",
    ANYENUM "enum_cmp" "enum_",
    ANYRANGE "range_cmp",
    ANYMULTIRANGE "multirange_cmp",
    ANYARRAY "btarraycmp",
};

/// A sum that begins as NULL and leaves NULLs out.
fn integer_sum(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    match (any(args, 0)?.as_int(), any(args, 1)?.as_int()) {
        (None, None) => Ok(Datum::Null),
        (sum, value) => to_int8(sum.unwrap_or_default().checked_add(value.unwrap_or_default())),
    }
}

fn numeric_sum(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    match (any(args, 0)?, any(args, 1)?.as_int().map(from_int)) {
        (Datum::Numeric(sum), Some(value)) => add(sum, &value).map(Datum::Numeric),
        (_, Some(value)) => Ok(Datum::Numeric(value)),
        (sum, None) => Ok(sum.clone()),
    }
}

fn increment(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    to_int8(int(args, 0)?.checked_add(1))
}

/// The transition state of an aggregate: an array of so many numbers.
fn state<const N: usize>(args: &[Datum], index: usize) -> SqlResult<&[Datum; N]> {
    let values = array(args, index)?.values.as_slice();
    let found = values
        .try_into()
        .ok()
        .filter(|_| !values.iter().any(Datum::is_null));
    found.ok_or_else(|| {
        let what = format!("the state must be an array of {N} numbers");
        SqlError::invalid_value(what)
    })
}

fn integer_accumulate(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let old = state::<2>(args, 0)?;
    let count = to_int8(int(old, 0)?.checked_add(1))?;
    let sum = to_int8(int(old, 1)?.checked_add(int(args, 1)?))?;
    Ok(Datum::array(Oid::INT8, vec![count, sum]))
}

fn integer_average(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let totals = state::<2>(args, 0)?;
    match int(totals, 0)? {
        0 => Ok(Datum::Null),
        count => divide(&from_int(int(totals, 1)?), &from_int(count)).map(Datum::Numeric),
    }
}

/// The count; for each variable its sum and that of its squared deviations; for two variables also
/// the sum of the products of their deviations.
fn moments<const N: usize>(args: &[Datum], index: usize) -> SqlResult<Vec<f64>> {
    let values = state::<N>(args, index)?;
    (0..N).map(|position| float(values, position)).collect()
}

/// The moments of a single row.
fn single(variables: &[f64]) -> Vec<f64> {
    let spread = |of: &[f64]| {
        if of.iter().all(|it| it.is_finite()) {
            0.0
        } else {
            f64::NAN
        }
    };
    let each = variables.iter().flat_map(|value| [*value, spread(&[*value])]);
    let joint = (variables.len() > 1).then(|| spread(variables));
    [1.0].into_iter().chain(each).chain(joint).collect()
}

/// The moments of two groups together, by the formula of Chan, Golub and LeVeque.
fn combine(a: &[f64], b: &[f64]) -> SqlResult<Datum> {
    let at = |moments: &[f64], position: usize| moments.get(position).copied().unwrap_or_default();
    let (m, n) = (at(a, 0), at(b, 0));
    let is_finite = a.iter().chain(b).all(|moment| moment.is_finite());
    let gap = |sum: usize| at(a, sum) / m - at(b, sum) / n;
    let spread = |x, y| m * n * gap(x) * gap(y) / (m + n);
    let values = a.iter().zip(b).enumerate().map(|(position, (a, b))| {
        let moment = match position {
            _ if m == 0.0 => *b,
            _ if n == 0.0 => *a,
            2 | 4 => a + b + spread(position - 1, position - 1),
            5 => a + b + spread(1, 3),
            _ => a + b,
        };
        check_float(moment, !is_finite, true).map(Datum::Float8)
    });
    Ok(Datum::array(Oid::FLOAT8, values.collect::<SqlResult<_>>()?))
}

fn accumulate(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    combine(&moments::<3>(args, 0)?, &single(&[float(args, 1)?]))
}

/// The moment at a position, divided by the count less `lost` degrees of freedom.
fn mean(args: &[Datum], position: usize, lost: f64, finish: fn(f64) -> f64) -> SqlResult<Datum> {
    let values = state::<3>(args, 0)?;
    Ok(match float(values, 0)? - lost {
        ..=0.0 => Datum::Null,
        count => Datum::Float8(finish(float(values, position)? / count)),
    })
}

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new("booland_statefunc", &[Oid::BOOL; 2], Oid::BOOL, |_, args| {
        Ok(Datum::Bool(boolean(args, 0)? && boolean(args, 1)?))
    }),
    Function::new("boolor_statefunc", &[Oid::BOOL; 2], Oid::BOOL, |_, args| {
        Ok(Datum::Bool(boolean(args, 0)? || boolean(args, 1)?))
    }),
    Function::new("int2_sum", &[Oid::INT8, Oid::INT2], Oid::INT8, integer_sum).with_nulls(),
    Function::new("int4_sum", &[Oid::INT8, Oid::INT4], Oid::INT8, integer_sum).with_nulls(),
    Function::new("int8_sum", &[Oid::NUMERIC, Oid::INT8], Oid::NUMERIC, numeric_sum).with_nulls(),
    Function::new("int4inc", &[Oid::INT4], Oid::INT4, |_, args| {
        to_int4(Some(int(args, 0)? + 1))
    }),
    Function::new("int8inc", &[Oid::INT8], Oid::INT8, increment),
    Function::new("int8inc_any", &[Oid::INT8, Oid::ANY], Oid::INT8, increment),
    Function::new("int8dec", &[Oid::INT8], Oid::INT8, |_, args| {
        to_int8(int(args, 0)?.checked_sub(1))
    }),
    Function::new("numeric_inc", &[Oid::NUMERIC], Oid::NUMERIC, |_, args| {
        add(numeric(args, 0)?, &from_int(1)).map(Datum::Numeric)
    }),
    Function::new("int2_avg_accum", &[INT8S, Oid::INT2], INT8S, integer_accumulate),
    Function::new("int4_avg_accum", &[INT8S, Oid::INT4], INT8S, integer_accumulate),
    Function::new("int8_avg", &[INT8S], Oid::NUMERIC, integer_average),
    Function::new("float4_accum", &[FLOAT8S, Oid::FLOAT4], FLOAT8S, accumulate),
    Function::new("float8_accum", &[FLOAT8S, Oid::FLOAT8], FLOAT8S, accumulate),
    Function::new("float8_combine", &[FLOAT8S; 2], FLOAT8S, |_, args| {
        combine(&moments::<3>(args, 0)?, &moments::<3>(args, 1)?)
    }),
    Function::new(
        "float8_regr_accum",
        &[FLOAT8S, Oid::FLOAT8, Oid::FLOAT8],
        FLOAT8S,
        |_, args| {
            combine(
                &moments::<6>(args, 0)?,
                &single(&[float(args, 2)?, float(args, 1)?]),
            )
        },
    ),
    Function::new("float8_regr_combine", &[FLOAT8S; 2], FLOAT8S, |_, args| {
        combine(&moments::<6>(args, 0)?, &moments::<6>(args, 1)?)
    }),
    Function::new("float8_avg", &[FLOAT8S], Oid::FLOAT8, |_, args| {
        mean(args, 1, 0.0, |it| it)
    }),
    Function::new("float8_var_pop", &[FLOAT8S], Oid::FLOAT8, |_, args| {
        mean(args, 2, 0.0, |it| it)
    }),
    Function::new("float8_var_samp", &[FLOAT8S], Oid::FLOAT8, |_, args| {
        mean(args, 2, 1.0, |it| it)
    }),
    Function::new("float8_stddev_pop", &[FLOAT8S], Oid::FLOAT8, |_, args| {
        mean(args, 2, 0.0, f64::sqrt)
    }),
    Function::new("float8_stddev_samp", &[FLOAT8S], Oid::FLOAT8, |_, args| {
        mean(args, 2, 1.0, f64::sqrt)
    }),
];
