//! Counts the commit requests of a stream, and keeps a reservoir sample of them.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use meridian_rpc::internal::{LoadSample, StreamLoad};
use meridian_types::{Key, KeyRange, StreamId, TableKey};
use parking_lot::Mutex;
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

    /// Counts a request from this region. Each has the same chance to be in the sample.
    /// `has_mirrors`: whether both parts of a split table would know its control keys (R36).
    pub(crate) fn count(&self, work: &CommitWork, region: &str, has_mirrors: impl Fn() -> bool) {
        let state = &mut *self.0.lock();
        state.requests += 1;
        if state.samples.len() < SAMPLES {
            state.samples.push(sample(work, region, has_mirrors()));
        } else if let Some(replaced) = state.samples.get_mut(state.rng.random_range(0..state.requests)) {
            *replaced = sample(work, region, has_mirrors());
        }
    }

    pub(crate) fn end_interval(&self) {
        let mut state = self.0.lock();
        let length = std::mem::replace(&mut state.began, Instant::now()).elapsed();
        let millis = u64::try_from(length.as_millis()).unwrap_or(u64::MAX).max(1);
        state.last.requests_per_s = (std::mem::take(&mut state.requests) as u64 * 1_000).div_ceil(millis);
        state.last.samples = std::mem::take(&mut state.samples);
    }

    /// The load of the last interval, if there was any.
    pub(crate) fn load(&self) -> Option<StreamLoad> {
        Some(&self.0.lock().last)
            .filter(|last| last.requests_per_s > 0)
            .cloned()
    }

    /// Requests per second by region, estimated from the sample.
    pub(crate) fn by_region(&self) -> HashMap<String, u64> {
        let StreamLoad {
            requests_per_s,
            samples,
            ..
        } = &self.0.lock().last;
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

fn is_control(key: &Key) -> bool {
    TableKey::parse(key.as_ref()).is_some_and(|key| key.is_control())
}

/// Whether a span begins with a control key, and ends before the rows of that table.
fn is_control_span(span: &KeyRange) -> bool {
    let end = span.end.as_ref().and_then(|end| TableKey::parse(end.as_ref()));
    is_control(&span.start)
        && end.is_some_and(|end| {
            span.start.0.starts_with(end.table) && end.index().is_none_or(|(index, _)| index == 0)
        })
}

/// The least and the greatest key of a request.
fn extent(work: &CommitWork, skips_control: bool) -> Option<(&[u8], &[u8])> {
    let ranges = work.reads.iter().chain(&work.deleted);
    let ranges = ranges.filter(move |range| !(skips_control && is_control_span(range)));
    let bounds = ranges.flat_map(|range| {
        [
            range.start.as_ref(),
            range.end.as_ref().map_or(&[0xff; KEY_BYTES], AsRef::as_ref),
        ]
    });
    let written = work.written.iter();
    let written = written.filter(move |key| !(skips_control && is_control(key)));
    let mut keys = written.map(AsRef::as_ref).chain(bounds);
    let first: &[u8] = keys.next()?;
    Some(keys.fold((first, first), |(least, greatest), key| {
        (least.min(key), greatest.max(key))
    }))
}

fn sample(work: &CommitWork, region: &str, has_mirrors: bool) -> LoadSample {
    let extent = extent(work, has_mirrors).or_else(|| extent(work, false));
    let (first, last) = extent.unwrap_or_default();
    let cut = |key: &[u8]| Bytes::copy_from_slice(&key[..key.len().min(KEY_BYTES)]);
    LoadSample {
        first: cut(first),
        last: cut(last),
        region: region.to_owned(),
    }
}
