//! The settings of a session.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::tz::TimeZone;

use super::limits;
use meridian_sql_types::error::state;
use meridian_sql_types::types::datetime::field_order::FieldOrder;
use meridian_sql_types::types::datetime::zone;
use meridian_sql_types::{Context, SqlError, SqlResult};

/// A setting: its name as it is shown, its default, and whether clients are told about changes.
pub struct Setting {
    /// Its name.
    pub name: &'static str,
    /// Its value in a new session.
    pub default: &'static str,
    /// Whether clients are told about changes.
    pub is_reported: bool,
    /// Whether SET can change it.
    pub is_fixed: bool,
}

const fn setting(name: &'static str, default: &'static str) -> Setting {
    Setting {
        name,
        default,
        is_reported: false,
        is_fixed: false,
    }
}

const fn reported(name: &'static str, default: &'static str) -> Setting {
    Setting {
        name,
        default,
        is_reported: true,
        is_fixed: false,
    }
}

const fn fixed(name: &'static str, default: &'static str, is_reported: bool) -> Setting {
    Setting {
        name,
        default,
        is_reported,
        is_fixed: true,
    }
}

/// All settings. Those without an effect exist because programs set them.
pub const SETTINGS: &[Setting] = &[
    reported("application_name", ""),
    setting("backslash_quote", "safe_encoding"),
    setting("bytea_output", "hex"),
    setting("check_function_bodies", "on"),
    reported("client_encoding", "UTF8"),
    setting("client_min_messages", "notice"),
    reported("DateStyle", "ISO, MDY"),
    setting("default_table_access_method", "heap"),
    setting("default_tablespace", ""),
    setting("default_toast_compression", "pglz"),
    setting("default_transaction_deferrable", "off"),
    setting("default_transaction_isolation", "repeatable read"),
    reported("default_transaction_read_only", "off"),
    setting("extra_float_digits", "1"),
    setting("idle_in_transaction_session_timeout", "0"),
    setting("idle_session_timeout", "0"),
    fixed("in_hot_standby", "off", true),
    fixed("integer_datetimes", "on", true),
    reported("IntervalStyle", "postgres"),
    fixed("is_superuser", "on", true),
    setting("jit", "off"),
    fixed("lc_collate", "C", false),
    fixed("lc_ctype", "C.UTF-8", false),
    setting("lc_messages", "C"),
    setting("lc_monetary", "C"),
    setting("lc_numeric", "C"),
    setting("lc_time", "C"),
    setting("lock_timeout", "0"),
    setting("maintenance_work_mem", "65536kB"),
    fixed("max_identifier_length", "63", false),
    fixed("max_index_keys", "32", false),
    setting("quote_all_identifiers", "off"),
    setting("row_security", "on"),
    setting("search_path", "\"$user\", public"),
    fixed("server_encoding", "UTF8", true),
    fixed("server_version", "15.0", true),
    fixed("server_version_num", "150000", false),
    reported("session_authorization", ""),
    setting("standard_conforming_strings", "on"),
    setting("statement_timeout", "0"),
    setting("synchronize_seqscans", "on"),
    setting("synchronous_commit", "on"),
    reported("TimeZone", "UTC"),
    setting("transaction_deferrable", "off"),
    setting("transaction_isolation", "repeatable read"),
    setting("transaction_read_only", "off"),
    setting("transaction_timeout", "0"),
    setting("work_mem", "4096kB"),
    setting("xmloption", "content"),
];

const ISOLATION_LEVELS: [&str; 4] = [
    "serializable",
    "repeatable read",
    "read committed",
    "read uncommitted",
];

/// The settings of a session. Names are kept in lower case.
#[derive(Clone, Debug, Default)]
pub(crate) struct Settings {
    /// Each transaction keeps those from before it.
    values: Arc<BTreeMap<String, String>>,
    /// Those that the client sent when it connected. RESET returns to them.
    initial: Arc<BTreeMap<String, String>>,
}

/// The setting with this name.
fn find(name: &str) -> Option<&'static Setting> {
    SETTINGS
        .iter()
        .find(|setting| setting.name.eq_ignore_ascii_case(name))
}

fn invalid(name: &str, value: &str) -> SqlError {
    let what = format!("invalid value for parameter \"{name}\": \"{value}\"");
    SqlError::new(state::INVALID_PARAMETER_VALUE, what)
}

impl Settings {
    /// The value of a setting.
    pub(crate) fn get(&self, name: &str) -> SqlResult<String> {
        let name = name.to_lowercase();
        let name = if name == "time zone" {
            "timezone".to_owned()
        } else {
            name
        };
        if let Some(value) = self.values.get(&name) {
            return Ok(value.clone());
        }
        find(&name)
            .map(|setting| setting.default.to_owned())
            .ok_or_else(|| unrecognized(&name))
    }

    /// The value of a setting that exists. `name`: in lower case.
    pub(crate) fn text(&self, name: &str) -> &str {
        match self.values.get(name) {
            Some(value) => value,
            None => find(name).map_or("", |setting| setting.default),
        }
    }

    /// Whether a setting was set to this value. `name`: in lower case.
    pub(crate) fn is(&self, name: &str, value: &str) -> bool {
        self.values.get(name).is_some_and(|known| known == value)
    }

    /// Lets RESET return to the present values.
    pub(crate) fn keep_as_initial(&mut self) {
        self.initial = self.values.clone();
    }

    /// The settings that differ from when the client connected, as far as SET can change them.
    pub(crate) fn changed(&self) -> Vec<String> {
        let names: BTreeSet<&String> = self.values.keys().chain(self.initial.keys()).collect();
        let changed = names.into_iter().filter(|name| {
            self.values.get(*name) != self.initial.get(*name)
                && find(name).is_none_or(|setting| !setting.is_fixed)
        });
        changed.cloned().collect()
    }

    /// Whether a value was set.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.values.contains_key(&name.to_lowercase())
    }

    /// Tells clients whether the user may do everything.
    pub(crate) fn set_superuser(&mut self, is_superuser: bool) {
        let value = if is_superuser { "on" } else { "off" };
        Arc::make_mut(&mut self.values).insert("is_superuser".to_owned(), value.to_owned());
    }

    /// All settings with their values.
    pub(crate) fn all(&self) -> BTreeMap<String, String> {
        let defaults = SETTINGS
            .iter()
            .map(|setting| (setting.name.to_owned(), setting.default.to_owned()));
        let mut all: BTreeMap<String, String> = defaults.collect();
        for (name, value) in &*self.values {
            let shown = find(name).map_or_else(|| name.clone(), |setting| setting.name.to_owned());
            all.insert(shown, value.clone());
        }
        all
    }

    /// Changes a setting; without a value, to that with which the client has connected, or its
    /// default. Returns whether clients are told.
    pub(crate) fn set(&mut self, name: &str, value: Option<&str>, context: &mut Context) -> SqlResult<bool> {
        let key = name.to_lowercase();
        let initial = self.initial.clone();
        let value = value.or_else(|| initial.get(&key).map(String::as_str));
        let Some(setting) = find(&key) else {
            // Programs may keep values of their own under a name with a point.
            if !key.contains('.') {
                return Err(unrecognized(name));
            }
            if key == limits::SETTING {
                limits::check_value(value.unwrap_or_default())?;
            }
            match value {
                Some(value) => Arc::make_mut(&mut self.values).insert(key, value.to_owned()),
                None => Arc::make_mut(&mut self.values).remove(&key),
            };
            return Ok(false);
        };
        if setting.is_fixed {
            let what = format!("parameter \"{}\" cannot be changed", setting.name);
            return Err(SqlError::new("55P02", what));
        }
        let value = match (value, key.as_str()) {
            (Some(value), "session_authorization") if value != context.user => {
                return Err(
                    SqlError::unsupported("changing the user of a session").hint("Log in as the other user.")
                );
            }
            (Some(value), "timezone") => {
                let (zone, shown) = time_zone(value)?;
                context.time_zone = zone;
                context.time_zone_name.clone_from(&shown);
                shown
            }
            (None, "timezone") => {
                context.time_zone = TimeZone::UTC;
                "UTC".clone_into(&mut context.time_zone_name);
                "UTC".to_owned()
            }
            (value, "client_encoding") => {
                let value = value.unwrap_or("UTF8");
                let plain: String = value.chars().filter(char::is_ascii_alphanumeric).collect();
                let plain = plain.to_uppercase();
                if !["UTF8", "UNICODE", "SQLASCII"].contains(&plain.as_str()) {
                    return Err(invalid("client_encoding", value).hint("Texts are always in UTF-8."));
                }
                "UTF8".to_owned()
            }
            (value, "datestyle") => {
                date_style(value.unwrap_or("ISO, MDY"), FieldOrder::of(context))?.to_owned()
            }
            (value, "intervalstyle") => {
                let value = value.unwrap_or("postgres");
                if !value.eq_ignore_ascii_case("postgres") {
                    return Err(SqlError::unsupported(format!("the interval style {value}")));
                }
                "postgres".to_owned()
            }
            (value, "standard_conforming_strings") => {
                if value.is_some_and(|value| boolean(value) == Some(false)) {
                    return Err(SqlError::unsupported("standard_conforming_strings = off"));
                }
                "on".to_owned()
            }
            (value, "bytea_output") => {
                let value = value.unwrap_or("hex").to_lowercase();
                if !["hex", "escape"].contains(&value.as_str()) {
                    return Err(invalid("bytea_output", &value).hint("Available values: escape, hex."));
                }
                context.bytea_escape = value == "escape";
                value
            }
            (Some(value), "default_transaction_isolation" | "transaction_isolation") => {
                let level = value.to_lowercase();
                if !ISOLATION_LEVELS.contains(&level.as_str()) {
                    let levels = ISOLATION_LEVELS.join(", ");
                    return Err(invalid(setting.name, value).hint(format!("Available values: {levels}.")));
                }
                level
            }
            (value, "extra_float_digits") => {
                let digits: i32 = value
                    .unwrap_or("1")
                    .parse()
                    .map_err(|_| invalid(name, value.unwrap_or_default()))?;
                context.extra_float_digits = digits.clamp(-15, 3);
                context.extra_float_digits.to_string()
            }
            (
                Some(value),
                "statement_timeout"
                | "lock_timeout"
                | "idle_in_transaction_session_timeout"
                | "idle_session_timeout"
                | "transaction_timeout",
            ) => {
                let millis = milliseconds(value).ok_or_else(|| invalid(name, value))?;
                shown_time(millis)
            }
            (Some(value), _) if ["on", "off"].contains(&setting.default) => {
                let value = boolean(value).ok_or_else(|| {
                    let what = format!("parameter \"{}\" requires a Boolean value", setting.name);
                    SqlError::new(state::INVALID_PARAMETER_VALUE, what)
                })?;
                if value { "on".to_owned() } else { "off".to_owned() }
            }
            (Some(value), _) => value.to_owned(),
            (None, _) => {
                Arc::make_mut(&mut self.values).remove(&key);
                return Ok(setting.is_reported);
            }
        };
        Arc::make_mut(&mut self.values).insert(key, value);
        Ok(setting.is_reported)
    }

    /// A time in milliseconds.
    pub(crate) fn millis(&self, name: &str) -> u64 {
        milliseconds(self.text(name)).unwrap_or(0)
    }
}

fn unrecognized(name: &str) -> SqlError {
    let what = format!("unrecognized configuration parameter \"{name}\"");
    SqlError::new(state::UNDEFINED_OBJECT, what)
}

/// The value of DateStyle after SET. The order of fields stays unless `value` names one.
fn date_style(value: &str, present: FieldOrder) -> SqlResult<&'static str> {
    let mut named = None;
    let mut otherwise = present;
    for word in value.split(',').map(|word| word.trim().trim_matches('"')) {
        match (word.to_uppercase().as_str(), FieldOrder::named(word)) {
            ("ISO", _) => {}
            ("DEFAULT", _) => otherwise = FieldOrder::Mdy,
            ("SQL" | "POSTGRES" | "GERMAN", _) => {
                return Err(SqlError::unsupported(format!("the date style {word}"))
                    .hint("Dates are always written in ISO format."));
            }
            (_, Some(order)) if named.is_none_or(|named| named == order) => named = Some(order),
            (_, Some(_)) => {
                return Err(invalid("DateStyle", value).detail("Conflicting \"datestyle\" specifications."));
            }
            _ => return Err(invalid("DateStyle", value).hint("Use ISO, and one of MDY, DMY and YMD.")),
        }
    }
    Ok(named.unwrap_or(otherwise).date_style())
}

/// The value of a text that means true or false.
pub(crate) fn boolean(value: &str) -> Option<bool> {
    match value.to_lowercase().as_str() {
        "on" | "true" | "yes" | "1" | "t" | "y" => Some(true),
        "off" | "false" | "no" | "0" | "f" | "n" => Some(false),
        _ => None,
    }
}

/// The milliseconds of a text such as `500`, `5s` or `1min`.
fn milliseconds(value: &str) -> Option<u64> {
    let value = value.trim();
    let digits = value.find(|c: char| !c.is_ascii_digit()).unwrap_or(value.len());
    let (number, unit) = value.split_at(digits);
    let factor = match unit.trim() {
        "" | "ms" => 1,
        "s" => 1_000,
        "min" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => return None,
    };
    number
        .parse::<u64>()
        .ok()?
        .checked_mul(factor)
        .filter(|millis| *millis <= i32::MAX.unsigned_abs().into())
}

fn shown_time(millis: u64) -> String {
    match millis {
        0 => "0".to_owned(),
        _ if millis.is_multiple_of(3_600_000) => format!("{}h", millis / 3_600_000),
        _ if millis.is_multiple_of(60_000) => format!("{}min", millis / 60_000),
        _ if millis.is_multiple_of(1_000) => format!("{}s", millis / 1_000),
        _ => format!("{millis}ms"),
    }
}

/// The time zone that a text names, and its name.
fn time_zone(value: &str) -> SqlResult<(TimeZone, String)> {
    let value = value.trim();
    let value = value
        .strip_prefix('\'')
        .map_or(value, |quoted| quoted.trim_matches('\''));
    let is_default = ["utc", "default", "local"]
        .iter()
        .any(|name| value.eq_ignore_ascii_case(name));
    match is_default {
        true => Ok((TimeZone::UTC, "UTC".to_owned())),
        false => zone::for_session(value),
    }
}
