//! The names that PostgreSQL generates for indexes, constraints and sequences.

use meridian_sql_types::types::text::{MAX_NAME_BYTES, truncate};

/// `relation_columns_label`, and then the same with each number after it.
pub fn generated_names(relation: String, columns: String, label: &str) -> impl Iterator<Item = String> {
    let numbered = (1..u64::MAX).map(move |number| format!("{label}{number}"));
    let labels = std::iter::once(label.to_owned()).chain(numbered);
    labels.map(move |label| joined(&relation, &columns, &label))
}

/// If the name is too long, each of the first two parts may keep half of the room.
fn joined(relation: &str, columns: &str, label: &str) -> String {
    let room = MAX_NAME_BYTES - label.len() - 1 - usize::from(!columns.is_empty());
    let for_columns = columns
        .len()
        .min(room.saturating_sub(relation.len()).max(room / 2));
    let relation = truncate(relation, room - for_columns);
    match columns {
        "" => format!("{relation}_{label}"),
        _ => format!("{relation}_{}_{label}", truncate(columns, for_columns)),
    }
}
