//! The counters of the router.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use meridian_rpc::figure;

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
            (figure::REQUESTS_SERVED, &self.requests_served),
            (figure::SESSIONS_SERVED, &self.sessions_served),
            (figure::REFUSED_OVERLOADED, &self.refused_overloaded),
            (figure::REFUSED_DRAINING, &self.refused_draining),
            (figure::ANSWERS_BROKEN, &*self.answers_broken),
            (figure::SHARDS_UNDER_REPLICATED, &self.shards_under_replicated),
            (figure::REPLICAS_ADDED, &self.replicas_added),
            (figure::JOURNAL_GROUPS_SOUND, &self.journal_groups[0]),
            (figure::JOURNAL_GROUPS_AT_RISK, &self.journal_groups[1]),
            (figure::JOURNAL_GROUPS_LOST, &self.journal_groups[2]),
        ]
        .into_iter()
        .map(|(name, counter)| (name.to_owned(), counter.load(Ordering::Relaxed)))
        .collect()
    }
}
