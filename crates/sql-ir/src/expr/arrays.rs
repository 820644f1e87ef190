//! Builds arrays, and takes elements and slices of them.

use std::sync::Arc;

use super::{Env, Expr, Subscript};
use meridian_sql_types::error::state;
use meridian_sql_types::value::Array;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

/// An array of these values. Arrays become the next dimension.
pub(super) fn array_of(values: Vec<Datum>, ty: Oid) -> SqlResult<Datum> {
    let mut inner: Option<Array> = None;
    for value in &values {
        if let Datum::Array(array) = value {
            let lengths = |array: &Array| {
                array
                    .dimensions
                    .iter()
                    .map(|(_, length)| *length)
                    .collect::<Vec<_>>()
            };
            match &mut inner {
                None => inner = Some((**array).clone()),
                Some(inner) if lengths(inner) == lengths(array) => {
                    inner.values.extend(array.values.iter().cloned())
                }
                Some(_) => {
                    return Err(SqlError::new(
                        state::ARRAY_SUBSCRIPT_ERROR,
                        "multidimensional arrays must have array expressions with matching dimensions",
                    ));
                }
            }
        }
    }
    let element = ty.element().unwrap_or(ty);
    Ok(Datum::Array(Arc::new(match inner {
        Some(mut inner) if !inner.values.is_empty() => {
            inner.dimensions.insert(0, (1, values.len()));
            inner
        }
        Some(_) => Array::new(element, Vec::new()),
        None => Array::new(element, values),
    })))
}

pub(super) fn subscript(array: &Array, indexes: &[Subscript], row: &[Datum], env: &Env) -> SqlResult<Datum> {
    let number = |expr: &Expr| Ok::<_, SqlError>(expr.eval(row, env)?.as_int());
    let is_slice = indexes.iter().any(|index| matches!(index, Subscript::Slice(..)));
    if !is_slice {
        if indexes.len() != array.dimensions.len() {
            return Ok(Datum::Null);
        }
        let mut at = 0;
        for (index, (lower, length)) in indexes.iter().zip(&array.dimensions) {
            let Subscript::Index(index) = index else { continue };
            let offset = number(index)?.and_then(|index| usize::try_from(index - i64::from(*lower)).ok());
            match offset.filter(|offset| offset < length) {
                Some(offset) => at = at * length + offset,
                None => return Ok(Datum::Null),
            }
        }
        return Ok(array.values.get(at).cloned().unwrap_or_default());
    }
    let mut bounds = Vec::new();
    for (position, (lower, length)) in array.dimensions.iter().enumerate() {
        let last = i64::from(*lower) + i64::try_from(*length).unwrap_or(i64::MAX) - 1;
        let (from, to) = match indexes.get(position) {
            None => (i64::from(*lower), last),
            // Beside slices, a single index means the part from 1 to it.
            Some(Subscript::Index(index)) => match number(index)? {
                Some(to) => (1, to),
                None => return Ok(Datum::Null),
            },
            Some(Subscript::Slice(from, to)) => {
                let bound = |expr: &Option<Expr>, default| match expr {
                    None => Ok(Some(default)),
                    Some(expr) => number(expr),
                };
                match (bound(from, lower.to_owned().into())?, bound(to, last)?) {
                    (Some(from), Some(to)) => (from, to),
                    _ => return Ok(Datum::Null),
                }
            }
        };
        let (from, to) = (from.max(i64::from(*lower)), to.min(last));
        if from > to {
            return Ok(Datum::Array(Arc::new(Array::new(array.element, Vec::new()))));
        }
        let offset = usize::try_from(from - i64::from(*lower)).unwrap_or_default();
        bounds.push((offset, usize::try_from(to - from + 1).unwrap_or_default()));
    }
    let mut values = Vec::new();
    cut(&array.values, &array.dimensions, &bounds, &mut values);
    Ok(Datum::Array(Arc::new(Array {
        element: array.element,
        dimensions: bounds.iter().map(|(_, length)| (1, *length)).collect(),
        values,
    })))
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
