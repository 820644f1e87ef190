//! Functions that read jsonb.

use std::sync::Arc;

use super::args::{jsonb, steps, texts};
use super::array_index;
use crate::Rows;
use crate::args::{int, text};
use crate::strings::size;
use meridian_sql_types::interrupt::tick;
use meridian_sql_types::types::json::{self, is_scalar, write_jsonb, write_string};
use meridian_sql_types::value::Json;
use meridian_sql_types::{Context, Datum, SqlError, SqlResult};

/// The value as a text: a string without its quotes, null as NULL.
pub fn unquoted(value: &Json) -> Datum {
    match value {
        Json::Null => Datum::Null,
        Json::String(text) => Datum::Text(Arc::clone(text)),
        _ => {
            let mut out = String::new();
            write_jsonb(value, &mut out);
            Datum::text(out)
        }
    }
}

fn quoted(value: &Json) -> Datum {
    Datum::Jsonb(Arc::new(value.clone()))
}

/// A part of a document as a result: a text for `->>` and the functions that end in `_text`.
fn convert<const AS_TEXT: bool>(part: &Json) -> Datum {
    if AS_TEXT { unquoted(part) } else { quoted(part) }
}

/// Converts what was found, or returns NULL.
fn found<const AS_TEXT: bool>(part: Option<&Json>) -> SqlResult<Datum> {
    Ok(part.map_or(Datum::Null, convert::<AS_TEXT>))
}

fn find_field<'a>(value: &'a Json, key: &str) -> Option<&'a Json> {
    match value {
        Json::Object(pairs) => json::field(pairs, key),
        _ => None,
    }
}

fn find_element(value: &Json, index: i64) -> Option<&Json> {
    match value {
        Json::Array(values) => values.get(array_index(index, values.len())?),
        Json::Object(_) => None,
        // PostgreSQL keeps a single scalar like an array with one element.
        _ => array_index(index, 1).map(|_| value),
    }
}

fn find_path<'a>(value: &'a Json, steps: &[&str]) -> Option<&'a Json> {
    steps.iter().try_fold(value, |value, step| match value {
        Json::Array(values) => values.get(array_index(super::step_index(step)?, values.len())?),
        _ => find_field(value, step),
    })
}

/// `jsonb -> text`
pub fn field<const AS_TEXT: bool>(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    found::<AS_TEXT>(find_field(jsonb(args, 0)?, text(args, 1)?))
}

/// `jsonb -> integer`
pub fn element<const AS_TEXT: bool>(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    found::<AS_TEXT>(find_element(jsonb(args, 0)?, int(args, 1)?))
}

/// `jsonb #> text[]`, jsonb_extract_path
pub fn path<const AS_TEXT: bool>(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let value = jsonb(args, 0)?;
    found::<AS_TEXT>(steps(args, 1)?.and_then(|steps| find_path(value, &steps)))
}

fn holds(a: &Json, b: &Json) -> bool {
    match (a, b) {
        // A scalar counts as an element, but only outside of other containers.
        (Json::Array(values), b) if is_scalar(b) => values.iter().any(|a| holds_inner(a, b)),
        _ => holds_inner(a, b),
    }
}

fn holds_inner(a: &Json, b: &Json) -> bool {
    tick(a.steps() + b.steps());
    match (a, b) {
        (Json::Object(a), Json::Object(b)) => b
            .iter()
            .all(|(key, b)| json::field(a, key).is_some_and(|a| holds_inner(a, b))),
        (Json::Array(a), Json::Array(b)) => holds_scalars(a, b) && holds_containers(a, b),
        _ => is_scalar(a) && a == b,
    }
}

/// Whether all scalars of `b` are elements of `a`. Sorting keeps long arrays from being compared
/// element by element.
fn holds_scalars(a: &[Json], b: &[Json]) -> bool {
    let mut scalars: Vec<_> = a.iter().filter(|a| is_scalar(a)).collect();
    scalars.sort_by(|a, b| json::compare(a, b));
    b.iter()
        .filter(|b| is_scalar(b))
        .all(|b| scalars.binary_search_by(|a| json::compare(a, b)).is_ok())
}

fn holds_containers(a: &[Json], b: &[Json]) -> bool {
    let mut containers = b.iter().filter(|b| !is_scalar(b));
    containers.all(|b| a.iter().any(|a| holds_inner(a, b)))
}

/// `jsonb @> jsonb`
pub fn contains(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::Bool(holds(jsonb(args, 0)?, jsonb(args, 1)?)))
}

/// `jsonb <@ jsonb`
pub fn is_contained(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::Bool(holds(jsonb(args, 1)?, jsonb(args, 0)?)))
}

/// Whether the text is a key of the object, an element of the array, or the string itself.
fn has(value: &Json, key: &str) -> bool {
    let is_key = |value: &Json| matches!(value, Json::String(text) if text.as_ref() == key);
    match value {
        Json::Object(pairs) => json::field(pairs, key).is_some(),
        Json::Array(values) => values.iter().inspect(|value| tick(value.steps())).any(is_key),
        _ => is_key(value),
    }
}

/// `jsonb ? text`
pub fn exists(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::Bool(has(jsonb(args, 0)?, text(args, 1)?)))
}

/// `jsonb ?| text[]`
pub fn exists_any(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let value = jsonb(args, 0)?;
    let keys = texts(args, 1)?;
    Ok(Datum::Bool(keys.iter().flatten().any(|key| has(value, key))))
}

/// `jsonb ?& text[]`
pub fn exists_all(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let value = jsonb(args, 0)?;
    let keys = texts(args, 1)?;
    Ok(Datum::Bool(keys.iter().flatten().all(|key| has(value, key))))
}

/// The name of the type of a value.
pub fn name_of(value: &Json) -> &'static str {
    match value {
        Json::Null => "null",
        Json::Bool(_) => "boolean",
        Json::Number(_) => "number",
        Json::String(_) => "string",
        Json::Array(_) => "array",
        Json::Object(_) => "object",
    }
}

/// jsonb_typeof
pub fn type_name(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::text(name_of(jsonb(args, 0)?)))
}

/// jsonb_array_length
pub fn array_length(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    match jsonb(args, 0)?.as_ref() {
        Json::Array(values) => size(values.len()),
        Json::Object(_) => Err(SqlError::invalid_value("cannot get array length of a non-array")),
        _ => Err(SqlError::invalid_value("cannot get array length of a scalar")),
    }
}

fn pretty(value: &Json, depth: usize, out: &mut String) {
    tick(8 + depth);
    let line = |depth: usize, out: &mut String| {
        out.push('\n');
        out.extend(std::iter::repeat_n("    ", depth));
    };
    match value {
        Json::Array(values) => {
            out.push('[');
            for (at, value) in values.iter().enumerate() {
                if at > 0 {
                    out.push(',');
                }
                line(depth + 1, out);
                pretty(value, depth + 1, out);
            }
            line(depth, out);
            out.push(']');
        }
        Json::Object(pairs) => {
            out.push('{');
            for (at, (key, value)) in pairs.iter().enumerate() {
                if at > 0 {
                    out.push(',');
                }
                line(depth + 1, out);
                write_string(key, out);
                out.push_str(": ");
                pretty(value, depth + 1, out);
            }
            line(depth, out);
            out.push('}');
        }
        _ => write_jsonb(value, out),
    }
}

/// jsonb_pretty
pub fn prettified(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let mut out = String::new();
    pretty(jsonb(args, 0)?, 0, &mut out);
    Ok(Datum::text(out))
}

/// Rows that are made of the parts of a value when they are read.
fn rows(
    value: &Arc<Json>,
    length: usize,
    row: impl Fn(&Json, usize) -> Option<Vec<Datum>> + Send + 'static,
) -> Rows {
    let value = Arc::clone(value);
    Box::new((0..length).filter_map(move |at| row(&value, at).map(Ok)))
}

/// jsonb_object_keys
pub fn keys(_: &Context, args: &[Datum]) -> SqlResult<Rows> {
    let value = jsonb(args, 0)?;
    match value.as_ref() {
        Json::Object(pairs) => Ok(rows(value, pairs.len(), |value, at| match value {
            Json::Object(pairs) => pairs.get(at).map(|(key, _)| vec![Datum::Text(key.clone())]),
            _ => None,
        })),
        Json::Array(_) => Err(SqlError::invalid_value(
            "cannot call jsonb_object_keys on an array",
        )),
        _ => Err(SqlError::invalid_value(
            "cannot call jsonb_object_keys on a scalar",
        )),
    }
}

/// jsonb_each
pub fn each<const AS_TEXT: bool>(_: &Context, args: &[Datum]) -> SqlResult<Rows> {
    let suffix = if AS_TEXT { "_text" } else { "" };
    let value = jsonb(args, 0)?;
    match value.as_ref() {
        Json::Object(pairs) => Ok(rows(value, pairs.len(), move |value, at| match value {
            Json::Object(pairs) => pairs
                .get(at)
                .map(|(key, value)| vec![Datum::Text(key.clone()), convert::<AS_TEXT>(value)]),
            _ => None,
        })),
        _ => Err(SqlError::invalid_value(format!(
            "cannot call jsonb_each{suffix} on a non-object"
        ))),
    }
}

/// jsonb_array_elements
pub fn elements<const AS_TEXT: bool>(_: &Context, args: &[Datum]) -> SqlResult<Rows> {
    let value = jsonb(args, 0)?;
    match value.as_ref() {
        Json::Array(values) => Ok(rows(value, values.len(), move |value, at| match value {
            Json::Array(values) => values.get(at).map(|value| vec![convert::<AS_TEXT>(value)]),
            _ => None,
        })),
        Json::Object(_) => Err(SqlError::invalid_value("cannot extract elements from an object")),
        _ => Err(SqlError::invalid_value("cannot extract elements from a scalar")),
    }
}
