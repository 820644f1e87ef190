//! Enables and disables triggers. Here it shows that PostgreSQL enforces foreign keys with triggers
//! on both tables.

use meridian_sql_ir::catalog::{Enabled, Table, Trigger};
use meridian_sql_ir::privileges::refusal;
use meridian_sql_parser::ast::Triggers;
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use crate::Ddl;
use crate::trigger::undefined_trigger;

impl Ddl<'_> {
    /// ENABLE and DISABLE TRIGGER, which `pg_dump --disable-triggers` puts around a table's rows.
    pub(super) fn switch_triggers(
        &self,
        table: &mut Table,
        triggers: &Triggers,
        firing: Enabled,
    ) -> SqlResult<()> {
        let is_named = |trigger: &&mut Trigger| match triggers {
            Triggers::All | Triggers::User => true,
            Triggers::Named(name) => trigger.name == name.value,
        };
        let mut found = false;
        for trigger in table.triggers.iter_mut().filter(is_named) {
            found = true;
            trigger.enabled = firing;
        }
        match triggers {
            Triggers::All => self.switch_keys(table, firing),
            Triggers::Named(name) if !found => Err(undefined_trigger(&name.value, &table.name)),
            Triggers::Named(_) | Triggers::User => Ok(()),
        }
    }

    /// The same for the foreign keys from and to a table.
    pub(super) fn switch_keys(&self, table: &mut Table, firing: Enabled) -> SqlResult<()> {
        let referring = self.catalog.references_to(table.oid).map(|(_, key)| key);
        let keys: Vec<_> = table.foreign_keys.iter().chain(referring).collect();
        if let Some(key) = keys.first()
            && !self.context.roles.is_superuser(&self.context.user)
        {
            let what = format!(
                "permission denied: the triggers of \"{}\" are system triggers",
                key.name
            );
            return Err(refusal(self.context, what)
                .hint("Administrators of the cluster may switch off foreign keys."));
        }
        // The grammar has REPLICA and ALWAYS only for named triggers.
        let disabled = keys.iter().filter(|_| firing == Enabled::Never);
        table.disabled_keys = disabled.map(|key| key.oid).collect();
        Ok(())
    }

    /// Refuses to change a table while deferred checks of its rows are pending.
    pub(crate) fn refuse_pending_checks(&self, table: &Table, command: &str) -> SqlResult<()> {
        let pending = self.run.transaction.deferred.lock();
        let has_events = pending.triggered_tables().any(|oid| oid == table.oid);
        // PostgreSQL has no trigger event for a unique key unless it has found a duplicate.
        let mut pending = pending.examples();
        if !has_events && pending.all(|check| check.changed_table(&self.catalog) != Some(table.oid)) {
            return Ok(());
        }
        let what = format!(
            "cannot {command} \"{}\" because it has pending trigger events",
            table.name
        );
        Err(SqlError::new(state::OBJECT_IN_USE, what).hint("Run SET CONSTRAINTS ALL IMMEDIATE first."))
    }
}
