//! Passes a change of a partitioned table down to its partitions.
//!
//! All descriptors change first, then the rows and indexes of each leaf, and then the constraints
//! are validated. So a foreign key finds all partitions in their new state. What is dropped reaches
//! the partitions through its dependencies instead.

use std::collections::BTreeSet;

use meridian_sql_ir::catalog::{Column, Table, Trigger};
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::privileges::Privilege;
use meridian_sql_parser::ast::{ColumnAction, ColumnProperty, ConstraintKind, TableAction, Triggers};
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::invalid_table;
use crate::Ddl;
use crate::region::REGION;
use crate::table::alter::Alteration;
use crate::table::alter_column::{rename_column, require_optional};
use crate::table::backfill::NewValues;
use crate::table::validate::Retyped;
use crate::table::{find_column, replace_column};

/// The OIDs of the parts that partitions inherit.
fn parts(table: &Table) -> Vec<Oid> {
    let indexes = table.indexes.iter().map(|index| index.oid);
    let triggers = table.triggers.iter().map(|trigger| trigger.oid);
    indexes
        .chain(triggers)
        .chain(table.constraints().map(|(_, oid)| oid))
        .collect()
}

impl Ddl<'_> {
    /// Gives all parts of a table to a new partition. `tree`: that and its descendants.
    pub(super) async fn pass_down(&mut self, parent: Oid, tree: &[Table]) -> SqlResult<()> {
        let all = parts(&self.current_table(parent)?);
        let changes = tree.iter().map(|old| Alteration::of(old.clone()));
        self.inherit_and_backfill(changes.collect(), &all).await
    }

    /// Gives the descendants of a table its new or changed index or trigger with this OID.
    pub(crate) async fn pass_part_down(&mut self, table: Oid, part: Oid) -> SqlResult<()> {
        let table = self.current_table(table)?;
        let tree = self.catalog.descendants(&table).into_iter();
        self.inherit_and_backfill(tree.map(|old| Alteration::of(old.clone())).collect(), &[part])
            .await
    }

    /// `changes`: parents before their partitions. `changed`: parts of the first one's parent.
    async fn inherit_and_backfill(&mut self, changes: Vec<Alteration<'_>>, changed: &[Oid]) -> SqlResult<()> {
        let mut changed = BTreeSet::from_iter(changed.iter().copied());
        for Alteration { old, .. } in &changes {
            let mut table = self.current_table(old.oid)?;
            let parent = self.current_table(table.parent().unwrap_or_default())?;
            self.refuse_pending_checks(&table, "ALTER TABLE")?;
            let triggers = table.triggers.clone();
            self.inherit_parts(&mut table, &parent, &|part| changed.contains(&part))
                .await?;
            changed.extend(counterparts(&table, &parent, &|part| changed.contains(&part)));
            // A trigger runs with the privileges of whoever writes the partition.
            if has_new_trigger(&table, &triggers) && self.before.table(table.oid).is_some() {
                self.require(table.oid, Privilege::Trigger)?;
            }
            if self.catalog.table(table.oid) != Some(&table) {
                self.put_table(table);
            }
        }
        // A job could fail, and leave a partition without the index that its parent has.
        let may_build = std::mem::replace(&mut self.may_build, false);
        let mut filled = Vec::new();
        for change in changes {
            if self.catalog.table(change.old.oid) != Some(&change.old) || !change.values.is_empty() {
                let retyped = Box::pin(self.fill_rows(&change.old, &change.values, change.retyped)).await?;
                filled.push((change.old, !change.values.is_empty(), retyped));
            }
        }
        self.may_build = may_build;
        for (old, has_new_values, retyped) in filled {
            Box::pin(self.validate_rows(&old, has_new_values, &retyped)).await?;
        }
        Ok(())
    }

    /// The last phase of ALTER TABLE for a partitioned table, whose own descriptor is complete.
    pub(in crate::table) async fn alter_partitions(
        &mut self,
        root: Alteration<'_>,
        actions: &[TableAction],
        only: bool,
    ) -> SqlResult<()> {
        let mut table = self.current_table(root.old.oid)?;
        let known = parts(&root.old);
        if only && self.catalog.has_partitions(table.oid) {
            self.require_not_null_below(&root.old, &table)?;
            // Such an index becomes valid when each partition has attached one.
            let new = table
                .indexes
                .iter_mut()
                .filter(|index| !known.contains(&index.oid));
            new.for_each(|index| index.is_building = true);
            self.put_table(table);
            return Ok(());
        }
        let mut changes = Vec::new();
        for old in Vec::from_iter(self.catalog.descendants(&table).into_iter().cloned()) {
            if actions.iter().any(needs_owned_partitions) {
                self.require_owner(old.oid)?;
            }
            changes.push(self.follow(old, (&root, &table), actions).await?);
        }
        let is_altered = |oid: &Oid| {
            let check = |table: &Table| table.checks.iter().find(|check| check.oid == *oid).cloned();
            let key = |table: &Table| table.foreign_keys.iter().find(|key| key.oid == *oid).cloned();
            !known.contains(oid) || check(&root.old) != check(&table) || key(&root.old) != key(&table)
        };
        let changed = Vec::from_iter(parts(&table).into_iter().filter(is_altered));
        self.inherit_and_backfill(changes, &changed).await?;
        let retyped = Retyped {
            with_new_values: root.values.keys().copied().collect(),
            ..self.fill_rows(&root.old, &root.values, root.retyped).await?
        };
        self.validate_rows(&root.old, false, &retyped).await
    }

    /// Changes the columns, names and switches of a descendant as the statement has the root's.
    async fn follow(
        &mut self,
        old: Table,
        (root, altered): (&Alteration<'_>, &Table),
        actions: &[TableAction],
    ) -> SqlResult<Alteration<'static>> {
        let (mut table, mut change) = (old.clone(), Alteration::of(old));
        for column in altered
            .visible()
            .filter(|column| root.old.column(column.id).is_none())
        {
            let mut own = self.inherit_column(&mut table, column)?;
            own.missing.clone_from(&column.missing);
            table.columns.push(own);
        }
        for action in actions {
            self.follow_action(&mut table, altered, action)?;
            if let TableAction::AlterColumn {
                name,
                action: ColumnAction::SetType { type_name, .. },
            } = action
                && let Some(column) = find_column(&table, &name.value)
            {
                self.retype_identity(&change.old, column, column.ty, type_name)
                    .await?;
            }
        }
        // ADD PRIMARY KEY makes columns NOT NULL too.
        for column in altered.visible().filter(|column| column.not_null) {
            if let Some(position) = table.position_like(altered, column.id) {
                table.columns[position].not_null = true;
            }
        }
        let own = |id: &u32| table.ids_like(altered, &[*id]).pop().unwrap_or_default();
        change.retyped = root.retyped.iter().map(own).collect();
        let values = root
            .values
            .iter()
            .map(|(id, value)| Ok((own(id), over(value, &root.old, &change.old)?)));
        change.values = values.collect::<SqlResult<NewValues>>()?;
        // The expressions of its own indexes may mean something else for the new type.
        for (position, column) in change.old.columns.iter().enumerate() {
            if change.retyped.contains(&column.id) && self.is_in_index_expression(&change.old, column.id) {
                change
                    .values
                    .entry(column.id)
                    .or_insert_with(|| Expr::column(position, column.ty));
            }
        }
        if table != change.old {
            self.put_table(table);
        }
        if !change.retyped.is_empty() {
            self.finish_retyping(&change)?;
        }
        Ok(change)
    }

    fn follow_action(&self, table: &mut Table, root: &Table, action: &TableAction) -> SqlResult<()> {
        match action {
            TableAction::AlterColumn { name, action } => {
                if let Some((own, like)) = find_column(table, &name.value).zip(find_column(root, &name.value))
                {
                    if matches!(action, ColumnAction::DropNotNull) {
                        require_optional(table, own)?;
                    }
                    replace_column(table, followed(own.clone(), like, action));
                }
            }
            TableAction::RenameColumn { from, to } => rename_column(table, &from.value, &to.value)?,
            TableAction::RenameConstraint { from, to }
                if root.checks.iter().any(|check| check.name == to.value)
                    || root.not_nulls().any(|(_, it)| it.name == to.value)
                        && table.not_nulls().any(|(_, it)| it.name == from.value) =>
            {
                self.rename_constraint(table, &from.value, &to.value)?;
            }
            TableAction::Trigger { firing, triggers } => {
                let is_named =
                    |name: &str| !matches!(triggers, Triggers::Named(named) if named.value != name);
                // Others stem from a table between the two, which may have another owner.
                let is_of_root =
                    |name: &str| root.triggers.iter().any(|it| it.is_for_rows && it.name == name);
                let copies = table
                    .triggers
                    .iter_mut()
                    .filter(|it| it.inherited_from.is_some() && is_named(&it.name) && is_of_root(&it.name));
                copies.for_each(|trigger| trigger.enabled = *firing);
                if matches!(triggers, Triggers::All) {
                    self.switch_keys(table, *firing)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// With ONLY, a column can become NOT NULL if it is so in all partitions.
    fn require_not_null_below(&self, old: &Table, table: &Table) -> SqlResult<()> {
        let was_optional = |column: &&Column| old.column(column.id).is_some_and(|old| !old.not_null);
        for column in table
            .visible()
            .filter(|column| column.not_null)
            .filter(was_optional)
        {
            let mut partitions = self.catalog.descendants(table).into_iter();
            if let Some(partition) =
                partitions.find(|it| find_column(it, &column.name).is_some_and(|own| !own.not_null))
            {
                return Err(invalid_table("constraint must be added to child tables too")
                    .detail(format!(
                        "Column \"{}\" of relation \"{}\" is not already NOT NULL.",
                        column.name, partition.name
                    ))
                    .hint("Do not specify the ONLY keyword."));
            }
        }
        Ok(())
    }

    /// Refuses an action that would make a table differ from its parent or from its partitions.
    pub(in crate::table) fn check_tree_action(
        &self,
        table: &Table,
        action: &TableAction,
        only: bool,
    ) -> SqlResult<()> {
        self.refuse_derived_key(table, action)?;
        if let Some(parent) = self.catalog.parent_of(table) {
            check_in_partition(table, parent, action)?;
        }
        if !table.is_partitioned() {
            return Ok(());
        }
        check_in_partitioned(table, action)?;
        let (name, verb) = match action {
            TableAction::AddConstraint(added)
                if only && matches!(added.kind, ConstraintKind::ForeignKey(_)) =>
            {
                return Err(SqlError::wrong_object(format!(
                    "cannot use ONLY for foreign key on partitioned table \"{}\"",
                    table.name
                )));
            }
            _ if only && self.catalog.has_partitions(table.oid) && must_recurse(table, action) => {
                return Err(invalid_table("this change must be made in the partitions too")
                    .hint("Do not specify the ONLY keyword."));
            }
            TableAction::AddColumn { column, .. } if self.catalog.has_partitions(table.oid) => {
                let mut properties = column.properties.iter();
                return match properties.any(|(it, _)| matches!(it, ColumnProperty::Identity(_))) {
                    true => Err(invalid_table(
                        "cannot recursively add identity column to table that has child tables",
                    )),
                    false => Ok(()),
                };
            }
            TableAction::DropColumn { name, .. } => (name, "drop"),
            TableAction::AlterColumn {
                name,
                action: ColumnAction::SetType { .. },
            } => (name, "alter"),
            _ => return Ok(()),
        };
        let mut keyed = [table]
            .into_iter()
            .chain(self.catalog.partitioned_descendants(table.oid));
        keyed.try_for_each(|table| self.refuse_key_column(table, &name.value, verb))
    }
}

/// Whether a table has a trigger that differs from the known ones in more than its name.
fn has_new_trigger(table: &Table, known: &[Trigger]) -> bool {
    let is_renamed = |old: &Trigger, new: &Trigger| {
        let name = new.name.clone();
        *new == Trigger { name, ..old.clone() }
    };
    (table.triggers.iter()).any(|new| !known.iter().any(|old| is_renamed(old, new)))
}

/// The OIDs of the parts of a partition that stand for such parts of its parent.
fn counterparts(table: &Table, parent: &Table, is_wanted: &dyn Fn(Oid) -> bool) -> Vec<Oid> {
    let named = |name: &str| {
        parent
            .checks
            .iter()
            .find(|check| check.name == name)
            .map(|check| check.oid)
    };
    let checks = table.checks.iter().map(|check| (check.oid, named(&check.name)));
    let indexes = table
        .indexes
        .iter()
        .map(|index| (index.oid, index.inherited_from));
    let keys = table.foreign_keys.iter().map(|key| (key.oid, key.inherited_from));
    let triggers = table
        .triggers
        .iter()
        .map(|trigger| (trigger.oid, trigger.inherited_from));
    let all = checks.chain(indexes).chain(keys).chain(triggers);
    all.filter(|(_, from)| from.is_some_and(is_wanted))
        .map(|(oid, _)| oid)
        .collect()
}

/// A column of a partition after an action that has left that of the root like this.
fn followed(mut own: Column, like: &Column, action: &ColumnAction) -> Column {
    match action {
        ColumnAction::SetType { .. } => {
            (own.ty, own.domain, own.storage, own.compression) = (like.ty, like.domain, None, None);
            own.collation.clone_from(&like.collation);
        }
        ColumnAction::SetDefault(_) | ColumnAction::DropDefault if own.identity.is_none() => {
            own.default.clone_from(&like.default)
        }
        ColumnAction::DropNotNull => {
            own.not_null = like.not_null;
            own.not_null_constraint.take_if(|_| !like.not_null);
        }
        ColumnAction::SetExpression(_) => own.generated.clone_from(&like.generated),
        ColumnAction::DropExpression { .. } => own.generated = None,
        ColumnAction::SetStatistics(_) => own.statistics_target = like.statistics_target,
        ColumnAction::SetStorage(_) => own.storage = like.storage,
        _ => {}
    }
    own
}

/// An expression over the row of `root` as one over that of a descendant.
fn over(value: &Expr, root: &Table, table: &Table) -> SqlResult<Expr> {
    let (mut value, mut is_complete) = (value.clone(), true);
    value.transform(&mut |node| {
        if let Kind::Column(position) = &mut node.kind {
            let own = root
                .columns
                .get(*position)
                .and_then(|column| table.position_like(root, column.id));
            is_complete &= own.is_some();
            *position = own.unwrap_or_default();
        }
    });
    match is_complete {
        true => Ok(value),
        false => Err(SqlError::unsupported(
            "USING with a system column or a dropped column of a partitioned table",
        )),
    }
}

/// Whether an action changes the partitions of its table too, beyond their copies of its triggers.
fn needs_owned_partitions(action: &TableAction) -> bool {
    use TableAction as A;
    !matches!(
        action,
        A::Owner(_)
            | A::RowSecurity(_)
            | A::ForceRowSecurity(_)
            | A::ReplicaIdentity(_)
            | A::SetTablespace(_)
            | A::SetLogged(_)
            | A::Trigger { .. }
    )
}

fn must_recurse(table: &Table, action: &TableAction) -> bool {
    let is_check = |name: &str| table.checks.iter().any(|check| check.name == name);
    match action {
        TableAction::AddColumn { .. } | TableAction::DropColumn { .. } | TableAction::RenameColumn { .. } => {
            true
        }
        TableAction::AlterColumn { action, .. } => matches!(
            action,
            ColumnAction::SetType { .. }
                | ColumnAction::DropNotNull
                | ColumnAction::SetExpression(_)
                | ColumnAction::DropExpression { .. }
        ),
        TableAction::AddConstraint(added) => matches!(added.kind, ConstraintKind::Check { .. }),
        TableAction::RenameConstraint { from: name, .. }
        | TableAction::ValidateConstraint(name)
        | TableAction::DropConstraint { name, .. } => is_check(&name.value),
        TableAction::AlterConstraint { .. } => true,
        _ => false,
    }
}

fn check_in_partition(table: &Table, parent: &Table, action: &TableAction) -> SqlResult<()> {
    let has = |name: &str| find_column(table, name).is_some();
    Err(match action {
        TableAction::AddColumn { .. } => SqlError::wrong_object("cannot add column to a partition"),
        TableAction::Of(Some(_)) => SqlError::wrong_object("typed tables cannot inherit"),
        TableAction::RenameColumn { from, .. } if has(&from.value) => {
            invalid_table(format!("cannot rename inherited column \"{}\"", from.value))
        }
        TableAction::RenameConstraint { from, .. }
            if parent.checks.iter().any(|check| check.name == from.value) =>
        {
            invalid_table(format!("cannot rename inherited constraint \"{}\"", from.value))
        }
        TableAction::AlterConstraint { name, .. }
            if table
                .foreign_keys
                .iter()
                .any(|key| key.name == name.value && key.inherited_from.is_some()) =>
        {
            let what = format!(
                "cannot alter constraint \"{}\" on relation \"{}\"",
                name.value, table.name
            );
            SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
                .hint("Alter the constraint of its parent.")
        }
        TableAction::AlterColumn { name, action } => match (action, find_column(parent, &name.value)) {
            (ColumnAction::SetType { .. } | ColumnAction::SetExpression(_), Some(_)) => {
                invalid_table(format!("cannot alter inherited column \"{}\"", name.value))
            }
            (ColumnAction::DropExpression { .. }, Some(_)) => {
                invalid_table("cannot drop generation expression from inherited column")
            }
            (ColumnAction::DropNotNull, Some(column)) if column.not_null => invalid_table(format!(
                "column \"{}\" is marked NOT NULL in parent table",
                name.value
            )),
            _ => return Ok(()),
        },
        _ => return Ok(()),
    })
}

fn check_in_partitioned(table: &Table, action: &TableAction) -> SqlResult<()> {
    Err(match action {
        TableAction::AddConstraint(added) => match &added.kind {
            ConstraintKind::KeyUsingIndex { .. } => SqlError::no_feature(
                "ALTER TABLE / ADD CONSTRAINT USING INDEX is not supported on partitioned tables",
            ),
            ConstraintKind::ForeignKey(_) if added.not_valid => SqlError::wrong_object(format!(
                "cannot add NOT VALID foreign key on partitioned table \"{}\"",
                table.name
            ))
            .hint("Add it to each partition first."),
            _ => return Ok(()),
        },
        TableAction::ClusterOn(_) => SqlError::no_feature("cannot mark index clustered in partitioned table"),
        TableAction::SetAccessMethod(_) => {
            SqlError::wrong_object("cannot change access method of a partitioned table")
        }
        TableAction::SetParameters(given) => {
            let mut plain = given.iter().filter(|it| it.namespace.is_none());
            let Some(first) = plain.find(|it| it.name.value != REGION) else {
                return Ok(());
            };
            SqlError::invalid_value(format!("unrecognized parameter \"{}\"", first.name.value))
                .hint("Set storage parameters for the partitions.")
        }
        _ => return Ok(()),
    })
}
