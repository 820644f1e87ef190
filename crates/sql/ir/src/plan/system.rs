//! Scans of system relations.

use crate::expr::Expr;
use crate::system::Relation;

/// Computes the rows of a system relation.
#[derive(Clone, Debug, PartialEq)]
pub struct SystemScan {
    /// The relation.
    pub relation: &'static Relation,
    /// Which of its rows. `None`: all.
    pub lookup: Option<Box<SystemLookup>>,
    /// Whether its rows include the comments on large objects, which only the store has.
    pub has_large_objects: bool,
}

/// A condition on a key of a system relation.
#[derive(Clone, Debug, PartialEq)]
pub struct SystemLookup {
    /// The position among the keys of the relation.
    pub key: usize,
    /// What the key has to do with the value.
    pub test: KeyTest,
    /// It is the same for all rows.
    pub value: Expr,
}

/// How a key is compared with a value. The better ones come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyTest {
    /// `=`
    Equal,
    /// `= ANY`
    Any,
    /// It begins as the pattern of LIKE demands. The rest is left to a filter.
    Like,
    /// The same for a regular expression.
    Regex,
}
