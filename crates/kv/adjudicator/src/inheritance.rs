//! Keeps the locks and recent writes of sealed streams for the streams that follow them after a
//! split or merge.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_protocol::adjudication::HandedOver;
use meridian_types::{LOCK_LEASE, RangeMap, StreamId};
use parking_lot::Mutex;

/// By sealed stream. Like the range map, it keeps a small entry for each for ever.
#[derive(Clone, Default)]
pub(crate) struct Inheritance(Arc<Mutex<BTreeMap<StreamId, Arc<HandedOver>>>>);

impl Inheritance {
    /// Keeps the state of a sealed stream until the leases of its locks have ended.
    pub(crate) fn keep(&self, sealed: Arc<HandedOver>) {
        let stream = sealed.stream;
        let lasts = LOCK_LEASE.max(sealed.grace);
        self.0.lock().insert(stream, sealed);
        let kept = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(lasts).await;
            kept.0.lock().insert(stream, Arc::default());
        });
    }

    /// Whether the states of all sources of this stream have just arrived.
    pub(crate) fn is_fresh(&self, stream: StreamId, map: &RangeMap) -> bool {
        let all = self.0.lock();
        let sources = map.sources(stream);
        let is_kept = |(source, _): &(StreamId, _)| all.get(source).is_some_and(|state| state.is_sealed);
        !sources.is_empty() && sources.iter().all(is_kept)
    }

    /// What the first owner of a stream begins with. `None`: the state of a source is missing.
    pub(crate) fn of(&self, stream: StreamId, map: &RangeMap) -> Option<HandedOver> {
        let mut inherited = HandedOver::default();
        for (source, last) in map.sources(stream) {
            let sealed = self.0.lock().get(&source)?.clone();
            inherited.add_source(&sealed, last, map.key_set(source)?, &map.known_keys(stream)?);
        }
        Some(inherited)
    }
}
