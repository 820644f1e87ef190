//! Follows the schema changes of a transaction, so that a statement need not look at those of all
//! earlier ones.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_sql_ir::catalog::Catalog;
use meridian_sql_types::Oid;

use super::locks::new_parents_of;

/// The committed catalog and the transaction's own, when they were last compared.
#[derive(Default)]
pub(super) struct Examined(Option<(Arc<Catalog>, Arc<Catalog>)>);

impl Examined {
    /// Moves on to these catalogs. Returns the objects for which a comparison may now give another
    /// result.
    pub(super) fn advance(&mut self, committed: &Arc<Catalog>, own: &Arc<Catalog>) -> BTreeSet<Oid> {
        match self.0.replace((committed.clone(), own.clone())) {
            None => committed.differences(own),
            Some((base, last)) if Arc::ptr_eq(&base, committed) => last.differences(own),
            Some((base, last)) => &base.differences(&last) | &committed.differences(own),
        }
    }
}

/// The tables with [new foreign keys](super::locks::new_parents) to committed tables.
#[derive(Default)]
pub(super) struct NewChildren {
    examined: Examined,
    tables: BTreeSet<Oid>,
}

impl NewChildren {
    /// Whether a transaction with these catalogs has any.
    pub(super) fn exist(&mut self, committed: &Arc<Catalog>, own: &Arc<Catalog>) -> bool {
        for oid in self.examined.advance(committed, own) {
            let table = own.table(oid);
            match table.and_then(|table| new_parents_of(committed, table).next()) {
                Some(_) => self.tables.insert(oid),
                None => self.tables.remove(&oid),
            };
        }
        !self.tables.is_empty()
    }
}
