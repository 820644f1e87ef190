//! Normalizes predicates to the forms that indexes and joins recognize.
//!
//! | written | normalized |
//! |---|---|
//! | `NOT (a > 1 OR b)` | `a <= 1 AND NOT b` |
//! | `b = true`, `b IS TRUE` | `b` |
//! | `(a = b AND x) OR (a = b AND y)` | `a = b AND (x OR y)` |
//! | `a = 1 OR (b AND NULL)` | `a = 1` |
//! | `a = 1 OR a = 2` | `a = ANY ('{1,2}')` |
//! | `a <> ALL (SELECT …)` | `NOT a = ANY (SELECT …)` |

use meridian_sql_ir::expr::{Env, Expr, Kind};
use meridian_sql_ir::function::{Comparison, Descriptor};
use meridian_sql_ir::logical::{Plan, SubqueryKind};
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Datum, Oid};

use super::Rewriter;
use super::conditions::{is_repeatable, not};
use crate::properties::is_volatile;
use crate::restriction::unwidened;
use crate::{Metadata, fold};

/// How many different operands of one OR get a list. Each arm is compared with all of them.
const MAX_LISTS: usize = 16;
/// How many conditions of an arm are sought in all others.
const MAX_COMMON: usize = 100;

pub(super) fn conditions(plan: &mut Plan, rewriter: &Rewriter<'_>) {
    plan.transform(&mut |plan| {
        if matches!(plan, Plan::Filter(..) | Plan::Join(_)) {
            plan.exprs_mut(&mut |condition| normalize(condition, rewriter.env, rewriter.metadata));
        }
    });
}

/// Normalizes a folded condition. It stays true for the same rows, but false may become NULL.
pub(crate) fn normalize(condition: &mut Expr, env: &Env, metadata: &dyn Metadata) {
    *condition = Normalizer { env, metadata }.holds_if(condition.take(), true);
}

struct Normalizer<'a> {
    env: &'a Env,
    metadata: &'a dyn Metadata,
}

impl Normalizer<'_> {
    /// A condition that is true exactly if `expr` has the wanted value.
    fn holds_if(&self, mut expr: Expr, wanted: bool) -> Expr {
        if let Some((operand, is_same)) = compared_with_boolean(&mut expr) {
            return with_stack(|| self.holds_if(operand, wanted == is_same));
        }
        let each = |operands: Vec<Expr>| operands.into_iter().map(|operand| self.holds_if(operand, wanted));
        with_stack(|| match (expr.kind, wanted) {
            (Kind::Not(input), _) => self.holds_if(*input, !wanted),
            (Kind::Is(input, value), true) => self.holds_if(*input, value),
            (Kind::And(operands), true) | (Kind::Or(operands), false) => {
                Expr::and(each(operands).flat_map(Expr::conjuncts).collect())
            }
            (kind @ Kind::Or(_), true) => self.disjunction(each(disjuncts(Expr::new(kind, expr.ty)))),
            (kind @ Kind::And(_), false) => self.disjunction(each(Expr::new(kind, expr.ty).conjuncts())),
            (kind, _) => self.leaf(Expr::new(kind, expr.ty), wanted),
        })
    }

    fn leaf(&self, mut expr: Expr, mut wanted: bool) -> Expr {
        if let Kind::Subquery(subquery) = &mut expr.kind
            && let SubqueryKind::All(test) = &mut subquery.kind
            && let Kind::Call { function, .. } = &mut test.kind
            && function.comparison == Some(Comparison::NotEqual)
            && let Some(equal) = self.negator(function)
        {
            *function = equal;
            subquery.kind = SubqueryKind::Any(test.take());
            wanted = !wanted;
        }
        if wanted || is_null(&expr) {
            return expr;
        }
        let negator = match &expr.kind {
            Kind::Call { function, .. } | Kind::Quantified { function, .. } => self.negator(function),
            _ => None,
        };
        match (&mut expr.kind, negator) {
            (Kind::Call { function, .. }, Some(negator)) => *function = negator,
            (Kind::Quantified { function, is_all, .. }, Some(negator)) => {
                (*function, *is_all) = (negator, !*is_all)
            }
            _ => return not(expr),
        }
        expr
    }

    fn negator(&self, function: &Descriptor) -> Option<&'static Descriptor> {
        let symbol = match function.comparison? {
            Comparison::Equal => "<>",
            Comparison::NotEqual => "=",
            Comparison::Less => ">=",
            Comparison::LessOrEqual => ">",
            Comparison::Greater => "<=",
            Comparison::GreaterOrEqual => "<",
        };
        self.metadata.operator(symbol, function.args)
    }

    fn disjunction(&self, arms: impl Iterator<Item = Expr>) -> Expr {
        let mut arms: Vec<Expr> = arms.flat_map(disjuncts).collect();
        arms.retain(|arm| !arm.tests().iter().any(is_null));
        let mut common = common_conjuncts(&arms);
        if !common.is_empty() {
            let rest = arms.into_iter().map(|arm| {
                let mut own = arm.conjuncts();
                own.retain(|part| !common.contains(part));
                Expr::all(own)
            });
            // An arm with nothing else makes the others irrelevant.
            let Some(rest) = rest.collect::<Option<Vec<_>>>() else {
                return Expr::and(common);
            };
            arms = rest.into_iter().flat_map(disjuncts).collect();
        }
        common.push(Expr::or(self.with_lists(arms)));
        Expr::and(common)
    }

    /// Merges the arms that equate one operand with values into the first of them.
    fn with_lists(&self, arms: Vec<Expr>) -> Vec<Expr> {
        let mut kept: Vec<Expr> = Vec::new();
        let mut lists: Vec<(usize, List)> = Vec::new();
        for arm in arms {
            if let Some(new) = List::of(&arm) {
                let is_same = |list: &List| list.function == new.function && list.operand == new.operand;
                if let Some((_, list)) = lists.iter_mut().find(|(_, list)| is_same(list)) {
                    list.values.extend(new.values);
                    continue;
                }
                if lists.len() < MAX_LISTS {
                    lists.push((kept.len(), new));
                }
            }
            kept.push(arm);
        }
        for (position, list) in lists.into_iter().filter(|(_, list)| list.values.len() > 1) {
            kept[position] = list.condition(self.env);
        }
        kept
    }
}

fn is_null(expr: &Expr) -> bool {
    expr.as_constant().is_some_and(Datum::is_null)
}

/// An operand that equals one of several constants or parameters.
struct List {
    operand: Expr,
    function: &'static Descriptor,
    values: Vec<Expr>,
    array_type: Oid,
}

impl List {
    fn of(arm: &Expr) -> Option<Self> {
        let is_value = |expr: &Expr| matches!(unwidened(expr).kind, Kind::Const(_) | Kind::Param(_));
        let Kind::Call { function, args } = &arm.kind else {
            return None;
        };
        let (operand, value) = match args.as_slice() {
            _ if function.comparison != Some(Comparison::Equal) => return None,
            [a, b] if is_value(b) => (a, b),
            [a, b] if is_value(a) => (b, a),
            _ => return None,
        };
        let array_type = value.ty.oid.array()?;
        let is_plain = function.args == [value.ty.oid; 2] && value.ty.oid != Oid::RECORD;
        (is_plain && is_repeatable(operand)).then(|| Self {
            operand: operand.clone(),
            function,
            values: vec![value.clone()],
            array_type,
        })
    }

    fn condition(self, env: &Env) -> Expr {
        let written = Expr::new(Kind::Array(self.values), self.array_type);
        let mut folded = written.clone();
        let array = fold::expression(&mut folded, env).map_or(written, |()| folded);
        let any = Kind::Quantified {
            left: Box::new(self.operand),
            array: Box::new(array),
            function: self.function,
            is_all: false,
        };
        Expr::new(any, Oid::BOOL)
    }
}

/// Takes the operand out of a comparison with TRUE or FALSE, and tells whether both have one value.
fn compared_with_boolean(expr: &mut Expr) -> Option<(Expr, bool)> {
    let Kind::Call { function, args } = &mut expr.kind else {
        return None;
    };
    let is_equal = function.comparison.filter(|operator| !operator.is_ordering())? == Comparison::Equal;
    let [a, b] = args.as_mut_slice() else { return None };
    match (&a.kind, &b.kind) {
        (_, &Kind::Const(Datum::Bool(value))) => Some((a.take(), value == is_equal)),
        (&Kind::Const(Datum::Bool(value)), _) => Some((b.take(), value == is_equal)),
        _ => None,
    }
}

fn common_conjuncts(arms: &[Expr]) -> Vec<Expr> {
    let shortest = arms.iter().map(Expr::tests).min_by_key(|parts| parts.len());
    let is_common = |part: &&Expr| arms.iter().all(|arm| arm.tests().contains(part)) && !is_volatile(part);
    shortest
        .into_iter()
        .flatten()
        .take(MAX_COMMON)
        .filter(is_common)
        .cloned()
        .collect()
}

fn disjuncts(expr: Expr) -> Vec<Expr> {
    match expr.kind {
        Kind::Or(arms) => with_stack(|| arms.into_iter().flat_map(disjuncts).collect()),
        kind => vec![Expr::new(kind, expr.ty)],
    }
}
