//! Keeps the locks of sealed streams for the streams that follow them after a split or merge.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use meridian_protocol::adjudication::HandedOver;
use meridian_types::{LOCK_LEASE, RangeMap, StreamId};

/// By sealed stream. Like the range map, it keeps a small entry for each for ever.
#[derive(Clone, Default)]
pub(crate) struct InheritedLocks(Arc<Mutex<BTreeMap<StreamId, Arc<HandedOver>>>>);

impl InheritedLocks {
    fn all(&self) -> MutexGuard<'_, BTreeMap<StreamId, Arc<HandedOver>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps the locks of a sealed stream until their leases have ended.
    pub(crate) fn keep(&self, sealed: Arc<HandedOver>) {
        let stream = sealed.stream;
        let lasts = LOCK_LEASE.max(sealed.grace);
        self.all().insert(stream, sealed);
        let kept = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(lasts).await;
            kept.all().insert(stream, Arc::default());
        });
    }

    /// The locks with which the first owner of a stream begins. `None`: those of a source are
    /// missing.
    pub(crate) fn of(&self, stream: StreamId, map: &RangeMap) -> Option<HandedOver> {
        let mut inherited = HandedOver::default();
        for (source, _) in map.sources(stream) {
            let sealed = self.all().get(&source)?.clone();
            let keys = map.keys(source)?;
            let heir = map.known_keys(stream)?;
            let requests = sealed.locks.iter();
            inherited
                .locks
                .extend(requests.filter_map(|request| request.inherited(keys, &heir)));
            inherited.grace = inherited.grace.max(sealed.grace);
        }
        Some(inherited)
    }
}
