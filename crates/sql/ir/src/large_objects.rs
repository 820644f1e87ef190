//! How large objects are stored: as the rows of three tables, which every database has without
//! descriptors. So locks, layers, `kv-cli verify` and the archive treat them like any rows.
//!
//! | table | primary key | further columns |
//! |---|---|---|
//! | [`objects`] | the OID | the number of its owner, its privileges as JSON, its size |
//! | [`pages`] | the OID, the number of the page | up to [`PAGE_BYTES`]; missing bytes are zeros |
//! | [`comments`] | the OID | the text |
//!
//! Invariant: whoever writes a page or a comment also writes the row of its object. So that row is
//! the only one to lock, and any two writers of an object conflict.

mod roles;

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use meridian_sql_types::encoding::row;
use meridian_sql_types::error::state;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

pub use self::roles::{Rights, RoleNames};
use crate::catalog::{Catalog, Column, Index, IndexColumn, PG_CATALOG, Table, keys};
use crate::expr::Row;
use crate::privileges::inquiry::ADMINISTRATOR;
use crate::store::{Pages, Scan, Transaction};
use crate::xmin;

/// The OID of `pg_largeobject`, which is also the class of large objects in `pg_description`.
pub const PG_LARGEOBJECT: Oid = Oid(2613);
/// The OID of `pg_largeobject_metadata`.
pub const PG_LARGEOBJECT_METADATA: Oid = Oid(2995);
/// Part of the stored format. It is PostgreSQL's, which `pg_largeobject` shows.
pub const PAGE_BYTES: usize = 2_048;
/// The greatest size of an object, since pages are numbered with `integer`.
pub const MAX_BYTES: i64 = i32::MAX as i64 * PAGE_BYTES as i64;
/// The limit on a comment and on stored privileges. It keeps them within their rows.
pub const MAX_TEXT_BYTES: usize = 60_000;

/// The OID and storage id of the first of the tables. The others follow.
const FIRST_TABLE: u32 = 13_800;
const TABLE_COUNT: usize = 3;

static TABLES: LazyLock<[Arc<Table>; TABLE_COUNT]> = LazyLock::new(|| {
    let object = [
        ("oid", Oid::OID),
        ("lomowner", Oid::OID),
        ("lomacl", Oid::TEXT),
        ("size", Oid::INT8),
    ];
    let page = [("loid", Oid::OID), ("pageno", Oid::INT4), ("data", Oid::BYTEA)];
    let comment = [("loid", Oid::OID), ("description", Oid::TEXT)];
    [
        table(0, "pg_largeobject_metadata", &object, ("oid", 1)),
        table(1, "pg_largeobject", &page, ("loid_pn", 2)),
        table(2, "pg_largeobject_description", &comment, ("loid", 1)),
    ]
});

/// The last argument has a name for the primary key, and how many of the columns it takes.
fn table(position: u32, name: &str, columns: &[(&str, Oid)], (key, parts): (&str, u32)) -> Arc<Table> {
    let oid = Oid(FIRST_TABLE + position);
    let mut table = Table::new(oid, PG_CATALOG, name.to_owned(), ADMINISTRATOR.to_owned());
    for (name, ty) in columns {
        table.columns.push(Column {
            not_null: table.next_column <= parts,
            storage: Some('p'),
            ..Column::new(table.next_column, (*name).to_owned(), (*ty).into())
        });
        table.next_column += 1;
    }
    let (name, parts) = (format!("{name}_{key}_index"), (1..=parts).map(IndexColumn::new));
    table.indexes.push(Index {
        is_unique: true,
        ..Index::new(
            Oid(oid.0 + TABLE_COUNT as u32),
            name,
            table.next_index,
            parts.collect(),
        )
    });
    table.next_index += 1;
    // No publication includes such a table, and PostgreSQL publishes no large objects either.
    table.is_unlogged = true;
    Arc::new(table)
}

/// The table with a row for each object.
pub fn objects() -> &'static Arc<Table> {
    &TABLES[0]
}

/// The table with their contents.
pub fn pages() -> &'static Arc<Table> {
    &TABLES[1]
}

/// The table with their comments.
pub fn comments() -> &'static Arc<Table> {
    &TABLES[2]
}

/// All three, in the order of their OIDs.
pub fn tables<'a>() -> impl Iterator<Item = &'a Table> {
    let all: &'a [Arc<Table>] = &*TABLES;
    all.iter().map(Arc::as_ref)
}

/// The one with this storage id.
pub fn table_stored_at<'a>(storage: u32) -> Option<&'a Table> {
    let position = storage.checked_sub(FIRST_TABLE)? as usize;
    (position < TABLE_COUNT).then(|| &*TABLES[position])
}

/// The error for an OID that no object has.
pub fn missing(oid: Oid) -> SqlError {
    SqlError::new(
        state::UNDEFINED_OBJECT,
        format!("large object {oid} does not exist"),
    )
}

/// The error for a row of these tables that cannot be read.
pub fn damaged() -> SqlError {
    SqlError::new(state::DATA_CORRUPTED, "a large object is damaged")
        .hint("Restore the database from the archive.")
}

/// The values of a stored row of these tables.
pub fn values<const N: usize>(stored: &[u8]) -> SqlResult<[Datum; N]> {
    let mut all = std::array::from_fn(|_| Datum::Null);
    for (id, value) in row::decode(stored)? {
        if let Some(position) = (id as usize).checked_sub(1) {
            *all.get_mut(position).ok_or_else(damaged)? = value;
        }
    }
    Ok(all)
}

/// Reads all rows of one of the tables in the database `of`, from the database `from`.
pub async fn scan(txn: &dyn Transaction, table: &Table, (from, of): (u32, u32)) -> SqlResult<Box<dyn Pages>> {
    let (start, end) = keys::entries(table.storage, table.primary().map_or(0, |index| index.id));
    txn.scan(across((start, end), (from, of))).await
}

fn across((start, end): (Bytes, Bytes), (from, of): (u32, u32)) -> Scan {
    Scan {
        start: keys::across(from, of, &start),
        end: keys::across(from, of, &end),
        ..Scan::default()
    }
}

impl Catalog {
    /// Whether [`comments`] may have rows. Otherwise `pg_description` needs no read.
    pub fn has_large_object_comments(&self) -> bool {
        let schema = self.object(PG_CATALOG).and_then(|found| found.as_schema());
        schema.is_some_and(|schema| schema.has_large_object_comments)
    }
}

/// A row of [`objects`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LargeObject {
    /// Its OID.
    pub oid: Oid,
    /// The number of its owner among the [`RoleNames`].
    pub owner: u32,
    /// Its stored list of privileges as JSON, with such numbers for names. `None`: the default.
    pub acl: Option<Arc<str>>,
    /// The end of its last page.
    pub size: i64,
    /// The `xmin` of the row, if it was read.
    pub xmin: u32,
}

impl LargeObject {
    /// An empty one.
    pub fn new(oid: Oid, owner: u32) -> Self {
        Self {
            oid,
            owner,
            acl: None,
            size: 0,
            xmin: 0,
        }
    }

    /// Reads a stored row.
    pub fn decode(stored: &[u8]) -> SqlResult<Self> {
        let [Datum::Oid(oid), Datum::Oid(Oid(owner)), acl, Datum::Int8(size)] = values::<4>(stored)? else {
            return Err(damaged());
        };
        Ok(Self {
            oid,
            owner,
            acl: acl.as_text().map(Arc::from),
            size,
            xmin: xmin::of_row(stored, FIRST_TABLE)?,
        })
    }

    /// Its values.
    pub fn row(&self) -> Row {
        vec![
            Datum::Oid(self.oid),
            Datum::Oid(Oid(self.owner)),
            self.acl.clone().map_or(Datum::Null, Datum::text),
            Datum::Int8(self.size),
        ]
    }
}
