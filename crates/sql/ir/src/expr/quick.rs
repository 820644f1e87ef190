//! Fast paths for the most common operators, which copy no value and call no function. Each gives
//! `None` for all else, also for NULL and for errors, and the operator itself then decides.

use std::cmp::Ordering;

use meridian_sql_types::interrupt::tick;
use meridian_sql_types::types::numeric::{self, Small};
use meridian_sql_types::types::order;
use meridian_sql_types::{Datum, Oid};

use super::eval::Evaluator;
use super::{Expr, Kind};
use crate::function::{Comparison, Descriptor};

/// How many levels of arithmetic one attempt covers. The work of an attempt that fails is repeated
/// for the operands.
pub(super) const MAX_DEPTH: u32 = 4;

/// The result of an operator that compares two values.
#[inline]
pub(super) fn compare(operator: &Descriptor, a: &Datum, b: &Datum) -> Option<bool> {
    let comparison = operator.comparison?;
    let found = match (a, b) {
        (Datum::Int4(a), Datum::Int4(b)) | (Datum::Date(a), Datum::Date(b)) => a.cmp(b),
        (Datum::Int8(a), Datum::Int8(b))
        | (Datum::Timestamp(a), Datum::Timestamp(b))
        | (Datum::TimestampTz(a), Datum::TimestampTz(b)) => a.cmp(b),
        (Datum::Int2(a), Datum::Int2(b)) => a.cmp(b),
        (Datum::Numeric(a), Datum::Numeric(b)) => numeric::compare(a, b),
        (Datum::Float8(a), Datum::Float8(b)) => order::compare_float(*a, *b),
        (Datum::Uuid(a), Datum::Uuid(b)) => a.cmp(b),
        (Datum::Text(a), Datum::Text(b)) => match *operator.args.first()? {
            Oid::TEXT if !comparison.is_ordering() && a.len() != b.len() => Ordering::Less,
            Oid::TEXT => {
                tick(a.len() / 16);
                a.cmp(b)
            }
            Oid::BPCHAR => {
                tick(a.len() + b.len());
                order::compare_char(a, b)
            }
            _ => return None,
        },
        _ => return None,
    };
    Some(match comparison {
        Comparison::Equal => found.is_eq(),
        Comparison::NotEqual => found.is_ne(),
        Comparison::Less => found.is_lt(),
        Comparison::LessOrEqual => found.is_le(),
        Comparison::Greater => found.is_gt(),
        Comparison::GreaterOrEqual => found.is_ge(),
    })
}

/// The symbol and the operands of a binary operator that is written with one character.
#[inline]
fn binary(expr: &Expr) -> Option<(u8, &Expr, &Expr)> {
    let (function, a, b) = expr.as_binary()?;
    match function.name.as_bytes() {
        [symbol] if function.is_operator => Some((*symbol, a, b)),
        _ => None,
    }
}

impl Evaluator<'_> {
    /// The result of a comparison that has [arithmetic](Self::number) on either side.
    #[inline]
    pub(super) fn compare_computed(&self, condition: &Expr) -> Option<bool> {
        let (function, a, b) = condition.as_binary()?;
        function.comparison?;
        let a = self.number(a)?;
        match self.borrowed(b) {
            Some(value) => compare(function, &a, value),
            None => compare(function, &a, &self.number(b)?),
        }
    }

    /// The value of arithmetic and casts on integers and small numerics.
    #[inline]
    pub(super) fn number(&self, expr: &Expr) -> Option<Datum> {
        Some(match expr.ty.oid {
            Oid::INT4 => Datum::Int4(self.integer(expr, MAX_DEPTH)?.try_into().ok()?),
            Oid::INT8 => Datum::Int8(self.integer(expr, MAX_DEPTH)?),
            Oid::NUMERIC => Datum::Numeric(self.small(expr, MAX_DEPTH)?.into()),
            _ => return None,
        })
    }

    /// Inlined into its own recursion, so that a leaf costs no call.
    #[inline(always)]
    pub(super) fn integer(&self, expr: &Expr, depth: u32) -> Option<i64> {
        match self.borrowed(expr) {
            Some(Datum::Int2(number)) => Some((*number).into()),
            Some(Datum::Int4(number)) => Some((*number).into()),
            Some(Datum::Int8(number)) => Some(*number),
            Some(_) => None,
            None => self.computed_integer(expr, depth.checked_sub(1)?),
        }
    }

    fn computed_integer(&self, expr: &Expr, depth: u32) -> Option<i64> {
        let result = match &expr.kind {
            Kind::Cast { input, .. } => self.integer(input, depth)?,
            _ => {
                let (symbol, a, b) = binary(expr)?;
                let (a, b) = (self.integer(a, depth)?, self.integer(b, depth)?);
                match symbol {
                    b'+' => a.checked_add(b)?,
                    b'-' => a.checked_sub(b)?,
                    b'*' => a.checked_mul(b)?,
                    b'/' => a.checked_div(b)?,
                    b'%' => a.checked_rem(b)?,
                    _ => return None,
                }
            }
        };
        match expr.ty.oid {
            Oid::INT4 => i32::try_from(result).ok().map(i64::from),
            Oid::INT8 => Some(result),
            _ => None,
        }
    }

    #[inline]
    fn small(&self, expr: &Expr, depth: u32) -> Option<Small> {
        match self.borrowed(expr) {
            Some(Datum::Numeric(number)) => Small::of(number),
            Some(_) => None,
            None => self.computed_small(expr, depth.checked_sub(1)?),
        }
    }

    fn computed_small(&self, expr: &Expr, depth: u32) -> Option<Small> {
        if expr.ty.oid != Oid::NUMERIC {
            return None;
        }
        if let Kind::Cast { input, .. } = &expr.kind {
            return self
                .integer(input, depth)
                .filter(|_| expr.ty.modifier < 0)
                .map(Small::from);
        }
        let (symbol, a, b) = binary(expr)?;
        let (a, b) = (self.small(a, depth)?, self.small(b, depth)?);
        match symbol {
            b'+' => a.checked_add(b),
            b'-' => a.checked_sub(b),
            b'*' => a.checked_mul(b),
            _ => None,
        }
    }
}
