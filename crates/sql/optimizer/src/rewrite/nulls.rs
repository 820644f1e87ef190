//! Nullability: which columns cannot be NULL.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{ColumnSet, JoinKind, Plan};
use meridian_sql_types::stack::with_stack;

use super::conditions::{can_fail, is_fixed};

/// Adds the columns that are not NULL if a condition is true.
pub(super) fn add_rejected(condition: &Expr, columns: &mut ColumnSet) {
    with_stack(|| match &condition.kind {
        Kind::And(operands) => operands.iter().for_each(|operand| add_rejected(operand, columns)),
        Kind::Or(arms) => {
            let common = arms.iter().map(rejected).reduce(|a, b| &a & &b);
            columns.extend(common.unwrap_or_default());
        }
        Kind::Is(input, _) => add_strict(input, columns),
        Kind::Not(input) => match &input.kind {
            Kind::IsNull(value) => add_strict(value, columns),
            _ => add_strict(input, columns),
        },
        Kind::Quantified {
            left,
            function,
            is_all: false,
            ..
        } if function.is_strict => add_strict(left, columns),
        _ => add_strict(condition, columns),
    });
}

/// The columns that are not NULL if a condition is true.
pub(crate) fn rejected(condition: &Expr) -> ColumnSet {
    let mut columns = ColumnSet::new();
    add_rejected(condition, &mut columns);
    columns
}

/// Adds the columns in which an expression is strict.
pub(super) fn add_strict(expr: &Expr, columns: &mut ColumnSet) {
    with_stack(|| match &expr.kind {
        Kind::Var(id) => columns.extend([*id]),
        Kind::Cast { input, .. } | Kind::Not(input) => add_strict(input, columns),
        Kind::Call { function, args } if function.is_strict => {
            args.iter().for_each(|arg| add_strict(arg, columns));
        }
        _ => {}
    });
}

/// Whether an expression is NULL if all these columns are, and no part of it sees a NULL of theirs.
/// It can then be computed above the outer join that nulls them.
pub(crate) fn is_null_with(expr: &Expr, nulled: &ColumnSet) -> bool {
    let is_strict = |node: &Expr| match &node.kind {
        Kind::Var(_) | Kind::Cast { .. } | Kind::ToEnum(_) | Kind::Not(_) | Kind::Field(..) => true,
        Kind::Subscript { .. } => true,
        Kind::Call { function, .. } if function.is_strict => true,
        Kind::Routine { callee, .. } => callee.routine.is_strict,
        _ => is_fixed(node),
    };
    !expr.any(&mut |node| !is_strict(node))
        && expr.any(&mut |node| node.as_var().is_some_and(|id| nulled.contains(&id)))
}

/// The columns that are NULL in no row of a plan.
pub(super) fn not_null_columns(plan: &Plan) -> ColumnSet {
    with_stack(|| match plan {
        Plan::Scan(table, ids) => {
            let columns = table.columns.iter().zip(ids);
            columns
                .filter(|(column, _)| column.not_null)
                .map(|(_, id)| *id)
                .collect()
        }
        Plan::Filter(input, condition) => {
            let mut columns = not_null_columns(input);
            add_rejected(condition, &mut columns);
            columns
        }
        Plan::Project(input, computed) => {
            let mut columns = not_null_columns(input);
            for (id, expr) in computed {
                if is_never_null(expr, &columns) {
                    columns.insert(*id);
                }
            }
            columns
        }
        Plan::Join(join) if matches!(join.kind, JoinKind::Inner | JoinKind::Semi) => {
            let mut columns = not_null_columns(&join.left);
            columns.extend(not_null_columns(&join.right));
            columns.extend(join.condition.iter().flat_map(rejected));
            columns
        }
        Plan::Join(join) if matches!(join.kind, JoinKind::Left | JoinKind::Anti) => {
            not_null_columns(&join.left)
        }
        Plan::Aggregate(aggregate) if super::unique::is_plain_grouping(aggregate) => {
            let input = not_null_columns(&aggregate.input);
            let keys = aggregate
                .keys
                .iter()
                .filter(|(_, key)| is_never_null(key, &input));
            keys.map(|(id, _)| *id).collect()
        }
        Plan::Sort(input, _)
        | Plan::Distinct(input, _)
        | Plan::Limit(input, _)
        | Plan::Window(input, _)
        | Plan::Lock(input, _)
        | Plan::Barrier(input) => not_null_columns(input),
        _ => ColumnSet::new(),
    })
}

/// Whether an expression has a value if these columns have one.
pub(super) fn is_never_null(expr: &Expr, not_null: &ColumnSet) -> bool {
    with_stack(|| match &expr.kind {
        Kind::Const(value) => !value.is_null(),
        Kind::Var(id) => not_null.contains(id),
        Kind::Cast { input, .. } => is_never_null(input, not_null) && !can_fail(expr),
        Kind::Coalesce(args) => args.iter().any(|arg| is_never_null(arg, not_null)),
        _ => false,
    })
}
