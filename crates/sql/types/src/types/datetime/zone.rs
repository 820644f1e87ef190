//! Time zones: offsets at an instant and at a local time, and the names that texts use for them.

use std::sync::LazyLock;

use jiff::Timestamp;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone, TimeZoneDatabase};

use super::abbreviations::{self, Meaning};
use super::calendar::{DAY, SECOND, UNIX_EPOCH_DAYS};
use super::interval::{self, Range};
use super::style::IntervalStyle;
use super::write::offset as write_offset;
use crate::limits;
use crate::{SqlError, SqlResult};

/// The Gregorian calendar, with its weekdays, repeats after 400 years. So do the rules of time
/// zones.
const CYCLE_SECONDS: i64 = 146_097 * 86_400;
/// jiff ends with year 9999.
const LAST_SECOND: i64 = 253_000_000_000;

/// The bundled time zone database. Those of the machines could differ between nodes, or be missing.
static DATABASE: LazyLock<TimeZoneDatabase> = LazyLock::new(TimeZoneDatabase::bundled);

/// All time zones that have a name, with that name.
pub fn all() -> impl Iterator<Item = (String, TimeZone)> {
    let names = DATABASE.available();
    names.filter_map(|name| Some((name.to_string(), DATABASE.get(name.as_str()).ok()?)))
}

/// A time zone as a text names it.
#[derive(Clone, Debug)]
pub enum Zone {
    /// A fixed offset: seconds east of UTC.
    Fixed(i32),
    /// A time zone with rules.
    Rules(TimeZone),
    /// An abbreviation whose meaning has changed, in upper case, with the time zone that uses it.
    Abbreviation(String, TimeZone),
}

impl Zone {
    /// The time zone with this name, abbreviation or POSIX rule, in any case.
    pub fn named(name: &str) -> Option<Self> {
        Self::abbreviated(&name.to_ascii_lowercase()).or_else(|| Self::region(name))
    }

    /// The same, or the error for a name that is unknown.
    pub fn find(name: &str) -> SqlResult<Self> {
        Self::named(limits::TIME_ZONE.check(name)?).ok_or_else(|| unknown(name))
    }

    /// The time zone with this abbreviation, which is in lower case.
    pub fn abbreviated(abbreviation: &str) -> Option<Self> {
        match abbreviations::find(abbreviation)? {
            Meaning::Offset(seconds) => Some(Self::Fixed(seconds)),
            Meaning::Place(name) => {
                let zone = DATABASE.get(name).ok()?;
                Some(Self::Abbreviation(abbreviation.to_ascii_uppercase(), zone))
            }
        }
    }

    /// The time zone with this full name or POSIX rule, in any case.
    pub fn region(name: &str) -> Option<Self> {
        DATABASE.get(name).ok().or_else(|| posix(name)).map(Self::Rules)
    }

    /// The offset at an instant, in seconds east of UTC.
    pub fn offset_at(&self, utc: i64) -> i32 {
        match self {
            Self::Fixed(seconds) => *seconds,
            Self::Rules(zone) => offset_at(zone, utc),
            Self::Abbreviation(name, zone) => {
                abbreviation_offset(name, zone, utc).unwrap_or_else(|| offset_at(zone, utc))
            }
        }
    }

    /// The offset at a local time, in seconds east of UTC.
    pub fn offset_of(&self, local: i64) -> i32 {
        match self {
            Self::Fixed(seconds) => *seconds,
            Self::Rules(zone) => offset_of(zone, local),
            Self::Abbreviation(name, zone) => {
                let offset = offset_of(zone, local);
                let utc = local.saturating_sub(i64::from(offset) * SECOND);
                abbreviation_offset(name, zone, utc).unwrap_or(offset)
            }
        }
    }

    /// The offset, if it has never changed.
    pub fn only_offset(&self) -> Option<i32> {
        match self {
            Self::Fixed(seconds) => Some(*seconds),
            Self::Rules(zone) => {
                let is_fixed = zone.preceding(Timestamp::MAX).next().is_none();
                is_fixed.then(|| offset_at(zone, 0))
            }
            Self::Abbreviation(..) => None,
        }
    }
}

/// The error for the name of a time zone that is unknown.
pub fn unknown(name: &str) -> SqlError {
    SqlError::invalid_value(format!("time zone \"{name}\" not recognized"))
}

/// The time zone that `SET TimeZone` means, and its name as `SHOW TimeZone` writes it. A number
/// counts hours east of UTC, and so does `interval '…'`. Abbreviations are no names here.
pub fn for_session(value: &str) -> SqlResult<(TimeZone, String)> {
    limits::TIME_ZONE.check(value)?;
    let invalid =
        || SqlError::invalid_value(format!("invalid value for parameter \"TimeZone\": \"{value}\""));
    let seconds = match quoted_interval(value) {
        Some(text) => {
            let interval =
                interval::read(text, Range::of(-1).0, IntervalStyle::Postgres).map_err(|_| invalid())??;
            if interval.months != 0 || interval.days != 0 {
                let unit = if interval.months != 0 { "months" } else { "days" };
                return Err(invalid().detail(format!("Cannot specify {unit} in time zone interval.")));
            }
            Some(i32::try_from(interval.micros / SECOND).unwrap_or(i32::MAX))
        }
        None => {
            let hours = value.trim().parse::<f64>().ok().filter(|hours| hours.is_finite());
            hours.map(|hours| (hours * 3600.0) as i32)
        }
    };
    if let Some(seconds) = seconds {
        let out_of_range = || invalid().detail("UTC timezone offset is out of range.");
        let zone = Offset::from_seconds(seconds)
            .map_err(|_| out_of_range())?
            .to_time_zone();
        let mut offset = String::new();
        write_offset(seconds, &mut offset).map_err(|_| out_of_range())?;
        // The name is a rule, which counts west of UTC.
        let sign = if seconds < 0 { '+' } else { '-' };
        let name = format!("<{offset}>{sign}{}", offset.trim_start_matches(['+', '-']));
        return Ok((zone, name));
    }
    if let Ok(zone) = DATABASE.get(value) {
        let name = zone.iana_name().unwrap_or(value).to_owned();
        return Ok((zone, name));
    }
    let zone = posix(value).ok_or_else(invalid)?;
    Ok((zone, value.to_ascii_uppercase()))
}

/// The text within `interval '…'`.
fn quoted_interval(value: &str) -> Option<&str> {
    let (word, rest) = value.split_at_checked("interval".len())?;
    let text = rest.trim_start().strip_prefix('\'')?.strip_suffix('\'')?;
    word.eq_ignore_ascii_case("interval").then_some(text)
}

/// Moves microseconds since 2000 into the range of jiff by whole cycles of the calendar.
fn instant(micros: i64) -> Timestamp {
    let seconds = micros.div_euclid(SECOND) + UNIX_EPOCH_DAYS * (DAY / SECOND);
    let cycles = ((seconds - LAST_SECOND).max(0) + CYCLE_SECONDS - 1) / CYCLE_SECONDS;
    Timestamp::from_second(seconds - cycles * CYCLE_SECONDS).unwrap_or_default()
}

/// The offset of a time zone at an instant, in seconds east of UTC.
pub fn offset_at(zone: &TimeZone, utc: i64) -> i32 {
    zone.to_offset(instant(utc)).seconds()
}

/// The abbreviation that a time zone uses at an instant.
pub fn abbreviation_at(zone: &TimeZone, utc: i64) -> String {
    zone.to_offset_info(instant(utc))
        .abbreviation()
        .trim_start_matches('x')
        .replace('c', ":")
}

/// Whether a time zone has daylight saving time at an instant.
pub fn is_summer_at(zone: &TimeZone, utc: i64) -> bool {
    zone.to_offset_info(instant(utc)).dst().is_dst()
}

/// The offset of a time zone at a local time. A time that was skipped counts as before the change,
/// a time that came twice as the second one.
pub fn offset_of(zone: &TimeZone, local: i64) -> i32 {
    let local = Offset::UTC.to_datetime(instant(local));
    match zone.to_ambiguous_timestamp(local).offset() {
        AmbiguousOffset::Unambiguous { offset } => offset.seconds(),
        AmbiguousOffset::Gap { before, .. } => before.seconds(),
        AmbiguousOffset::Fold { after, .. } => after.seconds(),
    }
}

/// The offset that an abbreviation had in a time zone at an instant, or last before it, or first
/// after it.
fn abbreviation_offset(name: &str, zone: &TimeZone, utc: i64) -> Option<i32> {
    // Rules that go on for ever repeat their abbreviations every year.
    const MAX_TRANSITIONS: usize = 400;
    let instant = instant(utc);
    let now = zone.to_offset_info(instant);
    if now.abbreviation() == name {
        return Some(now.offset().seconds());
    }
    let before = zone.preceding(instant).take(MAX_TRANSITIONS);
    let after = zone.following(instant).take(MAX_TRANSITIONS);
    before
        .chain(after)
        .find(|change| change.abbreviation() == name)
        .map(|change| change.offset().seconds())
}

/// A time zone from a rule such as `EST5EDT` or `<+03>-3`. PostgreSQL also takes rules without a
/// name, and gives those without dates for daylight saving time the ones of the USA.
fn posix(rule: &str) -> Option<TimeZone> {
    let rule = rule.to_ascii_uppercase();
    let name_length = match rule.strip_prefix('<') {
        Some(quoted) => quoted.find('>')? + 2,
        None => rule.find(|c: char| c.is_ascii_digit() || "+-,".contains(c))?,
    };
    let (name, rest) = rule.split_at_checked(name_length)?;
    let offset_length = rest
        .find(|c: char| !(c.is_ascii_digit() || "+-:".contains(c)))
        .unwrap_or(rest.len());
    let (offset, summer) = rest.split_at_checked(offset_length)?;
    if offset.is_empty() {
        return None;
    }
    let has_dates = summer.is_empty() || summer.contains(',');
    let dates = if has_dates { "" } else { ",M3.2.0,M11.1.0" };
    let summer_length = summer
        .find(|c: char| c.is_ascii_digit() || "+-,".contains(c))
        .filter(|_| !summer.starts_with('<'))
        .unwrap_or(summer.len());
    let (summer, rest) = summer.split_at_checked(summer_length)?;
    let summer = if summer.is_empty() {
        String::new()
    } else {
        long_name(summer)
    };
    TimeZone::posix(&format!("{}{offset}{summer}{rest}{dates}", long_name(name))).ok()
}

/// jiff wants names of at least three characters, without the colon of `<+05:30>`. Rules are in
/// upper case, so `x` can pad and `c` can stand for the colon until `abbreviation_at`.
fn long_name(name: &str) -> String {
    if name.len() < 3 {
        format!("<{name:x>3}>")
    } else {
        name.replace(':', "c")
    }
}
