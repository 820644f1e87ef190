//! Keeps the commits that the replication slots of SQL have not confirmed yet, and measures how
//! much of the log each slot holds.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_rpc::internal::entry::Kind;
use meridian_rpc::internal::{MeasureHoldsResponse, SlotHoldRequest};
use meridian_types::{ClusterVersion, Member, NodeName, Role, Timestamp};

use super::{Journal, JournalState};

/// A node may have the role `sql` only by its own file. After a start, such nodes get this part of
/// `trim_min_age_ms` to report.
const GRACE_PART: u64 = 20;

/// What the configuration says about the nodes that report on replication slots.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct SqlNodes {
    /// The nodes with the role `sql`.
    pub names: Vec<NodeName>,
    /// The cluster version at the start.
    pub version: Option<ClusterVersion>,
}

/// What the node knows of the slots.
#[derive(Default)]
pub(super) struct SlotHolds {
    configured: SqlNodes,
    /// The cluster version in the meta stream.
    pub(super) version: Option<ClusterVersion>,
    /// The latest report since the node started.
    report: Option<SlotHoldRequest>,
    /// For each segment, the size of the log from there on, as of the trimmer's last pass.
    bytes_from: BTreeMap<u32, u64>,
    /// What each valid slot held then.
    held_bytes: BTreeMap<String, u64>,
}

impl SlotHolds {
    /// The figures for the node's status. A name follows a dot.
    pub(super) fn figures(&self, limit_bytes: u64) -> Vec<(String, u64)> {
        let report = self.report.iter();
        let lost = report.clone().flat_map(|report| &report.lost_slots);
        let failing = report.flat_map(|report| &report.failing_subscriptions);
        let most = self.held_bytes.values().copied().max().unwrap_or(0);
        let mut figures = vec![
            ("slot_hold_bytes".to_owned(), limit_bytes),
            ("slot_held_bytes".to_owned(), most),
            ("lost_slots".to_owned(), lost.clone().count() as u64),
        ];
        let held = self.held_bytes.iter();
        figures.extend(held.map(|(name, bytes)| (format!("slot_held_bytes.{name}"), *bytes)));
        figures.extend(lost.map(|name| (format!("slot_lost.{name}"), 1)));
        figures.extend(failing.map(|name| (format!("subscription_fails.{name}"), 1)));
        figures
    }
}

impl JournalState {
    /// Whether the cluster has a node that can create slots, and so reports on them.
    fn expects_slot_reports(&self) -> bool {
        let SqlNodes { names, version } = &self.slots.configured;
        let is_sql = |member: &Member| member.has(Role::Sql) || names.contains(&member.name);
        let has_sql = match self.members.members.stored() {
            Some(stored) => stored.present().any(is_sql),
            None => !names.is_empty(),
        };
        has_sql && self.slots.version.max(*version) >= Some(ClusterVersion::ELASTIC)
    }
}

impl Journal {
    /// Names the SQL nodes of the configuration. Must precede the trimmer's start.
    pub fn expect_slot_reports(&self, configured: SqlNodes) {
        self.lock().slots.configured = configured;
    }

    /// Handles the report of an SQL node.
    pub fn hold_for_slots(&self, report: SlotHoldRequest) {
        let known = &mut self.lock().slots.report;
        if known
            .as_ref()
            .is_none_or(|known| known.snapshot <= report.snapshot)
        {
            *known = Some(report);
        }
    }

    /// Whether the cluster has valid slots. `None`: there was no report since the node started.
    pub fn has_slots(&self) -> Option<bool> {
        let state = self.lock();
        state
            .slots
            .report
            .as_ref()
            .map(|report| report.confirmed.is_some())
    }

    /// Commits from this timestamp on may be needed by slots. `had_slots`: what the node knew
    /// before it started.
    pub fn held_for_slots(&self, had_slots: bool) -> Timestamp {
        let state = self.lock();
        let is_expected = state.expects_slot_reports() || !self.knows_members(&state);
        let grace = Duration::from_millis(self.config.trim_min_age_ms / GRACE_PART);
        match &state.slots.report {
            Some(report) => {
                // A slot that the report has not seen begins after its snapshot.
                let unseen = is_expected.then_some(report.snapshot);
                report.confirmed.or(unseen).map_or(Timestamp::MAX, Timestamp)
            }
            None if is_expected || had_slots || self.started_at.elapsed() < grace => Timestamp::ZERO,
            None => Timestamp::MAX,
        }
    }

    /// By how many bytes the log exceeds what is kept for slots.
    pub fn excess_for_slots(&self) -> u64 {
        let log_bytes = self.lock().figures.log_bytes;
        log_bytes.saturating_sub(self.config.slot_hold_bytes)
    }

    /// Measures the holds for the status. `sizes`: those of the segments before the active one.
    pub fn measure_slots(&self, base_bytes: u64, sizes: &BTreeMap<u32, u64>) {
        let mut state = self.lock();
        let mut rest = state.figures.log_bytes.saturating_sub(base_bytes);
        state.slots.bytes_from = BTreeMap::from([(0, rest)]);
        for (segment, size) in sizes {
            rest = rest.saturating_sub(*size);
            state.slots.bytes_from.insert(segment + 1, rest);
        }
        let slots = state
            .slots
            .report
            .as_ref()
            .map(|report| report.valid_slots.clone());
        drop(state);
        let slots = slots.into_iter().flatten();
        let held = slots.map(|(name, from)| (name, self.held_bytes(from))).collect();
        self.lock().slots.held_bytes = held;
    }

    /// The holds of slots that need the commits from these timestamps on.
    pub fn measure_holds(&self, needed_from: &[u64]) -> MeasureHoldsResponse {
        MeasureHoldsResponse {
            held_bytes: needed_from.iter().map(|from| self.held_bytes(*from)).collect(),
            limit_bytes: self.config.slot_hold_bytes,
        }
    }

    /// The size of the log from the first file with such a commit on. At least the limit if one is
    /// gone. The lock is held for one stream at a time.
    fn held_bytes(&self, from: u64) -> u64 {
        let of_stream = |id| {
            let state = self.lock();
            let index = &state.streams.get(&id)?.index;
            if index.base().last_commit.0 >= from {
                return Some(state.figures.log_bytes.max(self.config.slot_hold_bytes));
            }
            let mut entries = index.from(index.first_from(Timestamp(from)));
            let (_, first) = entries.find(|(_, entry)| entry.kind == Kind::Commit)?;
            if first.location.is_in_base() {
                return Some(state.figures.log_bytes);
            }
            let (_, bytes) = state
                .slots
                .bytes_from
                .range(..=first.location.segment)
                .next_back()?;
            first.location.is_placed().then_some(*bytes)
        };
        self.stream_ids()
            .into_iter()
            .filter_map(of_stream)
            .max()
            .unwrap_or(0)
    }
}
