//! Records which streams' committed positions rose, so that watchers and feeds can fetch the
//! changes at their own pace.

use std::collections::BTreeMap;
use std::ops::Bound;

use meridian_protocol::closing::Closure;
use meridian_rpc::KvError;
use meridian_types::{Lsn, Position, RangeId, StreamId};

use super::{Change, Journal};

/// The limit on positions in one message.
const MAX_POSITIONS: usize = 4_096;

/// Each stream once, ordered by the last rise of its committed position.
///
/// Invariant: `by_number` and `numbers` hold the same pairs.
#[derive(Default)]
pub struct CommittedStreams {
    by_number: BTreeMap<u64, StreamId>,
    numbers: BTreeMap<StreamId, u64>,
    learnt: u64,
    /// The change for which subscribers were not woken yet.
    pub unannounced: Option<Change>,
}

impl CommittedStreams {
    /// Records that the committed position of the stream rose.
    pub fn note(&mut self, stream: StreamId) {
        let change = match stream {
            StreamId::META => Change::Meta,
            _ => Change::Committed,
        };
        self.unannounced = self.unannounced.max(Some(change));
        self.learnt += 1;
        if let Some(before) = self.numbers.insert(stream, self.learnt) {
            self.by_number.remove(&before);
        }
        self.by_number.insert(self.learnt, stream);
    }

    /// The streams after number `seen`, in order.
    fn after(&self, seen: u64) -> impl Iterator<Item = (u64, StreamId)> {
        let newer = self.by_number.range((Bound::Excluded(seen), Bound::Unbounded));
        newer.map(|(number, stream)| (*number, *stream))
    }
}

/// How far a feed has looked at the changes.
#[derive(Default)]
pub struct Seen {
    commits: u64,
    closed_timestamps: u64,
}

impl Journal {
    /// Calls `on_committed` for each stream whose committed position rose since `seen`, and returns
    /// the new closed timestamps of the `wanted` ranges.
    pub fn changes(
        &self,
        seen: &mut Seen,
        wanted: impl Fn(RangeId) -> bool,
        mut on_committed: impl FnMut(StreamId, Lsn),
    ) -> Result<Vec<Closure>, KvError> {
        let state = self.lock();
        state.check_serving()?;
        for (number, id) in state.commits.after(seen.commits) {
            seen.commits = number;
            if let Some(stream) = state.streams.get(&id) {
                on_committed(id, stream.log.committed());
            }
        }
        let closed_timestamps;
        (closed_timestamps, seen.closed_timestamps) =
            state.closed_timestamps.after(seen.closed_timestamps, wanted);
        Ok(closed_timestamps)
    }

    /// The committed positions that rose after number `seen`, for the `wanted` streams, and the
    /// last number that was examined. The positions stay true whatever happens to this node (I7).
    pub fn committed_after(
        &self,
        seen: u64,
        wanted: impl Fn(StreamId) -> bool,
    ) -> (Vec<(StreamId, Position)>, u64) {
        let state = self.lock();
        let mut found = Vec::new();
        let mut looked = seen;
        for (number, id) in state.commits.after(seen) {
            if found.len() == MAX_POSITIONS {
                break;
            }
            looked = number;
            let Some(stream) = state.streams.get(&id).filter(|_| wanted(id)) else {
                continue;
            };
            let lsn = stream.log.committed();
            if let Some(epoch) = stream.log.epoch_at(lsn) {
                found.push((id, Position { epoch, lsn }));
            }
        }
        (found, looked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_is_listed_once_with_its_newest_number() {
        let mut commits = CommittedStreams::default();
        for stream in [1, 2, 1, 3, 1] {
            commits.note(StreamId(stream));
        }
        let all: Vec<_> = commits.after(0).collect();
        assert_eq!(all, [(2, StreamId(2)), (4, StreamId(3)), (5, StreamId(1))]);
        assert_eq!(commits.after(4).count(), 1);
        assert_eq!(commits.after(5).count(), 0);
    }
}
