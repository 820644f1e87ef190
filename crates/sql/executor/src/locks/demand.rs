//! What a locking clause knows of its reader. As in PostgreSQL, it neither locks nor waits for the
//! rows that the reader never gets to.

use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::plan::{JoinKind, Plan, SetOperation};

use crate::ExecutionContext;

/// The FOR loops of PostgreSQL's PL/pgSQL fetch so many rows at first, and so many later on.
const FIRST_OF_LOOP: usize = 10;
const LATER_OF_LOOP: usize = 50;

/// How the rows of a plan are read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Demand {
    /// All of them, before anyone sees one. One request after the last row serves them.
    All,
    /// So many, and further ones singly.
    First(usize),
    /// So many, and further ones for those that an operator drops. Then each request adds a quarter
    /// to the locked rows, since a round trip for each would make a selective filter slow.
    Filtered(usize),
    /// By a loop that may end early.
    Loop,
}

impl Demand {
    /// How many rows the reader takes next, after so many. `None`: any number.
    pub fn after(self, sent: usize) -> Option<usize> {
        match self {
            Self::All => None,
            Self::First(rows) => Some(rows.saturating_sub(sent).max(1)),
            Self::Filtered(rows) if sent < rows => Some(rows - sent),
            Self::Filtered(_) => Some((sent / 4).max(1)),
            Self::Loop if sent < FIRST_OF_LOOP => Some(FIRST_OF_LOOP - sent),
            Self::Loop => Some(LATER_OF_LOOP - (sent - FIRST_OF_LOOP) % LATER_OF_LOOP),
        }
    }

    /// The demand on the input of an operator that can drop rows.
    fn filtered(self) -> Self {
        match self {
            Self::First(rows) => Self::Filtered(rows),
            other => other,
        }
    }
}

/// Tells the locking clause with this input from the others of its statement.
pub(super) fn clause_id(input: &Plan) -> usize {
    std::ptr::from_ref(input).addr()
}

impl ExecutionContext {
    /// Comes right before a plan starts. Tells the locking clause that gives it its rows, if there
    /// is one, how they are read. The search ends at an operator that may read ahead.
    pub fn note_demand(&self, mut plan: &Plan, mut demand: Demand) {
        // Nothing may act on a row whose lock is deferred.
        let may_act = demand != Demand::All;
        let noted = loop {
            plan = match plan {
                Plan::Project(input, exprs) if may_act || !exprs.iter().any(Expr::can_wait) => input,
                Plan::With { body: input, .. } | Plan::Snapshot(input) if may_act => input,
                Plan::Filter(input, _) | Plan::ProjectSet(input, _) if may_act => {
                    demand = demand.filtered();
                    input
                }
                // A hash join that spills reads all left rows before it returns one.
                Plan::Join(join)
                    if may_act
                        && join.kind.streams_left()
                        && (join.is_lateral
                            || join.lookup.as_ref().is_some_and(|lookup| lookup.is_expected)) =>
                {
                    if join.kind != JoinKind::Left {
                        demand = demand.filtered();
                    }
                    &join.left
                }
                // These start their inputs later, and pass the demand on then.
                Plan::Cte(..)
                | Plan::OneTimeFilter(..)
                | Plan::Set {
                    operation: SetOperation::Union,
                    all: true,
                    ..
                } if may_act => break plan,
                Plan::Lock(input, _) => break &**input,
                _ => return,
            };
        };
        self.statement.write_locks.lock().demand = Some((clause_id(noted), demand));
    }

    /// What was noted for the locking clause with this input, or for an operator that passes it on.
    pub(crate) fn take_demand(&self, input: &Plan) -> Option<Demand> {
        let noted = &mut self.statement.write_locks.lock().demand;
        let own = noted.take_if(|(id, _)| *id == clause_id(input));
        own.map(|(_, demand)| demand)
    }
}
