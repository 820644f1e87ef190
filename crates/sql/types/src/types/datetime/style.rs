//! The settings DateStyle and IntervalStyle.

use std::fmt;

use super::field_order::FieldOrder;
use crate::{SqlError, SqlResult};

/// How dates and timestamps are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DateFormat {
    /// `2025-06-30 08:15:00+02`
    #[default]
    Iso,
    /// `06/30/2025 08:15:00 CEST`
    Sql,
    /// `Mon Jun 30 08:15:00 2025 CEST`
    Postgres,
    /// `30.06.2025 08:15:00 CEST`
    German,
}

const FORMATS: [(&str, DateFormat); 5] = [
    ("ISO", DateFormat::Iso),
    ("SQL", DateFormat::Sql),
    ("Postgres", DateFormat::Postgres),
    ("PostgreSQL", DateFormat::Postgres),
    ("German", DateFormat::German),
];

/// The setting DateStyle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DateStyle {
    /// For output.
    pub format: DateFormat,
    /// For ambiguous input, and for the formats SQL and Postgres.
    pub order: FieldOrder,
}

impl DateStyle {
    /// The style after `SET DateStyle`. The part that the value does not name stays.
    pub fn changed(mut self, value: &str) -> SqlResult<Self> {
        let invalid = |detail: String| {
            let what = format!("invalid value for parameter \"DateStyle\": \"{value}\"");
            SqlError::invalid_value(what).detail(detail)
        };
        let (mut format, mut order) = (None, None);
        for word in value
            .split_terminator(',')
            .map(|word| word.trim().trim_matches('"'))
        {
            let conflicts =
                if let Some((_, new)) = FORMATS.iter().find(|(name, _)| name.eq_ignore_ascii_case(word)) {
                    format.replace(*new).is_some_and(|old| old != *new)
                } else if let Some(new) = FieldOrder::named(word) {
                    order.replace(new).is_some_and(|old| old != new)
                } else if word.eq_ignore_ascii_case("default") {
                    self = Self::default();
                    false
                } else {
                    return Err(invalid(format!(
                        "Unrecognized key word: \"{}\".",
                        word.to_ascii_lowercase()
                    )));
                };
            if conflicts {
                return Err(invalid("Conflicting \"datestyle\" specifications.".to_owned()));
            }
        }
        let implied = (format == Some(DateFormat::German)).then_some(FieldOrder::Dmy);
        Ok(Self {
            format: format.unwrap_or(self.format),
            order: order.or(implied).unwrap_or(self.order),
        })
    }
}

impl fmt::Display for DateStyle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let format = FORMATS.iter().find(|(_, format)| *format == self.format);
        let order = match self.order {
            FieldOrder::Mdy => "MDY",
            FieldOrder::Dmy => "DMY",
            FieldOrder::Ymd => "YMD",
        };
        write!(f, "{}, {order}", format.map_or("", |(name, _)| name))
    }
}

/// The setting IntervalStyle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IntervalStyle {
    /// `2 days 05:00:00`
    #[default]
    Postgres,
    /// `@ 2 days 5 hours`
    PostgresVerbose,
    /// `2 5:00:00`. In input, a single leading sign applies to all fields.
    SqlStandard,
    /// `P2DT5H`
    Iso8601,
}

impl IntervalStyle {
    /// The style with this name, in any case.
    pub fn named(name: &str) -> Option<Self> {
        match name.to_ascii_lowercase().as_str() {
            "postgres" => Some(Self::Postgres),
            "postgres_verbose" => Some(Self::PostgresVerbose),
            "sql_standard" => Some(Self::SqlStandard),
            "iso_8601" => Some(Self::Iso8601),
            _ => None,
        }
    }
}
