//! The dates and times that `.datetime()` makes of strings.
//!
//! On its way through a path, such a value is a string that begins with a zero character, which no
//! string of jsonb has. It becomes a real string when it is a result.

use std::cmp::Ordering;

use super::evaluate::{Failure, fail};
use crate::datetime::strictly;
use crate::json::build::iso;
use meridian_sql_types::error::state;
use meridian_sql_types::types::datetime::calendar::SECOND;
use meridian_sql_types::types::{cast, order, text};
use meridian_sql_types::value::Json;
use meridian_sql_types::{Context, Datum, Oid, SqlError};

const INVALID_ARGUMENT: &str = state::INVALID_ARGUMENT_FOR_SQL_JSON_DATETIME_FUNCTION;

/// The forms of ISO 8601 that are tried without a template, besides a lone date.
const DATES: [&str; 3] = ["", "YYYY-MM-DD ", "YYYY-MM-DD\"T\""];
const TIMES: [&str; 2] = ["HH24:MI:SS.US", "HH24:MI:SS"];
const ZONES: [&str; 3] = ["TZH:TZM", "TZH", ""];

/// A date, a time or a timestamp, with the offset that it was written with.
#[derive(Clone, Copy)]
pub struct Moment {
    ty: Oid,
    /// Days for a date, otherwise microseconds.
    local: i64,
    /// Seconds east of UTC.
    offset: i32,
}

/// The text of a real string.
pub fn string(value: &Json) -> Option<&str> {
    match value {
        Json::String(text) if !text.starts_with('\0') => Some(text),
        _ => None,
    }
}

/// `.datetime()`
pub fn read(value: &Json, template: Option<&str>) -> Result<Json, Failure> {
    let Some(text) = string(value) else {
        return fail(
            INVALID_ARGUMENT,
            "jsonpath item method .datetime() can only be applied to a string",
        );
    };
    let found = match template {
        Some(template) => {
            strictly::check_template(template).map_err(Failure::Query)?;
            strictly::read(text, template)
        }
        None => {
            let forms = DATES.iter().flat_map(|date| TIMES.map(|time| [date, time]));
            let forms = forms.flat_map(|[date, time]| ZONES.map(|zone| [date, time, zone].concat()));
            let mut forms = std::iter::once("YYYY-MM-DD".to_owned()).chain(forms);
            forms
                .find_map(|form| strictly::read(text, &form).ok())
                .ok_or_else(|| {
                    SqlError::new(
                        INVALID_ARGUMENT,
                        format!("datetime format is not recognized: \"{text}\""),
                    )
                    .hint("Use a datetime template argument to specify the input data format.")
                })
        }
    };
    let (ty, local, offset) = found.map_err(Failure::Data)?;
    Ok(Json::String(format!("\0{ty} {local} {offset}").into()))
}

impl Moment {
    /// The moment that a value stands for.
    pub fn of(value: &Json) -> Option<Self> {
        let Json::String(text) = value else { return None };
        let mut parts = text.strip_prefix('\0')?.split(' ');
        Some(Self {
            ty: Oid(parts.next()?.parse().ok()?),
            local: parts.next()?.parse().ok()?,
            offset: parts.next()?.parse().ok()?,
        })
    }

    /// What `.type()` says.
    pub fn type_name(self) -> &'static str {
        self.ty.built_in().map_or("", |ty| ty.sql_name)
    }

    fn datum(self) -> Datum {
        match self.ty {
            Oid::DATE => Datum::Date(self.local as i32),
            Oid::TIME => Datum::Time(self.local),
            Oid::TIMETZ => Datum::TimeTz(self.local, -self.offset),
            Oid::TIMESTAMP => Datum::Timestamp(self.local),
            _ => Datum::TimestampTz(self.local - i64::from(self.offset) * SECOND),
        }
    }

    /// The string in the form of ISO 8601.
    pub fn to_json(self) -> Json {
        let (ty, has_zone) = match self.ty {
            Oid::TIMETZ => (Oid::TIME, true),
            Oid::TIMESTAMPTZ => (Oid::TIMESTAMP, true),
            ty => (ty, false),
        };
        let written = text::to_string(&Self { ty, ..self }.datum(), ty.into(), &Context::default());
        let mut written = iso(&written);
        if has_zone {
            let (sign, minutes) = (if self.offset < 0 { '-' } else { '+' }, self.offset.abs() / 60);
            let before_era = written.trim_end_matches(" BC").len();
            written.insert_str(
                before_era,
                &format!("{sign}{:02}:{:02}", minutes / 60, minutes % 60),
            );
        }
        Json::String(written.into())
    }

    /// `None` if only one has a date. `zone`: the session, if its time zone may be used.
    pub fn compare(self, other: Self, zone: Option<&Context>) -> Result<Option<Ordering>, Failure> {
        let families: [&[Oid]; 2] = [
            &[Oid::DATE, Oid::TIMESTAMP, Oid::TIMESTAMPTZ],
            &[Oid::TIME, Oid::TIMETZ],
        ];
        let places =
            |family: &[Oid]| Some([self, other].map(|side| family.iter().position(|ty| *ty == side.ty)));
        let Some([Some(own), Some(others)]) =
            families.into_iter().filter_map(places).find(|at| at[0].is_some())
        else {
            return Ok(None);
        };
        if own > others {
            return Ok(other.compare(self, zone)?.map(Ordering::reverse));
        }
        if own == others {
            return Ok(Some(order::compare(&self.datum(), &other.datum())));
        }
        if zone.is_none() && other.ty != Oid::TIMESTAMP {
            let [from, to] = [self, other].map(|side| side.ty.built_in().map_or("", |ty| ty.name));
            let message = format!("cannot convert value from {from} to {to} without time zone usage");
            let error = SqlError::no_feature(message);
            return Err(Failure::Query(
                error.hint("Use *_tz() function for time zone support."),
            ));
        }
        let convert =
            |context: &Context| cast::cast(self.datum(), self.ty.into(), other.ty.into(), true, context);
        Ok(Some(
            match zone.map_or_else(|| convert(&Context::default()), convert) {
                Ok(converted) => order::compare(&converted, &other.datum()),
                // It is beyond all timestamps.
                Err(_) => self.local.cmp(&0),
            },
        ))
    }
}
