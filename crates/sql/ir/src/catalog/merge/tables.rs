//! Combines two changes of one table, which its locks let run side by side.
//!
//! *Labels* are privileges, the names and hints of indexes, and the comments on indexes,
//! constraints, triggers and policies: all that changes without a lock against other changes. They
//! commute with every change that keeps what they label. New and rebuilt indexes commute with
//! changes of the other secondary indexes, if their ids differ.

use meridian_sql_types::Oid;
use meridian_types::mutation::{Rule, is_broken};

use super::{are_distinct, fields};
use crate::acl::Acl;
use crate::catalog::{Index, PartComment, Table};

impl Table {
    /// Whether `new` differs at most in its labels.
    pub fn is_relabelled_as(&self, new: &Self) -> bool {
        self.added_indexes(new).next().is_none() && self.is_extended_by(new)
    }

    /// The same, but `new` may also have further or rebuilt indexes.
    pub fn is_extended_by(&self, new: &Self) -> bool {
        let is_kept = |(old, new): (&Index, &Index)| unlabelled(&old.with_entries_of(new)) == unlabelled(new);
        without_parts(self) == without_parts(new)
            && self.indexes.len() <= new.indexes.len()
            && self.indexes.iter().zip(&new.indexes).all(is_kept)
    }

    /// The indexes whose entries only `new` has: new and rebuilt ones.
    pub fn added_indexes<'a>(&'a self, new: &'a Self) -> impl Iterator<Item = &'a Index> {
        new.indexes
            .iter()
            .filter(move |index| index_in(self, index.oid).is_none_or(|old| old.id != index.id))
    }
}

/// The table with both changes, if they commute.
pub(super) fn combine(base: &Table, ours: &Table, theirs: &Table) -> Option<Table> {
    let has_same_rows = without_parts(base) == without_parts(theirs)
        && base.primary().map(unlabelled) == theirs.primary().map(unlabelled);
    let commutes = base.is_relabelled_as(theirs)
        || base.is_relabelled_as(ours)
        || has_same_rows && base.is_extended_by(ours);
    // Both may have raised the counter.
    let next_index = ours.next_index.max(theirs.next_index);
    let [base, ours, theirs] = [base, ours, theirs].map(|table| Table {
        next_index,
        ..table.clone()
    });
    let mut table = fields::merge(&base, &ours, &theirs).filter(|_| commutes)?;
    if is_broken(Rule::MergedPrivileges) {
        table.acl = ours.acl;
    }
    let is_valid = are_distinct(table.indexes.iter().map(|index| index.id))
        && are_distinct(table.constraints().map(|(name, _)| name))
        && comments_only_in(&table, &base).all(|comment| has_part(&table, comment.oid));
    is_valid.then_some(table)
}

fn index_in(table: &Table, oid: Oid) -> Option<&Index> {
    table.indexes.iter().find(|index| index.oid == oid)
}

fn has_part(table: &Table, oid: Oid) -> bool {
    index_in(table, oid).is_some() || table.constraints().any(|(_, known)| known == oid)
}

/// The comments that triggers and policies hold themselves.
fn inline_comments_mut(table: &mut Table) -> impl Iterator<Item = (Oid, &mut Option<String>)> {
    let triggers = table.triggers.iter_mut().map(|it| (it.oid, &mut it.comment));
    let policies = table.row_security.policies.iter_mut();
    triggers.chain(policies.map(|it| (it.oid, &mut it.comment)))
}

fn comments_only_in<'a>(table: &'a Table, other: &'a Table) -> impl Iterator<Item = &'a PartComment> {
    table
        .part_comments
        .iter()
        .filter(move |comment| !other.part_comments.contains(comment))
}

fn unlabelled(index: &Index) -> Index {
    let mut index = index.clone();
    index.name.clear();
    index.options.clear();
    for key in &mut index.columns {
        key.statistics_target = None;
    }
    index
}

/// The table without its indexes and labels.
fn without_parts(table: &Table) -> Table {
    let mut table = Table {
        indexes: Vec::new(),
        next_index: 0,
        part_comments: Vec::new(),
        acl: Acl::default(),
        conversions: None,
        ..table.clone()
    };
    for column in &mut table.columns {
        column.acl = Acl::default();
    }
    inline_comments_mut(&mut table).for_each(|(_, comment)| *comment = None);
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_index(table: &Table, oid: u32, id: u32) -> Table {
        let mut table = table.clone();
        table
            .indexes
            .push(Index::new(Oid(oid), format!("i{oid}"), id, Vec::new()));
        table.next_index = table.next_index.max(id + 1);
        table
    }

    #[test]
    fn a_rebuilt_index_needs_its_own_id_and_no_other_rebuild() {
        let rows = with_index(&Table::default(), 10, 1);
        let (base, ours) = (with_index(&rows, 11, 2), with_index(&rows, 11, 3));
        let (theirs, both) = (with_index(&base, 12, 4), Some(with_index(&ours, 12, 4)));
        assert_eq!(combine(&base, &ours, &theirs), both);
        assert_eq!(combine(&base, &theirs, &ours), both);
        assert_eq!(combine(&base, &ours, &with_index(&base, 12, 3)), None);
        assert_eq!(combine(&base, &ours, &with_index(&rows, 11, 4)), None);
    }

    /// Only a lost lock lets the refused ones meet.
    #[test]
    fn a_new_index_needs_its_own_id_and_the_same_rows() {
        let base = with_index(&Table::default(), 10, 1);
        let (ours, mut theirs) = (with_index(&base, 11, 2), with_index(&base, 12, 3));
        assert_eq!(combine(&base, &ours, &theirs), Some(with_index(&theirs, 11, 2)));
        assert_eq!(combine(&base, &ours, &with_index(&base, 12, 2)), None);
        theirs.storage += 1;
        assert_eq!(combine(&base, &ours, &theirs), None);
        assert_eq!(combine(&base, &theirs, &ours), None);
    }
}
