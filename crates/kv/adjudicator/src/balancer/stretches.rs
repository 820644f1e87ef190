//! Turns keys that would rather leave a range, or stay there, into a few spans.
//!
//! ```text
//! orders  1 1 2 2 3 3 3 4 4    stock  1 1 2 2 3 3 3 4 4      the tenant of each sampled key
//!         - - - - + - + + +           - + - - + + + + +      - would stay, + would leave
//!                 [─────────)                 [─────────)    the spans
//! ```
//! Each bound of a span has a price, and more so if it is long. So single keys make no span, and
//! bounds fall between tenants, where they also hold for keys that the sample lacks.

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::{Key, KeyRange, KeySet, TableKey};

use crate::meter::section;

/// The least price of a bound, in keys that would rather leave.
const BOUND_PRICE: f64 = 3.0;
/// Each byte of a bound adds one more, up to this.
const MAX_DEPTH: usize = 6;

/// Keys in order, each with what it gains by leaving. That is negative if it would rather stay.
pub(super) struct Points(Vec<(Key, f64)>);

impl FromIterator<(Key, f64)> for Points {
    fn from_iter<I: IntoIterator<Item = (Key, f64)>>(points: I) -> Self {
        let mut points = Vec::from_iter(points);
        points.sort_by(|a, b| a.0.cmp(&b.0));
        points.dedup_by(|later, first| {
            let is_same = later.0 == first.0;
            first.1 += if is_same { later.1 } else { 0.0 };
            is_same
        });
        Self(points)
    }
}

/// Where a span ends that has `left`, and where one begins that has `right`, the next key.
fn bounds_between(left: &Key, right: &Key) -> (Option<Key>, Key) {
    let [one, other] = [left, right].map(|key| TableKey::parse(key.as_ref()).map(|key| key.table));
    let shortest = |least: usize| Key(right.0.slice(..least.max(left.common_prefix_len(right) + 1)));
    match one == other {
        true => {
            let bound = shortest(section(right.as_ref()).map_or(0, <[u8]>::len));
            (Some(bound.clone()), bound)
        }
        // Tables between the two are not written, so they stay.
        false => (
            one.map_or(Some(shortest(0)), |table| Key::from(table).prefix_end()),
            other.map_or(shortest(0), Key::from),
        ),
    }
}

/// The keys of an index that lie in a span of [overlaid](Points::overlaid) keys.
fn within(index: &[u8], span: &KeyRange) -> KeyRange {
    let key = |bound: &Key| Key::from([index, bound.0.get(1..).unwrap_or_default()].concat());
    KeyRange {
        start: key(&span.start),
        end: span
            .end
            .as_ref()
            .map(key)
            .or_else(|| Key::from(index).prefix_end()),
    }
}

impl Points {
    /// For each key but the first, how many bytes a bound before it has beyond those that all keys
    /// of its index share. 0 for the first key of an index.
    fn depths(&self) -> Vec<usize> {
        let mut depths = Vec::with_capacity(self.0.len());
        for keys in self
            .0
            .chunk_by(|a, b| section(a.0.as_ref()) == section(b.0.as_ref()))
        {
            let shared = keys[0].0.common_prefix_len(&keys[keys.len() - 1].0);
            let depth = |pair: &[(Key, f64)]| pair[0].0.common_prefix_len(&pair[1].0) + 1 - shared;
            depths.push(0);
            depths.extend(keys.windows(2).map(depth));
        }
        depths
    }

    /// The spans that gain most after the prices of their bounds (Viterbi's algorithm).
    pub(super) fn stretches(&self) -> Vec<KeyRange> {
        // The best gains so far if the last key stays, and if it leaves.
        let (mut staying, mut leaving) = (0.0, 0.0);
        // For both cases of each key, whether the key before it leaves.
        let mut before = Vec::with_capacity(self.0.len());
        for ((_, gain), depth) in self.0.iter().zip(self.depths()) {
            let price = BOUND_PRICE + depth.min(MAX_DEPTH) as f64;
            before.push([leaving - price > staying, leaving >= staying - price]);
            (staying, leaving) = (
                f64::max(staying, leaving - price),
                f64::max(leaving, staying - price) + gain,
            );
        }
        let (mut leaves, mut is_leaving) = (vec![false; before.len()], leaving > staying);
        for (leaves, before) in leaves.iter_mut().zip(before).rev() {
            (*leaves, is_leaving) = (is_leaving, before[usize::from(is_leaving)]);
        }
        let mut first = 0;
        let runs = leaves.chunk_by(|a, b| a == b).filter_map(|run| {
            let keys = first..first + run.len();
            first = keys.end;
            run[0].then(|| self.span(keys))
        });
        runs.collect()
    }

    /// A span with the keys at these positions. It ends with a table unless a neighbour is in it.
    fn span(&self, keys: std::ops::Range<usize>) -> KeyRange {
        let (first, last) = (&self.0[keys.start].0, &self.0[keys.end - 1].0);
        let table = |key: &Key| TableKey::parse(key.as_ref()).map(|key| Key::from(key.table));
        KeyRange {
            start: match self.0[..keys.start].last() {
                Some((left, _)) => bounds_between(left, first).1,
                None => table(first).unwrap_or_default(),
            },
            end: match self.0.get(keys.end) {
                Some((right, _)) => bounds_between(last, right).0,
                None => table(last).and_then(|table| table.prefix_end()),
            },
        }
    }

    /// The spans that gain most, and that gain by `later` keys too.
    ///
    /// Related tables begin with the same tenants, so all indexes are first laid over each other.
    /// That needs far fewer requests than finding each tenant in each index.
    pub(super) fn confirmed_by(&self, later: &Self) -> KeySet {
        let confirmed = |points: &Self, later: &Self| {
            let mut spans = points.stretches();
            spans.retain(|span| later.gain_in(span) > 0.0);
            spans
        };
        let tenants = confirmed(&self.overlaid(), &later.overlaid());
        let indexes = self.indexed().chain(later.indexed()).map(|(index, ..)| index);
        let spans_in = |index: &[u8]| Vec::from_iter(tenants.iter().map(|tenant| within(index, tenant)));
        let gain = |span: &KeyRange| self.gain_in(span) + later.gain_in(span);
        let related = BTreeSet::from_iter(indexes).into_iter().map(spans_in);
        let related: KeySet = related
            .filter(|spans| spans.iter().map(gain).sum::<f64>() > 0.0)
            .flatten()
            .collect();
        let others = self.0.iter().filter(|(key, _)| !related.contains(key.as_ref()));
        let others = confirmed(&Self(others.cloned().collect()), later);
        related.union(&others.into_iter().collect())
    }

    /// The keys of tables: the beginning of each one's index, what follows, and its gain.
    fn indexed(&self) -> impl Iterator<Item = (&[u8], &[u8], f64)> {
        self.0.iter().filter_map(|(key, gain)| {
            let (index, rest) = key.0.split_at(TableKey::parse(key.as_ref())?.section_len()?);
            Some((index, rest, *gain))
        })
    }

    /// The keys of tables, with one zero byte in place of their table and index.
    fn overlaid(&self) -> Self {
        let overlaid = |(_, rest, gain): (_, &[u8], _)| (Key::from([&[0], rest].concat()), gain);
        self.indexed().map(overlaid).collect()
    }

    /// What the keys in a span gain by leaving.
    fn gain_in(&self, span: &KeyRange) -> f64 {
        let from = &self.0[self.0.partition_point(|(key, _)| *key < span.start)..];
        let inside = from.iter().take_while(|(key, _)| span.contains(key.as_ref()));
        inside.map(|(_, gain)| gain).sum()
    }

    /// The shortest bound that leaves half of the gains before it, give or take `slack` of them.
    pub(super) fn median(&self, slack: f64) -> Option<Key> {
        let (all, mut before) = (self.gain_in(&KeyRange::all()), 0.0);
        let mut bounds = BTreeMap::new();
        for (pair, depth) in self.0.windows(2).zip(self.depths().into_iter().skip(1)) {
            before += pair[0].1;
            let off = (before / all - 0.5).abs();
            if off <= slack {
                // The bits of positive numbers sort like these.
                bounds.insert((depth, off.to_bits()), pair);
            }
        }
        let (_, pair) = bounds.pop_first()?;
        Some(bounds_between(&pair[0].0, &pair[1].0).1)
    }
}
