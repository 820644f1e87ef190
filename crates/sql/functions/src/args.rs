//! Reads the arguments of functions. The binder has checked their types, so that another type here
//! is an internal error.

use std::sync::Arc;

use meridian_sql_types::interrupt::{Pace, spend, tick};
use meridian_sql_types::memory::{Scratch, size};
use meridian_sql_types::value::{Array, Inet, Numeric};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

/// The size limit of one value, as in PostgreSQL.
pub const MAX_BYTES: usize = 1 << 30;

/// The error for an argument that is missing or has another type.
fn unexpected(args: &[Datum], index: usize) -> SqlError {
    SqlError::internal(format!(
        "unexpected argument {}: {:?}",
        index + 1,
        args.get(index)
    ))
}

/// An argument of any type.
pub fn any(args: &[Datum], index: usize) -> SqlResult<&Datum> {
    args.get(index).ok_or_else(|| unexpected(args, index))
}

/// An integer of any size.
pub fn int(args: &[Datum], index: usize) -> SqlResult<i64> {
    args.get(index)
        .and_then(Datum::as_int)
        .ok_or_else(|| unexpected(args, index))
}

/// An integer.
pub fn int4(args: &[Datum], index: usize) -> SqlResult<i32> {
    i32::try_from(int(args, index)?).map_err(|_| unexpected(args, index))
}

/// A floating-point number of either size.
pub fn float(args: &[Datum], index: usize) -> SqlResult<f64> {
    match args.get(index) {
        Some(Datum::Float8(value)) => Ok(*value),
        Some(Datum::Float4(value)) => Ok((*value).into()),
        _ => Err(unexpected(args, index)),
    }
}

/// A floating-point number of four bytes.
pub fn float4(args: &[Datum], index: usize) -> SqlResult<f32> {
    match args.get(index) {
        Some(Datum::Float4(value)) => Ok(*value),
        _ => Err(unexpected(args, index)),
    }
}

/// A numeric.
pub fn numeric(args: &[Datum], index: usize) -> SqlResult<&Numeric> {
    match args.get(index) {
        Some(Datum::Numeric(value)) => Ok(value),
        _ => Err(unexpected(args, index)),
    }
}

/// A text.
pub fn text(args: &[Datum], index: usize) -> SqlResult<&str> {
    args.get(index)
        .and_then(Datum::as_text)
        .ok_or_else(|| unexpected(args, index))
}

/// An address of a network.
pub fn inet(args: &[Datum], index: usize) -> SqlResult<Inet> {
    match args.get(index) {
        Some(Datum::Inet(value)) => Ok(*value),
        _ => Err(unexpected(args, index)),
    }
}

/// A boolean.
pub fn boolean(args: &[Datum], index: usize) -> SqlResult<bool> {
    args.get(index)
        .and_then(Datum::as_bool)
        .ok_or_else(|| unexpected(args, index))
}

/// A bytea.
pub fn bytea(args: &[Datum], index: usize) -> SqlResult<&bytes::Bytes> {
    match args.get(index) {
        Some(Datum::Bytea(value)) => Ok(value),
        _ => Err(unexpected(args, index)),
    }
}

/// The bytes of a value of an opaque type.
pub fn opaque(args: &[Datum], index: usize) -> SqlResult<&[u8]> {
    match args.get(index) {
        Some(Datum::Opaque(_, bytes)) => Ok(bytes),
        _ => Err(unexpected(args, index)),
    }
}

/// An array of texts and NULLs, as a result.
pub fn texts_of<'a>(texts: impl IntoIterator<Item = Option<&'a str>>) -> Datum {
    let values = texts
        .into_iter()
        .paced()
        .map(|text| text.map_or(Datum::Null, Datum::text));
    Datum::array(Oid::TEXT, values.collect())
}

/// An array.
pub fn array(args: &[Datum], index: usize) -> SqlResult<&Arc<Array>> {
    match args.get(index) {
        Some(Datum::Array(value)) => Ok(value),
        _ => Err(unexpected(args, index)),
    }
}

/// Refuses a result that is too large, before memory is reserved for it.
pub fn check_bytes(bytes: usize) -> SqlResult<()> {
    (bytes < MAX_BYTES).ok_or_else(|| SqlError::over_limit("requested length too large"))
}

/// Counts a result that may be much larger than the arguments, before it is built.
pub fn reserve(context: &Context, bytes: usize) -> SqlResult<Scratch<'_>> {
    let mut scratch = context.memory.scratch();
    grow(&mut scratch, bytes)?;
    spend(bytes)?;
    Ok(scratch)
}

/// The same for a result that is built piece by piece, and is about to have this size.
pub fn grow(scratch: &mut Scratch<'_>, bytes: usize) -> SqlResult<()> {
    // Each round of a loop that builds a value passes here.
    tick(64 + (bytes >> 10).min(1 << 10));
    check_bytes(bytes)?;
    scratch.at_least(bytes * size::COPIES)
}

/// The size of an array with so many elements, without what they own.
pub fn elements(count: usize) -> usize {
    count.saturating_mul(size_of::<Datum>())
}
