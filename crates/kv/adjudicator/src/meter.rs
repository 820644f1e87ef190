//! Counts the commit requests of a stream, and keeps a reservoir sample of each region's.
//!
//! A region that is far from the owner commits slowly, so one sample of all requests would hardly
//! show its keys.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use meridian_rpc::internal::{LoadSample, StreamLoad};
use meridian_types::{KeyRange, StreamId, TableKey, millis};
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::Instant;

use crate::request::{CommitWork, RangeRole};

/// The requests of one region in a sample.
pub(crate) const SAMPLES: usize = 256;
/// Keys that differ only after so many bytes are never split apart.
const KEY_BYTES: usize = 64;
/// A request that touches more indexes is described by the first ones.
const MAX_SECTIONS: usize = 16;

/// The load of one stream at this adjudicator.
pub(crate) struct Meter(Mutex<State>);

struct State {
    rng: StdRng,
    began: Instant,
    regions: BTreeMap<String, Reservoir>,
    /// The written and checked keys and spans of all requests so far.
    keys: usize,
    /// The last complete interval.
    last: StreamLoad,
}

#[derive(Default)]
struct Reservoir {
    requests: usize,
    samples: Vec<LoadSample>,
}

impl Meter {
    pub(crate) fn new(stream: StreamId, rng: StdRng) -> Self {
        let last = StreamLoad {
            stream: stream.0,
            ..StreamLoad::default()
        };
        Self(Mutex::new(State {
            rng,
            began: Instant::now(),
            regions: BTreeMap::new(),
            keys: 0,
            last,
        }))
    }

    /// Counts a request from this region. Each of those has the same chance to be in the sample.
    pub(crate) fn count(&self, work: &CommitWork, region: &str) {
        let State {
            rng, regions, keys, ..
        } = &mut *self.0.lock();
        *keys += work.written.len() + work.reads.len() + work.deleted.len();
        let own = match regions.get_mut(region) {
            Some(own) => own,
            None => regions.entry(region.to_owned()).or_default(),
        };
        own.requests += 1;
        if own.samples.len() < SAMPLES {
            own.samples.push(sample(work, region));
        } else if let Some(replaced) = own.samples.get_mut(rng.random_range(0..own.requests)) {
            *replaced = sample(work, region);
        }
    }

    pub(crate) fn checked_keys(&self) -> u64 {
        self.0.lock().keys as u64
    }

    pub(crate) fn end_interval(&self) {
        let state = &mut *self.0.lock();
        let length = std::mem::replace(&mut state.began, Instant::now()).elapsed();
        let millis = millis(length).max(1);
        let last = &mut state.last;
        last.requests.clear();
        last.samples.clear();
        for (region, reservoir) in std::mem::take(&mut state.regions) {
            last.requests.insert(region, reservoir.requests as u64);
            last.samples.extend(reservoir.samples);
        }
        last.requests_per_s = (last.requests.values().sum::<u64>() * 1_000).div_ceil(millis);
    }

    /// The load of the last interval, if there was any.
    pub(crate) fn load(&self) -> Option<StreamLoad> {
        Some(&self.0.lock().last)
            .filter(|last| last.requests_per_s > 0)
            .cloned()
    }

    /// Requests per second by region.
    pub(crate) fn by_region(&self) -> HashMap<String, u64> {
        let last = &self.0.lock().last;
        let all: u64 = last.requests.values().sum();
        let rate = |count: &u64| (count * last.requests_per_s).div_ceil(all);
        let regions = last.requests.iter();
        regions
            .map(|(region, count)| (region.clone(), rate(count)))
            .collect()
    }
}

/// What the keys of an index have in common; nothing for keys outside of tables. `None` for keys
/// that follow the rows wherever these go, or are rarely used: control keys and their neighbours.
pub(crate) fn section(key: &[u8]) -> Option<&[u8]> {
    TableKey::parse(key).map_or(Some(&[]), |table| Some(&key[..table.section_len()?]))
}

/// The beginning of a key, in the same stripe.
fn shortened(key: &[u8]) -> Bytes {
    let (kept, rest) = key.split_at(key.len().min(KEY_BYTES));
    let last = rest.iter().rfind(|byte| **byte != 0);
    kept.iter().chain(last).copied().collect()
}

/// One of the last keys of a span.
fn last_key(span: &KeyRange) -> Vec<u8> {
    match span.end.as_ref().and_then(|end| end.0.split_last()) {
        Some((0, before)) => before.to_vec(),
        Some((last, before)) => [before, &[last - 1, 0xff]].concat(),
        None => vec![0xff; KEY_BYTES],
    }
}

fn sample(work: &CommitWork, region: &str) -> LoadSample {
    let spans = work.reads.iter().chain(&work.deleted);
    let spans = Vec::from_iter(spans.filter(|span| section(&span.start.0).is_some()));
    let is_wide = |span: &&&KeyRange| span.end != Some(span.start.successor());
    let ends = Vec::from_iter(spans.iter().filter(is_wide).map(|span| last_key(span)));
    let firsts = work.written.iter().chain(spans.iter().map(|span| &span.start));
    let (mut extents, mut key_count) = (BTreeMap::<&[u8], [&[u8]; 2]>::new(), 0);
    for key in firsts.map(AsRef::as_ref).chain(ends.iter().map(Vec::as_slice)) {
        let Some(section) = section(key) else { continue };
        let [least, greatest] = extents.entry(section).or_insert([key; 2]);
        (*least, *greatest) = (key.min(*least), key.max(*greatest));
        key_count += 1;
    }
    let extents = extents.into_values().take(MAX_SECTIONS);
    let mut keys = Vec::from_iter(extents.flatten().map(shortened));
    keys.sort();
    keys.dedup();
    LoadSample {
        first: keys.first().cloned().unwrap_or_default(),
        last: keys.last().cloned().unwrap_or_default(),
        region: region.to_owned(),
        keys,
        key_count,
        has_spans: !ends.is_empty(),
        others: match &work.role {
            RangeRole::Home(home) => home.participants.keys().map(|stream| stream.0).collect(),
            RangeRole::Participant(..) => vec![work.attempt.home.0],
        },
    }
}
