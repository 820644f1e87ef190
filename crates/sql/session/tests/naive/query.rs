//! Queries as small trees, and their text.

use std::fmt;

/// A value. Its order is that of PostgreSQL with the collation C, NULL last.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Value {
    Bool(bool),
    Int(i64),
    Text(String),
    Null,
}

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ty {
    Bool,
    Int,
    Text,
}

/// Every table and every derived table has these columns: `a int, b int, c text`.
pub const COLUMNS: [(&str, Ty); 3] = [("a", Ty::Int), ("b", Ty::Int), ("c", Ty::Text)];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    IsDistinct,
}

#[derive(Clone, Debug)]
pub enum Expr {
    /// A column of the relation with this alias. No alias is used twice in a query.
    Column(usize, usize),
    Value(Value, Ty),
    Add(Box<Expr>, Box<Expr>),
    Compare(Comparison, Box<Expr>, Box<Expr>),
    And(Box<Expr>, Box<Expr>),
    Or(Box<Expr>, Box<Expr>),
    Not(Box<Expr>),
    IsNull(Box<Expr>),
    Coalesce(Box<Expr>, Box<Expr>),
    Case(Box<Expr>, Box<Expr>, Box<Expr>),
    InList(Box<Expr>, Vec<Expr>),
    InQuery(Box<Expr>, Box<Query>),
    Exists(Box<Query>),
    /// A query that returns one row with one column.
    Scalar(Box<Query>),
    Aggregate(Aggregate, Option<Box<Expr>>, bool),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aggregate {
    Count,
    Sum,
    Min,
    Max,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinKind {
    Inner,
    Left,
    Right,
    Full,
}

#[derive(Clone, Debug)]
pub enum From {
    /// A table by its number, with an alias.
    Table(usize, usize),
    /// A query with the usual columns, with an alias.
    Derived(Box<Query>, usize),
    Join(JoinKind, Box<From>, Box<From>, Expr),
}

#[derive(Clone, Debug)]
pub struct Select {
    pub is_distinct: bool,
    pub items: Vec<Expr>,
    /// The relations of a cross join.
    pub from: Vec<From>,
    pub filter: Option<Expr>,
    /// `None`: not grouped. Empty: one group.
    pub group: Option<Vec<Expr>>,
    pub having: Option<Expr>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetKind {
    Union,
    Intersect,
    Except,
}

#[derive(Clone, Debug)]
pub enum Body {
    Select(Select),
    Set(SetKind, bool, Box<Body>, Box<Body>),
}

#[derive(Clone, Debug)]
pub struct Query {
    pub body: Body,
    /// Columns of the result, with whether they are descending and whether NULL comes first.
    pub order: Vec<(usize, bool, bool)>,
    pub limit: Option<usize>,
    pub offset: usize,
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => f.write_str("NULL"),
            Self::Bool(value) => write!(f, "{value}"),
            Self::Int(value) => write!(f, "({value})"),
            Self::Text(value) => write!(f, "'{value}'"),
        }
    }
}

struct List<'a, T>(&'a [T]);

impl<T: fmt::Display> fmt::Display for List<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, item) in self.0.iter().enumerate() {
            let comma = if index > 0 { ", " } else { "" };
            write!(f, "{comma}{item}")?;
        }
        Ok(())
    }
}

impl fmt::Display for Expr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Column(alias, column) => write!(f, "r{alias}.{}", COLUMNS[*column].0),
            Self::Value(value, Ty::Bool) => write!(f, "{value}::bool"),
            Self::Value(value, Ty::Int) => write!(f, "{value}::int"),
            Self::Value(value, Ty::Text) => write!(f, "{value}::text"),
            Self::Add(a, b) => write!(f, "({a} + {b})"),
            Self::Compare(comparison, a, b) => {
                let operator = match comparison {
                    Comparison::Equal => "=",
                    Comparison::NotEqual => "<>",
                    Comparison::Less => "<",
                    Comparison::LessOrEqual => "<=",
                    Comparison::IsDistinct => "IS DISTINCT FROM",
                };
                write!(f, "({a} {operator} {b})")
            }
            Self::And(a, b) => write!(f, "({a} AND {b})"),
            Self::Or(a, b) => write!(f, "({a} OR {b})"),
            Self::Not(a) => write!(f, "(NOT {a})"),
            Self::IsNull(a) => write!(f, "({a} IS NULL)"),
            Self::Coalesce(a, b) => write!(f, "coalesce({a}, {b})"),
            Self::Case(condition, a, b) => write!(f, "(CASE WHEN {condition} THEN {a} ELSE {b} END)"),
            Self::InList(a, list) => write!(f, "({a} IN ({}))", List(list)),
            Self::InQuery(a, query) => write!(f, "({a} IN ({query}))"),
            Self::Exists(query) => write!(f, "EXISTS ({query})"),
            Self::Scalar(query) => write!(f, "({query})"),
            Self::Aggregate(aggregate, argument, is_distinct) => {
                let name = match aggregate {
                    Aggregate::Count => "count",
                    Aggregate::Sum => "sum",
                    Aggregate::Min => "min",
                    Aggregate::Max => "max",
                };
                let distinct = if *is_distinct { "DISTINCT " } else { "" };
                match argument {
                    None => write!(f, "{name}(*)"),
                    Some(argument) => write!(f, "{name}({distinct}{argument})"),
                }
            }
        }
    }
}

impl fmt::Display for From {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Table(table, alias) => write!(f, "t{table} r{alias}"),
            Self::Derived(query, alias) => write!(f, "({query}) r{alias}(a, b, c)"),
            Self::Join(kind, left, right, on) => {
                let kind = match kind {
                    JoinKind::Inner => "JOIN",
                    JoinKind::Left => "LEFT JOIN",
                    JoinKind::Right => "RIGHT JOIN",
                    JoinKind::Full => "FULL JOIN",
                };
                write!(f, "({left} {kind} {right} ON {on})")
            }
        }
    }
}

impl fmt::Display for Select {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let distinct = if self.is_distinct { "DISTINCT " } else { "" };
        write!(f, "SELECT {distinct}{}", List(&self.items))?;
        write!(f, " FROM {}", List(&self.from))?;
        if let Some(filter) = &self.filter {
            write!(f, " WHERE {filter}")?;
        }
        if let Some(group) = self.group.as_ref().filter(|group| !group.is_empty()) {
            write!(f, " GROUP BY {}", List(group))?;
        }
        match &self.having {
            Some(having) => write!(f, " HAVING {having}"),
            None => Ok(()),
        }
    }
}

impl fmt::Display for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Select(select) => write!(f, "{select}"),
            Self::Set(kind, is_all, left, right) => {
                let kind = match kind {
                    SetKind::Union => "UNION",
                    SetKind::Intersect => "INTERSECT",
                    SetKind::Except => "EXCEPT",
                };
                let all = if *is_all { " ALL" } else { "" };
                write!(f, "({left}) {kind}{all} ({right})")
            }
        }
    }
}

impl fmt::Display for Query {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.body)?;
        for (index, (column, is_descending, nulls_first)) in self.order.iter().enumerate() {
            let begin = if index > 0 { "," } else { " ORDER BY" };
            let direction = if *is_descending { " DESC" } else { "" };
            // The default is written sometimes, and left out sometimes.
            let nulls = match (*is_descending == *nulls_first, nulls_first) {
                (true, _) => "",
                (false, true) => " NULLS FIRST",
                (false, false) => " NULLS LAST",
            };
            write!(f, "{begin} {}{direction}{nulls}", column + 1)?;
        }
        if let Some(limit) = self.limit {
            write!(f, " LIMIT {limit}")?;
        }
        match self.offset {
            0 => Ok(()),
            offset => write!(f, " OFFSET {offset}"),
        }
    }
}
