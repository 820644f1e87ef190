//! Finds the statements in which a routine or an advisory lock can follow a write.
//!
//! Only these have to remember their keys in autocommit. The rules of partitions, and of the tables
//! that cascades reach, are bound only while the statement runs, so their words have to decide.

use std::collections::BTreeSet;

use meridian_sql_executor::is_lock_function;
use meridian_sql_ir::catalog::observers::names;
use meridian_sql_ir::catalog::{Catalog, Event, Table, TriggerFunction};
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::Plan;
use meridian_sql_types::Oid;
use meridian_sql_types::stack::with_stack;

use super::reach;

pub(super) fn are_possible(plan: &Plan, catalog: &Catalog) -> bool {
    let mut search = Search {
        catalog,
        read: BTreeSet::new(),
        has_implicit_calls: None,
    };
    let mut is_found = false;
    plan.visit_exprs(&mut |node| is_found |= may_lock(node));
    plan.visit(&mut |operator| {
        if let Plan::Modify(modify) = operator {
            let mut test = |table: &Table, event, is_bound| search.rows(table, event, is_bound);
            is_found = is_found
                || modify.rules.conditions().any(|it| it.any(&mut may_lock))
                || reach::any(
                    catalog,
                    &modify.table,
                    reach::events(&modify.operation),
                    &mut test,
                );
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

/// A search through the tables that a statement can write. Its methods return whether they have
/// found something that may lock.
struct Search<'c> {
    catalog: &'c Catalog,
    /// The tables and types whose definitions it has read.
    read: BTreeSet<Oid>,
    /// Whether users have defined operators or casts, once that is known.
    has_implicit_calls: Option<bool>,
}

impl Search<'_> {
    /// For the triggers and rules of one table. `is_bound`: the plan has its rules.
    fn rows(&mut self, table: &Table, event: Event, is_bound: bool) -> bool {
        let mut triggers = table.triggers.iter().filter(|it| it.events.contains(&event));
        triggers.any(|trigger| matches!(trigger.function, TriggerFunction::Routine(_)))
            || !is_bound && event != Event::Delete && self.definitions(table.oid)
    }

    /// For the stored expressions of a table or type, and of the domains that it uses.
    fn definitions(&mut self, oid: Oid) -> bool {
        let catalog = self.catalog;
        let Some(object) = catalog.object(oid).filter(|_| self.read.insert(oid)) else {
            return false;
        };
        let (texts, mut types) = (object.definitions(), Vec::from_iter(object.used_types()));
        for name in texts.iter().flat_map(|text| names(text)) {
            if name.contains("_advisory_") || catalog.routines_named(&name).next().is_some() {
                return true;
            }
            types.extend(catalog.types_named(&name));
        }
        let has_notations = || catalog.routines().any(|routine| routine.notation.is_some());
        if !texts.is_empty() && *self.has_implicit_calls.get_or_insert_with(has_notations) {
            return true;
        }
        let types = catalog.nested_types(types).into_iter();
        (types.filter(|ty| catalog.domain(*ty).is_some())).any(|ty| with_stack(|| self.definitions(ty)))
    }
}
