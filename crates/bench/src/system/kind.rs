//! The systems that can be measured.

use std::fmt;

use clap::ValueEnum;

/// A system that can be measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum SystemKind {
    /// Meridian embedded in this process, as `kv-cli dev` runs it.
    Dev,
    /// Meridian: three server processes, two active ones and a witness.
    Meridian,
    /// The same with TLS and a user.
    MeridianTls,
    /// etcd: three members.
    Etcd,
    /// PostgreSQL: a primary and two standbys, one of which must have each commit.
    Postgres,
}

impl SystemKind {
    /// The name on the command line and in results.
    pub fn name(self) -> &'static str {
        match self {
            Self::Dev => "dev",
            Self::Meridian => "meridian",
            Self::MeridianTls => "meridian-tls",
            Self::Etcd => "etcd",
            Self::Postgres => "postgres",
        }
    }
}

impl fmt::Display for SystemKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
