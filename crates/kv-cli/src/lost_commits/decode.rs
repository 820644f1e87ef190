//! Turns the writes of lost commits into changes of keys and rows.
//!
//! The descriptors in these commits take precedence over the cluster's catalog, which may have
//! given their numbers to other objects since.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use meridian_client::{Client, Execute, Versioned};
use meridian_rpc::internal::{DeletedRange, WriteRecord};
use meridian_sql::catalog::{Catalog, Column, Database, Table, decode_descriptor, keys};
use meridian_sql::encoding::key::is_readable;
use meridian_sql::encoding::row::large::{Assembly, append_chunk, has_references};
use meridian_sql::execute::{add_labels, decode};
use meridian_sql::types::text;
use meridian_sql::{Context, Datum, Oid};
use meridian_sql_gateway::key_names::{full_name, read_catalog, read_databases};
use meridian_types::{RESERVED_KEYS, TableKey, is_table_key};

use super::read::Commit;
use crate::failure::Failure;

/// The name of the database with the number 0.
pub(super) const FIRST_DATABASE: &str = "meridian";
/// How many keys are looked up in the cluster at once.
const CONCURRENCY: usize = 32;
const WRITTEN_SINCE: &str = "the cluster has this write, or a newer one";

/// One change of a transaction.
pub(super) struct Change {
    pub(super) what: What,
    /// Why it must not be repeated unseen.
    pub(super) obstacle: Option<&'static str>,
}

pub(super) enum What {
    Key(WriteRecord),
    Range(DeletedRange),
    Row(Row),
    /// A change of the catalog, in words.
    Definition(String),
}

/// A row that was inserted or updated, or the primary key of a deleted one.
pub(super) struct Row {
    pub(super) database: String,
    pub(super) schema: String,
    pub(super) table: String,
    pub(super) is_deleted: bool,
    pub(super) fields: Vec<Field>,
}

pub(super) struct Field {
    pub(super) column: Column,
    pub(super) is_key: bool,
    /// In PostgreSQL's text format.
    pub(super) value: Option<String>,
}

/// The objects of one database.
struct Objects {
    name: String,
    /// As the cluster has them.
    present: Catalog,
    /// The same with the last descriptors of the lost commits.
    lost: Catalog,
    /// By their storage, which `TRUNCATE` changes.
    tables: BTreeMap<u32, Table>,
}

pub(super) struct Decoder<'a> {
    client: &'a Client,
    context: Context,
    databases: BTreeMap<u32, Objects>,
    /// The last value that any of the commits gives a key. Chunks of large values never change.
    values: BTreeMap<&'a Bytes, &'a Bytes>,
    /// The keys that the commits so far have written.
    written: BTreeSet<&'a Bytes>,
}

impl<'a> Decoder<'a> {
    /// Reads the catalogs of the databases that the commits write.
    pub(super) async fn new(client: &'a Client, commits: &'a [Commit]) -> Result<Self, Failure> {
        let writes = || {
            commits
                .iter()
                .flat_map(|commit| &commit.writes.writes)
                .filter(|write| is_table_key(&write.key))
        };
        let values = || writes().filter_map(|write| Some((&write.key, write.value.as_ref()?)));
        let numbers = BTreeSet::from_iter(writes().map(|write| keys::split_database(&write.key).0));
        let mut present = BTreeMap::from([(0, FIRST_DATABASE.to_owned())]);
        if numbers.last() > Some(&0) {
            present.extend(
                read_databases(client)
                    .await?
                    .into_iter()
                    .map(|found| (found.number, found.name)),
            );
        }
        let mut names = present.clone();
        let created = values().filter_map(|(key, value)| Database::read(key, value).ok());
        names.extend(created.map(|found| (found.number, found.name)));
        let mut databases = BTreeMap::new();
        for (number, name) in names.into_iter().filter(|(number, _)| numbers.contains(number)) {
            let catalog = if present.get(&number) == Some(&name) {
                read_catalog(client, number).await?
            } else {
                Catalog::new(0, [])
            };
            let tables = catalog
                .tables()
                .map(|table| (table.storage, table.clone()))
                .collect();
            databases.insert(
                number,
                Objects {
                    name,
                    lost: catalog.clone(),
                    present: catalog,
                    tables,
                },
            );
        }
        // Beforehand, because a bulk load commits its rows before their descriptor.
        for (key, value) in values() {
            let (number, inner) = keys::split_database(key);
            if let Some(objects) = databases.get_mut(&number).filter(|_| described(&inner).is_some())
                && let Ok(object) = decode_descriptor(value)
            {
                objects
                    .tables
                    .extend(object.as_table().map(|table| (table.storage, table.clone())));
                objects.lost.insert(object);
            }
        }
        Ok(Self {
            client,
            context: Context::default(),
            databases,
            values: values().collect(),
            written: BTreeSet::new(),
        })
    }

    /// The changes of the next commit, without index entries, locks and other keys of the engine.
    pub(super) async fn changes(&mut self, commit: &'a Commit) -> Result<Vec<Change>, Failure> {
        let ranges = commit.writes.deleted.iter();
        let ranges = ranges.filter(|range| !is_table_key(&range.start));
        let mut changes = Vec::from_iter(ranges.map(|range| Change {
            what: What::Range(range.clone()),
            obstacle: Some("the range may hold newer keys"),
        }));
        let decoded = stream::iter(&commit.writes.writes).map(|write| self.change(write, commit.timestamp));
        let decoded: Vec<_> = decoded.buffered(CONCURRENCY).try_collect().await?;
        changes.extend(decoded.into_iter().flatten());
        self.written
            .extend(commit.writes.writes.iter().map(|write| &write.key));
        Ok(changes)
    }

    async fn change(&self, write: &WriteRecord, timestamp: u64) -> Result<Option<Change>, Failure> {
        let raw = |obstacle| {
            Some(Change {
                what: What::Key(write.clone()),
                obstacle,
            })
        };
        if write.key[..] >= *RESERVED_KEYS {
            return Ok(raw(Some("the key belongs to users, roles or expiry")));
        }
        if !is_table_key(&write.key) {
            let newer = self
                .get(write.key.clone())
                .await?
                .filter(|found| found.timestamp.0 >= timestamp);
            return Ok(raw(newer.map(|_| WRITTEN_SINCE)));
        }
        let Some(key) = TableKey::parse(&write.key) else {
            let what = self.definition(write).map(What::Definition);
            return Ok(what.map(|what| Change { what, obstacle: None }));
        };
        let Some((index, columns)) = key
            .index()
            .filter(|(index, _)| (1..keys::LARGE_VALUES).contains(index))
        else {
            return Ok(None);
        };
        let objects = self.databases.get(&key.database);
        let Some((objects, table)) =
            objects.and_then(|objects| Some((objects, objects.tables.get(&key.storage)?)))
        else {
            let why = "its table is gone, or it is a staged part of a large transaction";
            return Ok(write.value.as_ref().and(raw(Some(why))));
        };
        if table.primary().is_none_or(|primary| primary.id != index) {
            return Ok(None);
        }
        let values = match &write.value {
            Some(stored) => {
                let plain = self.with_large_values(key, stored).await?;
                let row = plain.and_then(|plain| decode(table, &plain, &objects.lost).ok());
                row.map(|row| table.columns.iter().zip(row).collect())
            }
            None => key_values(table, columns, &objects.lost),
        };
        let Some(values) = values else {
            return Ok(raw(Some(
                "the row cannot be read with the known definition of its table",
            )));
        };
        let row = self.row(objects, table, values, write.value.is_none());
        let name = full_name(&objects.lost, table);
        let present = objects
            .present
            .tables()
            .find(|other| other.name == table.name && full_name(&objects.present, other) == name);
        let obstacle = match present.and_then(|table| Some(keys::index(table.storage, table.primary()?.id))) {
            None => Some("the cluster has no such table: create it, and export again"),
            Some(prefix) => {
                let found = self
                    .get(stored_key(key.database, [&prefix, columns].concat().into()))
                    .await?;
                let is_new = found.is_none() && !row.is_deleted && !self.written.contains(&write.key);
                if is_new || row.fields.iter().any(|field| field.is_key) {
                    found
                        .filter(|found| found.timestamp.0 >= timestamp)
                        .map(|_| WRITTEN_SINCE)
                } else {
                    Some("the table has no primary key by which to find the row")
                }
            }
        };
        Ok(Some(Change {
            what: What::Row(row),
            obstacle,
        }))
    }

    fn row(&self, objects: &Objects, table: &Table, values: Vec<(&Column, Datum)>, is_deleted: bool) -> Row {
        let visible = values.into_iter().filter(|(column, _)| !column.is_hidden);
        let fields = visible.map(|(column, value)| {
            let mut shown = String::new();
            text::write(&value, column.ty, &self.context, &mut shown);
            let mut key = table.primary().into_iter().flat_map(|index| &index.columns);
            Field {
                is_key: key.any(|part| part.column == column.id),
                column: column.clone(),
                value: (!value.is_null()).then_some(shown),
            }
        });
        Row {
            database: objects.name.clone(),
            schema: objects.lost.schema_name(table.schema).to_owned(),
            table: table.name.clone(),
            is_deleted,
            fields: fields.collect(),
        }
    }

    fn definition(&self, write: &WriteRecord) -> Option<String> {
        let (number, inner) = keys::split_database(&write.key);
        let oid = described(&inner)?;
        let objects = self.databases.get(&number)?;
        let object = objects.lost.object(oid)?;
        let verb = if write.value.is_some() {
            "created or changed"
        } else {
            "dropped"
        };
        Some(format!(
            "{} {} in database {} was {verb}",
            object.kind(),
            object.name(),
            objects.name
        ))
    }

    /// A stored row as a plain one. `None` if a chunk is neither in the commits nor in the cluster.
    async fn with_large_values(&self, key: TableKey<'_>, stored: &Bytes) -> Result<Option<Bytes>, Failure> {
        if !has_references(stored) {
            return Ok(Some(stored.clone()));
        }
        let Ok(mut row) = Assembly::new(stored, stored.len()) else {
            return Ok(None);
        };
        while let Some((large, out)) = row.next_value(|_| true) {
            for (number, length) in large.chunks() {
                let chunk = stored_key(key.database, keys::chunk(key.storage, &large.id, number));
                let chunk = match self.values.get(&chunk) {
                    Some(&lost) => Some(lost.clone()),
                    None => self.client.get(chunk).await?,
                };
                if chunk
                    .and_then(|chunk| append_chunk(&chunk, length, out))
                    .is_none()
                {
                    return Ok(None);
                }
            }
        }
        Ok(Some(row.finish().into()))
    }

    async fn get(&self, key: Bytes) -> Result<Option<Versioned>, Failure> {
        let executed = self.client.execute(&Execute::new().get(key)).await?;
        Ok(executed.values.into_iter().next().flatten())
    }
}

/// The object whose descriptor has this key within a database.
fn described(key: &[u8]) -> Option<Oid> {
    let oid = key.strip_prefix(&keys::catalog_version()[..])?;
    Some(Oid(u32::from_be_bytes(oid.try_into().ok()?)))
}

fn stored_key(database: u32, key: Bytes) -> Bytes {
    if database == 0 {
        key
    } else {
        keys::outer(database, &key)
    }
}

/// The values of an encoded primary key.
fn key_values<'t>(
    table: &'t Table,
    mut encoded: &[u8],
    catalog: &Catalog,
) -> Option<Vec<(&'t Column, Datum)>> {
    let values = table.primary()?.columns.iter().map(|part| {
        let column = table
            .column(part.column)
            .filter(|column| is_readable(column.ty.oid))?;
        let mut value = part.take(&mut encoded, column.ty.oid)?;
        add_labels(&mut value, catalog);
        Some((column, value))
    });
    values.collect()
}
