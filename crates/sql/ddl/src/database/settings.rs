//! The settings with which sessions begin: ALTER DATABASE … SET and ALTER ROLE … SET.

use meridian_sql_ir::catalog::databases::unknown;
use meridian_sql_ir::catalog::role_settings::{ALL_ROLES, Assignments, RoleSettings};
use meridian_sql_ir::catalog::{Database, keys};
use meridian_sql_ir::privileges::{DATABASE_OWNER, refusal};
use meridian_sql_parser::ast::{self, Role, SettingChange};
use meridian_sql_types::error::state;
use meridian_sql_types::roles::is_predefined;
use meridian_sql_types::{SqlError, SqlResult, settings, version};

use crate::region::{REGION, pinned_region};
use crate::{Ddl, setting_text, zone_of_interval};

/// The refusal of both ways to write a change of a database's version.
pub(super) fn version_is_fixed() -> SqlError {
    SqlError::unsupported("changing the version of a database")
        .hint("Create another database, and copy this one with pg_dump.")
}

impl Ddl<'_> {
    pub(crate) async fn alter_role(&mut self, alter: &ast::AlterRole) -> SqlResult<()> {
        let ast::AlterRole {
            role,
            database,
            change,
        } = alter;
        if let (None, Some(name)) = (role, database) {
            let mut database = self.owned_database(&name.value).await?;
            self.change_database_settings(&mut database, change)?;
            self.put_database(database).await?;
            return Ok(());
        }
        let (txn, roles) = (&*self.run.txn, &self.current_roles().await?);
        let role = self.configurable_role(role.as_ref())?;
        self.note_consulted(keys::role_settings(&role));
        let mut record = RoleSettings::for_update(txn, &role, roles).await?;
        let assignments = match database {
            None => &mut record.everywhere,
            Some(name) => {
                let found = Database::named(txn, &name.value, false).await?;
                let number = found.ok_or_else(|| unknown(&name.value))?.number;
                record.in_database.entry(number).or_default()
            }
        };
        // As in PostgreSQL, custom settings of a role are for superusers.
        let is_superuser = roles.is_superuser(&self.context.user);
        self.change_settings(assignments, change, |name| {
            is_superuser || settings::find(name).is_some()
        })?;
        if pinned_region(assignments).is_some() {
            let what = format!("parameter \"{REGION}\" cannot be set for a role");
            return Err(SqlError::invalid_value(what).hint("Use ALTER DATABASE or ALTER TABLE."));
        }
        // DROP DATABASE leaves its entries, because no other database gets its number.
        let others = Database::load_all(txn).await?;
        let exists = |number: u32| number == 0 || others.iter().any(|other| other.number == number);
        record.in_database.retain(|number, _| exists(*number));
        record.store(txn).await?;
        self.has_changed_database = true;
        Ok(())
    }

    /// ALTER DATABASE … SET and RESET.
    pub(super) fn change_database_settings(
        &self,
        database: &mut Database,
        change: &SettingChange,
    ) -> SqlResult<()> {
        let settings = &mut database.properties.settings;
        let old = settings.clone();
        self.change_settings(settings, change, |_| true)?;
        if settings.iter().any(|(name, _)| name == version::OPTION) {
            return Err(version_is_fixed());
        }
        self.check_region(&old, settings)
    }

    /// The name of a role whose settings the user may change. `None`: all roles.
    fn configurable_role(&self, role: Option<&Role>) -> SqlResult<String> {
        let (user, roles) = (&self.context.user, &self.context.roles);
        let name = match role {
            None => ALL_ROLES.to_owned(),
            Some(Role::Named(name)) if name.value == DATABASE_OWNER || is_predefined(&name.value) => {
                let what = format!("role name \"{}\" is reserved", name.value);
                return Err(SqlError::new(state::RESERVED_NAME, what));
            }
            Some(role) => self.role_named(role)?,
        };
        // The owners that removals have left pass as roles elsewhere.
        if role.is_some() && !roles.is_open() && roles.get(&name).is_none() {
            return Err(SqlError::undefined_object("role", name));
        }
        // A setting can make the sessions of a role run code of others, with all that they reach.
        let is_privileged = |role: &str| {
            roles.is_superuser(role) || roles.get(role).is_some_and(|found| found.has_permissions)
        };
        let is_managed = role.is_some()
            && roles.get(user).is_some_and(|own| own.can_create_roles)
            && !roles.reachable(&name).into_iter().any(is_privileged);
        if name == *user || is_managed || roles.is_superuser(user) {
            return Ok(name);
        }
        let what = match role {
            None => "must be superuser to alter settings globally",
            Some(_) if roles.is_superuser(&name) => "must be superuser to alter superusers",
            Some(_) => "permission denied",
        };
        Err(refusal(self.context, what.to_owned()).hint("Users may change only their own settings."))
    }

    /// Changes a list of settings. `is_allowed`: whether the user may store a setting there, if
    /// the user may set it at all.
    pub(crate) fn change_settings(
        &self,
        list: &mut Assignments,
        change: &SettingChange,
        is_allowed: impl Fn(&str) -> bool,
    ) -> SqlResult<()> {
        let (name, value) = match change {
            SettingChange::Set(setting) => self.assignment(setting)?,
            SettingChange::Reset(Some(name)) => (name.as_str(), None),
            SettingChange::Reset(None) => {
                // What only a superuser may set stays.
                list.retain(|(name, _)| !is_allowed(name) || !self.context.may_set(name));
                return Ok(());
            }
        };
        // As in PostgreSQL, the name is not checked if there is nothing to reset.
        if value.is_none() && list.is_empty() {
            return Ok(());
        }
        let name = name.to_ascii_lowercase();
        self.context.check_setting(&name, value.as_deref())?;
        if !is_allowed(&name) {
            return Err(refusal(
                self.context,
                format!("permission denied to set parameter \"{name}\""),
            ));
        }
        match (list.iter_mut().find(|(known, _)| *known == name), value) {
            (Some((_, old)), Some(value)) => *old = value,
            (None, Some(value)) => list.push((name, value)),
            (_, None) => list.retain(|(known, _)| *known != name),
        }
        Ok(())
    }

    /// The name and the value of a setting; no value for DEFAULT.
    fn assignment<'s>(&self, setting: &'s ast::Setting) -> SqlResult<(&'s str, Option<String>)> {
        use ast::Setting::{
            FromCurrent, SessionCharacteristics, TimeZoneInterval, Transaction, TransactionSnapshot, Variable,
        };
        match setting {
            Variable { name, values } => Ok((name, setting_text(name, values)?)),
            FromCurrent(name) => Ok((name, Some(self.context.current_setting(name)?))),
            TimeZoneInterval(offset) => Ok(("timezone", Some(zone_of_interval(offset, self.text)?))),
            Transaction(_) | SessionCharacteristics(_) | TransactionSnapshot(_) => {
                Err(SqlError::unsupported("this form of SET for a database or role")
                    .hint("Use SET name = value, as in SET default_transaction_isolation = serializable."))
            }
        }
    }
}
