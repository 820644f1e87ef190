//! The functions and operators of the extension `hstore`.

use std::cmp::Ordering;
use std::collections::HashMap;

use crate::args::{any, array, int, opaque, text, texts_of};
use crate::compare::comparison_function;
use crate::hashes::{extended_hash, hash, hstore_layout};
use crate::{Call, Function, Operator, Rows, SetFunction};
use meridian_sql_types::interrupt::tick;
use meridian_sql_types::types::hstore::{self, Pair, datum, key_of};
use meridian_sql_types::types::json::{self, write_string};
use meridian_sql_types::types::text as text_form;
use meridian_sql_types::value::{Array, Json};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

const BOOL: Oid = Oid::BOOL;
const HSTORE: Oid = Oid::HSTORE;
const TEXT: Oid = Oid::TEXT;
const TEXTS: Oid = Oid(1_009);

fn pairs(args: &[Datum], index: usize) -> SqlResult<impl Iterator<Item = Pair<'_>>> {
    opaque(args, index).map(hstore::pairs)
}

fn map(args: &[Datum], index: usize) -> SqlResult<HashMap<&str, Option<&str>>> {
    Ok(pairs(args, index)?.collect())
}

/// The keys in the second argument: a text, or an array of them.
fn keys(args: &[Datum]) -> SqlResult<impl Iterator<Item = &str>> {
    let listed = match any(args, 1)? {
        Datum::Array(array) => array.values.as_slice(),
        single => std::slice::from_ref(single),
    };
    Ok(listed
        .iter()
        .filter_map(Datum::as_text)
        .inspect(|key| tick(16 + key.len())))
}

fn text_or_null(value: Option<&str>) -> Datum {
    tick(16 + value.map_or(0, str::len));
    value.map_or(Datum::Null, Datum::text)
}

fn fetch(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let wanted = text(args, 1)?;
    Ok(text_or_null(
        pairs(args, 0)?
            .find(|(key, _)| *key == wanted)
            .and_then(|(_, value)| value),
    ))
}

fn fetch_all(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (known, keys) = (map(args, 0)?, array(args, 1)?);
    let value = |key: &Datum| text_or_null(key.as_text().and_then(|key| *known.get(key)?));
    Ok(keys.with_values(TEXT, keys.values.iter().map(value).collect()))
}

fn has_any(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let known = map(args, 0)?;
    Ok(Datum::Bool(keys(args)?.any(|key| known.contains_key(key))))
}

fn has_all(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let known = map(args, 0)?;
    Ok(Datum::Bool(keys(args)?.all(|key| known.contains_key(key))))
}

fn is_defined(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::Bool(!fetch(context, args)?.is_null()))
}

fn contains(args: &[Datum], outer: usize) -> SqlResult<Datum> {
    let known = map(args, outer)?;
    Ok(Datum::Bool(
        pairs(args, 1 - outer)?.all(|(key, value)| known.get(key) == Some(&value)),
    ))
}

fn concatenate(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let _memory = crate::args::reserve(context, opaque(args, 0)?.len() + opaque(args, 1)?.len())?;
    Ok(datum(pairs(args, 1)?.chain(pairs(args, 0)?)))
}

fn delete_keys(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let mut kept = map(args, 0)?;
    for key in keys(args)? {
        kept.remove(key);
    }
    Ok(datum(kept))
}

fn delete_pairs(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let deleted = map(args, 1)?;
    Ok(datum(
        pairs(args, 0)?.filter(|(key, value)| deleted.get(key) != Some(value)),
    ))
}

fn slice(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let known = map(args, 0)?;
    Ok(datum(keys(args)?.filter_map(|key| Some((key, *known.get(key)?)))))
}

fn of_pair(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let value = any(args, 1)?.as_text();
    Ok(any(args, 0)?
        .as_text()
        .map_or(Datum::Null, |key| datum([(key, value)])))
}

fn of_arrays(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (Ok(keys), values) = (array(args, 0), array(args, 1).ok()) else {
        return Ok(Datum::Null);
    };
    let wrong = |message| Err(SqlError::array_subscript(message));
    if keys.dimensions.len() > 1 || values.is_some_and(|values| values.dimensions.len() > 1) {
        return wrong("wrong number of array subscripts");
    }
    if values.is_some_and(|values| values.dimensions != keys.dimensions) {
        return wrong("arrays must have same bounds");
    }
    let pair = |(at, key)| {
        Ok((
            key_of(key)?,
            values.and_then(|values| Datum::as_text(values.values.get::<usize>(at)?)),
        ))
    };
    Ok(datum(
        keys.values
            .iter()
            .enumerate()
            .map(pair)
            .collect::<SqlResult<Vec<_>>>()?,
    ))
}

fn of_record(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let Datum::Record(record) = any(args, 0)? else {
        return Ok(Datum::Null);
    };
    let field = |(at, value): (usize, &Datum)| {
        let name = record.names().and_then(|names| names.get(at).cloned());
        let mut written = String::new();
        text_form::write(value, value.type_of().into(), context, &mut written);
        (
            name.unwrap_or_else(|| format!("f{}", at + 1)),
            (!value.is_null()).then_some(written),
        )
    };
    let fields: Vec<_> = record.iter().enumerate().map(field).collect();
    Ok(datum(
        fields
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_deref())),
    ))
}

fn to_array(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    Ok(texts_of(
        pairs(args, 0)?.flat_map(|(key, value)| [Some(key), value]),
    ))
}

fn to_matrix(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let values = pairs(args, 0)?.flat_map(|(key, value)| [Datum::text(key), text_or_null(value)]);
    let mut matrix = Array::new(TEXT, values.collect());
    if let Some((_, length)) = matrix.dimensions.pop() {
        matrix.dimensions = vec![(1, length / 2), (1, 2)];
    }
    Ok(Datum::Array(matrix.into()))
}

/// The text of an object in which `t`, `f` and what looks like a number are no strings.
fn loose_json(args: &[Datum]) -> SqlResult<String> {
    let mut out = String::from("{");
    for (index, (key, value)) in pairs(args, 0)?.enumerate() {
        out.extend((index > 0).then_some(", "));
        write_string(key, &mut out);
        out.push_str(": ");
        match value {
            None => out.push_str("null"),
            Some("t") => out.push_str("true"),
            Some("f") => out.push_str("false"),
            Some(value) if value == value.trim() && matches!(json::parse(value), Ok(Json::Number(_))) => {
                out.push_str(value)
            }
            Some(value) => write_string(value, &mut out),
        }
    }
    Ok(out + "}")
}

fn rows(args: &[Datum], row: fn(Pair<'_>) -> Vec<Datum>) -> SqlResult<Rows> {
    Ok(Box::new(
        pairs(args, 0)?.map(row).collect::<Vec<_>>().into_iter().map(Ok),
    ))
}

/// PostgreSQL orders an hstore by its layout: all keys and values in one string, and for each where
/// it ends and whether it is NULL.
fn sort_key(args: &[Datum], index: usize) -> SqlResult<Vec<u8>> {
    let (mut string, mut ends, mut count) = (Vec::new(), Vec::new(), 0_u32);
    for part in pairs(args, index)?.flat_map(|(key, value)| [Some(key), value]) {
        string.extend(part.unwrap_or_default().as_bytes());
        ends.extend((string.len() as u32).to_be_bytes());
        ends.push(part.is_none().into());
        count += 1;
    }
    Ok([&string[..], &[0], &count.to_be_bytes(), &ends].concat())
}

pub(crate) fn order(args: &[Datum]) -> SqlResult<Ordering> {
    Ok(sort_key(args, 0)?.cmp(&sort_key(args, 1)?))
}

/// Bytes that sort as `#<#` orders the values.
pub static SORT_KEY: Function = Function::new("sort_key", &[HSTORE], Oid::BYTEA, |_, args| {
    Ok(Datum::Bytea(sort_key(args, 0)?.into()))
});

/// `value[key]`
pub static SUBSCRIPT: Function = Function::new("hstore_subscript", &[HSTORE, TEXT], TEXT, fetch);

/// `value[key] = text`, with the key last. NULL counts as an empty value.
pub static ASSIGN: Function = Function::new("hstore_assign", &[HSTORE, TEXT, TEXT], HSTORE, |_, args| {
    let key = any(args, 2)?
        .as_text()
        .ok_or_else(|| SqlError::null_value("hstore subscript in assignment must not be null"))?;
    let others = hstore::pairs(opaque(args, 0).unwrap_or_default());
    Ok(datum([(key, any(args, 1)?.as_text())].into_iter().chain(others)))
})
.with_nulls();

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::new("hstore", &[TEXT, TEXT], HSTORE, of_pair).with_nulls(),
    Function::new("hstore", &[TEXTS, TEXTS], HSTORE, of_arrays).with_nulls(),
    Function::new("hstore", &[TEXTS], HSTORE, |_, args| {
        hstore::from_array(array(args, 0)?)
    }),
    Function::new("hstore", &[Oid::RECORD], HSTORE, of_record),
    Function::new("tconvert", &[TEXT, TEXT], HSTORE, of_pair).with_nulls(),
    Function::new("fetchval", &[HSTORE, TEXT], TEXT, fetch),
    Function::new("slice_array", &[HSTORE, TEXTS], TEXTS, fetch_all),
    Function::new("slice", &[HSTORE, TEXTS], HSTORE, slice),
    Function::new("exist", &[HSTORE, TEXT], BOOL, has_any),
    Function::new("isexists", &[HSTORE, TEXT], BOOL, has_any),
    Function::new("exists_any", &[HSTORE, TEXTS], BOOL, has_any),
    Function::new("exists_all", &[HSTORE, TEXTS], BOOL, has_all),
    Function::new("defined", &[HSTORE, TEXT], BOOL, is_defined),
    Function::new("isdefined", &[HSTORE, TEXT], BOOL, is_defined),
    Function::new("delete", &[HSTORE, TEXT], HSTORE, delete_keys),
    Function::new("delete", &[HSTORE, TEXTS], HSTORE, delete_keys),
    Function::new("delete", &[HSTORE, HSTORE], HSTORE, delete_pairs),
    Function::new("hs_concat", &[HSTORE, HSTORE], HSTORE, concatenate),
    Function::new("hs_contains", &[HSTORE, HSTORE], BOOL, |_, args| {
        contains(args, 0)
    }),
    Function::new("hs_contained", &[HSTORE, HSTORE], BOOL, |_, args| {
        contains(args, 1)
    }),
    Function::new("akeys", &[HSTORE], TEXTS, |_, args| {
        Ok(texts_of(pairs(args, 0)?.map(|(key, _)| Some(key))))
    }),
    Function::new("avals", &[HSTORE], TEXTS, |_, args| {
        Ok(texts_of(pairs(args, 0)?.map(|(_, value)| value)))
    }),
    Function::new("hstore_to_array", &[HSTORE], TEXTS, to_array),
    Function::new("hstore_to_matrix", &[HSTORE], TEXTS, to_matrix),
    Function::new("hstore_to_json", &[HSTORE], Oid::JSON, |_, args| {
        hstore::to_json(opaque(args, 0)?, Oid::JSON)
    }),
    Function::new("hstore_to_jsonb", &[HSTORE], Oid::JSONB, |_, args| {
        hstore::to_json(opaque(args, 0)?, Oid::JSONB)
    }),
    Function::new("hstore_to_json_loose", &[HSTORE], Oid::JSON, |_, args| {
        Ok(Datum::Json(loose_json(args)?.into()))
    }),
    Function::new("hstore_to_jsonb_loose", &[HSTORE], Oid::JSONB, |_, args| {
        json::parse_jsonb(&loose_json(args)?)
    }),
    comparison_function!("hstore_eq", HSTORE, order, is_eq),
    comparison_function!("hstore_ne", HSTORE, order, is_ne),
    comparison_function!("hstore_lt", HSTORE, order, is_lt),
    comparison_function!("hstore_le", HSTORE, order, is_le),
    comparison_function!("hstore_gt", HSTORE, order, is_gt),
    comparison_function!("hstore_ge", HSTORE, order, is_ge),
    Function::new("hstore_cmp", &[HSTORE, HSTORE], Oid::INT4, |_, args| {
        Ok(Datum::Int4(order(args)? as i32))
    }),
    Function::new("hstore_hash", &[HSTORE], Oid::INT4, |_, args| {
        Ok(hash(&hstore_layout(opaque(args, 0)?)))
    }),
    Function::new(
        "hstore_hash_extended",
        &[HSTORE, Oid::INT8],
        Oid::INT8,
        |_, args| Ok(extended_hash(&hstore_layout(opaque(args, 0)?), int(args, 1)?)),
    ),
    Function::new("hstore_send", &[HSTORE], Oid::BYTEA, |_, args| {
        Ok(Datum::Bytea(opaque(args, 0)?.to_vec().into()))
    }),
];

const fn operator(symbol: &'static str, right: Oid, result: Oid, call: Call) -> Operator {
    Operator::binary(symbol, HSTORE, right, result, call)
}

pub(crate) const OPERATORS: &[Operator] = &[
    operator("->", TEXT, TEXT, fetch),
    operator("->", TEXTS, TEXTS, fetch_all),
    operator("?", TEXT, BOOL, has_any),
    operator("?|", TEXTS, BOOL, has_any),
    operator("?&", TEXTS, BOOL, has_all),
    operator("@>", HSTORE, BOOL, |_, args| contains(args, 0)),
    operator("<@", HSTORE, BOOL, |_, args| contains(args, 1)),
    operator("||", HSTORE, HSTORE, concatenate),
    operator("-", TEXT, HSTORE, delete_keys),
    operator("-", TEXTS, HSTORE, delete_keys),
    operator("-", HSTORE, HSTORE, delete_pairs),
    Operator::prefix("%%", HSTORE, TEXTS, to_array),
    Operator::prefix("%#", HSTORE, TEXTS, to_matrix),
];

pub(crate) const SETS: &[SetFunction] = &[
    SetFunction::new("skeys", &[HSTORE], &[("", TEXT)], |_, args| {
        rows(args, |(key, _)| vec![Datum::text(key)])
    }),
    SetFunction::new("svals", &[HSTORE], &[("", TEXT)], |_, args| {
        rows(args, |(_, value)| vec![text_or_null(value)])
    }),
    SetFunction::new("each", &[HSTORE], &[("key", TEXT), ("value", TEXT)], |_, args| {
        rows(args, |(key, value)| vec![Datum::text(key), text_or_null(value)])
    }),
];
