//! The clauses that hold expressions, and what each of them allows.

/// Where an expression stands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Clause {
    /// The select list.
    Select,
    /// A subquery in FROM, as seen from the query that has the FROM.
    #[default]
    From,
    /// The arguments of a function in FROM.
    FromFunction,
    /// HAVING
    Having,
    /// GROUP BY
    GroupBy,
    /// ORDER BY of a query.
    OrderBy,
    /// DISTINCT ON
    DistinctOn,
    /// PARTITION BY and ORDER BY of a window.
    WindowDefinition,
    /// The only row of an INSERT.
    SingleValues,
    /// Any other clause that allows subqueries, with its name in errors: WHERE, LIMIT, FILTER.
    Plain(&'static str),
    /// An expression outside of a query, with its name in errors: "check constraints".
    Standalone(&'static str),
}

impl Clause {
    /// Its name in errors.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Select => "SELECT",
            Self::From => "FROM clause of their own query level",
            Self::FromFunction => "functions in FROM",
            Self::Having => "HAVING",
            Self::GroupBy => "GROUP BY",
            Self::OrderBy => "ORDER BY",
            Self::DistinctOn => "DISTINCT ON",
            Self::WindowDefinition => "window definitions",
            Self::SingleValues => "VALUES",
            Self::Plain(name) | Self::Standalone(name) => name,
        }
    }

    pub(crate) fn allows_windows(self) -> bool {
        matches!(self, Self::Select | Self::OrderBy | Self::DistinctOn)
    }

    pub(crate) fn allows_aggregates(self) -> bool {
        self.allows_windows() || matches!(self, Self::Having | Self::WindowDefinition)
    }

    pub(crate) fn allows_set_functions(self) -> bool {
        self.allows_windows() || matches!(self, Self::GroupBy | Self::WindowDefinition | Self::SingleValues)
    }

    pub(crate) fn allows_subqueries(self) -> bool {
        !matches!(self, Self::Standalone(_))
    }
}
