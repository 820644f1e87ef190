//! A system relation of version 18 whose rows are derived from those of version 15.

use meridian_sql_types::Datum;

use super::Relation;
use crate::expr::{Env, Row};

/// Computes the value of a column from the row of version 15.
pub type Derive = fn(&Env, &BaseRow<'_>) -> Datum;

/// How the rows of a relation follow from those of another.
pub struct Revision {
    /// The relation of version 15.
    pub base: &'static Relation,
    /// Where each column gets its value.
    pub values: Vec<Value>,
}

/// Where a column gets its value.
pub enum Value {
    /// From the column of the base at this position.
    Kept(usize),
    /// From a function.
    Derived(Derive),
}

/// A row of version 15.
pub struct BaseRow<'a> {
    relation: &'a Relation,
    row: &'a [Datum],
}

impl BaseRow<'_> {
    /// The value of the column with this name. NULL if there is none.
    pub fn get(&self, column: &str) -> Datum {
        let mut all = self.relation.columns.iter().zip(self.row);
        all.find(|((name, _), _)| *name == column)
            .map_or(Datum::Null, |(_, value)| value.clone())
    }
}

impl Revision {
    /// The row for one of the base.
    pub fn apply(&self, env: &Env, row: &[Datum]) -> Row {
        let base = BaseRow {
            relation: self.base,
            row,
        };
        let value = |value: &Value| match value {
            Value::Kept(position) => row.get(*position).cloned().unwrap_or_default(),
            Value::Derived(derive) => derive(env, &base),
        };
        self.values.iter().map(value).collect()
    }
}
