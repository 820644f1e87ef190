//! Functions that build arrays and tell their size.

use std::sync::Arc;

use super::args::{any, array, check_bytes, elements, int4, reserve};
use super::strings::size;
use super::{Function, Operator};
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::Pace;
use meridian_sql_types::types::array::check_dimensions;
use meridian_sql_types::value::Array;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

fn incompatible(detail: impl Into<String>) -> SqlError {
    SqlError::array_subscript("cannot concatenate incompatible arrays").detail(detail)
}

/// Concatenates two arrays along their first dimension. One of them may have a dimension less: then
/// it is an element of the other.
pub fn concatenate(a: &Arc<Array>, b: &Arc<Array>) -> SqlResult<Datum> {
    if a.dimensions.is_empty() {
        return Ok(Datum::Array(b.clone()));
    }
    if b.dimensions.is_empty() {
        return Ok(Datum::Array(a.clone()));
    }
    let lengths =
        |dimensions: &[(i32, usize)]| dimensions.iter().map(|(_, length)| *length).collect::<Vec<_>>();
    let (a_lengths, b_lengths) = (lengths(&a.dimensions), lengths(&b.dimensions));
    let (mut dimensions, added, is_compatible, what) = match (a_lengths.as_slice(), b_lengths.as_slice()) {
        ([_, a_rest @ ..], [b_first, b_rest @ ..]) if a_rest.len() == b_rest.len() => {
            (a.dimensions.clone(), *b_first, a_rest == b_rest, "element ")
        }
        (all, [_, rest @ ..]) if all.len() == rest.len() => (b.dimensions.clone(), 1, all == rest, ""),
        ([_, rest @ ..], all) if all.len() == rest.len() => (a.dimensions.clone(), 1, all == rest, ""),
        _ => {
            return Err(incompatible(format!(
                "Arrays of {} and {} dimensions are not compatible for concatenation.",
                a_lengths.len(),
                b_lengths.len()
            )));
        }
    };
    if !is_compatible {
        return Err(incompatible(format!(
            "Arrays with differing {what}dimensions are not compatible for concatenation."
        )));
    }
    check_bytes(elements(a.values.len() + b.values.len()))?;
    if let Some((_, length)) = dimensions.first_mut() {
        *length += added;
    }
    Ok(Datum::shaped(
        a.element,
        dimensions,
        a.values.iter().chain(&b.values).paced().cloned().collect(),
    ))
}

/// Adds an element at the end or at the beginning, without changing the lower bound. NULL counts as
/// an empty array.
fn add(array: &Datum, element: &Datum, is_first: bool) -> SqlResult<Datum> {
    let empty = Arc::new(Array::new(element.type_of(), Vec::new()));
    let array = match array {
        Datum::Array(array) => array,
        _ => &empty,
    };
    let lower = match array.dimensions.as_slice() {
        [] => 1,
        [(lower, _)] => *lower,
        _ => {
            return Err(SqlError::new(
                state::DATA_EXCEPTION,
                "argument must be empty or one-dimensional array",
            ));
        }
    };
    let mut values = Vec::with_capacity(array.values.len() + 1);
    if is_first {
        values.push(element.clone());
        values.extend(array.values.iter().paced().cloned());
    } else {
        values.extend(array.values.iter().paced().cloned());
        values.push(element.clone());
    }
    Ok(Datum::shaped(array.element, vec![(lower, values.len())], values))
}

fn append(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    add(any(args, 0)?, any(args, 1)?, false)
}

fn prepend(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    add(any(args, 1)?, any(args, 0)?, true)
}

fn join(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    match (any(args, 0)?, any(args, 1)?) {
        (Datum::Null, other) | (other, Datum::Null) => Ok(other.clone()),
        _ => concatenate(array(args, 0)?, array(args, 1)?),
    }
}

/// The lower bound and the length of the dimension that the second argument names, from 1.
pub fn dimension(args: &[Datum]) -> SqlResult<Option<(i32, usize)>> {
    let index = usize::try_from(int4(args, 1)?)
        .ok()
        .and_then(|index| index.checked_sub(1));
    Ok(index.and_then(|index| array(args, 0).ok()?.dimensions.get(index).copied()))
}

/// The last subscript of a dimension.
pub fn upper((lower, length): (i32, usize)) -> i32 {
    i32::try_from(i64::from(lower) + i64::try_from(length).unwrap_or(i64::MAX) - 1).unwrap_or(i32::MAX)
}

fn array_dims(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let dimensions = &array(args, 0)?.dimensions;
    if dimensions.is_empty() {
        return Ok(Datum::Null);
    }
    let bounds = dimensions
        .iter()
        .map(|dimension| format!("[{}:{}]", dimension.0, upper(*dimension)));
    Ok(Datum::text(bounds.collect::<String>()))
}

/// The elements of an array of integers that may have no NULLs.
fn integers(array: &Datum) -> SqlResult<Vec<i32>> {
    let Datum::Array(array) = array else {
        return Err(SqlError::null_value(
            "dimension array or low bound array cannot be null",
        ));
    };
    if array.dimensions.len() > 1 {
        return Err(SqlError::array_subscript("wrong number of array subscripts")
            .detail("Dimension array must be one dimensional."));
    }
    if array.values.iter().any(Datum::is_null) {
        return Err(SqlError::null_value("dimension values cannot be null"));
    }
    (0..array.values.len())
        .map(|index| int4(&array.values, index))
        .collect()
}

/// Refuses more elements than an array may have in PostgreSQL.
pub fn check_size(count: usize) -> SqlResult<()> {
    const MAX_ELEMENTS: usize = (1 << 27) - 1;
    match count {
        ..=MAX_ELEMENTS => Ok(()),
        _ => Err(SqlError::over_limit(format!(
            "array size exceeds the maximum allowed ({MAX_ELEMENTS})"
        ))),
    }
}

fn array_fill(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let value = any(args, 0)?;
    let lengths = integers(any(args, 1)?)?;
    let lower = match args.get(2) {
        Some(lower) => integers(lower)?,
        None => vec![1; lengths.len()],
    };
    check_dimensions(lengths.len())?;
    if lower.len() != lengths.len() {
        return Err(SqlError::array_subscript("wrong number of array subscripts")
            .detail("Low bound array has different size than dimensions array."));
    }
    let count = lengths
        .iter()
        .try_fold(1_usize, |count, length| {
            count.checked_mul(usize::try_from(*length).ok()?)
        })
        .unwrap_or(usize::MAX);
    check_size(count)?;
    let _scratch = reserve(context, elements(count))?;
    // Numbers are copied for each element.
    let _copies = reserve(
        context,
        count.saturating_mul(meridian_sql_types::memory::size::heap(value)) / 2,
    )?;
    let count = if lengths.is_empty() { 0 } else { count };
    let lengths = lengths.iter().map(|length| usize::try_from(*length).unwrap_or(0));
    let dimensions = lower.into_iter().zip(lengths).collect();
    let values = std::iter::repeat_n(value.clone(), count).paced().collect();
    Ok(Datum::shaped(value.type_of(), dimensions, values))
}

/// Cuts elements of the first dimension off at the end.
fn trim_array(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let array = array(args, 0)?;
    let length = array.dimensions.first().map_or(0, |(_, length)| *length);
    let kept = usize::try_from(int4(args, 1)?)
        .ok()
        .and_then(|count| length.checked_sub(count))
        .ok_or_else(|| {
            SqlError::array_subscript(format!(
                "number of elements to trim must be between 0 and {length}"
            ))
        })?;
    // Like all slices, the result begins at 1.
    let rest = array.dimensions.iter().skip(1).map(|(_, length)| (1, *length));
    let dimensions = std::iter::once((1, kept)).chain(rest).collect();
    let values = array.values.len() / length.max(1) * kept;
    Ok(Datum::shaped(
        array.element,
        dimensions,
        array.values.iter().take(values).paced().cloned().collect(),
    ))
}

const ARRAY: Oid = Oid::ANYARRAY;
const ELEMENT: Oid = Oid::ANYELEMENT;
const ARRAY_INT: &[Oid] = &[ARRAY, Oid::INT4];
const INTS: Oid = Oid(1007);

/// An integer, or NULL if there is none.
fn optional(value: Option<i32>) -> Datum {
    value.map_or(Datum::Null, Datum::Int4)
}

/// Functions of arrays.
pub const FUNCTIONS: &[Function] = &[
    Function::new(
        "array_append",
        &[Oid::ANYCOMPATIBLEARRAY, Oid::ANYCOMPATIBLE],
        Oid::ANYCOMPATIBLEARRAY,
        append,
    )
    .with_nulls(),
    Function::new(
        "array_prepend",
        &[Oid::ANYCOMPATIBLE, Oid::ANYCOMPATIBLEARRAY],
        Oid::ANYCOMPATIBLEARRAY,
        prepend,
    )
    .with_nulls(),
    Function::new(
        "array_cat",
        &[Oid::ANYCOMPATIBLEARRAY, Oid::ANYCOMPATIBLEARRAY],
        Oid::ANYCOMPATIBLEARRAY,
        join,
    )
    .with_nulls(),
    Function::new("array_length", ARRAY_INT, Oid::INT4, |_, args| {
        dimension(args)?.map_or(Ok(Datum::Null), |(_, length)| size(length))
    }),
    Function::new("array_lower", ARRAY_INT, Oid::INT4, |_, args| {
        Ok(optional(dimension(args)?.map(|(lower, _)| lower)))
    }),
    Function::new("array_upper", ARRAY_INT, Oid::INT4, |_, args| {
        Ok(optional(dimension(args)?.map(upper)))
    }),
    Function::new("array_ndims", &[ARRAY], Oid::INT4, |_, args| {
        match array(args, 0)?.dimensions.len() {
            0 => Ok(Datum::Null),
            count => size(count),
        }
    }),
    Function::new("array_dims", &[ARRAY], Oid::TEXT, array_dims),
    Function::new("cardinality", &[ARRAY], Oid::INT4, |_, args| {
        size(array(args, 0)?.values.len())
    }),
    Function::new("array_fill", &[ELEMENT, INTS], ARRAY, array_fill).with_nulls(),
    Function::new("array_fill", &[ELEMENT, INTS, INTS], ARRAY, array_fill).with_nulls(),
    Function::new("trim_array", ARRAY_INT, ARRAY, trim_array),
];

/// Operators of arrays.
pub const OPERATORS: &[Operator] = &[
    Operator::binary(
        "||",
        Oid::ANYCOMPATIBLEARRAY,
        Oid::ANYCOMPATIBLEARRAY,
        Oid::ANYCOMPATIBLEARRAY,
        join,
    ),
    Operator::binary(
        "||",
        Oid::ANYCOMPATIBLEARRAY,
        Oid::ANYCOMPATIBLE,
        Oid::ANYCOMPATIBLEARRAY,
        append,
    ),
    Operator::binary(
        "||",
        Oid::ANYCOMPATIBLE,
        Oid::ANYCOMPATIBLEARRAY,
        Oid::ANYCOMPATIBLEARRAY,
        prepend,
    ),
];
