//! Outer join simplification: such a join need not add null-extended rows that a filter or a join
//! above it rejects. Right joins become left ones.

use meridian_sql_ir::logical::{ColumnSet, Join, JoinKind, Plan};
use meridian_sql_types::stack::with_stack;

use super::nulls::{add_rejected, add_strict};

pub(super) fn simplify(plan: &mut Plan) {
    simplify_below(plan, &mut ColumnSet::new());
}

/// `rejected`: rows with NULL in one of these columns are discarded above. Columns of inputs that
/// are done may stay in it, since no other operator defines them.
fn simplify_below(plan: &mut Plan, rejected: &mut ColumnSet) {
    plan.subqueries_mut(&mut |subquery| simplify(&mut subquery.query.plan));
    match plan {
        Plan::Join(join) => return with_stack(|| simplify_join(join, rejected)),
        Plan::Filter(_, condition) => add_rejected(condition, rejected),
        Plan::Project(_, columns) => {
            for (id, expr) in columns {
                if rejected.contains(id) {
                    add_strict(expr, rejected);
                }
            }
        }
        Plan::Sort(..) => {}
        _ => return plan.for_each_input_mut(&mut simplify),
    }
    plan.for_each_input_mut(&mut |input| simplify_below(input, rejected));
}

fn simplify_join(join: &mut Join, rejected: &mut ColumnSet) {
    use JoinKind::{Full, Inner, Left, Right, Semi};
    let is_rejected = |side: &Plan| !rejected.is_empty() && !side.columns().is_disjoint(rejected);
    if matches!(join.kind, Right | Full) && is_rejected(&join.left) {
        join.kind = if join.kind == Full { Left } else { Inner };
    }
    if matches!(join.kind, Left | Full) && is_rejected(&join.right) {
        join.kind = if join.kind == Full { Right } else { Inner };
    }
    turn_left(join);
    if join.kind == Full {
        simplify(&mut join.left);
        return simplify(&mut join.right);
    }
    let keeps_left = !matches!(join.kind, Inner | Semi);
    if keeps_left {
        simplify_below(&mut join.left, rejected);
    }
    if let Some(condition) = &join.condition {
        add_rejected(condition, rejected);
    }
    if !keeps_left {
        simplify_below(&mut join.left, rejected);
    }
    simplify_below(&mut join.right, rejected);
}

/// Makes a right join a left one.
pub(super) fn turn_left(join: &mut Join) {
    if join.kind == JoinKind::Right {
        join.kind = JoinKind::Left;
        std::mem::swap(&mut join.left, &mut join.right);
    }
}
