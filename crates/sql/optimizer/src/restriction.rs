//! Index conditions: what predicates say about single keys, in a form that an index can serve.

mod conversions;
mod enclosing;
mod patterns;

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Comparison;
use meridian_sql_ir::logical::{ColumnId, visit_deep};
use meridian_sql_types::Oid;
use meridian_sql_types::stack::with_stack;

pub use self::patterns::{like_prefix, regex_prefix};
use crate::properties::{comparison, has_subquery, is_volatile, widened};

/// Whether a column belongs to the rows that are restricted.
pub(crate) type IsLocal<'a> = &'a dyn Fn(ColumnId) -> bool;

/// A test that a key passes in all rows for which a condition is true.
#[derive(Clone)]
pub(crate) struct Restriction {
    /// The position of the condition.
    pub(crate) condition: usize,
    pub(crate) key: Expr,
    pub(crate) test: Test,
    /// Whether the condition is also true in all rows that pass the test.
    pub(crate) is_exact: bool,
}

/// The expressions in a test are the same for all rows.
#[derive(Clone)]
pub(crate) enum Test {
    Equal(Expr),
    /// It equals an element of an array.
    Any(Expr),
    Null,
    NotNull,
    From(Bound),
    To(Bound),
    StartsWith(Expr),
}

#[derive(Clone)]
pub(crate) struct Bound {
    pub(crate) value: Expr,
    pub(crate) is_included: bool,
    /// The further keys of a row comparison, with their values.
    pub(crate) more: Vec<(Expr, Expr)>,
}

impl Test {
    fn compare(operator: Comparison, value: Expr, more: Vec<(Expr, Expr)>) -> Option<Self> {
        use Comparison::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual, NotEqual};
        let bound = Bound {
            is_included: matches!(operator, LessOrEqual | GreaterOrEqual) || !more.is_empty(),
            value,
            more,
        };
        match operator {
            Equal => Some(Self::Equal(bound.value)),
            Greater | GreaterOrEqual => Some(Self::From(bound)),
            Less | LessOrEqual => Some(Self::To(bound)),
            NotEqual => None,
        }
    }
}

/// The restrictions of all conditions.
pub(crate) fn all(conditions: &[&Expr], is_local: IsLocal<'_>) -> Vec<Restriction> {
    let mut found = Vec::new();
    for (position, condition) in conditions.iter().enumerate() {
        add(condition, position, is_local, &mut found);
    }
    found
}

/// Adds the restrictions of the condition at `position`.
pub(crate) fn add(condition: &Expr, position: usize, is_local: IsLocal<'_>, found: &mut Vec<Restriction>) {
    if is_volatile(condition) {
        return;
    }
    let mut collector = Collector {
        position,
        is_local,
        found,
    };
    collector.condition(condition, true);
}

struct Collector<'a> {
    position: usize,
    is_local: IsLocal<'a>,
    found: &'a mut Vec<Restriction>,
}

impl Collector<'_> {
    fn push(&mut self, key: &Expr, test: Test, is_exact: bool) {
        if uses(key, self.is_local) {
            self.found.push(Restriction {
                condition: self.position,
                key: unwidened(key).clone(),
                test,
                is_exact,
            });
        }
    }

    fn is_value(&self, expr: &Expr) -> bool {
        !uses(expr, self.is_local)
    }

    fn condition(&mut self, condition: &Expr, is_exact: bool) {
        let is_column = |expr: &Expr| matches!(expr.kind, Kind::Var(_));
        match &condition.kind {
            Kind::Var(_) => self.push(condition, Test::Equal(Expr::boolean(true)), is_exact),
            Kind::Is(key, value) if is_column(key) => {
                self.push(key, Test::Equal(Expr::boolean(*value)), is_exact);
            }
            Kind::IsNull(key) => self.push(key, Test::Null, is_exact),
            Kind::Not(key) if is_column(key) => self.push(key, Test::Equal(Expr::boolean(false)), is_exact),
            Kind::Not(negated) => {
                if let Kind::IsNull(key) = &negated.kind {
                    self.push(key, Test::NotNull, is_exact);
                }
            }
            Kind::Quantified {
                left,
                array,
                function,
                is_all: false,
            } if function.comparison == Some(Comparison::Equal) && self.is_value(array) => {
                self.push(left, Test::Any((**array).clone()), is_exact);
            }
            // BETWEEN and row comparisons share their operands.
            Kind::Let { value, body } if !has_subquery(value) => {
                for part in inlined(body, value).conjuncts() {
                    with_stack(|| self.condition(&part, false));
                }
            }
            Kind::Case(branches, last) => drop(self.row_comparison(branches, last)),
            _ => match (self.comparison(condition), patterns::prefix(condition)) {
                (Some((operator, key, value)), _) => self.compare(operator, key, value, is_exact),
                (_, Some((key, prefix))) if self.is_value(&prefix) => {
                    self.push(key, Test::StartsWith(prefix), false);
                }
                _ => {
                    if let Some((key, bounds)) = enclosing::bounds(condition) {
                        self.enclose(key, bounds);
                    }
                }
            },
        }
    }

    /// Adds bounds that are wider than their condition.
    fn enclose(&mut self, key: &Expr, bounds: Vec<(Comparison, Expr)>) {
        for (operator, value) in bounds {
            if self.is_value(&value)
                && let Some(test) = Test::compare(operator, value, Vec::new())
            {
                self.push(key, test, false);
            }
        }
    }

    /// A comparison with the key first, and the value second.
    fn comparison<'e>(&self, condition: &'e Expr) -> Option<(Comparison, &'e Expr, &'e Expr)> {
        match comparison(condition).or_else(|| patterns::bytewise(condition))? {
            (operator, a, b) if self.is_value(b) => Some((operator, a, b)),
            (operator, a, b) if self.is_value(a) => Some((operator.commuted(), b, a)),
            _ => None,
        }
    }

    fn compare(&mut self, operator: Comparison, key: &Expr, value: &Expr, is_exact: bool) {
        if let Some((column, bounds)) = conversions::bounds(operator, key, value) {
            return self.enclose(column, bounds);
        }
        // Padding decides the order of stored values, and not that of comparisons.
        let is_exact = is_exact && (operator == Comparison::Equal || key.ty.oid != Oid::BPCHAR);
        if let Some(test) = Test::compare(operator, value.clone(), Vec::new()) {
            self.push(key, test, is_exact);
        }
    }

    /// The binder turns `(a, b) > (x, y)` into
    /// `CASE WHEN a = x IS NOT TRUE THEN a > x ELSE b > y END`.
    fn row_comparison(&mut self, branches: &[(Expr, Expr)], last: &Expr) -> Option<()> {
        let (operator, key, value) = self
            .comparison(last)
            .filter(|(operator, ..)| operator.is_ordering())?;
        let mut pairs = Vec::new();
        for (differs, decision) in branches {
            let Kind::Not(is_equal) = &differs.kind else {
                return None;
            };
            let Kind::Is(equality, true) = &is_equal.kind else {
                return None;
            };
            let (found, key, value) = self.comparison(decision)?;
            (found == operator && self.comparison(equality)? == (Comparison::Equal, key, value))
                .then_some(())?;
            pairs.push((unwidened(key).clone(), value.clone()));
        }
        pairs.push((unwidened(key).clone(), value.clone()));
        let mut pairs = pairs.into_iter().take_while(|(key, _)| key.ty.oid != Oid::BPCHAR);
        let ((key, value), more) = (pairs.next()?, pairs.collect::<Vec<_>>());
        if !more.is_empty() {
            self.push(&key, Test::compare(operator, value, more)?, false);
        }
        Some(())
    }
}

/// The body of a `Let`, with its value in the place of the operand.
fn inlined(body: &Expr, value: &Expr) -> Expr {
    let mut body = body.clone();
    body.replace(&mut |node| match &node.kind {
        Kind::Operand => Some(value.clone()),
        Kind::Let { value: inner, body } => {
            let (value, body) = (Box::new(with_stack(|| inlined(inner, value))), body.clone());
            Some(Expr::new(Kind::Let { value, body }, node.ty))
        }
        Kind::Each { array, body } => {
            let (array, body) = (Box::new(with_stack(|| inlined(array, value))), body.clone());
            Some(Expr::new(Kind::Each { array, body }, node.ty))
        }
        _ => None,
    });
    body
}

/// Whether an expression, or one of its subqueries, uses a local column.
pub(crate) fn uses(expr: &Expr, is_local: IsLocal<'_>) -> bool {
    let mut found = false;
    visit_deep(expr, &mut |node| {
        found |= matches!(node.kind, Kind::Var(id) if is_local(id))
    });
    found
}

/// An expression without the casts that change neither equality nor order.
pub fn unwidened(mut expr: &Expr) -> &Expr {
    while let Some(input) = widened(expr) {
        expr = input;
    }
    expr
}

/// Whether two expressions have the same values, apart from the width of their types.
pub(crate) fn is_same_key(a: &Expr, b: &Expr) -> bool {
    match (unwidened(a), unwidened(b)) {
        (
            Expr {
                kind: Kind::Var(a), ..
            },
            Expr {
                kind: Kind::Var(b), ..
            },
        ) => a == b,
        (a, b) => a == b,
    }
}
