//! Base types whose values are bytes that the rest of the engine does not interpret.
//!
//! Such a type only says how its values are read and written. Comparison, hashing, rows, index
//! keys, arrays, JSON and casts through text follow from the bytes.

pub mod citext;
pub(super) mod macaddr;

use crate::{Datum, Oid, SqlResult};

/// The input and output functions of a type. The bytes of a value are also its binary form in the
/// protocol. They must be equal for equal values, and sort as the values do.
#[derive(Debug)]
pub struct Codec {
    /// The bytes for a text.
    pub input: fn(&str) -> SqlResult<Vec<u8>>,
    /// Appends the text of valid bytes.
    pub output: fn(&[u8], &mut String),
    /// Whether bytes from a client are a value.
    pub is_valid: fn(&[u8]) -> bool,
}

/// Reads the text form; `None` if the type is not opaque.
pub(super) fn parse(text: &str, ty: Oid) -> Option<SqlResult<Datum>> {
    Some((ty.codec()?.input)(text).map(|bytes| Datum::Opaque(ty, bytes.into())))
}
