//! The invariants of a run, one file each. Each file begins with the formal statement; those named
//! after a rule or invariant check it as docs/protocol.md defines it.
//!
//! `clients` checks what clients saw; `watches`, `elections` and `expiries` compare that with the
//! [`commits`]. All other modules check the protocol events that services logged
//! ([`crate::events`]). They find a broken rule even if no client noticed, and show the events that
//! prove it.

pub mod balancer;
pub mod checkpoint_horizon;
pub mod clients;
pub mod commits;
pub mod coverage;
pub mod elections;
pub mod expiries;
pub mod i10_archive;
pub mod i1_recency;
pub mod i2_first_committer_wins;
pub mod i2s_serializable;
pub mod i3_commits_rise;
pub mod i4_atomicity;
pub mod i5_promises;
pub mod i6_reads_are_final;
pub mod i7_committed_stays;
pub mod i8_one_entry_per_lsn;
pub mod i9_outcomes;
pub mod journal_nodes;
pub mod journal_trimming;
mod lock_tables;
mod log;
pub mod participant_outcomes;
pub mod progress;
pub mod r11_r12_prepares;
pub mod r13_closures;
pub mod r18_takeovers;
pub mod r19_floors;
pub mod r23_locks;
pub mod r24_locked_commits;
pub mod r25_earlier_snapshots;
pub mod r26_additions;
pub mod r27_pins;
pub mod r30_members;
pub mod r31_groups;
pub mod r32_voters;
pub mod r3_r4_waits;
pub mod r6_newest_version;
pub mod range_changes;
mod replica;
pub mod replica_removal;
mod stream_log;
#[cfg(test)]
mod testing;
pub mod watches;

use std::collections::BTreeMap;

use meridian_types::{Key, KeyRange, NodeName, RangeMap, ReplicaId, TxnId};

use crate::cluster::Role;
use crate::cluster::watched::Values;
use crate::events::{LoggedEvent, Short};
use crate::history::Txn;
use crate::plan::{MAY_CROSS, Plan, Scenario};

pub use log::Log;
pub use stream_log::StreamLog;

/// A broken invariant.
#[derive(Clone, Debug)]
pub struct Violation {
    /// Its name.
    pub invariant: &'static str,
    /// What happened.
    pub what: String,
    /// The indexes in the history of transactions that show it.
    pub txns: Vec<usize>,
    /// The events that show it, in order.
    pub excerpt: Vec<String>,
    /// The transactions that the events are about.
    subjects: Vec<TxnId>,
    /// The index of the last of these events: the invariant is broken from there on.
    seen_at: usize,
}

impl Violation {
    /// A violation that clients saw.
    pub fn new(
        invariant: &'static str,
        what: impl Into<String>,
        txns: impl IntoIterator<Item = usize>,
    ) -> Self {
        Self {
            invariant,
            what: what.into(),
            txns: txns.into_iter().collect(),
            excerpt: Vec::new(),
            subjects: Vec::new(),
            seen_at: usize::MAX,
        }
    }

    /// A violation that these events show.
    pub fn shown(
        invariant: &'static str,
        what: impl Into<String>,
        events: &[LoggedEvent],
        shown_by: impl IntoIterator<Item = usize>,
    ) -> Self {
        let mut shown_by: Vec<usize> = shown_by.into_iter().collect();
        shown_by.sort_unstable();
        shown_by.dedup();
        let shown: Vec<&LoggedEvent> = shown_by.iter().filter_map(|index| events.get(*index)).collect();
        Self {
            excerpt: shown.iter().map(ToString::to_string).collect(),
            seen_at: shown_by.last().copied().unwrap_or(usize::MAX),
            subjects: shown.iter().filter_map(|logged| logged.event.txn()).collect(),
            ..Self::new(invariant, what, [])
        }
    }

    /// Adds what clients saw of the transactions that the events are about.
    fn find_txns(&mut self, txns: &[Txn]) {
        if self.subjects.is_empty() {
            return;
        }
        for txn in txns {
            if let Some(id) = txn
                .token
                .map(|token| token.txn)
                .filter(|id| self.subjects.contains(id))
            {
                self.excerpt.push(format!("{} is T{}:", Short(id), txn.id));
                self.txns.push(txn.id);
            }
        }
    }
}

/// The newest value of each key at a storage node, with its timestamp.
pub type Content = BTreeMap<Key, (u64, String)>;

/// What one replica holds.
pub struct Stored {
    /// See [`replica_name`].
    pub name: String,
    /// The keys that it is to hold.
    pub keys: KeyRange,
    /// What it has of them.
    pub content: Content,
}

/// The name under which a replica of a node logs its events, such as `storage-1/p3`.
pub fn replica_name(node: &NodeName, replica: ReplicaId) -> String {
    let number = node.0.rsplit('-').next().unwrap_or_default();
    match replica {
        ReplicaId::CONFIGURED => format!("storage-{number}"),
        placed => format!("storage-{number}/{placed}"),
    }
}

/// Everything known about a run after its end.
pub struct Evidence<'a> {
    /// The choices of the seed.
    pub plan: &'a Plan,
    /// The range map at the start.
    pub map: &'a RangeMap,
    /// What clients saw.
    pub txns: &'a [Txn],
    /// What the auditor read at the end; `None` if the run did not get that far.
    pub audit: Option<&'a Txn>,
    /// What the storage nodes hold.
    pub stores: &'a [Stored],
    /// Every version that they ever held.
    pub values: &'a Values,
    /// The protocol events that services logged.
    pub events: &'a [LoggedEvent],
    /// Errors of events that could not be read.
    pub unreadable: &'a [String],
}

/// Checks all invariants.
pub fn check(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut log = Log::new(evidence.events, evidence.map);
    log.held.extend(evidence.plan.shards.divided_nodes());
    log.storage = evidence.plan.node_counts.names(Role::Storage);
    if evidence.plan.growth.is_some_and(|growth| growth.from_one) {
        // The others join later.
        log.storage.truncate(1);
    }
    log.loses_only_regions = evidence
        .plan
        .placing
        .as_ref()
        .is_some_and(|placing| placing.loses_only_regions);
    let tombstones = evidence.values.iter().filter(|(_, value)| value.is_none());
    log.tombstones = tombstones.map(|(place, _)| place.clone()).collect();
    // These hold only while all clocks keep their bounds.
    let of_clocks = [
        i1_recency::check,
        r3_r4_waits::check,
        r18_takeovers::acts_after_the_end,
    ];
    let rules = [
        i2_first_committer_wins::check,
        i2s_serializable::check,
        i3_commits_rise::check,
        i4_atomicity::check,
        i5_promises::check,
        i6_reads_are_final::check,
        i7_committed_stays::check,
        i8_one_entry_per_lsn::check,
        i9_outcomes::check,
        r6_newest_version::check,
        r11_r12_prepares::check,
        r13_closures::check,
        r18_takeovers::openings,
        r19_floors::kept,
        r23_locks::exclusion,
        r23_locks::queues,
        r23_locks::grants,
        r23_locks::deadlocks,
        r24_locked_commits::check,
        r25_earlier_snapshots::check,
        r26_additions::check,
        participant_outcomes::check,
        journal_nodes::check,
        journal_trimming::check,
        r30_members::check,
        r31_groups::check,
        r32_voters::check,
        replica_removal::check,
        range_changes::check,
        balancer::check,
    ];
    let mut violations = coverage::check(evidence);
    violations.extend(rules.iter().flat_map(|check| check(&log)));
    if MAY_CROSS {
        violations.extend(r19_floors::asked(&log));
    }
    if evidence.plan.is_quiet || evidence.plan.scenario == Some(Scenario::RoundTrips) {
        violations.extend(r23_locks::mirrors(&log));
    }
    if !evidence.plan.clocks_beyond_bound {
        violations.extend(of_clocks.iter().flat_map(|check| check(&log)));
        violations.extend(checkpoint_horizon::check(&log, evidence.plan.retention()));
    }
    if let Some(retention) = evidence.plan.short_retention {
        violations.extend(r27_pins::check(&log, retention, evidence.plan.pin_lease()));
    }
    // Report the first violation first: the others may follow from it.
    violations.sort_by_key(|violation| violation.seen_at);
    for violation in &mut violations {
        violation.find_txns(evidence.txns);
    }
    violations.extend(clients::check(evidence));
    violations
}
