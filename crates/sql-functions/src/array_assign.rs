//! Assignments to parts of arrays: `SET a[1] = …`.
//!
//! The arguments are the array, the new value, the type of the elements and the subscripts.

use std::sync::Arc;

use super::args::{any, elements, reserve};
use super::arrays::upper;
use meridian_sql_types::error::state;
use meridian_sql_types::value::Array;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

/// The array, if it has elements.
fn old(args: &[Datum]) -> SqlResult<Option<&Arc<Array>>> {
    Ok(match any(args, 0)? {
        Datum::Array(array) if !array.dimensions.is_empty() => Some(array),
        _ => None,
    })
}

fn element(args: &[Datum]) -> Oid {
    match args.get(2) {
        Some(Datum::Oid(oid)) => *oid,
        _ => Oid::TEXT,
    }
}

fn wrong(what: &str) -> SqlError {
    SqlError::new(state::ARRAY_SUBSCRIPT_ERROR, what)
}

/// A subscript; `None` if it is NULL.
fn subscript(value: &Datum) -> Option<i32> {
    value.as_int().and_then(|value| i32::try_from(value).ok())
}

/// Sets one element.
pub fn set_element(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let value = any(args, 1)?;
    let mut subscripts = Vec::new();
    for given in args.iter().skip(3) {
        subscripts.push(subscript(given).ok_or_else(|| {
            let what = "array subscript in assignment must not be null";
            SqlError::new(state::NULL_VALUE_NOT_ALLOWED, what)
        })?);
    }
    let Some(old) = old(args)? else {
        return Ok(Datum::Array(Arc::new(Array {
            element: element(args),
            dimensions: subscripts.into_iter().map(|lower| (lower, 1)).collect(),
            values: vec![value.clone()],
        })));
    };
    if old.dimensions.len() != subscripts.len() {
        return Err(wrong("wrong number of array subscripts"));
    }
    if let [at] = *subscripts {
        return replace(context, old, at, std::slice::from_ref(value));
    }
    let mut place = 0;
    for (at, (lower, length)) in subscripts.iter().zip(&old.dimensions) {
        let offset = usize::try_from(i64::from(*at) - i64::from(*lower)).ok();
        let offset = offset.filter(|offset| offset < length);
        place = place * length + offset.ok_or_else(|| wrong("array subscript out of range"))?;
    }
    let mut new = (**old).clone();
    if let Some(slot) = new.values.get_mut(place) {
        *slot = value.clone();
    }
    Ok(Datum::Array(Arc::new(new)))
}

/// Sets a slice of an array with one dimension.
pub fn set_slice(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let Datum::Array(values) = any(args, 1)? else {
        // As in PostgreSQL, nothing changes.
        return any(args, 0).cloned();
    };
    let old = old(args)?;
    let known = match old.map(|old| old.dimensions.as_slice()) {
        None => None,
        Some([dimension]) => Some((dimension.0, upper(*dimension))),
        Some(_) => return Err(wrong("wrong number of array subscripts")),
    };
    let bound = |place: usize, default: Option<i32>| {
        let given = args.get(place).and_then(subscript);
        given.or(default).ok_or_else(|| {
            wrong("array slice subscript must provide both boundaries").detail(
                "When assigning to a slice of an empty array value, slice boundaries must be fully specified.",
            )
        })
    };
    let from = bound(3, known.map(|(lower, _)| lower))?;
    let to = bound(4, known.map(|(_, upper)| upper))?;
    let count = usize::try_from(i64::from(to) - i64::from(from) + 1).unwrap_or(0);
    if count == 0 {
        return Err(wrong("upper bound cannot be less than lower bound"));
    }
    let values = values
        .values
        .get(..count)
        .ok_or_else(|| wrong("source array too small"))?;
    match old {
        Some(old) => replace(context, old, from, values),
        None => Ok(Datum::Array(Arc::new(Array {
            element: element(args),
            dimensions: vec![(from, count)],
            values: values.to_vec(),
        }))),
    }
}

/// Replaces the elements from `at` on. The array grows as far as needed, with NULLs between.
fn replace(context: &Context, old: &Arc<Array>, at: i32, values: &[Datum]) -> SqlResult<Datum> {
    let lower = old.dimensions.first().map_or(1, |(lower, _)| *lower);
    let distance = i64::from(at) - i64::from(lower);
    let size = |count: i64| usize::try_from(count.max(0)).unwrap_or(usize::MAX);
    let (before, offset) = (size(-distance), size(distance));
    let length = (before + old.values.len()).max(offset + values.len());
    let _scratch = reserve(context, elements(length))?;
    let mut all = vec![Datum::Null; length];
    for (slot, value) in all.iter_mut().skip(before).zip(&old.values) {
        *slot = value.clone();
    }
    for (slot, value) in all.iter_mut().skip(offset).zip(values) {
        *slot = value.clone();
    }
    Ok(Datum::Array(Arc::new(Array {
        element: old.element,
        dimensions: vec![(lower.min(at), length)],
        values: all,
    })))
}
