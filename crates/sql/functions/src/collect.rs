//! Aggregate functions that keep their values: lists, and ordered-set aggregates.
//!
//! The rows arrive in the order that ORDER BY in the call demands. For `mode` and the percentiles
//! this is the one of WITHIN GROUP; their direct argument comes first, then the value of the row.

use std::sync::Arc;

use super::aggregates::{fold, strict};
use super::args::{any, check_bytes, int};
use super::datetime::arithmetic::{add, multiply, subtract};
use super::{Accumulator, Aggregate};
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::tick;
use meridian_sql_types::memory::size;
use meridian_sql_types::types::array::check_dimensions;
use meridian_sql_types::types::order::compare;
use meridian_sql_types::value::Array;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

/// string_agg, of texts or bytes. The separator of each row goes before its value.
struct Joined {
    is_text: bool,
    bytes: Option<Vec<u8>>,
}

impl Accumulator for Joined {
    fn add(&mut self, args: &[Datum]) -> SqlResult<()> {
        let content = |index| match any(args, index) {
            Ok(Datum::Text(text)) => Some(text.as_bytes()),
            Ok(Datum::Bytea(bytes)) => Some(bytes.as_ref()),
            _ => None,
        };
        let Some(value) = content(0) else {
            return Ok(());
        };
        match &mut self.bytes {
            None => self.bytes = Some(value.to_vec()),
            Some(joined) => {
                let separator = content(1).unwrap_or_default();
                check_bytes(joined.len() + separator.len() + value.len())?;
                joined.extend_from_slice(separator);
                joined.extend_from_slice(value);
            }
        }
        Ok(())
    }

    fn result(&self, _: &Context) -> SqlResult<Datum> {
        match &self.bytes {
            None => Ok(Datum::Null),
            Some(bytes) if self.is_text => std::str::from_utf8(bytes)
                .map(Datum::text)
                .map_err(|_| SqlError::internal("joined texts are no text")),
            Some(bytes) => Ok(Datum::Bytea(bytes.clone().into())),
        }
    }

    fn bytes(&self) -> usize {
        64 + size::COPIES * self.bytes.as_ref().map_or(0, Vec::len)
    }
}

/// The memory of a value in a list, which grows and is copied for the result.
fn memory(value: &Datum) -> usize {
    tick(8);
    size::heap(value).saturating_add(size::COPIES * size_of::<Datum>())
}

/// array_agg of values that are no arrays.
struct Elements {
    element: Oid,
    values: Vec<Datum>,
    bytes: usize,
}

impl Accumulator for Elements {
    fn add(&mut self, args: &[Datum]) -> SqlResult<()> {
        let value = any(args, 0)?;
        self.bytes += memory(value);
        self.values.push(value.clone());
        Ok(())
    }

    fn result(&self, _: &Context) -> SqlResult<Datum> {
        if self.values.is_empty() {
            return Ok(Datum::Null);
        }
        Ok(Datum::array(self.element, self.values.clone()))
    }

    fn bytes(&self) -> usize {
        64 + self.bytes
    }
}

/// array_agg of arrays of one size, which become an array with a dimension more.
#[derive(Default)]
struct Arrays {
    first: Option<Arc<Array>>,
    count: usize,
    values: Vec<Datum>,
    bytes: usize,
}

impl Accumulator for Arrays {
    fn add(&mut self, args: &[Datum]) -> SqlResult<()> {
        let error = |code, message: &str| Err(SqlError::new(code, message));
        let Datum::Array(array) = any(args, 0)? else {
            return error(state::NULL_VALUE_NOT_ALLOWED, "cannot accumulate null arrays");
        };
        if array.dimensions.is_empty() {
            return error(state::ARRAY_SUBSCRIPT_ERROR, "cannot accumulate empty arrays");
        }
        check_dimensions(array.dimensions.len() + 1)?;
        let first = self.first.get_or_insert_with(|| array.clone());
        if first.dimensions != array.dimensions {
            return error(
                state::ARRAY_SUBSCRIPT_ERROR,
                "cannot accumulate arrays of different dimensionality",
            );
        }
        self.count += 1;
        self.bytes += array.values.iter().map(memory).fold(0, usize::saturating_add);
        self.values.extend_from_slice(&array.values);
        Ok(())
    }

    fn result(&self, _: &Context) -> SqlResult<Datum> {
        let Some(first) = &self.first else {
            return Ok(Datum::Null);
        };
        let mut dimensions = vec![(1, self.count)];
        dimensions.extend_from_slice(&first.dimensions);
        Ok(Datum::shaped(first.element, dimensions, self.values.clone()))
    }

    fn bytes(&self) -> usize {
        64 + self.bytes
    }
}

fn begin_array(types: &[Oid]) -> Box<dyn Accumulator> {
    let element = types.first().copied().unwrap_or(Oid::TEXT);
    if element.element().is_some() {
        return Box::<Arrays>::default();
    }
    Box::new(Elements {
        element,
        values: Vec::new(),
        bytes: 0,
    })
}

/// The value that occurs most often; the first of them if there are several.
#[derive(Default)]
struct Mode {
    current: Datum,
    count: usize,
    best: Datum,
    best_count: usize,
}

impl Accumulator for Mode {
    fn add(&mut self, args: &[Datum]) -> SqlResult<()> {
        let value = any(args, 0)?;
        if self.count > 0 && compare(value, &self.current).is_eq() {
            self.count += 1;
        } else {
            self.current = value.clone();
            self.count = 1;
        }
        if self.count > self.best_count {
            self.best = self.current.clone();
            self.best_count = self.count;
        }
        Ok(())
    }

    fn result(&self, _: &Context) -> SqlResult<Datum> {
        Ok(self.best.clone())
    }
}

/// percentile_cont and percentile_disc.
struct Percentile {
    /// The fraction, or an array of them.
    fraction: Datum,
    values: Vec<Datum>,
    bytes: usize,
    /// Whether values are interpolated.
    is_continuous: bool,
    result_element: Oid,
}

/// The value between two others.
fn interpolate(context: &Context, low: &Datum, high: &Datum, share: f64) -> SqlResult<Datum> {
    if let (Datum::Float8(low), Datum::Float8(high)) = (low, high) {
        return Ok(Datum::Float8(low + share * (high - low)));
    }
    let difference = subtract(context, &[high.clone(), low.clone()])?;
    let part = multiply(context, &[difference, Datum::Float8(share)])?;
    add(context, &[part, low.clone()])
}

impl Percentile {
    fn at(&self, context: &Context, fraction: &Datum) -> SqlResult<Datum> {
        tick(256);
        let Datum::Float8(fraction) = fraction else {
            return Ok(Datum::Null);
        };
        if !(0.0..=1.0).contains(fraction) {
            return Err(SqlError::out_of_range(format!(
                "percentile value {fraction} is not between 0 and 1"
            )));
        }
        let value = |index: f64| self.values.get(index as usize).cloned().unwrap_or_default();
        let count = self.values.len() as f64;
        if !self.is_continuous {
            return Ok(value((fraction * count).ceil().max(1.0) - 1.0));
        }
        let position = fraction * (count - 1.0);
        let (low, high) = (position.floor(), position.ceil());
        if low == high {
            return Ok(value(low));
        }
        interpolate(context, &value(low), &value(high), position - low)
    }
}

impl Accumulator for Percentile {
    fn add(&mut self, args: &[Datum]) -> SqlResult<()> {
        if self.values.is_empty() {
            self.fraction = any(args, 0)?.clone();
        }
        let value = any(args, 1)?;
        self.bytes += memory(value);
        self.values.push(value.clone());
        Ok(())
    }

    fn result(&self, context: &Context) -> SqlResult<Datum> {
        if self.values.is_empty() {
            return Ok(Datum::Null);
        }
        let Datum::Array(fractions) = &self.fraction else {
            return self.at(context, &self.fraction);
        };
        let values = fractions.values.iter().map(|fraction| self.at(context, fraction));
        Ok(fractions.with_values(self.result_element, values.collect::<SqlResult<_>>()?))
    }

    fn bytes(&self) -> usize {
        64 + self.bytes
    }
}

fn percentile(types: &[Oid], is_continuous: bool) -> Box<dyn Accumulator> {
    Box::new(Percentile {
        fraction: Datum::Null,
        values: Vec::new(),
        bytes: 0,
        is_continuous,
        result_element: types.get(1).copied().unwrap_or(Oid::FLOAT8),
    })
}

/// The same aggregate, but not strict: it gets NULLs, too.
const fn with_nulls(mut aggregate: Aggregate) -> Aggregate {
    aggregate.is_strict = false;
    aggregate
}

macro_rules! joined {
    ($type:ident, $is_text:literal) => {
        with_nulls(strict(
            "string_agg",
            &[Oid::$type, Oid::$type],
            Oid::$type,
            |_| {
                Box::new(Joined {
                    is_text: $is_text,
                    bytes: None,
                })
            },
        ))
    };
}

/// Aggregates that keep their values.
pub const LISTS: &[Aggregate] = &[
    joined!(TEXT, true),
    joined!(BYTEA, false),
    with_nulls(strict(
        "array_agg",
        &[Oid::ANYNONARRAY],
        Oid::ANYARRAY,
        begin_array,
    )),
    with_nulls(strict("array_agg", &[Oid::ANYARRAY], Oid::ANYARRAY, begin_array)),
    strict("mode", &[Oid::ANYELEMENT], Oid::ANYELEMENT, |_| {
        Box::<Mode>::default()
    }),
    strict(
        "percentile_cont",
        &[Oid::FLOAT8, Oid::FLOAT8],
        Oid::FLOAT8,
        |types| percentile(types, true),
    ),
    strict(
        "percentile_cont",
        &[Oid::FLOAT8, Oid::INTERVAL],
        Oid::INTERVAL,
        |types| percentile(types, true),
    ),
    strict("percentile_cont", &[FLOATS, Oid::FLOAT8], FLOATS, |types| {
        percentile(types, true)
    }),
    strict("percentile_cont", &[FLOATS, Oid::INTERVAL], Oid(1187), |types| {
        percentile(types, true)
    }),
    strict(
        "percentile_disc",
        &[Oid::FLOAT8, Oid::ANYELEMENT],
        Oid::ANYELEMENT,
        |types| percentile(types, false),
    ),
    strict(
        "percentile_disc",
        &[FLOATS, Oid::ANYELEMENT],
        Oid::ANYARRAY,
        |types| percentile(types, false),
    ),
];

/// Arrays of double precision.
const FLOATS: Oid = Oid(1022);

macro_rules! bits {
    ($($name:literal $combine:expr,)*) => {
        &[$(
            bits!($name, INT2, to_int2, $combine),
            bits!($name, INT4, to_int4, $combine),
            bits!($name, INT8, to_int8, $combine),
        )*]
    };
    ($name:literal, $type:ident, $write:ident, $combine:expr) => {
        strict($name, &[Oid::$type], Oid::$type, |_| {
            fold(|pair| {
                let combine: fn(i64, i64) -> i64 = $combine;
                super::arithmetic::$write(Some(combine(int(pair, 0)?, int(pair, 1)?)))
            })
        })
    };
}

/// bit_and and the like.
pub const BITS: &[Aggregate] = bits! {
    "bit_and" |a, b| a & b,
    "bit_or" |a, b| a | b,
    "bit_xor" |a, b| a ^ b,
};

#[cfg(test)]
mod tests {
    use super::*;

    /// The result for rows that arrive in this order.
    fn aggregate(name: &str, types: &[Oid], rows: &[Vec<Datum>]) -> SqlResult<Datum> {
        let fits = |declared: &Oid, given: &Oid| declared == given || *declared == Oid::ANYELEMENT;
        let found = LISTS.iter().find(|aggregate| {
            aggregate.name == name
                && aggregate.args.len() == types.len()
                && aggregate
                    .args
                    .iter()
                    .zip(types)
                    .all(|(declared, given)| fits(declared, given))
        });
        let mut group = (found.unwrap().begin)(types);
        for row in rows {
            group.add(row)?;
        }
        group.result(&Context::default())
    }

    fn percentile(name: &str, fraction: f64, values: &[f64]) -> Option<f64> {
        let rows: Vec<_> = values
            .iter()
            .map(|value| vec![Datum::Float8(fraction), Datum::Float8(*value)])
            .collect();
        match aggregate(name, &[Oid::FLOAT8, Oid::FLOAT8], &rows).unwrap() {
            Datum::Float8(value) => Some(value),
            _ => None,
        }
    }

    #[test]
    fn percentiles_are_values_or_between_them() {
        let values = [1.0, 2.0, 4.0, 8.0];
        for (fraction, between, value) in [
            (0.0, 1.0, 1.0),
            (0.5, 3.0, 2.0),
            (0.75, 5.0, 4.0),
            (1.0, 8.0, 8.0),
        ] {
            assert_eq!(percentile("percentile_cont", fraction, &values), Some(between));
            assert_eq!(percentile("percentile_disc", fraction, &values), Some(value));
        }
        assert_eq!(percentile("percentile_cont", 0.5, &[]), None);
    }

    #[test]
    fn percentiles_follow_the_order_of_the_rows() {
        assert_eq!(
            percentile("percentile_disc", 0.25, &[4.0, 3.0, 2.0, 1.0]),
            Some(4.0)
        );
    }

    #[test]
    fn a_fraction_above_one_is_refused() {
        let row = vec![Datum::Float8(1.5), Datum::Float8(1.0)];
        let error = aggregate("percentile_cont", &[Oid::FLOAT8, Oid::FLOAT8], &[row]).unwrap_err();
        assert_eq!(error.code, state::NUMERIC_VALUE_OUT_OF_RANGE);
        assert_eq!(error.message, "percentile value 1.5 is not between 0 and 1");
    }

    #[test]
    fn the_first_of_the_most_frequent_values_is_the_mode() {
        let rows: Vec<_> = [1, 2, 2, 3, 3].map(|value| vec![Datum::Int4(value)]).into();
        let mode = aggregate("mode", &[Oid::INT4], &rows).unwrap();
        assert_eq!(mode.as_int(), Some(2));
    }
}
