//! Queries.

use std::ops::Range;

use super::{
    Alias, Delete, Expr, Ident, Insert, Location, LockWait, OrderBy, Persistence, QualifiedName, Relation,
    SetOperation, TypeName, Update, Window,
};

/// A query. Clauses within and around parentheses are merged: `(SELECT … ORDER BY a) LIMIT 1` is
/// one node.
#[derive(Debug)]
pub struct Query {
    pub with: Option<With>,
    pub body: QueryBody,
    pub order_by: Vec<OrderBy>,
    /// `LIMIT` or `FETCH FIRST`. `LIMIT ALL` is a NULL literal.
    pub limit: Option<Box<Expr>>,
    /// The parser has checked that there is an `ORDER BY`.
    pub with_ties: bool,
    pub offset: Option<Box<Expr>>,
    pub locking: Vec<Locking>,
    pub location: Location,
}

impl Query {
    /// Whether it has clauses that, without parentheses, would belong to a set operation around it.
    pub fn has_clauses(&self) -> bool {
        self.with.is_some()
            || !self.order_by.is_empty()
            || self.limit.is_some()
            || self.offset.is_some()
            || !self.locking.is_empty()
    }

    /// A query without further clauses.
    pub fn new(body: QueryBody) -> Self {
        Self {
            with: None,
            body,
            order_by: Vec::new(),
            limit: None,
            with_ties: false,
            offset: None,
            locking: Vec::new(),
            location: Location::NONE,
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub enum QueryBody {
    /// Also `TABLE t`, as `SELECT * FROM t`.
    Select(Box<Select>),
    Values(Vec<Vec<Expr>>),
    /// Two operands or more, possibly thousands, which associate to the left.
    SetOperation {
        operator: SetOperation,
        all: bool,
        operands: Vec<Query>,
    },
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct Select {
    pub distinct: Option<Distinct>,
    pub items: Vec<SelectItem>,
    /// Where `SELECT INTO` is allowed it becomes `Statement::CreateTableAs`. One that is left here
    /// is an error.
    pub into: Option<Box<SelectInto>>,
    pub from: Vec<FromItem>,
    /// `WHERE`
    pub filter: Option<Expr>,
    pub group_by: Vec<GroupingElement>,
    /// `GROUP BY DISTINCT`
    pub group_distinct: bool,
    pub having: Option<Expr>,
    pub windows: Vec<NamedWindow>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Distinct {
    Rows,
    On(Vec<Expr>),
}

/// An item of a select list or of `RETURNING`. `*` and `t.*` are `ExprKind::Star`.
#[derive(Debug, Clone, PartialEq)]
pub struct SelectItem {
    pub expr: Expr,
    pub alias: Option<Ident>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct SelectInto {
    pub name: QualifiedName,
    pub persistence: Persistence,
}

/// An element of `GROUP BY`. A list `(a, b)` is an `ExprKind::Row` that is not explicit.
#[derive(Debug, Clone, PartialEq)]
pub enum GroupingElement {
    Expr(Expr),
    /// `()`
    Empty,
    Rollup(Vec<Expr>),
    Cube(Vec<Expr>),
    Sets(Vec<GroupingElement>),
}

#[derive(Debug, Clone, PartialEq)]
pub struct NamedWindow {
    pub name: Ident,
    pub window: Window,
}

#[derive(Debug, Clone, PartialEq)]
pub enum FromItem {
    Table {
        relation: Relation,
        alias: Option<Alias>,
        sample: Option<Box<TableSample>>,
    },
    /// The alias is optional, as it is from PostgreSQL 16 on.
    Subquery {
        lateral: bool,
        query: Box<Query>,
        alias: Option<Alias>,
    },
    Function(Box<FromFunction>),
    Join(Box<Join>),
}

#[derive(Debug, Clone, PartialEq)]
pub struct TableSample {
    pub method: QualifiedName,
    pub arguments: Vec<Expr>,
    pub repeatable: Option<Expr>,
}

/// `f(…)` or `ROWS FROM (f(…), …)`
#[derive(Debug, Clone, PartialEq)]
pub struct FromFunction {
    pub lateral: bool,
    pub rows_from: bool,
    /// Exactly one without `ROWS FROM`.
    pub functions: Vec<TableFunction>,
    pub with_ordinality: bool,
    pub alias: Option<Alias>,
    /// The column definition list after the alias.
    pub definitions: Vec<TypedColumn>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct TableFunction {
    /// A call, or something like one: `COALESCE(…)`, `CAST(…)`, `CURRENT_DATE`.
    pub call: Expr,
    /// The column definition list within `ROWS FROM`.
    pub definitions: Vec<TypedColumn>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct TypedColumn {
    pub name: Ident,
    pub type_name: TypeName,
    pub collation: Option<QualifiedName>,
}

#[derive(Debug)]
pub struct Join {
    pub left: FromItem,
    pub kind: JoinKind,
    pub right: FromItem,
    pub condition: JoinCondition,
    /// `(a JOIN b ON …) AS alias`
    pub alias: Option<Alias>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JoinKind {
    Inner,
    Left,
    Right,
    Full,
}

#[derive(Debug, Clone, PartialEq)]
pub enum JoinCondition {
    /// `CROSS JOIN`, whose kind is inner.
    Cross,
    Natural,
    On(Expr),
    Using {
        columns: Vec<Ident>,
        alias: Option<Ident>,
    },
}

/// `FOR UPDATE OF … NOWAIT` and the like.
#[derive(Debug, Clone, PartialEq)]
pub struct Locking {
    pub strength: LockStrength,
    pub of: Vec<QualifiedName>,
    pub wait: LockWait,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LockStrength {
    KeyShare,
    Share,
    NoKeyUpdate,
    Update,
}

#[derive(Debug, Clone, PartialEq)]
pub struct With {
    pub recursive: bool,
    pub ctes: Vec<Cte>,
    pub location: Location,
}

/// A common table expression.
#[derive(Debug, Clone, PartialEq)]
pub struct Cte {
    pub name: Ident,
    pub columns: Vec<Ident>,
    pub materialized: Option<bool>,
    pub body: Dml,
    /// From the first token of the body to the end of its last one.
    pub source: Range<Location>,
    pub search: Option<Search>,
    pub cycle: Option<Box<Cycle>>,
}

/// A statement that has a plan, and can stand in `WITH`, `PREPARE` and `COPY`.
#[derive(Debug, Clone, PartialEq)]
pub enum Dml {
    Query(Box<Query>),
    Insert(Box<Insert>),
    Update(Box<Update>),
    Delete(Box<Delete>),
    Merge(Box<super::Merge>),
}

/// `SEARCH {DEPTH | BREADTH} FIRST BY columns SET sequence_column`
#[derive(Debug, Clone, PartialEq)]
pub struct Search {
    pub breadth_first: bool,
    pub columns: Vec<Ident>,
    pub sequence_column: Ident,
}

/// `CYCLE columns SET mark_column [TO value DEFAULT value] USING path_column`
#[derive(Debug, Clone, PartialEq)]
pub struct Cycle {
    pub columns: Vec<Ident>,
    pub mark_column: Ident,
    pub mark_values: Option<(Expr, Expr)>,
    pub path_column: Ident,
}
