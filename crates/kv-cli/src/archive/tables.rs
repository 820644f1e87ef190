//! Finds the keys that a restore of single tables needs.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian::archive::View;
use meridian_client::KeyRange;
use meridian_sql::catalog::{Catalog, Database, Object, Table, keys};

use super::failed;
use crate::failure::Failure;
use crate::shell::remark;

const FIRST_DATABASE: &str = "meridian";

/// The definitions of the whole database, and the rows of these tables. Tables that they refer to
/// come with them, so that all foreign keys hold.
pub(super) async fn keys(
    view: &View,
    database: Option<&str>,
    names: &[String],
) -> Result<Vec<KeyRange>, Failure> {
    let number = match database.filter(|name| *name != FIRST_DATABASE) {
        Some(name) => Some(database_number(view, name).await?),
        None => None,
    };
    let plain = |(start, end): (Bytes, Bytes)| KeyRange::new(start.into(), end.into());
    let stored = |range: (Bytes, Bytes)| {
        plain(
            number
                .map(|number| keys::outer_range(number, &range.0, &range.1))
                .unwrap_or(range),
        )
    };
    let descriptors = view
        .scan(stored(keys::descriptors()))
        .collect()
        .await?
        .into_iter();
    let objects: Result<Vec<Object>, _> = descriptors
        .map(|row| serde_json::from_slice(&row.value.unwrap_or_default()))
        .collect();
    let catalog = Catalog::new(
        0,
        objects.map_err(|error| failed(format!("the definitions of the tables cannot be read: {error}")))?,
    );
    let mut wanted = names
        .iter()
        .map(|name| find(&catalog, name))
        .collect::<Result<Vec<_>, _>>()?;
    let mut tables = BTreeMap::new();
    while let Some(table) = wanted.pop() {
        if tables.insert(table.storage, full_name(&catalog, table)).is_none() {
            wanted.extend(table.foreign_keys.iter().filter_map(|key| catalog.table(key.to)));
        }
    }
    let listed: Vec<&str> = tables.values().map(String::as_str).collect();
    remark(&format!(
        "with the rows of {}; other tables are empty",
        listed.join(", ")
    ));
    let rows = tables.into_keys().map(keys::table);
    let own = keys::without_rows().into_iter().chain(rows).map(stored);
    Ok(own.chain(keys::without_rows().map(plain)).collect())
}

async fn database_number(view: &View, name: &str) -> Result<u32, Failure> {
    let record = view
        .scan(KeyRange::point(keys::database(name).into()))
        .collect()
        .await?
        .pop();
    let record = record.ok_or_else(|| failed(format!("there was no database {name:?} at that moment")))?;
    Ok(Database::read(&record.key, &record.value.unwrap_or_default())
        .map_err(failed)?
        .number)
}

fn full_name(catalog: &Catalog, table: &Table) -> String {
    format!("{}.{}", catalog.schema_name(table.schema), table.name)
}

fn find<'a>(catalog: &'a Catalog, name: &str) -> Result<&'a Table, Failure> {
    let meant = [name.to_owned(), format!("public.{name}")];
    catalog
        .tables()
        .find(|table| meant.contains(&full_name(catalog, table)))
        .ok_or_else(|| {
            let some: Vec<String> = catalog
                .tables()
                .take(50)
                .map(|table| full_name(catalog, table))
                .collect();
            failed(format!("there was no table {name:?} at that moment")).advise(format!(
                "choose another moment or --database, or one of: {}",
                some.join(", ")
            ))
        })
}
