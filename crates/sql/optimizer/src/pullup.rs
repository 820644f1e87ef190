//! Projection pull-up: moves projections above filters and joins. They are then computed only for
//! the rows that remain, and the tables of views take part in the joins of the query around them.

use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::logical::{ColumnId, ColumnSet, JoinKind, Plan, free_columns};

use crate::properties::is_volatile;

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
                // Above an outer join, a column of its nullable side would not be NULL.
                if matches!(join.kind, JoinKind::Inner | JoinKind::Right) {
                    lift(&mut join.right, needed.clone(), &mut lifted);
                }
                if matches!(
                    join.kind,
                    JoinKind::Inner | JoinKind::Left | JoinKind::Semi | JoinKind::Anti
                ) {
                    lift(&mut join.left, needed, &mut lifted);
                }
            }
            _ => return,
        }
        *plan = lifted.into_iter().rev().fold(plan.take(), Plan::project);
    });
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
