//! INSERT, UPDATE, DELETE and MERGE.

use std::sync::Arc;

use meridian_sql_types::Oid;

use super::{ColumnId, CteId, Plan};
use crate::catalog::{Object, Table};
use crate::events::Published;
use crate::expr::Expr;

/// INSERT, UPDATE or DELETE. RETURNING is a projection above it. UPDATE and DELETE pass on the
/// columns of their input; INSERT does not.
#[derive(Clone, Debug, PartialEq)]
pub struct Modify {
    /// The table.
    pub table: Arc<Table>,
    /// Its constraints.
    pub rules: Arc<TableRules>,
    /// One row for each row to write.
    pub input: Plan,
    /// What to do.
    pub operation: Operation,
    /// New ids for all columns of the table: the row as it was written or deleted. With ON CONFLICT
    /// DO UPDATE and RETURNING, a last one says whether the row was updated.
    pub columns: Vec<ColumnId>,
    /// Conditions over `columns`, in the order in which they are checked.
    pub check_options: Vec<CheckOption>,
    /// Whether it has RETURNING.
    pub returns_rows: bool,
}

/// How a table is written.
#[derive(Clone, Debug, PartialEq)]
pub enum Operation {
    /// INSERT
    Insert {
        /// A value over the input for each column of the table; NULL for hidden and generated ones.
        values: Vec<Expr>,
        /// What to do if a row exists already.
        conflict: Option<OnConflict>,
    },
    /// UPDATE
    Update {
        /// The columns of the table's scan in the input.
        old: Vec<ColumnId>,
        /// The positions of the changed columns, with their values over the input.
        set: Vec<(usize, Expr)>,
    },
    /// DELETE
    Delete {
        /// The columns of the table's scan in the input.
        old: Vec<ColumnId>,
    },
    /// MERGE, whose input joins the source with the table.
    Merge {
        /// The columns of the table's scan in the input. They are NULL where no row matches.
        old: Vec<ColumnId>,
        /// Each row takes the first of them that applies.
        clauses: Vec<MergeClause>,
    },
}

/// WHEN MATCHED or WHEN NOT MATCHED. Its expressions are over the input.
#[derive(Clone, Debug, PartialEq)]
pub struct MergeClause {
    /// Whether it is for the rows that have a match in the table.
    pub is_matched: bool,
    /// AND
    pub condition: Option<Expr>,
    /// THEN
    pub action: MergeAction,
    /// Values that several assignments share. They are appended to the row before `set` is
    /// evaluated.
    pub shared: Vec<(ColumnId, Expr)>,
    /// The positions of columns, with their values. INSERT has all of them, in order.
    pub set: Vec<(usize, Expr)>,
}

/// What a clause of MERGE does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeAction {
    /// INSERT
    Insert,
    /// UPDATE
    Update,
    /// DELETE
    Delete,
    /// DO NOTHING
    Nothing,
}

/// The transition tables of a running trigger. Plans read them like WITH queries.
#[derive(Clone, Debug)]
pub struct TransitionTables {
    /// The table whose columns they have.
    pub relation: Arc<Object>,
    /// The names of OLD TABLE and NEW TABLE.
    pub names: [Option<String>; 2],
}

impl TransitionTables {
    /// Their ids, which no WITH query gets.
    pub const IDS: [CteId; 2] = [CteId::MAX - 1, CteId::MAX];

    /// The id of the one with this name.
    pub fn id_of(&self, name: &str) -> Option<CteId> {
        let mut all = self.names.iter().zip(Self::IDS);
        all.find_map(|(known, id)| (known.as_deref() == Some(name)).then_some(id))
    }
}

/// ON CONFLICT
#[derive(Clone, Debug, PartialEq)]
pub struct OnConflict {
    /// The positions of the arbiter indexes; `None`: all unique ones.
    pub indexes: Option<Vec<usize>>,
    /// `None`: DO NOTHING.
    pub update: Option<Box<ConflictUpdate>>,
}

/// ON CONFLICT DO UPDATE. Lowered expressions see `existing`, `excluded` and `shared` as one row.
#[derive(Clone, Debug, PartialEq)]
pub struct ConflictUpdate {
    /// New ids for all columns of the existing row.
    pub existing: Vec<ColumnId>,
    /// New ids for all columns of the row that was proposed for insertion. A further one stands for
    /// the `xmin` of the existing row.
    pub excluded: Vec<ColumnId>,
    /// WHERE
    pub filter: Option<Expr>,
    /// Values that several assignments share, as in `SET (a, b) = (SELECT …)`. They are computed
    /// once for each row that passes the filter.
    pub shared: Vec<(ColumnId, Expr)>,
    /// The positions of the changed columns, with their values.
    pub set: Vec<(usize, Expr)>,
    /// After lowering: the positions of the existing row's large values that are not needed.
    pub unread: Vec<usize>,
}

/// The row for which a policy is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PolicyStage {
    /// One that is proposed for insertion.
    Insert,
    /// The new version of an updated one.
    Update,
    /// The existing one that ON CONFLICT is about to update.
    Conflict,
    /// The existing one that MERGE is about to update.
    MergeUpdate,
    /// The one that it is about to delete.
    MergeDelete,
}

impl PolicyStage {
    /// Whether that row exists already.
    pub fn is_for_old_row(self) -> bool {
        !matches!(self, Self::Insert | Self::Update)
    }
}

/// WITH CHECK OPTION of a view through which a table is written, or a policy of that table.
#[derive(Clone, Debug, PartialEq)]
pub struct CheckOption {
    /// The name of the view, or of a restrictive policy. Empty for the permissive ones.
    pub name: String,
    /// `None` for a view.
    pub policy: Option<PolicyStage>,
    /// What must be true, and not NULL, for each new row.
    pub condition: Expr,
}

/// The expressions that belong to a table. They name the columns of its row by position.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TableRules {
    /// The positions of generated columns with their values.
    pub generated: Vec<(usize, Expr)>,
    /// The names of CHECK constraints with their conditions. Those for the domains of a column have
    /// no name, and raise their own errors.
    pub checks: Vec<(String, Expr)>,
    /// The OIDs of triggers with their WHEN conditions, over the old row and then the new.
    pub trigger_conditions: Vec<(Oid, Expr)>,
    /// For each index its columns, and its predicate if it is partial.
    pub indexes: Vec<(Vec<Expr>, Option<Expr>)>,
    /// The positions of the indexes whose entries an earlier release may have computed under other
    /// collations. Writers maintain them, and nothing searches them for rows.
    pub outdated_indexes: Vec<usize>,
    /// The positions of the indexes of exclusion constraints. Each condition is over the index's
    /// columns for one row and then for another, and is true if these conflict.
    pub exclusions: Vec<(usize, Expr)>,
    /// The positions of the columns to which the statement gives values. Errors show only these to
    /// a user who may not read the table.
    pub assigned: Vec<usize>,
    /// Whether the statement may show the `xmin` of the rows that it writes.
    pub returns_xmin: bool,
    /// What its writers record, if a publication includes it.
    pub published: Option<Arc<Published>>,
}
