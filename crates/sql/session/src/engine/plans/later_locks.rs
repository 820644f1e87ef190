//! Finds the statements in which a routine or an advisory lock can follow a write.
//!
//! Only these have to remember their keys in autocommit. The rules of partitions, and the
//! expressions of the tables that cascades reach, are bound while the statement runs. So they count
//! only from when it reaches that partition, or first calls a routine or takes such a lock.

use std::collections::BTreeSet;

use meridian_sql_executor::is_lock_function;
use meridian_sql_ir::catalog::{Action, Catalog, Event, Table, TriggerFunction};
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{Operation, Plan};
use meridian_sql_types::Oid;
use meridian_sql_types::stack::with_stack;

pub(super) fn are_possible(plan: &Plan, catalog: &Catalog) -> bool {
    let (mut is_found, mut seen) = (false, BTreeSet::new());
    plan.visit_exprs(&mut |node| is_found |= may_lock(node));
    plan.visit(&mut |operator| {
        if let Plan::Modify(modify) = operator {
            let fires = |event: &Event| fires_routine(&modify.table, *event, catalog, &mut seen);
            is_found = is_found
                || modify.rules.conditions().any(|it| it.any(&mut may_lock))
                || events(&modify.operation).iter().any(fires);
        }
    });
    is_found
}

fn may_lock(node: &Expr) -> bool {
    match &node.kind {
        Kind::Call { function, .. } => is_lock_function(function),
        kind => matches!(kind, Kind::Routine { .. }),
    }
}

pub(super) fn events(operation: &Operation) -> &'static [Event] {
    match operation {
        Operation::Insert { conflict, .. } if conflict.as_ref().is_some_and(|it| it.update.is_some()) => {
            &[Event::Insert, Event::Update]
        }
        Operation::Insert { .. } => &[Event::Insert],
        Operation::Update { .. } => &[Event::Update],
        Operation::Delete { .. } => &[Event::Delete],
        Operation::Merge { .. } => &[Event::Insert, Event::Update, Event::Delete],
    }
}

/// Whether a change of a table can fire a user's trigger, also through the actions of foreign keys.
/// `seen`: the keys that were followed, each with whether that was for a deletion.
fn fires_routine(table: &Table, event: Event, catalog: &Catalog, seen: &mut BTreeSet<(Oid, bool)>) -> bool {
    let mut own = table.triggers.iter().filter(|it| it.events.contains(&event));
    if own.any(|trigger| matches!(trigger.function, TriggerFunction::Routine(_))) {
        return true;
    }
    let is_delete = event == Event::Delete;
    event != Event::Insert
        && catalog.references_to(table.oid).any(|(child, key)| {
            let next = match if is_delete { key.on_delete } else { key.on_update } {
                Action::Restrict | Action::NoAction => return false,
                Action::Cascade => event,
                Action::SetNull | Action::SetDefault => Event::Update,
            };
            seen.insert((key.oid, is_delete)) && with_stack(|| fires_routine(child, next, catalog, seen))
        })
}
