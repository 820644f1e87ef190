//! The statements that have arrived behind the one that runs.

use std::sync::Arc;

use super::{Prepared, Statement};
use crate::{Context, Datum, Oid, SqlResult};

/// How the client has given an upcoming statement.
pub enum Given<'a> {
    /// As a part of a simple query.
    Parsed(&'a Arc<Statement>),
    /// In a Parse message, with these types of parameters.
    Text(&'a str, &'a [Oid]),
    /// By the name of a statement that is prepared already.
    Name(&'a str),
}

/// A statement with the values of its parameters.
pub type Invocation = (Arc<Prepared>, Vec<Datum>);

/// Reads the statements that the protocol server will execute next, unless there is an error first.
/// That has no effect on the connection.
pub trait Upcoming: Send + Sync {
    /// The next statement. Nothing is known beyond `None` or an error.
    fn read(
        &mut self,
        describe: &dyn Fn(Given<'_>) -> SqlResult<Arc<Prepared>>,
        context: &Context,
    ) -> SqlResult<Option<Invocation>>;
}
