//! What the compiler of a routine, the binder and the interpreter share about variables.

use std::sync::Arc;

use crate::collation::Collation;
use crate::{Oid, Type};

/// The names and types of the fields of a record, or of the columns of a result.
#[derive(Clone, Debug, Default, Eq)]
pub struct Fields {
    typed: Arc<[(String, Type)]>,
    /// By the positions of the fields that have one.
    collations: Vec<(usize, Collation)>,
}

impl Fields {
    /// The same fields with these collations. `None` is the default.
    #[must_use]
    pub fn with_collations(mut self, collations: impl Iterator<Item = Option<Collation>>) -> Self {
        let own = collations
            .enumerate()
            .filter_map(|(position, collation)| Some((position, collation?)));
        self.collations = own.collect();
        self
    }

    /// The collation of a field, unless it is the default.
    pub fn collation(&self, position: usize) -> Option<Collation> {
        let found = self.collations.iter().find(|(known, _)| *known == position);
        found.map(|(_, collation)| *collation)
    }
}

/// Routines compare the fields of a record for each row, mostly with a clone.
impl PartialEq for Fields {
    fn eq(&self, other: &Self) -> bool {
        (Arc::ptr_eq(&self.typed, &other.typed) || self.typed == other.typed)
            && self.collations == other.collations
    }
}

impl std::ops::Deref for Fields {
    type Target = [(String, Type)];

    fn deref(&self) -> &Self::Target {
        &self.typed
    }
}

impl FromIterator<(String, Type)> for Fields {
    fn from_iter<I: IntoIterator<Item = (String, Type)>>(fields: I) -> Self {
        Self {
            typed: fields.into_iter().collect(),
            collations: Vec::new(),
        }
    }
}

/// The type of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shape {
    /// The type.
    pub ty: Type,
    /// The fields of a row, if they are known.
    pub fields: Option<Fields>,
    /// What a variable is declared with, or takes from the arguments of the call.
    pub collation: Option<Collation>,
}

impl Shape {
    /// A `record` with these fields.
    pub fn record(fields: Fields) -> Self {
        Self {
            fields: Some(fields),
            ..Oid::RECORD.into()
        }
    }

    /// Whether it is a `record`, or has fields.
    pub fn is_row(&self) -> bool {
        self.ty.oid == Oid::RECORD || self.fields.is_some()
    }

    /// Whether a variable that is declared so takes the type of each value that it is assigned.
    pub fn is_dynamic(&self) -> bool {
        matches!(self.ty.oid, Oid::RECORD | Oid::UNKNOWN) && self.fields.is_none()
    }
}

impl<T: Into<Type>> From<T> for Shape {
    fn from(ty: T) -> Self {
        Self {
            ty: ty.into(),
            fields: None,
            collation: None,
        }
    }
}

/// What a name means that both a variable and a column have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// It is refused.
    Error,
    /// The variable.
    UseVariable,
    /// The column.
    UseColumn,
}

impl Conflict {
    /// The values of `plpgsql.variable_conflict`.
    pub const NAMES: [(&str, Self); 3] = [
        ("error", Self::Error),
        ("use_variable", Self::UseVariable),
        ("use_column", Self::UseColumn),
    ];
}
