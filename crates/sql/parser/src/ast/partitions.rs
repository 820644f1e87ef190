//! Clauses about partitions.

use super::{Expr, Ident, IndexElement, Location, QualifiedName};

/// `PARTITION BY strategy (keys)`
#[derive(Debug, Clone, PartialEq)]
pub struct PartitionBy {
    pub strategy: Ident,
    /// The grammar allows no order, and no parameters of an operator class.
    pub keys: Vec<IndexElement>,
}

/// A table with a bound: the parent in `PARTITION OF`, and the partition in `ATTACH PARTITION`.
#[derive(Debug, Clone, PartialEq)]
pub struct BoundTable {
    pub name: QualifiedName,
    pub bound: PartitionBound,
    pub location: Location,
}

/// `FOR VALUES …` or `DEFAULT`. `MINVALUE` and `MAXVALUE` are references to columns.
#[derive(Debug, Clone, PartialEq)]
pub enum PartitionBound {
    Default,
    List(Vec<Expr>),
    Range { from: Vec<Expr>, to: Vec<Expr> },
    Hash { modulus: i32, remainder: i32 },
}

/// The word after `DETACH PARTITION name`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DetachMode {
    Plain,
    Concurrently,
    Finalize,
}
