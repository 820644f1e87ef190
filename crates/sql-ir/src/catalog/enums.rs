//! Values of enum types and of arrays of them, whose labels only the catalogue knows.

use std::sync::Arc;

use super::{Catalog, Object};
use crate::expr::enum_value;
use meridian_sql_types::types::{array, binary, text};
use meridian_sql_types::value::Array;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult, Type};

/// The type of arrays of texts.
const TEXTS: Oid = Oid(1009);

impl Catalog {
    /// The enum type of which this is the type of arrays.
    pub(crate) fn enum_array(&self, oid: Oid) -> Option<Oid> {
        // Built-in types are no enums, and there may be many objects.
        if oid.0 < 16_384 {
            return None;
        }
        self.objects().find_map(|object| match &**object {
            Object::Enum(found) if found.array == oid => Some(found.oid),
            _ => None,
        })
    }

    /// Reads a value from its text form.
    pub(crate) fn read_text(&self, text: &str, ty: Type, context: &Context) -> SqlResult<Datum> {
        if self.enum_type(ty.oid).is_some() {
            return enum_value(self, ty.oid, text);
        }
        match self.enum_array(ty.oid) {
            Some(element) => {
                let array = array::parse(text, element, |label| enum_value(self, element, label))?;
                Ok(Datum::Array(array.into()))
            }
            None => text::parse(text, ty, context),
        }
    }

    /// Reads a value from its binary form.
    pub(crate) fn read_binary(&self, bytes: &[u8], ty: Type) -> SqlResult<Datum> {
        if self.enum_type(ty.oid).is_some() {
            let label = binary::parse(bytes, Oid::TEXT.into())?;
            return enum_value(self, ty.oid, label.as_text().unwrap_or_default());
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
            Some(label) => enum_value(self, element, label),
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
    pub(crate) fn parameter(&self, value: Datum, ty: Oid, context: &Context) -> SqlResult<Datum> {
        match value {
            Datum::Text(text) if ty.0 >= 16_384 => self.read_text(&text, ty.into(), context),
            Datum::Bytea(bytes) if ty.0 >= 16_384 => self.read_binary(&bytes, ty.into()),
            value => Ok(value),
        }
    }
}
