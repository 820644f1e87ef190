//! The aggregates count, sum, avg, min and max.

use std::cmp::Ordering;

use super::args::{any, float, float4};
use super::arithmetic::check_float;
use super::datetime::arithmetic::{add_intervals, divide};
use super::{Accumulator, Aggregate, ExactSum};
use meridian_sql_types::memory::size;
use meridian_sql_types::types::order::compare;
use meridian_sql_types::value::Interval;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

/// count and regr_count
#[derive(Default)]
pub(super) struct Count(i64);

impl Accumulator for Count {
    fn add(&mut self, _: &[Datum]) -> SqlResult<()> {
        self.0 += 1;
        Ok(())
    }

    fn result(&self, _: &Context) -> SqlResult<Datum> {
        Ok(Datum::Int8(self.0))
    }
}

/// Whether an accumulator returns the sum or the average.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wanted {
    /// The sum.
    Sum,
    /// The sum, as bigint.
    ShortSum,
    /// The average.
    Average,
}

/// The sum or average of double precision.
struct Floats {
    wanted: Wanted,
    count: i64,
    sum: f64,
}

impl Accumulator for Floats {
    fn add(&mut self, args: &[Datum]) -> SqlResult<()> {
        let value = float(args, 0)?;
        self.count += 1;
        self.sum = check_float(
            self.sum + value,
            self.sum.is_infinite() || value.is_infinite(),
            true,
        )?;
        Ok(())
    }

    fn result(&self, _: &Context) -> SqlResult<Datum> {
        Ok(match self.wanted {
            _ if self.count == 0 => Datum::Null,
            Wanted::Average => Datum::Float8(self.sum / self.count as f64),
            Wanted::Sum | Wanted::ShortSum => Datum::Float8(self.sum),
        })
    }
}

/// The sum of real, which is real, too.
#[derive(Default)]
struct ShortFloats(Option<f32>);

impl Accumulator for ShortFloats {
    fn add(&mut self, args: &[Datum]) -> SqlResult<()> {
        let value = float4(args, 0)?;
        let sum = match self.0 {
            None => value,
            Some(sum) => {
                let is_infinite = sum.is_infinite() || value.is_infinite();
                check_float((sum + value).into(), is_infinite, true)?;
                sum + value
            }
        };
        self.0 = Some(sum);
        Ok(())
    }

    fn result(&self, _: &Context) -> SqlResult<Datum> {
        Ok(self.0.map_or(Datum::Null, Datum::Float4))
    }
}

/// The sum or average of intervals.
struct Intervals {
    wanted: Wanted,
    count: i64,
    sum: Interval,
}

impl Accumulator for Intervals {
    fn add(&mut self, args: &[Datum]) -> SqlResult<()> {
        let Datum::Interval(value) = any(args, 0)? else {
            return Err(SqlError::internal("sum of another type than interval"));
        };
        self.sum = add_intervals(self.sum, *value)?;
        self.count += 1;
        Ok(())
    }

    fn result(&self, context: &Context) -> SqlResult<Datum> {
        let sum = Datum::Interval(self.sum);
        match self.wanted {
            _ if self.count == 0 => Ok(Datum::Null),
            Wanted::Average => divide(context, &[sum, Datum::Float8(self.count as f64)]),
            Wanted::Sum | Wanted::ShortSum => Ok(sum),
        }
    }
}

/// min and max.
struct Extreme {
    /// How a value compares to the chosen one if it replaces it.
    wanted: Ordering,
    chosen: Option<Datum>,
    /// What the chosen value has allocated.
    bytes: usize,
}

impl Accumulator for Extreme {
    fn add(&mut self, args: &[Datum]) -> SqlResult<()> {
        let value = any(args, 0)?;
        let is_better = self
            .chosen
            .as_ref()
            .is_none_or(|chosen| compare(value, chosen) == self.wanted);
        if is_better {
            self.chosen = Some(value.clone());
            self.bytes = size::heap(value);
        }
        Ok(())
    }

    fn result(&self, _: &Context) -> SqlResult<Datum> {
        Ok(self.chosen.clone().unwrap_or_default())
    }

    fn bytes(&self) -> usize {
        size_of::<Self>() + self.bytes
    }
}

/// The first value, combined with each further one.
struct Fold {
    value: Datum,
    combine: fn(&[Datum]) -> SqlResult<Datum>,
}

impl Accumulator for Fold {
    fn add(&mut self, args: &[Datum]) -> SqlResult<()> {
        let next = any(args, 0)?.clone();
        self.value = match std::mem::take(&mut self.value) {
            Datum::Null => next,
            before => (self.combine)(&[before, next])?,
        };
        Ok(())
    }

    fn result(&self, _: &Context) -> SqlResult<Datum> {
        Ok(self.value.clone())
    }

    fn bytes(&self) -> usize {
        size_of::<Self>() + size::heap(&self.value)
    }
}

/// Begins a strict aggregate that repeats a binary operator.
pub(super) fn fold(combine: fn(&[Datum]) -> SqlResult<Datum>) -> Box<dyn Accumulator> {
    Box::new(Fold {
        value: Datum::Null,
        combine,
    })
}

/// A strict aggregate of one argument: it skips NULLs.
pub const fn strict(
    name: &'static str,
    args: &'static [Oid],
    result: Oid,
    begin: fn(&[Oid]) -> Box<dyn Accumulator>,
) -> Aggregate {
    Aggregate {
        name,
        args,
        result,
        is_strict: true,
        begin,
    }
}

macro_rules! begin {
    ($wanted:ident) => {
        |_| Box::new(ExactSum::new(Wanted::$wanted))
    };
    ($type:ident, $wanted:ident, $sum:expr) => {
        |_| {
            Box::new($type {
                wanted: Wanted::$wanted,
                count: 0,
                sum: $sum,
            })
        }
    };
}

/// count, sum and avg.
pub const SUMS: &[Aggregate] = &[
    strict("count", &[], Oid::INT8, |_| Box::<Count>::default()),
    strict("count", &[Oid::ANY], Oid::INT8, |_| Box::<Count>::default()),
    strict("sum", &[Oid::INT2], Oid::INT8, begin!(ShortSum)),
    strict("sum", &[Oid::INT4], Oid::INT8, begin!(ShortSum)),
    strict("sum", &[Oid::INT8], Oid::NUMERIC, begin!(Sum)),
    strict("sum", &[Oid::NUMERIC], Oid::NUMERIC, begin!(Sum)),
    strict("sum", &[Oid::FLOAT4], Oid::FLOAT4, |_| {
        Box::<ShortFloats>::default()
    }),
    strict("sum", &[Oid::FLOAT8], Oid::FLOAT8, begin!(Floats, Sum, 0.0)),
    strict(
        "sum",
        &[Oid::INTERVAL],
        Oid::INTERVAL,
        begin!(Intervals, Sum, Interval::default()),
    ),
    strict("avg", &[Oid::INT2], Oid::NUMERIC, begin!(Average)),
    strict("avg", &[Oid::INT4], Oid::NUMERIC, begin!(Average)),
    strict("avg", &[Oid::INT8], Oid::NUMERIC, begin!(Average)),
    strict("avg", &[Oid::NUMERIC], Oid::NUMERIC, begin!(Average)),
    strict("avg", &[Oid::FLOAT4], Oid::FLOAT8, begin!(Floats, Average, 0.0)),
    strict("avg", &[Oid::FLOAT8], Oid::FLOAT8, begin!(Floats, Average, 0.0)),
    strict(
        "avg",
        &[Oid::INTERVAL],
        Oid::INTERVAL,
        begin!(Intervals, Average, Interval::default()),
    ),
];

macro_rules! extremes {
    ($($type:ident)*) => {
        &[$(
            extremes!("min", $type, Less),
            extremes!("max", $type, Greater),
        )*]
    };
    ($name:literal, $type:ident, $wanted:ident) => {
        strict($name, &[Oid::$type], Oid::$type, |_| {
            Box::new(Extreme { wanted: Ordering::$wanted, chosen: None, bytes: 0 })
        })
    };
}

/// min and max.
pub const EXTREMES: &[Aggregate] = extremes! {
    INT2 INT4 INT8 OID FLOAT4 FLOAT8 NUMERIC TEXT BPCHAR DATE TIME TIMETZ TIMESTAMP TIMESTAMPTZ INTERVAL
    TID INET MONEY PG_LSN CITEXT ANYARRAY ANYENUM
};

/// False is less than true, so AND is the minimum and OR the maximum.
pub const BOOLEANS: &[Aggregate] = &[
    extremes!("bool_and", BOOL, Less),
    extremes!("every", BOOL, Less),
    extremes!("bool_or", BOOL, Greater),
];
