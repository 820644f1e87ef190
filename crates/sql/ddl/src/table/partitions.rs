//! Adds and removes the partitions of a table.
//!
//! Invariant (R36a): a statement that changes which rows belong to a leaf gives that leaf a new
//! revision. Its writers check its version, and so cannot commit a row that now belongs elsewhere.
//! The parent gets a new revision too, which orders such statements but does not concern writers.

mod bounds;
mod derived_keys;
mod implied_bound;
mod inherited;
mod kept_bound;
mod keys;
mod pending;
mod possible_keys;
mod recursion;

use std::sync::Arc;

use futures::TryStreamExt;
use meridian_sql_executor::{Acting, Router, table_names};
use meridian_sql_ir::catalog::partition::PartitionOf;
use meridian_sql_ir::catalog::{Column, Object, Table};
use meridian_sql_ir::plan::TableScan;
use meridian_sql_parser::ast::{self, DetachMode, ObjectKind, QualifiedName};
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};
use meridian_types::mutation::{Rule, is_broken};

pub(super) use self::inherited::index_for;
pub(super) use self::keys::check_index;
pub(super) use self::pending::refuse_pending_detach;
use super::find_column;
use super::validate::Orphans;
use crate::Ddl;

fn invalid(what: impl Into<String>) -> SqlError {
    SqlError::new(state::INVALID_OBJECT_DEFINITION, what)
}

fn invalid_table(what: impl Into<String>) -> SqlError {
    SqlError::new(state::INVALID_TABLE_DEFINITION, what)
}

impl Ddl<'_> {
    /// Makes a new table without columns a partition, and returns its parent.
    pub(super) async fn become_partition(
        &mut self,
        table: &mut Table,
        of: &ast::BoundTable,
    ) -> SqlResult<Table> {
        let oid = self.owned_oid(&of.name)?;
        let Some(parent) = self
            .catalog
            .table(oid)
            .filter(|found| found.materialized.is_none())
            .cloned()
        else {
            let what = format!(
                "inherited relation \"{}\" is not a table or foreign table",
                of.name.name
            );
            return Err(SqlError::wrong_object(what));
        };
        self.refuse_pending_checks(&parent, "CREATE TABLE .. PARTITION OF")?;
        self.check_lifetime(table, &parent, "create")?;
        if !parent.is_partitioned() {
            return Err(invalid(format!("\"{}\" is not partitioned", parent.name)));
        }
        self.set_bound(table, &parent, of).await?;
        Ok(parent)
    }

    async fn set_bound(&mut self, table: &mut Table, parent: &Table, of: &ast::BoundTable) -> SqlResult<()> {
        let bound = self.partition_bound(parent, of, &table.name).await?;
        table.partition_of = Some(Box::new(PartitionOf {
            parent: parent.oid,
            bound,
            revision: 0,
        }));
        Ok(())
    }

    fn check_lifetime(&self, table: &Table, parent: &Table, verb: &str) -> SqlResult<()> {
        let kind = |table: &Table| match self.catalog.is_temporary_schema(table.schema) {
            true => "temporary",
            false => "permanent",
        };
        let (own, theirs) = (kind(table), kind(parent));
        let what = if own != theirs {
            format!(
                "cannot {verb} a {own} relation as partition of {theirs} relation \"{}\"",
                parent.name
            )
        } else if own == "temporary" && table.schema != parent.schema {
            format!("cannot {verb} as partition of temporary relation of another session")
        } else {
            return Ok(());
        };
        Err(SqlError::wrong_object(what))
    }

    /// Comes when the catalog has a new partition. The default one must have none of its rows.
    pub(super) async fn admit_partition(&mut self, oid: Oid, parent: Oid) -> SqlResult<()> {
        let revision = self.revise(parent).await?;
        let default = self
            .catalog
            .default_partition(parent)
            .filter(|found| found.oid != oid);
        for leaf in default.map(|table| self.leaves_of(table)).unwrap_or_default() {
            let what = format!(
                "updated partition constraint for default partition \"{}\" would be violated by some row",
                leaf.name
            );
            let both = self.catalog.table(parent).zip(self.catalog.table(oid));
            if !both.map_or(Ok(false), |(above, new)| {
                self.is_known_outside(&leaf, above, &[new])
            })? {
                self.validate_bound(&leaf, what).await?;
            }
            self.revise_leaf(leaf.oid, revision);
        }
        Ok(())
    }

    fn leaves_of(&self, table: &Table) -> Vec<Table> {
        self.catalog.leaves(table).into_iter().cloned().collect()
    }

    /// Notes that a table has got or lost a partition, or that the statement relies on all of them.
    /// Returns the new revision.
    pub(crate) async fn revise(&mut self, parent: Oid) -> SqlResult<u32> {
        let revision = self.oid().await?.0;
        self.change_table(parent, |table| {
            table
                .partition_key
                .iter_mut()
                .for_each(|key| key.revision = revision)
        });
        Ok(revision)
    }

    pub(crate) fn revise_leaf(&mut self, leaf: Oid, revision: u32) {
        if !is_broken(Rule::PartitionBound) {
            self.change_table(leaf, |table| {
                table
                    .partition_of
                    .iter_mut()
                    .for_each(|of| of.revision = revision)
            });
        }
    }

    fn change_table(&mut self, oid: Oid, change: impl FnOnce(&mut Table)) {
        self.change(oid, |object| {
            if let Object::Table(table) = object {
                change(table);
            }
        });
    }

    /// Fails with this message if a row of a leaf belongs elsewhere in the changed catalog.
    async fn validate_bound(&self, leaf: &Table, what: String) -> SqlResult<()> {
        let (table, env) = (
            Arc::new(leaf.clone()),
            Acting::restricted_owner(leaf, &self.env()),
        );
        let (router, mut used) = (
            Router::new(table.clone(), Some(self.run.session.definitions)),
            Vec::new(),
        );
        for parent in self.catalog.ancestors(leaf) {
            used.extend(
                router
                    .key_of(parent, &env)?
                    .iter()
                    .flat_map(|part| part.columns()),
            );
        }
        let scan = TableScan::using(table, &used);
        let mut rows = self.rows_to_check(&scan, &env, true);
        while let Some(batch) = rows.try_next().await? {
            for row in batch {
                if !router.fits(&row, &env)? {
                    let names = table_names(leaf, None, &self.catalog);
                    return Err(SqlError::new(state::CHECK_VIOLATION, what).names(names));
                }
            }
        }
        Ok(())
    }

    /// The table that ATTACH or DETACH names as the partition.
    fn named_partition(&self, parent: &Table, name: &QualifiedName) -> SqlResult<Table> {
        if !parent.is_partitioned() {
            return Err(invalid(format!("table \"{}\" is not partitioned", parent.name)));
        }
        let oid = self.relation_named(name)?;
        self.require_kind(oid, &name.name, ObjectKind::Table)?;
        if self.catalog.table(oid).is_none() {
            self.require_owner(oid)?;
        }
        self.current_table(oid)
    }

    pub(super) async fn attach_partition(
        &mut self,
        parent: &Table,
        written: &ast::BoundTable,
    ) -> SqlResult<()> {
        let mut table = self.named_partition(parent, &written.name)?;
        self.require_owner(table.oid)?;
        self.check_attachable(&table, parent)?;
        self.set_bound(&mut table, parent, written).await?;
        check_columns(&table, parent)?;
        let oid = table.oid;
        let tree = [&table].into_iter().chain(self.catalog.descendants(&table));
        let old = Vec::from_iter(tree.cloned());
        self.put_table(table);
        self.pass_down(parent.oid, &old).await?;
        self.admit_partition(oid, parent.oid).await?;
        let revision = self.oid().await?.0;
        let table = self.current_table(oid)?;
        for leaf in self.leaves_of(&table) {
            let what = format!(
                "partition constraint of relation \"{}\" is violated by some row",
                leaf.name
            );
            if !self.is_known_within(&leaf, &table)? {
                self.validate_bound(&leaf, what).await?;
            }
            self.revise_leaf(leaf.oid, revision);
        }
        Ok(())
    }

    fn check_attachable(&self, table: &Table, parent: &Table) -> SqlResult<()> {
        if table.listed_place().is_some() {
            return Err(SqlError::wrong_object(format!(
                "\"{}\" is already a partition",
                table.name
            )));
        }
        if table.of_type.is_some() {
            return Err(SqlError::wrong_object("cannot attach a typed table as partition"));
        }
        let mut line = [parent].into_iter().chain(self.catalog.listed_ancestors(parent));
        if line.any(|above| above.oid == table.oid) {
            return Err(
                SqlError::new(state::DUPLICATE_TABLE, "circular inheritance not allowed").detail(format!(
                    "\"{}\" is already a child of \"{}\".",
                    parent.name, table.name
                )),
            );
        }
        let is_below = |to: &Table| to.oid == table.oid || self.catalog.is_below(to, table.oid);
        if let Some(key) =
            (parent.foreign_keys.iter()).find(|key| self.catalog.table(key.to).is_some_and(is_below))
        {
            return Err(SqlError::no_feature(format!(
                "cannot attach table \"{}\" as a partition because it is referenced by foreign key \"{}\"",
                table.name, key.name
            )));
        }
        let mut triggers = table.triggers.iter();
        if let Some(trigger) =
            triggers.find(|it| it.is_for_rows && (it.old_table.is_some() || it.new_table.is_some()))
        {
            let what = format!(
                "trigger \"{}\" prevents table \"{}\" from becoming a partition",
                trigger.name, table.name
            );
            return Err(SqlError::no_feature(what)
                .detail("ROW triggers with transition tables are not supported on partitions."));
        }
        self.refuse_pending_checks(table, "ALTER TABLE")?;
        self.check_lifetime(table, parent, "attach")
    }

    pub(super) async fn detach_partition(
        &mut self,
        parent: &Table,
        name: &QualifiedName,
        mode: DetachMode,
    ) -> SqlResult<()> {
        let old = self.named_partition(parent, name)?;
        self.check_detachable(parent, &old, mode)?;
        self.refuse_pending_checks(&old, "ALTER TABLE")?;
        match old.pending_detach {
            Some(_) if is_broken(Rule::CompleteDetach) => {}
            Some(_) => self.stop_older_writers(&old).await?,
            None => self.begin_detach(parent.oid, &old, mode).await?,
        }
        match self.leaves_pending(mode) {
            true => Ok(()),
            false => self.finalize_detach(old.oid).await,
        }
    }

    /// Refuses to leave foreign keys without the rows of a former partition.
    async fn validate_without(&self, partition: &Table, parent: Oid) -> SqlResult<()> {
        let keys = self
            .catalog
            .references_to(parent)
            .filter(|(child, _)| !child.is_partitioned());
        for (child, key) in Vec::from_iter(keys) {
            self.validate_references(child, key, Orphans::Of(partition.oid))
                .await
                .map_err(|error| match error.code {
                    state::FOREIGN_KEY_VIOLATION => {
                        let key = self.before.name_of_reference(child, key, partition.oid);
                        let mut error = error;
                        error.message = format!(
                            "removing partition \"{}\" violates foreign key constraint \"{key}\"",
                            partition.name
                        );
                        error.names.get_or_insert_default().constraint = Some(key);
                        error.detail = error.detail.as_deref().and_then(|detail| {
                            let (values, _) = detail.rsplit_once(" is not present in table ")?;
                            Some(format!(
                                "{values} is still referenced from table \"{}\".",
                                child.name
                            ))
                        });
                        error.hint("Delete or change the rows that refer to the partition first.")
                    }
                    _ => error,
                })?;
        }
        Ok(())
    }
}

/// Refuses a table whose columns and CHECK constraints are not those of its new parent.
fn check_columns(table: &Table, parent: &Table) -> SqlResult<()> {
    if let Some(further) = table
        .visible()
        .find(|column| find_column(parent, &column.name).is_none())
    {
        let what = format!(
            "table \"{}\" contains column \"{}\" not found in parent \"{}\"",
            table.name, further.name, parent.name
        );
        return Err(SqlError::type_mismatch(what)
            .detail("The new partition may contain only the columns present in parent."));
    }
    for wanted in parent.visible() {
        let name = &wanted.name;
        let missing = || SqlError::type_mismatch(format!("child table is missing column \"{name}\""));
        check_column(table, find_column(table, name).ok_or_else(missing)?, wanted)?;
    }
    match parent
        .checks
        .iter()
        .find(|check| table.checks.iter().all(|own| own.name != check.name))
    {
        Some(check) => Err(SqlError::type_mismatch(format!(
            "child table is missing constraint \"{}\"",
            check.name
        ))),
        None => Ok(()),
    }
}

fn check_column(table: &Table, own: &Column, wanted: &Column) -> SqlResult<()> {
    let name = &own.name;
    let differs = |what: &str| {
        format!(
            "child table \"{}\" has different {what} for column \"{name}\"",
            table.name
        )
    };
    let what = if (own.ty, own.domain) != (wanted.ty, wanted.domain) {
        differs("type")
    } else if own.collation != wanted.collation {
        return Err(SqlError::new(state::COLLATION_MISMATCH, differs("collation")));
    } else if wanted.not_null && !own.not_null {
        format!("column \"{name}\" in child table must be marked NOT NULL")
    } else if wanted.generated.is_some() && own.generated.is_none() {
        format!("column \"{name}\" in child table must be a generated column")
    } else if (&wanted.generated, wanted.is_virtual) != (&own.generated, own.is_virtual) {
        format!("column \"{name}\" in child table has a conflicting generation expression")
    } else {
        return Ok(());
    };
    Err(SqlError::type_mismatch(what))
}
