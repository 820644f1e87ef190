//! Traversal of expressions, and the properties that follow from their nodes.
//!
//! The children of a subquery are the operands that it is compared with. Its plan is not entered.

use meridian_sql_types::interrupt::tick;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::types::cast;

use super::{Expr, Kind, Subscript};
use crate::function::{Implementation, Volatility};

/// See [`Expr::may_grow`]. A program for storage nodes has no more nodes.
const MAX_GROWING_NODES: usize = 512;

/// The one list of children, for shared and for mutable references.
macro_rules! each_child {
    ($kind:expr, $visit:ident, $iter:ident, $operands:ident) => {
        match $kind {
            Kind::Const(_)
            | Kind::Var(_)
            | Kind::Column(_)
            | Kind::Outer(..)
            | Kind::Param(_)
            | Kind::Operand => {}
            Kind::Subquery(subquery) => subquery.$operands().$iter().for_each($visit),
            Kind::SubPlan(subplan) => subplan.$operands().$iter().for_each($visit),
            Kind::Call { args, .. }
            | Kind::VariadicCall { args, .. }
            | Kind::Routine { args, .. }
            | Kind::And(args)
            | Kind::Or(args)
            | Kind::Coalesce(args)
            | Kind::Extreme(args, _)
            | Kind::Array(args)
            | Kind::Row(args)
            | Kind::NamedRow(args, _) => args.$iter().for_each($visit),
            Kind::Cast { input, .. }
            | Kind::Collate(input, _)
            | Kind::ToEnum(input)
            | Kind::Not(input)
            | Kind::IsNull(input)
            | Kind::Is(input, _)
            | Kind::Field(input, _) => $visit(input),
            Kind::Segment(input) => $visit(input),
            Kind::IsDistinct(a, b)
            | Kind::Let { value: a, body: b }
            | Kind::Each { array: a, body: b }
            | Kind::Quantified {
                left: a, array: b, ..
            } => {
                $visit(a);
                $visit(b);
            }
            Kind::Case(branches, otherwise) => {
                for (condition, result) in branches {
                    $visit(condition);
                    $visit(result);
                }
                $visit(otherwise);
            }
            Kind::Subscript { array, indexes } => {
                $visit(array);
                for index in indexes {
                    match index {
                        Subscript::Index(index) => $visit(index),
                        Subscript::Slice(from, to) => from.$iter().chain(to).for_each(&mut *$visit),
                    }
                }
            }
        }
    };
}

impl Expr {
    /// Calls `visit` for each child, in the order of evaluation.
    pub fn for_each_child<'a>(&'a self, visit: &mut dyn FnMut(&'a Self)) {
        tick(2);
        each_child!(&self.kind, visit, iter, operands);
    }

    /// Calls `visit` for each child, in the order of evaluation.
    pub fn for_each_child_mut<'a>(&'a mut self, visit: &mut dyn FnMut(&'a mut Self)) {
        tick(2);
        each_child!(&mut self.kind, visit, iter_mut, operands_mut);
    }

    /// The children, in the order of evaluation.
    pub fn children(&self) -> Vec<&Self> {
        let mut children = Vec::new();
        self.for_each_child(&mut |child| children.push(child));
        children
    }

    /// The children, in the order of evaluation.
    pub fn children_mut(&mut self) -> Vec<&mut Self> {
        let mut children = Vec::new();
        self.for_each_child_mut(&mut |child| children.push(child));
        children
    }

    /// Calls `visit` for every node, parents first.
    pub fn walk<'a>(&'a self, visit: &mut dyn FnMut(&'a Self)) {
        visit(self);
        self.for_each_child(&mut |child| with_stack(|| child.walk(visit)));
    }

    /// Whether `test` is true for some node.
    pub fn any(&self, test: &mut dyn FnMut(&Self) -> bool) -> bool {
        let mut found = test(self);
        self.for_each_child(&mut |child| found = found || with_stack(|| child.any(test)));
        found
    }

    /// Calls `change` for every node, children first.
    pub fn transform(&mut self, change: &mut dyn FnMut(&mut Self)) {
        self.for_each_child_mut(&mut |child| with_stack(|| child.transform(change)));
        change(self);
    }

    /// Replaces the topmost nodes for which `find` returns a replacement.
    pub fn replace(&mut self, find: &mut dyn FnMut(&Self) -> Option<Self>) {
        match find(self) {
            Some(found) => *self = found,
            None => self.for_each_child_mut(&mut |child| with_stack(|| child.replace(find))),
        }
    }

    /// Whether it is small enough for definitions to replace its columns. Otherwise the heights
    /// of nested queries would add up to a tree that overflows the stack when it is dropped.
    pub fn may_grow(&self) -> bool {
        let mut nodes = 0;
        !self.any(&mut |_| {
            nodes += 1;
            nodes > MAX_GROWING_NODES
        })
    }

    /// Rewrites a lowered expression over a projection to one over the input of the projection.
    /// Returns `false`, and changes nothing, if it is too large for that.
    #[must_use]
    pub fn inline_projection(&mut self, columns: &[Self]) -> bool {
        if !self.may_grow() {
            return false;
        }
        self.replace(&mut |node| match node.kind {
            Kind::Column(position) => columns.get(position).cloned(),
            _ => None,
        });
        true
    }

    /// The positions of the columns that a lowered expression uses.
    pub fn columns(&self) -> Vec<usize> {
        let mut columns = Vec::new();
        self.walk(&mut |node| {
            if let Kind::Column(index) = node.kind {
                columns.push(index);
            }
        });
        columns
    }

    /// The highest volatility of its nodes. A subquery counts as stable, whatever its plan calls.
    pub fn volatility(&self) -> Volatility {
        let mut highest = Volatility::Immutable;
        self.walk(&mut |node| highest = highest.max(node.own_volatility()));
        highest
    }

    /// The volatility of this node without its children.
    pub fn own_volatility(&self) -> Volatility {
        match &self.kind {
            Kind::Call { function, .. }
            | Kind::VariadicCall { function, .. }
            | Kind::Quantified { function, .. } => function.volatility,
            Kind::Routine { callee, .. } => callee.routine.volatility,
            Kind::Cast { input, .. } if !cast::is_immutable(input.ty.oid, self.ty.oid) => Volatility::Stable,
            Kind::ToEnum(_) | Kind::Subquery(_) | Kind::SubPlan(_) => Volatility::Stable,
            _ => Volatility::Immutable,
        }
    }

    /// Whether this node, or the plan of a lowered subquery, calls a volatile function.
    pub fn is_volatile_node(&self) -> bool {
        match &self.kind {
            Kind::SubPlan(subplan) => subplan.is_volatile,
            _ => self.own_volatility() == Volatility::Volatile,
        }
    }

    /// Whether a lowered expression contains a subquery.
    pub fn has_subplan(&self) -> bool {
        self.any(&mut |node| matches!(node.kind, Kind::SubPlan(_)))
    }

    /// Whether it contains a subquery or a waiting function, which only the executor can evaluate.
    pub fn can_wait(&self) -> bool {
        self.any(&mut |node| match &node.kind {
            Kind::Subquery(_) | Kind::SubPlan(_) | Kind::Routine { .. } => true,
            Kind::Call { function, .. } => matches!(function.implementation, Implementation::Waiting(_)),
            _ => false,
        })
    }
}

#[cfg(test)]
mod tests {
    use meridian_sql_types::{Oid, interrupt};

    use super::{Expr, Kind};

    #[test]
    fn a_search_counts_a_step_for_each_leaf() {
        let wide = Expr::new(Kind::Or(vec![Expr::boolean(false); 1_000]), Oid::BOOL);
        interrupt::forget_steps();
        assert!(!wide.can_wait());
        assert!(interrupt::unchecked_steps() >= 1_000);
    }
}
