//! Gives a value the same hash whether or not it is decoded, without building its other form.

use std::fmt::{self, Write};
use std::hash::{Hash, Hasher};

use super::{ARRAY, BYTEA, JSON, JSONB, TEXT};
use crate::encoding::row::integer::take_unsigned;
use crate::encoding::row::{
    damaged, take_decimal, take_dimensions, take_fixed, take_oid, take_part, take_value,
};
use crate::value::Json;
use crate::{Datum, Oid, SqlResult};

/// Hashes all that a client can see of a value, so that 1.0 differs from 1.00.
pub fn hash_exactly(value: &Datum, hasher: &mut impl Hasher) {
    match value {
        Datum::Opaque(ty @ (Oid::JSONB | Oid::ANYARRAY), stored) => {
            let kind = if *ty == Oid::JSONB { JSONB } else { ARRAY };
            // Sending a damaged value reports it.
            if hash_content(kind, stored, hasher).is_err() {
                stored.hash(hasher);
            }
        }
        Datum::Opaque(ty, bytes) => (26_u8, ty, bytes).hash(hasher),
        Datum::Int4(number) => (4_u8, number).hash(hasher),
        Datum::Int8(number) => (5_u8, number).hash(hasher),
        Datum::Text(text) => (TEXT, text.as_bytes()).hash(hasher),
        Datum::Json(text) => (JSON, text.as_bytes()).hash(hasher),
        Datum::Bytea(bytes) => (BYTEA, &bytes[..]).hash(hasher),
        Datum::Jsonb(json) => {
            JSONB.hash(hasher);
            hash_json(json, hasher);
        }
        Datum::Array(array) => {
            (ARRAY, array.element, &array.dimensions).hash(hasher);
            for element in &array.values {
                hash_exactly(element, hasher);
            }
        }
        _ => {
            // It cannot fail.
            let _ = write!(Pieces(hasher), "{value:?};");
        }
    }
}

/// `stored`: what follows the length of a value of this kind.
fn hash_content(kind: u8, mut stored: &[u8], hasher: &mut impl Hasher) -> SqlResult<()> {
    kind.hash(hasher);
    match kind {
        JSONB => hash_stored_json(&mut stored, hasher)?,
        ARRAY => {
            (take_oid(&mut stored)?, take_dimensions(&mut stored)?).hash(hasher);
            while !stored.is_empty() {
                let [kind] = take_fixed(&mut stored)?;
                match kind {
                    TEXT | BYTEA | JSON | JSONB => hash_content(kind, take_part(&mut stored)?, hasher)?,
                    _ => hash_exactly(&take_value(kind, &mut stored)?, hasher),
                }
            }
        }
        _ => stored.hash(hasher),
    }
    Ok(())
}

/// Each node begins with its stored kind.
fn hash_json(json: &Json, hasher: &mut impl Hasher) {
    match json {
        Json::Null => hasher.write_u8(0),
        Json::Bool(value) => hasher.write_u8(1 + u8::from(*value)),
        Json::Number(number) => (3_u8, number.as_bigint_and_scale()).hash(hasher),
        Json::String(text) => (4_u8, text.as_bytes()).hash(hasher),
        Json::Array(elements) => {
            (5_u8, elements.len() as u64).hash(hasher);
            for element in elements {
                hash_json(element, hasher);
            }
        }
        Json::Object(pairs) => {
            (6_u8, pairs.len() as u64).hash(hasher);
            for (key, value) in pairs {
                key.as_bytes().hash(hasher);
                hash_json(value, hasher);
            }
        }
    }
}

fn hash_stored_json(stored: &mut &[u8], hasher: &mut impl Hasher) -> SqlResult<()> {
    let [kind] = take_fixed(stored)?;
    hasher.write_u8(kind);
    match kind {
        0..=2 => {}
        3 => take_decimal(take_part(stored)?)?
            .as_bigint_and_scale()
            .hash(hasher),
        4 => take_part(stored)?.hash(hasher),
        5 | 6 => {
            let count = take_unsigned(stored)?;
            hasher.write_u64(count);
            for _ in 0..count {
                if kind == 6 {
                    take_part(stored)?.hash(hasher);
                }
                hash_stored_json(stored, hasher)?;
            }
        }
        _ => return Err(damaged()),
    }
    Ok(())
}

/// The text of a large value is hashed incrementally, because it is many times larger still.
struct Pieces<'a, H>(&'a mut H);

impl<H: Hasher> Write for Pieces<'_, H> {
    fn write_str(&mut self, piece: &str) -> fmt::Result {
        self.0.write(piece.as_bytes());
        Ok(())
    }
}
