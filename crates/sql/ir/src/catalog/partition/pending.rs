//! Partitions whose `DETACH … CONCURRENTLY` is pending.
//!
//! Such a table has left its tree already: it has no [`Table::parent`], and its indexes, foreign
//! keys and triggers are its own. So routing, pruning and foreign keys need not know the state. The
//! table only remembers its place, for the system catalogs and for the statements about it.

use meridian_sql_types::Oid;
use serde::{Deserialize, Serialize};

use super::PartitionOf;
use crate::catalog::terms::Term;
use crate::catalog::{Catalog, Table};

/// The place that a partition had before the first transaction of its detach.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PendingDetach {
    /// Its parent and bound.
    pub of: PartitionOf,
    /// Each index, foreign key and trigger that it had inherited, and the parent's. Either may have
    /// been dropped since.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inherited: Vec<(Oid, Oid)>,
}

impl Table {
    /// Takes a partition out of its tree, and makes its detach pending.
    pub fn begin_detach(&mut self) {
        let Some(of) = self.partition_of.take() else {
            return;
        };
        let indexes = self.indexes.iter_mut().map(|it| (it.oid, &mut it.inherited_from));
        let keys = self
            .foreign_keys
            .iter_mut()
            .map(|it| (it.oid, &mut it.inherited_from));
        let triggers = self
            .triggers
            .iter_mut()
            .map(|it| (it.oid, &mut it.inherited_from));
        let parts = indexes.chain(keys).chain(triggers);
        let inherited = parts
            .filter_map(|(own, whole)| Some((own, whole.take()?)))
            .collect();
        self.pending_detach = Some(Box::new(PendingDetach { of: *of, inherited }));
    }

    /// Its parent and bound in the system catalogs, which keep them until its detach is complete.
    pub fn listed_place(&self) -> Option<&PartitionOf> {
        let pending = self.pending_detach.as_ref().map(|pending| &pending.of);
        self.partition_of.as_deref().or(pending)
    }

    /// The parent of [`Self::listed_place`].
    pub fn listed_parent(&self) -> Option<Oid> {
        self.listed_place().map(|of| of.parent)
    }

    /// While its detach is pending: the part of its parent for which this part has stood.
    pub fn formerly_inherited_from(&self, part: Oid) -> Option<Oid> {
        let mut inherited = self.pending_detach.as_ref()?.inherited.iter();
        inherited.find_map(|(own, whole)| (*own == part).then_some(*whole))
    }
}

impl Catalog {
    /// The partition of a table whose detach is pending. There is at most one.
    pub fn pending_partition(&self, parent: Oid) -> Option<&Table> {
        self.table(self.contents.last(Term::PendingDetach(parent))?)
    }

    /// The [`Table::listed_parent`] of a table, that of the parent, and so on.
    pub fn listed_ancestors<'a>(&'a self, table: &Table) -> impl Iterator<Item = &'a Table> + use<'a> {
        let parent = table.listed_parent().and_then(|oid| self.table(oid));
        std::iter::successors(parent, |table| self.table(table.listed_parent()?))
    }

    /// The ancestors of one of its tables that are none in a later catalog.
    pub fn lost_ancestors(&self, later: &Self, table: &Table) -> Vec<Oid> {
        let is_kept = |above: &Oid| {
            later
                .table(table.oid)
                .is_some_and(|new| later.is_below(new, *above))
        };
        let all = self.ancestors(table).map(|above| above.oid);
        all.filter(|above| !is_kept(above)).collect()
    }
}
