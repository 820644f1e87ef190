//! Changes of the record of a database, which may be another one than the current.

mod options;
mod settings;

use meridian_sql_ir::catalog::Database;
use meridian_sql_ir::catalog::databases::unknown;
use meridian_sql_ir::privileges::{Protected, refusal};
use meridian_sql_parser::ast::{self, DatabaseAction, Role};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

pub(crate) use self::options::{check_template, new_database};
use super::Ddl;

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
            // After a merge, the catalog can be ahead of the transaction's own record.
            self.catalog.version = version.max(self.catalog.version);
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

    pub(super) async fn give_database(&mut self, name: &str, role: &Role) -> SqlResult<()> {
        let mut database = self.owned_database(name).await?;
        let owner = self.role_named(role)?;
        self.check_database_owner(&database.owner, &owner)?;
        database.set_owner(owner);
        self.put_database(database).await
    }

    pub(super) async fn alter_database(&mut self, alter: &ast::AlterDatabase) -> SqlResult<&'static str> {
        let ast::AlterDatabase { name, action } = alter;
        let mut database = self.owned_database(&name.value).await?;
        match action {
            DatabaseAction::Options(list) => {
                let was_open = database.allows_connections;
                options::alter(&mut database, list)?;
                if was_open && !database.allows_connections && database.number == self.catalog.database.number
                {
                    let what = "cannot disallow connections for current database";
                    return Err(SqlError::new(state::INVALID_PARAMETER_VALUE, what));
                }
            }
            DatabaseAction::Setting(change) => {
                self.change_settings(&mut database.properties.settings, change, |_| true)?
            }
            // Nothing that is stored depends on the version of a collation.
            DatabaseAction::RefreshCollationVersion => {
                self.notice(SqlError::new("00000", "version has not changed"))
            }
        }
        self.put_database(database).await?;
        Ok("ALTER DATABASE")
    }
}
