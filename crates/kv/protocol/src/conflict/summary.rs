//! A coarse record of the writes that no longer fit into memory: a few spans of keys, each with its
//! newest timestamp. With it, heavy writing in one place does not fail long transactions elsewhere.
//!
//! A handover does not send the summary, so the successor's `window_low` holds for all keys.
//!
//! Invariant: every key that was added lies in a span whose timestamp is at least the key's, unless
//! [`Summary::add`] has returned such a timestamp. Spans never shrink, so a refusal is final.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use meridian_types::{Key, KeyRange, Timestamp, limits};

/// One commit takes about this fraction of the spans at most.
const SHARE_OF_A_COMMIT: usize = 4;

#[derive(Clone, Debug, Hash)]
struct Span {
    first: Key,
    newest: Timestamp,
}

/// Disjoint spans by their last keys.
#[derive(Clone, Debug, Hash)]
pub(super) struct Summary {
    spans: BTreeMap<Key, Span>,
    max_spans: usize,
    newest: Timestamp,
}

impl Summary {
    pub(super) fn new(max_spans: usize) -> Self {
        Self {
            spans: BTreeMap::new(),
            max_spans,
            newest: Timestamp::ZERO,
        }
    }

    /// The newest timestamp that was added.
    pub(super) fn newest(&self) -> Timestamp {
        self.newest
    }

    /// Adds a write. Returns the timestamp up to which writes were dropped to make room.
    #[must_use]
    pub(super) fn add(&mut self, key: Key, at: Timestamp) -> Timestamp {
        self.add_span(key.clone(), key, at)
    }

    /// Adds the writes of one commit, in ascending order, as a few spans. These end where
    /// neighbours have the shortest common prefix, as in [`Self::join_nearest`].
    #[must_use]
    pub(super) fn add_sorted(&mut self, keys: &[&[u8]], at: Timestamp) -> Timestamp {
        let common = |pair: &[&[u8]]| pair[0].iter().zip(pair[1]).take_while(|(a, b)| a == b).count();
        let mut gaps: Vec<(usize, usize)> = keys.windows(2).map(common).zip(1..).collect();
        let limit = self.max_spans / SHARE_OF_A_COMMIT;
        if gaps.len() > limit {
            gaps.select_nth_unstable(limit);
            let (joined, _) = gaps[limit];
            gaps.truncate(limit);
            // Serial keys have far more equal gaps than fit, and no row lies in any of them.
            gaps.retain(|&(common, end)| common < joined || !are_consecutive(keys[end - 1], keys[end]));
        }
        let mut ends: Vec<usize> = gaps.into_iter().map(|(_, end)| end).collect();
        ends.push(keys.len());
        ends.sort_unstable();
        let (mut start, mut dropped) = (0, Timestamp::ZERO);
        for end in ends.into_iter().filter(|end| *end > 0) {
            dropped = dropped.max(self.add_span(keys[start].into(), keys[end - 1].into(), at));
            start = end;
        }
        dropped
    }

    fn add_span(&mut self, first: Key, mut last: Key, at: Timestamp) -> Timestamp {
        self.newest = self.newest.max(at);
        let mut joined = Span { first, newest: at };
        loop {
            let mut later = self.spans.range_mut::<Key, _>(&joined.first..);
            let Some((end, span)) = later.next().filter(|(_, span)| span.first <= last) else {
                break;
            };
            joined.newest = joined.newest.max(span.newest);
            if span.first <= joined.first && last <= *end {
                span.newest = joined.newest;
                return Timestamp::ZERO;
            }
            let end = end.clone();
            joined.first = joined.first.min(span.first.clone());
            self.spans.remove(&end);
            last = last.max(end);
        }
        self.spans.insert(last, joined);
        if self.spans.len() <= self.max_spans {
            return Timestamp::ZERO;
        }
        let expired = self.newest.saturating_sub(limits::OUTCOME_RETENTION);
        self.spans.retain(|_, span| span.newest > expired);
        self.join_nearest();
        expired
    }

    /// Whether the key may have been written after `start`.
    pub(super) fn may_hold(&self, key: &Key, start: Timestamp) -> bool {
        let next = self.spans_from(key).next();
        next.is_some_and(|span| span.first <= *key && span.newest > start)
    }

    /// Whether a key of the range may have been written after `start`.
    pub(super) fn may_overlap(&self, range: &KeyRange, start: Timestamp) -> bool {
        self.spans_from(&range.start)
            .take_while(|span| range.end.as_ref().is_none_or(|end| span.first < *end))
            .any(|span| span.newest > start)
    }

    /// No key of the range was written after this.
    pub(super) fn newest_in(&self, range: &KeyRange) -> Timestamp {
        self.spans_from(&range.start)
            .take_while(|span| range.end.as_ref().is_none_or(|end| span.first < *end))
            .fold(Timestamp::ZERO, |newest, span| newest.max(span.newest))
    }

    fn spans_from(&self, key: &Key) -> impl Iterator<Item = &Span> {
        self.spans
            .range::<Key, _>((Included(key), Unbounded))
            .map(|(_, span)| span)
    }

    /// Frees half of the room. Neighbours with the longest common prefix are joined first, so the
    /// rows of a table become one span before it reaches into other tables.
    fn join_nearest(&mut self) {
        let neighbours = self.spans.keys().zip(self.spans.iter().skip(1));
        let mut gaps: Vec<_> = neighbours
            .map(|(left, (right, span))| (left.common_prefix_len(&span.first), left.clone(), right.clone()))
            .collect();
        gaps.sort_by_key(|(common, ..)| Reverse(*common));
        gaps.truncate(self.spans.len().saturating_sub(self.max_spans / 2));
        // From left to right, so that the right span of each gap still exists.
        gaps.sort_by(|a, b| a.1.cmp(&b.1));
        for (_, left, right) in gaps {
            if let (Some(left), Some(right)) = (self.spans.remove(&left), self.spans.get_mut(&right)) {
                right.first = left.first;
                right.newest = right.newest.max(left.newest);
            }
        }
    }
}

/// Whether the keys differ only by one in their last byte.
fn are_consecutive(key: &[u8], next: &[u8]) -> bool {
    let both = key.split_last().zip(next.split_last());
    both.is_some_and(|((a, stem), (b, other))| a.checked_add(1) == Some(*b) && stem == other)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MINUTE: u64 = 60_000_000_000;

    #[test]
    fn a_load_stays_apart_from_other_keys() {
        let mut summary = Summary::new(16);
        let _ = summary.add("catalog".into(), Timestamp(1));
        for row in 0..10_000_u64 {
            for key in [format!("t1/{row:06}"), format!("t3/{:06}", row * 7_919 % 10_000)] {
                assert_eq!(
                    summary.add(key.as_str().into(), Timestamp(10 + row)),
                    Timestamp::ZERO
                );
            }
        }
        assert!(!summary.may_hold(&"catalog".into(), Timestamp(1)));
        assert!(!summary.may_overlap(&KeyRange::prefix("t2/".into()), Timestamp(1)));
        assert!(summary.may_overlap(&KeyRange::prefix("t3/".into()), Timestamp(1)));
    }

    #[test]
    fn serial_keys_take_few_spans() {
        for (step, spans) in [(1, 4), (2, 129)] {
            let keys: Vec<_> = (0..1_024_u16).step_by(step).map(u16::to_be_bytes).collect();
            let keys: Vec<&[u8]> = keys.iter().map(|key| &key[..]).collect();
            let mut summary = Summary::new(512);
            let _ = summary.add_sorted(&keys, Timestamp(2));
            assert_eq!(summary.spans.len(), spans);
            assert!(
                keys.iter()
                    .all(|key| summary.may_hold(&Key::from(*key), Timestamp(1)))
            );
        }
    }

    proptest! {
        #[test]
        fn no_write_is_missed(
            max_spans in 1..12_usize,
            writes in prop::collection::vec((prop::collection::vec(0..3_u8, 1..5), 1..15 * MINUTE), 1..80),
        ) {
            let mut summary = Summary::new(max_spans);
            let mut dropped = Timestamp::ZERO;
            for (count, (key, at)) in writes.iter().enumerate() {
                dropped = dropped.max(summary.add(key.as_slice().into(), Timestamp(*at)));
                prop_assert!(summary.spans.len() <= max_spans);
                for (key, at) in writes[..=count].iter().filter(|(_, at)| *at > dropped.0) {
                    let (key, start) = (Key::from(key.as_slice()), Timestamp(at - 1));
                    prop_assert!(summary.may_hold(&key, start));
                    prop_assert!(summary.may_overlap(&KeyRange::prefix(key.0[..1].into()), start));
                    prop_assert!(summary.may_overlap(&KeyRange::point(key), start));
                }
            }
        }
    }
}
