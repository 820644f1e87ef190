//! The writes at the start of a payload, in the bytes that prost gives them. prost itself clones
//! and drops each key and value on the way, which are atomic operations on a shared buffer.

use prost::Message;
use prost::encoding::{decode_varint, encode_varint};

use crate::internal::WriteRecord;

/// The tags of `WriteSet::writes`, and of the fields of `WriteRecord`.
const WRITE: u8 = 0x0a;
const KEY: u8 = 0x0a;
const VALUE: u8 = 0x12;

/// Appends a write to a payload.
pub(super) fn put(write: &WriteRecord, payload: &mut Vec<u8>) {
    put_head(WRITE, write.encoded_len(), payload);
    if !write.key.is_empty() {
        put_head(KEY, write.key.len(), payload);
        payload.extend_from_slice(&write.key);
    }
    if let Some(value) = &write.value {
        put_head(VALUE, value.len(), payload);
        payload.extend_from_slice(value);
    }
}

#[inline]
fn put_head(tag: u8, length: usize, payload: &mut Vec<u8>) {
    if length < 0x80 {
        payload.extend_from_slice(&[tag, length as u8]);
    } else {
        payload.push(tag);
        encode_varint(length as u64, payload);
    }
}

/// Takes the key and value of a write that [`put`] has encoded. Leaves anything else in place.
#[inline]
pub(super) fn take<'a>(rest: &mut &'a [u8]) -> Option<(&'a [u8], Option<&'a [u8]>)> {
    let mut after = *rest;
    let mut write = take_field(WRITE, &mut after)?;
    let key = take_field(KEY, &mut write).unwrap_or_default();
    let value = take_field(VALUE, &mut write);
    if !write.is_empty() {
        return None;
    }
    *rest = after;
    Some((key, value))
}

/// How many writes begin the payload.
pub(super) fn count(mut payload: &[u8]) -> usize {
    std::iter::from_fn(|| take_field(WRITE, &mut payload)).count()
}

#[inline]
fn take_field<'a>(tag: u8, rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let field: &'a [u8] = rest;
    let (_, mut body) = field.split_first().filter(|(first, _)| **first == tag)?;
    let (content, after) = match body.split_first()? {
        (&length, tail) if length < 0x80 => tail.split_at_checked(usize::from(length))?,
        _ => {
            let length = usize::try_from(decode_varint(&mut body).ok()?).ok()?;
            body.split_at_checked(length)?
        }
    };
    *rest = after;
    Some(content)
}
