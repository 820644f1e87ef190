//! A statement is *plain* if it is short, waits for nothing, and would write the same keys again.
//! A rollback undoes all that it does, except `nextval`.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Implementation;
use meridian_sql_ir::plan::{Modify, Operation, Plan, WriteMode};
use meridian_sql_types::stack::with_stack;

use crate::engine::plans::StatementPlan;

/// A scan that is expected to read so many entries is not worth running twice. The optimizer
/// expects just as many of a table without statistics, which may have any size.
const MANY_ENTRIES: f64 = 1_000.0;

/// Whether a node of an expression may occur in a plain statement.
pub(in crate::engine) fn is_foreseeable(node: &Expr) -> bool {
    match &node.kind {
        Kind::Call { function, .. } if matches!(function.implementation, Implementation::Waiting(_)) => {
            matches!(function.name, "nextval" | "next identity")
        }
        Kind::Routine { .. } => false,
        _ => !node.is_volatile_node(),
    }
}

pub(in crate::engine) fn is_plain(planned: &StatementPlan) -> bool {
    let properties = &planned.properties;
    // How many sequence values a statement takes must not depend on its snapshot.
    properties.is_foreseeable
        && !properties.locks
        && is_plain_operator(&planned.plan, !properties.may_have_effects)
}

fn is_plain_operator(plan: &Plan, may_scan: bool) -> bool {
    let mut all_are = match plan {
        Plan::Scan(scan) => may_scan && (scan.reads_single_keys() || scan.entries < MANY_ENTRIES),
        Plan::Modify(modify) => is_plain_write(modify),
        Plan::System(_)
        | Plan::Function(_)
        | Plan::ProjectSet(..)
        | Plan::PartialAggregate(_)
        | Plan::Recursive { .. } => false,
        _ => true,
    };
    let mut visit = |inner: &Plan| all_are = all_are && with_stack(|| is_plain_operator(inner, may_scan));
    plan.for_each_input(&mut visit);
    for subplan in plan.subplans() {
        visit(&subplan.plan);
    }
    all_are
}

fn is_plain_write(modify: &Modify) -> bool {
    // Without a primary key, a new row gets a random one.
    let has_known_keys = matches!(modify.operation, Operation::Update(_) | Operation::Delete)
        || !modify.table.columns.iter().any(|column| column.is_hidden);
    has_known_keys
        && !modify.table.is_partitioned()
        && modify.mode == WriteMode::Chunks
        && modify.table.triggers.is_empty()
        && modify.rules.exclusions.is_empty()
        && !modify.rules.checks.iter().any(|(_, check)| check.can_wait())
}
