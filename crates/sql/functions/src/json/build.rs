//! Functions that make json and jsonb of other values.

use std::borrow::Cow;
use std::sync::Arc;

use super::sql::require_key;
use crate::args::{any, array, boolean};
use meridian_sql_types::interrupt::tick;
use meridian_sql_types::types::array::pairs;
use meridian_sql_types::types::datetime::{style::DateStyle, write::write_in};
use meridian_sql_types::types::json::{datum, number, object, parse, write_jsonb, write_string};
use meridian_sql_types::types::{hstore, text};
use meridian_sql_types::value::{Array, Json, Numeric, Record};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

/// The text of a value that is neither an array nor a row nor JSON, and whether it needs no quotes.
fn scalar<'a>(value: &'a Datum, ty: Oid, context: &Context) -> (Cow<'a, str>, bool) {
    let written = || text::to_string(value, ty.into(), context);
    match value {
        Datum::Bool(value) => (if *value { "true" } else { "false" }.into(), true),
        Datum::Int2(value) => (value.to_string().into(), true),
        Datum::Int4(value) => (value.to_string().into(), true),
        Datum::Int8(value) => (value.to_string().into(), true),
        Datum::Float4(value) => (written().into(), value.is_finite()),
        Datum::Float8(value) => (written().into(), value.is_finite()),
        Datum::Numeric(Numeric::Finite(_)) => (written().into(), true),
        Datum::Text(value) => (value.as_ref().into(), false),
        Datum::Enum(value) => (value.label.as_ref().into(), false),
        Datum::Date(_) | Datum::Timestamp(_) | Datum::TimestampTz(_) => {
            let mut out = String::new();
            write_in(value, DateStyle::default(), context, &mut out);
            (iso(&out).into(), false)
        }
        _ => (written().into(), false),
    }
}

/// A timestamp as ISO 8601 writes it: a T before the time, and minutes in the offset.
pub(super) fn iso(timestamp: &str) -> String {
    let (timestamp, era) = match timestamp.strip_suffix(" BC") {
        Some(timestamp) => (timestamp, " BC"),
        None => (timestamp, ""),
    };
    let Some((date, time)) = timestamp.split_once(' ') else {
        return format!("{timestamp}{era}");
    };
    let has_only_hours = matches!(time.rfind(['+', '-']), Some(at) if at + 3 == time.len());
    let minutes = if has_only_hours { ":00" } else { "" };
    format!("{date}T{time}{minutes}{era}")
}

/// The name of a column of a row. Without names they are f1, f2 and so on.
fn column(record: &Record, at: usize) -> Arc<str> {
    match record.names().and_then(|names| names.get(at)) {
        Some(name) => name.as_str().into(),
        None => format!("f{}", at + 1).into(),
    }
}

/// Splits the elements of an array along its first dimension.
fn slices<'a>(dimensions: &[(i32, usize)], values: &'a [Datum]) -> impl Iterator<Item = &'a [Datum]> {
    let length = dimensions.first().map_or(1, |(_, length)| *length).max(1);
    values.chunks((values.len() / length).max(1))
}

/// How the parts of the outermost array or row are separated.
fn separator(pretty: bool) -> &'static str {
    if pretty { ",\n " } else { "," }
}

fn write_array(array: &Array, context: &Context, pretty: bool, out: &mut String) {
    fn write(
        element: Oid,
        dimensions: &[(i32, usize)],
        values: &[Datum],
        context: &Context,
        pretty: bool,
        out: &mut String,
    ) {
        out.push('[');
        for (at, slice) in slices(dimensions, values).enumerate() {
            if at > 0 {
                out.push_str(separator(pretty));
            }
            match (dimensions, slice) {
                ([_, rest @ ..], _) if !rest.is_empty() => write(element, rest, slice, context, false, out),
                (_, [value, ..]) => write_json(value, element, context, out),
                _ => {}
            }
        }
        out.push(']');
    }
    write(
        array.element,
        &array.dimensions,
        &array.values,
        context,
        pretty,
        out,
    );
}

fn write_record(values: &Record, context: &Context, pretty: bool, out: &mut String) {
    out.push('{');
    for (at, value) in values.iter().enumerate() {
        if at > 0 {
            out.push_str(separator(pretty));
        }
        write_string(&column(values, at), out);
        out.push(':');
        write_json(value, value.type_of(), context, out);
    }
    out.push('}');
}

/// Appends a value of any type as json.
pub fn write_json(value: &Datum, ty: Oid, context: &Context, out: &mut String) {
    tick(16 + value.steps());
    match value {
        Datum::Null => out.push_str("null"),
        Datum::Json(text) => out.push_str(text),
        Datum::Jsonb(value) => write_jsonb(value, out),
        Datum::Opaque(Oid::HSTORE, bytes) => write_jsonb(&hstore::to_jsonb(bytes), out),
        Datum::Array(array) => write_array(array, context, false, out),
        Datum::Record(values) => write_record(values, context, false, out),
        _ => match scalar(value, ty, context) {
            (text, true) => out.push_str(&text),
            (text, false) => write_string(&text, out),
        },
    }
}

/// A value of any type as jsonb.
pub fn json_of(value: &Datum, ty: Oid, context: &Context) -> SqlResult<Json> {
    tick(16 + value.steps());
    Ok(match value {
        Datum::Null => Json::Null,
        Datum::Bool(value) => Json::Bool(*value),
        Datum::Json(text) => parse(text)?,
        Datum::Jsonb(value) => value.as_ref().clone(),
        Datum::Opaque(Oid::HSTORE, bytes) => hstore::to_jsonb(bytes),
        Datum::Array(array) => json_of_array(array.element, &array.dimensions, &array.values, context)?,
        Datum::Record(values) => json_of_record(values, context)?,
        _ => match scalar(value, ty, context) {
            (text, true) => Json::Number(number::parse(&text)?),
            (text, false) => Json::String(text.into()),
        },
    })
}

fn json_of_array(
    element: Oid,
    dimensions: &[(i32, usize)],
    values: &[Datum],
    context: &Context,
) -> SqlResult<Json> {
    let part = |slice: &[Datum]| match (dimensions, slice) {
        ([_, rest @ ..], _) if !rest.is_empty() => json_of_array(element, rest, slice, context),
        (_, [value, ..]) => json_of(value, element, context),
        _ => Ok(Json::Null),
    };
    let parts = slices(dimensions, values).map(part);
    parts.collect::<SqlResult<_>>().map(Json::Array)
}

fn json_of_record(values: &Record, context: &Context) -> SqlResult<Json> {
    let pair = |(at, value)| Ok((column(values, at), json_of(value, value.type_of(), context)?));
    let pairs = values.iter().enumerate().map(pair);
    pairs.collect::<SqlResult<_>>().map(object)
}

/// Refuses values that cannot be keys.
pub fn check_key(value: &Datum) -> SqlResult<()> {
    match value {
        Datum::Json(_) | Datum::Jsonb(_) | Datum::Array(_) | Datum::Record(_) => Err(
            SqlError::invalid_value("key value must be scalar, not array, composite, or json"),
        ),
        _ => Ok(()),
    }
}

/// The text of a value that is used as a key.
pub fn key_of<'a>(value: &'a Datum, ty: Oid, context: &Context) -> SqlResult<Cow<'a, str>> {
    check_key(value)?;
    Ok(scalar(value, ty, context).0)
}

/// to_json
pub fn to_json(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let value = any(args, 0)?;
    let mut out = String::new();
    write_json(value, value.type_of(), context, &mut out);
    Ok(Datum::Json(out.into()))
}

/// to_jsonb
pub fn to_jsonb(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let value = any(args, 0)?;
    datum(json_of(value, value.type_of(), context)?)
}

/// array_to_json
pub fn array_to_json(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let mut out = String::new();
    let pretty = args.len() > 1 && boolean(args, 1)?;
    write_array(array(args, 0)?, context, pretty, &mut out);
    Ok(Datum::Json(out.into()))
}

/// row_to_json
pub fn record_to_json(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let mut out = String::new();
    let pretty = args.len() > 1 && boolean(args, 1)?;
    match any(args, 0)? {
        Datum::Record(values) => write_record(values, context, pretty, &mut out),
        other => return Err(SqlError::internal(format!("expected a row, got {other:?}"))),
    }
    Ok(Datum::Json(out.into()))
}

/// json_build_array
pub fn build_array(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let mut out = String::from("[");
    for (at, value) in args.iter().enumerate() {
        if at > 0 {
            out.push_str(", ");
        }
        write_json(value, value.type_of(), context, &mut out);
    }
    out.push(']');
    Ok(Datum::Json(out.into()))
}

/// jsonb_build_array
pub fn build_jsonb_array(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let values = args.iter().map(|value| json_of(value, value.type_of(), context));
    datum(Json::Array(values.collect::<SqlResult<_>>()?))
}

fn check_even(args: &[Datum], name: &str) -> SqlResult<()> {
    if args.len().is_multiple_of(2) {
        return Ok(());
    }
    Err(
        SqlError::invalid_value("argument list must have even number of elements").hint(format!(
            "The arguments of {name}() must consist of alternating keys and values."
        )),
    )
}

/// json_build_object
pub fn build_object(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    check_even(args, "json_build_object")?;
    let mut out = String::from("{");
    for (at, pair) in args.chunks(2).enumerate() {
        let [key, value] = pair else { continue };
        if at > 0 {
            out.push_str(", ");
        }
        if key.is_null() {
            return Err(
                SqlError::invalid_value(format!("argument {} cannot be null", 2 * at + 1))
                    .hint("Object keys should be text."),
            );
        }
        write_string(&key_of(key, key.type_of(), context)?, &mut out);
        out.push_str(" : ");
        write_json(value, value.type_of(), context, &mut out);
    }
    out.push('}');
    Ok(Datum::Json(out.into()))
}

/// jsonb_build_object
pub fn build_jsonb_object(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    check_even(args, "jsonb_build_object")?;
    let mut pairs = Vec::with_capacity(args.len() / 2);
    for (at, pair) in args.chunks(2).enumerate() {
        let [key, value] = pair else { continue };
        if key.is_null() {
            return Err(SqlError::invalid_value(format!(
                "argument {}: key must not be null",
                2 * at + 1
            )));
        }
        let key = key_of(key, key.type_of(), context)?;
        pairs.push((key.into(), json_of(value, value.type_of(), context)?));
    }
    datum(object(pairs))
}

/// The keys and values, in turn, that arrays of texts describe: one with both in turn, one with
/// pairs, or one of each.
fn pairs_of_texts(args: &[Datum]) -> SqlResult<Vec<Datum>> {
    let wrong = |message| Err(SqlError::array_subscript(message));
    let lengths = |index| {
        let dimensions = &array(args, index)?.dimensions;
        Ok(dimensions.iter().map(|(_, length)| *length).collect::<Vec<_>>())
    };
    let parts: Vec<_> = if args.len() > 1 {
        let (keys, values) = (&array(args, 0)?.values, &array(args, 1)?.values);
        match (lengths(0)?.as_slice(), lengths(1)?.as_slice()) {
            (a, b) if a.len() > 1 || a.len() != b.len() => return wrong("wrong number of array subscripts"),
            (a, b) if a != b => return wrong("mismatched array dimensions"),
            _ => keys
                .iter()
                .zip(values)
                .flat_map(<[_; 2]>::from)
                .cloned()
                .collect(),
        }
    } else {
        pairs(array(args, 0)?)?.as_flattened().to_vec()
    };
    parts.iter().step_by(2).try_for_each(require_key)?;
    Ok(parts)
}

/// json_object
pub fn object_of_texts(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    build_object(context, &pairs_of_texts(args)?)
}

/// jsonb_object
pub fn jsonb_object_of_texts(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    build_jsonb_object(context, &pairs_of_texts(args)?)
}
