//! The locks that a statement needs in the partition tree of a table that it names.
//!
//! The rows of a partitioned table lie in its partitions. So only locks on these show whether a
//! statement that has waited is outdated, or whether a writer is removing a violating row.

use meridian_sql_ir::LockMode::{self, AccessExclusive, Share, ShareUpdateExclusive};
use meridian_sql_ir::catalog::Table;
use meridian_sql_parser::ast::{self, DetachMode, QualifiedName, TableAction};
use meridian_sql_types::Oid;

use crate::Ddl;

impl Ddl<'_> {
    /// Those that follow the lock on a relation in this mode.
    pub(super) fn locks_below(&self, statement: &ast::Ddl, oid: Oid, mode: LockMode) -> Vec<(Oid, LockMode)> {
        let Some(table) = self.before.table(oid).filter(|table| table.is_partitioned()) else {
            return Vec::new();
        };
        let named = |name: &QualifiedName| self.before.table(self.relation_named(name).ok()?);
        let default = || self.whole_tree(self.before.default_partition(oid));
        let only = match statement {
            ast::Ddl::CreateTable(create) if create.if_not_exists && named(&create.name).is_some() => true,
            ast::Ddl::CreateTable(_) => return default(),
            ast::Ddl::AlterTable(alter) => match &alter.actions[..] {
                [TableAction::AttachPartition(new)] => {
                    return [self.whole_tree(named(&new.name)), default()].concat();
                }
                [TableAction::DetachPartition(name, DetachMode::Finalize)] => {
                    return self.whole_tree(named(name));
                }
                // The writer of a referring row locks its own table first too.
                [TableAction::DetachPartition(name, how)] => {
                    let mut tree = self.whole_tree(named(name));
                    if self.leaves_pending(*how) {
                        tree.iter_mut().for_each(|(_, mode)| *mode = ShareUpdateExclusive);
                    }
                    let referring = self
                        .before
                        .references_to(oid)
                        .map(|(child, _)| (child.oid, Share));
                    return referring.chain(tree).collect();
                }
                _ => alter.relation.only,
            },
            ast::Ddl::CreateIndex(create) => create.table.only,
            _ => false,
        };
        match only || mode < Share {
            true => Vec::new(),
            false => Vec::from_iter(self.before.descendants(table).iter().map(|it| (it.oid, mode))),
        }
    }

    /// For a table to which other rows will belong. That fails all its open users (R36a), so the
    /// statement waits even for those that only refer to its rows.
    fn whole_tree(&self, table: Option<&Table>) -> Vec<(Oid, LockMode)> {
        let below = table.into_iter().flat_map(|table| self.before.descendants(table));
        let all = table.into_iter().chain(below);
        all.map(|table| (table.oid, AccessExclusive)).collect()
    }
}
