//! INSERT, UPDATE and DELETE.

use std::sync::Arc;

use super::{Plan, Subquery};
use crate::catalog::Table;
use crate::expr::Expr;

/// INSERT, UPDATE or DELETE. Its rows have the columns of the table, then those of the other tables
/// of the statement.
#[derive(Clone, Debug)]
pub struct Modify {
    /// The table.
    pub table: Arc<Table>,
    /// Its constraints.
    pub rules: Arc<TableRules>,
    /// What to do.
    pub operation: Operation,
    /// Whether anything uses the rows.
    pub returns_rows: bool,
    /// Whether another part of the statement writes the table, too.
    pub shares_table: bool,
    /// How many columns follow those of the table.
    pub others: usize,
}

/// How a table is written.
#[derive(Clone, Debug)]
pub enum Operation {
    /// Inserts the rows of the input, which have all columns of the table.
    Insert {
        /// The rows.
        input: Plan,
        /// What to do if a row exists already.
        conflict: Option<OnConflict>,
    },
    /// The input has the columns of the table, then others.
    Update {
        /// The rows.
        input: Plan,
        /// The places of the changed columns, and their new values over the row of the input.
        set: Vec<(usize, Expr)>,
    },
    /// The input has the columns of the table, then others.
    Delete {
        /// The rows.
        input: Plan,
    },
}

/// The expressions that belong to a table, over its rows.
#[derive(Clone, Debug, Default)]
pub struct TableRules {
    /// The places of generated columns with their values.
    pub generated: Vec<(usize, Expr)>,
    /// The names of CHECK constraints with their conditions.
    pub checks: Vec<(String, Expr)>,
    /// For each index its columns, and the condition of the rows that are in it.
    pub indexes: Vec<(Vec<Expr>, Option<Expr>)>,
    /// The places of the columns to which the statement gives values. Errors show only these to a
    /// user who may not read the table.
    pub assigned: Vec<usize>,
}

/// ON CONFLICT.
#[derive(Clone, Debug)]
pub struct OnConflict {
    /// The places of the unique indexes that it concerns; `None`: all of them.
    pub indexes: Option<Vec<usize>>,
    /// DO UPDATE: the changed columns with their new values, over the old row and then the new one.
    /// `None`: DO NOTHING.
    pub set: Option<Vec<(usize, Expr)>>,
    /// The condition of DO UPDATE.
    pub filter: Option<Expr>,
    /// The subqueries of both, whose values follow the two rows.
    pub subqueries: Vec<Subquery>,
}
