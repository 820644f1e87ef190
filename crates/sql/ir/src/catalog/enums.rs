//! Values of enum types and of arrays of them, whose labels only the catalog knows.

use super::terms::{Group, Term};
use super::{Catalog, FIRST_OID, Object};
use crate::acl::Granted;
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt;
use meridian_sql_types::types::{binary, text};
use meridian_sql_types::value::EnumValue;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult, Type};

impl Catalog {
    /// The user-defined type, such as an enum, of which this is the type of arrays.
    pub fn enum_array(&self, oid: Oid) -> Option<Oid> {
        self.element_type(oid).filter(|element| element.0 >= FIRST_OID)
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
            return Err(SqlError::invalid_text(what));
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
        let extended = self.find(Term::Group(Group::UncommittedEnums));
        for mut found in Vec::from_iter(extended.filter_map(|object| object.as_enum().cloned())) {
            found.uncommitted.clear();
            self.insert(Object::Enum(found));
        }
    }

    /// Reads a value from its text form.
    pub fn read_text(&self, text: &str, ty: Type, context: &Context) -> SqlResult<Datum> {
        if ty.oid.0 >= FIRST_OID {
            return self.read_own_text(text, ty, context);
        }
        if ty.oid == Oid::ACLITEM {
            let entry = Granted::parse(text).or_else(|| Granted::parse(&format!("{text}/{}", context.user)));
            return entry.map(|entry| Datum::text(entry.to_string())).ok_or_else(|| {
                SqlError::invalid_text(format!("invalid input syntax for type aclitem: \"{text}\""))
                    .hint("The form is grantee=privileges/grantor.")
            });
        }
        let value = text::parse(text, ty, context)?;
        if ty.oid == Oid::JSONPATH && text.contains("like_regex") {
            interrupt::catch(|| meridian_sql_functions::json::check_patterns(&value))?;
        }
        Ok(value)
    }

    /// Reads a value from its binary form.
    pub fn read_binary(&self, bytes: &[u8], ty: Type) -> SqlResult<Datum> {
        match ty.oid.0 >= FIRST_OID {
            true => self.read_own_binary(bytes, ty),
            false => binary::parse(bytes, ty),
        }
    }

    /// The value of a parameter. The protocol server cannot read those of user-defined types, so
    /// they come as they were sent: texts or bytes.
    pub fn parameter(&self, value: Datum, ty: Oid, context: &Context) -> SqlResult<Datum> {
        match value {
            Datum::Text(text) if ty.0 >= FIRST_OID => self.read_text(&text, ty.into(), context),
            Datum::Bytea(bytes) if ty.0 >= FIRST_OID => self.read_binary(&bytes, ty.into()),
            value => Ok(value),
        }
    }
}
