//! Why a client gets no session.

use crate::SqlError;
use crate::error::state;

/// The reasons that the metrics tell apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The node has no free connection slot.
    MaxConnections,
    /// Its role or its database is at its `CONNECTION LIMIT`.
    ConnectionLimit,
    /// It has not logged in, or may not use the database.
    Denied,
    /// There is no such database.
    UnknownDatabase,
    /// The node stops, or cannot reach the cluster.
    Unavailable,
    /// For example, a setting is not valid.
    Other,
}

impl Refusal {
    /// All, in the order of their discriminants.
    pub const ALL: [Self; 6] = [
        Self::MaxConnections,
        Self::ConnectionLimit,
        Self::Denied,
        Self::UnknownDatabase,
        Self::Unavailable,
        Self::Other,
    ];

    /// That of an error while the client logs in, or its session is opened.
    pub fn of(error: &SqlError) -> Self {
        match error.code {
            state::TOO_MANY_CONNECTIONS => Self::ConnectionLimit,
            state::INVALID_CATALOG_NAME => Self::UnknownDatabase,
            state::INSUFFICIENT_PRIVILEGE | state::OBJECT_NOT_IN_PREREQUISITE_STATE => Self::Denied,
            code if code.starts_with("28") => Self::Denied,
            code if code.starts_with("08") && code != state::PROTOCOL_VIOLATION => Self::Unavailable,
            code if code.starts_with("57") => Self::Unavailable,
            _ => Self::Other,
        }
    }

    /// The value of its label.
    pub fn name(self) -> &'static str {
        match self {
            Self::MaxConnections => "max_connections",
            Self::ConnectionLimit => "connection_limit",
            Self::Denied => "denied",
            Self::UnknownDatabase => "unknown_database",
            Self::Unavailable => "unavailable",
            Self::Other => "other",
        }
    }
}
