//! The forms of ALTER that sqlparser does not know.

use sqlparser::ast::{AlterTableOperation, GeneratedAs, Ident, ObjectName, SequenceOptions};

use super::create::{bounds, check_sequence};
use super::{Ddl, integer};
use meridian_sql_binder::ident;
use meridian_sql_ir::catalog::{Identity, Job, JobState, Object, PartComment, Sequence, Table};
use meridian_sql_types::error::state;
use crate::syntax::{Extension, TableChange};
use meridian_sql_types::{Oid, SqlError, SqlResult};

impl Ddl<'_> {
    /// Runs a statement, and returns its tag. `None`: it does not change the catalogue.
    pub(super) async fn extension(&mut self, extension: &Extension) -> SqlResult<Option<&'static str>> {
        Ok(Some(match extension {
            Extension::AlterSequence {
                name,
                if_exists,
                options,
                restart,
            } => {
                if let Some(Object::Sequence(found)) = self.owned_relation(name, *if_exists)? {
                    self.alter_sequence(found, options, *restart).await?;
                }
                "ALTER SEQUENCE"
            }
            Extension::AlterRelation {
                kind,
                name,
                if_exists,
                change,
            } => {
                let found = match *kind {
                    "TYPE" => Some(Object::Enum(self.owned_enum(name)?)),
                    _ => self.owned_relation(name, *if_exists)?,
                };
                if let Some(found) = found {
                    self.alter_relation(&found, change)?;
                }
                match *kind {
                    "SEQUENCE" => "ALTER SEQUENCE",
                    "VIEW" => "ALTER VIEW",
                    "TYPE" => "ALTER TYPE",
                    _ => "ALTER TABLE",
                }
            }
            Extension::AlterTable {
                name,
                if_exists,
                changes,
            } => {
                let found = self.table_named(name, *if_exists)?;
                for change in changes {
                    let oid = found.as_ref().map(|table| table.oid);
                    if let Some(table) = oid.and_then(|oid| self.catalog.table(oid)).cloned() {
                        self.change_table(table, change).await?;
                    }
                }
                "ALTER TABLE"
            }
            Extension::ValidateAsync { table, name } => {
                self.validate_as_job(table, name).await?;
                "ALTER TABLE"
            }
            Extension::CommentOnConstraint { name, table, comment } => {
                let table = self.owned_table(table)?;
                let name = ident(name);
                let indexes = table.indexes.iter().filter(|index| index.is_constraint);
                let indexes = indexes.map(|index| (&index.name, index.oid));
                let checks = table.checks.iter().map(|check| (&check.name, check.oid));
                let keys = table.foreign_keys.iter().map(|key| (&key.name, key.oid));
                let mut all = indexes.chain(checks).chain(keys);
                let found = all.find(|(known, _)| **known == name).map(|(_, oid)| oid);
                let found = found.ok_or_else(|| super::alter::no_constraint(&name, &table))?;
                self.comment_on_part((*table).clone(), found, true, comment.clone());
                "COMMENT"
            }
            Extension::Reindex {
                target,
                name,
                is_concurrent,
            } => self.reindex(*target, name, *is_concurrent).await?,
            Extension::AlterDatabase(name, options) => self.alter_database(&ident(name), options).await?,
            Extension::OnTypes(statement) => self.grant_or_revoke(statement, true).await?,
            Extension::Cluster(table) => {
                self.owned_table(table)?;
                "CLUSTER"
            }
            Extension::Owned { roles, change } => self.change_owned(roles, change).await?,
            Extension::Nothing(tag) => tag,
            Extension::CreateDatabase(..)
            | Extension::Checkpoint
            | Extension::DropDatabase { .. }
            | Extension::Fetch { .. }
            | Extension::Missing(_)
            | Extension::Copy(_)
            | Extension::SetConstraints { .. } => return Ok(None),
        }))
    }

    /// Validates a constraint at once, and leaves the job for which programs for DSQL wait.
    async fn validate_as_job(&mut self, table: &ObjectName, name: &Ident) -> SqlResult<()> {
        let table = self.owned_table(table)?;
        let validate = AlterTableOperation::ValidateConstraint { name: name.clone() };
        self.alter((*table).clone(), &validate).await?;
        let number = self.oid().await?;
        self.completed_job = Some(number);
        let job = Job {
            state: JobState::Done,
            is_validation: true,
            ..Job::new(number, table.oid, ident(name), self.context.statement_time)
        };
        job.store(&*self.run.txn).await
    }

    /// Sets or removes the comment on an index or a constraint.
    pub(super) fn comment_on_part(
        &mut self,
        mut table: Table,
        oid: Oid,
        is_constraint: bool,
        comment: Option<String>,
    ) {
        let is_same = |known: &PartComment| known.oid == oid && known.is_constraint == is_constraint;
        table.part_comments.retain(|known| !is_same(known));
        table.part_comments.extend(comment.map(|text| PartComment {
            oid,
            is_constraint,
            text,
        }));
        self.put(Object::Table(table));
    }

    async fn alter_sequence(
        &mut self,
        old: Sequence,
        options: &[SequenceOptions],
        restart: Option<Option<i64>>,
    ) -> SqlResult<()> {
        let mut new = old.clone();
        for option in options {
            match option {
                SequenceOptions::DataType(ty) => {
                    let before = bounds(new.ty, new.increment)?;
                    new.ty = self.binder().data_type(ty)?;
                    let after = bounds(new.ty, new.increment)?;
                    // A bound that came from the type changes with it.
                    if new.min == before.0 {
                        new.min = after.0;
                    }
                    if new.max == before.1 {
                        new.max = after.1;
                    }
                }
                SequenceOptions::IncrementBy(value, _) => new.increment = integer(value)?,
                SequenceOptions::MinValue(Some(value)) => new.min = integer(value)?,
                SequenceOptions::MinValue(None) => new.min = bounds(new.ty, new.increment)?.0,
                SequenceOptions::MaxValue(Some(value)) => new.max = integer(value)?,
                SequenceOptions::MaxValue(None) => new.max = bounds(new.ty, new.increment)?.1,
                SequenceOptions::StartWith(value, _) => new.start = integer(value)?,
                SequenceOptions::Cache(value) => new.cache = integer(value)?,
                SequenceOptions::Cycle(no) => new.cycles = !no,
                SequenceOptions::OwnedBy(Some(name)) => {
                    new.owned_by = self.sequence_owner(name, old.schema, &old.owner)?;
                }
                SequenceOptions::OwnedBy(None) => new.owned_by = None,
            }
        }
        let mut new = check_sequence(new)?;
        if let Some(value) = restart {
            return self.restart(new, value).await;
        }
        // Dumps set the owner of each sequence, which changes no value.
        if options
            .iter()
            .any(|option| !matches!(option, SequenceOptions::OwnedBy(_)))
        {
            new.generation = self.oid().await?.0;
            check_position(&new, self.run.continue_sequence(&old, &new).await?)?;
        }
        self.put(Object::Sequence(new));
        Ok(())
    }

    /// Lets a sequence begin again, at this value or at its start.
    pub(super) async fn restart(&mut self, mut sequence: Sequence, value: Option<i64>) -> SqlResult<()> {
        let value = value.unwrap_or(sequence.start);
        check_position(&sequence, value)?;
        sequence.generation = self.oid().await?.0;
        self.run.pending_sequences.restart(&sequence, value);
        self.put(Object::Sequence(sequence));
        Ok(())
    }

    /// The `setval` of a dump names the sequence, whose name stays when its table is renamed.
    async fn add_named_identity(
        &mut self,
        table: Table,
        column: &Ident,
        name: &ObjectName,
        operation: &AlterTableOperation,
    ) -> SqlResult<()> {
        let place = self.binder().place(&table, &ident(column))?;
        let owner = table.columns.get(place).map(|column| (table.oid, column.id));
        let name = super::shortened(&meridian_sql_binder::object_name(name).1);
        self.exists(table.schema, &name, false)?;
        self.alter(table, operation).await?;
        let added = self.catalog.objects().find_map(|object| match &**object {
            Object::Sequence(found) if found.owned_by == owner && self.before.object(found.oid).is_none() => {
                Some(found.clone())
            }
            _ => None,
        });
        if let Some(added) = added {
            self.put(Object::Sequence(Sequence { name, ..added }));
        }
        Ok(())
    }

    async fn change_table(&mut self, mut table: Table, change: &TableChange) -> SqlResult<()> {
        let (name, change) = match change {
            TableChange::Nothing => return Ok(()),
            TableChange::Known(operation) => return self.alter(table, operation).await,
            TableChange::AddNamedIdentity(column, name, operation) => {
                return self.add_named_identity(table, column, name, operation).await;
            }
            TableChange::DropIdentity(name, _)
            | TableChange::SetGenerated(name, _)
            | TableChange::Restart(name, _) => (name, change),
        };
        let place = self.binder().place(&table, &ident(name))?;
        let Some(column) = table.columns.get_mut(place) else {
            return Ok(());
        };
        let sequence = self.catalog.objects().find_map(|object| match &**object {
            Object::Sequence(found) if found.owned_by == Some((table.oid, column.id)) => Some(found.clone()),
            _ => None,
        });
        let (Some(sequence), Some(_)) = (sequence, column.identity) else {
            let what = format!(
                "column \"{}\" of relation \"{}\" is not an identity column",
                column.name, table.name
            );
            if matches!(change, TableChange::DropIdentity(_, true)) {
                self.notice(SqlError::new("00000", format!("{what}, skipping")));
                return Ok(());
            }
            return Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what));
        };
        match change {
            TableChange::DropIdentity(..) => {
                column.identity = None;
                column.default = None;
                self.remove(sequence.oid);
            }
            TableChange::SetGenerated(_, GeneratedAs::ByDefault) => {
                column.identity = Some(Identity::ByDefault);
            }
            TableChange::SetGenerated(..) => column.identity = Some(Identity::Always),
            TableChange::Restart(_, value) => {
                return self.restart(sequence, *value).await;
            }
            TableChange::Known(_) | TableChange::AddNamedIdentity(..) | TableChange::Nothing => {}
        }
        self.put(Object::Table(table));
        Ok(())
    }
}

/// Refuses a value of a sequence outside of its bounds.
fn check_position(sequence: &Sequence, value: i64) -> SqlResult<()> {
    let (word, name, bound) = match value {
        _ if value < sequence.min => ("less", "MINVALUE", sequence.min),
        _ if value > sequence.max => ("greater", "MAXVALUE", sequence.max),
        _ => return Ok(()),
    };
    let what = format!("RESTART value ({value}) cannot be {word} than {name} ({bound})");
    Err(SqlError::new(state::INVALID_PARAMETER_VALUE, what))
}
