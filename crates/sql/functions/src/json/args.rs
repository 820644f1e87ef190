//! Reads the arguments of functions on json and jsonb.

use std::sync::Arc;

use crate::args::{any, array};
use meridian_sql_types::value::Json;
use meridian_sql_types::{Datum, SqlError, SqlResult};

fn unexpected(value: &Datum) -> SqlError {
    SqlError::internal(format!("expected JSON, got {value:?}"))
}

/// A value of json.
pub fn json(args: &[Datum], index: usize) -> SqlResult<&str> {
    match any(args, index)? {
        Datum::Json(text) => Ok(text),
        other => Err(unexpected(other)),
    }
}

/// A value of jsonb.
pub fn jsonb(args: &[Datum], index: usize) -> SqlResult<&Arc<Json>> {
    match any(args, index)? {
        Datum::Jsonb(value) => Ok(value),
        other => Err(unexpected(other)),
    }
}

/// The texts of an array; `None` for a NULL in it.
pub fn texts(args: &[Datum], index: usize) -> SqlResult<Vec<Option<&str>>> {
    Ok(array(args, index)?.values.iter().map(Datum::as_text).collect())
}

/// The texts of an array, which may have one dimension only.
pub fn list(args: &[Datum], index: usize) -> SqlResult<Vec<Option<&str>>> {
    if array(args, index)?.dimensions.len() > 1 {
        return Err(SqlError::array_subscript("wrong number of array subscripts"));
    }
    texts(args, index)
}

/// The steps of a path: an array of texts, or all arguments from this one. `None` if one is NULL.
pub fn steps(args: &[Datum], index: usize) -> SqlResult<Option<Vec<&str>>> {
    match args.get(index) {
        Some(Datum::Array(_)) => Ok(texts(args, index)?.into_iter().collect()),
        _ => Ok(args.iter().skip(index).map(Datum::as_text).collect()),
    }
}
