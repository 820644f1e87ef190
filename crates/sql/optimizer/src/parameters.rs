//! Folds parameters where their values decide which indexes a plan can use.
//!
//! In `$1 IS NULL OR id = $1`, only the first operand becomes a constant. The plan notes that as
//! one of its [`Facts`], and serves all values for which that is so. Likewise, a strict call
//! becomes NULL if a parameter makes it so.

use std::mem::discriminant;

use meridian_sql_ir::expr::{Env, Expr, Kind};
use meridian_sql_ir::function::{Implementation, Volatility};
use meridian_sql_ir::logical::{ColumnSet, Plan, free_columns};
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Datum, SqlResult};

use crate::estimate::{Estimator, Facts, Question};
use crate::{Metadata, fold, planning};

/// With so many facts, no further argument is tested for NULL. Each execution checks them all.
const MAX_NULL_FACTS: usize = 100;

pub(crate) fn has_parameter(expr: &Expr) -> bool {
    expr.any(&mut |node| matches!(node.kind, Kind::Param(_)))
}

/// Whether an expression has parameters, and would be folded if those were constants.
pub(crate) fn depends_only_on_parameters(expr: &Expr) -> bool {
    is_foldable(expr) && has_parameter(expr)
}

/// Whether an expression would become a constant if its parameters were constants.
fn is_foldable(expr: &Expr) -> bool {
    !expr.any(&mut |node| match &node.kind {
        Kind::Var(_) | Kind::Column(_) | Kind::Outer(..) | Kind::Operand | Kind::Routine { .. } => true,
        Kind::Call { function, .. } | Kind::VariadicCall { function, .. }
            if !matches!(function.implementation, Implementation::Pure(_)) =>
        {
            true
        }
        _ => node.own_volatility() != Volatility::Immutable,
    })
}

/// Replaces a node that is a parameter with its value.
pub(crate) fn substitute(node: &mut Expr, values: &[Datum]) {
    if let Kind::Param(number) = node.kind
        && let Some(value) = values.get(number)
    {
        node.kind = Kind::Const(value.clone());
    }
}

/// Takes all that only parameters determine out of a plan, and returns it. The values of those
/// expressions are the plan's new parameters.
pub fn hoist_parameters(plan: &mut Plan) -> Vec<Expr> {
    let mut hoisted = Vec::new();
    let mut hoist = |node: &Expr| {
        if !depends_only_on_parameters(node) {
            return None;
        }
        hoisted.push(node.clone());
        Some(Expr::new(Kind::Param(hoisted.len() - 1), node.ty))
    };
    plan.transform(&mut |operator| operator.exprs_mut(&mut |expr| expr.replace(&mut hoist)));
    hoisted
}

/// Whether two plans are equal after constant folding, except that the first has the values of
/// `env` where the second has parameters.
pub fn is_instance(mut instance: Plan, mut template: Plan, env: &Env) -> SqlResult<bool> {
    planning(|| {
        fold::constants(&mut instance, env)?;
        fold::constants(&mut template, env)?;
        template.visit_exprs_mut(&mut |node| substitute(node, &env.params));
        Ok(with_stack(|| instance == template))
    })
}

/// Chooses among the alternatives in conditions and sort keys. Constant folding drops the others.
pub(crate) fn decide(plan: &mut Plan, env: &Env, metadata: &dyn Metadata) -> Facts {
    let mut decider = Decider {
        env,
        keys: Vec::new(),
        facts: Facts::default(),
    };
    if env.params.is_empty() {
        return decider.facts;
    }
    let (mut has_scan, mut sorted) = (false, ColumnSet::new());
    plan.visit(&mut |operator| match operator {
        Plan::Scan(table, columns) => {
            has_scan = true;
            if table
                .indexes
                .iter()
                .any(|index| index.expressions().next().is_some())
            {
                let estimator = Estimator::new(&[operator], env, metadata, true);
                let indexes = estimator.scan(columns).map(|scan| estimator.all_indexes(scan));
                let keys = indexes.into_iter().flatten().flat_map(|index| &index.keys);
                decider.keys.extend(keys.filter_map(|key| key.expr.clone()));
            }
        }
        Plan::System(..) => has_scan = true,
        Plan::Sort(_, keys) => sorted.extend(keys.iter().flat_map(|key| free_columns(&key.expr))),
        _ => {}
    });
    if has_scan {
        plan.transform(&mut |operator| match operator {
            Plan::Filter(..) | Plan::Join(_) | Plan::Sort(..) => {
                operator.exprs_mut(&mut |expr| decider.conjuncts(expr));
            }
            Plan::Project(_, columns) => {
                for (_, expr) in columns.iter_mut().filter(|(id, _)| sorted.contains(id)) {
                    decider.within(expr);
                }
            }
            _ => {}
        });
    }
    decider.facts
}

/// An expression with NULL for its constants and for all that only parameters determine.
fn shape(expr: &Expr) -> Expr {
    let mut shape = expr.clone();
    shape.replace(&mut |node| is_foldable(node).then(|| Expr::null(node.ty)));
    shape
}

struct Decider<'a> {
    env: &'a Env,
    /// The keys of the tables that have an index on an expression.
    keys: Vec<Expr>,
    facts: Facts,
}

impl Decider<'_> {
    /// A whole conjunct stays, because it hides no other from an index.
    fn conjuncts(&mut self, expr: &mut Expr) {
        with_stack(|| match &mut expr.kind {
            Kind::And(parts) => parts.iter_mut().for_each(|part| self.conjuncts(part)),
            _ => self.within(expr),
        });
    }

    fn within(&mut self, expr: &mut Expr) {
        if depends_only_on_parameters(expr) || self.match_key(expr) {
            return;
        }
        if self.is_null(expr) {
            *expr = fold::substituted(Expr::null(expr.ty));
            return;
        }
        inline_operand(expr);
        with_stack(|| match &mut expr.kind {
            Kind::And(operands) | Kind::Or(operands) => {
                for operand in operands {
                    self.truth(operand);
                }
            }
            Kind::Case(branches, otherwise) => {
                for (condition, result) in branches {
                    match self.truth(condition) {
                        Some(true) => return self.within(result),
                        Some(false) => {}
                        None => self.within(result),
                    }
                }
                self.within(otherwise);
            }
            Kind::Coalesce(args) => self.coalesce(args),
            _ => expr.for_each_child_mut(&mut |child| self.within(child)),
        });
    }

    /// Turns `data ->> $1` into the key `data ->> 'kind'` of an index, if the values make it that.
    fn match_key(&mut self, expr: &mut Expr) -> bool {
        let found = self.keys.iter().find(|key| {
            key.ty.oid == expr.ty.oid
                && discriminant(&key.kind) == discriminant(&expr.kind)
                && has_parameter(expr)
                && shape(key) == shape(expr)
                && self
                    .facts
                    .ask(Question::IsKey(expr.clone(), Expr::clone(key)), self.env)
                    == Some(1)
        });
        found.inspect(|key| expr.clone_from(key)).is_some()
    }

    /// Whether a node is strict, and the parameters make one of its arguments NULL.
    fn is_null(&mut self, expr: &Expr) -> bool {
        let args = match &expr.kind {
            Kind::Call { function, args } | Kind::VariadicCall { function, args } if function.is_strict => {
                &args[..]
            }
            Kind::Routine { callee, args } if callee.routine.is_strict => &args[..],
            Kind::Cast { input, .. } | Kind::ToEnum(input) => std::slice::from_ref(&**input),
            _ => return false,
        };
        args.iter().any(|arg| {
            if self.facts.len() >= MAX_NULL_FACTS {
                return false;
            }
            // Each execution evaluates the question, and a constructor is never NULL.
            !matches!(arg.kind, Kind::Array(_) | Kind::Row(_))
                && depends_only_on_parameters(arg)
                && self.facts.ask(Question::IsNull(arg.clone()), self.env) == Some(1)
        })
    }

    /// Folds a condition if the parameters decide it, and then tells whether it is true.
    fn truth(&mut self, condition: &mut Expr) -> Option<bool> {
        if !depends_only_on_parameters(condition) {
            self.within(condition);
            return None;
        }
        let answer = self.facts.ask(Question::Truth(condition.clone()), self.env)?;
        let value = match answer {
            0 | 1 => Datum::Bool(answer == 1),
            _ => Datum::Null,
        };
        *condition = fold::substituted(Expr::constant(value, condition.ty));
        Some(answer == 1)
    }

    fn coalesce(&mut self, args: &mut Vec<Expr>) {
        let mut nulls = 0;
        while let Some([first, _, ..]) = args.get_mut(nulls..)
            && depends_only_on_parameters(first)
        {
            match self.facts.ask(Question::IsNull(first.clone()), self.env) {
                Some(0) => args.truncate(nulls + 1),
                Some(_) => {
                    *first = fold::substituted(Expr::null(first.ty));
                    nulls += 1;
                }
                None => break,
            }
        }
        args.iter_mut().for_each(|arg| self.within(arg));
    }
}

/// Turns `CASE $1 WHEN a` into `CASE WHEN $1 = a`.
fn inline_operand(expr: &mut Expr) {
    let mut has_scope = |node: &Expr| {
        matches!(
            node.kind,
            Kind::Let { .. } | Kind::Each { .. } | Kind::Subquery(_)
        )
    };
    if let Kind::Let { value, body } = &mut expr.kind
        && matches!(body.kind, Kind::Case(..))
        && depends_only_on_parameters(value)
        && !body.any(&mut has_scope)
    {
        body.replace(&mut |node| matches!(node.kind, Kind::Operand).then(|| Expr::clone(value)));
        let inlined = body.take();
        *expr = inlined;
    }
}
