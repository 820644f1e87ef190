//! Scans of partitioned tables.
//!
//! Such a scan is planned once, with the columns and indexes of the partitioned table. Each
//! execution prunes the partitions, and derives a scan for those that remain. So a plan has the
//! same size for any number of partitions.

use super::{KeyMatch, SortKey};
use crate::expr::Expr;

/// What a scan knows for choosing and combining partitions.
#[derive(Clone, Debug, Default)]
pub struct PartitionScan {
    /// What holds for all rows that its reader keeps.
    pub conditions: Conditions,
    /// The order in which it returns the rows of all partitions, over the table's row.
    pub order: Vec<SortKey>,
}

/// A conjunction.
#[derive(Clone, Debug, Default)]
pub struct Conditions {
    /// Expressions over the table's row, each with a test that it passes.
    pub tests: Vec<(Expr, PartitionTest)>,
    /// Disjunctions.
    pub alternatives: Vec<Vec<Conditions>>,
}

/// Its values are the same for all rows.
#[derive(Clone, Debug)]
pub enum PartitionTest {
    /// It is one of some values.
    Match(KeyMatch),
    /// It exceeds a value, or may also equal it.
    From(Expr, bool),
    /// It stays below a value, or may also equal it.
    To(Expr, bool),
    /// It has a value.
    NotNull,
}

impl Conditions {
    /// Whether it says nothing.
    pub fn is_empty(&self) -> bool {
        self.tests.is_empty() && self.alternatives.is_empty()
    }

    /// The values of all tests.
    pub(super) fn values(&self) -> Vec<&Expr> {
        let own = self.tests.iter().filter_map(|(_, test)| test.value());
        own.chain(self.alternatives.iter().flatten().flat_map(Self::values))
            .collect()
    }

    pub(super) fn values_mut(&mut self) -> Vec<&mut Expr> {
        let own = self.tests.iter_mut().filter_map(|(_, test)| match test {
            PartitionTest::Match(key) => key.value_mut(),
            PartitionTest::From(value, _) | PartitionTest::To(value, _) => Some(value),
            PartitionTest::NotNull => None,
        });
        own.chain(self.alternatives.iter_mut().flatten().flat_map(Self::values_mut))
            .collect()
    }

    /// The expressions that are tested.
    pub fn keys_mut(&mut self) -> Vec<&mut Expr> {
        let own = self.tests.iter_mut().map(|(key, _)| key);
        own.chain(self.alternatives.iter_mut().flatten().flat_map(Self::keys_mut))
            .collect()
    }
}

impl PartitionTest {
    /// What it compares with.
    pub fn value(&self) -> Option<&Expr> {
        match self {
            Self::Match(key) => key.value(),
            Self::From(value, _) | Self::To(value, _) => Some(value),
            Self::NotNull => None,
        }
    }
}
