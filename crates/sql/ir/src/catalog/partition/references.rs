//! The constraints that a foreign key to a partitioned table shows for its partitions.
//!
//! PostgreSQL stores them. Here the declared key alone is stored and enforced, so that adding a
//! partition changes no referring table. These constraints are derived from it, for the system
//! catalogs and for errors.
//!
//! So are their OIDs. A key and a partition give a *home*, which is a run of `RANKS` numbers, and
//! the few pairs that share a home take these in the order of their age.

use std::collections::{BTreeMap, BTreeSet};

use meridian_sql_types::Oid;

use crate::catalog::terms::Term;
use crate::catalog::{Catalog, ForeignKey, Table, generated_names};

/// Keys fall into this many classes, and the catalog's index lists each class. It is a prime, as is
/// [`HOMES`], so that OIDs at regular distances spread.
const CLASSES: u32 = 509;
/// The homes of one class.
const HOMES: u32 = 32_749;
/// The pairs that a home can tell apart. It takes some 100,000 pairs in one class to fill a home.
const RANKS: u32 = 16;
/// The numbers from here up to 2³¹ are those of no object, and of no type unless 2²⁸ were taken.
const FIRST_DERIVED: u32 = (1 << 31) - CLASSES * HOMES * RANKS;

/// The term under which the catalog's index lists the table of a declared key.
pub(in crate::catalog) fn class_of(key: &ForeignKey) -> Term {
    Term::KeyClass(key.oid.0 % CLASSES)
}

impl Catalog {
    /// The pairs of a declared key and a partition in one home, the oldest first, with the key's
    /// table.
    fn pairs_at(&self, class: u32, home: u32) -> Vec<(&Table, &ForeignKey, &Table)> {
        let (mut pairs, last) = (Vec::new(), self.last_oid().0);
        for table in self.find(Term::KeyClass(class)).filter_map(|it| it.as_table()) {
            for key in &table.foreign_keys {
                let is_deriving = key.oid.0 % CLASSES == class
                    && key.inherited_from.is_none()
                    && self.table(key.to).is_some_and(Table::is_partitioned);
                if is_deriving {
                    let first = (home + HOMES - key.oid.0 % HOMES) % HOMES;
                    let tables = (first..=last)
                        .step_by(HOMES as usize)
                        .filter_map(|oid| self.table(Oid(oid)));
                    let partitions = tables.filter(|found| self.is_below(found, key.to));
                    pairs.extend(partitions.map(|partition| (table, key, partition)));
                }
            }
        }
        pairs.sort_by_key(|(_, key, partition)| (key.oid.max(partition.oid), key.oid));
        pairs
    }

    fn derived_oid(&self, key: Oid, partition: Oid) -> Oid {
        let (class, home) = (key.0 % CLASSES, (key.0 + partition.0) % HOMES);
        let mut pairs = self.pairs_at(class, home).into_iter();
        let rank = pairs.position(|pair| (pair.1.oid, pair.2.oid) == (key, partition));
        Oid(FIRST_DERIVED + (class * HOMES + home) * RANKS + rank.unwrap_or(0) as u32 % RANKS)
    }

    /// A key as it refers to a partition below `root`. It still has the name of the declared one.
    fn derived(&self, key: &ForeignKey, root: &Table, partition: &Table) -> ForeignKey {
        let inner = partition.parent().filter(|parent| *parent != root.oid);
        ForeignKey {
            oid: self.derived_oid(key.oid, partition.oid),
            to: partition.oid,
            to_columns: partition.ids_like(root, &key.to_columns),
            inherited_from: Some(inner.map_or(key.oid, |parent| self.derived_oid(key.oid, parent))),
            ..key.clone()
        }
    }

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
            all.extend(partitions.map(|partition| (key, self.derived(key, root, partition))));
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
        let number = oid.0.checked_sub(FIRST_DERIVED)?;
        let (home, rank) = (number / RANKS, number % RANKS);
        let (table, key, partition) = *self.pairs_at(home / HOMES, home % HOMES).get(rank as usize)?;
        Some((table, self.derived(key, self.table(key.to)?, partition)))
    }
}
