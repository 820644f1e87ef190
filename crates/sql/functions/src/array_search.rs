//! Functions that look for elements in arrays, and those that make arrays of texts.

use super::args::{any, array, elements, grow, int4, reserve, text};
use super::arrays::upper;
use super::strings::size;
use super::{Function, Operator, Volatility};
use meridian_sql_types::interrupt::{Pace, tick};
use meridian_sql_types::types::order::{compare, compare_char};
use meridian_sql_types::value::Array;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult, types};

/// Whether two elements count as the same here: NULL equals NULL.
fn is_same(a: &Datum, b: &Datum, ty: Oid) -> bool {
    tick(4 + a.steps());
    match (a, b) {
        (Datum::Text(a), Datum::Text(b)) if ty == Oid::BPCHAR => compare_char(a, b).is_eq(),
        _ => compare(a, b).is_eq(),
    }
}

/// Whether all elements of `inner` are in `outer`. NULL is in no array.
fn contains(outer: &Array, inner: &Array) -> bool {
    if inner.values.iter().any(Datum::is_null) {
        return false;
    }
    let found = sorted(outer);
    inner.values.iter().all(|value| is_in(value, &found))
}

fn overlaps(a: &Array, b: &Array) -> bool {
    let found = sorted(b);
    a.values
        .iter()
        .any(|value| !value.is_null() && is_in(value, &found))
}

/// The elements that are not NULL in their order, so that many can be looked up fast.
fn sorted(array: &Array) -> Vec<&Datum> {
    let mut values: Vec<_> = array.values.iter().filter(|value| !value.is_null()).collect();
    values.sort_by(|a, b| {
        tick(4 + a.steps());
        compare(a, b)
    });
    values
}

fn is_in(value: &Datum, sorted: &[&Datum]) -> bool {
    tick(64 + 16 * value.steps());
    sorted
        .binary_search_by(|candidate| compare(candidate, value))
        .is_ok()
}

fn one_dimension(array: &Array, what: &str) -> SqlResult<()> {
    if array.dimensions.len() > 1 {
        return Err(SqlError::unsupported(format!("{what} multidimensional arrays")));
    }
    Ok(())
}

/// The subscripts at which an element is, from the subscript in the third argument on.
fn positions(args: &[Datum]) -> SqlResult<Option<impl Iterator<Item = i32>>> {
    let Datum::Array(found) = any(args, 0)? else {
        return Ok(None);
    };
    one_dimension(found, "searching for elements in")?;
    let wanted = any(args, 1)?;
    let from = match args.get(2) {
        Some(Datum::Null) => {
            return Err(SqlError::null_value("initial position must not be null"));
        }
        Some(_) => int4(args, 2)?,
        None => i32::MIN,
    };
    let lower = found.dimensions.first().map_or(1, |(lower, _)| *lower);
    Ok(Some(
        found
            .values
            .iter()
            .enumerate()
            .map(move |(index, value)| (upper((lower, index + 1)), value))
            .filter(move |(subscript, value)| *subscript >= from && is_same(value, wanted, found.element))
            .map(|(subscript, _)| subscript),
    ))
}

fn array_position(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let first = positions(args)?.and_then(|mut positions| positions.next());
    Ok(first.map_or(Datum::Null, Datum::Int4))
}

fn array_positions(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    Ok(positions(args)?.map_or(Datum::Null, |positions| {
        let positions = positions.map(Datum::Int4).collect();
        Datum::array(Oid::INT4, positions)
    }))
}

fn array_remove(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let Datum::Array(found) = any(args, 0)? else {
        return Ok(Datum::Null);
    };
    one_dimension(found, "removing elements from")?;
    let unwanted = any(args, 1)?;
    let kept: Vec<_> = found
        .values
        .iter()
        .filter(|value| !is_same(value, unwanted, found.element))
        .cloned()
        .collect();
    let lower = found.dimensions.first().map_or(1, |(lower, _)| *lower);
    let dimensions = vec![(lower, kept.len())];
    Ok(Datum::shaped(found.element, dimensions, kept))
}

fn array_replace(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let Datum::Array(found) = any(args, 0)? else {
        return Ok(Datum::Null);
    };
    let (old, new) = (any(args, 1)?, any(args, 2)?);
    let replace = |value: &Datum| {
        tick(new.steps());
        if is_same(value, old, found.element) {
            new
        } else {
            value
        }
        .clone()
    };
    Ok(found.with_values(found.element, found.values.iter().map(replace).collect()))
}

/// The number of thresholds that are not above the value.
fn width_bucket(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (value, thresholds) = (any(args, 0)?, array(args, 1)?);
    if thresholds.dimensions.len() > 1 {
        return Err(SqlError::array_subscript(
            "thresholds must be one-dimensional array",
        ));
    }
    if thresholds.values.iter().any(Datum::is_null) {
        return Err(SqlError::null_value("thresholds array must not contain NULLs"));
    }
    size(
        thresholds
            .values
            .partition_point(|threshold| compare(threshold, value).is_le()),
    )
}

/// The parts of a text, as `string_to_array` and `string_to_table` return them. Without a separator
/// each character is a part. Parts that equal `null` are NULL.
pub fn split(context: &Context, args: &[Datum]) -> SqlResult<Option<Vec<Datum>>> {
    if any(args, 0)?.is_null() {
        return Ok(None);
    }
    let value = text(args, 0)?;
    let null = args.get(2).and_then(Datum::as_text);
    let count = match any(args, 1)? {
        Datum::Text(separator) if separator.is_empty() => 1,
        Datum::Text(separator) => value.matches(separator.as_ref()).paced().count() + 1,
        _ => value.len(),
    };
    let _scratch = reserve(context, elements(count))?;
    let part = |part: &str| {
        tick(16 + part.len());
        if Some(part) == null {
            Datum::Null
        } else {
            Datum::text(part)
        }
    };
    Ok(Some(match any(args, 1)? {
        _ if value.is_empty() => Vec::new(),
        Datum::Text(separator) if separator.is_empty() => vec![part(value)],
        Datum::Text(separator) => value.split(separator.as_ref()).map(part).collect(),
        _ => value
            .chars()
            .map(|character| part(character.encode_utf8(&mut [0; 4])))
            .collect(),
    }))
}

fn string_to_array(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    Ok(split(context, args)?.map_or(Datum::Null, |parts| Datum::array(Oid::TEXT, parts)))
}

/// Joins the text forms of all elements. NULLs are left out, unless a text for them is given.
fn array_to_string(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    if any(args, 0)?.is_null() || any(args, 1)?.is_null() {
        return Ok(Datum::Null);
    }
    let (found, separator) = (array(args, 0)?, text(args, 1)?);
    let null = args.get(2).and_then(Datum::as_text);
    let (mut joined, mut scratch) = (String::new(), context.memory.scratch());
    let mut separator_due = false;
    for value in &found.values {
        if value.is_null() && null.is_none() {
            continue;
        }
        if separator_due {
            tick(separator.len());
            joined += separator;
        }
        separator_due = true;
        match value {
            Datum::Null => joined += null.unwrap_or_default(),
            Datum::Text(text) => joined += text,
            other => types::text::write(other, found.element.into(), context, &mut joined),
        }
        grow(&mut scratch, joined.len())?;
    }
    Ok(Datum::text(joined))
}

fn array_larger(args: &[Datum], is_larger: bool) -> SqlResult<Datum> {
    let (a, b) = (any(args, 0)?, any(args, 1)?);
    Ok(if compare(a, b).is_gt() == is_larger { a } else { b }.clone())
}

const ARRAY: Oid = Oid::ANYARRAY;
const ARRAY_ELEMENT: &[Oid] = &[Oid::ANYCOMPATIBLEARRAY, Oid::ANYCOMPATIBLE];

/// Functions that look for elements, and those that split and join.
pub const FUNCTIONS: &[Function] = &[
    Function::new("array_position", ARRAY_ELEMENT, Oid::INT4, array_position).with_nulls(),
    Function::new(
        "array_position",
        &[Oid::ANYCOMPATIBLEARRAY, Oid::ANYCOMPATIBLE, Oid::INT4],
        Oid::INT4,
        array_position,
    )
    .with_nulls(),
    Function::new("array_positions", ARRAY_ELEMENT, Oid(1007), array_positions).with_nulls(),
    Function::new(
        "array_remove",
        ARRAY_ELEMENT,
        Oid::ANYCOMPATIBLEARRAY,
        array_remove,
    )
    .with_nulls(),
    Function::new(
        "array_replace",
        &[Oid::ANYCOMPATIBLEARRAY, Oid::ANYCOMPATIBLE, Oid::ANYCOMPATIBLE],
        Oid::ANYCOMPATIBLEARRAY,
        array_replace,
    )
    .with_nulls(),
    Function::new("array_larger", &[ARRAY, ARRAY], ARRAY, |_, args| {
        array_larger(args, true)
    }),
    Function::new("array_smaller", &[ARRAY, ARRAY], ARRAY, |_, args| {
        array_larger(args, false)
    }),
    Function::new(
        "width_bucket",
        &[Oid::ANYCOMPATIBLE, Oid::ANYCOMPATIBLEARRAY],
        Oid::INT4,
        width_bucket,
    ),
    Function::new(
        "string_to_array",
        &[Oid::TEXT, Oid::TEXT],
        Oid(1009),
        string_to_array,
    )
    .with_nulls(),
    Function::new(
        "string_to_array",
        &[Oid::TEXT, Oid::TEXT, Oid::TEXT],
        Oid(1009),
        string_to_array,
    )
    .with_nulls(),
    Function::new("array_to_string", &[ARRAY, Oid::TEXT], Oid::TEXT, array_to_string)
        .volatility(Volatility::Stable),
    Function::new(
        "array_to_string",
        &[ARRAY, Oid::TEXT, Oid::TEXT],
        Oid::TEXT,
        array_to_string,
    )
    .with_nulls()
    .volatility(Volatility::Stable),
];

/// `@>`, `<@` and `&&` of arrays.
pub const OPERATORS: &[Operator] = &[
    Operator::binary("@>", ARRAY, ARRAY, Oid::BOOL, |_, args| {
        Ok(Datum::Bool(contains(array(args, 0)?, array(args, 1)?)))
    }),
    Operator::binary("<@", ARRAY, ARRAY, Oid::BOOL, |_, args| {
        Ok(Datum::Bool(contains(array(args, 1)?, array(args, 0)?)))
    }),
    Operator::binary("&&", ARRAY, ARRAY, Oid::BOOL, |_, args| {
        Ok(Datum::Bool(overlaps(array(args, 0)?, array(args, 1)?)))
    }),
];
