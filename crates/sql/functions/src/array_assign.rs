//! Assignments to parts of arrays: `SET a[1] = …`.
//!
//! The arguments are the array, the new value, the type of the elements and the subscripts.

use std::sync::Arc;

use super::args::{any, elements, reserve};
use super::arrays::{check_size, upper};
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

/// The subscripts; `None` for an omitted bound.
fn subscripts(args: &[Datum]) -> SqlResult<Vec<Option<i32>>> {
    let subscripts = args.iter().skip(3).map(|value| match value {
        Datum::Null => Err(SqlError::null_value(
            "array subscript in assignment must not be null",
        )),
        Datum::Int4(subscript) => Ok(Some(*subscript)),
        _ => Ok(None),
    });
    subscripts.collect()
}

/// Sets one element.
pub fn set_element(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let slice = subscripts(args)?
        .into_iter()
        .flatten()
        .map(|index| (index, 1))
        .collect();
    assign(context, args, slice, std::slice::from_ref(any(args, 1)?))
}

/// Sets a slice. It takes two bounds for each dimension, of which an omitted one is `false`.
pub fn set_slice(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let bounds = subscripts(args)?;
    let Datum::Array(source) = any(args, 1)? else {
        // As in PostgreSQL, nothing changes.
        return any(args, 0).cloned();
    };
    let old = old(args)?;
    let slice = slice_dimensions(&bounds, old.map_or(&[], |old| &old.dimensions))?;
    let count = slice
        .iter()
        .map(|(_, length)| *length)
        .fold(1, usize::saturating_mul);
    check_size(count)?;
    let values = source
        .values
        .get(..count)
        .ok_or_else(|| SqlError::array_subscript("source array too small"))?;
    assign(context, args, slice, values)
}

/// The lower bound and the length of a slice in each dimension of an array.
fn slice_dimensions(bounds: &[Option<i32>], array: &[(i32, usize)]) -> SqlResult<Vec<(i32, usize)>> {
    let dimensions = (0..array.len().max(bounds.len() / 2)).map(|index| {
        let (given, known) = (|index: usize| bounds.get(index).copied().flatten(), array.get(index).copied());
        let from = given(2 * index).or(known.map(|(lower, _)| lower));
        let (from, to) = from.zip(given(2 * index + 1).or(known.map(upper))).ok_or_else(|| {
            SqlError::array_subscript("array slice subscript must provide both boundaries").detail(
                "When assigning to a slice of an empty array value, slice boundaries must be fully specified.",
            )
        })?;
        let distance = usize::try_from(i64::from(to) - i64::from(from));
        Ok((from, distance.map_err(|_| SqlError::array_subscript("upper bound cannot be less than lower bound"))? + 1))
    });
    dimensions.collect()
}

/// Stores values in a slice. Only an array with one dimension can grow.
fn assign(context: &Context, args: &[Datum], slice: Vec<(i32, usize)>, values: &[Datum]) -> SqlResult<Datum> {
    if let Some((lower, _)) = slice.iter().find(|dimension| upper(**dimension) == i32::MAX) {
        return Err(SqlError::over_limit(format!(
            "array lower bound is too large: {lower}"
        )));
    }
    let Some(old) = old(args)? else {
        return Ok(Datum::shaped(element(args), slice, values.to_vec()));
    };
    if old.dimensions.len() != slice.len() {
        return Err(SqlError::array_subscript("wrong number of array subscripts"));
    }
    if let [(from, _)] = *slice {
        return replace(context, old, from, values);
    }
    let mut positions = vec![0];
    for (&(from, count), &(lower, length)) in slice.iter().zip(&old.dimensions) {
        let offset = usize::try_from(i64::from(from) - i64::from(lower)).ok();
        let offset = offset
            .filter(|offset| offset + count <= length)
            .ok_or_else(|| SqlError::array_subscript("array subscript out of range"))?;
        let starts = positions.into_iter().map(|outer| outer * length + offset);
        positions = starts.flat_map(|start| start..start + count).collect();
    }
    let mut new = (**old).clone();
    for (position, value) in positions.into_iter().zip(values) {
        if let Some(slot) = new.values.get_mut(position) {
            *slot = value.clone();
        }
    }
    Ok(Datum::Array(Arc::new(new)))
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
    Ok(Datum::shaped(old.element, vec![(lower.min(at), length)], all))
}
