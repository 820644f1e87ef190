//! Says which row a conflict was about.
//!
//! The store knows only keys. The engine turns them into the names and values that users know.

use std::sync::Arc;

use meridian_sql_executor::{has_firm_locks, may_read};
use meridian_sql_ir::catalog::{Table, keys};
use meridian_sql_ir::expr::Env;
use meridian_sql_monitor::contention_stats::key_values;
use meridian_sql_types::error::Refusal;
use meridian_sql_types::{Context, SqlError};

use super::locks::partitions_marker;
use super::transaction::TransactionState;

/// The error of a conflict, with the table and the row that another transaction has changed.
pub(super) fn explained(mut error: SqlError, open: &TransactionState, context: &Arc<Context>) -> SqlError {
    if open.takes_locks() && !has_firm_locks(context) {
        let hint = error.hint.take().unwrap_or_default();
        error.hint = Some(format!(
            "{hint} To wait for other transactions instead, as PostgreSQL does: ALTER DATABASE {} SET \
             meridian.read_committed = on, and connect again.",
            crate::syntax::quoted(&context.database)
        ));
    }
    let key = error.refusal().and_then(Refusal::key).cloned();
    let is_about_partitions = key.as_ref().is_some_and(|key| {
        let table = keys::storage(key).and_then(|storage| open.shared_table(storage));
        table.is_some_and(|table| table.is_partitioned() && *key == partitions_marker(table))
    });
    error.message.push_str(match &key {
        Some(key) if is_schema(key) || is_about_partitions => " (OC001)",
        _ => " (OC000)",
    });
    let Some(key) = key else {
        return error;
    };
    let storage = keys::storage(&key);
    // The transaction itself may have dropped or emptied the table.
    let table = [&open.catalog, &open.before].into_iter().find_map(|catalog| {
        let table = catalog.table_stored_at(storage?)?;
        Some((catalog, table))
    });
    let Some((catalog, table)) = table else {
        return error.detail(match storage {
            Some(_) => "Another transaction has changed a table that was dropped or emptied meanwhile.",
            None if keys::is_advisory(&key) => "Another transaction has had the same advisory lock.",
            None => "Another transaction has changed the schema.",
        });
    };
    let env = Env::new(context.clone(), catalog.clone());
    let name = &table.name;
    let (start, end) = keys::lock_markers(table.storage);
    // The pointers of all rows begin like those of an empty key.
    let (first_pointer, pointers_end) = keys::Move::range(&start, 0);
    let is_version = is_schema(&key);
    let has_locked = open
        .scope
        .locks
        .tables()
        .iter()
        .any(|known| known.storage == table.storage);
    let detail = if let Some(locked) = keys::row_beside(&key, table.primary().map_or(0, |index| index.id)) {
        let did = match keys::is_guard(&key) {
            true => "deleted or changed",
            false => "locked",
        };
        changed_row(table, &locked, did, &env)
    } else if (first_pointer..pointers_end).contains(&key) {
        format!("Another transaction has changed the primary key of a row of table \"{name}\".")
    } else if is_about_partitions {
        format!("Another transaction has locked table \"{name}\" or changed its partitions.")
    } else if (start..end).contains(&key) {
        format!("Another transaction has locked table \"{name}\".")
    } else if is_version && has_locked {
        format!("Another transaction has locked table \"{name}\" or changed its definition.")
    } else if is_version {
        format!("Another transaction has changed the definition of table \"{name}\".")
    } else {
        let did = match open.scope.locks.has_row(&key) {
            true => "locked or changed",
            false => "changed",
        };
        changed_row(table, &key, did, &env)
    };
    let names = error.names.get_or_insert_default();
    names.schema = Some(catalog.schema_name(table.schema).to_owned());
    names.table = Some(name.clone());
    error.detail(detail)
}

fn changed_row(table: &Table, key: &[u8], did: &str, env: &Env) -> String {
    let name = &table.name;
    match row(table, key, env) {
        Some(row) => format!("Another transaction has {did} the row with {row} of table \"{name}\"."),
        None => format!("Another transaction has {did} a row of table \"{name}\"."),
    }
}

/// Whether a key belongs to the schema. Programs for Aurora DSQL tell conflicts about the schema
/// from those about rows by the code in the message.
fn is_schema(key: &[u8]) -> bool {
    match keys::storage(key) {
        Some(storage) => key == keys::table_version(storage) || keys::is_fence(key),
        None => !keys::is_advisory(key),
    }
}

/// The columns and values of a key, as in `Key (id)=(1)`. `None`: they mean nothing to users, or
/// this one may not read them.
pub(super) fn row(table: &Table, key: &[u8], env: &Env) -> Option<String> {
    if !may_read(table, env) {
        return None;
    }
    key_values(table, key, env)
}
