//! R19: before an owner closes below its opening floor, the owners of the other streams raise their
//! floors.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_types::StreamId;
use tokio::time::Instant;

/// When to ask a stream again that did not answer.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The other streams that were asked to raise their floors.
#[derive(Default)]
pub(super) struct FloorRaises {
    /// `None` while the call is under way; then the time before which the stream is not asked
    /// again.
    by_stream: BTreeMap<StreamId, Option<Instant>>,
}

impl FloorRaises {
    /// Forgets the streams that may be asked again.
    pub(super) fn forget_due(&mut self, at: Instant) {
        self.by_stream
            .retain(|_, again| again.is_none_or(|again| at < again));
    }

    /// Forgets all but the calls under way: the range is not closed periodically now.
    pub(super) fn forget_answered(&mut self) {
        self.by_stream.retain(|_, again| again.is_none());
    }

    /// Notes a call to the stream. `false` if it was asked already.
    pub(super) fn begin(&mut self, stream: StreamId) -> bool {
        let is_new = !self.by_stream.contains_key(&stream);
        if is_new {
            self.by_stream.insert(stream, None);
        }
        is_new
    }

    /// The call ended. `pause`: after an answer, how long not to ask again.
    pub(super) fn end(&mut self, stream: StreamId, pause: Option<Duration>) {
        let again = Instant::now() + pause.unwrap_or(RETRY_PAUSE);
        self.by_stream.insert(stream, Some(again));
    }

    /// When a stream may be asked again.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.by_stream.values().copied().flatten().min()
    }
}
