//! Inlines functions whose body is one expression without a subquery.

use std::sync::Arc;

use meridian_sql_ir::expr::{Callee, Expr, Kind};
use meridian_sql_ir::logical::{Plan, has_subquery, is_volatile};

use super::body::{Body, is_candidate};
use super::{Inliner, argument, count_nodes, substitute};

/// The size of an inlined call with its arguments. It bounds the height of the tree, which is
/// dropped by recursion.
const MAX_NODES: usize = 400;
/// An argument that is used several times is copied up to this size: about ten operators.
const MAX_COPIED_NODES: usize = 21;

impl Inliner<'_, '_> {
    /// Replaces a node by the body that it calls, if it can.
    pub(super) fn scalar_call(&mut self, node: &mut Expr) {
        if let Kind::Routine { callee, args } = &node.kind
            && is_candidate(&callee.routine)
            && !callee.routine.returns_set
            && !self.open.contains(&callee.routine.oid)
            && !self.indexed.contains(&callee.routine.oid)
            && let Some(mut body) = self.expression(callee)
            && body.ty.oid == node.ty.oid
            && let Some(nodes) = inlined_size(&body, args, callee.routine.is_strict)
            && self.admit(nodes)
        {
            if !self.binder.uses.contains(&callee.routine.oid) {
                self.binder.uses.push(callee.routine.oid);
            }
            body.transform(&mut |part| substitute(part, args));
            *node = body;
        }
    }

    fn expression(&mut self, callee: &Arc<Callee>) -> Option<Expr> {
        if let Some((_, found)) = self.scalars.iter().find(|(known, _)| known == callee) {
            return found.clone();
        }
        // Only a body that takes the place of its call may count as used.
        let (uses, scalars) = (self.binder.uses.len(), self.scalars.len());
        let found = self.body(callee).and_then(only_value);
        if found.is_none() {
            self.binder.uses.truncate(uses);
            self.scalars.truncate(scalars);
        }
        self.scalars.push((callee.clone(), found.clone()));
        found
    }
}

/// The expression that is all that a body computes.
fn only_value(mut body: Body) -> Option<Expr> {
    let (mut value, mut plan) = (body.results.pop()?, &body.plan);
    while let Plan::Project(input, columns) = plan {
        let [(id, definition)] = columns.as_slice() else {
            return None;
        };
        if !value.may_grow() {
            return None;
        }
        value.replace(&mut |node| {
            matches!(node.kind, Kind::Var(used) if used == *id).then(|| definition.clone())
        });
        plan = input;
    }
    (*plan == Plan::one_row() && !has_subquery(&value) && count_nodes(&value) <= MAX_NODES).then_some(value)
}

/// The size of a body with these arguments. `None`: it would mean something else than the call, or
/// cost more.
fn inlined_size(body: &Expr, args: &[Expr], is_strict: bool) -> Option<usize> {
    let is_mistyped = body.any(&mut |node| argument(node, args).is_some_and(|arg| arg.ty.oid != node.ty.oid));
    if is_mistyped || is_strict && body.any(&mut |node| !passes_nulls(node)) {
        return None;
    }
    let has_loop = body.any(&mut |node| matches!(node.kind, Kind::Each { .. }));
    let has_own_operand = has_loop || body.any(&mut |node| matches!(node.kind, Kind::Let { .. }));
    let mut nodes = count_nodes(body);
    for (slot, arg) in args.iter().enumerate() {
        let (mut uses, size) = (0_usize, count_nodes(arg));
        body.walk(&mut |node| uses += usize::from(matches!(node.kind, Kind::Param(used) if used == slot)));
        let is_allowed = match uses {
            0 => !is_strict,
            1 if !has_loop => true,
            _ => size <= MAX_COPIED_NODES && !arg.can_wait(),
        };
        let is_captured = has_own_operand && has_free_operand(arg);
        if !is_allowed || is_captured || is_volatile(arg) {
            return None;
        }
        nodes += uses * size;
    }
    (nodes <= MAX_NODES).then_some(nodes)
}

/// Whether an argument refers to the value of a [`Kind::Let`] or [`Kind::Each`] around the call.
fn has_free_operand(arg: &Expr) -> bool {
    let mut waiting = vec![arg];
    while let Some(next) = waiting.pop() {
        match &next.kind {
            Kind::Operand => return true,
            Kind::Let { value, body: _ }
            | Kind::Each {
                array: value,
                body: _,
            } => waiting.push(value),
            _ => waiting.extend(next.children()),
        }
    }
    false
}

/// Whether a node is NULL if one of its children is.
fn passes_nulls(node: &Expr) -> bool {
    match &node.kind {
        Kind::Call { function, args } => function.is_strict || args.is_empty(),
        Kind::Routine { callee, args } => callee.routine.is_strict || args.is_empty(),
        kind => matches!(
            kind,
            Kind::Const(_)
                | Kind::Param(_)
                | Kind::Cast { .. }
                | Kind::Collate(..)
                | Kind::ToEnum(_)
                | Kind::Not(_)
                | Kind::Field(..)
        ),
    }
}
