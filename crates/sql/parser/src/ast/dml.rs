//! `INSERT`, `UPDATE`, `DELETE` and `MERGE`.

use super::{
    Expr, FromItem, Ident, Indirection, Location, Parameter, QualifiedName, Query, Relation, SelectItem, With,
};

#[derive(Debug, Clone, PartialEq)]
pub struct Insert {
    pub with: Option<With>,
    pub table: QualifiedName,
    pub alias: Option<Ident>,
    pub columns: Vec<Target>,
    pub overriding: Option<Overriding>,
    /// There is none for `DEFAULT VALUES`.
    pub source: Option<Box<Query>>,
    pub on_conflict: Option<Box<OnConflict>>,
    pub returning: Vec<SelectItem>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Overriding {
    SystemValue,
    UserValue,
}

/// A column, or a part of it, that gets a value.
#[derive(Debug, Clone, PartialEq)]
pub struct Target {
    pub column: Ident,
    pub path: Vec<Indirection>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct OnConflict {
    pub target: Option<ConflictTarget>,
    pub action: ConflictAction,
    pub location: Location,
}

#[derive(Debug, Clone, PartialEq)]
pub enum ConflictTarget {
    Index {
        elements: Vec<IndexElement>,
        predicate: Option<Expr>,
    },
    Constraint(Ident),
}

#[derive(Debug, Clone, PartialEq)]
pub enum ConflictAction {
    Nothing,
    Update {
        assignments: Vec<Assignment>,
        filter: Option<Expr>,
    },
}

/// A key of an index, in `CREATE INDEX` or `ON CONFLICT`.
#[derive(Debug, Clone, PartialEq)]
pub struct IndexElement {
    pub key: IndexKey,
    pub collation: Option<QualifiedName>,
    pub operator_class: Option<QualifiedName>,
    pub operator_class_parameters: Vec<Parameter>,
    pub descending: Option<bool>,
    pub nulls_first: Option<bool>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum IndexKey {
    Column(Ident),
    Expr(Expr),
}

#[derive(Debug, Clone, PartialEq)]
pub enum Assignment {
    /// `a = value`
    Single { target: Target, value: Expr },
    /// `(a, b) = source`. The grammar allows any source, not only a row or a subquery.
    Multiple { targets: Vec<Target>, source: Expr },
}

#[derive(Debug, Clone, PartialEq)]
pub struct Update {
    pub with: Option<With>,
    pub table: Relation,
    pub alias: Option<Ident>,
    pub assignments: Vec<Assignment>,
    pub from: Vec<FromItem>,
    pub filter: Option<Expr>,
    pub returning: Vec<SelectItem>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Delete {
    pub with: Option<With>,
    pub table: Relation,
    pub alias: Option<Ident>,
    pub using: Vec<FromItem>,
    pub filter: Option<Expr>,
    pub returning: Vec<SelectItem>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Merge {
    pub with: Option<With>,
    pub table: Relation,
    pub alias: Option<Ident>,
    pub source: FromItem,
    pub condition: Expr,
    pub clauses: Vec<MergeClause>,
    pub returning: Vec<SelectItem>,
}

/// `WHEN [NOT] MATCHED [AND condition] THEN action`
#[derive(Debug, Clone, PartialEq)]
pub struct MergeClause {
    /// Whether there is a row of the target.
    pub matched: bool,
    /// `NOT MATCHED BY SOURCE`: the source has none for it.
    pub by_source: bool,
    pub condition: Option<Expr>,
    pub action: MergeAction,
}

#[derive(Debug, Clone, PartialEq)]
pub enum MergeAction {
    Insert {
        columns: Vec<Target>,
        overriding: Option<Overriding>,
        /// There are none for `DEFAULT VALUES`.
        values: Vec<Expr>,
    },
    Update(Vec<Assignment>),
    Delete,
    Nothing,
}
