//! Finds the spans of sorted changes that can become files of their own. No I/O.
//!
//! A file should end where its load goes on. If it reached across that place, all further files of
//! the load would overlap it.

use std::ops::Range;

use crate::store::encoding;
use crate::store::tree::ChangeRef;

/// A span has about one in so many changes at least. Bounds the files, and the searches for them.
const MAX_SPANS: usize = 32;
/// At each end of a span, one in so many changes may be cut off as keys of something else.
const EDGE_PARTS: usize = 64;

/// The last stored key before a given one, and the first that is not before it.
pub(super) type Neighbours<K> = (Option<K>, Option<K>);

/// The long spans that insert one version of each key, and among whose keys nothing is stored. They
/// ascend, and none is empty.
pub(super) fn vacant<K: AsRef<[u8]>, E>(
    changes: &[ChangeRef<'_>],
    neighbours: impl Fn(&[u8]) -> Result<Neighbours<K>, E>,
) -> Result<Vec<Range<usize>>, E> {
    let shortest = changes.len().div_ceil(MAX_SPANS).max(2);
    let (mut spans, mut done) = (Vec::new(), 0);
    for probe in (0..changes.len()).step_by(shortest) {
        if probe < done {
            continue;
        }
        let (before, after) = neighbours(changes[probe].0)?;
        let start = before.map_or(0, |stored| {
            changes.partition_point(|(key, _)| prefix(key) <= prefix(stored.as_ref()))
        });
        let end = after.map_or(changes.len(), |stored| {
            changes.partition_point(|(key, _)| prefix(key) < prefix(stored.as_ref()))
        });
        let gap = start.max(done)..end;
        done = done.max(end);
        cut(changes, gap, |span| {
            if span.len() >= shortest {
                spans.push(without_strays(changes, span));
            }
        });
    }
    Ok(spans)
}

/// What all versions of a key share.
fn prefix(key: &[u8]) -> &[u8] {
    encoding::split_version(key).map_or(key, |(prefix, _)| prefix)
}

/// Cuts a gap at each change that inserts no new key. Also where the timestamps begin again: there
/// the newest rows of a table meet the oldest entries of its index.
fn cut(changes: &[ChangeRef<'_>], gap: Range<usize>, mut found: impl FnMut(Range<usize>)) {
    let inserted = |index: usize| {
        let (key, value) = changes[index];
        value.and(encoding::split_version(key))
    };
    let times = gap.clone().filter_map(inserted).map(|(_, at)| at.0);
    let (oldest, newest) = times.fold((u64::MAX, 0), |(low, high), at| (low.min(at), at.max(high)));
    let (mut start, mut last_key, mut last_at) = (gap.start, None, 0_u64);
    for index in gap.clone() {
        let Some((key, at)) = inserted(index).filter(|(key, _)| last_key != Some(*key)) else {
            found(start..index);
            start = index + 1;
            continue;
        };
        if last_at.saturating_sub(at.0) > (newest - oldest) / 2 {
            found(start..index);
            start = index;
        }
        (last_key, last_at) = (Some(key), at.0);
    }
    found(start..gap.end);
}

/// Drops the few keys at the ends that do not begin like all others.
fn without_strays(changes: &[ChangeRef<'_>], span: Range<usize>) -> Range<usize> {
    let own = &changes[span.clone()];
    let edge = own.len() / EDGE_PARTS;
    let (low, high) = (own[edge].0, own[own.len() - 1 - edge].0);
    let stem = &low[..low.iter().zip(high).take_while(|(a, b)| a == b).count()];
    let start = own.partition_point(|(key, _)| *key < stem);
    let end = own.partition_point(|(key, _)| *key < stem || key.starts_with(stem));
    span.start + start..span.start + end
}

#[cfg(test)]
mod tests {
    use meridian_types::Timestamp;

    use super::*;

    fn version(key: &str, at: u64) -> Vec<u8> {
        encoding::version(key.as_bytes(), Timestamp(at))
    }

    /// 100 keys from ten commits.
    fn load(name: &str) -> Vec<Vec<u8>> {
        (0..100)
            .map(|row| version(&format!("{name}{row:02}"), 10 + row / 10))
            .collect()
    }

    fn spans(keys: &[Vec<u8>], stored: &[Vec<u8>], removed: Option<usize>) -> Vec<(usize, usize)> {
        let mut changes: Vec<ChangeRef<'_>> = keys.iter().map(|key| (&key[..], Some(&key[..]))).collect();
        if let Some(index) = removed {
            changes[index].1 = None;
        }
        let found = vacant(&changes, |key| {
            let (before, after) = stored.split_at(stored.partition_point(|other| other.as_slice() < key));
            Ok::<_, ()>((before.last(), after.first()))
        });
        found.unwrap().iter().map(|span| (span.start, span.end)).collect()
    }

    #[test]
    fn a_span_ends_where_its_load_goes_on() {
        let keys = [load("index"), load("rows"), vec![version("stray", 19)]].concat();
        assert_eq!(spans(&keys, &[], None), [(0, 100), (100, 200)]);
    }

    #[test]
    fn a_span_has_only_new_keys() {
        let mut keys = load("k");
        for at in [1, 14, 99] {
            assert_eq!(spans(&keys, &[version("k40", at)], None), [(0, 40), (41, 100)]);
        }
        assert_eq!(spans(&keys, &[version("k40+", 1)], None), [(0, 41), (41, 100)]);
        assert_eq!(spans(&keys, &[], Some(40)), [(0, 40), (41, 100)]);
        assert!(spans(&keys, &keys, None).is_empty());
        keys[0] = encoding::HORIZON_KEY.to_vec();
        keys[40] = version("k39", 12);
        assert_eq!(spans(&keys, &[], None), [(1, 40), (41, 100)]);
    }
}
