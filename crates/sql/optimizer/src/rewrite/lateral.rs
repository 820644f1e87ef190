//! Keeps a lateral subquery with volatile calls lateral.
//!
//! Only its use of a left column makes the right input of a join run for each left row. Other
//! passes may prune, fold or lift that use, and all rows would then share one call. So such an
//! input gets an *anchor*: a condition on a left column that is always true, and that no pass moves
//! because it is volatile. Lowering drops it.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::logical::Plan;
use meridian_sql_types::{Datum, Oid};

use crate::properties::calls_volatile;

static ANCHOR: Descriptor = Descriptor::pure("lateral anchor", &[Oid::ANY], Oid::BOOL, |_, _| {
    Ok(Datum::Bool(true))
})
.with_nulls()
.volatile();

pub(super) fn add_anchors(plan: &mut Plan) {
    plan.transform(&mut |plan| {
        if let Plan::Join(join) = plan
            && calls_volatile(&join.right)
            && let Some(id) = (&join.right.free_columns() & &join.left.columns()).pop_first()
        {
            let anchor = Expr::call(&ANCHOR, vec![Expr::var(id, Oid::UNKNOWN)], Oid::BOOL);
            join.right = join.right.take().filter(Some(anchor));
        }
    });
}

pub(crate) fn is_anchor(condition: &Expr) -> bool {
    matches!(condition.kind, Kind::Call { function, .. } if std::ptr::eq(function, &ANCHOR))
}
