//! The counters of the router.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Counters since the process started.
#[derive(Debug, Default)]
pub(crate) struct Figures {
    /// Calls other than sessions that a query processor has answered.
    pub(crate) requests_served: AtomicU64,
    /// Sessions that a query processor has opened.
    pub(crate) sessions_served: AtomicU64,
    /// Calls and sessions refused because a limit was reached.
    pub(crate) refused_overloaded: AtomicU64,
    /// Calls and sessions refused because the router was stopping or its region was drained.
    pub(crate) refused_draining: AtomicU64,
    /// Answers that broke off or never arrived.
    pub(crate) answers_broken: Arc<AtomicU64>,
    /// As of the last survey, if this router places the shards.
    pub(crate) shards_under_replicated: AtomicU64,
    /// Replicas that this router has added.
    pub(crate) replicas_added: AtomicU64,
    /// The journal groups as this router last found them, if it manages them: those that can lose
    /// another node or have only one, those that cannot, and those without a majority.
    pub(crate) journal_groups: [AtomicU64; 3],
}

impl Figures {
    /// All counters by name.
    pub(crate) fn by_name(&self) -> HashMap<String, u64> {
        [
            ("requests_served", &self.requests_served),
            ("sessions_served", &self.sessions_served),
            ("refused_overloaded", &self.refused_overloaded),
            ("refused_draining", &self.refused_draining),
            ("answers_broken", &*self.answers_broken),
            ("shards_under_replicated", &self.shards_under_replicated),
            ("replicas_added", &self.replicas_added),
            ("journal_groups_sound", &self.journal_groups[0]),
            ("journal_groups_at_risk", &self.journal_groups[1]),
            ("journal_groups_lost", &self.journal_groups[2]),
        ]
        .into_iter()
        .map(|(name, counter)| (name.to_owned(), counter.load(Ordering::Relaxed)))
        .collect()
    }
}
