//! Keeps the cursors of one session from taking the memory of others.

use std::sync::Arc;

use meridian_sql_types::SqlResult;
use meridian_sql_types::memory::{Budget, Held, Memory, Surplus};

use super::{Caller, CountedRows, Cursors};

/// So many may use the memory that is reserved for small statements.
const FEW_CURSORS: usize = 16;
const SMALL_CURSOR_BYTES: usize = 64 << 10;
/// Further cursors of a session are surplus.
const USUAL_CURSORS: usize = 1_000;
/// What each further one counts apart from its rows. That of a routine keeps no operators.
const CLIENT_CURSOR_BYTES: usize = 16 << 10;
const ROUTINE_CURSOR_BYTES: usize = 1 << 10;

/// Whether the rows of a routine's cursor go on counting for the statement that has read them. Then
/// a loop that opens it does not depend on the large cursors of its session.
pub(super) fn stays_with_statement(rows: &CountedRows, others: usize) -> bool {
    others < FEW_CURSORS && rows.held.bytes() <= SMALL_CURSOR_BYTES
}

impl Cursors {
    /// Starts to count the rows of a cursor. All together have the limit of this statement.
    pub(super) fn hold(&self, statement: &Memory) -> Held {
        let open = || Memory::of_session(statement.budget().clone(), statement.limit());
        self.memory.get_or_init(open).hold()
    }

    /// Fails if there are many, and only the memory for small statements is left.
    pub(super) fn check_room(&self, budget: &Budget) -> SqlResult<()> {
        if self.lock().open.len() <= FEW_CURSORS {
            return Ok(());
        }
        budget.check_room()
    }

    /// Fails if the session cannot keep a further one.
    pub(super) fn admit(&self, caller: Caller, budget: &Arc<Budget>) -> SqlResult<Option<Surplus>> {
        if self.lock().open.len() < USUAL_CURSORS {
            return self.check_room(budget).map(|()| None);
        }
        let bytes = match caller {
            Caller::Client => CLIENT_CURSOR_BYTES,
            Caller::Routine => ROUTINE_CURSOR_BYTES,
        };
        Surplus::take_for_sql(budget, bytes, "cursors").map(Some)
    }
}
