//! The major version of PostgreSQL that a database presents to its clients.

use crate::{SqlError, SqlResult};

/// The option of CREATE DATABASE.
pub const OPTION: &str = "meridian.postgres_version";
/// The setting that CREATE DATABASE follows if it lacks the option.
pub const DEFAULT_SETTING: &str = "meridian.default_postgres_version";

/// Decides the version number, the system catalogs and the stemmers of a database. It never
/// changes, because stored lexemes depend on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum PostgresVersion {
    /// PostgreSQL 15.
    #[default]
    V15,
    /// PostgreSQL 18.
    V18,
}

impl PostgresVersion {
    /// The version that a value of [`OPTION`] names.
    pub fn parse(text: &str) -> SqlResult<Self> {
        match text {
            "15" => Ok(Self::V15),
            "18" => Ok(Self::V18),
            _ => Err(
                SqlError::invalid_value(format!("invalid value for {OPTION}: \"{text}\""))
                    .hint("Use 15, or 18 for what comes from PostgreSQL 16 to 18."),
            ),
        }
    }

    /// Its number.
    pub fn major(self) -> u32 {
        match self {
            Self::V15 => 15,
            Self::V18 => 18,
        }
    }

    /// Whether it is 18.
    pub fn is_18(self) -> bool {
        self == Self::V18
    }

    /// Refuses in version 15 what its catalogs could not show, so that a dump would lose it.
    pub fn require_18(self, what: &str) -> SqlResult<()> {
        match self {
            Self::V18 => Ok(()),
            Self::V15 => Err(
                SqlError::unsupported(format!("{what} in a database of version 15"))
                    .hint(format!("Create the database with {OPTION} = 18.")),
            ),
        }
    }
}
