//! The range maps that `Opened` and `Lease` records name: an owner votes only for the homes in the
//! map that its last durable record names.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_types::{Lsn, RangeMap, StreamId};

/// The maps whose records are in flight.
pub(in crate::stream) struct NamedMaps {
    /// The version that the last record names.
    version: u64,
    /// The maps that records in flight name for the first time, by the records' lsns.
    in_flight: BTreeMap<Lsn, Arc<RangeMap>>,
}

impl NamedMaps {
    /// The owner's `Opened` record names this version.
    pub(in crate::stream) fn new(version: u64) -> Self {
        Self {
            version,
            in_flight: BTreeMap::new(),
        }
    }

    /// Whether no record names this map yet.
    pub(in crate::stream) fn is_new(&self, map: &RangeMap) -> bool {
        map.version > self.version
    }

    /// A record that names this map was appended at `lsn`.
    pub(in crate::stream) fn on_appended(&mut self, lsn: Lsn, map: &Arc<RangeMap>) {
        if self.is_new(map) {
            self.version = map.version;
            self.in_flight.insert(lsn, map.clone());
        }
    }

    /// The next map whose record is committed now.
    pub(in crate::stream) fn pop(&mut self, committed: Lsn) -> Option<Arc<RangeMap>> {
        let first = self.in_flight.first_entry()?;
        (*first.key() <= committed).then(|| first.remove())
    }
}

/// The streams that hold keys, without `own`. The meta stream takes no part in commits across
/// ranges.
pub(in crate::stream) fn other_streams(map: &RangeMap, own: StreamId) -> Vec<StreamId> {
    if own == StreamId::META {
        return Vec::new();
    }
    let streams = map.entries.iter().map(|range| range.stream);
    streams.filter(|stream| *stream != own).collect()
}
