//! Keeps the commits that the replication slots of SQL have not confirmed yet.

use meridian_rpc::internal::SlotHoldRequest;
use meridian_types::Timestamp;

use super::Journal;

impl Journal {
    /// Handles the report of an SQL node.
    pub fn hold_for_slots(&self, report: SlotHoldRequest) {
        let mut state = self.lock();
        if state.slots.is_none_or(|known| known.snapshot <= report.snapshot) {
            state.slots = Some(report);
        }
    }

    /// Whether the cluster has valid slots. `None`: there was no report since the node started.
    pub fn has_slots(&self) -> Option<bool> {
        self.lock().slots.map(|report| report.confirmed.is_some())
    }

    /// Commits from this timestamp on must stay for the slots. `had_slots`: what the node knew
    /// before it started.
    pub fn held_for_slots(&self, had_slots: bool) -> Timestamp {
        let state = self.lock();
        match state.slots {
            _ if state.figures.log_bytes > self.config.slot_hold_bytes => Timestamp::MAX,
            Some(report) => report.confirmed.map_or(Timestamp::MAX, Timestamp),
            None if had_slots => Timestamp::ZERO,
            None => Timestamp::MAX,
        }
    }
}
