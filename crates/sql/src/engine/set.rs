//! Statements about settings: SET, SHOW, RESET and DISCARD.

use std::sync::Arc;

use sqlparser::ast::{self, DiscardObject, Ident, Reset, Set, TransactionAccessMode, TransactionMode, Value};

use super::client::EngineSession;
use super::modes::isolation_level;
use super::settings::{Settings, boolean};
use meridian_sql_types::error::state;
use crate::session::Execution;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

/// The settings of a session at some time, to which a rollback returns.
#[derive(Clone)]
pub(super) struct Saved {
    settings: Settings,
    context: Arc<Context>,
}

impl EngineSession {
    pub(super) fn saved(&self) -> Saved {
        Saved {
            settings: self.settings.clone(),
            context: self.context.clone(),
        }
    }

    /// Remembers the settings with which the transaction began, before anything changes them.
    pub(super) fn keep_settings(&mut self) {
        if self.settings_before.is_none() {
            self.settings_before = Some(self.saved());
        }
    }

    /// The schema of the session's temporary relations, unless the open transaction has created
    /// it. After a rollback, that number goes to the next object of any user.
    pub(super) fn committed_temporary_schema(&self) -> Option<Oid> {
        let before = self.settings_before.as_ref().map(|saved| &saved.context);
        before.unwrap_or(&self.context).temporary_schema
    }

    pub(super) fn restore(&mut self, saved: Saved) {
        if !Arc::ptr_eq(&saved.context.settings, &self.context.settings) {
            self.report_all();
        }
        (self.settings, self.context) = (saved.settings, saved.context);
    }

    pub(super) async fn show(&mut self, variable: &[Ident]) -> SqlResult<Execution> {
        let name = show_name(variable);
        let rows = match name.as_str() {
            "all" => {
                let all = self.settings.all().into_iter();
                all.map(|(name, value)| vec![Datum::text(name), Datum::text(value), Datum::text("")])
                    .collect()
            }
            "meridian.commit_token" => vec![vec![Datum::text(self.commit_token().await?)]],
            "transaction_isolation" => vec![vec![Datum::text(self.isolation())]],
            "transaction_read_only" if self.begin.read_only => vec![vec![Datum::text("on")]],
            name => vec![vec![Datum::text(self.settings.get(name)?)]],
        };
        Ok(self.rows(rows, "SHOW"))
    }

    pub(super) fn reset(&mut self, reset: &Reset) -> SqlResult<()> {
        match reset {
            Reset::ALL => self.reset_all(),
            Reset::SessionAuthorization => Ok(()),
            Reset::ConfigurationParameter(name) => self.change_setting(&name.to_string(), None),
        }
    }

    /// Gives all settings the values that they had when the client connected.
    fn reset_all(&mut self) -> SqlResult<()> {
        for name in self.settings.changed() {
            self.change_setting(&name, None)?;
        }
        self.local.clear();
        Ok(())
    }

    /// Ends what the session has open, so that a pool can give it to another program.
    pub(super) async fn discard(&mut self, what: &DiscardObject) -> SqlResult<()> {
        if matches!(what, DiscardObject::ALL) {
            if self.is_in_block() {
                let what = "DISCARD ALL cannot run inside a transaction block";
                return Err(SqlError::new(state::ACTIVE_SQL_TRANSACTION, what));
            }
            self.close_cursor(&ast::CloseCursor::All)?;
            self.reset_all()?;
            self.prepared.clear();
            self.locks.leave_all();
        }
        if matches!(what, DiscardObject::ALL | DiscardObject::SEQUENCES) {
            self.sequences = Arc::default();
        }
        if matches!(what, DiscardObject::ALL | DiscardObject::TEMP)
            && let Some(schema) = self.context.temporary_schema
        {
            let text = format!("DROP SCHEMA IF EXISTS pg_temp_{schema} CASCADE");
            Box::pin(self.run_text(&text)).await?;
            Arc::make_mut(&mut self.context).temporary_schema = None;
        }
        Ok(())
    }

    pub(super) fn set(&mut self, set: &Set) -> SqlResult<()> {
        match set {
            Set::SingleAssignment {
                scope,
                variable,
                values,
                ..
            } => {
                let name = variable.to_string().replace('"', "");
                let values: Vec<String> = values.iter().map(set_value).collect();
                let value = values.join(", ");
                let is_default = value.eq_ignore_ascii_case("default");
                let value = (!is_default).then_some(value.as_str());
                if name.eq_ignore_ascii_case("constraints") {
                    return Ok(());
                }
                if matches!(scope, Some(ast::ContextModifier::Local)) {
                    self.wants_block("SET LOCAL");
                    return self.set_local(&name, value);
                }
                self.change_setting(&name, value)
            }
            Set::SetTimeZone { local, value } => {
                let value = time_zone_value(value);
                let is_default = ["default", "local"].contains(&value.to_lowercase().as_str());
                let value = (!is_default).then_some(value.as_str());
                if *local {
                    self.wants_block("SET LOCAL");
                    self.set_local("TimeZone", value)
                } else {
                    self.change_setting("TimeZone", value)
                }
            }
            Set::SetNames { charset_name, .. } => {
                self.change_setting("client_encoding", Some(&charset_name.value))
            }
            Set::SetTransaction {
                snapshot: Some(_), ..
            } => Err(SqlError::unsupported("SET TRANSACTION SNAPSHOT")),
            Set::SetTransaction {
                modes,
                session,
                snapshot: None,
            } => {
                if *session {
                    for mode in modes {
                        match mode {
                            TransactionMode::IsolationLevel(level) => {
                                let level = level.to_string().to_lowercase();
                                self.change_setting("default_transaction_isolation", Some(&level))?;
                            }
                            TransactionMode::AccessMode(mode) => {
                                let value = if *mode == TransactionAccessMode::ReadOnly {
                                    "on"
                                } else {
                                    "off"
                                };
                                self.change_setting("default_transaction_read_only", Some(value))?;
                            }
                        }
                    }
                    return Ok(());
                }
                self.wants_block("SET TRANSACTION");
                self.transaction_modes(modes)
            }
            // Dumps with --disable-triggers ask for the user that the session has anyway.
            Set::SetSessionAuthorization(set)
                if match &set.kind {
                    ast::SetSessionAuthorizationParamKind::Default => true,
                    ast::SetSessionAuthorizationParamKind::User(name) => {
                        meridian_sql_binder::ident(name) == self.context.user
                    }
                } =>
            {
                Ok(())
            }
            Set::SetRole { .. } | Set::SetSessionAuthorization(_) => {
                Err(SqlError::unsupported("changing the user of a session").hint("Log in as the other user."))
            }
            other => Err(SqlError::unsupported(other)),
        }
    }

    /// Changes a setting until the end of the transaction.
    fn set_local(&mut self, name: &str, value: Option<&str>) -> SqlResult<()> {
        let key = name.to_lowercase();
        let old = match self.local.iter().find(|(known, _)| *known == key) {
            Some((_, old)) => old.clone(),
            None => self
                .settings
                .has(name)
                .then(|| self.settings.get(name))
                .transpose()?,
        };
        self.change_setting(name, value)?;
        self.local.push((key, old));
        Ok(())
    }

    /// Changes a setting, and remembers to tell the client.
    pub(super) fn change_setting(&mut self, name: &str, value: Option<&str>) -> SqlResult<()> {
        if let Some(value) = value
            && let Some(mode) = transaction_mode(name, value)
        {
            return self.transaction_modes(&[mode]);
        }
        self.keep_settings();
        if name.eq_ignore_ascii_case("default_transaction_isolation") {
            // It is for later transactions.
            self.isolation = Some(self.level());
        }
        let context = Arc::make_mut(&mut self.context);
        let is_reported = self.settings.set(name, value, context)?;
        context.settings = Arc::new(self.settings.all());
        // This value outlasts the transaction, whatever SET LOCAL has said before.
        self.local.retain(|(known, _)| !known.eq_ignore_ascii_case(name));
        if is_reported {
            let shown = super::SETTINGS
                .iter()
                .find(|setting| setting.name.eq_ignore_ascii_case(name));
            self.changed_settings
                .extend(shown.map(|setting| setting.name.to_owned()));
        }
        Ok(())
    }

    fn report_all(&mut self) {
        let reported = super::SETTINGS
            .iter()
            .filter(|setting| setting.is_reported && !setting.is_fixed);
        self.changed_settings
            .extend(reported.map(|setting| setting.name.to_owned()));
    }

    /// Applies what set_config() was called with.
    pub(super) fn apply_requested_settings(&mut self) -> SqlResult<()> {
        let requests = self.context.take_requests();
        for (name, value, is_local) in requests {
            if is_local {
                self.set_local(&name, Some(&value))?
            } else {
                self.change_setting(&name, Some(&value))?
            }
        }
        Ok(())
    }
}

/// The mode of the running transaction that a setting stands for.
fn transaction_mode(name: &str, value: &str) -> Option<TransactionMode> {
    match name.to_lowercase().as_str() {
        "transaction_isolation" => isolation_level(value).map(TransactionMode::IsolationLevel),
        "transaction_read_only" => {
            let mode = match boolean(value)? {
                true => TransactionAccessMode::ReadOnly,
                false => TransactionAccessMode::ReadWrite,
            };
            Some(TransactionMode::AccessMode(mode))
        }
        _ => None,
    }
}

/// The setting that SHOW names.
pub(super) fn show_name(variable: &[Ident]) -> String {
    let words: Vec<String> = variable.iter().map(|word| word.value.to_lowercase()).collect();
    match words.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        ["time", "zone"] => "timezone".to_owned(),
        ["transaction", "isolation", "level"] => "transaction_isolation".to_owned(),
        ["session", "authorization"] => "session_authorization".to_owned(),
        _ => words.join("."),
    }
}

/// The text of the value in SET TIME ZONE. An interval counts east of UTC, while the same text
/// alone is a POSIX rule, which counts west.
fn time_zone_value(value: &ast::Expr) -> String {
    let text = set_value(value);
    let ast::Expr::Interval(interval) = value else {
        return text;
    };
    match interval.last_field.as_ref().or(interval.leading_field.as_ref()) {
        Some(ast::DateTimeField::Hour) if text.contains(':') => {
            format!("interval '{} hours'", text.split(':').next().unwrap_or_default())
        }
        Some(unit) if text.parse::<f64>().is_ok() => {
            format!("interval '{} {unit}'", text.split('.').next().unwrap_or_default())
        }
        _ => format!("interval '{text}'"),
    }
}

/// The text of a value in SET.
fn set_value(value: &ast::Expr) -> String {
    match value {
        ast::Expr::Value(value) => match &value.value {
            Value::SingleQuotedString(text) | Value::DoubleQuotedString(text) => text.clone(),
            other => other.to_string(),
        },
        ast::Expr::Identifier(name) if name.quote_style.is_none() => name.value.clone(),
        ast::Expr::Interval(interval) => set_value(&interval.value),
        other => other.to_string(),
    }
}
