//! The rules between commits, which come in the order of their timestamps: the first committer wins
//! (I2), none commits before its start (R2), and none is applied twice (I9). No I/O.
//!
//! It shares no code with the owners' conflict check, whose mistakes it is to find.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::fmt;

use bytes::Bytes;
use meridian_rpc::internal::{CommitBasis, WriteSet};
use meridian_rpc::write_set;
use meridian_types::limits::MAX_TXN_AGE;
use meridian_types::{Key, KeyRange, StreamId, Timestamp, TxnId};

use super::order::Record;
use crate::finding::Finding;

/// What a key or a transaction takes in a map, besides the key's bytes.
const ENTRY_BYTES: usize = 96;
/// The most deleted ranges that are remembered.
const MAX_DELETIONS: usize = 1_024;

/// A commit.
#[derive(Clone, Copy)]
struct Stamp {
    commit: Timestamp,
    stream: StreamId,
    lsn: u64,
}

impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "entry {} of stream {} at {}",
            self.lsn, self.stream, self.commit
        )
    }
}

/// The commits of some time, which are forgotten together.
#[derive(Default)]
struct Generation {
    newest: BTreeMap<Box<[u8]>, Stamp>,
    /// By id and by the checksum of the first key: a client may give different transactions one id.
    transactions: HashMap<(TxnId, u32), Stamp>,
    bytes: usize,
    last: Timestamp,
}

/// The recent writes.
pub(super) struct Window {
    /// The younger one first.
    generations: [Generation; 2],
    /// The oldest one first.
    deletions: VecDeque<(KeyRange, Stamp)>,
    max_bytes: usize,
    /// Writes up to here may be unknown.
    low: Timestamp,
    /// Since the last note, a commit may have had a conflict that cannot be seen.
    is_partial: bool,
}

impl Window {
    pub(super) fn new(low: Timestamp, max_bytes: usize) -> Self {
        Self {
            generations: Default::default(),
            deletions: VecDeque::new(),
            max_bytes,
            low,
            is_partial: false,
        }
    }

    pub(super) fn forget_through(&mut self, commit: Timestamp) {
        self.low = self.low.max(commit);
    }

    /// Says once that commits were checked only in part.
    pub(super) fn take_note(&mut self) -> Option<Finding> {
        let what = "some commits are checked for conflicts only in part: they began before the oldest write \
                    that is remembered, or an older program has not recorded their start";
        std::mem::take(&mut self.is_partial).then(|| Finding::note("conflict", what))
    }

    /// Checks the next commit, and remembers it.
    pub(super) fn check(&mut self, record: &Record, findings: &mut Vec<Finding>) {
        let (entry, commit) = (&record.entry, record.commit());
        let decoded = write_set::decode(entry.payload.clone()).and_then(|set| {
            let txn = TxnId::from_slice(&entry.txn).ok_or("it names no transaction")?;
            Ok((txn, set, write_set::basis(entry.payload.clone())?))
        });
        let (txn, set, basis) = match decoded {
            Ok(decoded) => decoded,
            Err(why) => return findings.push(record.violation("record", &format!("cannot be read: {why}"))),
        };
        self.is_partial |= !basis.blind && basis.start < self.low.0.max(1);
        if basis.start >= commit.0 {
            let what = format!("commits at {commit}, not after its start {} (R2)", basis.start);
            findings.push(record.violation("commit-order", &what));
        }
        if let Some((key, since, other)) = self.conflict(&set, &basis, commit) {
            let what =
                format!("writes the key at {commit} from the snapshot {since}, but so did {other} (I2)");
            let value = set
                .writes
                .iter()
                .find(|write| write.key == key)
                .and_then(|write| write.value.clone());
            findings.push(record.violation("conflict", &what).of_key(key, value));
        }
        let name = (
            txn,
            set.writes.first().map_or(0, |write| crc32c::crc32c(&write.key)),
        );
        let earlier = self
            .generations
            .iter()
            .find_map(|known| known.transactions.get(&name));
        if let Some(earlier) = earlier.filter(|earlier| commit.since(earlier.commit) < MAX_TXN_AGE) {
            findings.push(record.violation(
                "applied-twice",
                &format!("commits the transaction {txn}, like {earlier} (I9)"),
            ));
        }
        let stamp = Stamp {
            commit,
            stream: record.stream,
            lsn: entry.lsn,
        };
        self.remember(name, &set, stamp);
    }

    /// A key that another commit has written since this one's snapshot, with that snapshot.
    fn conflict(
        &self,
        set: &WriteSet,
        basis: &CommitBasis,
        commit: Timestamp,
    ) -> Option<(Bytes, Timestamp, Stamp)> {
        // A blind transaction and a repeated addition count as begun just before they commit.
        let just_before = Timestamp(commit.0.saturating_sub(1));
        let start = if basis.start == 0 {
            just_before
        } else {
            Timestamp(basis.start)
        };
        // A later one is known only after a violation of I3.
        let is_after = |stamp: &Stamp, since| since < stamp.commit && stamp.commit <= commit;
        let deletions = || {
            self.deletions
                .iter()
                .rev()
                .take_while(|(_, stamp)| stamp.commit > start)
        };
        for write in &set.writes {
            let since = match basis.repeated_keys.binary_search(&write.key) {
                Ok(_) => just_before,
                Err(_) => start,
            };
            let written = self
                .generations
                .iter()
                .find_map(|known| known.newest.get(&write.key[..]));
            let deleted = deletions()
                .filter(|(keys, _)| keys.contains(&write.key))
                .map(|(_, stamp)| stamp);
            if let Some(other) = written
                .into_iter()
                .chain(deleted)
                .find(|stamp| is_after(stamp, since))
            {
                return Some((write.key.clone(), since, *other));
            }
        }
        let ranges = set.deleted.iter().cloned().map(KeyRange::from);
        for range in ranges.filter(|range| !range.is_empty()) {
            let mut written = self
                .generations
                .iter()
                .filter(|known| known.last > start)
                .flat_map(|known| known.newest.range::<[u8], _>(range.bounds()));
            if let Some((key, other)) = written.find(|(_, stamp)| is_after(stamp, start)) {
                return Some((Bytes::copy_from_slice(key), start, *other));
            }
            let mut common =
                deletions().filter_map(|(keys, stamp)| Some((keys.intersection(&range)?, stamp)));
            if let Some((keys, other)) = common.find(|(_, stamp)| is_after(stamp, start)) {
                return Some((keys.start.0, start, *other));
            }
        }
        None
    }

    /// Keys are copied, or each would keep the whole answer of a journal node in memory.
    fn remember(&mut self, name: (TxnId, u32), set: &WriteSet, stamp: Stamp) {
        if self.generations[0].bytes > self.max_bytes / 2 {
            let forgotten = std::mem::take(&mut self.generations[1]);
            self.forget_through(forgotten.last);
            self.generations.swap(0, 1);
        }
        let young = &mut self.generations[0];
        young.last = young.last.max(stamp.commit);
        young.transactions.insert(name, stamp);
        young.bytes += ENTRY_BYTES;
        for write in &set.writes {
            if young.newest.insert(Box::from(&write.key[..]), stamp).is_none() {
                young.bytes += ENTRY_BYTES + write.key.len();
            }
        }
        for range in &set.deleted {
            let keys = KeyRange {
                start: Key::from(&range.start[..]),
                end: (!range.end.is_empty()).then(|| Key::from(&range.end[..])),
            };
            self.deletions.push_back((keys, stamp));
            if self.deletions.len() > MAX_DELETIONS
                && let Some((_, forgotten)) = self.deletions.pop_front()
            {
                self.forget_through(forgotten.commit);
            }
        }
    }
}
