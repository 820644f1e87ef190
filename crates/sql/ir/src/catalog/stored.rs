//! Descriptors are stored as JSON. A new field needs a default and is omitted when unused, so that
//! older programs read what they did before.

pub(super) fn is_false(value: &bool) -> bool {
    !value
}

/// Stores a type as `[oid, typmod]`.
pub(super) mod type_as_numbers {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use meridian_sql_types::{Oid, Type};

    pub(crate) fn serialize<S: Serializer>(ty: &Type, serializer: S) -> Result<S::Ok, S::Error> {
        (ty.oid.0, ty.modifier).serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Type, D::Error> {
        let (oid, modifier) = Deserialize::deserialize(deserializer)?;
        Ok(Type {
            oid: Oid(oid),
            modifier,
        })
    }
}
