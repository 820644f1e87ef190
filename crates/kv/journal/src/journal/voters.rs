//! What the newest `Opened` or `Lease` record of a log says: who votes (R32), and what is
//! committed. Trimming always keeps one.

use meridian_rpc::internal::{LeaseRecord, Voters};
use meridian_types::{Lsn, Position, StreamId};
use prost::Message;

use super::{Detail, Journal};

impl Journal {
    /// The voters of the log that ends at `last`, and whether they are unknown, as in the answer to
    /// a fence.
    pub fn voters_at(&self, id: StreamId, last: Position) -> (Option<Voters>, bool) {
        match self.newest_lease(id, last) {
            Some(lease) => (lease.voters, false),
            None => (None, true),
        }
    }

    /// Learns from the recovered logs what is committed. No owner tells a former voter, which could
    /// otherwise never trim the stream. Call this before the first append.
    pub fn recover_committed(&self) {
        for id in self.stream_ids().into_iter().filter(|id| *id != StreamId::META) {
            let last = self.lock().streams.get(&id).map(|stream| stream.log.last());
            let Some(lease) = last.and_then(|last| self.newest_lease(id, last)) else {
                continue;
            };
            let (mut state, committed) = (self.lock(), Lsn(lease.committed_lsn));
            let stream = state.streams.get_mut(&id);
            if let Some(stream) = stream.filter(|stream| stream.log.committed() < committed) {
                stream.log.on_recovered_committed(committed);
                state.commits.note(id);
            }
        }
    }

    /// The newest such record up to `last`; an empty one if the stream has never had any. `None` if
    /// the log begins at a base and does not reach one yet, or no longer holds `last`.
    fn newest_lease(&self, id: StreamId, last: Position) -> Option<LeaseRecord> {
        if last == Position::START {
            return Some(LeaseRecord::default());
        }
        let at = {
            let state = self.lock();
            let stream = state.streams.get(&id)?;
            // The log may have changed since `last` was its end.
            if stream.log.position_at(last.lsn) != Some(last) {
                return None;
            }
            let Some(lsn) = stream.index.newest_lease(last.lsn) else {
                return stream.base().is_none().then(LeaseRecord::default);
            };
            let at = stream.log.position_at(lsn)?;
            if let Some((_, lease)) = stream.lease.as_ref().filter(|(known, _)| *known == at) {
                return Some(lease.clone());
            }
            at
        };
        let entries = self.read_log(id, at.lsn, at, Detail::Whole, 1).ok()?;
        let entry = entries.into_iter().next()?;
        let lease = LeaseRecord::decode(entry.payload)
            .inspect_err(|error| tracing::warn!(stream = %id, %at, %error, "a lease record cannot be read"))
            .ok()?;
        self.lock().streams.get_mut(&id)?.lease = Some((at, lease.clone()));
        Some(lease)
    }
}
