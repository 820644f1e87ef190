//! Groups the keys of a commit by range, and chooses the home.
//!
//! R36: a write of a mirrored key goes to all of its mirrors. A check of one goes to a mirror that
//! takes part anyway, unless the key's own range does.

use std::ops::Range;
use std::time::Duration;

use meridian_rpc::KvError;
use meridian_rpc::error::KvResult;
use meridian_rpc::internal::{DeletedRange, ReadRange};
use meridian_rpc::shorten::ShortKey;
use meridian_types::mutation::{PATHS, Rule, is_broken};
use meridian_types::{Key, KeyRange, KnownKeys, Mirror, RangeMap, RangeMapEntry, StreamId};

/// What a transaction writes and checks in one range.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct RangePart {
    /// All keys of the range.
    pub(crate) keys: KeyRange,
    /// The positions of the keys it writes there, among all of its written keys.
    pub(crate) written: Range<usize>,
    /// The positions of the reads that overlap the range, among all of its reads.
    reads: Vec<usize>,
    /// Those of the reads that it checks as a mirror, in place of a range that does not take part.
    mirrored_reads: Vec<usize>,
    /// The parts of the deleted ranges there, and those that it mirrors.
    pub(crate) deleted: Vec<DeletedRange>,
    /// The written keys of other ranges that it mirrors.
    pub(crate) mirrored: Vec<Key>,
}

impl RangePart {
    fn is_written(&self) -> bool {
        !self.written.is_empty() || self.deleted.iter().any(|part| part.start >= self.keys.start.0)
    }

    fn stands_in(&self) -> bool {
        !self.mirrored_reads.is_empty()
    }

    /// The reads to be checked there. `all`: those from which the plan was made.
    pub(crate) fn reads(&self, all: &[KeyRange]) -> Vec<ReadRange> {
        let own = self
            .reads
            .iter()
            .filter_map(|at| self.keys.intersection(&all[*at]));
        let mirrored = self.mirrored_reads.iter().map(|at| all[*at].clone());
        let mut reads = Vec::with_capacity(self.reads.len() + self.mirrored_reads.len());
        reads.extend(own.chain(mirrored).map(ReadRange::from));
        reads
    }

    /// The keys that it checks.
    pub(crate) fn checked_keys(&self) -> KnownKeys<'_> {
        KnownKeys {
            own: &self.keys,
            mirror: self.stands_in().then(|| Mirror::of(&self.keys)).flatten(),
        }
    }
}

/// The keys of a transaction, grouped by the stream that orders them.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Plan {
    /// The version of the range map used for grouping.
    pub(crate) map_version: u64,
    /// In the order of the streams. Most transactions have one.
    parts: Vec<(StreamId, RangePart)>,
}

impl Plan {
    /// Groups keys and ranges by the ranges of the map. `written` must be sorted. Without
    /// `uses_mirrors`, every key is checked in its own range.
    pub(crate) fn new(
        map: &RangeMap,
        written: &[Key],
        deleted: &[KeyRange],
        reads: &[KeyRange],
        uses_mirrors: bool,
    ) -> KvResult<Self> {
        debug_assert!(written.is_sorted(), "the keys of a range must be neighbours");
        let mut plan = Self {
            map_version: map.version,
            parts: Vec::with_capacity(1),
        };
        let mut rest = written;
        while let Some((key, later)) = rest.split_first() {
            let entry = map.lookup(key);
            let entry =
                entry.ok_or_else(|| KvError::unavailable(format!("no range holds key {}", ShortKey(key))))?;
            let first = written.len() - rest.len();
            rest = &later[later.partition_point(|key| entry.keys.contains(key.as_ref()))..];
            plan.part_mut(entry).written = first..written.len() - rest.len();
        }
        for range in deleted {
            for entry in map.overlapping(range) {
                if let Some(part) = entry.keys.intersection(range) {
                    plan.part_mut(entry).deleted.push(part.into());
                }
            }
        }
        let has_mirrors = !map.reshaping.mirroring.is_empty();
        if has_mirrors && !is_broken(Rule::MirroredWrites) {
            plan.add_mirrored_writes(map, written, deleted);
        }
        // Control keys come last, when it is known which ranges take part.
        let may_move = |read: &KeyRange| uses_mirrors && map.mirrors_of(&read.start).next().is_some();
        for (at, read) in reads.iter().enumerate().filter(|(_, read)| !may_move(read)) {
            plan.add_read(map, read, at);
        }
        for (at, read) in reads.iter().enumerate().filter(|(_, read)| may_move(read)) {
            match plan.stand_in(map, read) {
                Some(part) => {
                    tracing::trace!(target: PATHS, path = "mirror-check");
                    part.mirrored_reads.push(at);
                }
                None => plan.add_read(map, read, at),
            }
        }
        Ok(plan)
    }

    fn add_read(&mut self, map: &RangeMap, range: &KeyRange, at: usize) {
        for entry in map.overlapping(range) {
            self.part_mut(entry).reads.push(at);
        }
    }

    fn add_mirrored_writes(&mut self, map: &RangeMap, written: &[Key], deleted: &[KeyRange]) {
        for key in written {
            for entry in map.mirrors_of(key) {
                self.part_mut(entry).mirrored.push(key.clone());
            }
        }
        for entry in map.entries.iter().take_while(|_| !deleted.is_empty()) {
            let parts = map.mirror(entry).map(|mirror| mirror.parts_of(deleted));
            for part in parts.into_iter().flatten() {
                self.part_mut(entry).deleted.push(part.into());
            }
        }
    }

    /// A part that can check the read, unless the read's own range takes part. A written one is
    /// preferred: the copy of a lock then either refuses the commit, or finds its writes.
    fn stand_in(&mut self, map: &RangeMap, read: &KeyRange) -> Option<&mut RangePart> {
        if self.find(map.lookup(&read.start)?.stream).is_ok() {
            return None;
        }
        let includes = |entry: &&RangeMapEntry| map.mirror(entry).is_some_and(|mirror| mirror.includes(read));
        let index = {
            let mirrors = map.mirrors_of(&read.start).filter(includes);
            let mut parts = mirrors
                .filter_map(|entry| self.find(entry.stream).ok())
                .peekable();
            let first = *parts.peek()?;
            parts
                .find(|index| self.parts[*index].1.is_written())
                .unwrap_or(first)
        };
        Some(&mut self.parts[index].1)
    }

    /// Whether a mirror checks this key.
    pub(crate) fn checks_at_mirror(&self, key: &Key) -> bool {
        let mut parts = self.parts.iter();
        parts.any(|(_, part)| part.checked_keys().mirrors(key.as_ref()))
    }

    /// Adds the part if it is missing.
    fn part_mut(&mut self, range: &RangeMapEntry) -> &mut RangePart {
        let index = self.find(range.stream).unwrap_or_else(|index| {
            let part = RangePart {
                keys: range.keys.clone(),
                ..RangePart::default()
            };
            self.parts.insert(index, (range.stream, part));
            index
        });
        &mut self.parts[index].1
    }

    fn find(&self, stream: StreamId) -> Result<usize, usize> {
        self.parts.binary_search_by_key(&stream, |(stream, _)| *stream)
    }

    /// The streams that the transaction touches.
    pub(crate) fn streams(&self) -> impl Iterator<Item = StreamId> + '_ {
        self.parts.iter().map(|(stream, _)| *stream)
    }

    /// The streams that it writes. One of them is the home of each copy of the transaction.
    pub(crate) fn written_streams(&self) -> Vec<StreamId> {
        let written = self.parts.iter().filter(|(_, part)| part.is_written());
        written.map(|(stream, _)| *stream).collect()
    }

    /// Whether the transaction touches no range besides the home.
    pub(crate) fn is_single_range(&self, home: StreamId) -> bool {
        self.others(home).next().is_none()
    }

    /// The part in one stream's range.
    pub(crate) fn part(&self, stream: StreamId) -> Option<&RangePart> {
        Some(&self.parts.get(self.find(stream).ok()?)?.1)
    }

    /// The parts in all ranges besides the home.
    pub(crate) fn others(&self, home: StreamId) -> impl Iterator<Item = (StreamId, &RangePart)> {
        let others = self.parts.iter().filter(move |(stream, _)| *stream != home);
        others.map(|(stream, part)| (*stream, part))
    }

    /// Chooses the farthest range that the transaction writes, so that the other votes arrive there
    /// together with the request. Among about equally far ranges, chooses the one with the most
    /// writes.
    pub(crate) fn choose_home(&self, round_trip: impl Fn(StreamId) -> Duration) -> KvResult<StreamId> {
        let written = self.parts.iter().filter(|(_, part)| part.is_written());
        let mut streams = written.clone().map(|(stream, _)| *stream);
        if let (Some(only), None) = (streams.next(), streams.next()) {
            return Ok(only);
        }
        let candidates: Vec<_> = written
            .map(|(stream, part)| (*stream, round_trip(*stream), part.written.len()))
            .collect();
        let farthest = candidates.iter().map(|(_, delay, _)| *delay).max();
        let farthest = farthest.unwrap_or_default();
        let is_far = |delay: Duration| delay + delay / 4 + Duration::from_millis(1) >= farthest;
        let far = candidates.iter().filter(|(_, delay, _)| is_far(*delay));
        let chosen = far.max_by_key(|(stream, _, writes)| (*writes, std::cmp::Reverse(*stream)));
        match chosen {
            Some((stream, ..)) => Ok(*stream),
            None => Err(KvError::internal("a commit without writes has no home")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map() -> RangeMap {
        RangeMap::divided(["g", "p"].map(Key::from), |_| Vec::new())
    }

    fn keys(keys: &[&str]) -> Vec<Key> {
        keys.iter().map(|key| Key::from(*key)).collect()
    }

    fn range(start: &str, end: Option<&str>) -> KeyRange {
        KeyRange {
            start: start.into(),
            end: end.map(Key::from),
        }
    }

    #[test]
    fn keys_and_reads_are_grouped_by_the_ranges_of_the_map() {
        let reads = [range("b", Some("c")), range("f", Some("p")), range("x", None)];
        let plan = Plan::new(&map(), &keys(&["a", "fz", "g", "o"]), &[], &reads, true).unwrap();
        let part = |stream| plan.part(StreamId(stream)).unwrap();
        let read = |start, end| ReadRange::from(range(start, end));
        assert_eq!(part(1).written, 0..2);
        assert_eq!(
            part(1).reads(&reads),
            [read("b", Some("c")), read("f", Some("g"))]
        );
        assert_eq!(part(2).written, 2..4);
        assert_eq!(part(2).reads(&reads), [read("g", Some("p"))]);
        assert!(part(3).written.is_empty());
        assert_eq!(part(3).reads(&reads), [read("x", None)]);
        let others: Vec<u64> = plan.others(StreamId(2)).map(|(stream, _)| stream.0).collect();
        assert_eq!(others, [1, 3]);
    }

    #[test]
    fn a_deleted_range_is_split_at_the_borders_of_the_map() {
        let deleted = [range("f", Some("q"))];
        let plan = Plan::new(&map(), &[], &deleted, &[], true).unwrap();
        let part = |stream| plan.part(StreamId(stream)).unwrap().deleted.clone();
        let deleted = |start, end| vec![DeletedRange::from(range(start, Some(end)))];
        assert_eq!(
            (part(1), part(2), part(3)),
            (deleted("f", "g"), deleted("g", "p"), deleted("p", "q"))
        );
        assert!(plan.choose_home(|_| Duration::ZERO).is_ok(), "it is written");
    }

    #[test]
    fn the_home_is_the_farthest_written_range() {
        let reads = [range("x", None)];
        let plan = Plan::new(&map(), &keys(&["a", "g", "h"]), &[], &reads, true).unwrap();
        let home = |delays: [u64; 3]| {
            let delay = |stream: StreamId| {
                let index = usize::try_from(stream.0).unwrap() - 1;
                Duration::from_millis(delays[index])
            };
            plan.choose_home(delay).unwrap().0
        };
        // A range that is only read cannot be the home, however far it is.
        assert_eq!(home([60, 1, 90]), 1);
        assert_eq!(home([1, 60, 90]), 2);
        // About equally far: the one with the most writes.
        assert_eq!(home([60, 55, 0]), 2);
        assert_eq!(home([0, 0, 0]), 2);
        let even = Plan::new(&map(), &keys(&["a", "z"]), &[], &[], true).unwrap();
        assert_eq!(even.choose_home(|_| Duration::ZERO).unwrap(), StreamId(1));
        assert!(Plan::default().choose_home(|_| Duration::ZERO).is_err());
    }

    fn in_table(rest: &[u8]) -> Key {
        [&b"\xffSt\0\0\x40\0"[..], rest].concat().into()
    }

    /// The first range has the table's control keys. The others begin at the rows g and p.
    fn split_table() -> RangeMap {
        let borders = [b"\0\0\0\x01g", b"\0\0\0\x01p"].map(|row| in_table(row));
        let mut map = RangeMap::divided(borders, |_| Vec::new());
        map.reshaping.mirroring = [StreamId(2), StreamId(3)].into();
        map
    }

    fn streams(plan: &Plan) -> Vec<u64> {
        plan.streams().map(|stream| stream.0).collect()
    }

    #[test]
    fn control_keys_are_checked_where_the_row_is_written() {
        let markers = KeyRange::new(in_table(b"\0\0\0\0sh"), in_table(b"\0\0\0\0sh\x02"));
        let (version, fence) = (in_table(b""), in_table(b"\0\0"));
        let reads = [KeyRange::point(version.clone()), KeyRange::point(fence), markers];
        let row = [in_table(b"\0\0\0\x01h")];
        let plan = Plan::new(&split_table(), &row, &[], &reads, true).unwrap();
        assert_eq!(streams(&plan), [2]);
        assert_eq!(plan.part(StreamId(2)).unwrap().reads(&reads).len(), 3);
        assert!(plan.checks_at_mirror(&version));

        let mut unaware = split_table();
        unaware.reshaping.mirroring.remove(&StreamId(2));
        for (map, uses_mirrors) in [(split_table(), false), (unaware, true)] {
            let plan = Plan::new(&map, &row, &[], &reads, uses_mirrors).unwrap();
            assert_eq!(streams(&plan), [1, 2]);
            assert!(!plan.checks_at_mirror(&version));
        }
    }

    #[test]
    fn a_mirror_that_is_only_read_leaves_the_check_to_a_written_one() {
        let reads = [in_table(b""), in_table(b"\0\0\0\x01h")].map(KeyRange::point);
        let plan = Plan::new(&split_table(), &[in_table(b"\0\0\0\x01q")], &[], &reads, true).unwrap();
        let stands_in = |stream| plan.part(StreamId(stream)).unwrap().stands_in();
        assert_eq!([2, 3].map(stands_in), [false, true]);
    }

    #[test]
    fn a_write_of_a_control_key_reaches_its_mirrors_which_are_no_homes() {
        let version = in_table(b"");
        let keys = [version.clone()];
        let written = Plan::new(&split_table(), &keys, &[], &[], true).unwrap();
        assert_eq!(written.part(StreamId(3)).unwrap().mirrored, keys);
        let deleted = Plan::new(&split_table(), &[], &[KeyRange::point(version)], &[], true).unwrap();
        for plan in [written, deleted] {
            assert_eq!(streams(&plan), [1, 2, 3]);
            assert_eq!(plan.written_streams(), [StreamId(1)]);
        }
        let marker = [in_table(b"\0\0\0\0sq\0marker")];
        let plan = Plan::new(&split_table(), &marker, &[], &[], true).unwrap();
        assert_eq!(streams(&plan), [1, 3]);
    }
}
