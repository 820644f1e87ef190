//! Values of enum types and of arrays of them, whose labels only the catalog knows.

use super::terms::{Group, Term};
use super::{Catalog, EnumType, FIRST_OID, Object};
use crate::acl::Granted;
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt;
use meridian_sql_types::types::{binary, text};
use meridian_sql_types::value::EnumValue;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult, Type};

impl EnumType {
    /// The ordinal for a new label between two neighbors; `None` if there is no room.
    ///
    /// The ordinals of a gap form a fixed search tree, and the label gets the highest node between
    /// its neighbors. Plain bisection would end after 32 labels at one place, as when each is added
    /// before `'other'`. So the longer a path has kept its direction, the more room lies ahead.
    pub fn ordinal_between(before: i64, after: i64) -> Option<i64> {
        if after - before < 2 {
            return None;
        }
        let mut low = before - before.rem_euclid(Self::GAP);
        let mut high = after.max(low + Self::GAP);
        let (mut was_rising, mut run) = (true, 0_i64);
        loop {
            let step = ((high - low) / (run - 2).max(2)).max(1);
            let node = if was_rising { low + step } else { high - step };
            let is_rising = node <= before;
            if is_rising {
                low = node;
            } else if node >= after {
                high = node;
            } else {
                return Some(node);
            }
            run = if is_rising == was_rising { run + 1 } else { 1 };
            was_rising = is_rising;
        }
    }
}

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
            let read_number = |text: &str, ty: Oid| text::parse(text, ty.into(), context);
            return self.read_own_text(text, ty, context, &read_number);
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

#[cfg(test)]
mod tests {
    use super::EnumType;

    const GAP: i64 = EnumType::GAP;

    #[test]
    fn many_labels_fit_before_or_after_one() {
        // Earlier releases halved the room for each label.
        for (halvings, count) in [(0, 1_000), (20, 50)] {
            let (mut below, mut above) = (-(GAP >> halvings), GAP >> halvings);
            for _ in 0..count {
                let lower = EnumType::ordinal_between(below, 0).unwrap();
                let upper = EnumType::ordinal_between(0, above).unwrap();
                assert!(below < lower && lower < 0 && 0 < upper && upper < above);
                (below, above) = (lower, upper);
            }
        }
    }

    #[test]
    fn every_free_ordinal_can_be_used() {
        assert_eq!(EnumType::ordinal_between(0, GAP), Some(GAP / 2));
        for before in [-GAP, -2, -1, 0, GAP / 3, GAP - 2] {
            assert_eq!(EnumType::ordinal_between(before, before + 2), Some(before + 1));
            assert_eq!(EnumType::ordinal_between(before, before + 1), None);
        }
    }
}
