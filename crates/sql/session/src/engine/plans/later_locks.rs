//! Finds the statements in which a routine or an advisory lock can follow a write.
//!
//! Only these have to remember their keys in autocommit. The rules of partitions, and of the tables
//! that cascades reach, are bound only while the statement runs, so their words have to decide.

use std::collections::BTreeSet;

use meridian_sql_executor::is_lock_function;
use meridian_sql_ir::catalog::observers::names;
use meridian_sql_ir::catalog::{Action, Catalog, Event, Table, TriggerFunction};
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{Operation, Plan};
use meridian_sql_types::Oid;
use meridian_sql_types::stack::with_stack;

pub(super) fn are_possible(plan: &Plan, catalog: &Catalog) -> bool {
    let mut search = Search {
        catalog,
        followed: BTreeSet::new(),
        read: BTreeSet::new(),
        has_implicit_calls: None,
    };
    let mut is_found = false;
    plan.visit_exprs(&mut |node| is_found |= may_lock(node));
    plan.visit(&mut |operator| {
        if let Plan::Modify(modify) = operator {
            let reaches = |event: &Event| search.change(&modify.table, *event, true);
            is_found = is_found
                || modify.rules.conditions().any(|it| it.any(&mut may_lock))
                || events(&modify.operation).iter().any(reaches);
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

/// A search through the tables that a statement can write. Its methods return whether they have
/// found something that may lock.
struct Search<'c> {
    catalog: &'c Catalog,
    /// The foreign keys that it has followed, each with whether that was for a deletion.
    followed: BTreeSet<(Oid, bool)>,
    /// The tables and types whose definitions it has read.
    read: BTreeSet<Oid>,
    /// Whether users have defined operators or casts, once that is known.
    has_implicit_calls: Option<bool>,
}

impl Search<'_> {
    /// For a table and its partitions. `is_bound`: the plan has the rules of the table itself.
    fn change(&mut self, table: &Table, event: Event, is_bound: bool) -> bool {
        let events = match event {
            // A row that moves leaves one partition, and is inserted into another.
            Event::Update if table.is_partitioned() => &[Event::Update, Event::Delete, Event::Insert][..],
            _ => &[event],
        };
        // The other partitions do only what their table does. There may be thousands of them.
        let mut partitions = self.catalog.descendants_with_rules(table);
        if event != Event::Insert {
            partitions.extend(self.catalog.cascading_descendants(table));
        }
        events.iter().any(|event| {
            self.rows(table, *event, is_bound) || partitions.iter().any(|it| self.rows(it, *event, false))
        })
    }

    /// For the triggers and rules of one table, and the actions of the keys that refer to it.
    fn rows(&mut self, table: &Table, event: Event, is_bound: bool) -> bool {
        let (catalog, is_delete) = (self.catalog, event == Event::Delete);
        let mut triggers = table.triggers.iter().filter(|it| it.events.contains(&event));
        if triggers.any(|trigger| matches!(trigger.function, TriggerFunction::Routine(_)))
            || !is_bound && !is_delete && self.definitions(table.oid)
        {
            return true;
        }
        event != Event::Insert
            && catalog.references_to(table.oid).any(|(child, key)| {
                let next = match if is_delete { key.on_delete } else { key.on_update } {
                    Action::Restrict | Action::NoAction => return false,
                    Action::Cascade => event,
                    Action::SetNull | Action::SetDefault => Event::Update,
                };
                self.followed.insert((key.oid, is_delete)) && with_stack(|| self.change(child, next, false))
            })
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
