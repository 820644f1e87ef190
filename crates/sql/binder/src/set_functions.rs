//! Set-returning functions outside of FROM.

use std::collections::BTreeMap;

use meridian_sql_functions::Volatility;
use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::logical::{ColumnId, ColumnSet, FunctionCall, Plan, free_columns};
use meridian_sql_parser::ast::Location;
use meridian_sql_types::SqlResult;
use meridian_sql_types::error::state;

use crate::level::Origin;
use crate::{Binder, Clause};

pub(crate) const LATERAL_HINT: &str =
    "You might be able to move the set-returning function into a LATERAL FROM item.";

pub(crate) fn is_volatile(expr: &Expr) -> bool {
    expr.volatility() == Volatility::Volatile
}

impl Binder<'_> {
    /// Collects the call of a set-returning function, and returns its result.
    pub(crate) fn add_set_function(&mut self, call: Expr, location: Location) -> SqlResult<Expr> {
        if !self.level.clause.allows_set_functions() {
            let what = match self.level.clause {
                Clause::FromFunction => "set-returning functions must appear at top level of FROM".to_owned(),
                clause => format!("set-returning functions are not allowed in {}", clause.name()),
            };
            return Err(self.error_at(state::FEATURE_NOT_SUPPORTED, what, location));
        }
        let (ty, is_shared) = (call.ty, self.shares_call(&[&call]));
        if let Some((id, _)) = self
            .level
            .set_functions
            .iter()
            .find(|(_, known)| is_shared && *known == call)
        {
            return Ok(Expr::var(*id, ty));
        }
        let id = self.new_result(self.outer.len(), Origin::SetFunction, location);
        self.level.set_functions.push((id, call));
        Ok(Expr::var(id, ty))
    }

    /// Whether an expression calls a set-returning function that is still to be computed.
    pub(crate) fn has_set_function(&self, expr: &Expr) -> bool {
        let pending = &self.level.set_functions;
        !pending.is_empty()
            && free_columns(expr)
                .iter()
                .any(|id| pending.iter().any(|(call, _)| call == id))
    }

    /// Adds the operators that compute the set-returning functions in these expressions. Calls at
    /// the same depth of nesting run in lockstep.
    pub(crate) fn expand_sets(&mut self, mut plan: Plan, exprs: &mut dyn Iterator<Item = &Expr>) -> Plan {
        if self.level.set_functions.is_empty() {
            return plan;
        }
        let mut needed: ColumnSet = exprs.flat_map(free_columns).collect();
        for (id, call) in self.level.set_functions.iter().rev() {
            if needed.contains(id) {
                needed.extend(free_columns(call));
            }
        }
        let mut depths = BTreeMap::<ColumnId, usize>::new();
        let mut layers = BTreeMap::<usize, Vec<FunctionCall>>::new();
        for (id, call) in self
            .level
            .set_functions
            .extract_if(.., |(id, _)| needed.contains(id))
        {
            let below = free_columns(&call)
                .iter()
                .filter_map(|id| depths.get(id).copied())
                .max();
            let depth = below.map_or(0, |below| below + 1);
            depths.insert(id, depth);
            layers.entry(depth).or_default().push(FunctionCall {
                call,
                columns: vec![id],
                is_expanded: false,
            });
        }
        for calls in layers.into_values() {
            plan = Plan::ProjectSet(Box::new(plan), calls);
        }
        plan
    }
}
