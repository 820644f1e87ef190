//! What a descriptor records so that the index finds the users of a cast between built-in types.
//!
//! A stored definition does not print its implicit casts, and any expression can have values of
//! such types. So only binding a definition tells whether a cast matters to it, and the statement
//! that stores it keeps the answer. The answer names types rather than casts, because a new cast
//! must also find the definitions whose meaning it would change.
//!
//! Invariant: a record has at least the conversions without which its definitions would not bind.
//! One more only costs time, since whoever finds a descriptor binds it.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_sql_types::Oid;
use meridian_sql_types::types::Category;
use meridian_sql_types::types::cast::{self, CastContext};
use serde::{Deserialize, Serialize};

use super::terms::{Group, Term};
use super::{Catalog, Object, Routine};

/// The record of a descriptor. `None`: it has no definitions, or no statement has recorded them,
/// as before cluster version 24.
pub type Conversions = Option<BTreeSet<Conversion>>;

/// A conversion between two built-in types for which a user may define a cast.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Conversion {
    from: Oid,
    to: Oid,
    /// Whether only a user's cast allows it in its context.
    needs_cast: bool,
}

impl Conversion {
    /// Stands for those of a definition that did not bind when it was stored, such as a view in a
    /// cycle, or that a merge has taken from a descriptor without a record.
    pub const ANY: Self = Self {
        from: Oid(0),
        to: Oid(0),
        needs_cast: false,
    };

    /// `None`: no user can define such a cast, or an object carries one of the types.
    pub fn of(catalog: &Catalog, from: Oid, to: Oid, context: CastContext) -> Option<Self> {
        let is_plain = |ty: Oid| {
            let category = ty.built_in().map(|found| found.category);
            !matches!(category, Some(Category::Pseudo | Category::Unknown))
                && catalog.type_object(ty).is_none()
        };
        (from != to && cast::listed(from, to).is_none() && is_plain(from) && is_plain(to)).then(|| Self {
            from,
            to,
            needs_cast: needs_cast(from, to, context),
        })
    }
}

/// Whether only a user's cast converts between two types in a context.
pub fn needs_cast(from: Oid, to: Oid, context: CastContext) -> bool {
    cast::context(from, to).is_none_or(|needed| needed > context)
}

/// Whether a user's cast can turn round which of two array types is their common one.
pub fn may_turn_common_type(from: Oid, to: Oid, context: CastContext) -> bool {
    context == CastContext::Implicit && from.element().zip(to.element()).is_some()
}

/// Whether the record `new` has a conversion that takes a user's cast, and `old` lacks it.
pub fn needs_further_cast(old: &Conversions, new: &Conversions) -> bool {
    let mut needed = new.iter().flatten().filter(|found| found.needs_cast);
    needed.any(|found| old.as_ref().is_none_or(|old| !old.contains(found)))
}

/// The terms that list at least the users of a routine, if it is a cast between built-in types.
pub(super) fn users_of(routine: &Routine) -> Vec<Term> {
    let Some((cast, source)) = routine.as_cast().zip(routine.parameters.first()) else {
        return Vec::new();
    };
    let converts = |from, to, needs_cast| Term::Converts(Conversion { from, to, needs_cast });
    let (from, to) = (source.ty, routine.result);
    let mut terms = vec![Term::Converts(Conversion::ANY), converts(from, to, true)];
    // A cast without a function does what the built-in conversion does.
    if cast.function.is_some() {
        terms.push(converts(from, to, false));
    }
    if may_turn_common_type(from, to, cast.context) {
        terms.push(converts(to, from, false));
    }
    terms.extend((!cast.is_tracked).then_some(Term::Group(Group::Unrecorded)));
    terms
}

impl Object {
    /// The conversions that its definitions make.
    pub fn conversions(&self) -> &Conversions {
        match self {
            Self::Routine(found) => &found.conversions,
            Self::Table(found) => &found.conversions,
            Self::View(found) => &found.conversions,
            Self::Type(found) => &found.conversions,
            Self::Schema(_) | Self::Sequence(_) | Self::Enum(_) | Self::Collation(_) => &None,
        }
    }

    /// Replaces them, if it is of a kind that has definitions.
    pub fn set_conversions(&mut self, conversions: Conversions) {
        match self {
            Self::Routine(found) => Arc::make_mut(found).conversions = conversions,
            Self::Table(found) => found.conversions = conversions,
            Self::View(found) => found.conversions = conversions,
            Self::Type(found) => found.conversions = conversions,
            Self::Schema(_) | Self::Sequence(_) | Self::Enum(_) | Self::Collation(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{decode_descriptor, encode_descriptor};

    #[test]
    fn the_stored_form_stays_readable() {
        let stored = r#"{"kind":"table","oid":16401,"schema":2200,"name":"t","owner":"me","storage":16401,"columns":[],"next_column":1,"indexes":[],"next_index":1,"conversions":[{"from":25,"to":23,"needs_cast":true}]}"#;
        let table = decode_descriptor(stored.as_bytes()).unwrap();
        let expected = Conversion::of(&Catalog::default(), Oid::TEXT, Oid::INT4, CastContext::Implicit);
        assert_eq!(*table.conversions(), Some(BTreeSet::from_iter(expected)));
        assert_eq!(encode_descriptor(&table).unwrap(), stored);
    }
}
