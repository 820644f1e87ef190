//! The shapes of a fixed size are like arrays that begin at 0: of numbers, or of two points.

use std::ops::Range;

use meridian_sql_types::types::geometry::{Rectangle, Shape};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use crate::Function;
use crate::args::{any, int4, opaque};

/// The type of `shape[index]`; `None` if the type has no subscripts.
pub fn element_type(ty: Oid) -> Option<Oid> {
    match ty {
        Oid::POINT | Oid::LINE => Some(Oid::FLOAT8),
        Oid::BOX | Oid::LSEG => Some(Oid::POINT),
        _ => None,
    }
}

/// Where the element is whose index is the last argument, in the bytes of the first one.
fn place(args: &[Datum]) -> SqlResult<Range<usize>> {
    let size = if element_type(any(args, 0)?.type_of()) == Some(Oid::POINT) {
        16
    } else {
        8
    };
    let index = usize::from(u8::try_from(int4(args, args.len() - 1)?).unwrap_or(u8::MAX));
    Ok(index * size..(index + 1) * size)
}

/// `shape[index]`
pub const SUBSCRIPT: Function =
    Function::new("shape_subscript", &[Oid::ANY, Oid::INT4], Oid::ANY, |_, args| {
        Ok(opaque(args, 0)?
            .get(place(args)?)
            .map_or(Datum::Null, |bytes| match bytes.try_into() {
                Ok(number) => Datum::Float8(f64::from_be_bytes(number)),
                Err(_) => Datum::Opaque(Oid::POINT, bytes.into()),
            }))
    });

/// `SET shape[index] = element`, with the shape, the element and the index. A shape cannot hold a
/// NULL, so that changes nothing.
pub const ASSIGN: Function = Function::new(
    "shape_assign",
    &[Oid::ANY, Oid::ANY, Oid::INT4],
    Oid::ANY,
    |_, args| {
        if any(args, 2)?.is_null() {
            let what = "array subscript in assignment must not be null";
            return Err(SqlError::null_value(what));
        }
        let (shape, element) = match (any(args, 0)?, any(args, 1)?) {
            (shape @ Datum::Opaque(..), Datum::Float8(number)) => (shape, number.to_be_bytes().to_vec()),
            (shape @ Datum::Opaque(..), Datum::Opaque(_, point)) => (shape, point.to_vec()),
            (shape, _) => return Ok(shape.clone()),
        };
        let mut bytes = opaque(args, 0)?.to_vec();
        let place = bytes
            .get_mut(place(args)?)
            .filter(|place| place.len() == element.len());
        place
            .ok_or_else(|| SqlError::array_subscript("array subscript out of range"))?
            .copy_from_slice(&element);
        match Datum::Opaque(shape.type_of(), bytes.into()) {
            // Its corners may have changed sides.
            changed @ Datum::Opaque(Oid::BOX, _) => Ok(Rectangle::of(&changed)?.datum()),
            changed => Ok(changed),
        }
    },
)
.with_nulls();
