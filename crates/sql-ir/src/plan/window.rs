//! Calls of window functions.

use super::SortKey;
use crate::expr::Expr;
use meridian_sql_functions::Aggregate;

/// A call of a window function.
#[derive(Clone, Debug)]
pub struct WindowCall {
    /// The function.
    pub function: WindowFunction,
    /// Its arguments.
    pub args: Vec<Expr>,
    /// Only rows for which this is true are added.
    pub filter: Option<Expr>,
    /// PARTITION BY
    pub partition: Vec<Expr>,
    /// ORDER BY
    pub order: Vec<SortKey>,
    /// The frame.
    pub frame: Frame,
}

/// A function over a window.
#[derive(Clone)]
pub enum WindowFunction {
    /// An aggregate function over the frame.
    Aggregate(&'static Aggregate),
    /// row_number()
    RowNumber,
    /// rank()
    Rank,
    /// dense_rank()
    DenseRank,
    /// percent_rank()
    PercentRank,
    /// cume_dist()
    CumeDist,
    /// ntile(n)
    Ntile,
    /// lag(value, offset, default)
    Lag,
    /// lead(value, offset, default)
    Lead,
    /// first_value(value)
    FirstValue,
    /// last_value(value)
    LastValue,
    /// nth_value(value, n)
    NthValue,
}

impl std::fmt::Debug for WindowFunction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Aggregate(function) => function.name,
            Self::RowNumber => "row_number",
            Self::Rank => "rank",
            Self::DenseRank => "dense_rank",
            Self::PercentRank => "percent_rank",
            Self::CumeDist => "cume_dist",
            Self::Ntile => "ntile",
            Self::Lag => "lag",
            Self::Lead => "lead",
            Self::FirstValue => "first_value",
            Self::LastValue => "last_value",
            Self::NthValue => "nth_value",
        })
    }
}

/// The rows around the current one that a window function sees.
#[derive(Clone, Debug)]
pub struct Frame {
    /// How the bounds count.
    pub unit: FrameUnit,
    /// Its beginning.
    pub start: Bound,
    /// Its end.
    pub end: Bound,
    /// Which rows within it are left out.
    pub exclude: Option<Exclude>,
}

/// Rows around the current one that a frame leaves out. Its equals are the rows that are equal in
/// what is sorted by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exclude {
    /// EXCLUDE CURRENT ROW
    Current,
    /// EXCLUDE GROUP: the row and its equals.
    Group,
    /// EXCLUDE TIES: its equals, but not the row itself.
    Ties,
}

/// What the bounds of a frame count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameUnit {
    /// Rows.
    Rows,
    /// The difference of the value that is sorted by.
    Range,
    /// Groups of rows that are equal in what is sorted by.
    Groups,
}

/// A bound of a frame.
#[derive(Clone, Debug)]
pub enum Bound {
    /// UNBOUNDED PRECEDING
    Start,
    /// n PRECEDING
    Preceding(Expr),
    /// CURRENT ROW
    Current,
    /// n FOLLOWING
    Following(Expr),
    /// UNBOUNDED FOLLOWING
    End,
}
