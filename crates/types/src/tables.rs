//! The keys under which the SQL engine keeps its tables.

/// All keys with this prefix belong to SQL, once it has been used.
pub const TABLES_PREFIX: &[u8] = b"\xffS";

/// Exists as soon as SQL has been used. Before, programs may use the prefix like any other.
pub const TABLES_CATALOG: &[u8] = b"\xffSc";

/// Whether a key belongs to SQL.
#[inline]
pub fn is_table_key(key: &[u8]) -> bool {
    key.starts_with(TABLES_PREFIX)
}
