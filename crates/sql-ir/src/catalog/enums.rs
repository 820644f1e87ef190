//! Values of enum types and of arrays of them, whose labels only the catalog knows.

use std::sync::Arc;

use super::{Catalog, FIRST_OID, Object};
use crate::acl::Granted;
use meridian_sql_types::error::state;
use meridian_sql_types::types::{array, binary, text};
use meridian_sql_types::value::{Array, EnumValue};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult, Type};

/// The type of arrays of texts.
const TEXTS: Oid = Oid(1009);

impl Catalog {
    /// The enum type of which this is the type of arrays.
    pub fn enum_array(&self, oid: Oid) -> Option<Oid> {
        // Built-in types are no enums, and there may be many objects.
        if oid.0 < FIRST_OID {
            return None;
        }
        self.objects().find_map(|object| match &**object {
            Object::Enum(found) if found.array == oid => Some(found.oid),
            _ => None,
        })
    }

    /// The value of an enum type with this label.
    pub fn enum_value(&self, oid: Oid, label: &str) -> SqlResult<Datum> {
        let found = self.enum_type(oid).ok_or_else(|| {
            SqlError::new(
                state::UNDEFINED_OBJECT,
                format!("enum type with OID {oid} does not exist"),
            )
        })?;
        let Some((ordinal, _)) = found.labels.iter().find(|(_, known)| known == label) else {
            let what = format!("invalid input value for enum {}: \"{label}\"", found.name);
            return Err(SqlError::new(state::INVALID_TEXT_REPRESENTATION, what));
        };
        if found.uncommitted.contains(ordinal) {
            let what = format!("unsafe use of new value \"{label}\" of enum type {}", found.name);
            return Err(SqlError::new(state::UNSAFE_NEW_ENUM_VALUE_USAGE, what)
                .hint("Commit the transaction that adds the value before you use it."));
        }
        Ok(Datum::Enum(EnumValue {
            oid,
            ordinal: *ordinal,
            label: label.into(),
        }))
    }

    /// Makes the labels usable that the transaction with this catalog has added and committed, and
    /// forgets its surveys.
    pub fn commit_labels(&mut self) {
        self.surveys.clear();
        for object in self.objects.values_mut() {
            if matches!(&**object, Object::Enum(found) if !found.uncommitted.is_empty())
                && let Object::Enum(found) = Arc::make_mut(object)
            {
                found.uncommitted.clear();
            }
        }
    }

    /// Reads a value from its text form.
    pub fn read_text(&self, text: &str, ty: Type, context: &Context) -> SqlResult<Datum> {
        if self.enum_type(ty.oid).is_some() {
            return self.enum_value(ty.oid, text);
        }
        if ty.oid == Oid::ACLITEM {
            let entry = Granted::parse(text).or_else(|| Granted::parse(&format!("{text}/{}", context.user)));
            return entry.map(|entry| Datum::text(entry.to_string())).ok_or_else(|| {
                SqlError::new(
                    state::INVALID_TEXT_REPRESENTATION,
                    format!("invalid input syntax for type aclitem: \"{text}\""),
                )
                .hint("The form is grantee=privileges/grantor.")
            });
        }
        match self.enum_array(ty.oid) {
            Some(element) => {
                let array = array::parse(text, element, |label| self.enum_value(element, label))?;
                Ok(Datum::Array(array.into()))
            }
            None => text::parse(text, ty, context),
        }
    }

    /// Reads a value from its binary form.
    pub fn read_binary(&self, bytes: &[u8], ty: Type) -> SqlResult<Datum> {
        if self.enum_type(ty.oid).is_some() {
            let label = binary::parse(bytes, Oid::TEXT.into())?;
            return self.enum_value(ty.oid, label.as_text().unwrap_or_default());
        }
        let Some(element) = self.enum_array(ty.oid) else {
            return binary::parse(bytes, ty);
        };
        // An array of its labels differs only in the type of the elements, after two numbers.
        let mut labels = bytes.to_vec();
        if let Some(written) = labels.get_mut(8..12) {
            written.copy_from_slice(&Oid::TEXT.0.to_be_bytes());
        }
        let Datum::Array(labels) = binary::parse(&labels, TEXTS.into())? else {
            return Err(SqlError::internal("an array was read as another value"));
        };
        let value = |label: &Datum| match label.as_text() {
            Some(label) => self.enum_value(element, label),
            None => Ok(Datum::Null),
        };
        Ok(Datum::Array(Arc::new(Array {
            element,
            dimensions: labels.dimensions.clone(),
            values: labels.values.iter().map(value).collect::<SqlResult<_>>()?,
        })))
    }

    /// The value of a parameter. The protocol server cannot read those of enum types, so they come
    /// as they were sent: texts or bytes.
    pub fn parameter(&self, value: Datum, ty: Oid, context: &Context) -> SqlResult<Datum> {
        match value {
            Datum::Text(text) if ty.0 >= FIRST_OID => self.read_text(&text, ty.into(), context),
            Datum::Bytea(bytes) if ty.0 >= FIRST_OID => self.read_binary(&bytes, ty.into()),
            value => Ok(value),
        }
    }
}
