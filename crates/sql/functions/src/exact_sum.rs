//! `sum` and `avg` of integers and numerics.

use meridian_sql_types::memory::size;
use meridian_sql_types::types::numeric::{Small, finite};
use meridian_sql_types::value::Numeric;
use meridian_sql_types::{Context, Datum, Oid, SqlResult};

use super::Accumulator;
use super::aggregates::Wanted;
use super::args::{int, numeric};
use super::arithmetic::to_int8;
use super::numeric::{add, divide, from_int};

/// The state of `sum` or `avg`. Its type is public so that groups can keep it without a box.
#[derive(Clone, Debug)]
pub struct ExactSum {
    wanted: Wanted,
    count: i64,
    /// The sum of the small numbers is `digits` / 10^`scale`.
    digits: i128,
    scale: u32,
    /// The sum of the others.
    rest: Option<Box<Numeric>>,
}

impl ExactSum {
    pub(super) fn new(wanted: Wanted) -> Self {
        Self {
            wanted,
            count: 0,
            digits: 0,
            scale: 0,
            rest: None,
        }
    }

    /// The state of a built-in aggregate before its first row, if it has this one.
    pub fn of(name: &str, args: &[Oid]) -> Option<Self> {
        Some(Self::new(match (name, args) {
            ("sum", [Oid::INT2 | Oid::INT4]) => Wanted::ShortSum,
            ("sum", [Oid::INT8 | Oid::NUMERIC]) => Wanted::Sum,
            ("avg", [Oid::INT2 | Oid::INT4 | Oid::INT8 | Oid::NUMERIC]) => Wanted::Average,
            _ => return None,
        }))
    }

    /// Changes nothing if the sum would overflow.
    #[inline]
    fn add_small(&mut self, number: Small) -> Option<()> {
        if number.scale == self.scale {
            self.digits = self.digits.checked_add(number.digits.into())?;
            return Some(());
        }
        let scale = self.scale.max(number.scale);
        let scaled = |digits: i128, from: u32| digits.checked_mul(10_i128.checked_pow(scale - from)?);
        let sum =
            scaled(self.digits, self.scale)?.checked_add(scaled(number.digits.into(), number.scale)?)?;
        (self.digits, self.scale) = (sum, scale);
        Some(())
    }

    #[cold]
    fn add_large(&mut self, args: &[Datum]) -> SqlResult<()> {
        let number = numeric(args, 0)
            .cloned()
            .or_else(|_| int(args, 0).map(from_int))?;
        match &mut self.rest {
            Some(rest) => **rest = add(rest, &number)?,
            None => self.rest = Some(Box::new(number)),
        }
        Ok(())
    }
}

impl Accumulator for ExactSum {
    #[inline]
    fn add(&mut self, args: &[Datum]) -> SqlResult<()> {
        self.count += 1;
        let small = match args.first() {
            Some(Datum::Numeric(number)) => Small::of(number),
            other => other.and_then(Datum::as_int).map(Small::from),
        };
        match small.and_then(|small| self.add_small(small)) {
            Some(()) => Ok(()),
            None => self.add_large(args),
        }
    }

    fn result(&self, _: &Context) -> SqlResult<Datum> {
        let sum = || {
            let small = finite(self.digits.into(), self.scale.into());
            match &self.rest {
                Some(rest) => add(&small, rest),
                None => Ok(small),
            }
        };
        match self.wanted {
            _ if self.count == 0 => Ok(Datum::Null),
            Wanted::ShortSum => to_int8(i64::try_from(self.digits).ok()),
            Wanted::Sum => sum().map(Datum::Numeric),
            Wanted::Average => divide(&sum()?, &from_int(self.count)).map(Datum::Numeric),
        }
    }

    #[inline]
    fn bytes(&self) -> usize {
        let rest = self.rest.as_deref();
        size_of::<Self>() + rest.map_or(0, |rest| size_of::<Numeric>() + size::numeric(rest))
    }
}
