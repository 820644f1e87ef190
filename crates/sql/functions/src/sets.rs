//! Set-returning functions. The rows are computed lazily, so a long series needs no memory.

use std::cmp::Ordering;
use std::iter::successors;

use super::args::{any, array, boolean, int, numeric};
use super::arrays::{dimension, upper};
use super::datetime::arithmetic;
use super::numeric::{add, sign};
use super::{Rows, SetFunction, array_search};
use meridian_sql_types::types::order::compare;
use meridian_sql_types::value::{Interval, Numeric};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

fn no_step() -> SqlError {
    SqlError::invalid_value("step size cannot equal zero")
}

/// Rows with one column.
fn rows(values: impl Iterator<Item = Datum> + Send + 'static) -> Rows {
    Box::new(values.map(|value| Ok(vec![value])))
}

/// A series of integers. It ends where the type does.
fn integers(args: &[Datum], make: fn(i64) -> Option<Datum>) -> SqlResult<Rows> {
    let (start, stop) = (int(args, 0)?, int(args, 1)?);
    let step = if args.len() > 2 { int(args, 2)? } else { 1 };
    if step == 0 {
        return Err(no_step());
    }
    let series = successors(Some(start), move |value| value.checked_add(step))
        .take_while(move |value| if step > 0 { *value <= stop } else { *value >= stop });
    Ok(rows(series.map_while(make)))
}

fn numerics(_: &Context, args: &[Datum]) -> SqlResult<Rows> {
    let one = super::numeric::from_int(1);
    let (start, stop) = (numeric(args, 0)?, numeric(args, 1)?);
    let step = if args.len() > 2 { numeric(args, 2)? } else { &one };
    for (value, name) in [(start, "start value"), (stop, "stop value"), (step, "step size")] {
        match value {
            Numeric::Finite(_) => {}
            Numeric::NaN => return Err(SqlError::invalid_value(format!("{name} cannot be NaN"))),
            _ => return Err(SqlError::invalid_value(format!("{name} cannot be infinity"))),
        }
    }
    if sign(step) == 0 {
        return Err(no_step());
    }
    let end = if sign(step) > 0 {
        Ordering::Greater
    } else {
        Ordering::Less
    };
    let (step, stop) = (step.clone(), Datum::Numeric(stop.clone()));
    let series = successors(Some(start.clone()), move |value| add(value, &step).ok())
        .map(Datum::Numeric)
        .take_while(move |value| compare(value, &stop) != end);
    Ok(rows(series))
}

/// A series of timestamps of either type.
pub(crate) fn timestamps(context: &Context, args: &[Datum]) -> SqlResult<Rows> {
    let (start, stop, step) = (
        any(args, 0)?.clone(),
        any(args, 1)?.clone(),
        any(args, 2)?.clone(),
    );
    let end = compare(&step, &Datum::Interval(Interval::default()));
    if end == Ordering::Equal {
        return Err(no_step());
    }
    if matches!(step, Datum::Interval(step) if !step.is_finite()) {
        return Err(SqlError::invalid_value("step size cannot be infinite"));
    }
    let context = context.clone();
    let series = successors(Some(Ok(start)), move |value| {
        let value = value.as_ref().ok()?.clone();
        Some(arithmetic::add(&context, &[value, step.clone()]))
    })
    .take_while(move |value| !matches!(value, Ok(value) if compare(value, &stop) == end));
    Ok(Box::new(series.map(|value| value.map(|value| vec![value]))))
}

fn unnest(_: &Context, args: &[Datum]) -> SqlResult<Rows> {
    let array = array(args, 0)?.clone();
    Ok(rows((0..array.values.len()).map(move |index| {
        array.values.get(index).cloned().unwrap_or_default()
    })))
}

fn subscripts(_: &Context, args: &[Datum]) -> SqlResult<Rows> {
    let Some(dimension) = dimension(args)? else {
        return Ok(rows(std::iter::empty()));
    };
    let subscripts = dimension.0..=upper(dimension);
    Ok(if args.len() > 2 && boolean(args, 2)? {
        rows(subscripts.rev().map(Datum::Int4))
    } else {
        rows(subscripts.map(Datum::Int4))
    })
}

/// The elements with their numbers from 1. The view `information_schema.key_column_usage` and the
/// JDBC driver use it.
fn expand(_: &Context, args: &[Datum]) -> SqlResult<Rows> {
    let array = array(args, 0)?.clone();
    Ok(Box::new((0..array.values.len()).map(move |index| {
        let value = array.values.get(index).cloned().unwrap_or_default();
        Ok(vec![value, super::strings::size(index + 1)?])
    })))
}

fn string_to_table(context: &Context, args: &[Datum]) -> SqlResult<Rows> {
    Ok(rows(
        array_search::split(context, args)?
            .unwrap_or_default()
            .into_iter(),
    ))
}

/// Splits each `name=value` of an array.
fn options(_: &Context, args: &[Datum]) -> SqlResult<Rows> {
    let row = |option: Datum| {
        Ok(match option.as_text().and_then(|text| text.split_once('=')) {
            Some((name, value)) => vec![Datum::text(name), Datum::text(value)],
            None => vec![option, Datum::Null],
        })
    };
    Ok(Box::new(array(args, 0)?.values.clone().into_iter().map(row)))
}

macro_rules! series {
    ($type:ident, $call:expr) => {
        [
            SetFunction::new(
                "generate_series",
                &[Oid::$type, Oid::$type],
                &[("", Oid::$type)],
                $call,
            ),
            SetFunction::new(
                "generate_series",
                &[Oid::$type, Oid::$type, Oid::$type],
                &[("", Oid::$type)],
                $call,
            ),
        ]
    };
}

macro_rules! time_series {
    ($type:ident) => {
        SetFunction::new(
            "generate_series",
            &[Oid::$type, Oid::$type, Oid::INTERVAL],
            &[("", Oid::$type)],
            timestamps,
        )
    };
}

/// Series, and the contents of arrays and texts.
pub const SETS: &[&[SetFunction]] = &[
    &series!(INT4, |_, args| integers(args, |value| {
        i32::try_from(value).ok().map(Datum::Int4)
    })),
    &series!(INT8, |_, args| integers(args, |value| Some(Datum::Int8(value)))),
    &series!(NUMERIC, numerics),
    &[
        time_series!(TIMESTAMP),
        time_series!(TIMESTAMPTZ),
        SetFunction::new("unnest", &[Oid::ANYARRAY], &[("", Oid::ANYELEMENT)], unnest),
        SetFunction::new(
            "_pg_expandarray",
            &[Oid::ANYARRAY],
            &[("x", Oid::ANYELEMENT), ("n", Oid::INT4)],
            expand,
        ),
        SetFunction::new(
            "generate_subscripts",
            &[Oid::ANYARRAY, Oid::INT4],
            &[("", Oid::INT4)],
            subscripts,
        ),
        SetFunction::new(
            "generate_subscripts",
            &[Oid::ANYARRAY, Oid::INT4, Oid::BOOL],
            &[("", Oid::INT4)],
            subscripts,
        ),
        SetFunction::new(
            "pg_options_to_table",
            &[Oid(1009)],
            &[("option_name", Oid::TEXT), ("option_value", Oid::TEXT)],
            options,
        ),
        SetFunction::new(
            "string_to_table",
            &[Oid::TEXT, Oid::TEXT],
            &[("", Oid::TEXT)],
            string_to_table,
        )
        .with_nulls(),
        SetFunction::new(
            "string_to_table",
            &[Oid::TEXT, Oid::TEXT, Oid::TEXT],
            &[("", Oid::TEXT)],
            string_to_table,
        )
        .with_nulls(),
    ],
];

#[cfg(test)]
mod tests {
    use super::*;

    fn call(name: &str, args: &[Datum], types: &[Oid]) -> SqlResult<Rows> {
        let function = SETS.iter().copied().flatten();
        let function = function
            .into_iter()
            .find(|set| set.name == name && set.args == types);
        (function.unwrap().call)(&Context::default(), args)
    }

    #[test]
    fn long_series_need_no_memory() {
        let args = [Datum::Int8(1), Datum::Int8(i64::MAX)];
        let mut rows = call("generate_series", &args, &[Oid::INT8, Oid::INT8]).unwrap();
        assert_eq!(rows.nth(2).unwrap().unwrap()[0].as_int(), Some(3));
    }

    #[test]
    fn timestamps_follow_the_calendar() {
        // 2000-01-31 to 2000-05-01, by months.
        let day = 86_400_000_000;
        let month = Interval {
            months: 1,
            ..Interval::default()
        };
        let args = [
            Datum::Timestamp(30 * day),
            Datum::Timestamp(121 * day),
            Datum::Interval(month),
        ];
        let types = [Oid::TIMESTAMP, Oid::TIMESTAMP, Oid::INTERVAL];
        let days: Vec<_> = call("generate_series", &args, &types)
            .unwrap()
            .map(|row| match row.unwrap()[0] {
                Datum::Timestamp(micros) => micros / day,
                ref other => panic!("{other:?}"),
            })
            .collect();
        // 31 January, then the 29th of each month, because February has no more days.
        assert_eq!(days, [30, 59, 88, 119]);
    }
}
