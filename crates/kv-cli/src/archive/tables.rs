//! Finds the keys that a restore of single tables needs.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian::archive::View;
use meridian_client::{Key, KeyRange};
use meridian_sql::catalog::{Catalog, Database, Object, Table, decode_descriptor, keys};
use meridian_sql::transaction::listed_layers;
use meridian_sql_gateway::key_names::full_name;

use crate::failure::Failure;
use crate::shell::remark;

const FIRST_DATABASE: &str = "meridian";

/// The catalog of the whole database, and the rows of these tables and their partitions. Tables
/// that they refer to come with them, so that all foreign keys hold. So do the tables of layers
/// that are not folded yet, if one of them is needed: a layer cannot be divided.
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
        .map(|row| decode_descriptor(&row.value.unwrap_or_default()))
        .collect();
    let catalog = Catalog::new(
        0,
        objects.map_err(|error| {
            Failure::failed(format!("the definitions of the tables cannot be read: {error}"))
        })?,
    );
    let mut wanted = names
        .iter()
        .map(|name| find(&catalog, name))
        .collect::<Result<Vec<_>, _>>()?;
    let list = (keys::layers(), Key(keys::layers()).successor().0);
    let record = view.scan(stored(list.clone())).collect().await?.pop();
    let layers = listed_layers(record.and_then(|record| record.value).as_ref()).map_err(Failure::failed)?;
    let is_layered = |table: &&Table| layers.iter().any(|(_, tables)| tables.contains(&table.storage));
    let (mut tables, mut needs_layers) = (BTreeMap::new(), false);
    while let Some(table) = wanted.pop() {
        if tables.insert(table.storage, full_name(&catalog, table)).is_none() {
            wanted.extend(catalog.partitions(table.oid));
            wanted.extend(table.foreign_keys.iter().filter_map(|key| catalog.table(key.to)));
            if is_layered(&table) && !std::mem::replace(&mut needs_layers, true) {
                wanted.extend(catalog.tables().filter(is_layered));
            }
        }
    }
    let listed: Vec<&str> = tables.values().map(String::as_str).collect();
    remark(&format!(
        "with the rows of {}; other tables are empty",
        listed.join(", ")
    ));
    let blocks = layers.iter().filter(|_| needs_layers).map(|(number, _)| *number);
    let rows = tables.into_keys().chain(blocks).map(keys::table);
    let list = needs_layers.then_some(list);
    let own = definitions().chain(list).chain(rows).map(stored);
    Ok(own.chain(definitions().map(plain)).collect())
}

/// Everything but rows. The list of layers counts as rows, since it makes no sense without them.
fn definitions() -> impl Iterator<Item = (Bytes, Bytes)> {
    let (list, after) = (keys::layers(), Key(keys::layers()).successor().0);
    keys::without_rows()
        .into_iter()
        .flat_map(move |(start, end)| match (&start..&end).contains(&&list) {
            true => vec![(start, list.clone()), (after.clone(), end)],
            false => vec![(start, end)],
        })
}

async fn database_number(view: &View, name: &str) -> Result<u32, Failure> {
    let record = view
        .scan(KeyRange::point(keys::database(name).into()))
        .collect()
        .await?
        .pop();
    let record =
        record.ok_or_else(|| Failure::failed(format!("there was no database {name:?} at that moment")))?;
    Ok(Database::read(&record.key, &record.value.unwrap_or_default())
        .map_err(Failure::failed)?
        .number)
}

fn find<'a>(catalog: &'a Catalog, name: &str) -> Result<&'a Table, Failure> {
    crate::key_names::find(catalog, name).ok_or_else(|| {
        let some: Vec<String> = catalog
            .tables()
            .take(50)
            .map(|table| full_name(catalog, table))
            .collect();
        Failure::failed(format!("there was no table {name:?} at that moment")).advise(format!(
            "choose another moment or --database, or one of: {}",
            some.join(", ")
        ))
    })
}
