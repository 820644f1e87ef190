//! INSERT, UPDATE and DELETE.

use std::sync::Arc;

use super::{CheckOption, Plan, TableRules};
use crate::catalog::Table;
use crate::expr::Expr;
use crate::logical::{MergeClause, OnConflict};

/// INSERT, UPDATE or DELETE. It returns the rows as they were written or deleted.
#[derive(Clone, Debug)]
pub struct Modify {
    /// The table.
    pub table: Arc<Table>,
    /// Its constraints.
    pub rules: Arc<TableRules>,
    /// Rows that begin with the columns of the table: the new ones for INSERT, else the old ones.
    pub input: Plan,
    /// How many of the input's further columns are appended to the returned rows. For INSERT, 1
    /// appends whether the row was updated.
    pub others: usize,
    /// What to do.
    pub operation: Operation,
    /// Conditions over each new row.
    pub check_options: Vec<CheckOption>,
    /// Whether it has RETURNING.
    pub returns_rows: bool,
    /// Whether RETURNING uses a column that an UPDATE assigns.
    pub returns_assigned: bool,
    /// Whether the command tag counts its rows. Not so in a WITH query.
    pub sets_tag: bool,
    /// What the routines of its statement need.
    pub mode: WriteMode,
    /// Whether a value that an UPDATE assigns [can wait](Expr::can_wait).
    pub set_can_wait: bool,
}

/// How rows are written, so that each routine sees those that it sees in PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteMode {
    /// Chunk by chunk. The statement calls no routine.
    Chunks,
    /// Chunk by chunk, and hidden from the first on: a stable routine may be called at any time.
    HiddenChunks,
    /// Each row is computed, checked, written and returned before the next one is computed.
    RowByRow,
}

/// How a table is written.
#[derive(Clone, Debug)]
pub enum Operation {
    /// INSERT
    Insert(Option<OnConflict>),
    /// UPDATE: the positions of the changed columns, with their values over the input.
    Update(Vec<(usize, Expr)>),
    /// DELETE
    Delete,
    /// MERGE. The old row is all NULL where none matches.
    Merge(Vec<MergeClause>),
}
