//! Functions on json, which is kept as text. Values inside are returned as they were written.

use std::borrow::Cow;
use std::ops::Range;

use super::args::{json, steps};
use super::array_index;
use crate::Rows;
use crate::args::{any, boolean, int, text};
use crate::strings::size;
use meridian_sql_types::interrupt::{Pace, tick};
use meridian_sql_types::types::json::reader::{Event, Reader};
use meridian_sql_types::{Context, Datum, SqlError, SqlResult};

/// The parts of a value, each as it was written.
enum Parts<'a> {
    Scalar,
    Array(Vec<&'a str>),
    Object(Vec<(Cow<'a, str>, &'a str)>),
}

/// Takes a value apart. It reads all of it, so that an error anywhere is found as in PostgreSQL.
fn parts(text: &str) -> SqlResult<Parts<'_>> {
    let mut reader = Reader::new(text);
    let mut parts = Parts::Scalar;
    let mut key = Cow::Borrowed("");
    // Where the current part begins, if it is an array or an object.
    let mut start = 0;
    while let Some(event) = reader.read()? {
        match (event, reader.depth()) {
            (Event::ArrayStart, 1) => {
                parts = Parts::Array(Vec::new());
                continue;
            }
            (Event::ObjectStart, 1) => {
                parts = Parts::Object(Vec::new());
                continue;
            }
            (Event::Key(found), 1) => {
                key = found;
                continue;
            }
            (Event::ArrayStart | Event::ObjectStart, 2) => {
                start = reader.start();
                continue;
            }
            (Event::ArrayEnd | Event::ObjectEnd, 1) => {}
            (_, 1) => start = reader.start(),
            _ => continue,
        }
        let part = text.get(start..reader.end()).unwrap_or_default();
        match &mut parts {
            Parts::Scalar => {}
            Parts::Array(values) => values.push(part),
            Parts::Object(pairs) => pairs.push((std::mem::take(&mut key), part)),
        }
    }
    Ok(parts)
}

/// The text without the white space around it.
fn trim(text: &str) -> &str {
    text.trim_matches([' ', '\t', '\n', '\r'])
}

/// The value as a text: a string without its quotes, null as NULL, others as they were written.
fn unquoted(text: &str) -> SqlResult<Datum> {
    Ok(match Reader::new(text).read()? {
        Some(Event::String(found)) => Datum::text(found),
        Some(Event::Null) => Datum::Null,
        _ => Datum::text(trim(text)),
    })
}

fn quoted(text: &str) -> SqlResult<Datum> {
    tick(16 + text.len());
    Ok(Datum::Json(text.into()))
}

/// A part of a document as a result: a text for `->>` and the functions that end in `_text`.
fn convert<const AS_TEXT: bool>(part: &str) -> SqlResult<Datum> {
    if AS_TEXT { unquoted(part) } else { quoted(part) }
}

/// Converts what was found, or returns NULL.
fn found<const AS_TEXT: bool>(part: Option<&str>) -> SqlResult<Datum> {
    part.map_or(Ok(Datum::Null), convert::<AS_TEXT>)
}

fn find_field<'a>(value: &'a str, key: &str) -> SqlResult<Option<&'a str>> {
    Ok(match parts(value)? {
        Parts::Object(pairs) => pairs
            .iter()
            .rfind(|(name, _)| name == key)
            .map(|(_, value)| *value),
        _ => None,
    })
}

fn find_element(value: &str, index: i64) -> SqlResult<Option<&str>> {
    Ok(match parts(value)? {
        Parts::Array(values) => array_index(index, values.len()).and_then(|at| values.get(at).copied()),
        _ => None,
    })
}

/// Follows a path. If a key occurs more than once, the last one from which the path leads on
/// counts.
fn find_path<'a>(value: &'a str, steps: &[&str]) -> SqlResult<Option<&'a str>> {
    // Values from which the path may lead on, with the steps left. The next one to try is the last.
    let mut open = vec![(value, steps)];
    while let Some((value, steps)) = open.pop() {
        let parts = parts(value)?;
        let Some((step, rest)) = steps.split_first() else {
            return Ok(Some(trim(value)));
        };
        match parts {
            Parts::Scalar => {}
            Parts::Array(values) => {
                let at = super::step_index(step).and_then(|index| array_index(index, values.len()));
                open.extend(at.and_then(|at| values.get(at)).map(|value| (*value, rest)));
            }
            Parts::Object(pairs) => {
                let found = pairs.iter().filter(|(name, _)| name == step);
                open.extend(found.map(|(_, value)| (*value, rest)));
            }
        }
    }
    Ok(None)
}

/// `json -> text`
pub fn field<const AS_TEXT: bool>(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    found::<AS_TEXT>(find_field(json(args, 0)?, text(args, 1)?)?)
}

/// `json -> integer`
pub fn element<const AS_TEXT: bool>(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    found::<AS_TEXT>(find_element(json(args, 0)?, int(args, 1)?)?)
}

/// `json #> text[]`, json_extract_path
pub fn path<const AS_TEXT: bool>(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    match steps(args, 1)? {
        Some(steps) => found::<AS_TEXT>(find_path(json(args, 0)?, &steps)?),
        None => Ok(Datum::Null),
    }
}

/// json_typeof
pub fn type_name(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::text(match Reader::checking(json(args, 0)?).read()? {
        Some(Event::ObjectStart) => "object",
        Some(Event::ArrayStart) => "array",
        Some(Event::String(_)) => "string",
        Some(Event::Number(_)) => "number",
        Some(Event::Bool(_)) => "boolean",
        _ => "null",
    }))
}

/// json_array_length
pub fn array_length(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    match parts(json(args, 0)?)? {
        Parts::Array(values) => size(values.len()),
        Parts::Object(_) => Err(SqlError::invalid_value("cannot get array length of a non-array")),
        Parts::Scalar => Err(SqlError::invalid_value("cannot get array length of a scalar")),
    }
}

/// json_strip_nulls
pub fn strip_nulls(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let mut reader = Reader::new(json(args, 0)?);
    let (mut out, in_arrays) = (String::new(), args.len() > 1 && boolean(args, 1)?);
    while let Some(event) = reader.read()? {
        if in_arrays && event == Event::Null && reader.depth() > 0 {
            continue;
        }
        if !matches!(event, Event::Key(_)) {
            event.write(&mut out);
        } else if let Some(value) = reader.read()?.filter(|value| *value != Event::Null) {
            event.write(&mut out);
            value.write(&mut out);
        }
    }
    Ok(Datum::Json(out.into()))
}

fn rows(rows: Vec<Vec<Datum>>) -> SqlResult<Rows> {
    Ok(Box::new(rows.into_iter().map(Ok)))
}

/// json_object_keys
pub fn keys(_: &Context, args: &[Datum]) -> SqlResult<Rows> {
    match parts(json(args, 0)?)? {
        Parts::Object(pairs) => rows(
            pairs
                .into_iter()
                .paced()
                .map(|(key, _)| vec![Datum::text(key)])
                .collect(),
        ),
        Parts::Array(_) => Err(SqlError::invalid_value(
            "cannot call json_object_keys on an array",
        )),
        Parts::Scalar => Err(SqlError::invalid_value(
            "cannot call json_object_keys on a scalar",
        )),
    }
}

/// json_each
pub fn each<const AS_TEXT: bool>(_: &Context, args: &[Datum]) -> SqlResult<Rows> {
    match parts(json(args, 0)?)? {
        Parts::Object(pairs) => rows(
            pairs
                .into_iter()
                .paced()
                .map(|(key, value)| Ok(vec![Datum::text(key), convert::<AS_TEXT>(value)?]))
                .collect::<SqlResult<_>>()?,
        ),
        Parts::Array(_) => Err(SqlError::invalid_value(
            "cannot deconstruct an array as an object",
        )),
        Parts::Scalar => Err(SqlError::invalid_value("cannot deconstruct a scalar")),
    }
}

/// json_array_elements
pub fn elements<const AS_TEXT: bool>(_: &Context, args: &[Datum]) -> SqlResult<Rows> {
    let suffix = if AS_TEXT { "_text" } else { "" };
    let whole = json(args, 0)?;
    match parts(whole)? {
        Parts::Array(values) => {
            let place = |value: &str| {
                let start = value.as_ptr().addr().saturating_sub(whole.as_ptr().addr());
                start..start + value.len()
            };
            let places: Vec<Range<usize>> = values.into_iter().map(place).collect();
            let kept = [any(args, 0)?.clone()];
            let row = move |place: Range<usize>| -> SqlResult<Vec<Datum>> {
                Ok(vec![found::<AS_TEXT>(json(&kept, 0)?.get(place))?])
            };
            Ok(Box::new(places.into_iter().map(row)))
        }
        Parts::Object(_) => Err(SqlError::invalid_value(format!(
            "cannot call json_array_elements{suffix} on a non-array"
        ))),
        Parts::Scalar => Err(SqlError::invalid_value(format!(
            "cannot call json_array_elements{suffix} on a scalar"
        ))),
    }
}
