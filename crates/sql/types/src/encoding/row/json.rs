//! jsonb in rows. A byte says what follows: 0 null, 1 false, 2 true, 3 a number (as numeric), 4 a
//! string (its length and bytes), 5 an array (its length and elements), 6 an object (its length,
//! and for each pair the key, like a string, and the value).

use std::sync::Arc;

use super::integer::{append_unsigned, take_unsigned};
use super::{append_bytes, append_decimal, append_part, take_decimal, take_fixed, take_part, take_text};
use crate::SqlResult;
use crate::encoding::corrupt;
use crate::value::Json;

pub(super) fn append(value: &Json, out: &mut Vec<u8>) {
    match value {
        Json::Null => out.push(0),
        Json::Bool(false) => out.push(1),
        Json::Bool(true) => out.push(2),
        Json::Number(number) => {
            out.push(3);
            append_part(out, |out| append_decimal(number, out));
        }
        Json::String(text) => {
            out.push(4);
            append_bytes(text.as_bytes(), out);
        }
        Json::Array(elements) => {
            out.push(5);
            append_unsigned(elements.len() as u64, out);
            elements.iter().for_each(|element| append(element, out));
        }
        Json::Object(pairs) => {
            out.push(6);
            append_unsigned(pairs.len() as u64, out);
            for (key, value) in pairs {
                append_bytes(key.as_bytes(), out);
                append(value, out);
            }
        }
    }
}

pub(super) fn take(bytes: &mut &[u8]) -> SqlResult<Json> {
    let [kind] = take_fixed(bytes)?;
    Ok(match kind {
        0 => Json::Null,
        1 => Json::Bool(false),
        2 => Json::Bool(true),
        3 => Json::Number(take_decimal(take_part(bytes)?)?),
        4 => Json::String(take_text(bytes)?.into()),
        5 => {
            let count = take_unsigned(bytes)?;
            Json::Array((0..count).map(|_| take(bytes)).collect::<SqlResult<Vec<_>>>()?)
        }
        6 => {
            let count = take_unsigned(bytes)?;
            let pairs = (0..count).map(|_| Ok((Arc::from(take_text(bytes)?), take(bytes)?)));
            Json::Object(pairs.collect::<SqlResult<Vec<_>>>()?)
        }
        _ => return Err(corrupt("the kind of a value in jsonb")),
    })
}
