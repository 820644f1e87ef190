//! What the methods `hnsw` and `ivfflat` demand of an index, and the training of new ones.

use meridian_sql_executor::{Acting, vectors};
use meridian_sql_ir::catalog::{Catalog, Index, Table, take_index_id};
use meridian_sql_ir::store::{Store, Transaction};
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::names;
use crate::{Ddl, Numbers};

impl Ddl<'_> {
    /// Refuses a method of the extension `vector` if the database lacks that.
    pub(super) fn check_method(&self, index: &Index) -> SqlResult<()> {
        match index.is_for_vectors() && self.catalog.extension("vector").is_none() {
            true => Err(SqlError::undefined_object("access method", index.method())),
            false => Ok(()),
        }
    }

    /// The limits are those of pgvector, so that a dump can go back there.
    pub(super) fn check_vector_index(&self, table: &Table, index: &Index) -> SqlResult<()> {
        if !index.is_for_vectors() {
            return Ok(());
        }
        let ((keys, _), method) = (self.binder().index_rule(table, index)?, index.method());
        for ty in keys.iter().map(|key| key.ty) {
            let max = match ty.oid {
                Oid::VECTOR => 2_000,
                Oid::HALFVEC => 4_000,
                Oid::BIT => 64_000,
                _ => i32::MAX,
            };
            if ty.modifier < 0 {
                return Err(SqlError::invalid_value("column does not have dimensions")
                    .hint("Declare them in its type, as in vector(384), or index a cast to such a type."));
            } else if ty.modifier > max {
                return Err(SqlError::over_limit(format!(
                    "column cannot have more than {max} dimensions for {method} index"
                )));
            }
        }
        match index.option("ef_construction").unwrap_or(64.0) < 2.0 * index.option("m").unwrap_or(16.0) {
            true => Err(SqlError::invalid_value(
                "ef_construction must be greater than or equal to 2 * m",
            )),
            false => Ok(()),
        }
    }

    /// Gives codebooks to the vector indexes from `first` on, which have no entries yet.
    pub(super) async fn train_indexes(&self, table: &mut Table, first: usize) -> SqlResult<()> {
        for position in first..table.indexes.len() {
            let index = &table.indexes[position];
            if index.is_for_vectors() && index.codebook.is_none() {
                let rule = self.binder().index_rule(table, index)?;
                let env = Acting::restricted_owner(table, &self.env());
                let training = vectors::train(&*self.run.txn, (table, index), &rule, &env, &self.run.memory);
                table.indexes[position].codebook = Box::pin(training).await?;
            }
        }
        Ok(())
    }
}

/// An announced index that replaces this one, as REINDEX CONCURRENTLY adds it. It takes its id from
/// the table.
pub async fn announced_replacement(
    (store, txn): (&dyn Store, &dyn Transaction),
    catalog: &Catalog,
    numbers: &Numbers,
    table: &mut Table,
    old: &Index,
) -> SqlResult<Index> {
    while !take_index_id(txn, table.storage, table.next_index).await? {
        table.next_index += 1;
    }
    table.next_index += 1;
    let oid = Oid(numbers.take(store, catalog.unused_number()).await?.start);
    let is_taken = |name: &str| catalog.relation_in(table.schema, name).is_some();
    Ok(Index {
        oid,
        id: table.next_index - 1,
        name: names::generate(&old.name, "", "ccnew", &is_taken),
        replaces: Some(old.id),
        is_building: true,
        is_announced: true,
        ..old.clone()
    })
}
