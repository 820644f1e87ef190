//! CREATE, ALTER and DROP TRIGGER.

mod clauses;

use meridian_sql_binder::definitions::parse_stored;
use meridian_sql_ir::catalog::{
    Enabled, FIRST_OID, Object, Table, Timing, Trigger, TriggerConstraint, TriggerFunction,
};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::privileges::Privilege;
use meridian_sql_parser::ast::{self, QualifiedName, TriggerName};
use meridian_sql_pg_catalog::builtins;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::Ddl;
use super::drop::Target;
use super::table::require_unused_constraint;

/// The error for a name that no trigger of a relation has.
pub(super) fn undefined_trigger(name: &str, relation: &str) -> SqlError {
    let what = format!("trigger \"{name}\" for table \"{relation}\" does not exist");
    SqlError::new(state::UNDEFINED_OBJECT, what)
}

fn duplicate_trigger(name: &str, relation: &str, predicate: &str) -> SqlError {
    let what = format!("trigger \"{name}\" for relation \"{relation}\" {predicate}");
    SqlError::new(state::DUPLICATE_OBJECT, what)
}

impl Ddl<'_> {
    pub(super) async fn create_trigger(&mut self, create: &ast::CreateTrigger) -> SqlResult<()> {
        let ast::CreateTrigger {
            or_replace,
            name,
            timing,
            events,
            columns,
            table,
            constraint,
            referencing,
            for_each_row,
            when,
            function,
            arguments,
        } = create;
        self.run.require_feature(Feature::Routines, "CREATE TRIGGER")?;
        let table = self.triggered_table(table)?;
        let mut events = events.clone();
        events.sort();
        let mut trigger = Trigger {
            oid: table.oid,
            name: name.value.clone(),
            timing: *timing,
            events,
            columns: Vec::new(),
            is_for_rows: *for_each_row,
            condition: None,
            function: TriggerFunction::BuiltIn(String::new()),
            arguments: arguments.clone(),
            old_table: None,
            new_table: None,
            enabled: Enabled::Origin,
            constraint: None,
            comment: None,
            inherited_from: None,
        };
        clauses::check_kind(&trigger, &table, when.is_some(), !columns.is_empty())?;
        for transition in referencing {
            clauses::name_transition(&mut trigger, &table, transition, !columns.is_empty())?;
        }
        if let Some(when) = when {
            trigger.condition = Some(self.trigger_condition(when, &trigger, &table)?);
        }
        trigger.function = self.trigger_function(function)?;
        match table.triggers.iter().find(|old| old.name == trigger.name) {
            None => trigger.oid = self.oid().await?,
            Some(old) if *or_replace && old.inherited_from.is_some() => {
                return Err(duplicate_trigger(
                    &trigger.name,
                    &table.name,
                    "is an internal or a child trigger",
                ));
            }
            Some(old) if *or_replace && old.constraint.is_none() => {
                (trigger.oid, trigger.comment) = (old.oid, old.comment.clone());
            }
            Some(_) if *or_replace => {
                return Err(duplicate_trigger(
                    &trigger.name,
                    &table.name,
                    "is a constraint trigger",
                ));
            }
            Some(_) => return Err(duplicate_trigger(&trigger.name, &table.name, "already exists")),
        }
        trigger.columns = clauses::watched_columns(&table, columns)?;
        if let Some(constraint) = constraint {
            require_unused_constraint(&table, &trigger.name)?;
            trigger.constraint = Some(self.trigger_constraint(&trigger.name, constraint)?);
        }
        let oid = trigger.oid;
        let partitions = self
            .catalog
            .descendants(&table)
            .into_iter()
            .filter(|_| *or_replace && trigger.is_for_rows);
        let namesakes = partitions.flat_map(|partition| {
            let own = partition
                .triggers
                .iter()
                .filter(|own| own.inherited_from.is_none() && own.constraint.is_none());
            own.filter(|own| own.name == trigger.name)
                .map(|own| Target::Trigger(partition.oid, own.oid))
        });
        let replaced = Vec::from_iter(namesakes);
        if !replaced.is_empty() {
            self.drop_all(&replaced, false).await?;
        }
        // Partitions have copies only of row triggers.
        if !trigger.is_for_rows && table.triggers.iter().any(|old| old.oid == oid && old.is_for_rows) {
            self.drop_all(&[Target::Trigger(table.oid, oid)], false).await?;
        }
        self.change(table.oid, |relation| {
            relation.change_triggers(|all| {
                all.retain(|old| old.oid != oid);
                all.push(trigger);
            })
        });
        self.pass_trigger_down((table.oid, oid)).await
    }

    async fn pass_trigger_down(&mut self, (relation, oid): (Oid, Oid)) -> SqlResult<()> {
        match self.catalog.table(relation).is_some_and(Table::is_partitioned) {
            true => Box::pin(self.pass_part_down(relation, oid)).await,
            false => Ok(()),
        }
    }

    /// The table, or what stands for the view, to which the user may add a trigger.
    fn triggered_table(&self, name: &QualifiedName) -> SqlResult<Table> {
        let oid = self.relation_named(name)?;
        if oid.0 < FIRST_OID {
            self.require_owner(oid)?;
        }
        let object = self
            .catalog
            .object(oid)
            .filter(|object| !object.is_materialized());
        let table = object.and_then(|object| object.written_table());
        let Some(table) = table else {
            let what = format!("relation \"{}\" cannot have triggers", name.name);
            return Err(SqlError::wrong_object(what).detail("Only tables and views can."));
        };
        if self.before.is_of_other_session(table.schema, self.context) {
            let what = "cannot access temporary tables of other sessions";
            return Err(SqlError::no_feature(what));
        }
        self.require(oid, Privilege::Trigger).map(|()| table)
    }

    fn trigger_constraint(
        &self,
        name: &str,
        written: &ast::TriggerConstraint,
    ) -> SqlResult<TriggerConstraint> {
        let ast::TriggerConstraint {
            from,
            deferrable,
            initially_deferred,
        } = written;
        let from = from.as_ref().map(|name| self.triggered_table(name)).transpose()?;
        Ok(TriggerConstraint {
            name: name.to_owned(),
            from: from.map(|table| table.oid),
            initially_deferred: deferrable.then_some(*initially_deferred),
        })
    }

    fn trigger_function(&self, name: &QualifiedName) -> SqlResult<TriggerFunction> {
        let is_built_in = name.schema.as_ref().is_none_or(|schema| schema == "pg_catalog");
        let built_in = builtins()
            .functions
            .exact(&name.name, &[])
            .filter(|_| is_built_in);
        let (function, result) = match built_in {
            Some(found) => (TriggerFunction::BuiltIn(found.name.to_owned()), found.result),
            None => {
                let routine = self.binder().find_routine(name, &[])?;
                self.require(routine.oid, Privilege::Execute)?;
                (TriggerFunction::Routine(routine.oid), routine.result)
            }
        };
        if result != Oid::TRIGGER {
            let what = format!("function {} must return type trigger", name.dotted());
            return Err(SqlError::new(state::INVALID_OBJECT_DEFINITION, what));
        }
        Ok(function)
    }

    fn trigger_condition(&self, when: &ast::Expr, trigger: &Trigger, table: &Table) -> SqlResult<String> {
        let mut binder = self.definer();
        let (definition, value) = binder.define_condition(when, table)?;
        // `tableoid` is bound to a constant.
        let has_table_oid = definition.system_columns().iter().any(|name| name == "tableoid")
            && definition.stored().contains("new.tableoid");
        if has_table_oid && trigger.timing == Timing::Before {
            return Err(binder.at(clauses::system_column_of_new(), when.start()));
        }
        clauses::check_condition(trigger, table, &value.columns())
            .map_err(|error| binder.at(error, when.start()))?;
        // The stored form has more parentheses, and must not exceed the parser's depth.
        let text = definition.stored();
        parse_stored(&text).map(|_| text)
    }

    /// The OIDs of a relation that the user owns, and of its trigger.
    fn owned_trigger(&self, TriggerName { name, table }: &TriggerName) -> SqlResult<(Oid, Oid)> {
        let relation = self.relation_named(table)?;
        let mut triggers = self
            .catalog
            .object(relation)
            .into_iter()
            .flat_map(|found| found.triggers());
        let found = triggers.find(|trigger| trigger.name == name.value);
        let found = found.ok_or_else(|| undefined_trigger(&name.value, &table.name))?;
        self.require_owner(relation).map(|()| (relation, found.oid))
    }

    fn change_trigger(&mut self, (relation, oid): (Oid, Oid), change: impl FnOnce(&mut Trigger)) {
        self.change(relation, |relation| {
            relation.change_triggers(|all| {
                if let Some(trigger) = all.iter_mut().find(|trigger| trigger.oid == oid) {
                    change(trigger);
                }
            })
        });
    }

    pub(super) async fn rename_trigger(&mut self, trigger: &TriggerName, to: &str) -> SqlResult<()> {
        self.owned_oid(&trigger.table)?;
        let (relation, oid) = self.owned_trigger(trigger)?;
        let all = self
            .catalog
            .object(relation)
            .map_or(&[][..], |found| Object::triggers(found));
        if all
            .iter()
            .any(|own| own.oid == oid && own.inherited_from.is_some())
        {
            let what = format!(
                "cannot rename trigger \"{}\" on table \"{}\"",
                trigger.name.value, trigger.table.name
            );
            return Err(
                SqlError::no_feature(what).hint("Rename the trigger on the partitioned table instead.")
            );
        }
        if all.iter().any(|other| other.name == to && other.oid != oid) {
            return Err(duplicate_trigger(to, &trigger.table.name, "already exists"));
        }
        self.change_trigger((relation, oid), |trigger| to.clone_into(&mut trigger.name));
        self.pass_trigger_down((relation, oid)).await
    }

    pub(super) fn comment_on_trigger(
        &mut self,
        trigger: &TriggerName,
        text: Option<String>,
    ) -> SqlResult<()> {
        let (relation, oid) = self.owned_trigger(trigger)?;
        self.lock_part(relation, oid);
        self.change_trigger((relation, oid), |trigger| trigger.comment = text);
        Ok(())
    }

    pub(super) async fn drop_trigger(
        &mut self,
        trigger: &TriggerName,
        if_exists: bool,
        cascade: bool,
    ) -> SqlResult<()> {
        match self.owned_trigger(trigger) {
            Ok((relation, oid)) => self.drop_all(&[Target::Trigger(relation, oid)], cascade).await?,
            Err(mut error) => {
                if if_exists && error.code == state::UNDEFINED_OBJECT {
                    let (name, table) = (&trigger.name.value, trigger.table.dotted());
                    error.message = format!("trigger \"{name}\" for relation \"{table}\" does not exist");
                }
                self.skip_missing(error, if_exists)?;
            }
        }
        Ok(())
    }
}
