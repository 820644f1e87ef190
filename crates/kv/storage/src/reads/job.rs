//! Evaluates one read in chunks.

use std::collections::VecDeque;

use bytes::Bytes;
use meridian_protocol::closing::ClosedMap;
use meridian_protocol::events;
use meridian_protocol::visibility::{Consulted, Version};
use meridian_rpc::KvError;
use meridian_rpc::error::{KvResult, check_limit};
use meridian_rpc::internal::storage_read::Read;
use meridian_rpc::internal::storage_read_reply::Result as Answer;
use meridian_rpc::internal::{GetKeys, GotKeys};
use meridian_rpc::v1::GetResponse;
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Key, KeyRange, KeySet, RangeId, RangeMap, Timestamp, limits};
use smallvec::SmallVec;

use super::changes::Changes;
use super::prefetch::Lookup;
use super::scan::Scan;
use crate::config::Config;
use crate::error::StoreError;
use crate::store::VersionStore;

/// The most bytes of values in the answer to one `GetKeys`, so that it fits into a message with
/// others. Larger answers are refused, never truncated.
const MAX_GOT_BYTES: usize = 12 << 20;
/// The approximate size of a row without its key and value, in bytes.
pub(super) const ROW_OVERHEAD_BYTES: usize = 24;

/// Ascending and distinct.
pub(super) type RangeIds = SmallVec<RangeId, 2>;

fn add_range(ranges: &mut RangeIds, range: RangeId) {
    if let Err(index) = ranges.binary_search(&range) {
        ranges.insert(index, range);
    }
}

/// A validated read and its progress.
pub(super) enum Job {
    Get(Get),
    Scan(Box<Scan>),
    Changes(Box<Changes>),
}

/// The result of one chunk.
pub(super) enum Step {
    /// The answer, and the versions that were consulted for it (R4).
    Done(Answer, Consulted),
    /// The read is not finished.
    More,
    /// The request cannot be answered.
    Refused(KvError),
}

impl Job {
    /// Validates a read, and returns the ranges that it touches.
    pub fn new(read: Read, map: &RangeMap, config: &Config) -> KvResult<(Self, RangeIds)> {
        let job = match read {
            Read::Get(get) => {
                check_keys(&get)?;
                Self::Get(Get::new(get))
            }
            Read::Scan(scan) => Self::Scan(Box::new(Scan::new(scan, config)?)),
            Read::FirstChange(request) => Self::Changes(Box::new(Changes::new(request, config)?)),
            Read::Closed(_) | Read::Pin(_) => return Err(KvError::internal("this request is not a read")),
        };
        let ranges = job.ranges(map)?;
        Ok((job, ranges))
    }

    /// The oldest snapshot whose versions a read at `at` needs.
    pub fn oldest(&self, at: Timestamp) -> Timestamp {
        match self {
            Self::Get(_) | Self::Scan(_) => at,
            Self::Changes(changes) => at.min(changes.since),
        }
    }

    /// The ranges that remain to be read.
    pub fn ranges(&self, map: &RangeMap) -> KvResult<RangeIds> {
        match self {
            Self::Get(get) => {
                let mut ranges = RangeIds::new();
                let mut last: Option<&KeySet> = None;
                for key in &get.keys {
                    // Most keys are in the range of the one before them.
                    if last.is_none_or(|last| !last.contains(key)) {
                        let range = map
                            .lookup_bytes(key)
                            .ok_or_else(|| uncovered(&Key(key.clone())))?;
                        add_range(&mut ranges, range.id);
                        last = Some(&range.set);
                    }
                }
                Ok(ranges)
            }
            Self::Scan(scan) => ranges_of(map, &scan.span()),
            Self::Changes(changes) => ranges_of(map, &changes.span()),
        }
    }

    /// R5: whether the range is closed through `at` for the keys that remain to be read.
    pub fn is_complete(&self, closed: &ClosedMap, range: RangeId, at: Timestamp) -> bool {
        let is_free = match self {
            Self::Get(get) => get.keys.iter().all(|key| closed.covers_key(range, at, key)),
            Self::Scan(scan) => closed.covers_keys(range, at, &scan.span()),
            Self::Changes(changes) => closed.covers_keys(range, at, &changes.span()),
        };
        is_free || (is_broken(Rule::InFlight) && closed.reach(range) >= at)
    }

    /// Whether it reads only these keys. Unlike [`Self::span`], this does not allocate.
    pub fn lies_within(&self, held: &KeyRange) -> bool {
        match self {
            _ if *held == KeyRange::all() => true,
            Self::Get(get) => get.keys.iter().all(|key| held.contains(key)),
            Self::Scan(scan) => held.includes(&scan.span()),
            Self::Changes(changes) => held.includes(&changes.span()),
        }
    }

    /// The smallest range with all keys that remain to be read.
    pub fn span(&self) -> Option<KeyRange> {
        match self {
            Self::Get(get) => {
                let (first, last) = (get.keys.iter().min()?, get.keys.iter().max()?);
                Some(KeyRange::new(Key(first.clone()), Key(last.clone()).successor()))
            }
            Self::Scan(scan) => Some(scan.span()),
            Self::Changes(changes) => Some(changes.span()),
        }
    }

    /// What the next [`Self::step`] may have to read from the disk.
    pub fn lookups(&self, store: &dyn VersionStore, at: Timestamp, steps: usize) -> Vec<Lookup> {
        match self {
            Self::Get(get) => {
                let missing = get
                    .keys
                    .iter()
                    .take(steps)
                    .filter(|key| !store.is_cached(key, at));
                missing.cloned().map(Lookup::Key).collect()
            }
            Self::Scan(scan) => scan.lookups(steps),
            Self::Changes(changes) => changes.lookups(steps),
        }
    }

    /// Reads about `steps` versions at the timestamp.
    pub fn step(
        &mut self,
        store: &dyn VersionStore,
        at: Timestamp,
        steps: usize,
    ) -> Result<Step, StoreError> {
        let at = visible_through(at);
        match self {
            Self::Get(get) => get.step(store, at, steps),
            Self::Scan(scan) => scan.step(store, at, steps),
            Self::Changes(changes) => changes.step(store, at, steps),
        }
    }
}

/// The timestamp of the newest versions that a read at `at` sees.
fn visible_through(at: Timestamp) -> Timestamp {
    if is_broken(Rule::SnapshotVersion) {
        Timestamp::MAX
    } else {
        at
    }
}

/// The ranges that the keys touch. Fails if their bounds leave a gap, because no owner closes that.
pub(super) fn ranges_of(map: &RangeMap, keys: &KeyRange) -> KvResult<RangeIds> {
    let (mut ranges, mut is_covered) = (RangeIds::new(), false);
    for entry in map.overlapping(keys) {
        add_range(&mut ranges, entry.id);
        is_covered |= entry.keys.includes(keys);
    }
    let bounds = || map.overlapping(keys).map(|entry| &entry.keys).collect();
    match (!is_covered).then(|| keys.first_outside(bounds())).flatten() {
        Some(key) => Err(uncovered(&key)),
        None => Ok(ranges),
    }
}

fn uncovered(key: &Key) -> KvError {
    KvError::unavailable(format!("the range map has no range for key {key}"))
}

pub(super) fn check_keys(get: &GetKeys) -> KvResult<()> {
    check_limit("keys of one batch read", get.keys.len(), limits::MAX_BATCH_KEYS)?;
    let longest = get.keys.iter().map(Bytes::len).max().unwrap_or_default();
    check_limit("key length in bytes", longest, limits::MAX_KEY_BYTES)
}

/// Notes the version that a lookup has found for R4, and reports it to the trace checker.
#[inline]
pub(super) fn note_lookup(key: &[u8], at: Timestamp, found: Option<Timestamp>, consulted: &mut Consulted) {
    let newest = found.unwrap_or(Timestamp::ZERO);
    consulted.note(newest);
    tracing::trace!(target: events::TARGET, event = "looked_up", at = at.0, key, newest = newest.0);
}

/// A read of single keys.
pub(super) struct Get {
    keys: VecDeque<Bytes>,
    found: Found,
}

impl Get {
    fn new(get: GetKeys) -> Self {
        Self {
            found: Found::new(get.keys.len()),
            keys: get.keys.into(),
        }
    }

    /// The number of keys that remain.
    pub fn remaining(&self) -> usize {
        self.keys.len()
    }

    fn step(&mut self, store: &dyn VersionStore, at: Timestamp, steps: usize) -> Result<Step, StoreError> {
        let count = steps.max(1).min(self.keys.len());
        self.found.look_up(self.keys.drain(..count), store, at)
    }
}

/// Reads keys in one step.
pub(super) fn get_all(keys: &[Bytes], store: &dyn VersionStore, at: Timestamp) -> Result<Step, StoreError> {
    Found::new(keys.len()).look_up(keys.iter(), store, visible_through(at))
}

/// The answer to a read of single keys, so far.
struct Found {
    /// The number of all its keys.
    wanted: usize,
    values: Vec<GetResponse>,
    bytes: usize,
    consulted: Consulted,
}

impl Found {
    fn new(wanted: usize) -> Self {
        Self {
            wanted,
            values: Vec::with_capacity(wanted),
            bytes: 0,
            consulted: Consulted::new(),
        }
    }

    /// Adds the values of the next keys.
    fn look_up<K: AsRef<[u8]>>(
        &mut self,
        keys: impl Iterator<Item = K>,
        store: &dyn VersionStore,
        at: Timestamp,
    ) -> Result<Step, StoreError> {
        for key in keys {
            let version = store.newest(key.as_ref(), at)?;
            let found = version.as_ref().map(|version| version.timestamp);
            note_lookup(key.as_ref(), at, found, &mut self.consulted);
            let (timestamp, value) = match version {
                Some(Version {
                    timestamp,
                    value: Some(value),
                }) => (timestamp.0, Some(value)),
                _ => (0, None),
            };
            self.bytes += ROW_OVERHEAD_BYTES + value.as_ref().map_or(0, Bytes::len);
            self.values.push(GetResponse {
                value,
                timestamp,
                snapshot: None,
            });
            if let Err(error) = check_limit("bytes of values of one batch read", self.bytes, MAX_GOT_BYTES) {
                return Ok(Step::Refused(error));
            }
        }
        if self.values.len() < self.wanted {
            return Ok(Step::More);
        }
        let values = std::mem::take(&mut self.values);
        Ok(Step::Done(Answer::Got(GotKeys { values }), self.consulted))
    }
}
