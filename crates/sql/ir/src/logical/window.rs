//! Calls of window functions.

pub use meridian_sql_types::clauses::{Exclude, FrameUnit};

use super::SortKey;
use crate::expr::Expr;
use crate::function::Descriptor;

/// A call of a window function.
#[derive(Clone, Debug, PartialEq)]
pub struct WindowCall {
    /// A window function, or an aggregate over the frame.
    pub function: &'static Descriptor,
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

/// The rows around the current one that a window function sees.
#[derive(Clone, Debug, PartialEq)]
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

/// A bound of a frame.
#[derive(Clone, Debug, PartialEq)]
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
