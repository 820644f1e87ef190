//! Gives a partition the columns, constraints, indexes and row triggers of its parent.
//!
//! What the partition has already is attached instead of being made again. A CHECK constraint or a
//! column is inherited if the parent has one of that name.

use meridian_sql_ir::catalog::{Check, Column, ForeignKey, Index, IndexColumn, Table, Trigger};
use meridian_sql_parser::ast::QualifiedName;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::{invalid, invalid_table};
use crate::Ddl;
use crate::drop::Target;
use crate::table::require_unused_constraint;

/// An index of the parent over the columns of a partition, without a name.
pub(in crate::table) fn index_for(table: &Table, parent: &Table, index: &Index) -> Index {
    let own = |key: &IndexColumn| IndexColumn {
        column: table.ids_like(parent, &[key.column]).pop().unwrap_or_default(),
        statistics_target: None,
        ..key.clone()
    };
    Index {
        name: String::new(),
        columns: index.columns.iter().map(own).collect(),
        included: table.ids_like(parent, &index.included),
        inherited_from: Some(index.oid),
        is_building: false,
        is_clustered: false,
        is_replica_identity: false,
        ..index.clone()
    }
}

/// Whether an index has the entries that `wanted` would have, in the same order.
fn is_equivalent(own: &Index, wanted: &Index) -> bool {
    let keys = |index: &Index| {
        let plain = |key: &IndexColumn| IndexColumn {
            form: Default::default(),
            statistics_target: None,
            class_options: Vec::new(),
            ..key.clone()
        };
        Vec::from_iter(index.columns.iter().map(plain))
    };
    let kind = |index: &Index| {
        (
            index.method(),
            index.is_unique,
            index.is_deferrable,
            index.nulls_not_distinct,
        )
    };
    // The expressions of an old index may mean something else.
    (own.passes_collations || own.expressions().next().is_none())
        && (kind(own), &own.predicate, &own.included) == (kind(wanted), &wanted.predicate, &wanted.included)
        && own.exclusion.is_empty()
        && keys(own) == keys(wanted)
}

impl Ddl<'_> {
    /// A column of the parent for a partition, which the caller adds.
    pub(in crate::table) fn inherit_column(&self, table: &mut Table, column: &Column) -> SqlResult<Column> {
        Ok(Column {
            not_null: column.not_null,
            // Only the rows that are inserted through the parent get values from its identity.
            default: column.default.clone().filter(|_| column.identity.is_none()),
            generated: column.generated.clone(),
            is_virtual: column.is_virtual,
            collation: column.collation.clone(),
            storage: column.storage,
            compression: column.compression,
            ..self.new_column(table, &column.name, column.declared())?
        })
    }

    /// Adds what a partition lacks of its parent's constraints, indexes and row triggers.
    pub(in crate::table) async fn inherit_parts(
        &mut self,
        table: &mut Table,
        parent: &Table,
        wanted: &(dyn Fn(Oid) -> bool + Sync),
    ) -> SqlResult<()> {
        for check in parent.checks.iter().filter(|check| wanted(check.oid)) {
            self.refuse_whole_row(parent, &check.condition)?;
            self.inherit_check(table, check).await?;
        }
        for index in parent.shown_indexes().filter(|index| wanted(index.oid)) {
            index
                .expressions()
                .try_for_each(|text| self.refuse_whole_row(parent, text))?;
            self.inherit_index(table, parent, index).await?;
        }
        for key in parent.foreign_keys.iter().filter(|key| wanted(key.oid)) {
            self.inherit_key(table, parent, key).await?;
        }
        for trigger in parent
            .triggers
            .iter()
            .filter(|it| it.is_for_rows && wanted(it.oid))
        {
            self.inherit_trigger(table, parent, trigger).await?;
        }
        Ok(())
    }

    pub(super) async fn inherit_check(&mut self, table: &mut Table, check: &Check) -> SqlResult<()> {
        let (name, table_name) = (&check.name, table.name.clone());
        let Some(own) = table.checks.iter_mut().find(|own| own.name == *name) else {
            require_unused_constraint(table, name)?;
            let oid = self.oid().await?;
            table.checks.push(Check { oid, ..check.clone() });
            return Ok(());
        };
        if own.condition != check.condition || own.is_not_enforced && !check.is_not_enforced {
            let what = format!(
                "child table \"{table_name}\" has different definition for check constraint \"{name}\""
            );
            return Err(SqlError::type_mismatch(what));
        }
        if own.is_no_inherit {
            return Err(invalid(format!(
                "constraint \"{name}\" conflicts with non-inherited constraint on child table \"{table_name}\""
            )));
        }
        own.is_unchecked &= check.is_unchecked;
        Ok(())
    }

    async fn inherit_index(&mut self, table: &mut Table, parent: &Table, index: &Index) -> SqlResult<()> {
        let (wanted, is_partitioned) = (index_for(table, parent, index), table.is_partitioned());
        let is_free = |own: &Index| {
            own.inherited_from.is_none()
                && (is_partitioned || !own.is_building)
                && (own.is_constraint || !wanted.is_constraint)
                && is_equivalent(own, &wanted)
        };
        let attached = table
            .indexes
            .iter()
            .position(|own| own.inherited_from == Some(index.oid));
        let Some(position) = attached.or_else(|| table.indexes.iter().position(is_free)) else {
            return self.attach_index(table, wanted).await.map(drop);
        };
        let own = &mut table.indexes[position];
        own.inherited_from = Some(index.oid);
        // The partitions below get their indexes next, so an invalid one becomes complete.
        own.is_building &= !is_partitioned;
        Ok(())
    }

    async fn inherit_key(&mut self, table: &mut Table, parent: &Table, key: &ForeignKey) -> SqlResult<()> {
        let mut wanted = ForeignKey {
            columns: table.ids_like(parent, &key.columns),
            on_delete_columns: table.ids_like(parent, &key.on_delete_columns),
            inherited_from: Some(key.oid),
            ..key.clone()
        };
        let named_like = |own: &ForeignKey| ForeignKey {
            oid: own.oid,
            name: own.name.clone(),
            ..wanted.clone()
        };
        let is_same = |own: &ForeignKey| {
            let attached = ForeignKey {
                inherited_from: wanted.inherited_from,
                ..own.clone()
            };
            own.inherited_from.is_none() && attached == named_like(own)
        };
        let known = table
            .foreign_keys
            .iter()
            .position(|own| own.inherited_from == Some(key.oid));
        if let Some(position) = known.or_else(|| table.foreign_keys.iter().position(is_same)) {
            table.foreign_keys[position] = named_like(&table.foreign_keys[position]);
            return Ok(());
        }
        if table.constraint_named(&wanted.name).is_some() {
            wanted.name = self.name_constraint(table, None, &wanted.columns, "fkey")?;
        }
        wanted.oid = self.oid().await?;
        table.foreign_keys.push(wanted);
        Ok(())
    }

    async fn inherit_trigger(
        &mut self,
        table: &mut Table,
        parent: &Table,
        trigger: &Trigger,
    ) -> SqlResult<()> {
        let known = table
            .triggers
            .iter()
            .position(|own| own.inherited_from == Some(trigger.oid));
        let old = known.map(|position| table.triggers.remove(position));
        if table.triggers.iter().any(|own| own.name == trigger.name) {
            let what = format!(
                "trigger \"{}\" for relation \"{}\" already exists",
                trigger.name, table.name
            );
            return Err(SqlError::new(state::DUPLICATE_OBJECT, what));
        }
        let (oid, comment, enabled) = match old {
            Some(renamed) if renamed.name != trigger.name => (renamed.oid, renamed.comment, renamed.enabled),
            Some(replaced) => (replaced.oid, replaced.comment, trigger.enabled),
            None => (self.oid().await?, None, trigger.enabled),
        };
        table.triggers.push(Trigger {
            oid,
            comment,
            enabled,
            columns: table.ids_like(parent, &trigger.columns),
            inherited_from: Some(trigger.oid),
            ..trigger.clone()
        });
        table.triggers.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(())
    }

    /// ALTER INDEX … ATTACH PARTITION.
    pub(in crate::table) async fn attach_to_index(
        &mut self,
        oid: Oid,
        name: &QualifiedName,
    ) -> SqlResult<()> {
        let missing = || SqlError::internal("the index of a statement does not exist");
        let (parent, index) = self.catalog.index(oid).ok_or_else(missing)?;
        if !parent.is_partitioned() {
            return Err(invalid(format!("index \"{}\" is not partitioned", index.name)));
        }
        let own = self.relation_named(name)?;
        let Some((table, own)) = self.catalog.index(own) else {
            return Err(invalid(format!("\"{}\" is not an index", name.name)));
        };
        if own.inherited_from != Some(oid) {
            check_attachment((table, own), (parent, index))?;
        }
        let (table, own) = (table.oid, own.oid);
        self.change_index(table, own, |own| own.inherited_from = Some(oid));
        self.validate_upwards(oid).await
    }

    fn change_index(&mut self, table: Oid, oid: Oid, change: impl FnOnce(&mut Index)) {
        self.change_table(table, |table| {
            table
                .indexes
                .iter_mut()
                .find(|index| index.oid == oid)
                .map_or((), change)
        });
    }

    /// Makes an index of a partitioned table valid if all partitions have a valid one, and so on.
    /// Another statement may be attaching the last of them, or dropping the index.
    async fn validate_upwards(&mut self, oid: Oid) -> SqlResult<()> {
        let mut next = Some(oid);
        while let Some((table, index)) = next.and_then(|oid| self.catalog.index(oid)) {
            let is_valid = |own: &Index| own.inherited_from == Some(index.oid) && !own.is_building;
            let mut partitions = self.catalog.partitions(table.oid).into_iter();
            let is_complete =
                index.is_building && partitions.all(|partition| partition.indexes.iter().any(is_valid));
            next = index.inherited_from.filter(|_| is_complete);
            let (table, index) = (table.oid, index.oid);
            self.revise(table).await?;
            if is_complete {
                self.change_index(table, index, |index| index.is_building = false);
            }
        }
        Ok(())
    }

    /// Refuses to drop a part of a partition without the part of its parent that it stands for.
    pub(crate) fn refuse_inherited(&self, targets: &[Target]) -> SqlResult<()> {
        for target in targets {
            let whole = meridian_sql_pg_catalog::dependencies::inherited_from(&self.catalog, *target);
            let Some(whole) = whole.filter(|whole| !targets.contains(whole)) else {
                continue;
            };
            let env = self.env();
            let (part, whole) = (target.describe(&env), whole.describe(&env));
            let error = match target {
                Target::Column(..) | Target::Constraint(..) => {
                    invalid_table(format!("cannot drop inherited {part}"))
                }
                _ => SqlError::new(
                    state::DEPENDENT_OBJECTS_STILL_EXIST,
                    format!("cannot drop {part} because {whole} requires it"),
                ),
            };
            return Err(error.hint(format!("You can drop {whole} instead.")));
        }
        Ok(())
    }
}

fn check_attachment((table, own): (&Table, &Index), (parent, index): (&Table, &Index)) -> SqlResult<()> {
    let (not_ready, different) = (
        state::OBJECT_NOT_IN_PREREQUISITE_STATE,
        state::INVALID_OBJECT_DEFINITION,
    );
    let (code, why) = if table
        .indexes
        .iter()
        .any(|other| other.inherited_from == Some(index.oid))
    {
        (
            not_ready,
            format!(
                "Another index is already attached for partition \"{}\".",
                table.name
            ),
        )
    } else if own.inherited_from.is_some() {
        (
            not_ready,
            format!("Index \"{}\" is already attached to another index.", own.name),
        )
    } else if table.parent() != Some(parent.oid) {
        (
            not_ready,
            format!(
                "Index \"{}\" is not an index on any partition of table \"{}\".",
                own.name, parent.name
            ),
        )
    } else if own.is_building && !table.is_partitioned() {
        (not_ready, format!("Index \"{}\" is still being built.", own.name))
    } else if !is_equivalent(own, &index_for(table, parent, index)) {
        (different, "The index definitions do not match.".to_owned())
    } else if index.is_constraint && !own.is_constraint {
        (
            different,
            format!(
                "The index \"{}\" belongs to a constraint, but \"{}\" does not.",
                index.name, own.name
            ),
        )
    } else {
        return Ok(());
    };
    let what = format!(
        "cannot attach index \"{}\" as a partition of index \"{}\"",
        own.name, index.name
    );
    Err(SqlError::new(code, what).detail(why))
}
