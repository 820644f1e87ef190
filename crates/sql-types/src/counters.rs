//! The cumulative statistics of a SQL node that every layer can add to.

/// One for all databases and sessions of the node.
#[derive(Debug, Default)]
pub struct Counters {}
