//! The two halves of DETACH PARTITION, and what is refused between them.
//!
//! The first takes the partition out of its tree, and validates the foreign keys that refer to the
//! parent. The second only removes what the table has kept as a partition. With CONCURRENTLY they
//! are two transactions, between which the detach is *pending*.

use meridian_sql_ir::catalog::Table;
use meridian_sql_ir::features::Feature;
use meridian_sql_parser::ast::DetachMode;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use crate::Ddl;
use crate::drop::Target;

fn not_ready(what: impl Into<String>) -> SqlError {
    SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
}

fn needs_finalize(what: String) -> SqlError {
    not_ready(what)
        .hint("Use ALTER TABLE ... DETACH PARTITION ... FINALIZE to complete the pending detach operation.")
}

/// Refuses ALTER TABLE of a partition whose detach is pending.
pub(in crate::table) fn refuse_pending_detach(table: &Table) -> SqlResult<()> {
    match table.pending_detach {
        Some(_) => Err(needs_finalize(format!(
            "cannot alter partition \"{}\" with an incomplete detach",
            table.name
        ))),
        None => Ok(()),
    }
}

impl Ddl<'_> {
    /// Whether a DETACH PARTITION in this mode only runs the first half.
    pub(crate) fn leaves_pending(&self, mode: DetachMode) -> bool {
        matches!(mode, DetachMode::Concurrently) && Feature::WholePartitions.is_enabled(&*self.run.txn)
    }

    /// Whether the statement has made the detach of this table, or of one above it, pending.
    pub(crate) fn has_begun_detach_of(&self, table: &Table) -> bool {
        let mut line = [table].into_iter().chain(self.before.ancestors(table));
        line.any(|old| {
            let new = self.catalog.table(old.oid);
            old.partition_of.is_some() && new.is_some_and(|new| new.pending_detach.is_some())
        })
    }

    /// Refuses a mode that does not suit the state of the table or of its parent.
    pub(super) fn check_detachable(&self, parent: &Table, table: &Table, mode: DetachMode) -> SqlResult<()> {
        let name = &table.name;
        if matches!(mode, DetachMode::Concurrently) {
            if self.catalog.default_partition(parent.oid).is_some() {
                let what = "cannot detach partitions concurrently when a default partition exists";
                return Err(not_ready(what).hint("Leave out CONCURRENTLY."));
            }
            if let Some(pending) = self.catalog.pending_partition(parent.oid) {
                return Err(needs_finalize(format!(
                    "partition \"{}\" already pending detach in partitioned table \"{}.{}\"",
                    pending.name,
                    self.catalog.schema_name(parent.schema),
                    parent.name
                )));
            }
        }
        if table.listed_parent() != Some(parent.oid) {
            let what = format!(
                "relation \"{name}\" is not a partition of relation \"{}\"",
                parent.name
            );
            return Err(SqlError::new(state::UNDEFINED_TABLE, what));
        }
        match (mode, &table.pending_detach) {
            (DetachMode::Finalize, None) => Err(not_ready(format!(
                "cannot complete detaching partition \"{name}\""
            ))
            .detail("There's no pending concurrent detach.")),
            (DetachMode::Plain, Some(_)) => {
                Err(needs_finalize(format!("cannot detach partition \"{name}\""))
                    .detail("The partition is being detached concurrently or has an unfinished detach."))
            }
            _ => Ok(()),
        }
    }

    /// The first half.
    pub(super) async fn begin_detach(&mut self, parent: Oid, old: &Table, mode: DetachMode) -> SqlResult<()> {
        // The deferred check of a deleted row would search only the remaining partitions.
        for key in &old.foreign_keys {
            if key.is_deferrable && key.inherited_from.is_some() {
                self.refuse_pending_checks(&self.current_table(key.to)?, "ALTER TABLE")?;
            }
        }
        if matches!(mode, DetachMode::Concurrently) {
            self.keep_bound(old).await?;
        }
        self.change_table(old.oid, Table::begin_detach);
        let revision = self.revise(parent).await?;
        for leaf in self.leaves_of(old) {
            match self.leaves_pending(mode) {
                // Its new version makes its users look closer, and only some must fail (R36a).
                true => self.put_table(self.current_table(leaf.oid)?),
                false => self.revise_leaf(leaf.oid, revision),
            }
        }
        self.validate_without(old, parent).await
    }

    /// Fails those that a pending detach has spared. A writer that names a former ancestor checks
    /// only that and its leaves, so it would store rows in a table that is no partition (R36a).
    pub(super) async fn stop_older_writers(&mut self, pending: &Table) -> SqlResult<()> {
        let revision = self.oid().await?.0;
        for leaf in self.leaves_of(pending) {
            self.revise_leaf(leaf.oid, revision);
        }
        Ok(())
    }

    /// The second half.
    pub(super) async fn finalize_detach(&mut self, oid: Oid) -> SqlResult<()> {
        let mut table = self.current_table(oid)?;
        let triggers = table.triggers.iter().map(|trigger| trigger.oid);
        let copies = triggers.filter(|trigger| table.formerly_inherited_from(*trigger).is_some());
        let copies = Vec::from_iter(copies.map(|trigger| Target::Trigger(oid, trigger)));
        table.pending_detach = None;
        self.put_table(table);
        self.drop_all(&copies, false).await
    }
}
