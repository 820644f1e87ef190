//! Walks through the expressions of a plan.

use super::{Bound, Operation, Plan, SortKey};
use crate::expr::{Expr, Kind};

impl Plan {
    /// Whether an expression refers to the row that encloses the plan at this level.
    pub fn refers_to(&mut self, level: usize) -> bool {
        let mut found = false;
        self.transform(0, &mut |expr, depth| {
            expr.walk(&mut |part| {
                found |= matches!(part.kind, Kind::Outer(outer, _) if outer == level + depth);
            });
        });
        found
    }

    /// Changes the levels of references to enclosing rows, from `level` on, after a level was added
    /// before it (`by` is 1) or removed (`by` is -1).
    pub fn shift_outer(&mut self, level: usize, by: isize) {
        self.transform(0, &mut |expr, depth| shift_outer(expr, level + depth, by));
    }

    /// Calls `change` for every expression of the plan. The number tells how many rows of enclosing
    /// queries the expression sees more than the plan itself.
    pub fn transform(&mut self, depth: usize, change: &mut dyn FnMut(&mut Expr, usize)) {
        let keys = |keys: &mut Vec<SortKey>, change: &mut dyn FnMut(&mut Expr, usize)| {
            keys.iter_mut().for_each(|key| change(&mut key.expr, depth));
        };
        match self {
            Self::Values(rows) => rows.iter_mut().flatten().for_each(|expr| change(expr, depth)),
            Self::Scan(scan) => {
                let bounds = scan.from.iter_mut().chain(&mut scan.to).map(|(expr, _)| expr);
                let all = scan
                    .equal
                    .iter_mut()
                    .chain(bounds)
                    .chain(&mut scan.any)
                    .chain(&mut scan.filter)
                    .chain(&mut scan.most);
                all.for_each(|expr| change(expr, depth));
            }
            Self::System(_) | Self::Cte(..) => {}
            Self::Function(scan) => {
                let args = scan.calls.iter_mut().flat_map(|call| &mut call.args);
                args.for_each(|expr| change(expr, depth));
            }
            Self::Filter(input, condition) => {
                input.transform(depth, change);
                change(condition, depth);
            }
            Self::Project(input, exprs) => {
                input.transform(depth, change);
                exprs.iter_mut().for_each(|expr| change(expr, depth));
            }
            Self::Apply(input, subqueries) => {
                input.transform(depth, change);
                for subquery in subqueries {
                    subquery.plan.transform(depth + 1, change);
                    for expr in subquery.kind.inputs() {
                        change(expr, depth);
                    }
                }
            }
            Self::Join(join) => {
                join.left.transform(depth, change);
                join.right.transform(depth + usize::from(join.is_lateral), change);
                for (left, right) in &mut join.keys {
                    change(left, depth);
                    change(right, depth + usize::from(join.is_lateral));
                }
                join.condition.iter_mut().for_each(|expr| change(expr, depth));
            }
            Self::Aggregate(grouping) => {
                grouping.input.transform(depth, change);
                grouping.keys.iter_mut().for_each(|expr| change(expr, depth));
                for call in &mut grouping.aggregates {
                    call.args
                        .iter_mut()
                        .chain(&mut call.filter)
                        .for_each(|expr| change(expr, depth));
                    keys(&mut call.order, change);
                }
            }
            Self::Window(input, calls) => {
                input.transform(depth, change);
                for call in calls {
                    let all = call
                        .args
                        .iter_mut()
                        .chain(&mut call.filter)
                        .chain(&mut call.partition);
                    all.for_each(|expr| change(expr, depth));
                    keys(&mut call.order, change);
                    for bound in [&mut call.frame.start, &mut call.frame.end] {
                        if let Bound::Preceding(expr) | Bound::Following(expr) = bound {
                            change(expr, depth);
                        }
                    }
                }
            }
            Self::Sort { input, keys: by } => {
                input.transform(depth, change);
                keys(by, change);
            }
            Self::Distinct(input, on) => {
                input.transform(depth, change);
                on.iter_mut().flatten().for_each(|expr| change(expr, depth));
            }
            Self::Limit {
                input,
                offset,
                limit,
                with_ties,
            } => {
                input.transform(depth, change);
                offset
                    .iter_mut()
                    .chain(limit)
                    .for_each(|expr| change(expr, depth));
                with_ties.iter_mut().for_each(|by| keys(by, change));
            }
            Self::Set { inputs, .. } => inputs.iter_mut().for_each(|input| input.transform(depth, change)),
            Self::With { query, body, .. } => {
                query.transform(depth, change);
                body.transform(depth, change);
            }
            Self::Recursive { first, step, .. } => {
                first.transform(depth, change);
                step.transform(depth, change);
            }
            Self::Lock(input, _) => input.transform(depth, change),
            Self::Modify(modify) => match &mut modify.operation {
                Operation::Insert { input, conflict } => {
                    input.transform(depth, change);
                    if let Some(conflict) = conflict {
                        let set = conflict.set.iter_mut().flatten().map(|(_, expr)| expr);
                        set.chain(&mut conflict.filter)
                            .for_each(|expr| change(expr, depth));
                        for subquery in &mut conflict.subqueries {
                            subquery.plan.transform(depth + 1, change);
                            for expr in subquery.kind.inputs() {
                                change(expr, depth);
                            }
                        }
                    }
                }
                Operation::Update { input, set } => {
                    input.transform(depth, change);
                    set.iter_mut().for_each(|(_, expr)| change(expr, depth));
                }
                Operation::Delete { input } => input.transform(depth, change),
            },
        }
    }
}

/// The same for one expression.
pub fn shift_outer(expr: &mut Expr, level: usize, by: isize) {
    expr.transform(&mut |part| {
        if let Kind::Outer(outer, _) = &mut part.kind
            && *outer >= level
        {
            *outer = outer.saturating_add_signed(by);
        }
    });
}

/// Makes an expression over a row one over the nearest enclosing row.
pub fn lift(expr: &mut Expr) {
    shift_outer(expr, 0, 1);
    expr.transform(&mut |part| {
        if let Kind::Column(place) = part.kind {
            part.kind = Kind::Outer(0, place);
        }
    });
}
