//! The steps of a traced transaction.

/// A step of a transaction on its way through the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hop {
    /// What it was, for example `commit`.
    pub name: String,
    /// What it waited for.
    pub detail: String,
    /// The node; empty if it is not known.
    pub node: String,
    /// The region of that; empty if it is not known.
    pub region: String,
    /// Its depth: 0, or that of its parent step, which precedes it, plus 1.
    pub depth: usize,
    /// Whether it ran in parallel with its neighbours, so that their times do not add up.
    pub is_parallel: bool,
    /// How long after the first step it began.
    pub start_micros: u64,
    /// How long it took.
    pub micros: u64,
}

impl Hop {
    /// The node and its region, as far as they are known.
    pub fn place(&self) -> String {
        match self.region.as_str() {
            "" => self.node.clone(),
            region => format!("{} ({region})", self.node),
        }
    }
}
