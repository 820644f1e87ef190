//! ALTER TABLE. As in PostgreSQL, its actions run in passes and not in their written order, and
//! the rows are rewritten once at most.

use std::collections::BTreeSet;

use meridian_sql_ir::catalog::{Job, JobState, Object, Table};
use meridian_sql_ir::features::Feature;
use meridian_sql_parser::ast::{self, ColumnAction, ObjectKind, TableAction};
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::alter_column::rename_column;
use super::backfill::NewValues;
use super::constraints::{Constraints, mark_valid, set_deferrable};
use super::hints::{check_table_method, check_tablespace};
use super::parameters::{self, Subject};
use crate::Ddl;

/// When an action runs.
#[derive(Clone, Copy, PartialEq)]
enum Pass {
    Drop,
    Retype,
    AddColumn,
    Constrain,
    AddDefault,
    Other,
}

/// The state of one ALTER TABLE.
pub(super) struct Alteration<'t> {
    /// The table before the statement.
    pub(super) old: Table,
    pub(super) values: NewValues,
    pub(super) retyped: BTreeSet<u32>,
    /// The constraints that are still to be added, one entry for each action.
    pub(super) constraints: Vec<Constraints<'t>>,
}

impl Alteration<'_> {
    /// One that has changed nothing yet.
    pub(super) fn of(old: Table) -> Self {
        Self {
            old,
            values: NewValues::new(),
            retyped: BTreeSet::new(),
            constraints: Vec::new(),
        }
    }
}

impl Pass {
    fn of(action: &TableAction) -> Self {
        match action {
            TableAction::DropColumn { .. } | TableAction::DropConstraint { .. } => Self::Drop,
            TableAction::AddColumn { .. } => Self::AddColumn,
            TableAction::AddConstraint(_) => Self::Constrain,
            TableAction::AlterColumn { action, .. } => match action {
                ColumnAction::DropDefault
                | ColumnAction::DropNotNull
                | ColumnAction::DropExpression { .. }
                | ColumnAction::DropIdentity { .. } => Self::Drop,
                ColumnAction::SetType { .. } => Self::Retype,
                ColumnAction::SetNotNull => Self::Constrain,
                ColumnAction::SetDefault(_) | ColumnAction::AddIdentity(_) => Self::AddDefault,
                _ => Self::Other,
            },
            _ => Self::Other,
        }
    }
}

impl Ddl<'_> {
    /// ALTER TABLE, and the same actions for other kinds of relations.
    pub(crate) async fn alter_table(&mut self, alter: &ast::AlterTable) -> SqlResult<()> {
        let ast::AlterTable {
            kind,
            relation: ast::Relation { name, only },
            if_exists,
            is_async,
            actions,
        } = alter;
        let Some(oid) = self.owned_if_exists(name, *if_exists)? else {
            return Ok(());
        };
        self.refuse_composite(oid)?;
        // These two take any kind of relation.
        if *kind != ObjectKind::Table && !matches!(actions.as_slice(), [TableAction::RenameColumn { .. }]) {
            self.require_kind(oid, &name.name, *kind)?;
        }
        match self.catalog.object(oid).map(|object| (**object).clone()) {
            Some(Object::Table(table)) => {
                if !matches!(
                    actions[..],
                    [TableAction::DetachPartition(_, ast::DetachMode::Finalize)]
                ) {
                    super::partitions::refuse_pending_detach(&table)?;
                }
                super::typed::check_actions(&table, actions)?;
                self.run_passes(table, actions, *only).await?
            }
            Some(Object::View(view)) => self.alter_view(view, actions)?,
            Some(_) => actions
                .iter()
                .try_for_each(|action| self.alter_sequence_relation(oid, action))?,
            None => {
                for action in actions {
                    match action {
                        TableAction::AttachIndex(name) => self.attach_to_index(oid, name).await?,
                        _ => self.alter_index(oid, action)?,
                    }
                }
            }
        }
        if let (true, [TableAction::ValidateConstraint(name)]) = (is_async, actions.as_slice()) {
            self.record_validation(oid, &name.value).await?;
        }
        Ok(())
    }

    /// `only`: the partitions of the table are to stay as they are.
    pub(super) async fn run_passes(
        &mut self,
        old: Table,
        actions: &[TableAction],
        only: bool,
    ) -> SqlResult<()> {
        if self.before.is_of_other_session(old.schema, self.context) {
            return Err(SqlError::no_feature(
                "cannot alter temporary tables of other sessions",
            ));
        }
        let actions = super::not_null::as_column_actions(&old, actions);
        let actions = &*actions;
        actions
            .iter()
            .try_for_each(|action| super::materialized::check_action(&old, action))?;
        for action in actions {
            self.check_tree_action(&old, action, only)?;
        }
        let is_rename = matches!(
            actions,
            [TableAction::RenameColumn { .. } | TableAction::RenameConstraint { .. }]
        );
        if !is_rename {
            self.refuse_pending_checks(&old, "ALTER TABLE")?;
        }
        if actions
            .iter()
            .filter(|action| matches!(action, TableAction::SetTablespace(_)))
            .count()
            > 1
        {
            return Err(SqlError::syntax(
                "cannot have multiple SET TABLESPACE subcommands",
            ));
        }
        match actions {
            [TableAction::AttachPartition(written)] => {
                return Box::pin(self.attach_partition(&old, written)).await;
            }
            [TableAction::DetachPartition(name, mode)] => {
                return Box::pin(self.detach_partition(&old, name, *mode)).await;
            }
            _ => {}
        }
        self.altered = Some(old.oid);
        let mut alteration = Alteration::of(old);
        for pass in [
            Pass::Drop,
            Pass::Retype,
            Pass::AddColumn,
            Pass::Constrain,
            Pass::AddDefault,
            Pass::Other,
        ] {
            for action in actions {
                if Pass::of(action) == pass {
                    Box::pin(self.run_action(&mut alteration, action)).await?;
                }
            }
            match pass {
                Pass::Retype => self.finish_retyping(&alteration)?,
                Pass::Constrain => self.add_constraints(&alteration).await?,
                Pass::Drop | Pass::AddColumn | Pass::AddDefault | Pass::Other => {}
            }
        }
        self.altered = None;
        if alteration.old.is_partitioned() {
            return Box::pin(self.alter_partitions(alteration, actions, only)).await;
        }
        Box::pin(self.backfill(&alteration.old, &alteration.values, alteration.retyped)).await
    }

    async fn run_action<'t>(
        &mut self,
        alteration: &mut Alteration<'t>,
        action: &'t TableAction,
    ) -> SqlResult<()> {
        use TableAction as A;
        let mut table = self.current_table(alteration.old.oid)?;
        match action {
            A::AddColumn {
                column,
                if_not_exists,
            } => {
                self.add_column(&mut table, alteration, column, *if_not_exists)
                    .await?
            }
            A::DropColumn {
                name,
                if_exists,
                cascade,
            } => return self.drop_column(&table, &name.value, *if_exists, *cascade).await,
            A::AlterColumn { name, action } => {
                return self.alter_column(table, alteration, &name.value, action).await;
            }
            A::RenameColumn { from, to } => rename_column(&mut table, &from.value, &to.value)?,
            A::AddConstraint(constraint) => {
                let mut constraints = Constraints::default();
                constraints.push(constraint);
                alteration.constraints.push(constraints);
            }
            A::AlterConstraint {
                name,
                deferrable,
                initially_deferred,
            } => set_deferrable(&mut table, &name.value, *deferrable, *initially_deferred)?,
            A::ValidateConstraint(name) => {
                let declared = self.declared_key(&table, &name.value);
                mark_valid(&mut table, declared.as_ref().unwrap_or(&name.value))?
            }
            A::DropConstraint {
                name,
                if_exists,
                cascade,
            } => {
                return self
                    .drop_constraint(&table, &name.value, *if_exists, *cascade)
                    .await;
            }
            A::RenameConstraint { from, to } => self.rename_constraint(&mut table, &from.value, &to.value)?,
            A::Owner(owner) => return self.give_to(&Object::Table(table), owner),
            A::ClusterOn(index) => self.cluster_on(&mut table, index.as_ref())?,
            A::SetLogged(is_logged) => self.set_logged(&mut table, *is_logged)?,
            A::SetAccessMethod(method) => check_table_method(Some(method))?,
            A::SetTablespace(name) => check_tablespace(Some(name))?,
            A::SetParameters(given) => {
                let old = table.options.clone();
                parameters::set(&mut table.options, Subject::Table, given)?;
                self.check_region(&old, &table.options)?;
            }
            A::ResetParameters(given) => parameters::reset(&mut table.options, given)?,
            A::ReplicaIdentity(identity) => self.set_replica_identity(&mut table, identity)?,
            A::Trigger { firing, triggers } => self.switch_triggers(&mut table, triggers, *firing)?,
            // Every table is in this state.
            A::SetWithoutOids => {}
            A::Of(name) => self.set_table_type(&mut table, name.as_ref())?,
            A::RowSecurity(is_on) | A::ForceRowSecurity(is_on) => {
                if *is_on {
                    self.run
                        .require_feature(Feature::RowSecurity, "row-level security")?;
                }
                match action {
                    A::RowSecurity(_) => table.row_security.is_enabled = *is_on,
                    _ => table.row_security.is_forced = *is_on,
                }
            }
            A::Rule { name, .. } => {
                let (name, table) = (&name.value, &table.name);
                let what = format!("rule \"{name}\" for relation \"{table}\" does not exist");
                return Err(SqlError::new(state::UNDEFINED_OBJECT, what));
            }
            A::SetStatisticsByNumber { .. } => {
                let what = "cannot refer to non-index column by number";
                return Err(SqlError::no_feature(what));
            }
            A::AttachPartition(_) | A::DetachPartition(..) | A::AttachIndex(_) => {
                return Err(SqlError::internal(
                    "a partition is attached or detached beside other actions",
                ));
            }
            A::Unsupported(feature) => return Err(SqlError::unsupported(format!("ALTER TABLE … {feature}"))),
        }
        self.put_table(table);
        Ok(())
    }

    /// Keys come first, because foreign keys of the same statement may refer to them.
    async fn add_constraints(&mut self, alteration: &Alteration<'_>) -> SqlResult<()> {
        let mut table = self.current_table(alteration.old.oid)?;
        for constraints in &alteration.constraints {
            for (attributes, column, no_inherit) in &constraints.not_nulls {
                self.add_not_null(&mut table, *attributes, *column, *no_inherit)
                    .await?;
            }
            for (attributes, index, is_primary) in &constraints.adopted {
                self.adopt_index(&mut table, *attributes, index, *is_primary)
                    .await?;
            }
        }
        for constraints in &alteration.constraints {
            for index in self.key_indexes(&table, &constraints.keys)? {
                self.attach_index(&mut table, index).await?;
            }
            for (attributes, exclusion) in &constraints.exclusions {
                let index = self.exclusion_index(&table, *attributes, exclusion)?;
                self.attach_index(&mut table, index).await?;
            }
        }
        for constraints in &alteration.constraints {
            for (attributes, condition, no_inherit) in &constraints.checks {
                self.add_check(&mut table, *attributes, condition, *no_inherit)
                    .await?;
            }
            for (attributes, key) in &constraints.foreign_keys {
                self.add_foreign_key(&mut table, *attributes, key).await?;
            }
        }
        self.put_table(table);
        Ok(())
    }

    /// ALTER TABLE ASYNC validates at once, and leaves the job for which programs for DSQL wait.
    async fn record_validation(&mut self, table: Oid, constraint: &str) -> SqlResult<()> {
        let number = self.oid().await?;
        self.completed_job = Some(number);
        let job = Job {
            state: JobState::Done,
            is_validation: true,
            ..Job::new(number, table, constraint.to_owned(), self.context.statement_time)
        };
        job.store(&*self.run.txn).await
    }
}
