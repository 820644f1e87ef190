//! Gives a value the same hash whether or not it is decoded: that of its stored form, which a
//! decoded one yields in pieces.

use std::cell::RefCell;
use std::fmt::{self, Write};
use std::hash::{Hash, Hasher};

use super::{ARRAY, JSONB};
use crate::encoding::row::integer::append_unsigned;
use crate::encoding::row::{append_array_header, append_value, json, kind};
use crate::value::{Array, Json};
use crate::{Datum, Oid};

const KEPT_BYTES: usize = 1_024;

thread_local! {
    /// Spares short values an allocation.
    static PIECE: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Hashes all that a client can see of a value, so that 1.0 differs from 1.00. The result of
/// `hasher` must not depend on how its input is split.
pub fn hash_exactly(value: &Datum, hasher: &mut impl Hasher) {
    match value {
        Datum::Opaque(ty @ (Oid::JSONB | Oid::ANYARRAY), stored) => {
            hasher.write_u8(if *ty == Oid::JSONB { JSONB } else { ARRAY });
            hasher.write(stored);
        }
        Datum::Opaque(ty, bytes) => (kind(value), ty, bytes).hash(hasher),
        Datum::Jsonb(document) => {
            hasher.write_u8(JSONB);
            put_json(document, &mut |piece: &[u8]| hasher.write(piece));
        }
        // Other elements may hold enums, whose stored form lacks the label.
        Datum::Array(array) if array.element != Oid::RECORD && array.element.built_in().is_some() => {
            hasher.write_u8(ARRAY);
            put_array(array, &mut |piece: &[u8]| hasher.write(piece));
        }
        _ => {
            // It cannot fail.
            let _ = write!(Pieces(hasher), "{value:?};");
        }
    }
}

fn put_array(array: &Array, put: &mut impl FnMut(&[u8])) {
    put_appended(|out| append_array_header(array, out), put);
    for element in &array.values {
        put(&[kind(element)]);
        match element {
            Datum::Text(text) | Datum::Json(text) => put_bytes(text.as_bytes(), put),
            Datum::Bytea(bytes) => put_bytes(bytes, put),
            Datum::Jsonb(document) => {
                let mut length = 0;
                put_json(document, &mut |piece: &[u8]| length += piece.len());
                put_length(length, put);
                put_json(document, put);
            }
            _ => put_appended(|out| append_value(element, out), put),
        }
    }
}

fn put_json(value: &Json, put: &mut impl FnMut(&[u8])) {
    match value {
        Json::Null | Json::Bool(_) | Json::Number(_) => put_appended(|out| json::append(value, out), put),
        Json::String(text) => {
            put(&[4]);
            put_bytes(text.as_bytes(), put);
        }
        Json::Array(elements) => {
            put(&[5]);
            put_length(elements.len(), put);
            for element in elements {
                put_json(element, put);
            }
        }
        Json::Object(pairs) => {
            put(&[6]);
            put_length(pairs.len(), put);
            for (key, value) in pairs {
                put_bytes(key.as_bytes(), put);
                put_json(value, put);
            }
        }
    }
}

fn put_bytes(bytes: &[u8], put: &mut impl FnMut(&[u8])) {
    put_length(bytes.len(), put);
    put(bytes);
}

fn put_length(length: usize, put: &mut impl FnMut(&[u8])) {
    put_appended(|out| append_unsigned(length as u64, out), put);
}

fn put_appended(append: impl FnOnce(&mut Vec<u8>), put: &mut impl FnMut(&[u8])) {
    PIECE.with_borrow_mut(|piece| {
        append(piece);
        put(piece.as_slice());
        piece.clear();
        piece.shrink_to(KEPT_BYTES);
    });
}

/// The text of a large value is hashed incrementally, because it is many times larger still.
struct Pieces<'a, H>(&'a mut H);

impl<H: Hasher> Write for Pieces<'_, H> {
    fn write_str(&mut self, piece: &str) -> fmt::Result {
        self.0.write(piece.as_bytes());
        Ok(())
    }
}
