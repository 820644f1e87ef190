//! Finds commutative updates, which only add to a number, such as `SET n = n + $1 WHERE id = $2`.
//!
//! The owner of the row can repeat them on a newer value instead of aborting the commit (R26). That
//! must give what a replay would give. So nothing may depend on the number but its own bounds.
//!
//! The rest of both rows must be equal, so an addition writes no stamp. The row's `xmin` is then a
//! digest, which changes with the number.

use meridian_sql_ir::catalog::Event;
use meridian_sql_ir::expr::{Env, Expr, Kind, Row};
use meridian_sql_ir::function::{Comparison, Volatility};
use meridian_sql_ir::plan::{Modify, Plan};
use meridian_sql_types::encoding::row::bytes_around;
use meridian_sql_types::encoding::row::large::split;
use meridian_sql_types::memory::size;
use meridian_sql_types::types::numeric::precision_and_scale;
use meridian_sql_types::value::Numeric;
use meridian_sql_types::{Datum, Oid, Type};
use meridian_types::{Addition, AtomicOperation, Key, NumberEncoding};

use crate::eval::is_plain;
use crate::large::{LARGE_BYTES, LONG_BYTES};
use crate::point;
use crate::rows::encode;
use crate::write::Writer;

/// A transaction with more of them is not an update of a few hot rows.
const MAX_ADDITIONS: usize = 16;

/// The lowest and the highest result, as digits at the scale of the value.
type Bounds = (i64, i64);

impl Writer<'_> {
    /// Notes the update of one row if it is an addition.
    pub(crate) fn note_addition(&mut self, modify: &Modify, set: &[(usize, Expr)], old: &Row, new: &Row) {
        let locking = self.run.locking;
        if locking.snapshot.is_some()
            && !locking.locks_writes
            && let [(position, value)] = set
            && let Some(addition) = self.addition(modify, *position, value, old, new)
            && let Some(column) = self.table.columns.get(*position).map(|column| column.id)
            && !self.needs_stamp(&addition)
        {
            self.is_adding = true;
            if !self.run.has_met_large() && size::stored_row(new) < LONG_BYTES / 2 {
                return self.place_addition(addition, column, &encode(&self.table, new));
            }
            self.next_update.get_or_insert_default().addition = Some((column, addition));
        }
    }

    /// Whether `xmin` would be wrong as a digest: the number may end as it was, or the client has
    /// been told the stamp.
    fn needs_stamp(&self, addition: &Addition) -> bool {
        let transaction = &self.run.transaction;
        addition.operand == 0
            || transaction.held.stamp.is_shown()
            || transaction
                .additions
                .lock()
                .iter()
                .any(|earlier| earlier.key == addition.key)
    }

    /// Notes an addition to a column of the row that is stored as these bytes. Its references are
    /// among those that must be unchanged.
    pub(crate) fn place_addition(&self, mut addition: Addition, column: u32, stored: &[u8]) {
        let mut additions = self.run.transaction.additions.lock();
        if additions.len() < MAX_ADDITIONS
            && stored.len() < LARGE_BYTES / 2
            && let Ok((_, small)) = split(stored)
            && let Some((prefix, suffix)) = bytes_around(small, column)
        {
            (addition.prefix, addition.suffix) = (stored.len() - small.len() + prefix, suffix);
            additions.push(addition);
        }
    }

    /// The addition, without its place in the row.
    fn addition(
        &self,
        modify: &Modify,
        position: usize,
        value: &Expr,
        old: &Row,
        new: &Row,
    ) -> Option<Addition> {
        let sum = sum_of(value, position)?;
        if !self.is_independent(modify, position) {
            return None;
        }
        let (written, ty) = (new.get(position)?, self.table.columns.get(position)?.ty);
        let scale = scale_of(written)?;
        let after = digits(written, scale)?;
        // Otherwise the assignment has rounded the sum, or the old value has another scale.
        if digits(&sum.eval(old, &self.env).ok()?, scale)? != after || scale_of(old.get(position)?)? != scale
        {
            return None;
        }
        let mut bounds = range_of(ty)?;
        for (_, condition) in &self.rules.checks {
            bounds = narrowed(bounds, condition, position, scale, &self.env)?;
        }
        Some(Addition {
            key: Key(self.key(new).ok()?),
            prefix: 0,
            suffix: 0,
            encoding: match written {
                Datum::Numeric(_) => NumberEncoding::Numeric,
                _ => NumberEncoding::Integer,
            },
            operation: AtomicOperation::Add,
            operand: after.checked_sub(digits(old.get(position)?, scale)?)?,
            low: bounds.0,
            high: bounds.1,
        })
    }

    /// Whether the statement finds its row by the primary key, and only CHECK constraints see the
    /// column.
    fn is_independent(&self, modify: &Modify, position: usize) -> bool {
        let (Plan::Scan(scan), Some(column)) = (&modify.input, self.table.columns.get(position)) else {
            return false;
        };
        if self.partitions.is_some() || scan.reads_xmin() {
            return false;
        }
        let indexed = self
            .rules
            .indexes
            .iter()
            .flat_map(|(columns, rows)| columns.iter().chain(rows));
        let generated = self.rules.generated.iter().map(|(_, value)| value);
        let mut indexes = self.table.indexes.iter();
        scan.index == 0 && point::is_point(scan)
            && !indexes.any(|index| index.stored_columns().contains(&column.id))
            // The owner repeats an addition only if all other columns are unchanged.
            && !modify.returns_assigned
            && self.triggers.is_none()
            // Its event has the sum.
            && !self.rules.publishes(Event::Update)
            && !self.is_disturbed()
            && modify.check_options.is_empty()
            && !indexed
                .chain(generated)
                .chain(&scan.filter)
                .any(|expr| uses(expr, position))
            && !self
                .table
                .foreign_keys
                .iter()
                .any(|key| key.columns.contains(&column.id))
    }
}

fn uses(expr: &Expr, position: usize) -> bool {
    expr.any(&mut |node| is_column(node, position))
}

fn is_column(expr: &Expr, position: usize) -> bool {
    matches!(expr.kind, Kind::Column(found) if found == position)
}

/// Whether an expression has the same value whatever the number is.
fn is_fixed(expr: &Expr, position: usize) -> bool {
    is_plain(expr) && expr.volatility() != Volatility::Volatile && !uses(expr, position)
}

/// An expression without the casts between exact types around it.
fn uncast(expr: &Expr) -> &Expr {
    match &expr.kind {
        Kind::Cast {
            input,
            is_explicit: false,
        } if range_of(input.ty).is_some() => uncast(input),
        _ => expr,
    }
}

/// The sum within a value, if that is the column plus or minus something else.
fn sum_of(value: &Expr, position: usize) -> Option<&Expr> {
    let sum = uncast(value);
    let Kind::Call { function, args } = &sum.kind else {
        return None;
    };
    let adds = |a: &Expr, b: &Expr| is_column(uncast(a), position) && is_fixed(b, position);
    let is_sum = match (function.name, args.as_slice()) {
        ("+", [a, b]) => adds(a, b) || adds(b, a),
        ("-", [a, b]) => adds(a, b),
        _ => false,
    };
    (is_sum && range_of(sum.ty).is_some()).then_some(sum)
}

fn range_of(ty: Type) -> Option<Bounds> {
    Some(match ty.oid {
        Oid::INT2 => (i16::MIN.into(), i16::MAX.into()),
        Oid::INT4 => (i32::MIN.into(), i32::MAX.into()),
        Oid::INT8 => (i64::MIN, i64::MAX),
        Oid::NUMERIC => match precision_and_scale(ty.modifier) {
            Some((_, ..0)) => return None,
            Some((precision @ ..19, _)) => {
                let max = 10_i64.pow(precision.unsigned_abs()) - 1;
                (-max, max)
            }
            _ => (i64::MIN, i64::MAX),
        },
        _ => return None,
    })
}

fn scale_of(value: &Datum) -> Option<i64> {
    match value {
        Datum::Numeric(Numeric::Finite(number)) => Some(number.fractional_digit_count()),
        Datum::Int2(_) | Datum::Int4(_) | Datum::Int8(_) => Some(0),
        _ => None,
    }
}

/// The digits of a number at a scale, if it has no further ones.
fn digits(value: &Datum, scale: i64) -> Option<i64> {
    let unscaled = match value {
        Datum::Numeric(Numeric::Finite(number)) => i64::try_from(number.as_bigint_and_exponent().0).ok()?,
        value => value.as_int()?,
    };
    let shift = u32::try_from(scale.checked_sub(scale_of(value)?)?).ok()?;
    unscaled.checked_mul(10_i64.checked_pow(shift)?)
}

/// The part of the bounds in which a condition holds. `None`: it is no comparison with constants.
fn narrowed((low, high): Bounds, condition: &Expr, position: usize, scale: i64, env: &Env) -> Option<Bounds> {
    if !uses(condition, position) {
        return Some((low, high));
    }
    let (comparison, bound) = match &condition.kind {
        Kind::And(all) => {
            return all.iter().try_fold((low, high), |bounds, part| {
                narrowed(bounds, part, position, scale, env)
            });
        }
        Kind::Call { function, args } => match args.as_slice() {
            [a, b] if is_column(uncast(a), position) => (function.comparison?, b),
            [a, b] if is_column(uncast(b), position) => (function.comparison?.commuted(), a),
            _ => return None,
        },
        _ => return None,
    };
    if !bound.columns().is_empty() || !is_fixed(bound, position) {
        return None;
    }
    let bound = digits(&bound.eval(&[], env).ok()?, scale)?;
    Some(match comparison {
        Comparison::Less => (low, high.min(bound.checked_sub(1)?)),
        Comparison::LessOrEqual => (low, high.min(bound)),
        Comparison::Greater => (low.max(bound.checked_add(1)?), high),
        Comparison::GreaterOrEqual => (low.max(bound), high),
        Comparison::Equal | Comparison::NotEqual => return None,
    })
}
