//! Traversal of logical plans.

use std::collections::BTreeSet;

use meridian_sql_types::interrupt::tick;
use meridian_sql_types::stack::with_stack;

use super::{Bound, ColumnId, Operation, Plan};
use crate::expr::{Expr, Kind};

/// A set of columns.
pub type ColumnSet = BTreeSet<ColumnId>;

// Each macro is the one list of some parts of an operator, for shared and for mutable references.

macro_rules! each_input {
    ($plan:ident, $visit:ident $(, $mut:tt)?) => {
        match $plan {
            Plan::Values(..) | Plan::Scan(..) | Plan::System(..) => {}
            Plan::Input(_) | Plan::Cte(..) | Plan::Functions(..) => {}
            Plan::Project(input, _)
            | Plan::ProjectSet(input, _)
            | Plan::Filter(input, _)
            | Plan::Window(input, _)
            | Plan::Sort(input, _)
            | Plan::Distinct(input, _)
            | Plan::Limit(input, _)
            | Plan::Barrier(input)
            | Plan::Lock(input, _) => $visit(input),
            Plan::Join(join) => {
                $visit(&$($mut)? join.left);
                $visit(&$($mut)? join.right);
            }
            Plan::Aggregate(aggregate) => $visit(&$($mut)? aggregate.input),
            Plan::Set(set) => {
                for input in &$($mut)? set.inputs {
                    $visit(&$($mut)? input.plan);
                }
            }
            Plan::With(cte, body) => {
                $visit(&$($mut)? cte.query.plan);
                $visit(body);
            }
            Plan::Recursive(recursive) => {
                $visit(&$($mut)? recursive.first.plan);
                $visit(&$($mut)? recursive.step.plan);
            }
            Plan::Modify(modify) => $visit(&$($mut)? modify.input),
        }
    };
}

macro_rules! each_expr {
    ($plan:ident, $visit:ident, $iter:ident $(, $mut:tt)?) => {
        match $plan {
            Plan::Scan(..) | Plan::System(..) | Plan::Input(_) | Plan::Cte(..) => {}
            Plan::Barrier(_) | Plan::Set(_) | Plan::With(..) | Plan::Recursive(_) => {}
            Plan::Values(rows, _) => rows.$iter().flatten().for_each($visit),
            Plan::Functions(calls, _) | Plan::ProjectSet(_, calls) => {
                calls.$iter().for_each(|call| $visit(&$($mut)? call.call));
            }
            Plan::Project(_, columns) => columns.$iter().for_each(|(_, expr)| $visit(expr)),
            Plan::Filter(_, condition) => $visit(condition),
            Plan::Join(join) => join.condition.$iter().for_each($visit),
            Plan::Aggregate(aggregate) => {
                aggregate.keys.$iter().for_each(|(_, key)| $visit(key));
                for (_, call) in aggregate.aggregates.$iter() {
                    call.filter.$iter().chain(call.args.$iter()).for_each(&mut *$visit);
                    call.order.$iter().for_each(|key| $visit(&$($mut)? key.expr));
                }
            }
            Plan::Window(_, calls) => {
                for (_, call) in calls {
                    call.filter.$iter().chain(call.args.$iter()).for_each(&mut *$visit);
                    call.partition.$iter().for_each(&mut *$visit);
                    call.order.$iter().for_each(|key| $visit(&$($mut)? key.expr));
                    for bound in [&$($mut)? call.frame.start, &$($mut)? call.frame.end] {
                        if let Bound::Preceding(offset) | Bound::Following(offset) = bound {
                            $visit(offset);
                        }
                    }
                }
            }
            Plan::Sort(_, keys) => keys.$iter().for_each(|key| $visit(&$($mut)? key.expr)),
            Plan::Distinct(_, keys) => keys.$iter().for_each($visit),
            Plan::Limit(_, limit) => {
                limit.offset.$iter().chain(limit.count.$iter()).for_each(&mut *$visit);
                limit.with_ties.$iter().flatten().for_each(|key| $visit(&$($mut)? key.expr));
            }
            Plan::Lock(_, locks) => locks.$iter().flat_map(|lock| lock.key.$iter()).for_each($visit),
            Plan::Modify(modify) => {
                match &$($mut)? modify.operation {
                    Operation::Insert { values, conflict } => {
                        values.$iter().for_each(&mut *$visit);
                        for update in conflict.$iter().flat_map(|conflict| conflict.update.$iter()) {
                            update.filter.$iter().for_each(&mut *$visit);
                            update.shared.$iter().for_each(|(_, value)| $visit(value));
                            update.set.$iter().for_each(|(_, value)| $visit(value));
                        }
                    }
                    Operation::Update { set, .. } => set.$iter().for_each(|(_, value)| $visit(value)),
                    Operation::Delete { .. } => {}
                    Operation::Merge { clauses, .. } => {
                        for clause in clauses {
                            clause.condition.$iter().for_each(&mut *$visit);
                            clause.shared.$iter().for_each(|(_, value)| $visit(value));
                            clause.set.$iter().for_each(|(_, value)| $visit(value));
                        }
                    }
                }
                modify.check_options.$iter().for_each(|check| $visit(&$($mut)? check.condition));
            }
        }
    };
}

macro_rules! each_defined {
    ($plan:ident, $visit:ident, $iter:ident $(, $mut:tt)?) => {
        match $plan {
            Plan::Filter(..) | Plan::Join(_) | Plan::Sort(..) | Plan::Distinct(..) => {}
            Plan::Limit(..) | Plan::Barrier(_) | Plan::With(..) | Plan::Lock(..) => {}
            Plan::Values(_, columns)
            | Plan::Scan(_, columns)
            | Plan::System(_, columns)
            | Plan::Input(columns)
            | Plan::Cte(_, columns) => columns.$iter().for_each($visit),
            Plan::Functions(calls, ordinality) => {
                calls.$iter().flat_map(|call| call.columns.$iter()).chain(ordinality).for_each($visit);
            }
            Plan::ProjectSet(_, calls) => calls.$iter().flat_map(|call| call.columns.$iter()).for_each($visit),
            Plan::Project(_, columns) => columns.$iter().for_each(|(id, _)| $visit(id)),
            Plan::Aggregate(aggregate) => {
                aggregate.keys.$iter().for_each(|(id, _)| $visit(id));
                aggregate.aggregates.$iter().for_each(|(id, _)| $visit(id));
                aggregate.groupings.$iter().for_each(|(id, _)| $visit(id));
            }
            Plan::Window(_, calls) => calls.$iter().for_each(|(id, _)| $visit(id)),
            Plan::Set(set) => set.columns.$iter().for_each($visit),
            Plan::Recursive(recursive) => recursive.columns.$iter().for_each($visit),
            Plan::Modify(modify) => {
                modify.columns.$iter().for_each(&mut *$visit);
                if let Operation::Merge { clauses, .. } = &$($mut)? modify.operation {
                    clauses.$iter().flat_map(|clause| clause.shared.$iter()).for_each(|(id, _)| $visit(id));
                }
                if let Operation::Insert { conflict: Some(conflict), .. } = &$($mut)? modify.operation
                    && let Some(update) = &$($mut)? conflict.update
                {
                    update.existing.$iter().chain(update.excluded.$iter()).for_each(&mut *$visit);
                    update.shared.$iter().for_each(|(id, _)| $visit(id));
                }
            }
        }
    };
}

impl Plan {
    /// Calls `visit` for each input. The plans of subqueries are not inputs.
    pub fn for_each_input<'a>(&'a self, visit: &mut dyn FnMut(&'a Self)) {
        with_stack(|| each_input!(self, visit));
    }

    /// Calls `visit` for each input.
    pub fn for_each_input_mut<'a>(&'a mut self, visit: &mut dyn FnMut(&'a mut Self)) {
        with_stack(move || {
            let plan = self;
            each_input!(plan, visit, mut);
        });
    }

    /// The inputs.
    pub fn inputs_mut(&mut self) -> Vec<&mut Self> {
        let mut inputs = Vec::new();
        self.for_each_input_mut(&mut |input| inputs.push(input));
        inputs
    }

    /// Calls `visit` for each expression of this operator.
    pub fn exprs<'a>(&'a self, visit: &mut dyn FnMut(&'a Expr)) {
        each_expr!(self, visit, iter);
    }

    /// Calls `visit` for each expression of this operator.
    pub fn exprs_mut(&mut self, visit: &mut dyn FnMut(&mut Expr)) {
        each_expr!(self, visit, iter_mut, mut);
    }

    /// Calls `visit` for each column that this operator defines.
    pub fn defined(&self, visit: &mut dyn FnMut(&ColumnId)) {
        each_defined!(self, visit, iter);
    }

    /// Calls `visit` for each column of an input that this operator takes by position.
    pub fn listed_mut(&mut self, visit: &mut dyn FnMut(&mut ColumnId)) {
        match self {
            Self::Set(set) => set
                .inputs
                .iter_mut()
                .flat_map(|input| &mut input.columns)
                .for_each(visit),
            Self::With(cte, _) => cte.query.columns.iter_mut().for_each(visit),
            Self::Recursive(union) => union
                .first
                .columns
                .iter_mut()
                .chain(&mut union.step.columns)
                .for_each(visit),
            Self::Modify(modify) => match &mut modify.operation {
                Operation::Update { old, .. } | Operation::Delete { old } | Operation::Merge { old, .. } => {
                    old.iter_mut().for_each(visit)
                }
                Operation::Insert { .. } => {}
            },
            _ => {}
        }
    }

    /// Calls `visit` for every operator, also in subqueries, parents first.
    pub fn visit<'a>(&'a self, visit: &mut dyn FnMut(&'a Self)) {
        visit(self);
        self.exprs(&mut |expr| {
            expr.walk(&mut |node| {
                if let Kind::Subquery(subquery) = &node.kind {
                    with_stack(|| subquery.query.plan.visit(visit));
                }
            });
        });
        self.for_each_input(&mut |input| input.visit(visit));
    }

    /// Calls `change` for every operator, also in subqueries, inputs first.
    pub fn transform(&mut self, change: &mut dyn FnMut(&mut Self)) {
        self.for_each_input_mut(&mut |input| input.transform(change));
        self.subqueries_mut(&mut |subquery| subquery.query.plan.transform(change));
        change(self);
    }

    /// Calls `visit` for each subquery in the expressions of this operator.
    pub fn subqueries_mut(&mut self, visit: &mut dyn FnMut(&mut super::Subquery)) {
        self.exprs_mut(&mut |expr| {
            expr.transform(&mut |node| {
                if let Kind::Subquery(subquery) = &mut node.kind {
                    with_stack(|| visit(subquery));
                }
            });
        });
    }

    /// Calls `visit` for every node of every expression, also in subqueries.
    pub fn visit_exprs<'a>(&'a self, visit: &mut dyn FnMut(&'a Expr)) {
        self.exprs(&mut |expr| visit_deep(expr, visit));
        self.for_each_input(&mut |input| input.visit_exprs(visit));
    }

    /// Calls `change` for every node of every expression, also in subqueries, children first.
    pub fn visit_exprs_mut(&mut self, change: &mut dyn FnMut(&mut Expr)) {
        self.exprs_mut(&mut |expr| visit_deep_mut(expr, change));
        self.for_each_input_mut(&mut |input| input.visit_exprs_mut(change));
    }

    /// Calls `change` wherever a column is defined or used, also in subqueries.
    pub fn rename_columns(&mut self, change: &mut dyn FnMut(&mut ColumnId)) {
        self.visit_exprs_mut(&mut |node| match &mut node.kind {
            Kind::Var(id) => change(id),
            Kind::Subquery(subquery) => subquery.query.columns.iter_mut().for_each(&mut *change),
            _ => {}
        });
        self.transform(&mut |plan| {
            let change = &mut *change;
            plan.listed_mut(change);
            each_defined!(plan, change, iter_mut, mut);
        });
    }

    /// The columns of its rows.
    pub fn columns(&self) -> ColumnSet {
        let mut columns = ColumnSet::new();
        self.add_columns(&mut columns);
        columns
    }

    fn add_columns(&self, columns: &mut ColumnSet) {
        self.defined(&mut |id| {
            tick(8);
            columns.insert(*id);
        });
        match self {
            Self::Aggregate(_) | Self::Set(_) | Self::Recursive(_) => {}
            Self::With(_, body) => with_stack(|| body.add_columns(columns)),
            Self::Join(join) if !join.kind.returns_right() => with_stack(|| join.left.add_columns(columns)),
            Self::Join(join) if !join.kind.returns_left() => with_stack(|| join.right.add_columns(columns)),
            _ => self.for_each_input(&mut |input| input.add_columns(columns)),
        }
    }

    /// The columns that it uses without defining them.
    pub fn free_columns(&self) -> ColumnSet {
        let mut free = ColumnSet::new();
        self.visit_exprs(&mut |node| free.extend(node.as_var()));
        self.remove_defined(&mut free);
        free
    }

    fn remove_defined(&self, columns: &mut ColumnSet) {
        self.visit(&mut |plan| {
            plan.defined(&mut |id| {
                tick(4);
                columns.remove(id);
            });
        });
    }
}

/// The columns that an expression uses, apart from those that its subqueries define.
pub fn free_columns(expr: &Expr) -> ColumnSet {
    let mut free = ColumnSet::new();
    visit_deep(expr, &mut |node| free.extend(node.as_var()));
    expr.walk(&mut |node| {
        if let Kind::Subquery(subquery) = &node.kind {
            subquery.query.plan.remove_defined(&mut free);
        }
    });
    free
}

/// Calls `visit` for every node of an expression and of its subqueries, parents first.
pub fn visit_deep<'a>(expr: &'a Expr, visit: &mut dyn FnMut(&'a Expr)) {
    expr.walk(&mut |node| {
        visit(node);
        if let Kind::Subquery(subquery) = &node.kind {
            with_stack(|| subquery.query.plan.visit_exprs(visit));
        }
    });
}

/// Calls `change` for every node of an expression and of its subqueries, children first.
pub fn visit_deep_mut(expr: &mut Expr, change: &mut dyn FnMut(&mut Expr)) {
    expr.transform(&mut |node| {
        if let Kind::Subquery(subquery) = &mut node.kind {
            with_stack(|| subquery.query.plan.visit_exprs_mut(change));
        }
        change(node);
    });
}

/// Whether it matters how often an expression is evaluated.
pub fn is_volatile(expr: &Expr) -> bool {
    let mut found = false;
    visit_deep(expr, &mut |node| found |= node.is_volatile_node());
    found
}

/// Whether an expression that is not yet lowered contains a subquery.
pub fn has_subquery(expr: &Expr) -> bool {
    expr.any(&mut |node| matches!(node.kind, Kind::Subquery(_)))
}
