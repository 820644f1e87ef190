//! Base types whose values are bytes that the rest of the engine does not interpret.
//!
//! Such a type only says how its values are read and written. Comparison, hashing, rows, index
//! keys, arrays, JSON and casts through text follow from the bytes.

pub mod citext;
pub mod lsn;
pub(super) mod macaddr;
pub(super) mod macaddr8;
pub mod money;
#[cfg(test)]
mod tests;
pub(super) mod xid8;

use crate::{Datum, Oid, SqlResult};

/// The input and output functions of a type. The bytes of a value must be equal for equal values,
/// and sort as the values do, unless the type has no order.
#[derive(Debug)]
pub struct Codec {
    /// The bytes for a text.
    pub input: fn(&str) -> SqlResult<Vec<u8>>,
    /// Appends the text of valid bytes.
    pub output: fn(&[u8], &mut String),
    /// The bytes for the binary form of the protocol; `None` if that is malformed.
    pub receive: fn(&[u8]) -> Option<Vec<u8>>,
    /// Appends the binary form of valid bytes.
    pub send: fn(&[u8], &mut Vec<u8>),
}

/// Reads the text form; `None` if the type is not opaque.
pub(super) fn parse(text: &str, ty: Oid) -> Option<SqlResult<Datum>> {
    Some((ty.codec()?.input)(text).map(|bytes| Datum::Opaque(ty, bytes.into())))
}
