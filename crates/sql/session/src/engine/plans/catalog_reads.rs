//! Finds the plans that look at the catalog while they run, and so might see any object.

use meridian_sql_ir::catalog::{Action, Catalog, Event, ForeignKey};
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Implementation;
use meridian_sql_ir::logical::{Modify, Plan};

use super::reach::events;
use crate::engine::group::is_foreseeable;

/// False only if a plan needs no more of the catalog than its tables, types and foreign keys.
pub(super) fn are_possible(plan: &Plan, catalog: &Catalog) -> bool {
    let mut is_found = false;
    plan.visit_exprs(&mut |node| is_found |= may_read(node));
    plan.visit(&mut |operator| match operator {
        Plan::System(..) => is_found = true,
        Plan::Modify(modify) => is_found = is_found || write_may_read(modify, catalog),
        _ => {}
    });
    is_found
}

fn may_read(node: &Expr) -> bool {
    let function = match &node.kind {
        Kind::Call { function, .. }
        | Kind::VariadicCall { function, .. }
        | Kind::Quantified { function, .. } => function,
        kind => return matches!(kind, Kind::Routine { .. }),
    };
    match function.implementation {
        Implementation::Pure(_)
        | Implementation::Set(_)
        | Implementation::Aggregate(_)
        | Implementation::Window(_) => false,
        // `nextval` refuses the sequences of other sessions.
        Implementation::Waiting(_) => !is_foreseeable(node),
        Implementation::Catalog(_) | Implementation::CatalogSet(_) | Implementation::WaitingSet(_) => true,
    }
}

/// The rules of partitions and of the tables that cascades reach are bound only during the run.
fn write_may_read(modify: &Modify, catalog: &Catalog) -> bool {
    let (table, rules) = (&modify.table, &modify.rules);
    let computed = rules.generated.iter().chain(&rules.exclusions);
    let of_indexes = (rules.indexes.iter()).flat_map(|(keys, predicate)| keys.iter().chain(predicate));
    let mut exprs = (rules.conditions())
        .chain(computed.map(|(_, expr)| expr))
        .chain(of_indexes);
    let cascades = |event: &Event| {
        let action = |key: &ForeignKey| {
            if *event == Event::Delete {
                key.on_delete
            } else {
                key.on_update
            }
        };
        let acts = |key: &ForeignKey| !matches!(action(key), Action::Restrict | Action::NoAction);
        *event != Event::Insert && catalog.references_to(table.oid).any(|(_, key)| acts(key))
    };
    table.is_partitioned()
        || !table.triggers.is_empty()
        || exprs.any(|expr| expr.any(&mut may_read))
        || events(&modify.operation).iter().any(cascades)
}
