//! Inlines functions whose body is one expression without a subquery.

use std::borrow::Cow;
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
            && (!callee.routine.is_strict || is_strict(&body, args))
        {
            let mut args = Cow::Borrowed(args.as_slice());
            body.transform(&mut |part| self.select_field(part, &mut args));
            if !inlined_size(&body, &args).is_some_and(|nodes| self.admit(nodes)) {
                return;
            }
            if !self.binder.uses.contains(&callee.routine.oid) {
                self.binder.uses.push(callee.routine.oid);
            }
            body.transform(&mut |part| substitute(part, &args));
            drop(args);
            *node = body;
        }
    }

    /// Makes a further argument of a field that a body selects from a row constructor or a
    /// whole-row reference. So `$1.a` becomes a column, however wide its table is.
    pub(super) fn select_field(&self, node: &mut Expr, args: &mut Cow<'_, [Expr]>) {
        if let Some(field) = selected_field(node, args, &self.binder.exprs.nullable_rows).cloned() {
            node.kind = Kind::Param(args.len());
            args.to_mut().push(field);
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

/// The part of an argument that a node selects, if it may be copied.
fn selected_field<'e>(node: &Expr, args: &'e [Expr], nullable_rows: &[Expr]) -> Option<&'e Expr> {
    let Kind::Field(record, index) = &node.kind else {
        return None;
    };
    let row = argument(record, args).filter(|row| row.ty.oid == record.ty.oid)?;
    let row = match &row.kind {
        Kind::Case(_, present) if nullable_rows.contains(row) => &**present,
        _ => row,
    };
    let Kind::NamedRow(fields, _) = &row.kind else {
        return None;
    };
    let field = fields.get(*index)?;
    (field.ty.oid == node.ty.oid && is_cheap(field)).then_some(field)
}

fn is_cheap(arg: &Expr) -> bool {
    count_nodes(arg) <= MAX_COPIED_NODES && !arg.can_wait()
}

/// The size of a body with these arguments. `None`: it would mean something else than the call, or
/// cost more.
fn inlined_size(body: &Expr, args: &[Expr]) -> Option<usize> {
    if body.any(&mut |node| argument(node, args).is_some_and(|arg| arg.ty.oid != node.ty.oid)) {
        return None;
    }
    let has_loop = body.any(&mut |node| matches!(node.kind, Kind::Each { .. }));
    let has_own_operand = has_loop || body.any(&mut |node| matches!(node.kind, Kind::Let { .. }));
    let mut nodes = count_nodes(body);
    for (slot, arg) in args.iter().enumerate() {
        let (mut uses, size) = (0_usize, count_nodes(arg));
        body.walk(&mut |node| uses += usize::from(matches!(node.kind, Kind::Param(used) if used == slot)));
        let is_allowed = uses == 0 || uses == 1 && !has_loop || is_cheap(arg);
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

/// Whether a body is NULL if one of these arguments is. A constructed row never is.
fn is_strict(body: &Expr, args: &[Expr]) -> bool {
    let is_used = |slot| body.any(&mut |node| matches!(node.kind, Kind::Param(used) if used == slot));
    let mut args = args.iter().enumerate();
    !body.any(&mut |node| !passes_nulls(node))
        && args.all(|(slot, arg)| is_used(slot) || matches!(arg.kind, Kind::NamedRow(..)))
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
