//! Compares the rows of tables with the entries of their indexes, and with their constraints.
//!
//! [`Engines::verify_step`](super::Engines::verify_step) does it page by page, for `kv-cli verify`.
//! [`Engine::verify`] is a deliberately simple second version, which tests use.
//!
//! | module | purpose |
//! |---|---|
//! | `steps` | the position of a pass, and the snapshot of each step |
//! | `pages` | reads what a page of rows or entries is compared with |
//! | `rules` | what must hold, without I/O |
//! | `report` | the findings |

mod pages;
mod report;
mod rules;
mod steps;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_sql_executor::{Acting, Router, chunks_of, decode, entries, load_row};
use meridian_sql_ir::catalog::{self, Catalog, Table, keys};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::store::{Begin, Transaction, read_range};
use meridian_sql_types::SqlResult;

pub use self::report::{Finding, Place, Verdict};
pub use self::steps::{Position, Step};
use super::Engine;
use super::plans::StoredDefinitions;

impl Engine {
    /// Describes each entry of an index that has no row, and each row that lacks an entry in a
    /// complete index, in one snapshot of all tables. Keeps a whole table in memory: meant for
    /// tests.
    pub fn verify(&self) -> BoxFuture<'_, SqlResult<Vec<String>>> {
        Box::pin(async move {
            let txn = self.transactions.begin(Begin::only_reading(), Vec::new()).await?;
            let catalog = catalog::load(&*txn, &self.known_catalog()).await?;
            let mut wrong = Vec::new();
            for table in meridian_sql_ir::large_objects::tables().chain(catalog.tables()) {
                let stored = read_range(&*txn, keys::table(table.storage)).await?;
                let mut stored = stored.into_iter().collect();
                wrong.extend(self.load_rows(&*txn, table, &mut stored).await?);
                wrong.extend(compare(&catalog, table, &stored)?);
            }
            txn.rollback().await;
            Ok(wrong)
        })
    }

    /// Puts large values into their rows, and describes the chunks that no row refers to.
    async fn load_rows(
        &self,
        txn: &dyn Transaction,
        table: &Table,
        stored: &mut BTreeMap<Bytes, Bytes>,
    ) -> SqlResult<Vec<String>> {
        let (mut referenced, (start, end)) = (BTreeSet::new(), super::locks::rows_of(table));
        for (_, row) in stored.range_mut(start..end) {
            referenced.extend(chunks_of(table, row)?);
            *row = load_row(txn, table, row.clone(), &|_| true, &mut self.memory().hold()).await?;
        }
        let (start, end) = keys::entries(table.storage, keys::LARGE_VALUES);
        let strays = stored
            .range(start..end)
            .filter(|(key, _)| !referenced.contains(*key));
        let described =
            strays.map(|(key, _)| format!("{}: the chunk {} has no row", table.name, key.escape_ascii()));
        Ok(described.collect())
    }
}

/// Computes the entries of all rows again, and describes where the stored ones differ.
fn compare(catalog: &Arc<Catalog>, table: &Table, stored: &BTreeMap<Bytes, Bytes>) -> SqlResult<Vec<String>> {
    let context = Arc::new(catalog.database.context());
    let rules = meridian_sql_pg_catalog::binder(catalog, &context, &[], "", Vec::new()).rules(table)?;
    let env = Env::new(context, catalog.clone());
    let owner = Acting::restricted_owner(table, &env);
    let of_index = |id: u32| {
        let prefix = keys::index(table.storage, id);
        let all = stored.range(Bytes::from(prefix.clone())..);
        all.take_while(move |(key, _)| key.starts_with(&prefix))
    };
    let mut wrong = Vec::new();
    let mut expected = BTreeSet::new();
    let router = Router::new(Arc::new(table.clone()), Some(&StoredDefinitions));
    for (key, value) in of_index(table.indexes.first().map_or(0, |index| index.id)) {
        let row = decode(table, value, catalog)?;
        if table.is_partitioned() || !router.fits(&row, &owner)? {
            wrong.push(format!(
                "{}: the row {} belongs elsewhere",
                table.name,
                key.escape_ascii()
            ));
        }
        for entry in entries(table, &rules, &row, &owner)? {
            let found = stored.get(&entry.key);
            let index = table.indexes.get(entry.index);
            let is_building = index.is_some_and(|index| index.is_building);
            // The row itself may be stored as an older schema wrote it.
            let is_right = match entry.index {
                0 => entry.key == key,
                _ => found == Some(&entry.value) || (found.is_none() && is_building),
            };
            if !is_right {
                let index = index.map_or("", |index| &index.name);
                wrong.push(format!(
                    "{}: the row {} lacks its entry in {index}, which has {found:?}",
                    table.name,
                    key.escape_ascii()
                ));
            }
            expected.insert(entry.key);
        }
    }
    for index in table.indexes.iter().skip(1) {
        let strays = of_index(index.id).filter(|(key, _)| !expected.contains(*key));
        wrong.extend(strays.map(|(key, _)| {
            let key = key.escape_ascii();
            format!("{}: the entry {key} of {} has no row", table.name, index.name)
        }));
    }
    Ok(wrong)
}
