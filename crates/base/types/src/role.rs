//! The roles of nodes.

use std::fmt;
use std::str::FromStr;

/// What a node does. One process can have any set of roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Keeps durable replicas of the streams of its journal groups.
    Journal,
    /// Decides commits and their order.
    Adjudicator,
    /// Keeps the versions of keys and answers reads. Rebuilt from the journal.
    Storage,
    /// Runs the open transactions.
    Query,
    /// Accepts the connections of clients.
    Router,
    /// Serves PostgreSQL clients. Optional.
    Sql,
    /// Writes the archive. If no node has this role, the storage nodes do it.
    Archive,
}

impl Role {
    /// All roles, in the order in which a process starts them.
    pub const ALL: [Self; 7] = [
        Self::Journal,
        Self::Adjudicator,
        Self::Storage,
        Self::Query,
        Self::Router,
        Self::Sql,
        Self::Archive,
    ];
    /// The roles without which a cluster or an active region does not work.
    pub const NEEDED: [Self; 5] = [
        Self::Journal,
        Self::Adjudicator,
        Self::Storage,
        Self::Query,
        Self::Router,
    ];

    /// The role's name as in the configuration, in health checks and in `kv-cli status`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Journal => "journal",
            Self::Adjudicator => "adjudicator",
            Self::Storage => "storage",
            Self::Query => "query",
            Self::Router => "router",
            Self::Sql => "sql",
            Self::Archive => "archive",
        }
    }

    /// Whether the role keeps files, and so needs a `data_dir`.
    pub fn keeps_files(self) -> bool {
        matches!(self, Self::Journal | Self::Storage | Self::Archive)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Role {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::ALL
            .into_iter()
            .find(|role| role.name() == text)
            .ok_or_else(|| {
                format!("unknown role {text:?}: journal, adjudicator, storage, query, router, sql and archive exist")
            })
    }
}
