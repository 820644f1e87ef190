//! Writes that the owner of a range can repeat on a newer value of their key (R26).

use crate::Key;

/// Says that a write has changed one number in its key's value, and how.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Addition {
    /// The written key.
    pub key: Key,
    /// How many bytes of the value come before the number.
    pub prefix: usize,
    /// How many follow it.
    pub suffix: usize,
    /// How the number is written.
    pub encoding: NumberEncoding,
    /// What was done to it.
    pub operation: AtomicOperation,
    /// The other argument of the operation.
    pub operand: i64,
    /// The lowest result that is allowed.
    pub low: i64,
    /// The highest.
    pub high: i64,
}

/// An operation that commutes with itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AtomicOperation {
    /// The sum.
    Add,
    /// The lesser.
    Min,
    /// The greater.
    Max,
}

/// How a number is written within a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NumberEncoding {
    /// As decimal text, like `-12`.
    Text,
    /// Like an integer in a row of SQL: a zigzag varint.
    Integer,
    /// Like a `numeric` in a row of SQL: length, scale and digits. Operand and bounds are digits at
    /// the scale of the written value, which the newer one must have too.
    Numeric,
}
