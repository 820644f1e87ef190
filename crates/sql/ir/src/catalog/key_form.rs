//! How the values of an index's column become a part of its keys.

use meridian_sql_functions::collation::{key_of, text_of};
use meridian_sql_functions::index_terms::digest;
use meridian_sql_types::collation::Collation;
use meridian_sql_types::encoding::key;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Datum, Oid};
use serde::{Deserialize, Serialize};

use super::stored::is_false;
use super::{FieldPath, IndexColumn};

/// In a hash index, this byte precedes the encoding of a short value.
const SHORT: u8 = 1;
/// In a hash index, this byte precedes the digest of a longer encoding.
const DIGEST: u8 = 2;
const MAX_SHORT_BYTES: usize = 32;

/// The texts in a value, also in its arrays, for which their sort keys under a collation stand.
pub type Collated = Vec<(FieldPath, Collation)>;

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
    /// The parts that are sort keys, from cluster version 21. Those under a deterministic collation
    /// are whole values.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub collated: Collated,
}

impl KeyForm {
    /// Whether the key is the encoding of the value, and so can be decoded.
    pub fn is_plain(&self) -> bool {
        !self.is_hashed && !self.ignores_padding() && self.collated.is_empty()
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

    /// The parts in which texts with different bytes can have one key.
    pub fn nondeterministic(&self) -> impl Iterator<Item = &(FieldPath, Collation)> {
        self.collated
            .iter()
            .filter(|(_, collation)| !collation.is_deterministic())
    }

    /// Whether there are no such parts.
    pub fn is_deterministic(&self) -> bool {
        self.nondeterministic().next().is_none()
    }

    /// Whether [`Self::normalize`] may change a value.
    #[inline]
    pub fn may_change(&self, value: &Datum) -> bool {
        !self.collated.is_empty() || value.as_text().is_none_or(|text| text.ends_with(' '))
    }

    /// Makes equal values identical. A sort key stays as it is, so searches can begin with one.
    pub fn normalize(&self, value: &mut Datum) {
        self.unpad(value);
        for (path, collation) in &self.collated {
            collate(value, path, *collation);
        }
    }
}

fn collate(value: &mut Datum, path: &[usize], collation: Collation) {
    match (&mut *value, path) {
        (Datum::Text(text), []) => *value = Datum::Bytea(key_of(text, collation).into()),
        (Datum::Array(array), _) => {
            let array = std::sync::Arc::make_mut(array);
            if path.is_empty() {
                array.element = Oid::BYTEA;
            }
            array
                .values
                .iter_mut()
                .for_each(|element| collate(element, path, collation));
        }
        (Datum::Record(record), [position, rest @ ..]) => {
            let is_padded = record.is_padded(*position);
            if let Some(field) = record.values_mut().get_mut(*position) {
                if is_padded {
                    change_fields(field, &[], unpad);
                }
                with_stack(|| collate(field, rest, collation));
            }
        }
        _ => {}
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
    /// Takes a value of this column from the beginning of a key. `None`: the key does not have it.
    pub fn take(&self, key: &mut &[u8], ty: Oid) -> Option<Datum> {
        if self.form.is_hashed || !self.form.is_deterministic() {
            return None;
        }
        if self.form.collated.is_empty() {
            return key::take(key, ty, self.is_descending).ok();
        }
        match key::take(key, Oid::BYTEA, self.is_descending).ok()? {
            Datum::Bytea(sort_key) => text_of(&sort_key).map(Datum::text),
            null => Some(null),
        }
    }

    /// Appends a value of this column to a key.
    #[inline]
    pub fn append(&self, value: &Datum, out: &mut Vec<u8>) {
        if self.form.is_plain() {
            return key::append_to_index(value, self.is_descending, out);
        }
        let mut value = value.clone();
        self.form.normalize(&mut value);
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
