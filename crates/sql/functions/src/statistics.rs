//! Aggregate functions of statistics.

use std::cmp::Ordering;

use super::aggregates::{Count, strict};
use super::args::{any, float, int};
use super::logarithms::root;
use super::numeric::{Digits, from_int};
use super::{Accumulator, Aggregate};
use meridian_sql_types::value::Numeric;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

/// Which measure of spread an accumulator returns.
#[derive(Clone, Copy)]
struct Spread {
    /// Of a sample, instead of the population.
    is_sample: bool,
    /// The standard deviation, instead of the variance.
    is_deviation: bool,
}

/// Variance of numerics and integers, computed exactly from their sums.
struct ExactSpread {
    wanted: Spread,
    count: i64,
    has_special: bool,
    sum: Digits,
    sum_of_squares: Digits,
}

impl Accumulator for ExactSpread {
    fn add(&mut self, args: &[Datum]) -> SqlResult<()> {
        let value = match any(args, 0)? {
            Datum::Numeric(Numeric::Finite(number)) => Digits::from(number),
            Datum::Numeric(_) => {
                self.has_special = true;
                Digits::from(0)
            }
            _ => Digits::from(int(args, 0)?),
        };
        self.count += 1;
        self.sum_of_squares = self.sum_of_squares.add(&value.multiply(&value));
        self.sum = self.sum.add(&value);
        Ok(())
    }

    fn result(&self, _: &Context) -> SqlResult<Datum> {
        if self.count <= i64::from(self.wanted.is_sample) {
            return Ok(Datum::Null);
        }
        if self.has_special {
            return Ok(Datum::Numeric(Numeric::NaN));
        }
        let count = Digits::from(self.count);
        let dividend = count
            .multiply(&self.sum_of_squares)
            .subtract(&self.sum.multiply(&self.sum));
        if dividend.compare(&Digits::from(0)) != Ordering::Greater {
            return Ok(Datum::Numeric(from_int(0)));
        }
        let divisor = count.multiply(&Digits::from(self.count - i64::from(self.wanted.is_sample)));
        let scale = dividend.quotient_scale(&divisor);
        let variance = dividend.divide(&divisor, scale);
        let result = if self.wanted.is_deviation {
            root(&variance, scale)
        } else {
            variance
        };
        result.finish().map(Datum::Numeric)
    }
}

/// Refuses a sum that became infinite by finite values. Infinite values make the spread NaN.
fn checked(sum: f64, product: f64, was_infinite: bool) -> SqlResult<f64> {
    if !sum.is_infinite() && !product.is_infinite() {
        return Ok(product);
    }
    if was_infinite {
        return Ok(f64::NAN);
    }
    Err(SqlError::out_of_range("value out of range: overflow"))
}

/// Variance of floating-point numbers.
struct FloatSpread {
    wanted: Spread,
    count: f64,
    sum: f64,
    squares: f64,
}

impl Accumulator for FloatSpread {
    fn add(&mut self, args: &[Datum]) -> SqlResult<()> {
        let value = float(args, 0)?;
        let was_infinite = self.sum.is_infinite() || value.is_infinite();
        self.count += 1.0;
        self.sum += value;
        if self.count > 1.0 {
            let distance = value * self.count - self.sum;
            // The method of Youngs and Cramer.
            let squares = self.squares + distance * distance / (self.count * (self.count - 1.0));
            self.squares = checked(self.sum, squares, was_infinite)?;
        } else if !value.is_finite() {
            self.squares = f64::NAN;
        }
        Ok(())
    }

    fn result(&self, _: &Context) -> SqlResult<Datum> {
        let least = if self.wanted.is_sample { 1.0 } else { 0.0 };
        if self.count <= least {
            return Ok(Datum::Null);
        }
        let variance = self.squares / (self.count - least);
        Ok(Datum::Float8(if self.wanted.is_deviation {
            variance.sqrt()
        } else {
            variance
        }))
    }
}

/// What is known about pairs of numbers. PostgreSQL passes the dependent one, y, first.
#[derive(Clone, Copy, Default)]
struct Pairs {
    count: f64,
    sum_x: f64,
    sum_y: f64,
    xx: f64,
    yy: f64,
    xy: f64,
}

/// Computes a result of pairs.
type OfPairs = fn(&Pairs) -> Option<f64>;

struct Regression {
    pairs: Pairs,
    compute: OfPairs,
}

impl Accumulator for Regression {
    fn add(&mut self, args: &[Datum]) -> SqlResult<()> {
        let (y, x) = (float(args, 0)?, float(args, 1)?);
        let pairs = &mut self.pairs;
        let x_infinite = pairs.sum_x.is_infinite() || x.is_infinite();
        let y_infinite = pairs.sum_y.is_infinite() || y.is_infinite();
        pairs.count += 1.0;
        pairs.sum_x += x;
        pairs.sum_y += y;
        if pairs.count > 1.0 {
            let x_distance = x * pairs.count - pairs.sum_x;
            let y_distance = y * pairs.count - pairs.sum_y;
            let scale = 1.0 / (pairs.count * (pairs.count - 1.0));
            let xx = pairs.xx + x_distance * x_distance * scale;
            let yy = pairs.yy + y_distance * y_distance * scale;
            let xy = pairs.xy + x_distance * y_distance * scale;
            pairs.xx = checked(pairs.sum_x, xx, x_infinite)?;
            pairs.yy = checked(pairs.sum_y, yy, y_infinite)?;
            pairs.xy = checked(0.0, xy, x_infinite || y_infinite)?;
        } else {
            if !x.is_finite() {
                (pairs.xx, pairs.xy) = (f64::NAN, f64::NAN);
            }
            if !y.is_finite() {
                (pairs.yy, pairs.xy) = (f64::NAN, f64::NAN);
            }
        }
        Ok(())
    }

    fn result(&self, _: &Context) -> SqlResult<Datum> {
        if self.pairs.count < 1.0 {
            return Ok(Datum::Null);
        }
        Ok((self.compute)(&self.pairs).map_or(Datum::Null, Datum::Float8))
    }
}

macro_rules! spreads {
    ($($name:literal $is_sample:literal $is_deviation:literal,)*) => {
        &[$(
            spreads!(exact, $name, INT2, $is_sample, $is_deviation),
            spreads!(exact, $name, INT4, $is_sample, $is_deviation),
            spreads!(exact, $name, INT8, $is_sample, $is_deviation),
            spreads!(exact, $name, NUMERIC, $is_sample, $is_deviation),
            spreads!(float, $name, FLOAT4, $is_sample, $is_deviation),
            spreads!(float, $name, FLOAT8, $is_sample, $is_deviation),
        )*]
    };
    (exact, $name:literal, $type:ident, $is_sample:literal, $is_deviation:literal) => {
        strict($name, &[Oid::$type], Oid::NUMERIC, |_| {
            Box::new(ExactSpread {
                wanted: Spread { is_sample: $is_sample, is_deviation: $is_deviation },
                count: 0,
                has_special: false,
                sum: Digits::from(0),
                sum_of_squares: Digits::from(0),
            })
        })
    };
    (float, $name:literal, $type:ident, $is_sample:literal, $is_deviation:literal) => {
        strict($name, &[Oid::$type], Oid::FLOAT8, |_| {
            Box::new(FloatSpread {
                wanted: Spread { is_sample: $is_sample, is_deviation: $is_deviation },
                count: 0.0,
                sum: 0.0,
                squares: 0.0,
            })
        })
    };
}

/// Variances and standard deviations.
pub const SPREADS: &[Aggregate] = spreads! {
    "variance" true false,
    "var_samp" true false,
    "var_pop" false false,
    "stddev" true true,
    "stddev_samp" true true,
    "stddev_pop" false true,
};

macro_rules! regressions {
    ($($name:literal $compute:expr,)*) => {
        &[
            $(strict($name, &[Oid::FLOAT8, Oid::FLOAT8], Oid::FLOAT8, |_| {
                Box::new(Regression { pairs: Pairs::default(), compute: $compute })
            }),)*
            strict("regr_count", &[Oid::FLOAT8, Oid::FLOAT8], Oid::INT8, |_| Box::<Count>::default()),
        ]
    };
}

/// Correlation and linear regression.
pub const REGRESSIONS: &[Aggregate] = regressions! {
    "corr" |pairs| {
        (pairs.xx != 0.0 && pairs.yy != 0.0).then(|| pairs.xy / (pairs.xx * pairs.yy).sqrt())
    },
    "covar_pop" |pairs| Some(pairs.xy / pairs.count),
    "covar_samp" |pairs| (pairs.count >= 2.0).then(|| pairs.xy / (pairs.count - 1.0)),
    "regr_avgx" |pairs| Some(pairs.sum_x / pairs.count),
    "regr_avgy" |pairs| Some(pairs.sum_y / pairs.count),
    "regr_slope" |pairs| (pairs.xx != 0.0).then(|| pairs.xy / pairs.xx),
    "regr_intercept" |pairs| {
        (pairs.xx != 0.0).then(|| (pairs.sum_y - pairs.sum_x * pairs.xy / pairs.xx) / pairs.count)
    },
    "regr_r2" |pairs| match (pairs.xx == 0.0, pairs.yy == 0.0) {
        (true, _) => None,
        (false, true) => Some(1.0),
        _ => Some(pairs.xy * pairs.xy / (pairs.xx * pairs.yy)),
    },
    "regr_sxx" |pairs| Some(pairs.xx),
    "regr_syy" |pairs| Some(pairs.yy),
    "regr_sxy" |pairs| Some(pairs.xy),
};
