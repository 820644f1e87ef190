//! Constant folding.
//!
//! Users can tell what PostgreSQL folds: `1 / 0` fails even for an empty table, and
//! `1 / x > 0 AND false` never does. So this follows its rules: immutable nodes with constant
//! arguments are evaluated, except in branches that a constant makes unreachable.
//!
//! Earlier passes substitute values in places where PostgreSQL does not. They mark these as
//! [`substituted`]. A node that fails over such a value stays, and fails only if a row gets there.

use std::cell::Cell;

use meridian_sql_ir::expr::{Env, Expr, Kind};
use meridian_sql_ir::function::{Descriptor, Implementation, Volatility};
use meridian_sql_ir::logical::Plan;
use meridian_sql_types::memory::size;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Datum, Oid, SqlResult};

/// A result that exceeds its arguments by more is computed at run time, where its memory counts.
const MAX_GROWTH_BYTES: usize = 1 << 10;

/// The mark of [`substituted`]. It returns its argument.
static SUBSTITUTED: Descriptor = Descriptor::pure("substituted", &[Oid::ANY], Oid::ANY, |_, args| {
    Ok(args.first().cloned().unwrap_or_default())
})
.with_nulls();

/// Marks a value that a pass puts in the place of a column or of a test of parameters. Folding must
/// follow that pass, and removes the mark.
pub(crate) fn substituted(value: Expr) -> Expr {
    let ty = value.ty;
    match value.kind {
        Kind::Var(_) | Kind::Param(_) => value,
        _ => Expr::call(&SUBSTITUTED, vec![value], ty),
    }
}

pub(crate) fn constants(plan: &mut Plan, env: &Env) -> SqlResult<()> {
    let mut result = Ok(());
    plan.exprs_mut(&mut |expr| {
        if result.is_ok() {
            result = expression(expr, env);
        }
    });
    plan.for_each_input_mut(&mut |input| {
        if result.is_ok() {
            result = constants(input, env);
        }
    });
    result
}

pub(crate) fn expression(expr: &mut Expr, env: &Env) -> SqlResult<()> {
    let folder = Folder {
        env,
        operand: None,
        substitutions: &Cell::new(0),
    };
    folder.fold(expr)
}

struct Folder<'a> {
    env: &'a Env,
    /// The value of the nearest `Let` if it is constant, and whether it stems from a substitution.
    operand: Option<(&'a Datum, bool)>,
    /// How many substituted values have been folded. It grows during a node that has one.
    substitutions: &'a Cell<usize>,
}

impl Folder<'_> {
    fn fold(&self, expr: &mut Expr) -> SqlResult<()> {
        if matches!(
            expr.kind,
            Kind::Const(_) | Kind::Var(_) | Kind::Column(_) | Kind::Outer(..) | Kind::Param(_)
        ) {
            return Ok(());
        }
        if let Some(simpler) = with_stack(|| self.simplify(expr))? {
            *expr = simpler;
        }
        Ok(())
    }

    /// Folds the children, and returns what replaces the node.
    fn simplify(&self, expr: &mut Expr) -> SqlResult<Option<Expr>> {
        let (ty, earlier) = (expr.ty, self.substitutions.get());
        match &mut expr.kind {
            Kind::Call { function, args } if std::ptr::eq(*function, &SUBSTITUTED) => {
                self.substitutions.set(earlier + 1);
                args.iter_mut().try_for_each(|value| self.fold(value))?;
                Ok(args.pop())
            }
            Kind::Operand => Ok(self.operand.map(|(value, is_substituted)| {
                self.substitutions.set(earlier + usize::from(is_substituted));
                Expr::constant(value.clone(), ty)
            })),
            Kind::Collate(input, _) => self.fold(input).map(|()| Some(input.take())),
            Kind::And(operands) => self.connective(operands, false),
            Kind::Or(operands) => self.connective(operands, true),
            Kind::Case(branches, otherwise) => self.case(branches, otherwise),
            Kind::Coalesce(args) => {
                self.coalesce(args)?;
                Ok((args.len() <= 1).then(|| args.pop().unwrap_or_else(|| Expr::null(ty))))
            }
            Kind::Let { value, body } => {
                self.fold(value)?;
                let is_substituted = self.substitutions.get() > earlier;
                let operand = value.as_constant().map(|value| (value, is_substituted));
                Folder { operand, ..*self }.fold(body)?;
                Ok(operand.map(|_| body.take()))
            }
            Kind::Each { array, body } => {
                self.fold(array)?;
                expression(body, self.env).map(|()| None)
            }
            Kind::Subquery(subquery) => {
                subquery
                    .operands_mut()
                    .iter_mut()
                    .try_for_each(|test| self.fold(test))?;
                constants(&mut subquery.query.plan, self.env).map(|()| None)
            }
            _ => Ok(self.evaluate(expr)?.map(|value| Expr::constant(value, ty))),
        }
    }

    /// The value of a node that needs all of its children.
    fn evaluate(&self, expr: &mut Expr) -> SqlResult<Option<Datum>> {
        let earlier = self.substitutions.get();
        let (mut result, mut is_constant, mut has_null, mut bytes) = (Ok(()), true, false, 0);
        expr.for_each_child_mut(&mut |child| {
            if result.is_ok() {
                result = self.fold(child);
            }
            let value = child.as_constant();
            is_constant &= value.is_some();
            has_null |= value.is_some_and(Datum::is_null);
            bytes += size_of::<Expr>() + value.map_or(0, size::heap);
        });
        result?;
        // Its body may read tables, whatever it declares.
        if let Kind::Routine { callee, .. } = &expr.kind {
            let is_null = callee.routine.is_strict && has_null && !callee.routine.returns_set;
            return Ok(is_null.then_some(Datum::Null));
        }
        if let Kind::Call { function, .. } | Kind::VariadicCall { function, .. } = &expr.kind {
            if function.is_strict && has_null && !function.returns_set() {
                return Ok(Some(Datum::Null));
            }
            is_constant &= matches!(function.implementation, Implementation::Pure(_));
        }
        if !is_constant || expr.own_volatility() != Volatility::Immutable {
            return Ok(None);
        }
        match expr.eval(&[], self.env) {
            Ok(value) => Ok((size::heap(&value) <= bytes + MAX_GROWTH_BYTES).then_some(value)),
            Err(_) if self.substitutions.get() > earlier => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// AND or OR. An operand with the value `deciding` short-circuits it.
    fn connective(&self, operands: &mut Vec<Expr>, deciding: bool) -> SqlResult<Option<Expr>> {
        let is = |expr: &Expr, wanted: bool| expr.as_constant().and_then(Datum::as_bool) == Some(wanted);
        for operand in operands.iter_mut() {
            self.fold(operand)?;
            if is(operand, deciding) {
                return Ok(Some(Expr::boolean(deciding)));
            }
        }
        operands.retain(|operand| !is(operand, !deciding));
        let is_trivial =
            operands.len() <= 1 || operands.iter().all(|operand| operand.as_constant().is_some());
        Ok(is_trivial.then(|| operands.pop().unwrap_or_else(|| Expr::boolean(!deciding))))
    }

    fn case(&self, branches: &mut Vec<(Expr, Expr)>, otherwise: &mut Expr) -> SqlResult<Option<Expr>> {
        for (mut condition, mut result) in std::mem::take(branches) {
            self.fold(&mut condition)?;
            match condition.as_constant() {
                Some(Datum::Bool(true)) => {
                    *otherwise = result;
                    break;
                }
                Some(_) => {}
                None => {
                    self.fold(&mut result)?;
                    branches.push((condition, result));
                }
            }
        }
        self.fold(otherwise)?;
        Ok(branches.is_empty().then(|| otherwise.take()))
    }

    fn coalesce(&self, args: &mut Vec<Expr>) -> SqlResult<()> {
        for mut arg in std::mem::take(args) {
            self.fold(&mut arg)?;
            match arg.as_constant() {
                Some(Datum::Null) => {}
                Some(_) => {
                    args.push(arg);
                    break;
                }
                None => args.push(arg),
            }
        }
        Ok(())
    }
}
