//! Functions and operators of dates, times and intervals.
//!
//! | module | purpose |
//! |---|---|
//! | `arithmetic` | `+ - * /` |
//! | `parts`, `truncate` | `extract` and `date_part`; `date_trunc` and `date_bin` |
//! | `make` | values from numbers |
//! | `clock` | the present time, AT TIME ZONE, `age`, OVERLAPS |
//! | `template`, `format`, `scan` | `to_char`, `to_date`, `to_timestamp` |

pub mod arithmetic;
pub(crate) mod clock;
mod format;
mod make;
mod parts;
mod scan;
pub(crate) mod template;
mod truncate;

#[cfg(test)]
mod tests;

pub(crate) use scan::strictly;

use super::{Call, Function, Operator, Volatility};
use meridian_sql_types::types::datetime::interval::out_of_range as interval_out_of_range;
use meridian_sql_types::types::datetime::{cast, names};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

const DATE: Oid = Oid::DATE;
const TIME: Oid = Oid::TIME;
const TIMETZ: Oid = Oid::TIMETZ;
const TIMESTAMP: Oid = Oid::TIMESTAMP;
const TIMESTAMPTZ: Oid = Oid::TIMESTAMPTZ;
const INTERVAL: Oid = Oid::INTERVAL;
const TEXT: Oid = Oid::TEXT;
const INT4: Oid = Oid::INT4;
const FLOAT8: Oid = Oid::FLOAT8;
const BOOL: Oid = Oid::BOOL;
const NUMERIC: Oid = Oid::NUMERIC;

/// The error for arguments of other types than the table names, which the binder must not pass.
fn unexpected(args: &[Datum]) -> SqlError {
    SqlError::internal(format!("unexpected arguments: {args:?}"))
}

/// The error for the name of a part that does not exist.
fn not_recognized(name: &str, ty: Oid) -> SqlError {
    let ty = ty.built_in().map_or("", |found| found.sql_name);
    SqlError::invalid_value(format!("unit \"{name}\" not recognized for type {ty}"))
}

/// The error for a part that a type does not have.
fn not_supported(name: &str, ty: Oid) -> SqlError {
    let ty = ty.built_in().map_or("", |found| found.sql_name);
    SqlError::no_feature(format!("unit \"{name}\" not supported for type {ty}"))
}

const fn immutable(name: &'static str, args: &'static [Oid], result: Oid, call: Call) -> Function {
    Function::new(name, args, result, call)
}

/// A stable function: it depends on the session's time zone or on the present time.
const fn stable(name: &'static str, args: &'static [Oid], result: Oid, call: Call) -> Function {
    Function::new(name, args, result, call).volatility(Volatility::Stable)
}

/// Starts or ends may be NULL.
const fn overlaps(args: &'static [Oid]) -> Function {
    immutable("overlaps", args, BOOL, clock::overlaps).with_nulls()
}

const TIMESTAMP_FIELDS: &[&str] = &["year", "month", "mday", "hour", "min", "sec", "timezone"];

/// Casts are functions, too: `date(now())`.
fn convert<const TO: u32>(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let value = match args {
        [Datum::Date(_), Datum::Time(_) | Datum::TimeTz(..)] => arithmetic::add(context, args)?,
        [value] => value.clone(),
        _ => return Err(unexpected(args)),
    };
    cast(&value, Oid(TO), context).unwrap_or_else(|| Err(unexpected(args)))
}

/// The functions.
pub const FUNCTIONS: &[Function] = &[
    stable("now", &[], TIMESTAMPTZ, clock::now),
    stable("transaction_timestamp", &[], TIMESTAMPTZ, clock::now),
    stable(
        "statement_timestamp",
        &[],
        TIMESTAMPTZ,
        clock::statement_timestamp,
    ),
    stable("clock_timestamp", &[], TIMESTAMPTZ, clock::clock_timestamp).volatility(Volatility::Volatile),
    stable("timeofday", &[], TEXT, clock::timeofday).volatility(Volatility::Volatile),
    stable("age", &[TIMESTAMP], INTERVAL, clock::age),
    stable("age", &[TIMESTAMPTZ], INTERVAL, clock::age),
    immutable("age", &[TIMESTAMP, TIMESTAMP], INTERVAL, clock::age),
    // PostgreSQL calls it immutable, although it depends on the time zone.
    Function::new("age", &[TIMESTAMPTZ, TIMESTAMPTZ], INTERVAL, clock::age),
    immutable("isfinite", &[DATE], BOOL, clock::isfinite),
    immutable("isfinite", &[TIMESTAMP], BOOL, clock::isfinite),
    immutable("isfinite", &[TIMESTAMPTZ], BOOL, clock::isfinite),
    immutable("isfinite", &[INTERVAL], BOOL, clock::isfinite),
    immutable("timezone", &[TEXT, TIMESTAMP], TIMESTAMPTZ, clock::timezone),
    immutable("timezone", &[TEXT, TIMESTAMPTZ], TIMESTAMP, clock::timezone),
    stable("timezone", &[TEXT, TIMETZ], TIMETZ, clock::timezone),
    immutable("timezone", &[INTERVAL, TIMESTAMP], TIMESTAMPTZ, clock::timezone),
    immutable("timezone", &[INTERVAL, TIMESTAMPTZ], TIMESTAMP, clock::timezone),
    immutable("timezone", &[INTERVAL, TIMETZ], TIMETZ, clock::timezone),
    overlaps(&[TIME, TIME, TIME, TIME]),
    overlaps(&[TIME, TIME, TIME, INTERVAL]),
    overlaps(&[TIME, INTERVAL, TIME, TIME]),
    overlaps(&[TIME, INTERVAL, TIME, INTERVAL]),
    overlaps(&[TIMETZ, TIMETZ, TIMETZ, TIMETZ]),
    overlaps(&[TIMESTAMP, TIMESTAMP, TIMESTAMP, TIMESTAMP]),
    overlaps(&[TIMESTAMP, TIMESTAMP, TIMESTAMP, INTERVAL]),
    overlaps(&[TIMESTAMP, INTERVAL, TIMESTAMP, TIMESTAMP]),
    overlaps(&[TIMESTAMP, INTERVAL, TIMESTAMP, INTERVAL]),
    overlaps(&[TIMESTAMPTZ, TIMESTAMPTZ, TIMESTAMPTZ, TIMESTAMPTZ]),
    overlaps(&[TIMESTAMPTZ, TIMESTAMPTZ, TIMESTAMPTZ, INTERVAL]).volatility(Volatility::Stable),
    overlaps(&[TIMESTAMPTZ, INTERVAL, TIMESTAMPTZ, TIMESTAMPTZ]).volatility(Volatility::Stable),
    overlaps(&[TIMESTAMPTZ, INTERVAL, TIMESTAMPTZ, INTERVAL]).volatility(Volatility::Stable),
    immutable("extract", &[TEXT, DATE], NUMERIC, parts::extract),
    immutable("extract", &[TEXT, TIME], NUMERIC, parts::extract),
    immutable("extract", &[TEXT, TIMETZ], NUMERIC, parts::extract),
    immutable("extract", &[TEXT, TIMESTAMP], NUMERIC, parts::extract),
    stable("extract", &[TEXT, TIMESTAMPTZ], NUMERIC, parts::extract),
    immutable("extract", &[TEXT, INTERVAL], NUMERIC, parts::extract),
    immutable("date_part", &[TEXT, DATE], FLOAT8, parts::date_part),
    immutable("date_part", &[TEXT, TIME], FLOAT8, parts::date_part),
    immutable("date_part", &[TEXT, TIMETZ], FLOAT8, parts::date_part),
    immutable("date_part", &[TEXT, TIMESTAMP], FLOAT8, parts::date_part),
    stable("date_part", &[TEXT, TIMESTAMPTZ], FLOAT8, parts::date_part),
    immutable("date_part", &[TEXT, INTERVAL], FLOAT8, parts::date_part),
    immutable("date_trunc", &[TEXT, TIMESTAMP], TIMESTAMP, truncate::date_trunc),
    stable(
        "date_trunc",
        &[TEXT, TIMESTAMPTZ],
        TIMESTAMPTZ,
        truncate::date_trunc,
    ),
    stable(
        "date_trunc",
        &[TEXT, TIMESTAMPTZ, TEXT],
        TIMESTAMPTZ,
        truncate::date_trunc,
    ),
    immutable("date_trunc", &[TEXT, INTERVAL], INTERVAL, truncate::date_trunc),
    immutable(
        "date_bin",
        &[INTERVAL, TIMESTAMP, TIMESTAMP],
        TIMESTAMP,
        truncate::date_bin,
    ),
    immutable(
        "date_bin",
        &[INTERVAL, TIMESTAMPTZ, TIMESTAMPTZ],
        TIMESTAMPTZ,
        truncate::date_bin,
    ),
    immutable("make_date", &[INT4, INT4, INT4], DATE, make::make_date).named(&["year", "month", "day"], &[]),
    immutable("make_time", &[INT4, INT4, FLOAT8], TIME, make::make_time).named(&["hour", "min", "sec"], &[]),
    immutable(
        "make_timestamp",
        &[INT4, INT4, INT4, INT4, INT4, FLOAT8],
        TIMESTAMP,
        make::make_timestamp,
    )
    .named(TIMESTAMP_FIELDS, &[]),
    stable(
        "make_timestamptz",
        &[INT4, INT4, INT4, INT4, INT4, FLOAT8],
        TIMESTAMPTZ,
        make::make_timestamptz,
    )
    .named(TIMESTAMP_FIELDS, &[]),
    stable(
        "make_timestamptz",
        &[INT4, INT4, INT4, INT4, INT4, FLOAT8, TEXT],
        TIMESTAMPTZ,
        make::make_timestamptz,
    )
    .named(TIMESTAMP_FIELDS, &[]),
    immutable(
        "make_interval",
        &[INT4, INT4, INT4, INT4, INT4, INT4, FLOAT8],
        INTERVAL,
        make::make_interval,
    )
    .named(
        &["years", "months", "weeks", "days", "hours", "mins", "secs"],
        &["0"; 7],
    ),
    immutable("justify_days", &[INTERVAL], INTERVAL, make::justify_days),
    immutable("justify_hours", &[INTERVAL], INTERVAL, make::justify_hours),
    immutable("justify_interval", &[INTERVAL], INTERVAL, make::justify_interval),
    immutable("to_timestamp", &[FLOAT8], TIMESTAMPTZ, make::from_epoch),
    stable("to_timestamp", &[TEXT, TEXT], TIMESTAMPTZ, scan::to_timestamp),
    stable("to_date", &[TEXT, TEXT], DATE, scan::to_date),
    stable("to_char", &[TIMESTAMP, TEXT], TEXT, format::to_char),
    stable("to_char", &[TIMESTAMPTZ, TEXT], TEXT, format::to_char),
    stable("to_char", &[INTERVAL, TEXT], TEXT, format::to_char),
    immutable("date", &[TIMESTAMP], DATE, convert::<{ DATE.0 }>),
    stable("date", &[TIMESTAMPTZ], DATE, convert::<{ DATE.0 }>),
    immutable("time", &[TIMESTAMP], TIME, convert::<{ TIME.0 }>),
    stable("time", &[TIMESTAMPTZ], TIME, convert::<{ TIME.0 }>),
    immutable("time", &[INTERVAL], TIME, convert::<{ TIME.0 }>),
    immutable("time", &[TIMETZ], TIME, convert::<{ TIME.0 }>),
    stable("timetz", &[TIME], TIMETZ, convert::<{ TIMETZ.0 }>),
    stable("timetz", &[TIMESTAMPTZ], TIMETZ, convert::<{ TIMETZ.0 }>),
    immutable("timestamp", &[DATE], TIMESTAMP, convert::<{ TIMESTAMP.0 }>),
    immutable("timestamp", &[DATE, TIME], TIMESTAMP, convert::<{ TIMESTAMP.0 }>),
    stable("timestamp", &[TIMESTAMPTZ], TIMESTAMP, convert::<{ TIMESTAMP.0 }>),
    stable("timestamptz", &[DATE], TIMESTAMPTZ, convert::<{ TIMESTAMPTZ.0 }>),
    stable(
        "timestamptz",
        &[DATE, TIME],
        TIMESTAMPTZ,
        convert::<{ TIMESTAMPTZ.0 }>,
    ),
    immutable(
        "timestamptz",
        &[DATE, TIMETZ],
        TIMESTAMPTZ,
        convert::<{ TIMESTAMPTZ.0 }>,
    ),
    stable(
        "timestamptz",
        &[TIMESTAMP],
        TIMESTAMPTZ,
        convert::<{ TIMESTAMPTZ.0 }>,
    ),
    immutable("interval", &[TIME], INTERVAL, convert::<{ INTERVAL.0 }>),
];

const fn plus(left: Oid, right: Oid, result: Oid) -> Operator {
    Operator::binary("+", left, right, result, arithmetic::add)
}

const fn minus(left: Oid, right: Oid, result: Oid) -> Operator {
    Operator::binary("-", left, right, result, arithmetic::subtract)
}

/// The operators.
pub const OPERATORS: &[Operator] = &[
    plus(DATE, INT4, DATE),
    plus(INT4, DATE, DATE),
    plus(DATE, TIME, TIMESTAMP),
    plus(TIME, DATE, TIMESTAMP),
    plus(DATE, TIMETZ, TIMESTAMPTZ),
    plus(TIMETZ, DATE, TIMESTAMPTZ),
    plus(DATE, INTERVAL, TIMESTAMP),
    plus(INTERVAL, DATE, TIMESTAMP),
    plus(TIME, INTERVAL, TIME),
    plus(INTERVAL, TIME, TIME),
    plus(TIMETZ, INTERVAL, TIMETZ),
    plus(INTERVAL, TIMETZ, TIMETZ),
    plus(TIMESTAMP, INTERVAL, TIMESTAMP),
    plus(INTERVAL, TIMESTAMP, TIMESTAMP),
    plus(TIMESTAMPTZ, INTERVAL, TIMESTAMPTZ).stable(),
    plus(INTERVAL, TIMESTAMPTZ, TIMESTAMPTZ).stable(),
    plus(INTERVAL, INTERVAL, INTERVAL),
    minus(DATE, INT4, DATE),
    minus(DATE, DATE, INT4),
    minus(DATE, INTERVAL, TIMESTAMP),
    minus(TIME, TIME, INTERVAL),
    minus(TIME, INTERVAL, TIME),
    minus(TIMETZ, INTERVAL, TIMETZ),
    minus(TIMESTAMP, TIMESTAMP, INTERVAL),
    minus(TIMESTAMP, INTERVAL, TIMESTAMP),
    minus(TIMESTAMPTZ, TIMESTAMPTZ, INTERVAL),
    minus(TIMESTAMPTZ, INTERVAL, TIMESTAMPTZ).stable(),
    minus(INTERVAL, INTERVAL, INTERVAL),
    Operator::prefix("-", INTERVAL, INTERVAL, arithmetic::subtract),
    Operator::binary("*", INTERVAL, FLOAT8, INTERVAL, arithmetic::multiply),
    Operator::binary("*", FLOAT8, INTERVAL, INTERVAL, arithmetic::multiply),
    Operator::binary("/", INTERVAL, FLOAT8, INTERVAL, arithmetic::divide),
];
