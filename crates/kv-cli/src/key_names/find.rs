//! Finds the key for a table's name and the values of a primary key.

use bytes::Bytes;
use meridian_client::Client;
use meridian_sql::catalog::{Catalog, Table, keys};
use meridian_sql::execute::row_key;
use meridian_sql::types::text;
use meridian_sql::value::EnumValue;
use meridian_sql::{Context, Datum, Type};
use meridian_sql_gateway::key_names::{full_name, read_catalog, read_databases};
use meridian_types::ClusterVersion;

use crate::failure::Failure;
use crate::text::escape;

/// A range boundary in a table, as an operator names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableRow {
    /// `table`, `schema.table` or `database.schema.table`, without quotes.
    pub table: String,
    /// The first values of a primary key. Without any, the boundary is the beginning of the table.
    pub values: Vec<String>,
}

fn failed(what: &str) -> Failure {
    Failure::failed(escape(what.as_bytes()))
}

impl TableRow {
    /// The key of the boundary.
    pub(crate) async fn key(&self, client: &Client) -> Result<Bytes, Failure> {
        let catalog = read_catalog(client, 0).await?;
        let in_first = self.table.strip_prefix("meridian.");
        let names = [Some(self.table.as_str()), in_first];
        if let Some(table) = names.into_iter().find_map(|name| find(&catalog, name?)) {
            return self.key_in(&catalog, table);
        }
        for database in read_databases(client).await? {
            let Some(name) = self.table.strip_prefix(&format!("{}.", database.name)) else {
                continue;
            };
            let catalog = read_catalog(client, database.number).await?;
            if let Some(table) = find(&catalog, name) {
                return Ok(keys::outer(database.number, &self.key_in(&catalog, table)?));
            }
        }
        Err(failed(&format!("there is no table {}", self.table))
            .advise("name it as TABLE, SCHEMA.TABLE or DATABASE.SCHEMA.TABLE, in its exact case"))
    }

    /// Refuses a split after which the table's commits would still need its first range (R36).
    pub(crate) async fn check_split(&self, client: &Client) -> Result<(), Failure> {
        let nodes = client.cluster_status().await?.nodes;
        let version = nodes.iter().map(|node| node.cluster_version).max();
        let needed = ClusterVersion::ELASTIC;
        if self.values.is_empty() || version >= Some(needed.0) {
            return Ok(());
        }
        Err(
            failed(&format!("splitting a table needs cluster version {needed}"))
                .advise("upgrade all nodes, then run raise-version"),
        )
    }

    fn key_in(&self, catalog: &Catalog, table: &Table) -> Result<Bytes, Failure> {
        if table.is_partitioned() {
            let what = format!(
                "the table {} is partitioned, and stores no rows itself",
                self.table
            );
            return Err(failed(&what).advise("name one of its partitions"));
        }
        if self.values.is_empty() {
            return Ok(keys::table_version(table.storage));
        }
        let parts = table.primary().into_iter().flat_map(|index| &index.columns);
        let columns: Vec<_> = parts.filter_map(|part| table.column(part.column)).collect();
        if self.values.len() > columns.len() {
            let names: Vec<&str> = columns.iter().map(|column| column.name.as_str()).collect();
            let (table, names) = (&self.table, names.join(", "));
            return Err(failed(&format!(
                "too many values: the key of {table} is ({names})"
            )));
        }
        let values = self.values.iter().zip(columns).map(|(text, column)| {
            parse(catalog, text, column.ty).map_err(|why| failed(&format!("column {}: {why}", column.name)))
        });
        Ok(row_key(table, &values.collect::<Result<Vec<_>, _>>()?))
    }
}

/// The table with this name, which needs no schema if it is in `public`.
pub(crate) fn find<'a>(catalog: &'a Catalog, name: &str) -> Option<&'a Table> {
    let meant = [name.to_owned(), format!("public.{name}")];
    let mut tables = catalog.tables();
    tables.find(|table| meant.contains(&full_name(catalog, table)))
}

fn parse(catalog: &Catalog, value: &str, ty: Type) -> Result<Datum, String> {
    let Some(known) = catalog.enum_type(ty.oid) else {
        return text::parse(value, ty, &Context::default()).map_err(|error| error.message.clone());
    };
    let found = known.labels.iter().find(|(_, label)| label == value);
    let (ordinal, _) = found.ok_or_else(|| format!("type {} has no value {value}", known.name))?;
    Ok(Datum::Enum(EnumValue {
        oid: ty.oid,
        ordinal: *ordinal,
        label: value.into(),
    }))
}
