//! Changes of the record of a database, which may be another one than the current.

use super::Ddl;
use meridian_sql_binder::ident;
use meridian_sql_ir::catalog::Database;
use meridian_sql_ir::catalog::databases::unknown;
use meridian_sql_types::error::state;
use meridian_sql_ir::privileges::{Protected, refusal};
use crate::syntax::DatabaseOptions;
use meridian_sql_types::{Context, SqlError, SqlResult};

impl Ddl<'_> {
    /// The database with this name. The commit fails if others change it meanwhile.
    pub(super) async fn database(&self, name: &str) -> SqlResult<Database> {
        let txn = &*self.run.txn;
        let found = Database::named(txn, name, true).await?;
        let found = found.ok_or_else(|| unknown(name))?;
        found.completed(txn, self.catalog.database.number).await
    }

    /// The database with this name, which the user must own.
    pub(super) async fn owned_database(&self, name: &str) -> SqlResult<Database> {
        let database = self.database(name).await?;
        Protected::database(&database).require_owner(self.context)?;
        Ok(database)
    }

    pub(super) async fn put_database(&mut self, database: Database) -> SqlResult<()> {
        self.has_changed_database = true;
        let current = self.catalog.database.number;
        let version = database.store(&*self.run.txn, current).await?;
        if database.number == current {
            self.catalog.version = version;
            self.catalog.set_database(database);
        }
        Ok(())
    }

    /// Only superusers give a database another owner.
    pub(super) fn check_database_owner(&self, old: &str, new: &str) -> SqlResult<()> {
        if old == new || self.context.roles.is_superuser(&self.context.user) {
            return Ok(());
        }
        let what = "permission denied to change owner of database".to_owned();
        Err(refusal(self.context, what).hint("Administrators of the cluster may do that."))
    }

    pub(super) async fn alter_database(
        &mut self,
        name: &str,
        options: &DatabaseOptions,
    ) -> SqlResult<&'static str> {
        let mut database = self.owned_database(name).await?;
        let owner = database.owner.clone();
        apply_options(&mut database, options, self.context)?;
        self.check_database_owner(&owner, &database.owner)?;
        if options.allows_connections == Some(false) && database.number == self.catalog.database.number {
            let what = "cannot disallow connections for current database";
            return Err(SqlError::new(state::INVALID_PARAMETER_VALUE, what));
        }
        self.put_database(database).await?;
        Ok("ALTER DATABASE")
    }
}

/// Gives a database the options that a statement names.
pub(crate) fn apply_options(
    database: &mut Database,
    options: &DatabaseOptions,
    context: &Context,
) -> SqlResult<()> {
    if let Some(owner) = &options.owner {
        let is_quoted = owner.quote_style.is_some();
        database.set_owner(super::grant::role_named(context, &ident(owner), is_quoted)?);
    }
    if let Some(allows_connections) = options.allows_connections {
        database.allows_connections = allows_connections;
    }
    if let Some(limit) = options.connection_limit {
        if !(-1..=i32::MAX.into()).contains(&limit) {
            let what = format!("invalid connection limit: {limit}");
            return Err(SqlError::new(state::INVALID_PARAMETER_VALUE, what));
        }
        database.connection_limit = u32::try_from(limit).ok();
    }
    Ok(())
}
