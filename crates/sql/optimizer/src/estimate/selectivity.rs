//! Selectivity estimation: the fraction of the rows for which predicates are true.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::{Comparison, Descriptor};
use meridian_sql_types::memory::size;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Datum, Oid};

use super::distribution::Distribution;
use super::{DEFAULT_DISTINCT, DEFAULT_SELECTIVITY, Estimator};
use crate::cost::count;
use crate::properties::comparison;
use crate::restriction::{self, IsLocal, Restriction, Test, is_same_key};

/// A range between two unknown values.
const CLOSED_RANGE: f64 = 0.005;
/// A pattern, without statistics.
const PATTERN: f64 = 0.02;
/// The containment operators, and their selectivities without statistics.
const CONTAINMENTS: [&str; 14] = [
    "@>", "<@", "&&", "?", "?|", "?&", "@?", "@@", "@@@", "%", "<%", "%>", "<<%", "%>>",
];
const CONTAINMENT: f64 = 0.005;
/// They are tried on the values of the sample with operands up to this size in memory.
const MAX_OPERAND_BYTES: usize = 2_000;
/// The elements of an array that is not known.
const DEFAULT_ELEMENTS: f64 = 10.0;
/// Patterns are tried on the values of the sample, which takes too long with longer ones.
const MAX_PATTERN_BYTES: usize = 100;

/// Whether an operator tests paths of `ltree` against a pattern, which few of them usually match.
fn matches_labels(function: &Descriptor) -> bool {
    matches!(function.name, "~" | "@")
        && function
            .args
            .iter()
            .any(|ty| matches!(*ty, Oid::LQUERY | Oid::LTXTQUERY))
}

/// The bounds of one key: the fraction of the rows below each. The inner `None`: unknown.
struct Range<'r> {
    key: &'r Expr,
    from: Option<Option<f64>>,
    to: Option<Option<f64>>,
}

impl Estimator<'_> {
    /// The selectivity of a conjunction. Columns that are not local count as unknown constants.
    pub(crate) fn selectivity(&self, conditions: &[&Expr], is_local: IsLocal<'_>) -> f64 {
        let (mut restrictions, mut product) = (Vec::new(), 1.0);
        for (position, condition) in conditions.iter().enumerate() {
            let known = restrictions.len();
            restriction::add(condition, position, is_local, &mut restrictions);
            if restrictions.len() == known {
                product *= with_stack(|| self.unrestricting(condition, is_local));
            }
        }
        product * self.restricted(&restrictions.iter().collect::<Vec<_>>())
    }

    /// The selectivity of restrictions.
    pub(crate) fn restricted(&self, restrictions: &[&Restriction]) -> f64 {
        let (mut ranges, mut product) = (Vec::<Range<'_>>::new(), 1.0);
        for Restriction { key, test, .. } in restrictions {
            let column = self.distribution(key).unwrap_or_default();
            let (is_lower, bound) = match test {
                Test::From(bound) => (true, bound),
                Test::To(bound) => (false, bound),
                other => {
                    product *= self.matching(&column, other);
                    continue;
                }
            };
            let value = self.value(&bound.value);
            let below = value.and_then(|value| column.below(&value, bound.is_included != is_lower));
            if !ranges.iter().any(|range| is_same_key(range.key, key)) {
                let (from, to) = (None, None);
                ranges.push(Range { key, from, to });
            }
            for range in ranges.iter_mut().filter(|range| is_same_key(range.key, key)) {
                let (end, tighter): (_, fn(f64, f64) -> f64) = match is_lower {
                    true => (&mut range.from, f64::max),
                    false => (&mut range.to, f64::min),
                };
                *end = Some(end.flatten().into_iter().chain(below).reduce(tighter));
            }
        }
        product * ranges.iter().map(|range| self.within(range)).product::<f64>()
    }

    fn within(&self, range: &Range<'_>) -> f64 {
        let column = self.distribution(range.key).unwrap_or_default();
        let from = range.from.flatten().unwrap_or(0.0);
        // Rows beyond the histogram may have been added since the sample.
        let known = (range.to.flatten().unwrap_or(1.0 - column.nulls) - from).max(1.0 / column.rows);
        match (range.from, range.to) {
            (Some(None), Some(None)) => CLOSED_RANGE,
            (Some(None), _) | (_, Some(None)) => known * DEFAULT_SELECTIVITY,
            _ => known,
        }
    }

    fn matching(&self, column: &Distribution<'_>, test: &Test) -> f64 {
        match test {
            Test::Equal(value) => column.equal(self.value(value).as_ref()),
            Test::Any(array) => match self.value(array) {
                Some(Datum::Array(array)) => column.any(&array.values),
                _ => (column.equal(None) * self.elements(array)).min(1.0),
            },
            Test::Null => column.nulls,
            Test::NotNull => 1.0 - column.nulls,
            Test::StartsWith(prefix) => self.starting_with(column, prefix).unwrap_or(PATTERN),
            Test::From(_) | Test::To(_) => DEFAULT_SELECTIVITY,
        }
    }

    fn starting_with(&self, column: &Distribution<'_>, prefix: &Expr) -> Option<f64> {
        let prefix = self.value(prefix)?;
        if prefix.as_text()?.is_empty() {
            return Some(1.0);
        }
        let last = Datum::text(format!("{}{}", prefix.as_text()?, char::MAX));
        let fraction = column.below(&last, true)? - column.below(&prefix, false)?;
        Some(fraction.max(1.0 / column.rows))
    }

    /// How many elements an array has.
    pub(crate) fn elements(&self, array: &Expr) -> f64 {
        match (&array.kind, self.value(array)) {
            (_, Some(Datum::Array(array))) => count(array.values.len()),
            (Kind::Array(elements), _) => count(elements.len()),
            _ => DEFAULT_ELEMENTS,
        }
    }

    /// A condition that restricts no single key.
    fn unrestricting(&self, condition: &Expr, is_local: IsLocal<'_>) -> f64 {
        let of = |operand: &Expr| self.selectivity(&[operand], is_local);
        if let Some(value) = self.value(condition) {
            return f64::from(value.as_bool() == Some(true));
        }
        match (&condition.kind, comparison(condition)) {
            _ if !restriction::uses(condition, is_local) => 1.0,
            (Kind::And(operands), _) => self.selectivity(&operands.iter().collect::<Vec<_>>(), is_local),
            (Kind::Or(operands), _) => 1.0 - operands.iter().map(|arm| 1.0 - of(arm)).product::<f64>(),
            (Kind::Not(operand) | Kind::Is(operand, false), _) => (1.0 - of(operand)).max(CLOSED_RANGE),
            (Kind::Is(operand, true), _) => of(operand),
            (_, Some((Comparison::Equal, a, b))) => self.equality(a, b),
            (_, Some((Comparison::NotEqual, a, b))) => 1.0 - self.equality(a, b),
            (
                Kind::Quantified {
                    left,
                    array,
                    function,
                    is_all: true,
                },
                _,
            ) if function.comparison == Some(Comparison::NotEqual) => {
                let column = self.distribution(left).unwrap_or_default();
                (1.0 - self.matching(&column, &Test::Any((**array).clone()))).max(CLOSED_RANGE)
            }
            (Kind::Call { function, .. }, _) if function.name.contains("~~") => {
                let default = if function.name.starts_with('!') {
                    1.0 - PATTERN
                } else {
                    PATTERN
                };
                self.sampled_pattern(condition).unwrap_or(default)
            }
            (Kind::Call { function, .. }, _)
                if CONTAINMENTS.contains(&function.name) || matches_labels(function) =>
            {
                self.sampled_containment(condition).unwrap_or(CONTAINMENT)
            }
            (Kind::Subquery(_) | Kind::IsDistinct(..), _) => 0.5,
            _ => DEFAULT_SELECTIVITY,
        }
    }

    fn equality(&self, a: &Expr, b: &Expr) -> f64 {
        match (self.distribution(a), self.distribution(b)) {
            (Some(a), Some(b)) => 1.0 / a.distinct.max(b.distinct),
            (Some(column), None) => column.equal(self.value(b).as_ref()),
            (None, Some(column)) => column.equal(self.value(a).as_ref()),
            (None, None) => 1.0 / DEFAULT_DISTINCT,
        }
    }

    fn sampled_containment(&self, condition: &Expr) -> Option<f64> {
        let (function, left, right) = condition.as_binary()?;
        let (key, value, is_key_first) = match self.value(right) {
            Some(value) => (left, value, true),
            None => (right, self.value(left)?, false),
        };
        let column = self.distribution(key).filter(Distribution::has_examples)?;
        (size::heap(&value) <= MAX_OPERAND_BYTES).then_some(())?;
        column.passing(&mut |example| {
            let mut args = [example.clone(), value.clone()];
            args.rotate_left(usize::from(!is_key_first));
            matches!(function.invoke(&args, self.env), Ok(Datum::Bool(true)))
        })
    }

    /// LIKE and the other pattern-matching operators.
    fn sampled_pattern(&self, condition: &Expr) -> Option<f64> {
        let (function, key, pattern) = condition.as_binary()?;
        let pattern = self.value(pattern)?;
        pattern.as_text().filter(|text| text.len() <= MAX_PATTERN_BYTES)?;
        self.distribution(key)?.passing(&mut |value| {
            let result = function.invoke(&[value.clone(), pattern.clone()], self.env);
            matches!(result, Ok(Datum::Bool(true)))
        })
    }
}
