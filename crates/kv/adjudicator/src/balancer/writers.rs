//! Finds the keys of a range that belong to a region.
//!
//! Keys *belong* to a region that sends four fifths of their requests. But a region that is far
//! from its own rows commits so slowly that the stray writes of the others can outnumber it. So
//! keys belong first of all to the region that spends four times more *of its own* requests on them
//! than the others do.

use std::collections::BTreeMap;

use meridian_types::{Key, KeySet};

use super::sample::{Drawn, LEAST_EVIDENCE, Sample};
use super::stretches::Points;
use crate::meter::section;

const DOMINANCE: f64 = 4.0;
/// A request of a slow region counts at most so many times as much as one of the busiest. Otherwise
/// a single client could take any key away.
const MAX_WEIGHT: f64 = 32.0;

/// How much a request of each region counts.
#[derive(Default)]
pub(super) struct Weights<'a>(BTreeMap<&'a str, f64>);

impl<'a> Weights<'a> {
    /// Those that make all regions equally busy in these ranges.
    pub(super) fn leveling(ranges: impl Iterator<Item = &'a Sample>) -> Self {
        let mut rates: BTreeMap<&str, f64> = BTreeMap::new();
        for (region, rate) in ranges.flat_map(Sample::rates) {
            *rates.entry(region).or_default() += rate;
        }
        let most = rates.values().copied().fold(0.0, f64::max);
        rates
            .values_mut()
            .for_each(|rate| *rate = (most / *rate).min(MAX_WEIGHT));
        Self(rates)
    }

    fn of(&self, drawn: &Drawn<'_>) -> f64 {
        drawn.rate * self.0.get(drawn.region).unwrap_or(&1.0)
    }

    /// The part of these requests that a region sends.
    pub(super) fn share(&self, requests: &[Drawn<'_>], region: &str) -> f64 {
        let own = requests.iter().filter(|drawn| drawn.region == region);
        let all: f64 = requests.iter().map(|drawn| self.of(drawn)).sum();
        own.map(|drawn| self.of(drawn)).sum::<f64>() / all
    }

    /// The region to which the keys of these requests belong.
    pub(super) fn main_writer<'r>(&self, requests: &[Drawn<'r>]) -> Option<&'r str> {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for drawn in requests {
            *counts.entry(drawn.region).or_default() += 1;
        }
        let dominant = |weights: &Self| {
            let is_dominant = |region: &str| weights.share(requests, region) >= DOMINANCE / (DOMINANCE + 1.0);
            counts.iter().find(|(region, _)| is_dominant(region))
        };
        let (region, count) = dominant(self).or_else(|| dominant(&Self::default()))?;
        (*count >= LEAST_EVIDENCE).then_some(*region)
    }

    /// Those of the `free` keys that belong to a region, if others write the rest of the range.
    pub(super) fn keys_of(&self, region: &str, sample: &Sample, free: &KeySet) -> Option<KeySet> {
        let [older, newer] = sample.halves();
        let own = newer.iter().filter(|drawn| drawn.region == region).count();
        if own < LEAST_EVIDENCE {
            return None;
        }
        let lengths = stable_lengths(&older, &newer);
        [self, &Self::default()].into_iter().find_map(|weights| {
            let [fitted, judging] = [&older, &newer].map(|half| weights.points(half, region, &lengths));
            let part = fitted.confirmed_by(&judging).intersection(free);
            let chosen = |is_chosen: fn(usize, usize) -> bool| {
                let is_chosen =
                    |drawn: &&Drawn<'_>| is_chosen(drawn.request.count_in(&part), drawn.request.keys.len());
                Vec::from_iter(newer.iter().filter(is_chosen).copied())
            };
            let (inside, outside) = (chosen(|count, _| count > 0), chosen(|count, all| count < all));
            let has_rest = outside.len() >= LEAST_EVIDENCE && self.main_writer(&outside) != Some(region);
            let differs = weights.share(&outside, region) < weights.share(&inside, region) - 0.25;
            (has_rest && differs && self.main_writer(&inside) == Some(region)).then_some(part)
        })
    }

    /// Each key gains one for each request of the region in the sample.
    fn points(&self, requests: &[Drawn<'_>], region: &str, lengths: &BTreeMap<&[u8], usize>) -> Points {
        let own = requests.iter().find(|drawn| drawn.region == region);
        let unit = own.map_or(1.0, |drawn| self.of(drawn));
        let stable = |key: &Key| {
            let length = section(key.as_ref()).and_then(|section| lengths.get(section));
            Key(key.0.slice(..key.0.len().min(*length.unwrap_or(&usize::MAX))))
        };
        let points = requests.iter().flat_map(|drawn| {
            let gain = if drawn.region == region {
                1.0
            } else {
                -DOMINANCE * self.of(drawn) / unit
            };
            drawn.request.keys.iter().map(move |key| (stable(key), gain))
        });
        points.collect()
    }
}

/// The indexes in which a region writes rising keys, each with the length of the beginnings that
/// will last. Regions take turns in the blocks of a sequence, so a bound between these is soon
/// passed.
fn stable_lengths<'a>(older: &[Drawn<'a>], newer: &[Drawn<'a>]) -> BTreeMap<&'a [u8], usize> {
    let grouped = |requests: &[Drawn<'a>]| {
        let mut groups: BTreeMap<(&[u8], &str), Vec<&Key>> = BTreeMap::new();
        for Drawn { region, request, .. } in requests {
            for (key, section) in request
                .keys
                .iter()
                .filter_map(|key| Some((key, section(key.as_ref())?)))
            {
                groups.entry((section, region)).or_default().push(key);
            }
        }
        groups
    };
    let (older, mut lengths) = (grouped(older), BTreeMap::new());
    for (group @ (section, _), keys) in grouped(newer) {
        let then = older.get(&group).and_then(|keys| keys.iter().max());
        if let Some((then, now)) = then.zip(keys.iter().max())
            && keys.iter().filter(|key| *key > then).count() > keys.len() / 2
        {
            let length = then.common_prefix_len(now).saturating_sub(1).max(section.len());
            let least = lengths.entry(section).or_insert(length);
            *least = length.min(*least);
        }
    }
    lengths
}
