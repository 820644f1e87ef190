//! Finds the rows of a system relation that have certain values, without computing all of them.
//!
//! Each row is computed from one object of the catalog. A key tells which objects are candidates
//! for the values of a column.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_sql_types::{Datum, Oid};

use crate::catalog::{Catalog, Object, Routine, Table, UserType};

/// A column that holds OIDs or names.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// Its name.
    pub column: &'static str,
    /// The objects whose rows may have the wanted values.
    pub scope: fn(&Catalog, &Wanted) -> Scope,
    /// Whether that may find many objects, and so must not be done for each row of another
    /// relation.
    pub is_costly: bool,
}

/// The values that a key must have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// One of these OIDs or names.
    Values(BTreeSet<Oid>, BTreeSet<String>),
    /// A name that begins like this.
    Prefix(String),
}

impl Wanted {
    /// One of these values. NULLs equal nothing.
    pub fn values(values: &[Datum]) -> Self {
        let oids = values.iter().filter_map(|value| match value {
            Datum::Oid(oid) => Some(*oid),
            _ => None,
        });
        let names = values.iter().filter_map(Datum::as_text).map(str::to_owned);
        Self::Values(oids.collect(), names.collect())
    }

    /// Whether a value is wanted.
    pub fn has(&self, value: &Datum) -> bool {
        match (self, value) {
            (Self::Values(oids, _), Datum::Oid(oid)) => oids.contains(oid),
            _ => value.as_text().is_some_and(|name| self.has_name(name)),
        }
    }

    /// Whether a name is wanted.
    pub fn has_name(&self, name: &str) -> bool {
        match self {
            Self::Values(_, names) => names.contains(name),
            Self::Prefix(prefix) => name.starts_with(prefix),
        }
    }

    /// The wanted OIDs.
    pub fn oids(&self) -> impl Iterator<Item = Oid> {
        let oids = match self {
            Self::Values(oids, _) => Some(oids),
            Self::Prefix(_) => None,
        };
        oids.into_iter().flatten().copied()
    }

    /// The relations that have a wanted name.
    pub fn relations(&self, catalog: &Catalog) -> Vec<Oid> {
        match self {
            Self::Values(_, names) => names
                .iter()
                .flat_map(|name| catalog.relations_named(name))
                .collect(),
            Self::Prefix(prefix) => catalog.relations_from(prefix),
        }
    }

    /// The routines and operators that have a wanted name.
    pub fn routines(&self, catalog: &Catalog) -> Vec<Oid> {
        match self {
            Self::Values(_, names) => {
                let found = names.iter().flat_map(|name| catalog.all_named(name));
                found.map(|routine| routine.oid).collect()
            }
            Self::Prefix(prefix) => catalog.routines_from(prefix),
        }
    }
}

/// The objects and system relations for which rows are computed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scope(Option<BTreeSet<Oid>>);

impl Scope {
    /// All of them.
    pub const ALL: Self = Self(None);

    /// Whether it has this one.
    pub fn has(&self, oid: Oid) -> bool {
        self.0.as_ref().is_none_or(|oids| oids.contains(&oid))
    }

    /// Whether it has all that another scope has.
    pub fn includes(&self, other: &Self) -> bool {
        match &other.0 {
            Some(oids) => oids.iter().all(|oid| self.has(*oid)),
            None => self.0.is_none(),
        }
    }

    /// The objects of both scopes, or all if those are more than `limit`.
    #[must_use]
    pub fn widened(&self, other: &Self, limit: usize) -> Self {
        let both = self.0.as_ref().zip(other.0.as_ref());
        let union: Option<BTreeSet<Oid>> = both.map(|(own, other)| own | other);
        Self(union.filter(|oids| oids.len() <= limit))
    }

    /// Its objects, in the order of their OIDs.
    pub fn objects<'c>(&self, catalog: &'c Catalog) -> std::vec::IntoIter<&'c Arc<Object>> {
        let objects: Vec<_> = match &self.0 {
            Some(oids) => oids.iter().filter_map(|oid| catalog.object(*oid)).collect(),
            None => catalog.objects().collect(),
        };
        objects.into_iter()
    }

    /// Its tables, in the order of their OIDs.
    pub fn tables<'c>(&self, catalog: &'c Catalog) -> impl Iterator<Item = &'c Table> + use<'c> {
        self.objects(catalog).filter_map(|object| object.as_table())
    }

    /// Its routines, operators and casts, in the order of their OIDs.
    pub fn routines<'c>(&self, catalog: &'c Catalog) -> std::vec::IntoIter<&'c Arc<Routine>> {
        let routines: Vec<_> = match &self.0 {
            Some(oids) => oids.iter().filter_map(|oid| catalog.routine(*oid)).collect(),
            None => catalog.routines().collect(),
        };
        routines.into_iter()
    }

    /// Its composite types, domains and range types, in the order of their OIDs.
    pub fn user_types<'c>(&self, catalog: &'c Catalog) -> std::vec::IntoIter<&'c UserType> {
        let types: Vec<_> = match &self.0 {
            Some(oids) => oids.iter().filter_map(|oid| catalog.user_type(*oid)).collect(),
            None => catalog.user_types().collect(),
        };
        types.into_iter()
    }
}

impl FromIterator<Oid> for Scope {
    fn from_iter<I: IntoIterator<Item = Oid>>(oids: I) -> Self {
        Self(Some(oids.into_iter().collect()))
    }
}
