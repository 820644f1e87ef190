//! Logical plans: what a query computes, without saying how.
//!
//! Every column is defined by one operator and has a [`ColumnId`] that is unique in its statement.
//! An operator passes on all columns of its input unless it says otherwise, and the optimizer
//! removes those that nothing uses. So columns have no order: where one matters, it is listed, as
//! in [`Query`] and [`Relation`].
//!
//! A column that a plan uses without defining it is free. It comes from the row of an enclosing
//! query, or from the left input of an enclosing join. Nothing else marks correlation or LATERAL.

mod modify;
mod rules;
mod subquery;
mod walk;
mod window;

use std::sync::Arc;

pub use meridian_sql_types::clauses::{LockWait, SetOperation};
use meridian_sql_types::collation::Collation;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Oid, Type};
pub use modify::{CheckOption, ConflictUpdate, Modify, OnConflict, Operation, PolicyStage, TableRules};
pub use modify::{MergeAction, MergeClause, TransitionTables};
pub use subquery::{Subquery, SubqueryKind};
pub use walk::{ColumnSet, free_columns, has_subquery, is_volatile, visit_deep, visit_deep_mut};
pub use window::{Bound, Exclude, Frame, FrameUnit, WindowCall};

use crate::catalog::{Collated, Table};
pub use crate::expr::ColumnId;
use crate::expr::Expr;
use crate::function::Descriptor;
use crate::system;

/// Identifies a WITH query, or the working table of a recursive one, within a statement.
pub type CteId = usize;

/// A bound statement or query.
#[derive(Clone, Debug)]
pub struct Query {
    /// Its rows.
    pub plan: Plan,
    /// The columns of its result. One of the plan may occur several times.
    pub columns: Vec<QueryColumn>,
}

/// A column of a query's result.
#[derive(Clone, Debug)]
pub struct QueryColumn {
    /// The column of the logical plan.
    pub id: ColumnId,
    /// Its name.
    pub name: String,
    /// Its type.
    pub ty: Type,
    /// The table and column that it comes from; both 0 for an expression.
    pub source: (Oid, i16),
    /// The domain, or the array of one, that its values were declared with.
    pub domain: Option<Oid>,
    /// Its collation, if it has one.
    pub collation: Option<Collation>,
}

impl QueryColumn {
    /// A column that comes from no table, without a domain or a collation.
    pub fn new(id: ColumnId, name: String, ty: Type) -> Self {
        Self {
            id,
            name,
            ty,
            source: (Oid(0), 0),
            domain: None,
            collation: None,
        }
    }
}

/// A plan whose consumer takes its columns by position.
#[derive(Clone, Debug, PartialEq)]
pub struct Relation {
    /// The rows.
    pub plan: Plan,
    /// Columns of the plan. One may occur several times.
    pub columns: Vec<ColumnId>,
}

impl From<Query> for Relation {
    fn from(query: Query) -> Self {
        Self {
            columns: query.columns.iter().map(|column| column.id).collect(),
            plan: query.plan,
        }
    }
}

/// An operator with its inputs.
#[derive(Debug, PartialEq)]
pub enum Plan {
    /// Rows of expressions, with an id for each column.
    Values(Vec<Vec<Expr>>, Vec<ColumnId>),
    /// A table, with an id for each of its columns, including the hidden ones.
    Scan(Arc<Table>, Vec<ColumnId>),
    /// A system relation, with an id for each of its columns.
    System(&'static system::Relation, Vec<ColumnId>),
    /// The rows that the caller hands to the executor, as COPY FROM does.
    Input(Vec<ColumnId>),
    /// Reads a WITH query or a working table, with a new id for each of its columns.
    Cte(CteId, Vec<ColumnId>),
    /// Functions in FROM, and the column of WITH ORDINALITY. They run in lockstep, and those that
    /// end first return NULL.
    Functions(Vec<FunctionCall>, Option<ColumnId>),
    /// Adds columns, which are computed from those of the input, from first to last. A reference
    /// to a free column becomes an output only through this, so that an outer join can null it.
    Project(Box<Plan>, Vec<(ColumnId, Expr)>),
    /// Set-returning functions in a select list: repeats each row for the results of the calls,
    /// which run in lockstep. Nested calls need one such operator for each level.
    ProjectSet(Box<Plan>, Vec<FunctionCall>),
    /// The rows for which the condition is true.
    Filter(Box<Plan>, Expr),
    /// Joins two inputs.
    Join(Box<Join>),
    /// Groups rows. Passes on no column of its input.
    Aggregate(Box<Aggregate>),
    /// Adds the values of window functions.
    Window(Box<Plan>, Vec<(ColumnId, WindowCall)>),
    /// ORDER BY
    Sort(Box<Plan>, Vec<SortKey>),
    /// Keeps the first of the rows that are equal in these expressions, and keeps their order. For
    /// a plain DISTINCT they are the columns of the select list.
    Distinct(Box<Plan>, Vec<Expr>),
    /// LIMIT, OFFSET and FETCH.
    Limit(Box<Plan>, Box<Limit>),
    /// The rows of a view with `security_barrier`. Only leakproof predicates are pushed into it.
    Barrier(Box<Plan>),
    /// UNION, INTERSECT or EXCEPT. Passes on no column of its inputs.
    Set(Box<Set>),
    /// Defines a WITH query for a plan, and returns the rows of that plan.
    With(Box<Cte>, Box<Plan>),
    /// The UNION of a recursive WITH query. Passes on no column of its inputs.
    Recursive(Box<Recursive>),
    /// FOR UPDATE or another locking clause: locks the rows that pass. It belongs above the
    /// [`Plan::Limit`].
    Lock(Box<Plan>, Vec<RowLock>),
    /// Writes a table.
    Modify(Box<Modify>),
}

/// The derived implementation would overflow the stack on a deep plan.
impl Clone for Plan {
    fn clone(&self) -> Self {
        with_stack(|| match self {
            Self::Values(rows, columns) => Self::Values(rows.clone(), columns.clone()),
            Self::Scan(table, columns) => Self::Scan(table.clone(), columns.clone()),
            Self::System(relation, columns) => Self::System(relation, columns.clone()),
            Self::Input(columns) => Self::Input(columns.clone()),
            Self::Cte(id, columns) => Self::Cte(*id, columns.clone()),
            Self::Functions(calls, ordinality) => Self::Functions(calls.clone(), *ordinality),
            Self::Project(input, columns) => Self::Project(input.clone(), columns.clone()),
            Self::ProjectSet(input, calls) => Self::ProjectSet(input.clone(), calls.clone()),
            Self::Filter(input, condition) => Self::Filter(input.clone(), condition.clone()),
            Self::Join(join) => Self::Join(join.clone()),
            Self::Aggregate(aggregate) => Self::Aggregate(aggregate.clone()),
            Self::Window(input, calls) => Self::Window(input.clone(), calls.clone()),
            Self::Sort(input, keys) => Self::Sort(input.clone(), keys.clone()),
            Self::Distinct(input, keys) => Self::Distinct(input.clone(), keys.clone()),
            Self::Limit(input, limit) => Self::Limit(input.clone(), limit.clone()),
            Self::Barrier(input) => Self::Barrier(input.clone()),
            Self::Set(set) => Self::Set(set.clone()),
            Self::With(cte, body) => Self::With(cte.clone(), body.clone()),
            Self::Recursive(recursive) => Self::Recursive(recursive.clone()),
            Self::Lock(input, locks) => Self::Lock(input.clone(), locks.clone()),
            Self::Modify(modify) => Self::Modify(modify.clone()),
        })
    }
}

/// A function call that produces rows.
#[derive(Clone, Debug, PartialEq)]
pub struct FunctionCall {
    /// A call of a set-returning function. Any other expression produces one row.
    pub call: Expr,
    /// Its results. Without `is_expanded` there is one, which is a record if the function returns
    /// several columns.
    pub columns: Vec<ColumnId>,
    /// Whether the call returns several columns or a record, and `columns` has an id per field.
    pub is_expanded: bool,
}

/// The kinds of joins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinKind {
    /// INNER and CROSS
    Inner,
    /// LEFT
    Left,
    /// RIGHT
    Right,
    /// FULL
    Full,
    /// Semi join: the left rows that have a match, once each. Only the optimizer makes this and the
    /// following.
    Semi,
    /// Anti join: the left rows that have no match.
    Anti,
    /// Right semi join: the right rows that have a match, once each.
    RightSemi,
    /// Right anti join: the right rows that have no match.
    RightAnti,
}

impl JoinKind {
    /// Whether the result has the columns of the left input.
    pub fn returns_left(self) -> bool {
        !matches!(self, Self::RightSemi | Self::RightAnti)
    }

    /// Whether the result has the columns of the right input.
    pub fn returns_right(self) -> bool {
        !matches!(self, Self::Semi | Self::Anti)
    }

    /// Whether the result follows the left input row by row, with nothing after its end.
    pub fn streams_left(self) -> bool {
        matches!(self, Self::Inner | Self::Left | Self::Semi | Self::Anti)
    }

    /// The kind that gives the same rows with the inputs swapped.
    #[must_use]
    pub fn commuted(self) -> Self {
        match self {
            Self::Inner | Self::Full => self,
            Self::Left => Self::Right,
            Self::Right => Self::Left,
            Self::Semi => Self::RightSemi,
            Self::Anti => Self::RightAnti,
            Self::RightSemi => Self::Semi,
            Self::RightAnti => Self::Anti,
        }
    }
}

/// A join.
#[derive(Clone, Debug, PartialEq)]
pub struct Join {
    /// The kind.
    pub kind: JoinKind,
    /// The left input.
    pub left: Plan,
    /// The right input. In an inner, left, semi or anti join it may use columns of the left one.
    pub right: Plan,
    /// ON
    pub condition: Option<Expr>,
}

/// GROUP BY, or aggregates without it.
#[derive(Clone, Debug, PartialEq)]
pub struct Aggregate {
    /// The input.
    pub input: Plan,
    /// The expressions of GROUP BY, each with a new column.
    pub keys: Vec<(ColumnId, Expr)>,
    /// The positions of the keys of each grouping set. A plain GROUP BY has one set with all keys,
    /// and a query without GROUP BY one empty set.
    pub sets: Vec<Vec<usize>>,
    /// The aggregates.
    pub aggregates: Vec<(ColumnId, AggregateCall)>,
    /// The calls of GROUPING, with the positions of the keys that they name.
    pub groupings: Vec<(ColumnId, Vec<usize>)>,
}

/// A call of an aggregate function.
#[derive(Clone, Debug, PartialEq)]
pub struct AggregateCall {
    /// The function.
    pub function: &'static Descriptor,
    /// Its arguments.
    pub args: Vec<Expr>,
    /// Whether equal arguments count once.
    pub is_distinct: bool,
    /// The order in which rows are added.
    pub order: Vec<SortKey>,
    /// Only rows for which this is true are added.
    pub filter: Option<Expr>,
}

/// A key to sort by.
#[derive(Clone, Debug, PartialEq)]
pub struct SortKey {
    /// The value. Under a collation other than C, it is the collation's sort key.
    pub expr: Expr,
    /// DESC
    pub is_descending: bool,
    /// NULLS FIRST
    pub nulls_first: bool,
}

/// Which rows LIMIT, OFFSET and FETCH keep.
#[derive(Clone, Debug, PartialEq)]
pub struct Limit {
    /// How many rows to skip: a `bigint` that uses no column of the input.
    pub offset: Option<Expr>,
    /// How many rows to return, likewise.
    pub count: Option<Expr>,
    /// Rows that equal the last one in these keys are returned, too.
    pub with_ties: Option<Vec<SortKey>>,
}

/// UNION, INTERSECT or EXCEPT.
#[derive(Clone, Debug, PartialEq)]
pub struct Set {
    /// The operation.
    pub operation: SetOperation,
    /// Whether duplicates stay.
    pub all: bool,
    /// The inputs, with columns of the same types. Only UNION may have more than two.
    pub inputs: Vec<Relation>,
    /// The new columns of the result.
    pub columns: Vec<ColumnId>,
    /// Their types.
    pub types: Vec<Type>,
    /// For each, its parts under nondeterministic collations. Empty if rows are not compared.
    pub collated: Vec<Collated>,
}

/// A WITH query. One that writes runs even if nothing reads it.
#[derive(Clone, Debug, PartialEq)]
pub struct Cte {
    /// What [`Plan::Cte`] calls it.
    pub id: CteId,
    /// Its rows.
    pub query: Relation,
    /// MATERIALIZED, or NOT MATERIALIZED.
    pub materialized: Option<bool>,
}

/// Repeats `step` on the rows that it last produced, until there are none.
#[derive(Clone, Debug, PartialEq)]
pub struct Recursive {
    /// The working table that `step` reads. The id differs from that of the WITH query.
    pub working_table: CteId,
    /// The non-recursive term.
    pub first: Relation,
    /// The recursive term.
    pub step: Relation,
    /// Whether duplicates stay.
    pub all: bool,
    /// The new columns of the result.
    pub columns: Vec<ColumnId>,
    /// Their types.
    pub types: Vec<Type>,
    /// For each, its parts under nondeterministic collations. Empty if rows are not compared.
    pub collated: Vec<Collated>,
}

/// Rows to lock.
#[derive(Clone, Debug, PartialEq)]
pub struct RowLock {
    /// Their table.
    pub table: Arc<Table>,
    /// The columns of its primary key.
    pub key: Vec<Expr>,
    /// One of the four modes of rows.
    pub mode: meridian_types::LockMode,
    /// What happens if another transaction has locked a row.
    pub wait: LockWait,
}

impl Plan {
    /// One row without columns: the input of a SELECT without FROM.
    pub fn one_row() -> Self {
        Self::Values(vec![Vec::new()], Vec::new())
    }

    /// Adds columns, if there are any.
    #[must_use]
    pub fn project(self, columns: Vec<(ColumnId, Expr)>) -> Self {
        match columns.is_empty() {
            true => self,
            false => Self::Project(Box::new(self), columns),
        }
    }

    /// Applies a condition, if there is one.
    #[must_use]
    pub fn filter(self, condition: Option<Expr>) -> Self {
        match condition {
            None => self,
            Some(condition) => Self::Filter(Box::new(self), condition),
        }
    }

    /// Joins this plan, as the left input, with another.
    #[must_use]
    pub fn join(self, kind: JoinKind, right: Self, condition: Option<Expr>) -> Self {
        Self::Join(Box::new(Join {
            kind,
            left: self,
            right,
            condition,
        }))
    }

    /// Takes the plan out, and leaves one without rows.
    #[must_use]
    pub fn take(&mut self) -> Self {
        std::mem::replace(self, Self::Values(Vec::new(), Vec::new()))
    }
}
