//! What the owner reports about itself.

use meridian_rpc::v1::OwnedRangeStatus;
use meridian_types::{Timestamp, nanos};

use super::Owner;
use crate::stream::lifecycle::Phase;
use crate::stream::range_status;

impl Owner {
    /// Every later commit gets a timestamp above this.
    pub(in crate::stream) fn floor(&self) -> Timestamp {
        self.adjudication.floor()
    }

    /// Whether the stream has ended: other streams order its keys.
    pub(in crate::stream) fn is_sealed(&self) -> bool {
        self.lifecycle.sealed().is_some()
    }

    /// Brings the published status up to date. Most times only figures change, and then nothing is
    /// allocated: this happens after every batch of events.
    pub(in crate::stream) fn update_status(&self, shown: &mut OwnedRangeStatus) {
        if !self.is_described_by(shown) {
            *shown = OwnedRangeStatus {
                stream: self.stream.0,
                epoch: self.log.epoch().0,
                role: self.role().to_owned(),
                ..range_status::of(&self.range)
            };
        }
        self.update_figures(shown);
    }

    fn role(&self) -> &'static str {
        match self.phase() {
            Phase::Serving | Phase::Refencing | Phase::Releasing { .. } => "owner",
            Phase::Opening | Phase::Reopening { .. } => "recovering",
        }
    }

    /// Whether the published status differs in figures only.
    fn is_described_by(&self, shown: &OwnedRangeStatus) -> bool {
        let range = &self.range;
        let end = range.keys.end.as_ref().map(AsRef::as_ref).unwrap_or_default();
        let candidates = range.candidates.iter().map(|node| &node.0);
        (shown.stream, shown.epoch, &*shown.role) == (self.stream.0, self.log.epoch().0, self.role())
            && (shown.range, &*shown.start, &*shown.end) == (range.id.0, range.keys.start.as_ref(), end)
            && shown.candidates.iter().eq(candidates)
    }

    fn update_figures(&self, shown: &mut OwnedRangeStatus) {
        shown.floor = self.adjudication.floor().0;
        shown.window_low = self.adjudication.window_low().0;
        shown.lease_end = self.adjudication.lease_end().0;
        shown.lead_ns = nanos(self.closing.last_lead());
        shown.last_lsn = self.log.last().lsn.0;
        shown.committed_lsn = self.log.committed().0;
        shown.closed = self.closing.last().map_or(0, |closed_ts| closed_ts.closed);
        // There are few replicas, so comparing their names costs less than hashing them.
        let is_updated = shown.replicas.len() == self.log.acked().len()
            && self.log.acked().all(|(node, lsn)| {
                let mut replicas = shown.replicas.iter_mut();
                let Some((_, acked)) = replicas.find(|(name, _)| **name == node.0) else {
                    return false;
                };
                *acked = lsn.0;
                true
            });
        if !is_updated {
            shown.replicas = self
                .log
                .acked()
                .map(|(node, lsn)| (node.0.clone(), lsn.0))
                .collect();
        }
    }
}
