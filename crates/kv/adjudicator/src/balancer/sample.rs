//! The recent commit requests of one range.
//!
//! A division is chosen for the *older* half of them, and judged by the *newer* half. So neither
//! chance nor keys that are written in rising order make one look good.

use std::collections::{BTreeMap, VecDeque};

use meridian_rpc::internal::{LoadSample, StreamLoad};
use meridian_types::{Key, KeySet, StreamId};

use crate::meter::SAMPLES;

/// Fewer requests say nothing.
pub(super) const LEAST_EVIDENCE: usize = 16;
/// The requests of a slow region are collected over so many rounds.
const ROUNDS: u64 = 16;
/// An owner works about as long on a request as on so many of its keys.
const REQUEST_COST: f64 = 4.0;

/// A request, as a meter has described it.
pub(super) struct Request {
    round: u64,
    /// Some of its keys, sorted.
    pub(super) keys: Vec<Key>,
    key_count: usize,
    pub(super) has_spans: bool,
    /// Other streams that take part in its commit.
    pub(super) others: Vec<StreamId>,
}

impl Request {
    fn new(sample: &LoadSample, round: u64) -> Self {
        let mut keys = Vec::from_iter(sample.keys.iter().cloned().map(Key));
        // Releases before 0.1.41 send only the extent.
        if keys.is_empty() && !sample.last.is_empty() {
            keys = [&sample.first, &sample.last].map(|key| Key(key.clone())).into();
            keys.dedup();
        }
        Self {
            round,
            key_count: keys.len().max(sample.key_count as usize),
            keys,
            has_spans: sample.has_spans,
            others: sample.others.iter().copied().map(StreamId).collect(),
        }
    }

    /// How many of its `keys` the set has.
    pub(super) fn count_in(&self, set: &KeySet) -> usize {
        self.keys.iter().filter(|key| set.contains(&key.0)).count()
    }

    /// The work of an owner that has so many of its `keys`, in requests with one key.
    pub(super) fn work(&self, count: usize) -> f64 {
        let keys = (self.key_count * count) as f64 / self.keys.len().max(1) as f64;
        (REQUEST_COST + keys) / (REQUEST_COST + 1.0)
    }
}

/// The requests of one region, the oldest first.
#[derive(Default)]
struct Writer {
    /// Requests per second in the last round.
    rate: f64,
    /// How many of `requests` are from that round.
    fresh: usize,
    requests: VecDeque<Request>,
}

/// A request of a sample, which stands for `rate` requests per second of its region.
#[derive(Clone, Copy)]
pub(super) struct Drawn<'a> {
    pub(super) region: &'a str,
    pub(super) rate: f64,
    pub(super) request: &'a Request,
}

/// The requests of each region.
#[derive(Default)]
pub(super) struct Sample(BTreeMap<String, Writer>);

impl Sample {
    /// Takes in a round. During a move, both owners have seen a part of its requests.
    pub(super) fn add<'a>(&mut self, round: u64, parts: impl Iterator<Item = &'a StreamLoad>) {
        for writer in self.0.values_mut() {
            (writer.rate, writer.fresh) = (0.0, 0);
        }
        for part in parts {
            let mut sampled: BTreeMap<&str, u64> = BTreeMap::new();
            for sample in &part.samples {
                *sampled.entry(&sample.region).or_default() += 1;
                let writer = self.0.entry(sample.region.clone()).or_default();
                writer.requests.push_back(Request::new(sample, round));
                writer.fresh += 1;
            }
            for (region, count) in &mut sampled {
                *count = part.requests.get(*region).copied().unwrap_or(*count);
            }
            let all = sampled.values().sum::<u64>().max(1);
            for (region, count) in sampled {
                let writer = self.0.entry(region.to_owned()).or_default();
                writer.rate += part.requests_per_s as f64 * count as f64 / all as f64;
            }
        }
        for Writer { requests, .. } in self.0.values_mut() {
            let outdated = requests.partition_point(|request| request.round + ROUNDS <= round);
            requests.drain(..outdated.max(requests.len().saturating_sub(2 * SAMPLES)));
        }
        self.0.retain(|_, writer| !writer.requests.is_empty());
    }

    /// The regions that have written in the last round. Only they count.
    fn writers(&self) -> impl Iterator<Item = (&str, &Writer)> {
        let writers = self.0.iter().filter(|(_, writer)| writer.fresh > 0);
        writers.map(|(region, writer)| (region.as_str(), writer))
    }

    /// Each region with its requests per second.
    pub(super) fn rates(&self) -> impl Iterator<Item = (&str, f64)> {
        self.writers().map(|(region, writer)| (region, writer.rate))
    }

    /// The requests of the last round.
    pub(super) fn fresh(&self) -> Vec<Drawn<'_>> {
        self.drawn(|writer, all| all.saturating_sub(writer.fresh)..all)
    }

    /// The older and the newer half of each region's requests.
    pub(super) fn halves(&self) -> [Vec<Drawn<'_>>; 2] {
        [self.drawn(|_, all| 0..all / 2), self.drawn(|_, all| all / 2..all)]
    }

    /// The owner's work in each second, in requests with one key.
    pub(super) fn work(&self) -> f64 {
        let work = |Drawn { rate, request, .. }| rate * request.work(request.keys.len());
        self.fresh().into_iter().map(work).sum()
    }

    fn drawn(&self, choose: fn(&Writer, usize) -> std::ops::Range<usize>) -> Vec<Drawn<'_>> {
        let mut drawn = Vec::new();
        for (region, writer) in self.writers() {
            let chosen = writer.requests.range(choose(writer, writer.requests.len()));
            let rate = writer.rate / chosen.len().max(1) as f64;
            drawn.extend(chosen.map(|request| Drawn {
                region,
                rate,
                request,
            }));
        }
        drawn
    }
}
