//! jsonb in keys.
//!
//! The first byte sorts the kinds of values: `01` an empty array that is the whole value, `02`
//! null, `03` a string, `04` a number, `05` false, `06` true, `07` an array, `08` an object.
//! Strings and numbers follow as in other keys. Arrays and objects begin with their length, because
//! it decides first.

use std::sync::Arc;

use super::{Reader, append_bytes, append_integer, number};
use crate::SqlResult;
use crate::encoding::corrupt;
use crate::value::{Json, Numeric};

const EMPTY: u8 = 1;

pub(super) fn append(value: &Json, out: &mut Vec<u8>) {
    match value {
        Json::Array(elements) if elements.is_empty() => out.push(EMPTY),
        _ => append_inner(value, out),
    }
}

fn append_inner(value: &Json, out: &mut Vec<u8>) {
    match value {
        Json::Null => out.push(2),
        Json::String(text) => {
            out.push(3);
            append_bytes(text.as_bytes(), out);
        }
        Json::Number(value) => {
            out.push(4);
            number::append(&Numeric::Finite(value.clone()), out);
        }
        Json::Bool(value) => out.push(5 + u8::from(*value)),
        Json::Array(elements) => {
            out.push(7);
            append_integer(elements.len() as i128, out);
            elements.iter().for_each(|element| append_inner(element, out));
        }
        Json::Object(pairs) => {
            out.push(8);
            append_integer(pairs.len() as i128, out);
            for (key, value) in pairs {
                append_bytes(key.as_bytes(), out);
                append_inner(value, out);
            }
        }
    }
}

pub(super) fn take(reader: &mut Reader<'_>) -> SqlResult<Json> {
    Ok(match reader.byte()? {
        EMPTY => Json::Array(Vec::new()),
        2 => Json::Null,
        3 => Json::String(reader.text()?.into()),
        4 => match number::take(reader)? {
            Numeric::Finite(value) => Json::Number(value),
            _ => return Err(corrupt("a number of jsonb in a key")),
        },
        5 => Json::Bool(false),
        6 => Json::Bool(true),
        7 => {
            let count: u32 = reader.integer()?;
            Json::Array((0..count).map(|_| take(reader)).collect::<SqlResult<Vec<_>>>()?)
        }
        8 => {
            let count: u32 = reader.integer()?;
            let pairs = (0..count).map(|_| Ok((Arc::from(reader.text()?), take(reader)?)));
            Json::Object(pairs.collect::<SqlResult<Vec<_>>>()?)
        }
        _ => return Err(corrupt("a value of jsonb in a key")),
    })
}
