//! Chooses how a statement writes its rows. All of its parts get the same mode, because a routine
//! in one part may read what another one writes.

use std::collections::BTreeMap;

use meridian_sql_ir::catalog::observers::SEQUENCE_READERS;
use meridian_sql_ir::catalog::{Catalog, Table, Timing, TriggerFunction};
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::Plan;
use meridian_sql_ir::plan::WriteMode;

use crate::properties::contains;

pub(super) fn choose(statement: &Plan, catalog: &Catalog) -> WriteMode {
    if !contains(statement, &|plan| matches!(plan, Plan::Modify(_))) {
        return WriteMode::Chunks;
    }
    let mut routines = BTreeMap::new();
    let mut reads_sequences = false;
    let mut note = |node: &Expr| match &node.kind {
        Kind::Routine { callee, .. } => drop(routines.insert(callee.routine.oid, callee.routine.clone())),
        Kind::Call { function, .. } => reads_sequences |= SEQUENCE_READERS.contains(&function.name),
        _ => {}
    };
    statement.visit_exprs(&mut note);
    let mut triggers_read_sequences = false;
    statement.visit(&mut |plan| {
        if let Plan::Modify(modify) = plan {
            modify
                .rules
                .conditions()
                .for_each(|condition| condition.walk(&mut note));
            let mut tables = catalog
                .triggered_descendants(&modify.table)
                .into_iter()
                .chain([&*modify.table]);
            triggers_read_sequences |= tables.any(|table| reads_sequences_before_rows(table, catalog));
        }
    });
    if reads_sequences
        || triggers_read_sequences
        || routines.values().any(|routine| catalog.observes_writes(routine))
    {
        WriteMode::RowByRow
    } else if routines.is_empty() {
        WriteMode::Chunks
    } else {
        WriteMode::HiddenChunks
    }
}

/// A BEFORE trigger sees the earlier rows in any mode. But in a chunk, the defaults of the later
/// rows are computed already.
fn reads_sequences_before_rows(table: &Table, catalog: &Catalog) -> bool {
    table.triggers.iter().any(|trigger| match trigger.function {
        TriggerFunction::Routine(oid) if trigger.is_for_rows && trigger.timing != Timing::After => catalog
            .routine(oid)
            .is_some_and(|routine| routine.reads_sequences()),
        _ => false,
    })
}
