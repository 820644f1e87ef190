//! Shows the keys of SQL with the names of their tables and the values of their columns.
//!
//! The names come from the catalog, which is read with the user's own rights. A key stays as it is
//! if that is refused or slow, or if its table is gone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use meridian_client::proto::NodeStatus;
use meridian_client::{Client, KeyRange, KvError, ScanOptions};
use meridian_sql::Context;
use meridian_sql::catalog::{Catalog, Database, Index, Object, Table, decode_descriptor, keys};
use meridian_sql::encoding::key::is_readable;
use meridian_sql::execute::add_labels;
use meridian_sql::types::text;
use meridian_types::TableKey;

/// The status is needed most when the cluster cannot answer reads.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(1);
/// Longer values are truncated.
const VALUE_CHARS: usize = 40;

/// Why a catalog cannot be read.
#[derive(Debug)]
pub enum CatalogError {
    /// The cluster has not returned its keys.
    Read(meridian_client::Error),
    /// This program does not understand it.
    Damaged(String),
}

impl CatalogError {
    /// Whether it is permanent: a retry would fail too.
    fn is_lasting(&self) -> bool {
        match self {
            Self::Read(error) => {
                let is_late = matches!(error.kv(), None | Some(KvError::DeadlineExceeded { .. }));
                !is_late && !error.is_retryable()
            }
            Self::Damaged(_) => true,
        }
    }
}

impl From<meridian_client::Error> for CatalogError {
    fn from(error: meridian_client::Error) -> Self {
        Self::Read(error)
    }
}

/// The catalogs of some databases.
#[derive(Default)]
pub struct KeyNames {
    /// By the number of the database, with what precedes the names of its tables.
    databases: BTreeMap<u32, (String, Catalog)>,
    is_refused: bool,
}

impl KeyNames {
    /// The names for the boundaries in a status. Reads nothing unless one lies in a table.
    pub async fn of(client: &Client, nodes: &[NodeStatus]) -> Self {
        match tokio::time::timeout(CATALOG_TIMEOUT, Self::read(client, databases_of_borders(nodes))).await {
            Ok(Ok(names)) => names,
            failed => {
                let error = failed.ok().and_then(Result::err);
                tracing::debug!(?error, "the names of tables are unreadable, or late");
                Self {
                    is_refused: error.is_some_and(|error| error.is_lasting()),
                    ..Self::default()
                }
            }
        }
    }

    async fn read(client: &Client, numbers: BTreeSet<u32>) -> Result<Self, CatalogError> {
        let mut prefixes = BTreeMap::from([(0, String::new())]);
        if numbers.last().is_some_and(|last| *last > 0) {
            let others = read_databases(client).await?.into_iter();
            prefixes.extend(others.map(|database| (database.number, format!("{}.", database.name))));
        }
        let mut names = Self::default();
        for (number, prefix) in prefixes {
            if numbers.contains(&number) {
                let catalog = read_catalog(client, number).await?;
                names.databases.insert(number, (prefix, catalog));
            }
        }
        Ok(names)
    }

    /// Whether the user may not read the catalogs.
    pub fn is_refused(&self) -> bool {
        self.is_refused
    }

    /// Such as `public.account (id)=(500)`. It is not escaped.
    pub fn name(&self, key: &[u8]) -> Option<String> {
        let key = TableKey::parse(key)?;
        let (prefix, catalog) = self.databases.get(&key.database)?;
        let table = catalog.table_stored_at(key.storage)?;
        let mut name = format!("{prefix}{}", full_name(catalog, table));
        if key.rest.is_empty() {
            return Some(name);
        }
        let (id, columns) = key.index()?;
        let index = table.indexes.iter().find(|index| index.id == id)?;
        if table.primary().is_none_or(|primary| primary.id != id) {
            name = format!("{name} index {}", index.name);
        }
        Some(name + &values(catalog, table, index, columns))
    }
}

/// The first keys of all ranges and shards.
pub fn borders(nodes: &[NodeStatus]) -> impl Iterator<Item = &Bytes> {
    nodes.iter().flat_map(|node| &node.services).flat_map(|service| {
        let ranges = service.ranges.iter().map(|range| &range.start);
        ranges.chain(
            service
                .replicas
                .iter()
                .flat_map(|shard| [&shard.start, &shard.end]),
        )
    })
}

fn databases_of_borders(nodes: &[NodeStatus]) -> BTreeSet<u32> {
    let in_tables = borders(nodes).filter_map(|key| TableKey::parse(key));
    in_tables.map(|key| key.database).collect()
}

/// The name of a table with that of its schema.
pub fn full_name(catalog: &Catalog, table: &Table) -> String {
    format!("{}.{}", catalog.schema_name(table.schema), table.name)
}

/// The columns at the beginning of a key with their values, and what cannot be read in hexadecimal.
fn values(catalog: &Catalog, table: &Table, index: &Index, mut rest: &[u8]) -> String {
    let (context, mut names, mut values) = (Context::default(), Vec::new(), Vec::new());
    for part in index
        .columns
        .iter()
        .take_while(|part| !index.is_inverted() && !part.form.is_hashed)
    {
        let column = table.column(part.column);
        let Some(column) = column.filter(|column| is_readable(column.ty.oid)) else {
            break;
        };
        let Some(mut value) = part.take(&mut rest, column.ty.oid) else {
            break;
        };
        add_labels(&mut value, catalog);
        let mut shown = String::from(if value.is_null() { "null" } else { "" });
        text::write(&value, column.ty, &context, &mut shown);
        names.push(column.name.as_str());
        values.push(shortened(shown));
    }
    let mut shown = match names.is_empty() {
        true => String::new(),
        false => format!(" ({})=({})", names.join(", "), values.join(", ")),
    };
    if !rest.is_empty() {
        let digits = rest
            .iter()
            .fold(String::new(), |all, byte| all + &format!("{byte:02x}"));
        shown = format!("{shown} +{}", shortened(digits));
    }
    shown
}

fn shortened(text: String) -> String {
    match text.char_indices().nth(VALUE_CHARS) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

fn damaged(error: impl std::fmt::Display) -> CatalogError {
    CatalogError::Damaged(error.to_string())
}

/// All databases but the first.
pub async fn read_databases(client: &Client) -> Result<Vec<Database>, CatalogError> {
    let (start, end) = keys::databases();
    let range = KeyRange::new(start.into(), end.into());
    let records = client.scan(range, ScanOptions::default()).await?;
    let databases = records.iter().map(|row| Database::read(&row.key.0, &row.value));
    databases.collect::<Result<_, _>>().map_err(damaged)
}

/// The catalog of the database with this number.
pub async fn read_catalog(client: &Client, database: u32) -> Result<Catalog, CatalogError> {
    let (start, end) = match (database, keys::descriptors()) {
        (0, range) => range,
        (_, (start, end)) => keys::outer_range(database, &start, &end),
    };
    let range = KeyRange::new(start.into(), end.into());
    let descriptors = client.scan(range, ScanOptions::default()).await?;
    let objects = descriptors.iter().map(|row| decode_descriptor(&row.value));
    let objects: Vec<Object> = objects.collect::<Result<_, _>>().map_err(damaged)?;
    Ok(Catalog::new(0, objects))
}
