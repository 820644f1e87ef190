//! Which streams mirror the control keys of tables (R36).
//!
//! A stream does so from its beginning or never, and only if each of its sources knew the writes of
//! these keys. So a commit that follows an older map, and misses the mirror, meets a sealed source.

use super::{RangeMap, RangeMapEntry, Reshape};
use crate::tables::FIRST_INDEX;
use crate::{ClusterVersion, Key, KeyRange, KnownKeys, Mirror, StreamId, TableKey};

impl RangeMap {
    /// What a range of this map mirrors.
    pub fn mirror<'a>(&self, entry: &'a RangeMapEntry) -> Option<Mirror<'a>> {
        let is_mirroring = self.reshaping.mirroring.contains(&entry.stream);
        is_mirroring.then(|| Mirror::of(&entry.set)).flatten()
    }

    /// The keys that requests to the stream may name. The map does not say whether a retired one
    /// has mirrored keys, but that one refuses every commit.
    pub fn known_keys(&self, stream: StreamId) -> Option<KnownKeys<'_>> {
        let own = self.key_set(stream)?;
        let may_mirror = self.reshaping.mirroring.contains(&stream) || self.is_retired(stream);
        let mirror = may_mirror.then(|| Mirror::of(own)).flatten();
        Some(KnownKeys { own, mirror })
    }

    /// The ranges that mirror the key, in order.
    pub fn mirrors_of<'a>(&'a self, key: &'a Key) -> impl Iterator<Item = &'a RangeMapEntry> {
        let is_used = !self.reshaping.mirroring.is_empty();
        let control = is_used.then(|| TableKey::parse(key.as_ref())).flatten();
        let entries = control.filter(TableKey::is_control).map(|_| &self.entries);
        entries.into_iter().flatten().filter(move |entry| {
            let mirror = self.mirror(entry);
            mirror.is_some_and(|mirror| mirror.contains(key.as_ref()))
        })
    }

    /// The keys of a range of this map that follow all those which other ranges mirror. `None` if
    /// there are none, or if the range is not contiguous.
    pub fn unmirrored_keys(&self, entry: &RangeMapEntry) -> Option<KeyRange> {
        let keys = entry.set.as_contiguous()?;
        // Only the table in which a range ends can have mirrors after it.
        let end = keys.end.as_ref();
        let end = end.and_then(|end| TableKey::parse(end.as_ref()));
        let is_mirrored = |end: &TableKey<'_>| {
            let version = Key::from(end.table);
            let mut mirrors = self.mirrors_of(&version);
            !end.rest.is_empty() && mirrors.next().is_some()
        };
        let Some(end) = end.filter(is_mirrored) else {
            return Some(keys.clone());
        };
        keys.intersection(&KeyRange {
            start: Key::from([end.table, FIRST_INDEX].concat()),
            end: None,
        })
    }

    /// Decides which targets of a split or merge mirror. The sources must still be in the map.
    pub(super) fn pass_on_mirrors(&mut self, done: &Reshape) {
        let (entries, mirroring) = (&self.entries, &mut self.reshaping.mirroring);
        let sources = entries
            .iter()
            .filter(|entry| done.sources.contains(&entry.stream));
        let unaware = sources.filter(|source| !mirroring.remove(&source.stream));
        let unaware = unaware.filter_map(|source| Mirror::of(&source.set));
        let unaware: Vec<&[u8]> = unaware.flat_map(Mirror::tables).collect();
        for target in &done.targets {
            if self.cluster_version >= ClusterVersion::ELASTIC
                && let Some(mirror) = Mirror::of(&target.set)
                && mirror.tables().all(|table| !unaware.contains(&table))
            {
                mirroring.insert(target.stream);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::StreamEnd;

    const VERSION: &[u8] = b"\xffSt\0\0\x40\0";

    fn row(name: &str) -> Key {
        [VERSION, b"\0\0\0\x01", name.as_bytes()].concat().into()
    }

    fn finished(mut map: RangeMap) -> RangeMap {
        for source in map.reshaping.pending[0].sources.clone() {
            map = map.sealed(source, StreamEnd::default()).unwrap();
        }
        map
    }

    fn split(map: &RangeMap, name: &str) -> RangeMap {
        finished(map.split(&row(name)).unwrap())
    }

    fn merged(map: &RangeMap, name: &str) -> RangeMap {
        finished(map.merge(&row(name)).unwrap())
    }

    /// The first keys of the ranges that mirror the version key.
    fn mirrors(map: &RangeMap) -> Vec<Key> {
        let version = Key::from(VERSION);
        let starts = map.mirrors_of(&version).map(|entry| entry.keys.start.clone());
        starts.collect()
    }

    #[test]
    fn only_ranges_whose_sources_knew_the_control_keys_mirror_them() {
        let mut map = split(&RangeMap::single(vec!["a".into()]), "m");
        assert!(map.reshaping.mirroring.is_empty(), "an older cluster version");
        map.cluster_version = ClusterVersion::ELASTIC;
        let map = ["t", "c", "g"].iter().fold(map, |map, name| split(&map, name));
        assert_eq!(mirrors(&map), [row("c"), row("g")]);
        assert_eq!(map.mirrors_of(&row("a")).count(), 0);
        assert_eq!(mirrors(&merged(&map, "g")), [row("c")]);
        assert_eq!(mirrors(&merged(&map, "m")), [row("c")]);

        let whole = ["c", "g", "m", "t"]
            .iter()
            .fold(map, |map, name| merged(&map, name));
        assert!(whole.reshaping.mirroring.is_empty());
        assert_eq!(mirrors(&split(&whole, "m")), [row("m")]);
    }

    #[test]
    fn the_unmirrored_keys_of_the_first_range_of_a_table_are_its_rows() {
        let unmirrored = |map: &RangeMap, index: usize| map.unmirrored_keys(&map.entries[index]);
        let mut map = split(&RangeMap::single(vec!["a".into()]), "t");
        assert_eq!(unmirrored(&map, 0).as_ref(), Some(&map.entries[0].keys));

        map.cluster_version = ClusterVersion::ELASTIC;
        let map = split(&map, "g");
        assert_eq!(unmirrored(&map, 0), Some(KeyRange::new(row(""), row("g"))));

        let map = finished(map.split(&Key::from(VERSION)).unwrap());
        for index in [0, 2, 3] {
            assert_eq!(unmirrored(&map, index).as_ref(), Some(&map.entries[index].keys));
        }
    }
}
