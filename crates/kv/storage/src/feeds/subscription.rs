//! Decides what to ask of each journal group. No I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_rpc::convert::range_to_bytes;
use meridian_rpc::internal::FeedFilter;
use meridian_rpc::journals::{JournalNodes, by_group};
use meridian_types::{GroupId, KeyRange, Lsn, NodeName, RangeMap, StreamId};
use tokio::time::Instant;

use crate::intake::OwnerAnswer;

/// A stream stays urgent for at least so long after its last use. Each change reopens a feed.
pub(crate) const URGENT_FOR: Duration = Duration::from_secs(30);

/// What the feed of one group delivers.
#[derive(Debug, PartialEq)]
pub(super) struct Subscription {
    pub group: GroupId,
    /// The nearest first.
    pub journals: Vec<NodeName>,
    /// Sorted.
    pub streams: Vec<StreamId>,
    /// Whether other groups have streams too.
    pub is_partial: bool,
    pub filter: Option<FeedFilter>,
}

impl Subscription {
    /// One for each group with streams. `keys`: those to filter by.
    pub fn all(
        map: &RangeMap,
        nodes: &JournalNodes,
        keys: Option<&KeyRange>,
        urgent: &UrgentStreams,
    ) -> Vec<Self> {
        let groups = by_group(map, map.streams());
        let is_partial = groups.len() > 1;
        let filter = |keys: &KeyRange, streams: &[StreamId]| {
            let (start, end) = range_to_bytes(keys.clone());
            let ranges = map
                .overlapping(keys)
                .filter(|range| streams.contains(&range.stream));
            let urgent = streams.iter().filter(|stream| urgent.has(**stream));
            FeedFilter {
                start,
                end,
                ranges: ranges.map(|range| range.id.0).collect(),
                urgent_streams: urgent.map(|stream| stream.0).collect(),
            }
        };
        let subscription = |(group, streams): (GroupId, Vec<StreamId>)| Self {
            group,
            journals: nodes.of_group(map, group),
            filter: keys.map(|keys| filter(keys, &streams)),
            streams,
            is_partial,
        };
        groups.into_iter().map(subscription).collect()
    }

    pub fn has(&self, stream: StreamId) -> bool {
        self.streams.binary_search(&stream).is_ok()
    }
}

/// The streams whose positions reads wait for, even where the entries write other keys (R37).
///
/// They are learnt from the closed timestamps that owners answer with, because these depend on any
/// stream that was the home of a commit across ranges. A range that is read asks its owner every
/// second.
#[derive(Default)]
pub(crate) struct UrgentStreams {
    /// The highest entry of each stream that an answer has named.
    named: BTreeMap<StreamId, Lsn>,
    /// When each urgent stream was last used.
    used: BTreeMap<StreamId, Instant>,
}

impl UrgentStreams {
    /// Notes an answer. `taken`: how far a stream was fed. Returns whether one has become urgent.
    pub fn note(&mut self, answer: &OwnerAnswer, taken: impl Fn(StreamId) -> Lsn, now: Instant) -> bool {
        let count = self.used.len();
        self.used.insert(answer.stream, now);
        for after in &answer.closed_ts.after {
            let (stream, lsn) = (StreamId(after.stream), Lsn(after.lsn));
            let named = self.named.entry(stream).or_default();
            if lsn <= *named {
                continue;
            }
            *named = lsn;
            if self.has(stream) || taken(stream) < lsn {
                self.used.insert(stream, now);
            }
        }
        self.used.len() > count
    }

    /// Forgets the streams that are no longer used. Returns whether there were any.
    pub fn expire(&mut self, now: Instant) -> bool {
        let count = self.used.len();
        self.used.retain(|_, used| now - *used < URGENT_FOR);
        self.used.len() < count
    }

    pub fn is_empty(&self) -> bool {
        self.used.is_empty()
    }

    fn has(&self, stream: StreamId) -> bool {
        self.used.contains_key(&stream)
    }
}

#[cfg(test)]
mod tests {
    use meridian_rpc::internal::{Closure, StreamLsn};
    use meridian_types::{Key, StreamGroup};

    use super::*;

    fn answer(stream: u64, after: &[(u64, u64)]) -> OwnerAnswer {
        let after = after.iter().map(|&(stream, lsn)| StreamLsn { stream, lsn });
        OwnerAnswer {
            stream: StreamId(stream),
            closed_ts: Closure {
                after: after.collect(),
                ..Closure::default()
            },
            in_flight: None,
        }
    }

    #[test]
    fn each_group_is_asked_for_its_streams_and_the_closed_timestamps_of_the_keys() {
        let mut map = RangeMap::divided(["g", "p"].map(Key::from), |_| Vec::new());
        let nodes = JournalNodes::seen_from("s".into(), String::new(), vec!["j0".into()]);
        let mut urgent = UrgentStreams::default();
        let [whole] = &Subscription::all(&map, &nodes, None, &urgent)[..] else {
            panic!("not one feed")
        };
        assert_eq!(
            (whole.streams.len(), whole.is_partial, &whole.filter),
            (3, false, &None)
        );

        map.journal.groups = [0, 1]
            .map(|id| (GroupId(id), [NodeName(format!("j{id}"))].into()))
            .into();
        let mut place = |stream, group, moving_to| {
            map.journal
                .streams
                .insert(StreamId(stream), StreamGroup { group, moving_to });
        };
        place(1, GroupId(0), Some(GroupId(1)));
        place(2, GroupId(1), None);
        urgent.note(&answer(2, &[]), |_| Lsn(0), Instant::now());
        let keys = KeyRange::new("h".into(), "q".into());
        let all = Subscription::all(&map, &nodes, Some(&keys), &urgent);
        let shown = all.iter().map(|feed| {
            let filter = feed.filter.as_ref().unwrap();
            let streams: Vec<u64> = feed.streams.iter().map(|stream| stream.0).collect();
            format!(
                "{} {streams:?} {:?} {:?}",
                feed.journals[0], filter.ranges, filter.urgent_streams
            )
        });
        assert_eq!(shown.collect::<Vec<_>>(), ["j0 [1, 3] [3] []", "j1 [2] [2] [2]"]);
        assert!(all.iter().all(|feed| feed.is_partial));
    }

    #[test]
    fn a_stream_is_urgent_from_the_first_wait_while_closed_timestamps_name_new_entries() {
        let (mut urgent, began) = (UrgentStreams::default(), Instant::now());
        let taken = |_| Lsn(5);
        assert!(urgent.note(&answer(1, &[(2, 6), (3, 6), (4, 5)]), taken, began));
        assert!(!urgent.has(StreamId(4)), "nothing waits for it");
        let later = began + URGENT_FOR / 2;
        assert!(!urgent.note(&answer(1, &[(2, 7), (3, 6)]), |_| Lsn(9), later));
        assert!(urgent.expire(began + URGENT_FOR));
        assert_eq!(
            [1, 2, 3].map(|stream| urgent.has(StreamId(stream))),
            [true, true, false]
        );
        assert!(urgent.expire(later + URGENT_FOR) && urgent.is_empty());
    }
}
