//! ENABLE and DISABLE TRIGGER, which `pg_dump --disable-triggers` puts around the rows of a table.
//!
//! There are no triggers of users. But PostgreSQL enforces foreign keys with triggers on both
//! tables, and ALL includes those.

use sqlparser::ast::Ident;

use super::Ddl;
use meridian_sql_binder::ident;
use meridian_sql_ir::catalog::Table;
use meridian_sql_types::error::state;
use meridian_sql_ir::privileges::refusal;
use meridian_sql_types::{SqlError, SqlResult};

impl Ddl<'_> {
    pub(super) fn switch_triggers(&self, table: &mut Table, name: &Ident, is_enabled: bool) -> SqlResult<()> {
        match (ident(name).as_str(), name.quote_style) {
            ("all", None) => {}
            ("user", None) => return Ok(()),
            (name, _) => {
                let what = format!("trigger \"{name}\" for table \"{}\" does not exist", table.name);
                return Err(SqlError::new(state::UNDEFINED_OBJECT, what));
            }
        }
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
        let disabled = keys.iter().filter(|_| !is_enabled).map(|key| key.oid);
        table.disabled_keys = disabled.collect();
        Ok(())
    }
}
