//! Finds what a key stands for. Many keys stand for one row, table or advisory lock.

use bytes::Bytes;
use meridian_sql_executor::{add_labels, shown};
use meridian_sql_ir::catalog::{Catalog, Table, keys};
use meridian_sql_ir::expr::Env;

/// Longer keys are truncated, and so have no values to show.
const MAX_KEY_BYTES: usize = 1_024;
/// The kind of a shared lock and a random number, at the end of its marker.
const MARKER_BYTES: usize = 9;

/// What is contended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Row,
    UniqueKey,
    IndexEntry,
    Table,
    Advisory,
    Schema,
    /// The engine's own keys, such as those of notifications.
    Other,
}

impl Kind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Row => "row",
            Self::UniqueKey => "unique key",
            Self::IndexEntry => "index entry",
            Self::Table => "table",
            Self::Advisory => "advisory",
            Self::Schema => "schema",
            Self::Other => "other",
        }
    }

    /// That of a key from [`object_key`], with its table if the catalog has it.
    pub(super) fn of<'a>(key: &[u8], catalog: &'a Catalog) -> (Self, Option<&'a Table>) {
        let Some(storage) = keys::storage(key) else {
            let kind = match keys::advisory_lock(key) {
                Some(_) => Self::Advisory,
                None if key.is_empty() => Self::Other,
                None => Self::Schema,
            };
            return (kind, None);
        };
        let table = catalog.table_stored_at(storage);
        let Some(id) = keys::index_of(key) else {
            return (Self::Table, table);
        };
        let mut secondary = table.into_iter().flat_map(|table| table.indexes.iter().skip(1));
        let kind = match secondary.find(|index| index.id == id) {
            Some(index) if index.is_unique => Self::UniqueKey,
            Some(_) => Self::IndexEntry,
            None => Self::Row,
        };
        (kind, table)
    }
}

/// The row beside which a guard key or the marker of a shared lock lies.
pub fn row_beside(key: &Bytes, catalog: &Catalog) -> Option<Bytes> {
    let storage = keys::storage(key).filter(|_| keys::index_of(key) == Some(0))?;
    let mut row = keys::row_beside(key, catalog.table_stored_at(storage)?.primary()?.id)?;
    if !keys::is_guard(key) {
        row.truncate(row.len().saturating_sub(MARKER_BYTES));
    }
    Some(row)
}

/// The one key under which the object is counted that this key belongs to.
pub(super) fn object_key(key: &Bytes, catalog: &Catalog) -> Bytes {
    let key = keys::inner(catalog.database.number, key);
    if let Some(storage) = keys::storage(&key) {
        return match keys::index_of(&key) {
            // A slice would keep a whole message in memory.
            Some(1..keys::LARGE_VALUES) => Bytes::copy_from_slice(key.get(..MAX_KEY_BYTES).unwrap_or(&key)),
            _ => row_beside(&key, catalog).unwrap_or_else(|| keys::table_version(storage)),
        };
    }
    let (first, end) = keys::descriptors();
    let is_schema =
        keys::orders_schema_changes(&key) || key == keys::next_oid() || (first..end).contains(&key);
    match keys::advisory_lock(&key) {
        Some(lock) => keys::advisory(lock, b'q'),
        None if is_schema => keys::catalog_version(),
        None => Bytes::new(),
    }
}

/// The columns and values of a key, as in `(id)=(1)`, without regard to privileges.
pub fn key_values(table: &Table, key: &[u8], env: &Env) -> Option<String> {
    let index = table.indexes.iter().find(|index| {
        let prefix = keys::index(table.storage, index.id);
        key.starts_with(&prefix) && !index.is_inverted() && !index.is_hash
    })?;
    let mut rest = key.get(keys::index(table.storage, index.id).len()..)?;
    let (mut names, mut values) = (Vec::new(), Vec::new());
    for part in &index.columns {
        let column = table.column(part.column).filter(|column| !column.is_hidden)?;
        let mut value = part.take(&mut rest, column.ty.oid)?;
        add_labels(&mut value, &env.catalog);
        names.push(column.name.as_str());
        values.push(shown(&value, column.ty, env));
    }
    Some(format!("({})=({})", names.join(", "), values.join(", ")))
}

#[cfg(test)]
mod tests {
    use meridian_sql_ir::catalog::keys::AdvisoryLock;
    use meridian_sql_types::Oid;

    use super::*;

    #[test]
    fn the_keys_of_one_object_are_counted_as_one() {
        let catalog = Catalog::new(1, []);
        let row = Bytes::from([&keys::index(7, 1)[..], b"key"].concat());
        let lock = AdvisoryLock {
            has_two_parts: false,
            number: 42,
        };
        for (kind, one, other) in [
            (Kind::Row, row.clone(), row),
            (Kind::Table, keys::fence(7), keys::lock_marker(7, 99)),
            (Kind::Table, keys::table_version(7), keys::chunk(7, &[1; 16], 0)),
            (
                Kind::Advisory,
                keys::advisory(lock, b'x'),
                keys::advisory(lock, b'h'),
            ),
            (
                Kind::Schema,
                keys::catalog_version(),
                keys::descriptor(Oid(20_000)),
            ),
            (Kind::Other, keys::notifications(), keys::layers()),
        ] {
            let key = object_key(&one, &catalog);
            assert_eq!(key, object_key(&other, &catalog), "{kind:?}");
            assert_eq!(Kind::of(&key, &catalog).0, kind);
        }
    }

    #[test]
    fn long_keys_are_cut() {
        let row = Bytes::from([keys::index(7, 1), vec![b'x'; 4_000]].concat());
        assert_eq!(object_key(&row, &Catalog::new(1, [])).len(), MAX_KEY_BYTES);
    }
}
