//! Finds the key at which to split a range, from a sample of its commit requests.

use meridian_rpc::internal::LoadSample;
use meridian_types::{Key, TableKey};

use crate::meter::writers;

/// Fewer requests say nothing. If two regions write the same keys, so many neighbours come from one
/// of them by chance in about one sample of 250.
pub(super) const LEAST_EVIDENCE: usize = 16;
/// Keys belong to a region if it sends so many requests for each one of all others: 80 %.
const DOMINANCE: usize = 4;
/// The numbers of a table's indexes. The others hold its guard keys, large values and statistics.
const INDEXES: std::ops::Range<u32> = 1..u32::MAX - 1;

/// Requests in the order of their first keys.
pub(super) struct Sample(Vec<LoadSample>);

impl Sample {
    /// `start`: the first key of the range. Mirrored keys lie before it, and count as that key.
    pub(super) fn new(mut samples: Vec<LoadSample>, start: &Key) -> Self {
        let keys = samples.iter_mut();
        let keys = keys.flat_map(|sample| [&mut sample.first, &mut sample.last]);
        keys.filter(|key| **key < start.0)
            .for_each(|key| key.clone_from(&start.0));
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
            let is_inside = |index: &usize| *index.min(&(self.0.len() - index)) >= LEAST_EVIDENCE;
            let mut indices = [begin, end].into_iter().filter(is_inside);
            Some((indices.find_map(|index| self.cut_before(index))?, region))
        })
    }

    /// The key that halves the load, as well as a third to two thirds allows. It lies inside a
    /// table only if no other key does that.
    pub(super) fn median(&self) -> Option<Key> {
        let all = Some(self.0.len()).filter(|all| *all >= LEAST_EVIDENCE)?;
        let indices = (0..all / 6).flat_map(|away| [all / 2 - away, all / 2 + away]);
        let cuts = indices.filter_map(|index| self.cut_before(index));
        cuts.min_by_key(|cut| TableKey::parse(cut.as_ref()).is_some_and(|cut| !cut.rest.is_empty()))
    }

    /// Whether at most a fifth of the requests lie between two keys.
    pub(super) fn are_near(&self, a: &Key, b: &Key) -> bool {
        let index = |key: &Key| self.0.partition_point(|sample| sample.first < key.0);
        index(a).abs_diff(index(b)) <= self.0.len() / 5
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

    /// The shortest key between two neighbours, or for SQL the key of a table or row. `None` if
    /// more than a tenth of the requests would then need both ranges, which costs more than a split
    /// gains.
    fn cut_before(&self, index: usize) -> Option<Key> {
        let (before, after) = self.0.split_at_checked(index)?;
        let right = Key(after.first()?.first.clone());
        let (crossing, left): (Vec<_>, Vec<_>) = before.iter().partition(|sample| sample.last >= right.0);
        let left = Key(left.iter().map(|sample| &sample.last).max()?.clone());
        let is_worth_it = before.last()?.first != right.0 && crossing.len() <= self.0.len() / 10;
        match (TableKey::parse(left.as_ref()), TableKey::parse(right.as_ref())) {
            _ if !is_worth_it => None,
            (Some(before), Some(after)) if before.table == after.table => {
                let [one, other] = [before, after].map(|key| key.index().map(|(index, _)| index));
                let is_in_index = one == other && one.is_some_and(|index| INDEXES.contains(&index));
                (is_in_index && self.gains_from_cut(after.table, &right)).then(|| right.clone())
            }
            (_, Some(after)) => Some(after.table.into()),
            _ => Some(Key(right.0.slice(..=left.common_prefix_len(&right)))),
        }
    }

    /// Whether a cut is worth it for the requests of one table alone. So a table that is little
    /// used, or written together with its indexes, stays whole next to busier ones.
    fn gains_from_cut(&self, table: &[u8], cut: &Key) -> bool {
        let own = self.0.iter().filter(|sample| sample.first.starts_with(table));
        let (before, after): (Vec<_>, Vec<_>) = own.partition(|sample| sample.first < cut.0);
        let crossing = before.iter().filter(|sample| sample.last >= cut.0).count();
        before.len().min(after.len()) >= LEAST_EVIDENCE && crossing <= (before.len() + after.len()) / 10
    }
}
