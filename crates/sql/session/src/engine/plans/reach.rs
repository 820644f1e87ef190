//! Finds the tables that a write can change through partitions and the actions of foreign keys.

use std::collections::BTreeSet;

use meridian_sql_ir::catalog::{Action, Catalog, Event, Table};
use meridian_sql_ir::logical::Operation;
use meridian_sql_types::Oid;
use meridian_sql_types::stack::with_stack;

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

/// A test of a table for an event. The flag says whether the plan has the table's rules.
type Test<'t> = &'t mut dyn FnMut(&Table, Event, bool) -> bool;

/// Whether a test holds for a table that a plan writes, or for one that it reaches from there.
pub(super) fn any(catalog: &Catalog, table: &Table, events: &[Event], test: Test<'_>) -> bool {
    let mut search = Search {
        catalog,
        test,
        followed: BTreeSet::new(),
    };
    events.iter().any(|event| search.change(table, *event, true))
}

/// Its methods return whether the test has held.
struct Search<'s, 't> {
    catalog: &'s Catalog,
    test: Test<'t>,
    /// The foreign keys that it has followed, each with whether that was for a deletion.
    followed: BTreeSet<(Oid, bool)>,
}

impl Search<'_, '_> {
    /// For a table and its partitions.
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

    /// For one table, and the actions of the keys that refer to it.
    fn rows(&mut self, table: &Table, event: Event, is_bound: bool) -> bool {
        let (catalog, is_delete) = (self.catalog, event == Event::Delete);
        if (self.test)(table, event, is_bound) {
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
}
