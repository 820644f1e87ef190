//! Why the work for a client stops early.

use meridian_sql_types::SqlError;
use meridian_sql_types::error::state;

use crate::wire::violation;

/// The SQLSTATE of `transaction_timeout`, from PostgreSQL 17.
const TRANSACTION_TIMEOUT: &str = "25P04";

/// Why the work for a client stops early.
#[derive(Debug)]
pub(crate) enum Stop {
    /// The session has failed, and knows it.
    Failed(SqlError),
    /// The session was interrupted, or was not asked at all. It must hear of it.
    Refused(SqlError),
    /// The connection ends with this error.
    Fatal(SqlError),
    /// The client has gone.
    Gone,
}

impl From<SqlError> for Stop {
    fn from(error: SqlError) -> Self {
        Self::Failed(error)
    }
}

/// Reading from and writing to a client fails only if the connection is lost.
impl From<std::io::Error> for Stop {
    fn from(_: std::io::Error) -> Self {
        Self::Gone
    }
}

impl Stop {
    /// An error that this crate found, and not the session.
    pub(crate) fn refused(code: &'static str, message: impl Into<String>) -> Self {
        Self::Refused(SqlError::new(code, message))
    }

    /// A protocol violation.
    pub(crate) fn violation(message: impl Into<String>) -> Self {
        Self::Refused(violation(message))
    }

    /// The server shuts down.
    pub(crate) fn shutdown() -> Self {
        Self::Fatal(shutdown_error())
    }
}

pub(crate) fn shutdown_error() -> SqlError {
    SqlError::new(
        state::ADMIN_SHUTDOWN,
        "terminating connection due to administrator command",
    )
}

pub(crate) fn transaction_timeout() -> SqlError {
    SqlError::new(
        TRANSACTION_TIMEOUT,
        "terminating connection due to transaction timeout",
    )
}
