//! Arithmetic, comparisons and methods of jsonpath.

use std::borrow::Cow;
use std::cmp::Ordering;

use bigdecimal::{RoundingMode, ToPrimitive};

use super::evaluate::{Failure, fail};
use super::moments::{Moment, string};
use crate::json::lookup::name_of;
use crate::numeric;
use meridian_sql_types::Context;
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::tick;
use meridian_sql_types::types::float::parse_f64;
use meridian_sql_types::types::jsonpath::tree::Method;
use meridian_sql_types::types::numeric::from_f64;
use meridian_sql_types::value::{Json, Numeric};

/// Compares two values with an operator; `None` if they cannot be compared. `zone`: the session, if
/// its time zone may be used.
pub fn compare(symbol: &str, a: &Json, b: &Json, zone: Option<&Context>) -> Result<Option<bool>, Failure> {
    let order = match (a, b) {
        (Json::Null, Json::Null) => Some(Ordering::Equal),
        // null differs from all others, and is neither less nor greater.
        (Json::Null, _) | (_, Json::Null) => return Ok(Some(symbol == "!=")),
        (Json::Bool(a), Json::Bool(b)) => Some(a.cmp(b)),
        (Json::Number(a), Json::Number(b)) => Some(a.cmp(b)),
        _ => match Moment::of(a).zip(Moment::of(b)) {
            Some((a, b)) => a.compare(b, zone)?,
            None => string(a).zip(string(b)).map(|(a, b)| a.cmp(b)),
        },
    };
    Ok(order.map(|order| match symbol {
        "==" => order.is_eq(),
        "!=" => order.is_ne(),
        "<" => order.is_lt(),
        "<=" => order.is_le(),
        ">" => order.is_gt(),
        _ => order.is_ge(),
    }))
}

/// Applies a sign to a number.
pub fn signed<'a>(symbol: &str, item: Cow<'a, Json>) -> Result<Cow<'a, Json>, Failure> {
    tick(item.steps());
    match item.as_ref() {
        Json::Number(value) if symbol == "-" => Ok(Cow::Owned(Json::Number(-value))),
        Json::Number(_) => Ok(item),
        _ => fail(
            state::SQL_JSON_NUMBER_NOT_FOUND,
            format!("operand of unary jsonpath operator {symbol} is not a numeric value"),
        ),
    }
}

/// Computes `+ - * / %`. Each side must be a single number.
pub fn calculate(symbol: &str, left: &[Cow<'_, Json>], right: &[Cow<'_, Json>]) -> Result<Json, Failure> {
    tick(left.iter().chain(right).map(|item| item.steps()).sum());
    let single = |items: &[Cow<'_, Json>], side| match items {
        [item] if matches!(**item, Json::Number(_)) => match item.as_ref() {
            Json::Number(number) => Ok(Numeric::Finite(number.clone())),
            _ => Ok(Numeric::NaN),
        },
        _ => fail(
            state::SINGLETON_SQL_JSON_ITEM_REQUIRED,
            format!("{side} operand of jsonpath operator {symbol} is not a single numeric value"),
        ),
    };
    let (left, right) = (single(left, "left")?, single(right, "right")?);
    let result = match symbol {
        "+" => numeric::add(&left, &right),
        "-" => numeric::subtract(&left, &right),
        "*" => numeric::multiply(&left, &right),
        "/" => numeric::divide(&left, &right),
        _ => numeric::remainder(&left, &right),
    };
    match result.map_err(Failure::Data)? {
        Numeric::Finite(number) => Ok(Json::Number(number)),
        _ => Err(Failure::Data(numeric::overflow())),
    }
}

/// Calls a method.
pub fn call(method: Method, item: Cow<'_, Json>, is_lax: bool) -> Result<Cow<'_, Json>, Failure> {
    tick(item.steps());
    let name = method.name();
    let value = match (method, item.as_ref()) {
        (Method::Type, value) => {
            Json::String(Moment::of(value).map_or(name_of(value), Moment::type_name).into())
        }
        (Method::Size, Json::Array(values)) => {
            Json::Number(u64::try_from(values.len()).unwrap_or(u64::MAX).into())
        }
        (Method::Size, _) if is_lax => Json::Number(1.into()),
        (Method::Size, _) => {
            return fail(
                state::SQL_JSON_ARRAY_NOT_FOUND,
                format!("jsonpath item method .{name}() can only be applied to an array"),
            );
        }
        (Method::Abs, Json::Number(number)) => Json::Number(number.abs()),
        (Method::Floor, Json::Number(number)) => {
            Json::Number(number.with_scale_round(0, RoundingMode::Floor))
        }
        (Method::Ceiling, Json::Number(number)) => {
            Json::Number(number.with_scale_round(0, RoundingMode::Ceiling))
        }
        (Method::Double, Json::Number(number)) => {
            if !number.to_f64().is_some_and(f64::is_finite) {
                return fail(
                    state::NON_NUMERIC_SQL_JSON_ITEM,
                    format!(
                        "numeric argument of jsonpath item method .{name}() is out of range for type \
                         double precision"
                    ),
                );
            }
            return Ok(item);
        }
        (Method::Double, value @ Json::String(text)) if string(value).is_some() => {
            match parse_f64(text).and_then(from_f64) {
                Ok(Numeric::Finite(number)) => Json::Number(number),
                _ => {
                    return fail(
                        state::NON_NUMERIC_SQL_JSON_ITEM,
                        format!(
                            "string argument of jsonpath item method .{name}() is not a valid representation \
                             of a double precision number"
                        ),
                    );
                }
            }
        }
        (Method::Double, _) => {
            return fail(
                state::NON_NUMERIC_SQL_JSON_ITEM,
                format!("jsonpath item method .{name}() can only be applied to a string or numeric value"),
            );
        }
        _ => {
            return fail(
                state::NON_NUMERIC_SQL_JSON_ITEM,
                format!("jsonpath item method .{name}() can only be applied to a numeric value"),
            );
        }
    };
    Ok(Cow::Owned(value))
}
