//! Finds the relatives of a table in its partition tree.

use std::collections::BTreeSet;

use meridian_sql_types::Oid;

use super::bound::{Bound, DEFAULT, MAX, hash_slot};
use crate::catalog::contents::Search;
use crate::catalog::terms::{Group, Term};
use crate::catalog::{Catalog, Index, Table, keys};

impl Table {
    /// Its bound, if it is a partition.
    pub fn bound(&self) -> Option<&Bound> {
        self.partition_of.as_ref().map(|of| &of.bound)
    }

    /// Whether it has another revision of its partitions in a catalog that still has it.
    pub fn has_other_partitions_in(&self, catalog: &Catalog) -> bool {
        let revision = |table: &Self| table.partition_key.as_ref().map(|key| key.revision);
        catalog
            .table(self.oid)
            .is_some_and(|other| revision(other) != revision(self))
    }
}

impl Catalog {
    /// The table of which this one is a partition.
    pub fn parent_of(&self, table: &Table) -> Option<&Table> {
        self.table(table.parent()?)
    }

    /// Its parent, the parent of that, and so on.
    pub fn ancestors<'a>(&'a self, table: &Table) -> impl Iterator<Item = &'a Table> + use<'a> {
        std::iter::successors(self.parent_of(table), |table| self.parent_of(table))
    }

    /// Whether a table is a partition of another, at any level.
    pub fn is_below(&self, table: &Table, ancestor: Oid) -> bool {
        self.ancestors(table).any(|above| above.oid == ancestor)
    }

    /// The partitions of a table, in the order of their bounds. The default one is the last.
    pub fn partitions(&self, parent: Oid) -> Vec<&Table> {
        self.partitions_between(parent, Vec::new(), vec![DEFAULT])
    }

    /// Whether a table has a partition.
    pub fn has_partitions(&self, parent: Oid) -> bool {
        self.last_partition(parent, vec![DEFAULT]).is_some()
    }

    /// Its partitions at all levels, each before its own.
    pub fn descendants(&self, table: &Table) -> Vec<&Table> {
        let (mut all, mut pending) = (Vec::new(), Vec::new());
        let mut next = table.is_partitioned().then_some(table.oid);
        loop {
            pending.extend(next.into_iter().flat_map(|oid| self.partitions(oid)).rev());
            let Some(found) = pending.pop() else { return all };
            next = found.is_partitioned().then_some(found.oid);
            all.push(found);
        }
    }

    /// The tables that store its rows: the table itself, unless it is partitioned.
    pub fn leaves<'a>(&'a self, table: &'a Table) -> Vec<&'a Table> {
        let all = [table].into_iter().chain(self.descendants(table));
        all.filter(|table| !table.is_partitioned()).collect()
    }

    /// The partitioned ones among its descendants. Their leaves are not visited.
    pub fn partitioned_descendants(&self, table: Oid) -> Vec<&Table> {
        let (mut all, mut pending) = (Vec::new(), vec![table]);
        while let Some(oid) = pending.pop() {
            for found in self
                .find(Term::Subpartitioned(oid))
                .filter_map(|it| it.as_table())
            {
                pending.push(found.oid);
                all.push(found);
            }
        }
        all
    }

    /// Its descendants that have a BEFORE trigger for rows of their own.
    pub fn triggered_descendants(&self, table: &Table) -> Vec<&Table> {
        self.descendants_with(table, Term::OwnTrigger)
    }

    /// Its descendants that have a check, or any trigger or other expression of their own.
    pub fn descendants_with_rules(&self, table: &Table) -> Vec<&Table> {
        self.descendants_with(table, Term::OwnRules)
    }

    /// At least those of its descendants that a foreign key with an action names.
    pub fn cascading_descendants(&self, table: &Table) -> Vec<&Table> {
        if !table.is_partitioned() {
            return Vec::new();
        }
        let children = self
            .find(Term::Group(Group::Cascades))
            .filter_map(|it| it.as_table());
        let named = children
            .flat_map(|child| &child.foreign_keys)
            .filter_map(|key| self.table(key.to));
        named.filter(|named| self.is_below(named, table.oid)).collect()
    }

    /// Its descendants that the index lists under this term for their parents.
    fn descendants_with(&self, table: &Table, term: fn(Oid) -> Term) -> Vec<&Table> {
        if !table.is_partitioned() {
            return Vec::new();
        }
        let parents = self
            .partitioned_descendants(table.oid)
            .into_iter()
            .map(|inner| inner.oid);
        let found = parents
            .chain([table.oid])
            .flat_map(|parent| self.find(term(parent)));
        found.filter_map(|it| it.as_table()).collect()
    }

    /// The partition that takes the rows for which there is no other.
    pub fn default_partition(&self, parent: Oid) -> Option<&Table> {
        self.table(self.contents.last(Term::Partition(parent, vec![DEFAULT]))?)
    }

    /// The partition in which the row with this locator lies.
    pub fn located(&self, locator: &[u8]) -> Option<&Table> {
        self.table_stored_at(keys::storage(locator)?)
    }

    /// The position of the index of a descendant that belongs to an index of its ancestor.
    pub fn inherited_index(&self, table: &Table, ancestor: Oid, index: Oid) -> Option<usize> {
        let descends = |own: &Index| {
            let (mut table, mut own) = (table, own);
            while table.oid != ancestor {
                table = self.parent_of(table)?;
                own = table
                    .indexes
                    .iter()
                    .find(|it| Some(it.oid) == own.inherited_from)?;
            }
            Some(own.oid == index)
        };
        let mut indexes = table.indexes.iter();
        indexes.position(|own| own.replaces.is_none() && descends(own) == Some(true))
    }

    /// A partition that takes some of the rows which a new one with this bound would take.
    pub fn overlapping_partition(&self, parent: Oid, bound: &Bound) -> Option<&Table> {
        if let Some((from, to)) = bound.ends() {
            return self.partitions_within(parent, &from, &to).first().copied();
        }
        if let Bound::Hash { modulus, remainder } = *bound {
            return self.hash_moduli(parent).find_map(|known| {
                let step = known.min(modulus);
                let fits = |table: &&Table| {
                    matches!(table.bound(), Some(Bound::Hash { remainder: own, .. }) if own % step == remainder % step)
                };
                match known <= modulus {
                    true => self.partition_in_slot(parent, hash_slot(known, remainder % known)),
                    false => (self.partitions_between(parent, hash_slot(known, 0), hash_slot(known, u32::MAX)))
                        .into_iter()
                        .find(fits),
                }
            });
        }
        let mut slots = bound.slots().into_iter();
        slots.find_map(|slot| self.partition_in_slot(parent, slot))
    }

    /// The moduli of its hash partitions, from the largest.
    pub fn hash_moduli(&self, parent: Oid) -> impl Iterator<Item = u32> {
        let below = move |limit: u32| match self
            .last_partition(parent, hash_slot(limit, 0)[..5].to_vec())?
            .bound()?
        {
            Bound::Hash { modulus, .. } => Some(*modulus),
            _ => None,
        };
        std::iter::successors(below(u32::MAX), move |modulus| below(*modulus))
    }

    pub(super) fn partition_with_hash(&self, parent: Oid, hash: u64) -> Option<&Table> {
        self.hash_moduli(parent).find_map(|modulus| {
            let remainder = u32::try_from(hash.checked_rem(modulus.into())?).ok()?;
            self.partition_in_slot(parent, hash_slot(modulus, remainder))
        })
    }

    /// The list or range partition that has this point.
    pub(super) fn partition_at(&self, parent: Oid, point: &[u8]) -> Option<&Table> {
        let below = self.last_partition(parent, point.to_vec())?;
        match below.bound()?.ends() {
            Some((_, to)) => (point < &to[..]).then_some(below),
            None => self.partition_in_slot(parent, point.to_vec()),
        }
    }

    /// The range partitions that may have points from `from` up to, but without, `to`.
    pub(super) fn partitions_within(&self, parent: Oid, from: &[u8], to: &[u8]) -> Vec<&Table> {
        let ends = |table: &Table| table.bound().and_then(Bound::ends).unwrap_or_default();
        let first = self.last_partition(parent, from.to_vec());
        let start = first.map_or_else(|| from.to_vec(), |first| ends(first).0);
        let mut found = self.partitions_between(parent, start, to.min(&[MAX][..]).to_vec());
        found.pop_if(|last| &ends(last).0[..] >= to);
        if found.first().is_some_and(|first| &ends(first).1[..] <= from) {
            found.remove(0);
        }
        found
    }

    /// Those with a slot between these, both included, in the order of such slots.
    pub(super) fn partitions_between(&self, parent: Oid, first: Vec<u8>, last: Vec<u8>) -> Vec<&Table> {
        if first > last {
            return Vec::new();
        }
        let search = Search::between(Term::Partition(parent, first), Term::Partition(parent, last));
        let (found, mut seen) = (self.contents.search(search), BTreeSet::new());
        let distinct = found.into_iter().filter(|oid| seen.insert(*oid));
        distinct.filter_map(|oid| self.table(oid)).collect()
    }

    fn partition_in_slot(&self, parent: Oid, slot: Vec<u8>) -> Option<&Table> {
        self.table(self.contents.last(Term::Partition(parent, slot))?)
    }

    /// The partition with the highest slot up to this one.
    fn last_partition(&self, parent: Oid, slot: Vec<u8>) -> Option<&Table> {
        let search = Search::between(Term::Partition(parent, Vec::new()), Term::Partition(parent, slot));
        self.table(self.contents.search(search.only_last()).pop()?)
    }
}
