//! The lines of the audit log for changes of the schema and of privileges.
//!
//! A transaction collects them while its statements run, so a run that is repeated or rolled back
//! leaves none. They are written at the commit.

use meridian_sql_types::error::state;
use meridian_sql_types::{Context, SqlResult};

/// Awaits a commit, and records these statements unless it has certainly failed.
pub(super) async fn recorded(
    context: &Context,
    statements: &[String],
    commit: impl Future<Output = SqlResult<()>>,
) -> SqlResult<()> {
    let mut pending = Pending { context, statements };
    let result = commit.await;
    let unknown = [state::TRANSACTION_RESOLUTION_UNKNOWN, state::CONNECTION_FAILURE];
    match &result {
        Ok(()) => statements.iter().for_each(|statement| context.changed(statement)),
        Err(error) if unknown.contains(&error.code) => return result,
        Err(_) => {}
    }
    pending.statements = &[];
    result
}

/// Statements whose commit may have succeeded. A client can also cancel it while it is in flight.
struct Pending<'a> {
    context: &'a Context,
    statements: &'a [String],
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        for statement in self.statements {
            self.context.changed(&format!("{statement} -- outcome unknown"));
        }
    }
}
