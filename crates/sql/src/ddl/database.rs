//! Changes of the record of a database, which may be another one than the current.

mod options;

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
            DatabaseAction::Set(setting) => {
                let (name, value) = self.database_setting(setting)?;
                let settings = &mut database.properties.settings;
                match (settings.iter_mut().find(|(known, _)| *known == name), value) {
                    (Some((_, old)), Some(value)) => *old = value,
                    (None, Some(value)) => settings.push((name, value)),
                    (_, None) => settings.retain(|(known, _)| *known != name),
                }
            }
            DatabaseAction::Reset(Some(name)) => {
                let name = name.to_lowercase();
                self.context.check_setting(&name, None)?;
                database.properties.settings.retain(|(known, _)| *known != name);
            }
            // What only a superuser may set stays.
            DatabaseAction::Reset(None) => database
                .properties
                .settings
                .retain(|(name, _)| self.context.check_setting(name, None).is_err()),
            // Nothing that is stored depends on the version of a collation.
            DatabaseAction::RefreshCollationVersion => {
                self.notice(SqlError::new("00000", "version has not changed"))
            }
        }
        self.put_database(database).await?;
        Ok("ALTER DATABASE")
    }

    /// The name and the checked value of a setting; no value for DEFAULT.
    fn database_setting(&self, setting: &ast::Setting) -> SqlResult<(String, Option<String>)> {
        use ast::Setting::{
            FromCurrent, SessionCharacteristics, TimeZoneInterval, Transaction, TransactionSnapshot, Variable,
        };
        let (name, value) = match setting {
            Variable { name, values } => (name, crate::engine::setting_text(name, values)?),
            FromCurrent(name) => (name, Some(self.context.current_setting(name)?)),
            TimeZoneInterval(_) | Transaction(_) | SessionCharacteristics(_) | TransactionSnapshot(_) => {
                return Err(
                    SqlError::unsupported("this form of ALTER DATABASE … SET").hint("Use SET name = value.")
                );
            }
        };
        let name = name.to_lowercase();
        self.context.check_setting(&name, value.as_deref())?;
        Ok((name, value))
    }
}
