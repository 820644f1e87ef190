//! Which clauses of CREATE TRIGGER go together.

use meridian_sql_ir::catalog::{Event, Table, Timing, Trigger};
use meridian_sql_parser::ast;
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

/// Fails with the first message whose condition holds.
fn refuse(code: &'static str, obstacles: &[(bool, &str)]) -> SqlResult<()> {
    match obstacles.iter().find(|(is_present, _)| *is_present) {
        Some((_, what)) => Err(SqlError::new(code, *what)),
        None => Ok(()),
    }
}

fn is_view(table: &Table) -> bool {
    table.indexes.is_empty()
}

fn wrong_relation(table: &Table, detail: &str) -> SqlError {
    let kind = if is_view(table) { "view" } else { "table" };
    SqlError::wrong_object(format!("\"{}\" is a {kind}", table.name)).detail(detail)
}

/// Checks the timing, the events and the level.
pub(super) fn check_kind(
    trigger: &Trigger,
    table: &Table,
    has_when: bool,
    has_columns: bool,
) -> SqlResult<()> {
    let (is_instead, truncates) = (
        trigger.timing == Timing::InsteadOf,
        trigger.events.contains(&Event::Truncate),
    );
    match is_view(table) {
        false if is_instead => Err(wrong_relation(table, "Tables cannot have INSTEAD OF triggers.")),
        true if trigger.is_for_rows && !is_instead => Err(wrong_relation(
            table,
            "Views cannot have row-level BEFORE or AFTER triggers.",
        )),
        true if truncates => Err(wrong_relation(table, "Views cannot have TRUNCATE triggers.")),
        _ => refuse(
            state::FEATURE_NOT_SUPPORTED,
            &[
                (
                    truncates && trigger.is_for_rows,
                    "TRUNCATE FOR EACH ROW triggers are not supported",
                ),
                (
                    is_instead && !trigger.is_for_rows,
                    "INSTEAD OF triggers must be FOR EACH ROW",
                ),
                (
                    is_instead && has_when,
                    "INSTEAD OF triggers cannot have WHEN conditions",
                ),
                (
                    is_instead && has_columns,
                    "INSTEAD OF triggers cannot have column lists",
                ),
            ],
        ),
    }
}

/// Adds a clause of REFERENCING.
pub(super) fn name_transition(
    trigger: &mut Trigger,
    table: &Table,
    ast::TransitionName { is_new, name }: &ast::TransitionName,
    has_columns: bool,
) -> SqlResult<()> {
    if is_view(table) {
        return Err(wrong_relation(
            table,
            "Triggers on views cannot have transition tables.",
        ));
    }
    if trigger.is_for_rows && (table.is_partitioned() || table.partition_of.is_some()) {
        return Err(SqlError::no_feature(
            "ROW triggers with transition tables are not supported on partitioned tables and partitions",
        )
        .hint("Use FOR EACH STATEMENT."));
    }
    let late = "transition table name can only be specified for an AFTER trigger";
    refuse(
        state::INVALID_OBJECT_DEFINITION,
        &[(trigger.timing != Timing::After, late)],
    )?;
    refuse(
        state::FEATURE_NOT_SUPPORTED,
        &[
            (
                trigger.events.contains(&Event::Truncate),
                "TRUNCATE triggers with transition tables are not supported",
            ),
            (
                trigger.events.len() > 1,
                "transition tables cannot be specified for triggers with more than one event",
            ),
            (
                has_columns,
                "transition tables cannot be specified for triggers with column lists",
            ),
        ],
    )?;
    let (slot, other, keyword, without, with) = match is_new {
        true => (
            &mut trigger.new_table,
            &trigger.old_table,
            "NEW",
            Event::Delete,
            "an INSERT",
        ),
        false => (
            &mut trigger.old_table,
            &trigger.new_table,
            "OLD",
            Event::Insert,
            "a DELETE",
        ),
    };
    refuse(
        state::INVALID_OBJECT_DEFINITION,
        &[
            (
                trigger.events == [without],
                &format!("{keyword} TABLE can only be specified for {with} or UPDATE trigger"),
            ),
            (
                slot.is_some(),
                &format!("{keyword} TABLE cannot be specified multiple times"),
            ),
            (
                other.as_ref() == Some(&name.value),
                "OLD TABLE name and NEW TABLE name cannot be the same",
            ),
        ],
    )?;
    *slot = Some(name.value.clone());
    Ok(())
}

pub(super) fn system_column_of_new() -> SqlError {
    let what = "BEFORE trigger's WHEN condition cannot reference NEW system columns";
    SqlError::no_feature(what)
}

/// Checks what WHEN reads: positions in the old row followed by the new one.
pub(super) fn check_condition(trigger: &Trigger, table: &Table, read: &[usize]) -> SqlResult<()> {
    let width = table.columns.len();
    let mut new = read
        .iter()
        .filter_map(|position| table.columns.get(position.checked_sub(width)?))
        .peekable();
    let (reads_old, reads_new) = (
        read.iter().any(|position| *position < width),
        new.peek().is_some(),
    );
    refuse(
        state::INVALID_OBJECT_DEFINITION,
        &[
            (
                !trigger.is_for_rows && !read.is_empty(),
                "statement trigger's WHEN condition cannot reference column values",
            ),
            (
                reads_old && trigger.events.contains(&Event::Insert),
                "INSERT trigger's WHEN condition cannot reference OLD values",
            ),
            (
                reads_new && trigger.events.contains(&Event::Delete),
                "DELETE trigger's WHEN condition cannot reference NEW values",
            ),
        ],
    )?;
    if trigger.timing == Timing::Before && new.clone().any(|column| column.is_hidden) {
        return Err(system_column_of_new());
    }
    match new.find(|column| column.generated.is_some() && trigger.timing == Timing::Before) {
        Some(column) => {
            let what = "BEFORE trigger's WHEN condition cannot reference NEW generated columns";
            Err(SqlError::new(state::INVALID_OBJECT_DEFINITION, what)
                .detail(format!("Column \"{}\" is a generated column.", column.name)))
        }
        None => Ok(()),
    }
}

/// The ids of the columns of UPDATE OF.
pub(super) fn watched_columns(table: &Table, names: &[ast::Ident]) -> SqlResult<Vec<u32>> {
    let mut ids = Vec::new();
    for name in names.iter().map(|name| &name.value) {
        let Some(column) = table.named(name).and_then(|position| table.columns.get(position)) else {
            return Err(SqlError::undefined_column(name, &table.name));
        };
        if ids.contains(&column.id) {
            return Err(SqlError::repeated_column(name));
        }
        ids.push(column.id);
    }
    Ok(ids)
}
