//! Decides which part of the log can be trimmed. No I/O. Each node trims its own log; the nodes
//! need not agree.
//!
//! ```text
//! per stream: trim_limit ── the last entry that can go      per node: choose ── the last segment that can go
//! ```
//!
//! An entry can go if all of these hold:
//!
//! 1. Every replica of every shard has it in a checkpoint. After a restart that is unknown until
//!    the node knows the members (R30), and all replicas have reported again.
//! 2. It lies before the last commit that is older than `trim_min_age_ms`; with an archive, such a
//!    lease counts too. A new owner reads the outcomes of transactions from the log.
//! 3. It lies before the newest committed `Opened` or `Lease` record, and before `Sealed`.
//! 4. It is archived, if there is an archive, or the log exceeds `archive_hold_bytes`. After a
//!    restart, the node waits for the archivers to say so.
//! 5. Every replication slot has confirmed it, or the log exceeds `slot_hold_bytes` even without
//!    the earlier segments. In a cluster with SQL nodes, one of them must have said so.
//!
//! The meta stream is trimmed up to its newest committed range map instead.
//!
//! Whole segments go at a time, and what is still needed of them is copied to the base file. They
//! stay for now if that is more than half of what would be freed, or over [`MAX_COPIED_BYTES`].
//!
//! The base file is only replaced together with a completed segment, and an idle log completes
//! none. So if no segment can go although most of the log is garbage, the active one is rolled.

use std::collections::BTreeMap;

use meridian_types::Lsn;
use meridian_types::mutation::{Rule, is_broken};

use crate::wal::{Location, LogEnd};

/// The limit on bytes that one trimming copies to the base file.
pub const MAX_COPIED_BYTES: u64 = 64 << 20;
/// Copying one part in this many of a segment costs less than keeping the segment for it.
const CHEAP_PART: u64 = 64;
/// An upper bound on what a base file holds for a stream besides entries. If that counted as
/// garbage, a log with many streams would roll for ever.
const STREAM_BYTES: u64 = 512;
/// Room for the next segment and the side files of a trimming, with a margin.
const ROLL_ROOM_BYTES: u64 = 1 << 20;
/// The limit on bytes that one trimming frees.
pub const MAX_FREED_BYTES: u64 = 4 << 30;

/// What decides how far a stream can be trimmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrimState {
    /// Whether it is the meta stream, which storage nodes do not apply.
    pub is_meta: bool,
    /// The newest committed `Map` record. Each holds the whole range map.
    pub newest_map: Option<Lsn>,
    /// The last committed entry.
    pub committed: Lsn,
    /// The last entry that every storage node has in its checkpoint. `None` until all have
    /// reported.
    pub checkpointed: Option<Lsn>,
    /// The last committed `Commit` or `Lease` record that is old enough; 0 if there is none.
    pub last_old: Lsn,
    /// The newest committed `Opened` or `Lease` record.
    pub newest_lease: Option<Lsn>,
    /// The first `Sealed` record.
    pub sealed: Option<Lsn>,
}

/// The last entry that can be trimmed, with all before it; 0 if none can.
pub fn trim_limit(known: &TrimState) -> Lsn {
    let before = |lsn: Lsn| Lsn(lsn.0.saturating_sub(1));
    let lease = known.newest_lease.map_or(Lsn(0), before);
    if known.is_meta {
        let map = known.newest_map.map_or(lease, before);
        return known.committed.min(lease).min(map);
    }
    let everywhere = match is_broken(Rule::TrimEarly) {
        true => known.committed,
        false => known.checkpointed.unwrap_or_default(),
    };
    let sealed = known.sealed.map_or(Lsn(u64::MAX), before);
    let limits = [known.committed, before(known.last_old), lease, sealed];
    limits.into_iter().fold(everywhere, Lsn::min)
}

/// The segments before the active one, and what is still needed of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrimCandidates {
    /// The size of each segment in bytes.
    pub sizes: BTreeMap<u32, u64>,
    /// The active segment, unless it must stay.
    pub active: Option<LogEnd>,
    /// The configured size of a segment.
    pub segment_bytes: u64,
    /// The size of the current base file, which a new one replaces.
    pub base_bytes: u64,
    /// How many bytes of each segment have to be copied. Key 0 is the current base file.
    pub needed: BTreeMap<u32, u64>,
    /// Pairs (first, last): if a segment from `first` on goes, `last` must go too.
    pub spans: Vec<(u32, u32)>,
}

impl TrimCandidates {
    /// Adds the entries of one stream that must stay, in order. Stops where too much would have to
    /// be copied: a busy log has millions of entries, and appends wait meanwhile.
    pub fn add_needed(&mut self, entries: impl Iterator<Item = Location>) {
        let last = self.first_kept().map_or(u32::MAX, |kept| kept.saturating_sub(1));
        let mut copied = 0;
        for entry in entries.take_while(|entry| entry.is_up_to(last)) {
            *self.needed.entry(entry.file_order()).or_default() += u64::from(entry.len);
            copied += u64::from(entry.len);
            if copied > MAX_COPIED_BYTES {
                break;
            }
        }
    }

    /// Leaves only the oldest segments as candidates: as many as it takes to free these bytes.
    pub fn limit_to(&mut self, bytes: u64) {
        self.active = None;
        let mut freed = 0;
        self.sizes.retain(|_, size| {
            let is_candidate = freed < bytes;
            freed += *size;
            is_candidate
        });
    }

    /// The first segment that certainly stays, because too much would have to be copied before it.
    fn first_kept(&self) -> Option<u32> {
        let mut copied = 0;
        for (segment, bytes) in &self.needed {
            copied += bytes;
            if copied > MAX_COPIED_BYTES {
                return Some(*segment);
            }
        }
        None
    }

    /// The segment in which the needed part of a busy log begins. Its entries soon become old, so
    /// it is left to a later pass: copying them would rewrite much of the log.
    fn expiring(&self) -> Option<u32> {
        let first_kept = self.first_kept()?;
        if !self.sizes.contains_key(&first_kept) {
            return None;
        }
        let mut first = first_kept;
        for (segment, size) in self.sizes.range(..first_kept).rev() {
            let needed = self.needed.get(segment).copied().unwrap_or_default();
            if needed > size / CHEAP_PART {
                first = *segment;
            }
            if needed <= size / 2 {
                break;
            }
        }
        Some(first)
    }

    /// The last segment to delete, with all before it. `None` if no segment can go or too little
    /// would be freed.
    pub fn choose(&self) -> Option<u32> {
        let mut chosen = None;
        let mut freed = self.base_bytes;
        let mut needed = self.needed.iter().peekable();
        let mut copied = 0;
        let expiring = self.expiring();
        for (segment, size) in self.sizes.iter().take_while(|(at, _)| Some(**at) != expiring) {
            freed += size;
            while let Some((_, bytes)) = needed.next_if(|(at, _)| *at <= segment) {
                copied += bytes;
            }
            if copied > MAX_COPIED_BYTES || (freed > MAX_FREED_BYTES && chosen.is_some()) {
                break;
            }
            let is_split = |(first, last): &(u32, u32)| first <= segment && segment < last;
            if copied <= freed / 2 && !self.spans.iter().any(is_split) {
                chosen = Some(*segment);
            }
        }
        chosen
    }

    /// Whether the log is so small that nothing is trimmed, however little of it is needed.
    pub fn is_negligible(&self) -> bool {
        self.sizes.is_empty() && self.used_bytes() < self.min_garbage_bytes()
    }

    /// Whether to complete the active segment of a log with this many streams early. If so,
    /// [`Self::choose`] then trims the log, and drops more than it copies.
    pub fn is_worth_rolling(&self, streams: usize, free_bytes: u64) -> bool {
        let Some(active) = self.active else {
            return false;
        };
        let copied = self.needed.values().sum::<u64>() + streams as u64 * STREAM_BYTES;
        let is_split = self.spans.iter().any(|(_, last)| *last > active.segment);
        // A roll gives up the preallocated rest of the segment, which only the trimming returns.
        let fits = copied <= MAX_COPIED_BYTES && copied + ROLL_ROOM_BYTES <= free_bytes;
        fits && !is_split && self.used_bytes() >= 2 * copied + self.min_garbage_bytes()
    }

    /// Less garbage than this is not worth an early roll. The lower bound exceeds the headers of
    /// the files, which no trimming frees.
    fn min_garbage_bytes(&self) -> u64 {
        (self.segment_bytes / 4).clamp(4 << 10, 256 << 10)
    }

    /// The size of the log without the unused part of the active segment.
    fn used_bytes(&self) -> u64 {
        let active = self.active.map_or(0, |end| end.offset);
        self.base_bytes + self.sizes.values().sum::<u64>() + active
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known() -> TrimState {
        TrimState {
            is_meta: false,
            newest_map: None,
            committed: Lsn(100),
            checkpointed: Some(Lsn(90)),
            last_old: Lsn(80),
            newest_lease: Some(Lsn(95)),
            sealed: None,
        }
    }

    const MIB: u64 = 1 << 20;

    /// A log of only a base file and the active segment 9.
    fn idle(base_bytes: u64, offset: u64, needed: u64) -> TrimCandidates {
        TrimCandidates {
            active: Some(LogEnd { segment: 9, offset }),
            segment_bytes: 64 * MIB,
            base_bytes,
            needed: [(0, needed)].into(),
            ..TrimCandidates::default()
        }
    }

    #[test]
    fn a_log_rolls_early_only_if_most_of_it_can_then_go() {
        let cases = [
            ("garbage in the segment", idle(0, MIB, 0), true),
            ("garbage in the base file", idle(9 * MIB, 512, MIB), true),
            ("little garbage", idle(1_000, 200_000, 0), false),
            (
                "a trickle after a needed base file",
                idle(9 * MIB, 8 * MIB, 9 * MIB),
                false,
            ),
            ("too much to copy", idle(0, 900 * MIB, 65 * MIB), false),
        ];
        for (name, mut log, rolls) in cases {
            assert_eq!(log.is_worth_rolling(1, u64::MAX), rolls, "{name}");
            log.sizes.insert(9, log.active.unwrap().offset);
            assert!(!rolls || log.choose() == Some(9), "{name}");
        }
    }

    #[test]
    fn small_segments_roll_for_less_garbage() {
        for (offset, rolls) in [(2 << 10, false), (8 << 10, true)] {
            let mut log = idle(1_000, offset, 0);
            log.segment_bytes = 16 << 10;
            assert_eq!(log.is_worth_rolling(1, u64::MAX), rolls);
            assert_eq!(log.is_negligible(), !rolls);
        }
    }

    #[test]
    fn many_streams_a_full_disk_an_unwritten_replacement_or_slots_prevent_a_roll() {
        let mut log = idle(9 * MIB, 512, MIB);
        assert!(!log.is_worth_rolling(30_000, u64::MAX));
        assert!(!log.is_worth_rolling(1, MIB));
        log.spans = vec![(0, u32::MAX)];
        assert!(!log.is_worth_rolling(1, u64::MAX));
        log.spans = vec![(0, 9)];
        assert!(log.is_worth_rolling(1, u64::MAX));
        log.limit_to(1);
        assert!(!log.is_worth_rolling(1, u64::MAX));
    }

    #[test]
    fn each_condition_alone_limits_trimming() {
        assert_eq!(
            trim_limit(&known()),
            Lsn(79),
            "everything before the last old commit"
        );
        let cases = [
            (
                TrimState {
                    is_meta: true,
                    checkpointed: None,
                    ..known()
                },
                94,
            ),
            (
                TrimState {
                    is_meta: true,
                    newest_map: Some(Lsn(60)),
                    ..known()
                },
                59,
            ),
            (
                TrimState {
                    committed: Lsn(50),
                    ..known()
                },
                50,
            ),
            (
                TrimState {
                    checkpointed: Some(Lsn(40)),
                    ..known()
                },
                40,
            ),
            (
                TrimState {
                    checkpointed: None,
                    ..known()
                },
                0,
            ),
            (
                TrimState {
                    last_old: Lsn(30),
                    ..known()
                },
                29,
            ),
            (
                TrimState {
                    last_old: Lsn(0),
                    ..known()
                },
                0,
            ),
            (
                TrimState {
                    newest_lease: Some(Lsn(20)),
                    ..known()
                },
                19,
            ),
            (
                TrimState {
                    newest_lease: None,
                    ..known()
                },
                0,
            ),
            (
                TrimState {
                    sealed: Some(Lsn(10)),
                    ..known()
                },
                9,
            ),
        ];
        for (known, expected) in cases {
            assert_eq!(trim_limit(&known), Lsn(expected), "{known:?}");
        }
    }

    fn segments(needed: &[(u32, u64)]) -> TrimCandidates {
        TrimCandidates {
            sizes: (3..=7).map(|segment| (segment, 1_000)).collect(),
            needed: needed.iter().copied().collect(),
            ..TrimCandidates::default()
        }
    }

    #[test]
    fn at_most_half_of_what_is_freed_is_copied() {
        assert_eq!(segments(&[]).choose(), Some(7));
        assert_eq!(segments(&[(6, 2_100)]).choose(), Some(7));
        assert_eq!(segments(&[(6, 2_501)]).choose(), Some(5));
        assert_eq!(segments(&[(3, 2_501)]).choose(), None);
        assert_eq!(segments(&[(0, 501), (4, 499)]).choose(), Some(7));
        assert_eq!(segments(&[(4, MAX_COPIED_BYTES + 1)]).choose(), Some(3));
        assert_eq!(TrimCandidates::default().choose(), None);
        let with_base = TrimCandidates {
            base_bytes: 3_000,
            ..segments(&[(0, 3_000)])
        };
        assert_eq!(with_base.choose(), Some(7), "of 8000 bytes 3000 are copied");
    }

    #[test]
    fn replaced_entries_go_only_together_with_their_replacement() {
        let with = |spans: &[(u32, u32)]| TrimCandidates {
            spans: spans.to_vec(),
            ..segments(&[])
        };
        assert_eq!(with(&[(5, 7)]).choose(), Some(7));
        assert_eq!(with(&[(5, 8)]).choose(), Some(4));
        assert_eq!(with(&[(5, 6), (6, u32::MAX)]).choose(), Some(4));
        assert_eq!(with(&[(0, 8)]).choose(), None);
        assert_eq!(with(&[(4, 6), (6, 8)]).choose(), Some(3));
        assert_eq!(with(&[(4, 5), (6, 8)]).choose(), Some(5));
    }

    #[test]
    fn segments_beyond_the_copy_limit_are_not_considered() {
        assert_eq!(segments(&[(5, 10)]).first_kept(), None);
        assert_eq!(segments(&[(4, MAX_COPIED_BYTES), (5, 1)]).first_kept(), Some(5));
    }

    fn large_segments() -> TrimCandidates {
        TrimCandidates {
            sizes: (1..=20).map(|segment| (segment, 64 << 20)).collect(),
            ..TrimCandidates::default()
        }
    }

    fn entry(segment: u32, mebibytes: u32) -> Location {
        Location {
            segment,
            len: mebibytes << 20,
            ..Location::default()
        }
    }

    #[test]
    fn a_long_log_is_not_read_to_its_end() {
        let (mut segments, mut read) = (large_segments(), 0);
        let entries = (0..1_000).map(|number| entry(5 + number / 64, 1));
        segments.add_needed(entries.inspect(|_| read += 1));
        assert_eq!((read, segments.choose()), (65, Some(4)));
    }

    #[test]
    fn a_busy_log_is_trimmed_without_copying_what_soon_expires() {
        let chosen = |needed: &[(u32, u32)]| {
            let mut segments = large_segments();
            segments.add_needed(needed.iter().map(|(segment, size)| entry(*segment, *size)));
            segments.choose()
        };
        assert_eq!(chosen(&[(1, 30), (2, 64)]), None);
        assert_eq!(chosen(&[(3, 30), (4, 64)]), Some(2));
        // The remains of an idle stream never expire.
        assert_eq!(chosen(&[(1, 10), (3, 30), (4, 64)]), Some(2));
        assert_eq!(chosen(&[(3, 1), (4, 64)]), Some(3));
        assert_eq!(chosen(&[(20, 30)]), Some(20));
    }

    #[test]
    fn small_segments_that_soon_expire_are_not_copied_either() {
        let mut segments = TrimCandidates {
            sizes: (1..=100).map(|segment| (segment, 4 << 20)).collect(),
            ..TrimCandidates::default()
        };
        segments.add_needed([entry(3, 1), entry(20, 1)].into_iter());
        segments.add_needed((21..=100).map(|segment| entry(segment, 4)));
        assert_eq!(segments.choose(), Some(19));
    }

    proptest::proptest! {
        #[test]
        fn entries_that_are_not_read_do_not_change_the_choice(
            streams in proptest::collection::vec(proptest::collection::vec((1..=20_u32, 1..30_u32), 0..12), 1..4),
        ) {
            let (mut partly, mut fully) = (large_segments(), large_segments());
            for mut stream in streams {
                stream.sort_unstable();
                let entries = stream.iter().map(|(segment, size)| entry(*segment, *size));
                partly.add_needed(entries.clone());
                entries.for_each(|entry| *fully.needed.entry(entry.segment).or_default() += u64::from(entry.len));
            }
            proptest::prop_assert_eq!(partly.choose(), fully.choose());
        }
    }
}
