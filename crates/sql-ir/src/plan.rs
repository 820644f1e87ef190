//! Plans: trees of steps, each of which turns rows into rows.

mod modify;
mod walk;
mod window;

use std::sync::Arc;

pub use modify::{Modify, OnConflict, Operation, TableRules};
pub use walk::{lift, shift_outer};
pub use window::{Bound, Exclude, Frame, FrameUnit, WindowCall, WindowFunction};

use crate::catalog::Table;
use crate::expr::{CallPointer, Expr};
use meridian_sql_functions::{Aggregate, SetFunction};
use meridian_sql_types::{Oid, Type};

/// A step of a plan, with its inputs.
#[derive(Clone, Debug)]
pub enum Plan {
    /// Rows of expressions. Without FROM, there is one row without columns.
    Values(Vec<Vec<Expr>>),
    /// Reads a table. The row has all of its columns, the hidden ones, too.
    Scan(TableScan),
    /// Reads a relation of the system. The row has all of its columns.
    System(&'static crate::system::Relation),
    /// The rows of a set-returning function; with ORDINALITY, their numbers are the last column.
    Function(FunctionScan),
    /// The rows for which the condition is true.
    Filter(Box<Plan>, Expr),
    /// Computes the columns of the result.
    Project(Box<Plan>, Vec<Expr>),
    /// Appends the value of each subquery to the row.
    Apply(Box<Plan>, Vec<Subquery>),
    /// Joins two inputs.
    Join(Box<Join>),
    /// Groups rows. The result has the values of the group, then those of the aggregates.
    Aggregate(Box<Grouping>),
    /// Appends the value of each window function to the row.
    Window(Box<Plan>, Vec<WindowCall>),
    /// Sorts. With `most`, only that many rows are needed.
    Sort {
        /// The input.
        input: Box<Plan>,
        /// By what.
        keys: Vec<SortKey>,
    },
    /// Leaves out repeated rows: those equal in all columns, or in the given expressions.
    Distinct(Box<Plan>, Option<Vec<Expr>>),
    /// Leaves out rows at the beginning and at the end.
    Limit {
        /// The input.
        input: Box<Plan>,
        /// How many rows to leave out first.
        offset: Option<Expr>,
        /// How many rows to return.
        limit: Option<Expr>,
        /// Whether rows that are equal to the last one in these keys are returned, too.
        with_ties: Option<Vec<SortKey>>,
    },
    /// UNION, INTERSECT or EXCEPT.
    Set {
        /// The operation.
        operation: SetOperation,
        /// Whether repeated rows stay.
        all: bool,
        /// The inputs, with columns of the same types.
        inputs: Vec<Plan>,
    },
    /// Computes a WITH query once, for the plan that uses it.
    With {
        /// The number of the WITH query.
        id: usize,
        /// Its plan.
        query: Box<Plan>,
        /// The plan that uses it.
        body: Box<Plan>,
    },
    /// WITH RECURSIVE: repeats `step` on the new rows until there are none.
    Recursive {
        /// The number under which `step` reads the new rows.
        id: usize,
        /// The first rows.
        first: Box<Plan>,
        /// The rows that follow.
        step: Box<Plan>,
        /// Whether repeated rows stay.
        all: bool,
    },
    /// The rows of a WITH query: its number, and how many columns it has.
    Cte(usize, usize),
    /// Makes the commit fail if others change these rows: FOR UPDATE.
    Lock(Box<Plan>, Vec<RowLock>),
    /// Writes a table, and returns the rows of RETURNING.
    Modify(Box<Modify>),
}

/// Reads a table through one of its indexes.
#[derive(Clone, Debug)]
pub struct TableScan {
    /// The table.
    pub table: Arc<Table>,
    /// The place of the index in the table's list.
    pub index: usize,
    /// Values that the first columns of the index must have. Computed without the table's row.
    pub equal: Vec<Expr>,
    /// Bounds of the next column of the index.
    pub from: Option<(Expr, bool)>,
    /// Its end. The flag tells whether it is included.
    pub to: Option<(Expr, bool)>,
    /// Lists of values for the first column, for IN: one read for each.
    pub any: Option<Expr>,
    /// Whether to read backwards.
    pub is_reverse: bool,
    /// A condition for each row.
    pub filter: Option<Expr>,
    /// LIMIT and OFFSET, if no more rows than their sum are needed.
    pub most: Vec<Expr>,
    /// For each column of the table whether the query uses it; the others are NULL in the row.
    /// `None`: all are needed.
    pub needed: Option<Box<[bool]>>,
}

impl TableScan {
    /// All rows of a table.
    pub fn all(table: Arc<Table>) -> Self {
        Self {
            table,
            index: 0,
            equal: Vec::new(),
            from: None,
            to: None,
            any: None,
            is_reverse: false,
            filter: None,
            most: Vec::new(),
            needed: None,
        }
    }
}

/// Functions in FROM or in the select list. Several run side by side; those that end first return
/// NULL.
#[derive(Clone, Debug)]
pub struct FunctionScan {
    /// The functions.
    pub calls: Vec<FunctionCall>,
    /// Whether the rows are numbered.
    pub with_ordinality: bool,
}

impl FunctionScan {
    /// How many columns it has.
    pub fn width(&self) -> usize {
        let calls: usize = self.calls.iter().map(|call| call.width).sum();
        calls + usize::from(self.with_ordinality)
    }
}

/// A call of a function that returns rows.
#[derive(Clone, Debug)]
pub struct FunctionCall {
    /// The function.
    pub function: FunctionPointer,
    /// Its arguments.
    pub args: Vec<Expr>,
    /// How many columns it has.
    pub width: usize,
}

/// A set-returning function, or one that returns a single row.
#[derive(Clone, Copy)]
pub enum FunctionPointer {
    /// Returns rows.
    Set(&'static SetFunction),
    /// Returns one value, the first argument.
    Scalar,
}

impl std::fmt::Debug for FunctionPointer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Set(function) => f.write_str(function.name),
            Self::Scalar => f.write_str("scalar"),
        }
    }
}

/// A subquery in an expression.
#[derive(Clone, Debug)]
pub struct Subquery {
    /// Its plan. Its expressions refer to the row as the nearest outer one.
    pub plan: Plan,
    /// What its value is.
    pub kind: SubqueryKind,
    /// Whether it refers to the row. Otherwise it is computed once.
    pub is_correlated: bool,
}

/// The value of a subquery.
#[derive(Clone, Debug)]
pub enum SubqueryKind {
    /// The value of its only row; NULL without one.
    Scalar,
    /// Its only row.
    Row,
    /// A function of sequences, which has to ask the store: its name and its arguments.
    Sequence(&'static str, Vec<Expr>),
    /// Waits for some seconds.
    Sleep(Vec<Expr>),
    /// A function of advisory locks: its name and its arguments.
    Advisory(&'static str, Vec<Expr>),
    /// What became of the transaction with this token: its outcome and its time.
    Outcome(Vec<Expr>),
    /// `has_database_privilege`, which reads the records of databases: its arguments.
    DatabasePrivilege(Vec<Expr>),
    /// Whether it has rows.
    Exists,
    /// All values of its first column.
    Array(Oid),
    /// value op ANY (subquery), or ALL.
    Quantified {
        /// The values on the left.
        left: Vec<Expr>,
        /// The comparison for each of them.
        calls: Vec<CallPointer>,
        /// Whether the comparison is `=`, so that a hash table can be used.
        is_equality: bool,
        /// ALL instead of ANY.
        is_all: bool,
    },
}

impl SubqueryKind {
    /// The expressions over the row that it needs.
    pub fn inputs(&mut self) -> &mut [Expr] {
        match self {
            Self::Quantified { left, .. }
            | Self::Sequence(_, left)
            | Self::Advisory(_, left)
            | Self::DatabasePrivilege(left)
            | Self::Sleep(left)
            | Self::Outcome(left) => left,
            _ => &mut [],
        }
    }
}

/// The kinds of joins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinKind {
    /// INNER and CROSS.
    Inner,
    /// LEFT
    Left,
    /// RIGHT
    Right,
    /// FULL
    Full,
}

/// A join. Its row has the columns of both inputs.
#[derive(Clone, Debug)]
pub struct Join {
    /// The left input.
    pub left: Plan,
    /// The right input.
    pub right: Plan,
    /// The number of columns of the left input.
    pub left_width: usize,
    /// The number of columns of the right input.
    pub right_width: usize,
    /// The kind.
    pub kind: JoinKind,
    /// Pairs of expressions over the left and the right row that must be equal.
    pub keys: Vec<(Expr, Expr)>,
    /// A further condition for the joined row.
    pub condition: Option<Expr>,
    /// Whether the right input refers to the left row as its nearest outer one: LATERAL.
    pub is_lateral: bool,
    /// Reads the rows of the right input that belong to a left row, which is its nearest outer one.
    /// Used instead of the right input if there are few left rows.
    pub lookup: Option<TableScan>,
}

/// GROUP BY.
#[derive(Clone, Debug)]
pub struct Grouping {
    /// The input.
    pub input: Plan,
    /// The expressions of GROUP BY.
    pub keys: Vec<Expr>,
    /// Which keys make up each grouping set. One set with all of them, unless GROUPING SETS, ROLLUP
    /// or CUBE say otherwise.
    pub sets: Vec<Vec<usize>>,
    /// The aggregates.
    pub aggregates: Vec<AggregateCall>,
}

/// A call of an aggregate function.
#[derive(Clone)]
pub struct AggregateCall {
    /// The function.
    pub function: &'static Aggregate,
    /// Its arguments.
    pub args: Vec<Expr>,
    /// Whether equal arguments count once.
    pub is_distinct: bool,
    /// The order in which rows are added.
    pub order: Vec<SortKey>,
    /// Only rows for which this is true are added.
    pub filter: Option<Expr>,
    /// For GROUPING(…): the keys that it names, instead of a function.
    pub grouping: Option<Vec<usize>>,
}

impl std::fmt::Debug for AggregateCall {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}({:?}", self.function.name, self.args)?;
        write!(
            f,
            "{} {:?} {:?} {:?})",
            self.is_distinct, self.order, self.filter, self.grouping
        )
    }
}

/// A key to sort by.
#[derive(Clone, Debug)]
pub struct SortKey {
    /// The value.
    pub expr: Expr,
    /// DESC
    pub is_descending: bool,
    /// NULLS FIRST
    pub nulls_first: bool,
}

/// The operations on sets of rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetOperation {
    /// UNION
    Union,
    /// INTERSECT
    Intersect,
    /// EXCEPT
    Except,
}

/// Rows to lock.
#[derive(Clone, Debug)]
pub struct RowLock {
    /// Their table.
    pub table: Arc<Table>,
    /// The places of its primary key in the row.
    pub key: Vec<usize>,
}

/// A bound query: its plan and its columns.
#[derive(Clone, Debug)]
pub struct Query {
    /// The plan.
    pub plan: Plan,
    /// The columns of its rows.
    pub columns: Vec<QueryColumn>,
}

/// A column of a query.
#[derive(Clone, Debug)]
pub struct QueryColumn {
    /// Its name.
    pub name: String,
    /// Its type.
    pub ty: Type,
    /// The table and column that it comes from; both 0 for an expression.
    pub source: (Oid, i16),
}

impl Plan {
    /// One row without columns.
    pub fn one_row() -> Self {
        Self::Values(vec![Vec::new()])
    }

    /// The same rows, for a view with `security_barrier`. That is a LIMIT without numbers, which
    /// only leakproof conditions pass.
    #[must_use]
    pub fn behind_barrier(self) -> Self {
        Self::Limit {
            input: Box::new(self),
            offset: None,
            limit: None,
            with_ties: None,
        }
    }

    /// How many columns its rows have.
    pub fn width(&self) -> usize {
        match self {
            Self::Values(rows) => rows.first().map_or(0, Vec::len),
            Self::Scan(scan) => scan.table.columns.len(),
            Self::System(relation) => relation.columns.len(),
            Self::Function(scan) => scan.width(),
            Self::Project(_, exprs) => exprs.len(),
            Self::Apply(input, subqueries) => input.width() + subqueries.len(),
            Self::Join(join) => join.left_width + join.right_width,
            Self::Aggregate(grouping) => grouping.keys.len() + grouping.aggregates.len(),
            Self::Window(input, calls) => input.width() + calls.len(),
            Self::Filter(input, _)
            | Self::Sort { input, .. }
            | Self::Distinct(input, _)
            | Self::Limit { input, .. }
            | Self::With { body: input, .. }
            | Self::Recursive { first: input, .. }
            | Self::Lock(input, _) => input.width(),
            Self::Set { inputs, .. } => inputs.first().map_or(0, Self::width),
            Self::Cte(_, width) => *width,
            Self::Modify(modify) => modify.table.columns.len() + modify.others,
        }
    }
}
