//! Reads a text by a template as the SQL standard does, for jsonpath: all of both must match, and
//! the template decides the type.

use super::input::{Input, syntax};
use super::{Found, check, is_space};
use crate::datetime::template::{Field, Item, parse};
use meridian_sql_types::types::datetime::calendar;
use meridian_sql_types::types::datetime::convert::timestamp_out_of_range;
use meridian_sql_types::{Oid, SqlResult};

/// Refuses characters outside quotes that are no separators of the standard.
pub fn check_template(template: &str) -> SqlResult<()> {
    let unquoted = template
        .split('"')
        .step_by(2)
        .map(parse)
        .collect::<SqlResult<Vec<_>>>()?;
    let mut others = unquoted.into_iter().flatten().filter_map(|item| match item {
        Item::Space(c) | Item::Separator(c) | Item::Char(c) => Some(c),
        Item::Pattern(_) => None,
    });
    match others.find(|c| !"-./,':; ".contains(*c)) {
        Some(c) => Err(syntax(format!("invalid datetime format separator: \"{c}\""))),
        None => Ok(()),
    }
}

/// The type; the days of a date, or else the local microseconds; and the seconds east of UTC.
pub fn read(text: &str, template: &str) -> SqlResult<(Oid, i64, i32)> {
    let (mut found, mut input) = (Found::default(), Input { text, position: 0 });
    let (mut has_date, mut has_time, mut has_zone) = (false, false, false);
    let items = parse(template)?;
    for (index, item) in items.iter().enumerate() {
        match (item, input.peek()) {
            (_, None) => return Err(syntax("input string is too short for datetime format")),
            (Item::Space(c) | Item::Separator(c) | Item::Char(c), Some(next)) if *c == next => input.skip(),
            (Item::Char(c), _) => return Err(syntax(format!("unmatched format character \"{c}\""))),
            (Item::Space(c) | Item::Separator(c), _) => {
                return Err(syntax(format!("unmatched format separator \"{c}\"")));
            }
            (Item::Pattern(pattern), _) if pattern.field == Field::Exact => {}
            (Item::Pattern(pattern), _) => {
                found.read(pattern, items.get(index + 1), 0, &mut input)?;
                *match pattern.field {
                    Field::ZoneHour | Field::ZoneMinute => &mut has_zone,
                    Field::Half { .. } | Field::Hour | Field::HalfHour | Field::Minute | Field::Second => {
                        &mut has_time
                    }
                    Field::SecondOfDay | Field::Millisecond | Field::Microsecond | Field::Fraction(_) => {
                        &mut has_time
                    }
                    _ => &mut has_date,
                } = true;
            }
        }
    }
    if !input.rest().chars().all(is_space) {
        return Err(syntax(
            "trailing characters remain in input string after datetime format",
        ));
    }
    let (found, days, time) = check(found, text)?;
    let offset = ((found.zone_hour.0 * 60 + found.zone_minute.0) * 60 * found.zone_sign) as i32;
    let timestamp = || calendar::timestamp(days, time).ok_or_else(timestamp_out_of_range);
    let (ty, local) = match (has_date, has_time, has_zone) {
        (true, true, true) => (Oid::TIMESTAMPTZ, timestamp()?),
        (true, true, false) => (Oid::TIMESTAMP, timestamp()?),
        (true, false, false) => (
            Oid::DATE,
            calendar::date(days).ok_or_else(timestamp_out_of_range)?.into(),
        ),
        (false, true, true) => (Oid::TIMETZ, time),
        (false, true, false) => (Oid::TIME, time),
        (true, false, true) => return Err(syntax("datetime format is zoned but not timed")),
        (false, false, _) => return Err(syntax("datetime format is not dated and not timed")),
    };
    Ok((ty, local, offset))
}
