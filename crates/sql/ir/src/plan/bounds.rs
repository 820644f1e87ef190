//! Which part of an index a scan reads.
//!
//! The keys of an index are its columns. In an index that is not unique, the columns of the primary
//! key follow them.

use meridian_sql_types::{Context, Datum, SqlResult};

use crate::expr::Expr;
use crate::inverted::{ItemKind, ItemQuery};

/// The values that one key of an index may have.
#[derive(Clone, Debug)]
pub enum KeyMatch {
    /// This value; none if it is NULL.
    Equal(Expr),
    /// The elements of this array.
    Any(Expr),
    /// NULL.
    Null,
}

/// A range of a key's values. It never includes NULL.
#[derive(Clone, Debug, Default)]
pub struct KeyRange {
    /// The lower bound.
    pub from: Option<KeyBound>,
    /// The upper bound.
    pub to: Option<KeyBound>,
    /// A text with which the values begin.
    pub starts_with: Option<Expr>,
}

/// An end of a range.
#[derive(Clone, Debug)]
pub struct KeyBound {
    /// A value for the key. For a row comparison, more for the next keys, which have its direction.
    pub values: Vec<Expr>,
    /// Whether the range includes it.
    pub is_included: bool,
}

/// A condition on a column of an inverted index.
#[derive(Clone, Debug)]
pub struct ItemSearch {
    /// The position of the column in the index.
    pub column: usize,
    /// One of the [operators](ItemKind::operators) of its items.
    pub operator: &'static str,
    /// The right operand.
    pub value: Expr,
    /// Whether that is `ANY` of an array.
    pub is_any: bool,
}

impl ItemSearch {
    /// What it asks for if its operand has this value.
    pub fn query(&self, kind: ItemKind, value: &Datum, context: &Context) -> SqlResult<ItemQuery> {
        let query = |value| kind.query(self.operator, value, context);
        match value {
            Datum::Array(array) if self.is_any => {
                let present = array.values.iter().filter(|value| !value.is_null());
                present
                    .map(query)
                    .collect::<SqlResult<Vec<_>>>()
                    .map(ItemQuery::any)
            }
            value => query(value),
        }
    }
}

impl KeyMatch {
    pub(super) fn value(&self) -> Option<&Expr> {
        match self {
            Self::Equal(value) | Self::Any(value) => Some(value),
            Self::Null => None,
        }
    }

    pub(super) fn value_mut(&mut self) -> Option<&mut Expr> {
        match self {
            Self::Equal(value) | Self::Any(value) => Some(value),
            Self::Null => None,
        }
    }
}

impl KeyRange {
    pub(super) fn values(&self) -> impl Iterator<Item = &Expr> {
        let ends = self.from.iter().chain(&self.to);
        ends.flat_map(|end| &end.values).chain(&self.starts_with)
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Expr> {
        let ends = self.from.iter_mut().chain(&mut self.to);
        ends.flat_map(|end| &mut end.values).chain(&mut self.starts_with)
    }
}
