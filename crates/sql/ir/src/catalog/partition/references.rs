//! The constraints that a foreign key to a partitioned table shows for its partitions.
//!
//! PostgreSQL stores them. Here the declared key alone is stored and enforced, so that adding a
//! partition changes no referring table. These constraints are derived from it, for the system
//! catalogs and for errors.

use std::collections::{BTreeMap, BTreeSet};

use meridian_sql_types::Oid;

use crate::catalog::contents::Search;
use crate::catalog::terms::{Group, Term};
use crate::catalog::{Catalog, ForeignKey, Table, generated_names};

/// Their OIDs are the numbers from this one up to its double.
const FIRST_DERIVED: u32 = 1 << 30;

/// What a key adds to the OIDs of partitions. The golden ratio keeps those of keys far apart.
fn offset(key: Oid) -> u32 {
    key.0.wrapping_mul(0x9e37_79b9) >> 2
}

fn derived_oid(key: Oid, partition: Oid) -> Oid {
    Oid(FIRST_DERIVED + offset(key).wrapping_add(partition.0) % FIRST_DERIVED)
}

/// A key as it refers to a partition below `root`. It still has the name of the declared one.
fn derived(key: &ForeignKey, root: &Table, partition: &Table) -> ForeignKey {
    let inner = partition.parent().filter(|parent| *parent != root.oid);
    ForeignKey {
        oid: derived_oid(key.oid, partition.oid),
        to: partition.oid,
        to_columns: partition.ids_like(root, &key.to_columns),
        inherited_from: Some(inner.map_or(key.oid, |parent| derived_oid(key.oid, parent))),
        ..key.clone()
    }
}

impl Catalog {
    /// The derived constraints of a table, each after the declared key for which it stands.
    pub fn derived_keys<'t>(&self, table: &'t Table) -> Vec<(&'t ForeignKey, ForeignKey)> {
        let mut all = Vec::new();
        for key in table
            .foreign_keys
            .iter()
            .filter(|key| key.inherited_from.is_none())
        {
            let Some(root) = self.table(key.to) else { continue };
            let partitions = self.descendants(root).into_iter();
            all.extend(partitions.map(|partition| (key, derived(key, root, partition))));
        }
        // PostgreSQL names each one when both its key and its partition exist.
        all.sort_by_key(|(key, derived)| key.oid.max(derived.to));
        let (mut candidates, mut given) = (BTreeMap::new(), BTreeSet::new());
        for (key, derived) in &mut all {
            let names = candidates.entry(key.columns.clone()).or_insert_with(|| {
                let columns = key.columns.iter().filter_map(|id| table.column(*id));
                let columns = Vec::from_iter(columns.map(|column| column.name.as_str()));
                generated_names(table.name.clone(), columns.join("_"), "fkey")
            });
            let is_free = |name: &String| {
                table.constraint_named(name).is_none()
                    && self.tables_with_constraint(table.schema, name).next().is_none()
                    && given.insert(name.clone())
            };
            derived.name = names.find(is_free).unwrap_or_default();
        }
        all
    }

    /// The name under which a foreign key of `child` refers to a table, which may be a partition.
    pub fn name_of_reference(&self, child: &Table, key: &ForeignKey, to: Oid) -> String {
        let (mut child, mut declared) = (child, key);
        if key.to == to {
            return key.name.clone();
        }
        while let Some(parent) = self.parent_of(child)
            && let Some(whole) =
                (parent.foreign_keys.iter()).find(|it| Some(it.oid) == declared.inherited_from)
        {
            (child, declared) = (parent, whole);
        }
        let mut all = self.derived_keys(child).into_iter();
        let found = all.find(|(whole, derived)| whole.oid == declared.oid && derived.to == to);
        found.map_or_else(|| key.name.clone(), |(_, derived)| derived.name)
    }

    /// The derived constraint with this OID, and its table. Its name is that of the declared key.
    pub fn derived_key(&self, oid: Oid) -> Option<(&Table, ForeignKey)> {
        let number = oid
            .0
            .checked_sub(FIRST_DERIVED)
            .filter(|it| *it < FIRST_DERIVED)?;
        self.keys_to_partitioned().find_map(|(table, key)| {
            let partition = self.table(Oid(number.wrapping_sub(offset(key.oid)) % FIRST_DERIVED))?;
            let root = self.ancestors(partition).find(|above| above.oid == key.to)?;
            Some((table, derived(key, root, partition)))
        })
    }

    /// The declared foreign keys that refer to partitioned tables.
    pub fn keys_to_partitioned(&self) -> impl Iterator<Item = (&Table, &ForeignKey)> {
        let partitioned = self.contents.search(Search::of(Term::Group(Group::Partitioned)));
        let keys = partitioned
            .into_iter()
            .flat_map(|oid| self.direct_references_to(oid));
        keys.filter(|(_, key)| key.inherited_from.is_none())
    }
}
