//! Leakproof predicates, which may be pushed below a security barrier, so that an index can serve
//! them.

use meridian_sql_ir::catalog::Table;
use meridian_sql_ir::collated::keyed_text;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::inverted::ItemKind;
use meridian_sql_ir::logical::{ColumnId, Plan};
use meridian_sql_types::stack::with_stack;

use crate::properties::{is_volatile, widened};
use crate::restriction::{self, IsLocal, Restriction, Test, unwidened, uses};
use crate::rewrite::conditions::is_total_comparison;

/// Whether no row can make an expression fail or have an effect. Parts without columns must be so,
/// too: whether they are reached tells something about the row.
pub(crate) fn is_leakproof(expr: &Expr) -> bool {
    is_leakproof_with(expr, &|_| false)
}

/// The same if the parts for which `is_given` holds are computed before any row is read.
pub(crate) fn is_leakproof_with(expr: &Expr, is_given: &dyn Fn(&Expr) -> bool) -> bool {
    let is_leakproof = |part: &Expr| is_given(part) || is_leakproof_with(part, is_given);
    with_stack(|| match &expr.kind {
        Kind::Const(_) | Kind::Var(_) | Kind::Column(_) | Kind::Outer(..) | Kind::Param(_) => true,
        Kind::And(operands) | Kind::Or(operands) => operands.iter().all(is_leakproof),
        Kind::Not(input) | Kind::IsNull(input) | Kind::Is(input, _) => is_leakproof(input),
        Kind::Cast { .. } => widened(expr).is_some_and(is_leakproof),
        Kind::Call { function, args } => is_total_comparison(function) && args.iter().all(is_leakproof),
        Kind::Quantified {
            left,
            array,
            function,
            ..
        } => {
            let is_plain = match &array.kind {
                // An array of arrays fails if their dimensions differ.
                Kind::Array(values) => values
                    .iter()
                    .all(|value| value.ty.oid != array.ty.oid && is_leakproof(value)),
                _ => is_leakproof(array),
            };
            is_plain && is_total_comparison(function) && is_leakproof(left)
        }
        _ => false,
    })
}

/// Whether an expression can be computed before the rows with the local columns are read.
pub(crate) fn is_value(expr: &Expr, is_local: IsLocal<'_>) -> bool {
    !uses(expr, is_local) && !is_volatile(expr)
}

/// Whether a scan with these columns may make bounds of a condition above its barrier. They must
/// select no other rows than leakproof comparisons could, because EXPLAIN ANALYZE counts them.
pub(crate) fn may_bound(condition: &Expr, table: &Table, columns: &[ColumnId]) -> bool {
    let is_local = |id: ColumnId| columns.contains(&id);
    if is_leakproof_with(condition, &|part| is_value(part, &is_local)) {
        return uses(condition, &is_local);
    }
    // Prefixes, comparisons of rows, and those that cast their column, as `day < now()` does.
    // Likewise comparisons of its sort key, which a bound does not compute for any row.
    let is_plain = |key: &Expr| {
        let key = keyed_text(key).map_or(key, |(text, _)| unwidened(text));
        matches!(key.kind, Kind::Var(_)) && !key.ty.oid.is_row() && key.ty.oid.element().is_none()
    };
    let is_range = |found: &Restriction| match &found.test {
        Test::From(bound) | Test::To(bound) => {
            is_plain(&found.key) && bound.more.iter().all(|(key, _)| is_plain(key))
        }
        Test::Equal(_) | Test::Any(_) => keyed_text(&found.key).is_some() && is_plain(&found.key),
        // An index of trigrams would search the hidden rows for the rest of the pattern, too.
        Test::StartsWith(_) => {
            let mut indexed = table.indexes.iter().flat_map(|index| &index.columns);
            is_plain(&found.key) && indexed.all(|column| column.items != Some(ItemKind::Trigrams))
        }
        _ => false,
    };
    let all = restriction::all(&[condition], &is_local);
    !all.is_empty() && all.iter().all(is_range)
}

/// The plan in which a join looks up rows, and the join predicates that may find them. A lookup
/// makes only bounds of these, so it can pass a barrier whose conditions the scan itself applies.
pub(crate) fn lookup_target<'p, 'e>(
    plan: &'p Plan,
    on: impl Iterator<Item = &'e Expr>,
) -> (&'p Plan, Vec<&'e Expr>) {
    let joining = on.filter(|condition| !condition.can_wait());
    if let Plan::Barrier(secured) = plan {
        let rows = match &**secured {
            Plan::Filter(input, condition) if !condition.can_wait() => &**input,
            other => other,
        };
        if let Plan::Scan(table, columns) = rows {
            return (
                &**secured,
                joining
                    .filter(|condition| may_bound(condition, table, columns))
                    .collect(),
            );
        }
    }
    (plan, joining.collect())
}
