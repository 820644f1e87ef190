//! Builds arrays, and takes elements and slices of them.

use meridian_sql_types::memory::size;
use meridian_sql_types::types::array::check_dimensions;
use meridian_sql_types::value::Array;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::{Env, Subscript};

/// ARRAY[…] of type `ty`. If the values have that type, too, they become the next dimension.
pub(super) fn construct(values: Vec<Datum>, value_type: Option<Oid>, ty: Oid, env: &Env) -> SqlResult<Datum> {
    let element = ty.element().or_else(|| env.catalog.enum_array(ty)).unwrap_or(ty);
    if matches!(ty, Oid::INT2VECTOR | Oid::OIDVECTOR) {
        return vector(values, element, ty);
    }
    if value_type != Some(ty) {
        return Ok(Datum::array(element, values));
    }
    let mut scratch = env.context.memory.scratch();
    let empty = Array::new(element, Vec::new());
    let mut result = empty.clone();
    for (index, value) in values.iter().enumerate() {
        let array = match value {
            Datum::Array(array) => &**array,
            _ => &empty,
        };
        if index == 0 {
            result.dimensions.clone_from(&array.dimensions);
        } else if result.dimensions != array.dimensions {
            let message = "multidimensional arrays must have array expressions with matching dimensions";
            return Err(SqlError::array_subscript(message));
        }
        scratch.add(2 * size::buffer(&array.values))?;
        result.values.extend_from_slice(&array.values);
    }
    if !result.values.is_empty() {
        result.dimensions.insert(0, (1, values.len()));
    }
    check_dimensions(result.dimensions.len())?;
    Ok(Datum::Array(result.into()))
}

/// The vectors of the catalog have one dimension, which begins at 0, and no NULLs.
fn vector(values: Vec<Datum>, element: Oid, ty: Oid) -> SqlResult<Datum> {
    if values.is_empty() || values.iter().any(|value| value.as_int().is_none()) {
        let name = ty.built_in().map_or("vector", |found| found.name);
        return Err(SqlError::type_mismatch(format!("array is not a valid {name}")));
    }
    let dimensions = vec![(0, values.len())];
    Ok(Datum::Array(
        Array {
            element,
            dimensions,
            values,
        }
        .into(),
    ))
}

/// An element or a slice; `None` is NULL. `bounds` has the values of the expressions in `indexes`.
pub(super) fn subscript(array: &Array, indexes: &[Subscript], bounds: &[Datum]) -> Option<Datum> {
    if indexes.iter().any(|index| matches!(index, Subscript::Slice(..))) {
        let bounds: Vec<i64> = bounds.iter().map(Datum::as_int).collect::<Option<_>>()?;
        let slice = slice(array, indexes, &bounds).unwrap_or_else(|| Array::new(array.element, Vec::new()));
        return Some(Datum::Array(slice.into()));
    }
    if bounds.len() != array.dimensions.len() {
        return None;
    }
    array.get(bounds).cloned()
}

/// `None` if the slice is empty.
fn slice(array: &Array, indexes: &[Subscript], bounds: &[i64]) -> Option<Array> {
    if indexes.len() > array.dimensions.len() {
        return None;
    }
    let mut bounds = bounds.iter().copied();
    let mut ranges = Vec::new();
    for (dimension, (lower, length)) in array.dimensions.iter().enumerate() {
        let first = i64::from(*lower);
        let last = first + i64::try_from(*length).ok()? - 1;
        let (from, to) = match indexes.get(dimension) {
            None => (first, last),
            // Together with slices, a single index means the slice from 1 to it.
            Some(Subscript::Index(_)) => (1, bounds.next()?),
            Some(Subscript::Slice(from, to)) => (
                if from.is_some() { bounds.next()? } else { first },
                if to.is_some() { bounds.next()? } else { last },
            ),
        };
        let (from, to) = (from.max(first), to.min(last));
        ranges.push((
            usize::try_from(from - first).ok()?,
            usize::try_from(to - from).ok()? + 1,
        ));
    }
    let mut values = Vec::new();
    cut(&array.values, &array.dimensions, &ranges, &mut values);
    Some(Array {
        element: array.element,
        dimensions: ranges.iter().map(|(_, length)| (1, *length)).collect(),
        values,
    })
}

/// Copies the part of an array that lies within the bounds of each dimension: offset and length.
fn cut(values: &[Datum], dimensions: &[(i32, usize)], bounds: &[(usize, usize)], out: &mut Vec<Datum>) {
    let (Some(((_, length), inner)), Some(((offset, count), inner_bounds))) =
        (dimensions.split_first(), bounds.split_first())
    else {
        out.extend_from_slice(values);
        return;
    };
    let size = values.len() / (*length).max(1);
    for part in values.chunks(size.max(1)).skip(*offset).take(*count) {
        cut(part, inner, inner_bounds, out);
    }
}
