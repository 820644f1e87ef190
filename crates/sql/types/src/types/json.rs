//! json and jsonb: reading, writing, comparison and hashing.
//!
//! Caveat: values may be nested up to [`MAX_DEPTH`], because several functions, and the release of
//! memory, recurse for each level. PostgreSQL allows some thousands, depending on its stack.

pub(crate) mod keys;
pub mod number;
pub mod reader;

use std::cmp::Ordering;
use std::fmt::Write;
use std::hash::{Hash, Hasher};
use std::mem::swap;
use std::sync::Arc;

use crate::error::state;
use crate::interrupt::{Pace, tick};
use crate::types::numeric::write_decimal;
use crate::value::Json;
use crate::{Datum, SqlError, SqlResult};
use reader::{Event, Reader};

/// The maximum nesting depth of arrays and objects.
pub const MAX_DEPTH: usize = 1000;
/// The limit on the bytes that all numbers of a value may need beyond the usual, if they are
/// written with exponents. 1e131071 is a short text and a long number.
const MAX_EXPANDED_BYTES: u64 = 1 << 20;
/// The digits of the greatest `float8` take so many bytes.
const USUAL_NUMBER_BYTES: u64 = 128;

/// Reads a value of json: checks the syntax and keeps the text.
pub fn parse_json(text: &str) -> SqlResult<Datum> {
    let mut reader = Reader::checking(text);
    while reader.read()?.is_some() {}
    Ok(Datum::Json(text.into()))
}

/// Reads a value of jsonb.
pub fn parse_jsonb(text: &str) -> SqlResult<Datum> {
    parse(text).map(|value| Datum::Jsonb(Arc::new(value)))
}

/// An array or object whose end has not been read.
enum Open {
    Array(Vec<Json>),
    Object(Vec<(Arc<str>, Json)>, Arc<str>),
}

/// Reads a value of jsonb.
pub fn parse(text: &str) -> SqlResult<Json> {
    let mut reader = Reader::new(text);
    let mut open: Vec<Open> = Vec::new();
    let mut keys = keys::Keys::new(text.len());
    let mut whole = Json::Null;
    let mut expanded_bytes = 0;
    while let Some(event) = reader.read()? {
        let value = match event {
            Event::ArrayStart => {
                open.push(Open::Array(Vec::new()));
                continue;
            }
            Event::ObjectStart => {
                open.push(Open::Object(Vec::new(), "".into()));
                continue;
            }
            Event::Key(found) => {
                if let Some(Open::Object(_, key)) = open.last_mut() {
                    *key = keys.intern(&found);
                }
                continue;
            }
            Event::ArrayEnd | Event::ObjectEnd => match open.pop() {
                Some(Open::Array(values)) => Json::Array(fitted(values, text)),
                Some(Open::Object(pairs, _)) => object(fitted(pairs, text)),
                None => Json::Null,
            },
            Event::String(text) => Json::String(text.into()),
            Event::Number(text) => {
                let number = number::parse(text)?;
                if text.contains(['e', 'E']) {
                    let bits = number.as_bigint_and_scale().0.bits();
                    expanded_bytes += (bits / 8).saturating_sub(USUAL_NUMBER_BYTES);
                }
                if expanded_bytes > MAX_EXPANDED_BYTES {
                    return Err(SqlError::over_limit("numbers in jsonb have too many digits")
                        .hint("Write numbers beyond 1e308 as strings."));
                }
                Json::Number(number)
            }
            Event::Bool(value) => Json::Bool(value),
            Event::Null => Json::Null,
        };
        match open.last_mut() {
            Some(Open::Array(values)) => values.push(value),
            Some(Open::Object(pairs, key)) => pairs.push((Arc::clone(key), value)),
            None => whole = value,
        }
    }
    Ok(whole)
}

/// A list without spare room, if its document is long. In small objects, that room would take most
/// of the memory.
fn fitted<T>(mut list: Vec<T>, document: &str) -> Vec<T> {
    if document.len() > 64 << 10 {
        list.shrink_to_fit();
    }
    list
}

/// The order in which objects keep their keys: shorter ones first.
pub fn key_order(a: &str, b: &str) -> Ordering {
    tick(4 + a.len().min(b.len()) / 8);
    a.len().cmp(&b.len()).then_with(|| a.cmp(b))
}

/// An object of these pairs. The last one of several with the same key remains.
pub fn object(mut pairs: Vec<(Arc<str>, Json)>) -> Json {
    pairs.sort_by(|(a, _), (b, _)| key_order(a, b));
    pairs.dedup_by(|later, earlier| {
        let is_same = later.0 == earlier.0;
        if is_same {
            swap(&mut later.1, &mut earlier.1);
        }
        is_same
    });
    Json::Object(pairs)
}

/// The value for a key of an object.
pub fn field<'a>(pairs: &'a [(Arc<str>, Json)], key: &str) -> Option<&'a Json> {
    let at = pairs.binary_search_by(|(found, _)| key_order(found, key)).ok()?;
    pairs.get(at).map(|(_, value)| value)
}

/// The value as a datum. Every value that a function builds of others goes through here, which
/// bounds its depth.
pub fn datum(value: Json) -> SqlResult<Datum> {
    if is_deeper(&value, MAX_DEPTH) {
        return Err(too_deep());
    }
    Ok(Datum::Jsonb(Arc::new(value)))
}

fn is_deeper(value: &Json, limit: usize) -> bool {
    tick(4);
    match value {
        Json::Array(values) => limit == 0 || values.iter().any(|value| is_deeper(value, limit - 1)),
        Json::Object(pairs) => limit == 0 || pairs.iter().any(|(_, value)| is_deeper(value, limit - 1)),
        _ => false,
    }
}

fn too_deep() -> SqlError {
    SqlError::new(state::STATEMENT_TOO_COMPLEX, "stack depth limit exceeded")
        .hint(format!("JSON may be nested up to {MAX_DEPTH} levels."))
}

/// Appends a string in quotes, with the escapes that PostgreSQL uses.
pub fn write_string(text: &str, out: &mut String) {
    out.push('"');
    write_escaped(text, out);
    out.push('"');
}

/// The same without the quotes.
#[inline]
pub(crate) fn write_escaped(text: &str, out: &mut String) {
    let mut rest = 0;
    for (at, byte) in text.bytes().paced().enumerate() {
        let escape = match byte {
            b'"' => "\\\"",
            b'\\' => "\\\\",
            0x08 => "\\b",
            0x0c => "\\f",
            b'\n' => "\\n",
            b'\r' => "\\r",
            b'\t' => "\\t",
            0..0x20 => "",
            _ => continue,
        };
        out.push_str(text.get(rest..at).unwrap_or_default());
        out.push_str(escape);
        if escape.is_empty() {
            // Writing to a string cannot fail.
            let _ = write!(out, "\\u{byte:04x}");
        }
        rest = at + 1;
    }
    out.push_str(text.get(rest..).unwrap_or_default());
}

/// Appends a value of jsonb as PostgreSQL prints it.
pub fn write_jsonb(value: &Json, out: &mut String) {
    tick(value.steps());
    match value {
        Json::Null => out.push_str("null"),
        Json::Bool(true) => out.push_str("true"),
        Json::Bool(false) => out.push_str("false"),
        Json::Number(value) => write_decimal(value, out),
        Json::String(text) => write_string(text, out),
        Json::Array(values) => {
            out.push('[');
            for (at, value) in values.iter().enumerate() {
                if at > 0 {
                    out.push_str(", ");
                }
                write_jsonb(value, out);
            }
            out.push(']');
        }
        Json::Object(pairs) => {
            out.push('{');
            for (at, (key, value)) in pairs.iter().enumerate() {
                if at > 0 {
                    out.push_str(", ");
                }
                write_string(key, out);
                out.push_str(": ");
                write_jsonb(value, out);
            }
            out.push('}');
        }
    }
}

/// Compares two values as the btree operators of jsonb do.
pub fn compare(a: &Json, b: &Json) -> Ordering {
    // PostgreSQL keeps a scalar outside of any container in an array of length 1, and lengths are
    // compared first. So it sorts after an empty array, and before all others.
    match (a, b) {
        (Json::Array(values), b) if values.is_empty() && is_scalar(b) => Ordering::Less,
        (a, Json::Array(values)) if values.is_empty() && is_scalar(a) => Ordering::Greater,
        _ => compare_inner(a, b),
    }
}

/// Whether a value is neither an array nor an object.
pub fn is_scalar(value: &Json) -> bool {
    !matches!(value, Json::Array(_) | Json::Object(_))
}

fn rank(value: &Json) -> u8 {
    match value {
        Json::Null => 0,
        Json::String(_) => 1,
        Json::Number(_) => 2,
        Json::Bool(_) => 3,
        Json::Array(_) => 4,
        Json::Object(_) => 5,
    }
}

/// Compares values inside of containers.
fn compare_inner(a: &Json, b: &Json) -> Ordering {
    tick(a.steps() + b.steps());
    match (a, b) {
        (Json::String(a), Json::String(b)) => a.cmp(b),
        (Json::Number(a), Json::Number(b)) => a.cmp(b),
        (Json::Bool(a), Json::Bool(b)) => a.cmp(b),
        (Json::Array(a), Json::Array(b)) => a.len().cmp(&b.len()).then_with(|| {
            let mut orders = a.iter().zip(b).map(|(a, b)| compare_inner(a, b));
            orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
        }),
        (Json::Object(a), Json::Object(b)) => a.len().cmp(&b.len()).then_with(|| {
            let pairs = a.iter().zip(b);
            let mut orders = pairs.map(|(a, b)| a.0.cmp(&b.0).then_with(|| compare_inner(&a.1, &b.1)));
            orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
        }),
        _ => rank(a).cmp(&rank(b)),
    }
}

/// Hashes a value so that equal values have equal hashes.
pub fn hash(value: &Json, state: &mut impl Hasher) {
    tick(value.steps());
    rank(value).hash(state);
    match value {
        Json::Null => {}
        Json::Bool(value) => value.hash(state),
        // 1.0 and 1.00 are equal.
        Json::Number(value) => value.normalized().as_bigint_and_exponent().hash(state),
        Json::String(text) => text.hash(state),
        Json::Array(values) => {
            values.len().hash(state);
            for value in values {
                hash(value, state);
            }
        }
        Json::Object(pairs) => {
            pairs.len().hash(state);
            for (key, value) in pairs {
                key.hash(state);
                hash(value, state);
            }
        }
    }
}

#[cfg(test)]
mod tests;
