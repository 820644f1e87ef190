//! Projection pull-up: moves projections above filters and joins. They are then computed only for
//! the rows that remain, and the tables of views take part in the joins of the query around them.

use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::logical::{ColumnId, ColumnSet, JoinKind, Plan, free_columns};

use crate::properties::is_volatile;
use crate::rewrite::nulls::is_null_with;

/// The columns of a projection.
type Projection = Vec<(ColumnId, Expr)>;

pub(crate) fn projections(plan: &mut Plan) {
    plan.transform(&mut |plan| {
        let mut lifted = Vec::new();
        match plan {
            Plan::Filter(input, condition) => lift(input, free_columns(condition), &mut lifted),
            Plan::Join(join) => {
                let mut needed = join.right.free_columns();
                needed.extend(join.condition.iter().flat_map(free_columns));
                let is_nullable = |kind| [kind, JoinKind::Full].contains(&join.kind);
                let (nulls_left, nulls_right) = (is_nullable(JoinKind::Right), is_nullable(JoinKind::Left));
                if join.kind.returns_right() {
                    lift_side(&mut join.right, nulls_right, needed.clone(), &mut lifted);
                }
                if join.kind.returns_left() {
                    lift_side(&mut join.left, nulls_left, needed, &mut lifted);
                }
            }
            _ => return,
        }
        *plan = lifted.into_iter().rev().fold(plan.take(), Plan::project);
    });
}

/// [`lift`] for an input of a join. If the join nulls it, the columns stay that would not be NULL.
fn lift_side(side: &mut Plan, is_nullable: bool, mut needed: ColumnSet, lifted: &mut Vec<Projection>) {
    if is_nullable && matches!(side, Plan::Project(..)) {
        let (nulled, mut plan) = (side.columns(), &*side);
        while let Plan::Project(input, columns) = plan {
            let staying = columns.iter().filter(|(_, expr)| !is_null_with(expr, &nulled));
            needed.extend(staying.map(|(id, _)| *id));
            plan = input;
        }
    }
    lift(side, needed, lifted);
}

/// Takes the columns that are not needed from the projections at the top, outermost first.
pub(crate) fn lift(plan: &mut Plan, mut needed: ColumnSet, lifted: &mut Vec<Projection>) {
    let mut kept = Vec::new();
    while let Plan::Project(input, columns) = plan {
        let (below, above) = split(std::mem::take(columns), &needed);
        needed.extend(below.iter().flat_map(|(_, expr)| free_columns(expr)));
        kept.push(below);
        lifted.push(above);
        *plan = input.take();
    }
    *plan = kept.into_iter().rev().fold(plan.take(), Plan::project);
}

/// The columns that must be computed below an operator that needs these, and the others. Those
/// without inputs stay, too: above a join, a large value would be computed for every row.
pub(crate) fn split(columns: Projection, needed: &ColumnSet) -> (Projection, Projection) {
    columns
        .into_iter()
        .partition(|(id, expr)| needed.contains(id) || is_volatile(expr) || free_columns(expr).is_empty())
}
