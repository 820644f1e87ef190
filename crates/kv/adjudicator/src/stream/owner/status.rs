//! What the owner reports about itself.

use meridian_rpc::v1::OwnedRangeStatus;
use meridian_types::Timestamp;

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
        let nanos = |duration: std::time::Duration| u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        shown.floor = self.adjudication.floor().0;
        shown.window_low = self.adjudication.window_low().0;
        shown.lease_end = self.adjudication.lease_end().0;
        shown.lead_ns = nanos(self.closing.last_lead());
        shown.last_lsn = self.log.last().lsn.0;
        shown.committed_lsn = self.log.committed().0;
        shown.closed = self.closing.last().map_or(0, |closed_ts| closed_ts.closed);
        if shown.replicas.len() != self.log.acked().count()
            || self
                .log
                .acked()
                .any(|(node, _)| !shown.replicas.contains_key(&node.0))
        {
            shown.replicas.clear();
        }
        for (node, lsn) in self.log.acked() {
            match shown.replicas.get_mut(&node.0) {
                Some(shown) => *shown = lsn.0,
                None => drop(shown.replicas.insert(node.0.clone(), lsn.0)),
            }
        }
    }
}
