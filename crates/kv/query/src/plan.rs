//! Groups the keys of a commit by range, and chooses the home.
//!
//! R36: a write of a mirrored key goes to all of its mirrors. A check of one goes to the range of
//! the table's written rows, or else to another that takes part anyway.

use std::cmp::Reverse;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use meridian_rpc::KvError;
use meridian_rpc::error::KvResult;
use meridian_rpc::internal::{DeletedRange, ReadRange};
use meridian_rpc::shorten::ShortKey;
use meridian_types::mutation::{PATHS, Rule, is_broken};
use meridian_types::{
    Key, KeyRange, KeySet, KnownKeys, Mirror, RangeMap, RangeMapEntry, StreamId, TableKey, TxnId,
};
use smallvec::SmallVec;

use crate::counters::stable_hash;

/// What a transaction writes and checks in one range.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct RangePart {
    /// All keys of the range.
    pub(crate) keys: KeySet,
    /// The positions of the keys it writes there, among all of its written keys.
    written: SmallVec<Range<usize>, 1>,
    /// Whether it deletes a span with keys of the range.
    deletes_own: bool,
    /// The positions of the reads that overlap the range, among all of its reads.
    reads: Vec<usize>,
    /// Those of the reads that it checks as a mirror, in place of the key's own range.
    mirrored_reads: Vec<usize>,
    /// The parts of the deleted ranges there, and those that it mirrors.
    pub(crate) deleted: Vec<DeletedRange>,
    /// The written keys of other ranges that it mirrors.
    mirrored: Vec<Key>,
    /// R26: the other reads of the transaction's additions that it checks.
    pub(crate) addition_reads: Vec<Bytes>,
}

impl RangePart {
    fn is_written(&self) -> bool {
        !self.written.is_empty() || self.deletes_own
    }

    fn is_empty(&self) -> bool {
        let keys = self.keys.clone();
        *self
            == Self {
                keys,
                ..Self::default()
            }
    }

    fn writes(&self) -> usize {
        self.written.iter().map(Range::len).sum()
    }

    /// The written keys that it holds or mirrors, sorted. `all`: those from which the plan was
    /// made.
    pub(crate) fn written(&self, all: &[Key]) -> Vec<Bytes> {
        let own = self.written.iter().flat_map(|run| &all[run.clone()]);
        let mut keys = Vec::with_capacity(self.mirrored.len() + self.writes());
        keys.extend(self.mirrored.iter().chain(own).map(|key| key.0.clone()));
        if !self.mirrored.is_empty() {
            keys.sort();
        }
        keys
    }

    fn stands_in(&self) -> bool {
        !self.mirrored_reads.is_empty()
    }

    /// The reads to be checked there. `all`: those from which the plan was made.
    pub(crate) fn reads(&self, all: &[KeyRange]) -> Vec<ReadRange> {
        let own = self.reads.iter().filter_map(|at| self.keys.clip(&all[*at]));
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
    /// R26: every range gets its part of the transaction's additions.
    pub(crate) has_additions: bool,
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
        debug_assert!(written.is_sorted(), "the keys of a span must be neighbours");
        let mut plan = Self {
            map_version: map.version,
            has_additions: false,
            parts: Vec::with_capacity(1),
        };
        let mut rest = written;
        while let Some((key, later)) = rest.split_first() {
            let entry = map.lookup(key);
            let entry =
                entry.ok_or_else(|| KvError::unavailable(format!("no range holds key {}", ShortKey(key))))?;
            let first = written.len() - rest.len();
            let run = match entry.set.as_contiguous() {
                Some(keys) => later.partition_point(|key| keys.contains(key.as_ref())),
                None => later
                    .iter()
                    .take_while(|key| entry.set.contains(key.as_ref()))
                    .count(),
            };
            rest = &later[run..];
            plan.part_mut(entry).written.push(first..first + 1 + run);
        }
        let has_mirrors = !map.reshaping.mirroring.is_empty() && !is_broken(Rule::MirroredWrites);
        for entry in map.entries.iter().take_while(|_| !deleted.is_empty()) {
            let (own, mirror) = (&entry.set, map.mirror(entry).filter(|_| has_mirrors));
            let parts = KnownKeys { own, mirror }.parts_of(deleted);
            if !parts.is_empty() {
                let part = plan.part_mut(entry);
                part.deleted = parts.into_iter().map(DeletedRange::from).collect();
                part.deletes_own = deleted.iter().any(|span| own.overlaps(span));
            }
        }
        for key in written.iter().take_while(|_| has_mirrors) {
            for entry in map.mirrors_of(key) {
                plan.part_mut(entry).mirrored.push(key.clone());
            }
        }
        // Control keys come last, when it is known which ranges take part.
        let may_move = |read: &KeyRange| uses_mirrors && map.mirrors_of(&read.start).next().is_some();
        for (at, read) in reads.iter().enumerate().filter(|(_, read)| !may_move(read)) {
            plan.add_read(map, read, at);
        }
        for (at, read) in reads.iter().enumerate().filter(|(_, read)| may_move(read)) {
            let beside = writer_of_table(map, written, read).filter(|entry| mirrors(map, entry, read));
            let part = match beside {
                Some(entry) => Some(plan.part_mut(entry)),
                None => plan.stand_in(map, read),
            };
            match part {
                Some(part) => {
                    tracing::trace!(target: PATHS, path = "mirror-check");
                    part.mirrored_reads.push(at);
                }
                None => plan.add_read(map, read, at),
            }
        }
        Ok(plan)
    }

    /// R26: lets the ranges repeat additions, and groups the other reads that these depend on.
    pub(crate) fn add_additions(&mut self, map: &RangeMap, reads: &[Bytes], uses_mirrors: bool) {
        self.has_additions = true;
        let reads = reads.iter().cloned().map(Key);
        let may_move = |key: &Key| uses_mirrors && map.mirrors_of(key).next().is_some();
        for key in reads.clone().filter(|key| !may_move(key)) {
            self.add_addition_read(map, key);
        }
        for key in reads.filter(may_move) {
            match self.stand_in(map, &KeyRange::point(key.clone())) {
                Some(part) => part.addition_reads.push(key.0),
                None => self.add_addition_read(map, key),
            }
        }
    }

    /// Like [`Self::add_additions`], but changes nothing if a further range would take part.
    pub(crate) fn add_free_additions(&mut self, map: &RangeMap, reads: &[Bytes], uses_mirrors: bool) {
        let before = self.parts.len();
        self.add_additions(map, reads, uses_mirrors);
        if self.parts.len() > before {
            self.has_additions = false;
            self.parts.retain_mut(|(_, part)| {
                part.addition_reads.clear();
                !part.is_empty()
            });
        }
    }

    fn add_addition_read(&mut self, map: &RangeMap, key: Key) {
        match map.lookup(&key) {
            Some(entry) => self.part_mut(entry).addition_reads.push(key.0),
            None => self.has_additions = false,
        }
    }

    fn add_read(&mut self, map: &RangeMap, range: &KeyRange, at: usize) {
        for entry in map.overlapping(range) {
            self.part_mut(entry).reads.push(at);
        }
    }

    /// A part that can check the read, unless the read's own range takes part. A written one is
    /// preferred: the copy of a lock then either refuses the commit, or finds its writes.
    fn stand_in(&mut self, map: &RangeMap, read: &KeyRange) -> Option<&mut RangePart> {
        if self.find(map.lookup(&read.start)?.stream).is_ok() {
            return None;
        }
        let includes = |entry: &&RangeMapEntry| mirrors(map, entry, read);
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

    /// Lets this mirror alone check the read at a position. Returns whether it has not done so yet.
    pub(crate) fn move_read(&mut self, at: usize, mirror: &RangeMapEntry) -> bool {
        if self.part_mut(mirror).mirrored_reads.contains(&at) {
            return false;
        }
        self.parts.retain_mut(|(_, part)| {
            part.reads.retain(|read| *read != at);
            part.mirrored_reads.retain(|read| *read != at);
            !part.is_empty()
        });
        self.part_mut(mirror).mirrored_reads.push(at);
        true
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
                keys: range.set.clone(),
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

    /// The streams that an attempt asks. A home that is not written may have lost its part since it
    /// was chosen.
    pub(crate) fn asked_streams(&self, home: StreamId) -> impl Iterator<Item = StreamId> + '_ {
        self.others(home).map(|(stream, _)| stream).chain([home])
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

    /// Chooses the farthest range, so that the other votes arrive there together with the request.
    /// Among about equally far ones, it prefers a busy counter, and then the most writes.
    pub(crate) fn choose_home(
        &self,
        hints: &HomeHints,
        round_trip: impl Fn(StreamId) -> Duration,
    ) -> KvResult<StreamId> {
        let parts = self.parts.iter();
        let parts = parts.filter(|(_, part)| hints.may_be_unwritten || part.is_written());
        let mut streams = parts.clone().map(|(stream, _)| *stream);
        if let (Some(only), None) = (streams.next(), streams.next()) {
            return Ok(only);
        }
        if let Some(stream) = hints.busy.filter(|_| hints.is_saturated) {
            return Ok(stream);
        }
        let candidates: SmallVec<_, 4> = parts
            .map(|(stream, part)| (*stream, round_trip(*stream), part))
            .collect();
        let farthest = candidates.iter().map(|(_, delay, _)| *delay).max();
        let farthest = farthest.unwrap_or_default();
        let is_far = |delay: Duration| delay + delay / 4 + Duration::from_millis(1) >= farthest;
        let far = candidates.iter().filter(|(_, delay, _)| is_far(*delay));
        let chosen = far.max_by_key(|(stream, _, part)| {
            let lot = hints.txn.map(|txn| stable_hash((txn, stream)));
            (
                hints.busy == Some(*stream),
                part.is_written(),
                part.writes(),
                lot,
                Reverse(*stream),
            )
        });
        let (stream, _, part) =
            chosen.ok_or_else(|| KvError::internal("a commit without writes has no home"))?;
        if !part.is_written() {
            tracing::trace!(target: PATHS, path = "checked-home");
        }
        Ok(*stream)
    }
}

/// The range of the first written key in the table of a control key. If it checks the control keys
/// too, their checks spread like the rows.
fn writer_of_table<'a>(map: &'a RangeMap, written: &[Key], read: &KeyRange) -> Option<&'a RangeMapEntry> {
    let table = TableKey::parse(read.start.as_ref())?.table;
    let first = written.get(written.partition_point(|key| key.as_ref() < table))?;
    map.lookup(first).filter(|_| first.0.starts_with(table))
}

/// Whether the range can check these control keys in place of their own.
pub(crate) fn mirrors(map: &RangeMap, entry: &RangeMapEntry, read: &KeyRange) -> bool {
    map.mirror(entry).is_some_and(|mirror| mirror.includes(read))
}

/// What the choice of a home depends on, besides distances and writes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HomeHints {
    /// R22: the transaction has no copies, so any range that takes part can be its home.
    pub(crate) may_be_unwritten: bool,
    /// The range of its busiest counter.
    pub(crate) busy: Option<StreamId>,
    /// That counter matters more than distances.
    pub(crate) is_saturated: bool,
    /// Breaks ties, so that the records spread over the streams. Otherwise the lowest stream wins.
    pub(crate) txn: Option<TxnId>,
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
        assert_eq!(part(1).written[0], 0..2);
        assert_eq!(
            part(1).reads(&reads),
            [read("b", Some("c")), read("f", Some("g"))]
        );
        assert_eq!(part(2).written[0], 2..4);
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
        assert!(
            plan.choose_home(&HomeHints::default(), |_| Duration::ZERO)
                .is_ok(),
            "it is written"
        );
    }

    /// The home of a transaction that writes one key in range 1 and two in range 2, and checks 3.
    fn home(hints: HomeHints, delays: [u64; 3]) -> u64 {
        let reads = [range("x", None)];
        let plan = Plan::new(&map(), &keys(&["a", "g", "h"]), &[], &reads, true).unwrap();
        let delay = |stream: StreamId| Duration::from_millis(delays[usize::try_from(stream.0).unwrap() - 1]);
        plan.choose_home(&hints, delay).unwrap().0
    }

    #[test]
    fn the_home_is_the_farthest_range_that_is_allowed() {
        let written = HomeHints::default();
        assert_eq!(home(written, [60, 1, 90]), 1);
        assert_eq!(home(written, [1, 60, 90]), 2);
        // About equally far: the one with the most writes.
        assert_eq!(home(written, [60, 55, 0]), 2);
        assert_eq!(home(written, [0, 0, 0]), 2);
        let any = HomeHints {
            may_be_unwritten: true,
            ..written
        };
        assert_eq!(home(any, [1, 1, 60]), 3);
        assert_eq!(home(any, [55, 1, 60]), 1);
        assert!(Plan::default().choose_home(&any, |_| Duration::ZERO).is_err());
    }

    #[test]
    fn a_busy_counter_beats_writes_and_a_saturated_one_distances() {
        let busy = HomeHints {
            busy: Some(StreamId(1)),
            ..HomeHints::default()
        };
        assert_eq!(home(busy, [0, 0, 0]), 1);
        assert_eq!(home(busy, [0, 60, 0]), 2);
        assert_eq!(
            home(
                HomeHints {
                    is_saturated: true,
                    ..busy
                },
                [0, 60, 0]
            ),
            1
        );
    }

    #[test]
    fn ties_are_broken_evenly() {
        let plan = Plan::new(&map(), &keys(&["a", "g", "z"]), &[], &[], true).unwrap();
        let home = |txn| {
            let hints = HomeHints {
                txn,
                ..HomeHints::default()
            };
            plan.choose_home(&hints, |_| Duration::ZERO).unwrap().0
        };
        assert_eq!(home(None), 1);
        let homes = Vec::from_iter((0..900).map(|id| home(Some(TxnId(uuid::Uuid::from_u128(id))))));
        for stream in 1..=3 {
            let count = homes.iter().filter(|home| **home == stream).count();
            assert!((240..360).contains(&count), "{count} in stream {stream}");
        }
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
    fn the_other_reads_of_additions_go_to_their_ranges_or_to_mirrors() {
        let (fence, row) = (in_table(b"\0\0").0, in_table(b"\0\0\0\x01q").0);
        let mut plan = Plan::new(&split_table(), &[in_table(b"\0\0\0\x01h")], &[], &[], true).unwrap();
        plan.add_additions(&split_table(), &[fence.clone(), row.clone()], true);
        assert_eq!(streams(&plan), [2, 3]);
        let reads = |stream| plan.part(StreamId(stream)).unwrap().addition_reads.clone();
        assert_eq!([2, 3].map(reads), [[fence], [row]]);
    }

    #[test]
    fn free_additions_ask_no_further_range() {
        let (map, fence) = (split_table(), in_table(b"\0\0").0);
        let alone = Plan::new(&map, &[in_table(b"\0\0\0\x01h")], &[], &[], true).unwrap();
        let mut plan = alone.clone();
        plan.add_free_additions(&map, &[fence.clone(), in_table(b"\0\0\0\x01q").0], true);
        assert_eq!(plan, alone);
        plan.add_free_additions(&map, &[fence], true);
        assert!(plan.has_additions);
        assert_eq!(streams(&plan), [2]);
    }

    #[test]
    fn a_home_whose_only_check_has_moved_is_still_asked() {
        let (map, reads) = (split_table(), [KeyRange::point(in_table(b""))]);
        let mut plan = Plan::new(&map, &[in_table(b"\0\0\0\x01h")], &[], &reads, false).unwrap();
        assert_eq!(streams(&plan), [1, 2]);
        assert!(plan.move_read(0, &map.entries[1]));
        assert_eq!(streams(&plan), [2]);
        assert_eq!(
            Vec::from_iter(plan.asked_streams(StreamId(1))),
            [2, 1].map(StreamId)
        );
    }

    #[test]
    fn a_mirror_that_is_only_read_leaves_the_check_to_a_written_one() {
        let reads = [in_table(b""), in_table(b"\0\0\0\x01h")].map(KeyRange::point);
        let plan = Plan::new(&split_table(), &[in_table(b"\0\0\0\x01q")], &[], &reads, true).unwrap();
        let stands_in = |stream| plan.part(StreamId(stream)).unwrap().stands_in();
        assert_eq!([2, 3].map(stands_in), [false, true]);
    }

    #[test]
    fn a_written_mirror_checks_although_the_first_range_takes_part() {
        let reads = [KeyRange::point(in_table(b""))];
        let checker = |row: &[u8]| {
            let written = ["other".into(), in_table(row)];
            let plan = Plan::new(&split_table(), &written, &[], &reads, true).unwrap();
            let checks = |stream: &u64| !plan.part(StreamId(*stream)).unwrap().reads(&reads).is_empty();
            Vec::from_iter(streams(&plan).into_iter().filter(checks))
        };
        assert_eq!(checker(b"\0\0\0\x01a"), [1]);
        assert_eq!(checker(b"\0\0\0\x01q"), [3]);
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
