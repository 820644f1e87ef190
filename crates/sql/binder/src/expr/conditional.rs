//! CASE, COALESCE, NULLIF, GREATEST and LEAST.

use std::cmp::Ordering;

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_parser::ast;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlResult};

use super::null_when;
use crate::Binder;
use crate::collation::{with_sort_key, without_sort_key};
use crate::level::Origin;
use crate::set_functions::LATERAL_HINT;

impl Binder<'_> {
    pub(super) fn case(
        &mut self,
        operand: Option<&ast::Expr>,
        branches: &[ast::When],
        otherwise: Option<&ast::Expr>,
    ) -> SqlResult<Expr> {
        let mut shared = Vec::new();
        if let Some(operand) = operand {
            let operand = self.expr(operand)?;
            shared.push(if self.is_lenient() {
                operand
            } else {
                self.settled(operand)?
            });
        }
        let case = self.sharing(shared, &mut |binder, operand| {
            binder.case_branches(operand.first(), branches, otherwise)
        })?;
        self.without_set_functions(case, "CASE")
    }

    fn case_branches(
        &mut self,
        operand: Option<&Expr>,
        branches: &[ast::When],
        otherwise: Option<&ast::Expr>,
    ) -> SqlResult<Expr> {
        let (mut tests, mut results) = (Vec::new(), Vec::new());
        for ast::When { condition, result } in branches {
            tests.push(match operand {
                Some(operand) => {
                    let value = self.expr(condition)?;
                    self.implied("=", operand.clone(), value)
                        .map_err(|error| self.at(error, condition.start()))?
                }
                None => self.condition_of(condition, "CASE/WHEN")?,
            });
            results.push((self.expr(result)?, result.start()));
        }
        let otherwise = match otherwise {
            Some(otherwise) => (self.expr(otherwise)?, otherwise.start()),
            None => (Expr::null(Oid::UNKNOWN), ast::Location::NONE),
        };
        // ELSE comes first when the type is chosen.
        results.insert(0, otherwise);
        let (mut results, ty) = self.unify(results, "CASE")?;
        let otherwise = Box::new(results.remove(0));
        Ok(Expr::new(
            Kind::Case(tests.into_iter().zip(results).collect(), otherwise),
            ty,
        ))
    }

    pub(super) fn coalesce(&mut self, args: &[ast::Expr]) -> SqlResult<Expr> {
        let args = self.located(args)?;
        let (args, ty) = self.unify(args, "COALESCE")?;
        self.without_set_functions(Expr::new(Kind::Coalesce(args), ty), "COALESCE")
    }

    pub(super) fn extreme(&mut self, args: &[ast::Expr], wanted: Ordering) -> SqlResult<Expr> {
        let args = self.located(args)?;
        let (args, ty) = self.unify(args, if wanted.is_gt() { "GREATEST" } else { "LEAST" })?;
        self.require_comparison(ty.oid)?;
        let Some(collation) = self.sort_collation(&args)? else {
            return Ok(Expr::new(Kind::Extreme(args, wanted), ty));
        };
        let args: Vec<Expr> = args
            .into_iter()
            .map(|arg| with_sort_key(arg, &collation))
            .collect();
        let keyed = args.first().map_or(ty, |arg| arg.ty);
        Ok(without_sort_key(
            Expr::new(Kind::Extreme(args, wanted), keyed),
            ty,
        ))
    }

    pub(super) fn null_if(&mut self, value: &ast::Expr, other: &ast::Expr) -> SqlResult<Expr> {
        let (value, mut other) = (self.expr(value)?, self.expr(other)?);
        let value = match self.is_lenient() {
            true => self.settled(value)?,
            false => self.left_operand("=", value, other.ty.oid)?,
        };
        self.sharing(vec![value], &mut |binder, shared| {
            let value = shared.first().cloned().unwrap_or(Expr::null(Oid::UNKNOWN));
            Ok(null_when(
                binder.implied("=", value.clone(), other.take())?,
                value,
            ))
        })
    }

    fn located(&mut self, args: &[ast::Expr]) -> SqlResult<Vec<(Expr, ast::Location)>> {
        args.iter()
            .map(|arg| Ok((self.expr(arg)?, arg.start())))
            .collect()
    }

    /// Set-returning functions run before the expression, so a condition could not guard them.
    fn without_set_functions(&self, expr: Expr, construct: &str) -> SqlResult<Expr> {
        if !self.level.set_functions.is_empty()
            && !self.is_lenient()
            && let Some(location) = self.call_in(&expr, Origin::SetFunction)
        {
            let message = format!("set-returning functions are not allowed in {construct}");
            return Err(self
                .error_at(state::FEATURE_NOT_SUPPORTED, message, location)
                .hint(LATERAL_HINT));
        }
        Ok(expr)
    }
}
