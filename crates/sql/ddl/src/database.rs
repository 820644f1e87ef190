//! Changes of the record of a database, which may be another one than the current.

mod options;
mod settings;
mod template;

use bytes::Bytes;
use meridian_sql_executor::SchemaLock;
use meridian_sql_ir::LockMode;
use meridian_sql_ir::catalog::Database;
use meridian_sql_ir::catalog::databases::unknown;
use meridian_sql_ir::catalog::owned::Owned;
use meridian_sql_ir::privileges::{Protected, refusal, require_member};
use meridian_sql_parser::ast::{self, DatabaseAction, Role};
use meridian_sql_types::{Context, SqlError, SqlResult};

pub use self::options::new_database;
pub use self::template::Template;
use super::Ddl;

/// Refuses users without CREATEDB to do this.
pub fn require_createdb(context: &Context, action: &str) -> SqlResult<()> {
    let (roles, user) = (&context.roles, &context.user);
    if roles.is_superuser(user) || roles.get(user).is_some_and(|role| role.can_create_databases) {
        return Ok(());
    }
    Err(refusal(context, format!("permission denied to {action}")).hint("That needs the attribute CREATEDB."))
}

impl Ddl<'_> {
    /// The transaction's own write of a shared record hides later commits from its statements. One
    /// may so find nothing to revoke, which a merge of that record must know.
    pub(crate) fn note_consulted(&self, key: Bytes) {
        self.run
            .transaction
            .consulted
            .lock()
            .insert(key, self.run.locking.since);
    }

    /// The database with this name. The commit fails if others change it meanwhile.
    pub(super) async fn database(&self, name: &str) -> SqlResult<Database> {
        let txn = &*self.run.txn;
        let found = Database::named(txn, name, true).await?;
        let found = found.ok_or_else(|| unknown(name))?;
        self.note_consulted(found.key());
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
        if database.number != current {
            let old = self.database(&database.name).await?;
            for role in database.roles().filter(|role| !old.names(role)) {
                let lock = SchemaLock::Role(role.to_owned(), LockMode::ForKeyShare);
                self.run.transaction.locks.add_schema_locks([lock]);
            }
        }
        let version = database.store(&*self.run.txn, current).await?;
        if database.number == current {
            // Until the commit, the catalog can be ahead of the stored version.
            self.catalog.version = version.max(self.catalog.version);
            self.catalog.set_database(database);
        }
        Ok(())
    }

    /// A database gets another owner from a user with CREATEDB who is a member of that role.
    pub(super) fn check_database_owner(&self, old: &str, new: &str) -> SqlResult<()> {
        if old == new {
            return Ok(());
        }
        require_createdb(self.context, "change owner of database")?;
        require_member(self.context, new)
    }

    pub(super) async fn give_database(&mut self, name: &str, role: &Role) -> SqlResult<()> {
        let mut database = self.owned_database(name).await?;
        let owner = self.role_named(role)?;
        self.check_database_owner(&database.owner, &owner)?;
        database.set_owner(owner);
        self.put_database(database).await
    }

    pub(super) async fn alter_database(&mut self, alter: &ast::AlterDatabase) -> SqlResult<()> {
        let ast::AlterDatabase { name, action } = alter;
        let mut database = self.owned_database(&name.value).await?;
        match action {
            DatabaseAction::Options(list) => {
                let was_open = database.allows_connections;
                options::alter(&mut database, list)?;
                if was_open && !database.allows_connections && database.number == self.catalog.database.number
                {
                    let what = "cannot disallow connections for current database";
                    return Err(SqlError::invalid_value(what));
                }
            }
            DatabaseAction::Setting(change) => self.change_database_settings(&mut database, change)?,
            // Nothing that is stored depends on the version of a collation.
            DatabaseAction::RefreshCollationVersion => self.notice("version has not changed"),
        }
        self.put_database(database).await
    }
}
