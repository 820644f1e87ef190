//! Statements about settings: SET, RESET and SHOW.

use std::sync::Arc;

use meridian_sql_ddl::{setting_text, zone_of_interval};
use meridian_sql_ir::expr::Row;
use meridian_sql_parser::ast;
use meridian_sql_types::error::state;
use meridian_sql_types::settings::{SETTINGS, SettingRequest};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use super::client::EngineSession;
use super::modes::{mode_of_setting, setting_of_mode};
use super::replay::NoReplay;
use super::utility::Issuer;

/// The reason, if a session accepts this value of a setting and will not do what it asks for.
fn why_without_effect(name: &str, value: &str) -> Option<&'static str> {
    let is_c_locale = || ["", "C", "POSIX"].contains(&value.split('.').next().unwrap_or_default());
    match name {
        "lc_monetary" | "lc_numeric" | "lc_time" if !is_c_locale() => {
            Some("to_char() and to_number() always use the locale C")
        }
        "meridian.region" if !value.is_empty() => {
            Some("pin a table with ALTER TABLE, or a database with ALTER DATABASE")
        }
        "pg_stat_statements.max" => Some("a node takes it from [cluster.sql] when it starts"),
        "pg_stat_statements.save" if value == "on" => Some("a node keeps its statistics only in memory"),
        _ => None,
    }
}

/// The settings that SET changes, with their values. `None`: the default.
fn assignments(
    setting: &ast::Setting,
    context: &Context,
    text: &str,
) -> SqlResult<Vec<(String, Option<String>)>> {
    let default = |(name, value): (_, &str)| (format!("default_{name}"), Some(value.to_owned()));
    Ok(match setting {
        ast::Setting::Variable { name, values } => vec![(name.clone(), setting_text(name, values)?)],
        ast::Setting::FromCurrent(name) => vec![(name.clone(), Some(context.current_setting(name)?))],
        ast::Setting::TimeZoneInterval(offset) => {
            vec![("timezone".to_owned(), Some(zone_of_interval(offset, text)?))]
        }
        ast::Setting::SessionCharacteristics(modes) => {
            modes.iter().map(|mode| default(setting_of_mode(*mode))).collect()
        }
        ast::Setting::Transaction(_) => return Err(SqlError::unsupported("SET TRANSACTION in a function")),
        ast::Setting::TransactionSnapshot(_) => {
            return Err(SqlError::unsupported(
                "SET TRANSACTION SNAPSHOT with LOCAL or in a function",
            ));
        }
    })
}

impl Issuer<'_> {
    pub(super) async fn set(&mut self, setting: &ast::Setting, is_local: bool, text: &str) -> SqlResult<()> {
        let Self::Client(session) = self else {
            for (name, value) in assignments(setting, self.context(), text)? {
                self.context().set_config(&name, value.as_deref(), is_local)?;
            }
            return Ok(());
        };
        match setting {
            ast::Setting::TransactionSnapshot(id) if !is_local => Box::pin(session.import_snapshot(id)).await,
            ast::Setting::Variable { name, values: _ }
                if name == "role" || name == "session_authorization" =>
            {
                Box::pin(session.set_user(setting, is_local, text)).await
            }
            _ => session.set(setting, is_local, text),
        }
    }

    pub(super) async fn show(&mut self, name: Option<&str>) -> SqlResult<Vec<Row>> {
        let Some(name) = name.map(str::to_ascii_lowercase) else {
            let visible = SETTINGS.iter().filter(|setting| !setting.is_hidden);
            let rows = visible.map(|setting| {
                let value = self.context().current_setting(setting.name)?;
                Ok([setting.name, &value, setting.description()]
                    .map(Datum::text)
                    .to_vec())
            });
            return rows.collect();
        };
        let value = match self {
            Self::Client(session) if name == "meridian.commit_token" => session.commit_token().await?,
            Self::Client(session) => session.context.settings.show(&name)?,
            Self::Routine(_) => self.context().current_setting(&name)?,
        };
        Ok(vec![vec![Datum::text(value)]])
    }
}

impl EngineSession {
    /// Remembers the context with which the transaction began, before anything changes it.
    pub(super) fn keep_settings(&mut self) {
        self.context_before.get_or_insert_with(|| self.context.clone());
    }

    /// The context, for a change that a rollback undoes.
    fn changing_settings(&mut self) -> &mut Context {
        self.keep_settings();
        // A new default is for later transactions.
        self.modes
            .isolation_before
            .get_or_insert(super::modes::default_level(&self.context));
        Arc::make_mut(&mut self.context)
    }

    /// The schema of the session's temporary relations, unless the open transaction has created it.
    /// After a rollback, that OID goes to the next object of any user.
    pub(super) fn committed_temporary_schema(&self) -> Option<Oid> {
        self.context_before
            .as_ref()
            .unwrap_or(&self.context)
            .temporary_schema
    }

    /// Returns to an earlier context, for a rollback.
    pub(super) fn restore(&mut self, saved: Arc<Context>) {
        let undone = std::mem::replace(&mut self.context, saved);
        if !undone.settings.is_clone_of(&self.context.settings) {
            Arc::make_mut(&mut self.context)
                .settings
                .keep_custom_names(&undone.settings);
        }
    }

    /// The token with which the outcome of the transaction can be found later.
    async fn commit_token(&mut self) -> SqlResult<String> {
        self.needs_block("SHOW meridian.commit_token")?;
        Box::pin(self.confirm_skipped_grants()).await?;
        let open = self.lagging_transaction().await?;
        // A replay would be another transaction, and the client would be told that this one is not
        // committed.
        open.log.forbid_replay(NoReplay::Used("meridian.commit_token"));
        open.workspace
            .commit_token()
            .await?
            .ok_or_else(|| SqlError::unsupported("the commit token of this store"))
    }

    /// Gives a setting, or all, the value that it had when the client connected.
    pub(super) fn reset(&mut self, name: Option<&str>) -> SqlResult<()> {
        match name {
            Some(name) => self.change_setting(name, None, false),
            None => self.changing_settings().reset_settings(),
        }
    }

    pub(super) fn set(&mut self, setting: &ast::Setting, is_local: bool, text: &str) -> SqlResult<()> {
        match setting {
            ast::Setting::Transaction(_) => self.wants_block("SET TRANSACTION"),
            _ if is_local => self.wants_block("SET LOCAL"),
            _ => {}
        }
        if let ast::Setting::Transaction(modes) = setting {
            return self.transaction_modes(modes);
        }
        for (name, value) in assignments(setting, &self.context, text)? {
            self.change_setting(&name, value.as_deref(), is_local)?;
        }
        Ok(())
    }

    fn change_setting(&mut self, name: &str, value: Option<&str>, is_local: bool) -> SqlResult<()> {
        let name = name.to_ascii_lowercase();
        let value = self.context.check_setting(&name, value)?;
        self.assign_setting(&self.context.new_request(&name, &value, is_local)?)
    }

    fn assign_setting(&mut self, request: &SettingRequest) -> SqlResult<()> {
        let name = request.name.as_str();
        let value = request.value.as_str();
        if let Some(why) = why_without_effect(name, value) {
            self.warn(state::WARNING, &format!("{name} has no effect: {why}"));
        }
        if name == "session_authorization" {
            self.changing_settings()
                .assign_setting("role", "none", request.is_local)?;
        }
        match mode_of_setting(name, value) {
            Some(mode) => self.transaction_modes(&[mode]),
            None => self.changing_settings().apply_request(request),
        }
    }

    /// Applies what `set_config()` was called with, and what routines have changed.
    pub(super) fn apply_requested_settings(&mut self) -> SqlResult<()> {
        self.follow_routines();
        self.context
            .take_requests()
            .iter()
            .try_for_each(|request| self.assign_setting(request))
    }

    /// The same while the statement goes on. It keeps the context with which it began, so its
    /// `current_setting()` still needs the requests.
    pub(super) fn apply_requested_settings_so_far(&mut self) -> SqlResult<()> {
        let requests = self.context.requests.lock().clone();
        requests
            .iter()
            .try_for_each(|request| self.assign_setting(request))
    }

    /// The settings of which the client must be told, with their new values.
    pub(super) fn unreported_settings(&mut self) -> Vec<(String, String)> {
        let now = &self.context.settings;
        if self
            .reported
            .as_ref()
            .is_some_and(|reported| reported.is_clone_of(now))
        {
            return Vec::new();
        }
        let before = self.reported.replace(now.clone());
        let changed = SETTINGS
            .iter()
            .filter(|setting| setting.is_reported)
            .filter_map(|setting| {
                let name = setting.name.to_ascii_lowercase();
                let is_new = before
                    .as_ref()
                    .is_none_or(|before| before.text(&name) != now.text(&name));
                is_new.then(|| (setting.name.to_owned(), now.text(&name).to_owned()))
            });
        changed.collect()
    }

    /// Drops the notices below `client_min_messages`.
    pub(super) fn filter_notices(&mut self) {
        self.notices.extend(self.context.objects.take_notices());
        self.notices.extend(self.locks.take_warnings());
        let settings = &self.context.settings;
        self.notices.retain(|notice| {
            !matches!(
                (notice.severity, settings.text("client_min_messages")),
                ("NOTICE", "warning" | "error") | ("WARNING", "error")
            )
        });
    }
}
