//! Settings with a syntax of their own, and those that have a field in the context.

use jiff::tz::TimeZone;

use super::definition::{List, Setting, ValueType};
use crate::charset::Charset;
use crate::error::state;
use crate::types::datetime::style::IntervalStyle;
use crate::types::datetime::zone;
use crate::types::text::truncate_name;
use crate::types::text_search::configurations;
use crate::{Context, Oid, SqlError, SqlResult, tenant};

/// Checks a value that suits the type of its setting, and returns its canonical form.
pub(super) fn canonical(context: &Context, setting: &Setting, value: String) -> SqlResult<String> {
    if setting.ty == ValueType::Text(Some(List::Identifiers)) && identifiers(&value).is_none() {
        return Err(setting.invalid(&value).detail("List syntax is invalid."));
    }
    let is_tablespace = |name: &String| ["", "pg_default"].contains(&name.as_str());
    match setting.name {
        "application_name" => {
            let printable = |byte: u8| {
                if (b' '..=b'~').contains(&byte) {
                    char::from(byte)
                } else {
                    '?'
                }
            };
            Ok(truncate_name(&value).bytes().map(printable).collect())
        }
        "client_encoding" => client_encoding(setting, &value),
        "DateStyle" => Ok(context.date_style.changed(&value)?.to_string()),
        "TimeZone" => Ok(time_zone(&value)?.1),
        "default_table_access_method" if value != "heap" => Err(setting
            .invalid(&value)
            .hint("The only table access method is heap.")),
        "default_text_search_config" => match configurations::find(&value, Oid::REGCONFIG) {
            Ok(oid) => Ok(format!(
                "pg_catalog.{}",
                configurations::name_of(oid, Oid::REGCONFIG).unwrap_or(value)
            )),
            Err(error) if error.code == state::FEATURE_NOT_SUPPORTED => Err(error),
            Err(_) => Err(setting.invalid(&value)),
        },
        "default_tablespace" if !is_tablespace(&value) => {
            Err(setting.invalid(&value).hint("The only tablespace is pg_default."))
        }
        "temp_tablespaces" if !identifiers(&value).iter().flatten().all(is_tablespace) => {
            Err(SqlError::undefined_object("tablespace", value))
        }
        "lc_messages" | "lc_monetary" | "lc_numeric" | "lc_time" if !is_locale(&value) => {
            Err(setting.invalid(&value))
        }
        "plpgsql.extra_errors" | "plpgsql.extra_warnings" if !are_extra_checks(&value) => Err(setting
            .invalid(&value)
            .hint(format!("Use none, all, or some of {}.", EXTRA_CHECKS.join(", ")))),
        "role" | "session_authorization" => context.check_user(setting.name, &value).map(|()| value),
        _ => Ok(value),
    }
}

/// Updates the field that holds a setting in parsed form, if there is one.
pub(super) fn apply(context: &mut Context, name: &str, value: &str) -> SqlResult<()> {
    match name {
        "array_nulls" => context.array_nulls = value == "on",
        "bytea_output" => context.bytea_escape = value == "escape",
        "client_encoding" => {
            let charset = Charset::named(value).unwrap_or_default();
            context.client_encoding = charset.unconverted_if(context.client_encoding.is_unconverted());
        }
        "datestyle" => context.date_style = context.date_style.changed(value)?,
        "extra_float_digits" => context.extra_float_digits = value.parse().unwrap_or(1),
        "intervalstyle" => context.interval_style = IntervalStyle::named(value).unwrap_or_default(),
        "meridian.trace_commits" => context.trace_commits = value == "on",
        "seed" => context.random.set_seed(value.parse().unwrap_or(0.0)),
        "timezone" => (context.time_zone, context.time_zone_name) = time_zone(value)?,
        "track_counts" => context.track_counts = value == "on",
        _ if tenant::is_limit(name)
            && context.memory.tenant().is_some()
            && value != context.settings.text(name) =>
        {
            let what = format!("parameter \"{name}\" cannot be set after connection start");
            return Err(SqlError::new(state::CANT_CHANGE_RUNTIME_PARAM, what)
                .hint("Use ALTER ROLE … SET or ALTER DATABASE … SET, and connect again."));
        }
        _ => {}
    }
    Ok(())
}

fn client_encoding(setting: &Setting, value: &str) -> SqlResult<String> {
    let charset = Charset::named(value).ok_or_else(|| setting.invalid(value))?;
    Ok(charset.supported()?.name().to_owned())
}

const EXTRA_CHECKS: [&str; 3] = ["shadowed_variables", "strict_multi_assignment", "too_many_rows"];

fn are_extra_checks(list: &str) -> bool {
    let list = list.to_ascii_lowercase();
    matches!(&*list, "" | "all" | "none") || list.split(',').all(|word| EXTRA_CHECKS.contains(&word.trim()))
}

/// Whether a text has the form of a locale's name. No list of the machine is read, so that all
/// nodes agree.
fn is_locale(name: &str) -> bool {
    let name = name.split(['.', '@']).next().unwrap_or_default();
    let parts = name.split_once(['_', '-']);
    ["", "C", "POSIX"].contains(&name)
        || parts.is_some_and(|(_, territory)| territory.starts_with(|c: char| c.is_ascii_uppercase()))
}

/// The time zone that a text names, and its name.
fn time_zone(value: &str) -> SqlResult<(TimeZone, String)> {
    // Some drivers quote the value in the startup message.
    let value = value.trim();
    let value = value
        .strip_prefix('\'')
        .map_or(value, |quoted| quoted.trim_matches('\''));
    match value.eq_ignore_ascii_case("utc") {
        true => Ok((TimeZone::UTC, "UTC".to_owned())),
        false => zone::for_session(value),
    }
}

/// The names in a list with commas: unquoted, or else in lower case. `None`: it is malformed.
pub(super) fn identifiers(list: &str) -> Option<Vec<String>> {
    let (mut names, mut rest) = (Vec::new(), list.trim());
    while !rest.is_empty() {
        if !names.is_empty() {
            rest = rest.strip_prefix(',')?.trim_start();
        }
        let mut parts = Vec::new();
        while let Some(quoted) = rest.strip_prefix('"') {
            let (part, after) = quoted.split_once('"')?;
            parts.push(part);
            rest = after;
        }
        let mut name = parts.join("\"");
        if parts.is_empty() {
            let end = rest
                .find(|c: char| c == ',' || c.is_whitespace())
                .unwrap_or(rest.len());
            let (word, after) = (end > 0).then(|| rest.split_at(end))?;
            (name, rest) = (word.to_ascii_lowercase(), after);
        }
        names.push(truncate_name(&name).to_owned());
        rest = rest.trim_start();
    }
    Some(names)
}
