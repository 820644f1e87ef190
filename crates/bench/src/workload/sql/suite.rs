//! Suites of queries, which one client runs one by one.

use clap::ValueEnum;

use super::script::{Script, script};

/// A suite of queries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Suite {
    /// Times each of the queries that applications ask of a shop.
    Everyday,
    /// Times each of a wholesaler's reports, which join up to eight tables.
    Reports,
    /// Times queries with lists of 10,000 values.
    InList,
    /// Times joins of 20, 40 and 60 small tables.
    ManyJoins,
}

impl Suite {
    /// The name on the command line and in results.
    pub fn name(self) -> &'static str {
        match self {
            Self::Everyday => "everyday",
            Self::Reports => "reports",
            Self::InList => "in-list",
            Self::ManyJoins => "many-joins",
        }
    }

    /// The schema of its tables. Suites with the same tables share it.
    pub fn schema(self) -> &'static str {
        match self {
            Self::Everyday | Self::InList => "shop",
            Self::Reports => "wholesale",
            Self::ManyJoins => "small_tables",
        }
    }

    /// The files that create and fill its tables.
    pub fn tables(self) -> &'static [Script] {
        match self {
            Self::Everyday => &[script!("shop.sql"), script!("shop-extras.sql")],
            Self::InList => &[script!("shop.sql")],
            Self::Reports => &[script!("wholesale.sql")],
            Self::ManyJoins => &[script!("small-tables.sql")],
        }
    }

    /// The file with a block for each query.
    pub fn queries(self) -> Script {
        match self {
            Self::Everyday => script!("everyday.sql"),
            Self::Reports => script!("reports.sql"),
            Self::InList => script!("in-list.sql"),
            Self::ManyJoins => script!("many-joins.sql"),
        }
    }
}
