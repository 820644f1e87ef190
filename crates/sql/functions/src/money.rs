//! The arithmetic of `money` and of `pg_lsn`.

use meridian_sql_types::types::numeric::{out_of_range, round};
use meridian_sql_types::types::opaque::lsn::lsn;
use meridian_sql_types::types::opaque::money;
use meridian_sql_types::value::Numeric;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};
use num_traits::ToPrimitive;

use crate::aggregates::{fold, strict};
use crate::args::{any, float, numeric, opaque};
use crate::arithmetic::{product, quotient, ratio};
use crate::numeric::{add, from_int, subtract};
use crate::{Aggregate, Function, Operator};

fn cents(args: &[Datum], index: usize) -> SqlResult<i64> {
    opaque(args, index).map(money::cents)
}

fn amount(cents: Option<i64>) -> SqlResult<Datum> {
    cents.map(money::datum).ok_or_else(|| out_of_range("money"))
}

fn sum(args: &[Datum]) -> SqlResult<Datum> {
    amount(cents(args, 0)?.checked_add(cents(args, 1)?))
}

/// The amount at one position times the number at the other.
fn multiply(args: &[Datum], at: usize) -> SqlResult<Datum> {
    let cents = cents(args, at)?;
    amount(match any(args, 1 - at)?.as_int() {
        Some(factor) => cents.checked_mul(factor),
        None => {
            let (cents, factor) = (cents as f64, float(args, 1 - at)?);
            product(cents, factor, cents * factor)?.round_ties_even().to_i64()
        }
    })
}

/// A division by an integer truncates, and any other rounds.
fn divide(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let cents = cents(args, 0)?;
    amount(match any(args, 1)?.as_int() {
        Some(divisor) => quotient(cents, divisor)?,
        None => {
            let (cents, divisor) = (cents as f64, float(args, 1)?);
            ratio(cents, divisor, cents / divisor)?.round_ties_even().to_i64()
        }
    })
}

const ONES: &str = "zero one two three four five six seven eight nine ten eleven twelve thirteen fourteen \
    fifteen sixteen seventeen eighteen nineteen";
const TENS: &str = "- - twenty thirty forty fifty sixty seventy eighty ninety";
const THOUSANDS: [&str; 6] = [
    "",
    " thousand ",
    " million ",
    " billion ",
    " trillion ",
    " quadrillion ",
];

/// A number below 1,000 in English.
fn words(number: u64) -> String {
    let word = |list: &str, index: u64| list.split(' ').nth(index as usize).unwrap_or_default().to_owned();
    match (number / 100, number % 100) {
        (0, rest @ ..20) => word(ONES, rest),
        (0, rest) if rest.is_multiple_of(10) => word(TENS, rest / 10),
        (0, rest) => format!("{} {}", word(TENS, rest / 10), word(ONES, rest % 10)),
        (hundreds, 0) => format!("{} hundred", words(hundreds)),
        (hundreds, rest @ ..20) => format!("{} hundred and {}", words(hundreds), words(rest)),
        (hundreds, rest) => format!("{} hundred {}", words(hundreds), words(rest)),
    }
}

fn cash_words(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let total = cents(args, 0)?;
    let (dollars, cents) = (total.unsigned_abs() / 100, total.unsigned_abs() % 100);
    let mut text = String::from(if total < 0 { "minus " } else { "" });
    for (power, name) in THOUSANDS.iter().enumerate().rev() {
        let group = dollars / 1_000_u64.pow(power as u32) % 1_000;
        if group > 0 || dollars == 0 && power == 0 {
            text += &format!("{}{name}", words(group));
        }
    }
    let plural = |number| if number == 1 { "" } else { "s" };
    text += &format!(
        " dollar{} and {} cent{}",
        plural(dollars),
        words(cents),
        plural(cents)
    );
    if let Some(first) = text.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    Ok(Datum::text(text))
}

fn position(args: &[Datum], index: usize) -> SqlResult<Numeric> {
    Ok(from_int(u64::from_be_bytes(
        opaque(args, index)?.try_into().unwrap_or_default(),
    )))
}

fn to_lsn(number: &Numeric) -> SqlResult<Datum> {
    let Numeric::Finite(number) = number else {
        let what = "cannot convert NaN or infinity to pg_lsn";
        return Err(SqlError::no_feature(what));
    };
    let position = round(number, 0).to_u64();
    let position = position.ok_or_else(|| SqlError::invalid_value("pg_lsn out of range"))?;
    Ok(lsn(position))
}

fn lsn_difference(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    subtract(&position(args, 0)?, &position(args, 1)?).map(Datum::Numeric)
}

macro_rules! scaling {
    ($($type:ident)*) => {
        &[$(
            Operator::binary("*", Oid::MONEY, Oid::$type, Oid::MONEY, |_, args| multiply(args, 0)),
            Operator::binary("*", Oid::$type, Oid::MONEY, Oid::MONEY, |_, args| multiply(args, 1)),
            Operator::binary("/", Oid::MONEY, Oid::$type, Oid::MONEY, divide),
        )*]
    };
}

pub(super) const SCALING: &[Operator] = scaling!(INT2 INT4 INT8 FLOAT4 FLOAT8);

pub(super) const OPERATORS: &[Operator] = &[
    Operator::binary("+", Oid::MONEY, Oid::MONEY, Oid::MONEY, |_, args| sum(args)),
    Operator::binary("-", Oid::MONEY, Oid::MONEY, Oid::MONEY, |_, args| {
        amount(cents(args, 0)?.checked_sub(cents(args, 1)?))
    }),
    Operator::binary("/", Oid::MONEY, Oid::MONEY, Oid::FLOAT8, |_, args| {
        let (a, b) = (cents(args, 0)? as f64, cents(args, 1)? as f64);
        ratio(a, b, a / b).map(Datum::Float8)
    }),
    Operator::binary("+", Oid::PG_LSN, Oid::NUMERIC, Oid::PG_LSN, |_, args| {
        to_lsn(&add(&position(args, 0)?, numeric(args, 1)?)?)
    }),
    Operator::binary("+", Oid::NUMERIC, Oid::PG_LSN, Oid::PG_LSN, |_, args| {
        to_lsn(&add(numeric(args, 0)?, &position(args, 1)?)?)
    }),
    Operator::binary("-", Oid::PG_LSN, Oid::NUMERIC, Oid::PG_LSN, |_, args| {
        to_lsn(&subtract(&position(args, 0)?, numeric(args, 1)?)?)
    }),
    Operator::binary("-", Oid::PG_LSN, Oid::PG_LSN, Oid::NUMERIC, lsn_difference),
];

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new("cash_words", &[Oid::MONEY], Oid::TEXT, cash_words),
    Function::new("pg_lsn", &[Oid::NUMERIC], Oid::PG_LSN, |_, args| {
        to_lsn(numeric(args, 0)?)
    }),
    Function::new("pg_wal_lsn_diff", &[Oid::PG_LSN; 2], Oid::NUMERIC, lsn_difference),
];

pub(super) const AGGREGATES: &[Aggregate] = &[strict("sum", &[Oid::MONEY], Oid::MONEY, |_| fold(sum))];
