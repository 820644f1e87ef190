//! The keys that a commit checks from earlier snapshots than its start (R25).

use std::collections::BTreeMap;

use meridian_rpc::error::{KvResult, check_limit};
use meridian_rpc::internal::EarlierCheck;
use meridian_rpc::{convert, v1};
use meridian_types::{Key, KeyRange, KnownKeys, Timestamp, Write, limits};

use crate::buffer::{ENTRY_OVERHEAD, check_bound, check_key, compact};
use crate::read_set::ReadSet;

/// Each is either written or checked, so the commit could not have more.
const MAX_CHECKS: usize = limits::MAX_TXN_KEYS + limits::MAX_TXN_READS;
/// Even with the longest keys, so many fill only about half of a read set.
const FEW_CHECKS: usize = limits::MAX_TXN_READ_BYTES / (4 * limits::MAX_KEY_BYTES);

/// Keys and ranges, each with the earliest snapshot that was named for it.
#[derive(Debug, Default)]
pub(crate) struct EarlierChecks {
    keys: BTreeMap<Key, Timestamp>,
    ranges: BTreeMap<KeyRange, Timestamp>,
    /// The total length of keys and bounds.
    bytes: usize,
}

/// Keeps the earlier of two snapshots. Returns whether the entry is new.
fn keep_earliest<K: Ord>(map: &mut BTreeMap<K, Timestamp>, key: K, since: Timestamp) -> bool {
    let before = map.len();
    let kept = map.entry(key).or_insert(since);
    *kept = since.min(*kept);
    map.len() > before
}

/// Copies the keys of a request out of its message, which they would keep in memory. The checks
/// that a local commit carries have none.
pub(crate) fn compacted(mut request: v1::CheckRequest) -> v1::CheckRequest {
    let spans = request.spans.iter_mut();
    let bounds = spans.flat_map(|span| [&mut span.start, &mut span.end]);
    for key in request.keys.iter_mut().chain(bounds) {
        *key = compact(std::mem::take(key));
    }
    request
}

/// Whether these checks stay far below every limit. Near one, the order in which ranges merge
/// decides whether they fit, so they must go through [`EarlierChecks`].
pub(crate) fn are_few(requests: &[v1::CheckRequest]) -> bool {
    let counts = requests
        .iter()
        .map(|request| request.keys.len() + request.spans.len());
    counts.sum::<usize>() <= FEW_CHECKS
}

/// Adds the checks of a request to `reads`, which is enough if they are not from before the
/// commit's start. `writes` must be all of the commit, in key order.
pub(crate) fn add_as_reads(request: v1::CheckRequest, writes: &[Write], reads: &mut ReadSet) -> KvResult<()> {
    for key in request.keys {
        check_key(&key)?;
        if writes.binary_search_by(|write| write.key.0.cmp(&key)).is_err() {
            reads.add(KeyRange::point(Key(key)))?;
        }
    }
    request
        .spans
        .into_iter()
        .try_for_each(|span| reads.add(checked_range(span)?))
}

fn checked_range(v1::KeySpan { start, end }: v1::KeySpan) -> KvResult<KeyRange> {
    check_bound(&start)?;
    check_bound(&end)?;
    Ok(convert::range_from_bytes(start, end))
}

impl EarlierChecks {
    /// Adds the checks of a request. After an error the transaction must not commit.
    pub(crate) fn add(&mut self, request: v1::CheckRequest) -> KvResult<()> {
        let since = Timestamp(request.since);
        for key in request.keys {
            check_key(&key)?;
            let bytes = key.len();
            if keep_earliest(&mut self.keys, Key(key), since) {
                self.count(bytes)?;
            }
        }
        for span in request.spans {
            let bytes = span.start.len() + span.end.len();
            let range = checked_range(span)?;
            if !range.is_empty() && keep_earliest(&mut self.ranges, range, since) {
                self.count(bytes)?;
            }
        }
        Ok(())
    }

    fn count(&mut self, bytes: usize) -> KvResult<()> {
        self.bytes += bytes;
        check_limit(
            "keys and ranges to check from earlier snapshots",
            self.len(),
            MAX_CHECKS,
        )?;
        let limit = "bytes of keys to check from earlier snapshots";
        check_limit(limit, self.bytes, limits::MAX_TXN_READ_BYTES)
    }

    fn len(&self) -> usize {
        self.keys.len() + self.ranges.len()
    }

    /// Estimated memory.
    pub(crate) fn held_bytes(&self) -> usize {
        self.bytes + self.len() * ENTRY_OVERHEAD
    }

    /// Adds to `reads` what the commit would not check from its start otherwise. `written` must be
    /// sorted.
    pub(crate) fn join(&self, reads: &mut ReadSet, written: &[Key]) -> KvResult<()> {
        let unwritten = self.keys.keys().filter(|key| written.binary_search(key).is_err());
        let points = unwritten.cloned().map(KeyRange::point);
        points
            .chain(self.ranges.keys().cloned())
            .try_for_each(|range| reads.add(range))
    }

    /// Whether any check is from a snapshot before `start`.
    pub(crate) fn has_before(&self, start: Timestamp) -> bool {
        let mut snapshots = self.keys.values().chain(self.ranges.values());
        snapshots.any(|since| *since < start)
    }

    /// The checks of one owner's keys from snapshots before `start`, the oldest first.
    pub(crate) fn within(&self, keys: &KnownKeys<'_>, start: Timestamp) -> Vec<EarlierCheck> {
        let mut checks: BTreeMap<Timestamp, EarlierCheck> = BTreeMap::new();
        let all = KeyRange::all();
        let exact = keys.own.as_contiguous().filter(|_| keys.mirror.is_none());
        let near = self.keys.range::<[u8], _>(exact.unwrap_or(&all).bounds());
        let is_known = |key: &Key| exact.is_some() || keys.contains(&key.0);
        for (key, since) in near.filter(|(key, since)| **since < start && is_known(key)) {
            checks.entry(*since).or_default().keys.push(key.0.clone());
        }
        for (range, since) in self.ranges.iter().filter(|(_, since)| **since < start) {
            let whole = keys.includes(range).then(|| range.clone());
            if let Some(part) = whole.or_else(|| keys.own.clip(range)) {
                checks.entry(*since).or_default().ranges.push(part.into());
            }
        }
        checks
            .into_iter()
            .map(|(Timestamp(since), check)| EarlierCheck { since, ..check })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(
        since: u64,
        keys: &[&'static str],
        spans: &[(&'static str, &'static str)],
    ) -> v1::CheckRequest {
        let span = |&(start, end): &(&'static str, &'static str)| v1::KeySpan {
            start: start.into(),
            end: end.into(),
        };
        v1::CheckRequest {
            since,
            keys: keys.iter().map(|key| (*key).into()).collect(),
            spans: spans.iter().map(span).collect(),
        }
    }

    #[test]
    fn checks_become_reads_unless_their_keys_are_written() {
        let writes = ["a", "x"].map(|key| Write {
            key: key.into(),
            value: None,
        });
        let mut reads = ReadSet::default();
        add_as_reads(request(20, &["x", "c", "a"], &[("k", "q")]), &writes, &mut reads).unwrap();
        assert_eq!(
            reads.into_ranges(),
            [KeyRange::point("c".into()), KeyRange::new("k".into(), "q".into())]
        );
    }

    #[test]
    fn one_older_key_or_range_is_enough_to_keep_the_checks() {
        for older in [request(10, &["b"], &[]), request(10, &[], &[("k", "q")])] {
            let mut checks = EarlierChecks::default();
            checks.add(request(20, &["a"], &[("c", "d")])).unwrap();
            assert!(!checks.has_before(Timestamp(20)));
            checks.add(older).unwrap();
            assert!(checks.has_before(Timestamp(20)));
        }
    }

    #[test]
    fn each_key_is_checked_in_its_range_from_its_earliest_snapshot() {
        let mut checks = EarlierChecks::default();
        checks.add(request(20, &["a", "b", "x"], &[("k", "q")])).unwrap();
        checks.add(request(10, &["b"], &[])).unwrap();
        checks.add(request(30, &["a", "c"], &[])).unwrap();
        let range = |start: &str, end: &str| KeyRange::new(start.into(), end.into());
        let check = |since, key: &'static str, ranges: Vec<KeyRange>| EarlierCheck {
            since,
            keys: vec![key.into()],
            ranges: ranges.into_iter().map(Into::into).collect(),
        };
        let (own, mirror) = (&range("", "m").into(), None);
        assert_eq!(
            checks.within(&KnownKeys { own, mirror }, Timestamp(30)),
            [check(10, "b", vec![]), check(20, "a", vec![range("k", "m")])]
        );

        let mut reads = ReadSet::default();
        checks.join(&mut reads, &["a", "b", "x"].map(Key::from)).unwrap();
        assert_eq!(
            reads.into_ranges(),
            [KeyRange::point("c".into()), range("k", "q")]
        );
    }
}
