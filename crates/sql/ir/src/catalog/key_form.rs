//! How the values of an index's column become a part of its keys.

use meridian_sql_functions::index_terms::digest;
use meridian_sql_types::Datum;
use meridian_sql_types::encoding::key;
use meridian_sql_types::stack::with_stack;
use serde::{Deserialize, Serialize};

use super::stored::is_false;
use super::{FieldPath, IndexColumn};

/// In a hash index, this byte precedes the encoding of a short value.
const SHORT: u8 = 1;
/// In a hash index, this byte precedes the digest of a longer encoding.
const DIGEST: u8 = 2;
const MAX_SHORT_BYTES: usize = 32;

/// How a key differs from the plain [encoding](key) of its value. It is chosen when the entries of
/// the index are built, and is always plain before cluster version 9.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyForm {
    /// The parts of type `character` whose trailing spaces are left out, so that equal values have
    /// equal keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unpadded: Vec<FieldPath>,
    /// Whether the SHA-256 digest stands for a long value. Such keys serve only equality, but need
    /// no recheck.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_hashed: bool,
}

impl KeyForm {
    /// Whether the key is the encoding of the value, and so can be decoded.
    pub fn is_plain(&self) -> bool {
        !self.is_hashed && !self.ignores_padding()
    }

    /// Whether values that differ in trailing spaces can have one key.
    pub fn ignores_padding(&self) -> bool {
        !self.unpadded.is_empty()
    }

    /// Removes the spaces that the key leaves out.
    pub fn unpad(&self, value: &mut Datum) {
        self.unpadded
            .iter()
            .for_each(|path| change_fields(value, path, unpad));
    }
}

fn unpad(value: &mut Datum) {
    if let Datum::Text(text) = value
        && text.ends_with(' ')
    {
        *text = text.trim_end_matches(' ').into();
    }
}

/// Changes the fields at a path, in all elements of the arrays on the way.
pub(super) fn change_fields(value: &mut Datum, path: &[usize], change: fn(&mut Datum)) {
    match (value, path) {
        (Datum::Array(array), _) => {
            let elements = &mut std::sync::Arc::make_mut(array).values;
            elements
                .iter_mut()
                .for_each(|element| change_fields(element, path, change));
        }
        (field, []) => change(field),
        (Datum::Record(record), [position, rest @ ..]) => {
            let mut fields = record.to_vec();
            if let Some(field) = fields.get_mut(*position) {
                with_stack(|| change_fields(field, rest, change));
            }
            *record = record.with_values(fields);
        }
        _ => {}
    }
}

impl IndexColumn {
    /// Appends a value of this column to a key.
    #[inline]
    pub fn append(&self, value: &Datum, out: &mut Vec<u8>) {
        if self.form.is_plain() {
            return key::append_to_index(value, self.is_descending, out);
        }
        let mut value = value.clone();
        self.form.unpad(&mut value);
        if !self.form.is_hashed {
            return key::append_to_index(&value, self.is_descending, out);
        }
        let mut encoded = Vec::new();
        key::append(&value, false, &mut encoded);
        if encoded.len() <= MAX_SHORT_BYTES {
            out.push(SHORT);
            out.extend(encoded);
        } else {
            out.push(DIGEST);
            out.extend(digest(&encoded));
        }
    }
}
