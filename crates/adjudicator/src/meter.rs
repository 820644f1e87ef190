//! Counts the commit requests of a stream, and keeps a random sample of them.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use meridian_rpc::internal::{LoadSample, StreamLoad};
use meridian_types::StreamId;
use rand::Rng;
use rand::rngs::StdRng;
use tokio::time::Instant;

use crate::request::CommitWork;

const SAMPLES: usize = 256;
/// Keys that differ only after so many bytes are never split apart.
const KEY_BYTES: usize = 128;

/// The load of one stream at this adjudicator.
pub(crate) struct Meter(Mutex<State>);

struct State {
    rng: StdRng,
    began: Instant,
    requests: usize,
    samples: Vec<LoadSample>,
    /// The last complete interval.
    last: StreamLoad,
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
            requests: 0,
            samples: Vec::new(),
            last,
        }))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a request from this region. Each has the same chance to be in the sample.
    pub(crate) fn count(&self, work: &CommitWork, region: &str) {
        let state = &mut *self.lock();
        state.requests += 1;
        if state.samples.len() < SAMPLES {
            state.samples.push(sample(work, region));
        } else if let Some(replaced) = state.samples.get_mut(state.rng.random_range(0..state.requests)) {
            *replaced = sample(work, region);
        }
    }

    pub(crate) fn end_interval(&self) {
        let mut state = self.lock();
        let length = std::mem::replace(&mut state.began, Instant::now()).elapsed();
        let millis = u64::try_from(length.as_millis()).unwrap_or(u64::MAX).max(1);
        state.last.requests_per_s = (std::mem::take(&mut state.requests) as u64 * 1_000).div_ceil(millis);
        state.last.samples = std::mem::take(&mut state.samples);
    }

    /// The load of the last interval, if there was any.
    pub(crate) fn load(&self) -> Option<StreamLoad> {
        Some(&self.lock().last)
            .filter(|last| last.requests_per_s > 0)
            .cloned()
    }

    /// Requests per second by region, estimated from the sample.
    pub(crate) fn by_region(&self) -> HashMap<String, u64> {
        let StreamLoad {
            requests_per_s,
            samples,
            ..
        } = &self.lock().last;
        let rate = |count: usize| (count as u64 * requests_per_s).div_ceil(samples.len() as u64);
        let writers = writers(samples).into_iter();
        writers
            .map(|(region, count)| (region.to_owned(), rate(count)))
            .collect()
    }
}

/// How many of the requests came from each region.
pub(crate) fn writers(samples: &[LoadSample]) -> BTreeMap<&str, usize> {
    let mut counts = BTreeMap::new();
    for sample in samples {
        *counts.entry(sample.region.as_str()).or_default() += 1;
    }
    counts
}

fn sample(work: &CommitWork, region: &str) -> LoadSample {
    let ranges = work.reads.iter().chain(&work.deleted);
    let bounds = ranges.flat_map(|range| {
        [
            range.start.as_ref(),
            range.end.as_ref().map_or(&[0xff; KEY_BYTES], AsRef::as_ref),
        ]
    });
    let keys = work.written.iter().map(AsRef::as_ref).chain(bounds);
    let cut = |key: &[u8]| Bytes::copy_from_slice(&key[..key.len().min(KEY_BYTES)]);
    LoadSample {
        first: keys.clone().min().map(cut).unwrap_or_default(),
        last: keys.max().map(cut).unwrap_or_default(),
        region: region.to_owned(),
    }
}
