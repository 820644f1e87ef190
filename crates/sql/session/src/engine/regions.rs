//! Finds the keys that `meridian.region` pins to regions.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_sql_ddl::pinned_region;
use meridian_sql_ir::catalog::{Catalog, Database, Table, keys};
use meridian_sql_jobs::Kind;
use meridian_sql_types::{SqlError, SqlResult};

use super::{Engine, Engines};

/// Ranges of the store's keys, each with its region. They do not overlap.
pub type Pins = Vec<(String, (Bytes, Bytes))>;

/// That of the table, or else of its nearest ancestor that has one.
fn region_of<'a>(catalog: &'a Catalog, table: &'a Table) -> Option<&'a str> {
    let mut line = std::iter::once(table).chain(catalog.ancestors(table));
    line.find_map(|table| pinned_region(&table.options))
}

/// The pins of one database. Its own covers all that no table's does.
fn pins(catalog: &Catalog) -> Pins {
    let outer = |key: &Bytes| keys::across(0, catalog.database.number, key);
    let mut tables = Pins::new();
    for table in catalog.tables() {
        if let Some(region) = region_of(catalog, table) {
            let (start, end) = keys::table(table.storage);
            tables.push((region.to_owned(), (outer(&start), outer(&end))));
        }
    }
    let Some(region) = pinned_region(&catalog.database.properties.settings) else {
        return tables;
    };
    tables.sort_unstable_by(|(_, left), (_, right)| left.cmp(right));
    // The first range, and the keys between the other two, belong to all databases.
    let [_, (descriptors, _), (others, rows)] = keys::without_rows();
    let (descriptors, mut start) = (outer(&descriptors), outer(&others));
    let mut rest = vec![(descriptors.clone(), keys::prefix_end(&descriptors))];
    for (_, (first, end)) in &tables {
        rest.push((std::mem::replace(&mut start, end.clone()), first.clone()));
    }
    rest.push((start, keys::prefix_end(&outer(&rows))));
    rest.retain(|(start, end)| start < end);
    tables.extend(rest.into_iter().map(|range| (region.to_owned(), range)));
    tables
}

impl Engine {
    /// Notes a newer catalog. It costs only a look at the changes until something is pinned.
    pub(super) fn watch_pins(&self, old: &Catalog, new: &Catalog) {
        let mut changed = new.differing_tables(old);
        if pinned_region(&new.database.properties.settings).is_some()
            || changed.any(|table| pinned_region(&table.options).is_some())
        {
            self.jobs.has_had_pins.store(true, Ordering::Relaxed);
        }
        self.wake_for_pins();
    }

    /// After a change or the end of the database.
    pub(super) fn wake_for_pins(&self) {
        if self.jobs.has_had_pins.load(Ordering::Relaxed) {
            self.monitor.jobs.of_node(Kind::Regions).wake();
        }
    }
}

impl Engines {
    /// The pins of all databases as far as this node knows them. It reads nothing.
    pub fn known_pins(&self) -> Pins {
        let mut engines = self.opened();
        engines.retain(|engine| engine.jobs.has_had_pins.load(Ordering::Relaxed));
        let all = engines.iter().flat_map(|engine| pins(&engine.known_catalog()));
        all.collect()
    }

    /// Lets it know those of all commits so far. Returns the databases that cannot be read.
    pub fn learn_pins(&self) -> BoxFuture<'_, SqlResult<Vec<(Database, SqlError)>>> {
        Box::pin(async move {
            let mut unreadable = Vec::new();
            for engine in self.read_all().await? {
                let known = engine.known_catalog();
                if let Err(error) = engine.latest_catalog(&known).await {
                    unreadable.push((known.database.clone(), error));
                }
            }
            Ok(unreadable)
        })
    }
}
