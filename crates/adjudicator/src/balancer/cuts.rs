//! Finds the key at which to split a range, from a sample of its commit requests.

use meridian_rpc::internal::LoadSample;
use meridian_types::Key;

use crate::meter::writers;

/// Fewer requests say nothing. If two regions write the same keys, so many neighbours come from one
/// of them by chance in about one sample of 250.
pub(super) const LEAST_EVIDENCE: usize = 16;
/// Keys belong to a region if it sends so many requests for each one of all others: 80 %.
const DOMINANCE: usize = 4;

/// Requests in the order of their first keys.
pub(super) struct Sample(Vec<LoadSample>);

impl Sample {
    pub(super) fn new(mut samples: Vec<LoadSample>) -> Self {
        samples.sort_by(|a, b| a.first.cmp(&b.first));
        Self(samples)
    }

    /// The region to which the whole range belongs, and its share in per cent.
    pub(super) fn main_writer(&self) -> Option<(&str, usize)> {
        let all = self.0.len();
        let is_main = |count: usize| count >= LEAST_EVIDENCE && count >= DOMINANCE * (all - count);
        let (region, count) = writers(&self.0).into_iter().find(|(_, count)| is_main(*count))?;
        Some((region, 100 * count / all))
    }

    /// A border of keys that belong to a region other than the busiest one, and that region.
    pub(super) fn between_writers(&self) -> Option<(Key, &str)> {
        let mut regions: Vec<_> = writers(&self.0).into_iter().collect();
        regions.sort_by_key(|(_, count)| *count);
        regions.pop();
        regions.into_iter().find_map(|(region, _)| {
            let (begin, end) = self.stretch_of(region)?;
            // A few strays before the stretch are not worth a range.
            let is_inside = |place: &usize| *place.min(&(self.0.len() - place)) >= LEAST_EVIDENCE;
            let mut places = [begin, end].into_iter().filter(is_inside);
            Some((places.find_map(|place| self.cut_before(place))?, region))
        })
    }

    /// The key that halves the load, as well as a third to two thirds allows.
    pub(super) fn median(&self) -> Option<Key> {
        let all = Some(self.0.len()).filter(|all| *all >= LEAST_EVIDENCE)?;
        let mut places = (0..all / 6).flat_map(|away| [all / 2 - away, all / 2 + away]);
        places.find_map(|place| self.cut_before(place))
    }

    /// Whether at most a fifth of the requests lie between two keys.
    pub(super) fn are_near(&self, a: &Key, b: &Key) -> bool {
        let place = |key: &Key| self.0.partition_point(|sample| sample.first < key.0);
        place(a).abs_diff(place(b)) <= self.0.len() / 5
    }

    /// The neighbouring requests in which the region leads by most (Kadane's algorithm).
    fn stretch_of(&self, region: &str) -> Option<(usize, usize)> {
        let (mut lead, mut begin, mut best) = (0_usize, 0, (0, 0, 0));
        for (end, sample) in (1..).zip(&self.0) {
            lead = if sample.region == region {
                lead + 1
            } else {
                lead.saturating_sub(DOMINANCE)
            };
            if lead == 0 {
                begin = end;
            }
            best = best.max((lead, begin, end));
        }
        (best.0 >= LEAST_EVIDENCE).then_some((best.1, best.2))
    }

    /// The shortest key between two neighbours. `None` if more than a tenth of the requests would
    /// then need both ranges, which costs more than a split gains.
    fn cut_before(&self, place: usize) -> Option<Key> {
        let (before, after) = self.0.split_at_checked(place)?;
        let right = Key(after.first()?.first.clone());
        let (crossing, left): (Vec<_>, Vec<_>) = before.iter().partition(|sample| sample.last >= right.0);
        let left = Key(left.iter().map(|sample| &sample.last).max()?.clone());
        let is_worth_it = before.last()?.first != right.0 && crossing.len() <= self.0.len() / 10;
        is_worth_it.then(|| Key(right.0.slice(..=left.common_prefix_len(&right))))
    }
}
