//! Inlines set-returning functions in FROM, which become subqueries.

use std::borrow::Cow;

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Volatility;
use meridian_sql_ir::logical::{FunctionCall, Plan, has_subquery, is_volatile};
use meridian_sql_types::Oid;

use super::body::{Body, is_candidate};
use super::{Inliner, argument, count_nodes, substitute};

/// The size of an inlined query with its arguments. It bounds the height of the plan, which is
/// dropped by recursion.
const MAX_NODES: usize = 2_000;

impl Inliner<'_, '_> {
    /// Replaces an operator by the query that it calls, if it can.
    pub(super) fn set_call(&mut self, plan: &mut Plan) {
        if let Some(call) = only_call(plan)
            && call.is_expanded == call.call.ty.oid.is_row()
            && let Some(body) = self.subquery(call)
            && body.results.len() == call.columns.len()
        {
            let columns = call.columns.iter().copied().zip(body.results).collect();
            *plan = body.plan.project(columns);
        } else if let Plan::Project(input, fields) = plan
            && let Some(call) = only_call(input).filter(|call| has_definition_list(call))
            && let Some(body) = self.subquery(call)
        {
            let record = call.columns.first().copied();
            let is_record = |arg: &Expr| matches!(arg.kind, Kind::Var(id) if Some(id) == record);
            for (_, value) in fields {
                // Each column of the list is a field of the record, after a call that checks it.
                value.replace(&mut |node| match &node.kind {
                    Kind::Field(checked, at) if checked.children().into_iter().any(is_record) => {
                        body.results.get(*at).cloned()
                    }
                    _ => None,
                });
            }
            **input = body.plan;
        }
    }

    /// The body of a call, with the arguments in the place of its parameters.
    fn subquery(&mut self, call: &FunctionCall) -> Option<Body> {
        let Kind::Routine { callee, args } = &call.call.kind else {
            return None;
        };
        let (routine, id) = (&callee.routine, *call.columns.first()?);
        if !is_candidate(routine)
            || !routine.returns_set
            || routine.is_strict
            || routine.volatility == Volatility::Volatile
            || self.open.contains(&routine.oid)
            || args.iter().any(|arg| is_volatile(arg) || has_subquery(arg))
        {
            return None;
        }
        let known = self.sets.get(&id).cloned();
        let body = known.unwrap_or_else(|| self.body(callee));
        self.sets.insert(id, body.clone());
        let (mut body, mut args) = (body?, Cow::Borrowed(args.as_slice()));
        body.plan
            .visit_exprs_mut(&mut |node| self.select_field(node, &mut args));
        let (mut nodes, mut is_refused) = (0, false);
        body.plan.visit(&mut |operator| {
            nodes += 1;
            is_refused |= matches!(operator, Plan::Lock(..) | Plan::Modify(_));
        });
        body.plan.visit_exprs(&mut |node| {
            let arg = argument(node, &args);
            nodes += arg.map_or(1, count_nodes);
            is_refused |= arg.is_some_and(|arg| arg.ty.oid != node.ty.oid);
        });
        if is_refused || nodes > MAX_NODES || !self.admit(nodes) {
            return None;
        }
        body.plan.visit_exprs_mut(&mut |node| substitute(node, &args));
        self.binder.uses.append(&mut body.uses);
        Some(body)
    }
}

/// The call of an operator that has only one, and no WITH ORDINALITY.
fn only_call(plan: &Plan) -> Option<&FunctionCall> {
    match plan {
        Plan::Functions(calls, None) if calls.len() == 1 => calls.first(),
        _ => None,
    }
}

fn has_definition_list(call: &FunctionCall) -> bool {
    !call.is_expanded
        && matches!(&call.call.kind, Kind::Routine { callee, args: _ }
            if callee.result == Oid::RECORD && callee.columns.is_some() && !callee.routine.returns_outputs())
}
