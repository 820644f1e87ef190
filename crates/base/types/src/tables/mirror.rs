//! R36: a range with a span that begins inside a table mirrors the table's control keys.
//!
//! ```text
//! version fence markers │ rows a…f │ rows g…p       │ rows q…z, other indexes
//!       the first range of a table │ mirrors version, fence and the markers of g…p
//! ```
//! Every commit that writes a mirrored key has the mirroring ranges vote on it, so their owners
//! know its writes as they know those of their own keys. A check of the key can then go to any of
//! them. Only owners know mirrors: a key is stored and read in its own range.

use super::{FENCE, MARKERS, TableKey};
use crate::key_set::follows;
use crate::{Key, KeyRange, KeySet};

/// The control keys that concern the rows of a range, but belong to others. A part of a range
/// mirrors no key that the whole does not mirror or hold.
#[derive(Clone, Copy, Debug)]
pub struct Mirror<'a>(&'a KeySet);

impl<'a> Mirror<'a> {
    /// `None` unless a span begins after the version key of a table.
    pub fn of(keys: &'a KeySet) -> Option<Self> {
        Self(keys).tables().next().map(|_| Self(keys))
    }

    /// The beginning of the keys of each table in which a span begins.
    pub fn tables(self) -> impl Iterator<Item = &'a [u8]> {
        let spans = self.0.spans().iter();
        spans.filter_map(|span| Some(SpanMirror::of(&span.keys)?.table))
    }

    /// The spans that may mirror a key: those that begin after it in its table.
    fn after(self, key: &[u8]) -> impl Iterator<Item = SpanMirror<'a>> {
        let table = TableKey::parse(key).map(|key| key.table);
        let spans = self.0.spans_from(key).iter();
        let later = spans.skip_while(move |span| span.keys.start.as_ref() <= key);
        later.map_while(move |span| SpanMirror::of(&span.keys).filter(|span| Some(span.table) == table))
    }

    /// Whether the key is mirrored.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.after(key).any(|span| span.contains(key)) && !self.0.contains(key)
    }

    /// Whether the span is one mirrored key, or mirrored markers of single rows.
    pub fn includes(&self, span: &KeyRange) -> bool {
        let start = span.start.as_ref();
        self.after(start).any(|own| own.includes(span)) && !self.0.contains(start)
    }

    /// The parts of these spans that are mirrored.
    pub fn parts_of(&self, spans: &[KeyRange]) -> Vec<KeyRange> {
        let own = self
            .0
            .spans()
            .iter()
            .filter_map(|span| SpanMirror::of(&span.keys));
        let parts: KeySet = own.flat_map(|own| own.parts_of(spans)).collect();
        if parts.is_empty() {
            return Vec::new();
        }
        let parts = parts.difference(self.0);
        parts.spans().iter().map(|part| part.keys.clone()).collect()
    }
}

/// The control keys that lie before one span, and concern its rows.
#[derive(Clone, Copy, Debug)]
struct SpanMirror<'a> {
    /// The first key of the span.
    start: &'a [u8],
    table: &'a [u8],
    /// The bounds of the span's primary keys. Only the catalog knows which index holds the rows,
    /// so a span with keys of several indexes has no bounds.
    rows: Option<(&'a [u8], &'a [u8])>,
}

impl<'a> SpanMirror<'a> {
    fn of(range: &'a KeyRange) -> Option<Self> {
        let start = TableKey::parse(range.start.as_ref()).filter(|start| !start.rest.is_empty())?;
        let end = range.end.as_ref().and_then(|end| TableKey::parse(end.as_ref()));
        let end = end.filter(|end| end.table == start.table);
        let rows = match (start.index(), end.and_then(|end| end.index())) {
            (Some((first, from)), Some((last, to))) if first == last => Some((from, to)),
            _ => None,
        };
        Some(Self {
            start: range.start.as_ref(),
            table: start.table,
            rows,
        })
    }

    /// What follows the beginning of all markers.
    fn marked<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        key.strip_prefix(self.table)?.strip_prefix(MARKERS)
    }

    fn contains(&self, key: &[u8]) -> bool {
        let is_wanted = match self.marked(key) {
            Some(row) => self.rows.is_none_or(|(from, to)| from <= row && row < to),
            None => key
                .strip_prefix(self.table)
                .is_some_and(|rest| rest.is_empty() || rest == FENCE),
        };
        is_wanted && key < self.start
    }

    fn includes(&self, span: &KeyRange) -> bool {
        let (start, Some(end)) = (span.start.as_ref(), span.end.as_ref().map(Key::as_ref)) else {
            return false;
        };
        let ends_within = |row: &[u8]| end <= self.start && self.rows.is_none_or(|(_, to)| row <= to);
        self.contains(start)
            && (follows(end, start)
                || self.marked(start).is_some() && self.marked(end).is_some_and(ends_within))
    }

    fn parts_of(&self, spans: &[KeyRange]) -> Vec<KeyRange> {
        let is_near = |span: &KeyRange| {
            span.start.as_ref() < self.start && span.end.as_ref().is_none_or(|end| end.as_ref() > self.table)
        };
        if !spans.iter().any(is_near) {
            return Vec::new();
        }
        let key = |rest: &[u8], row: &[u8]| Key::from([self.table, rest, row].concat());
        let markers = match self.rows {
            Some((from, to)) => KeyRange::new(key(MARKERS, from), key(MARKERS, to)),
            None => KeyRange::prefix(key(MARKERS, &[])),
        };
        let (version, fence) = (KeyRange::point(key(&[], &[])), KeyRange::point(key(FENCE, &[])));
        let before = KeyRange::new(Key::default(), self.start.into());
        let mirrored = [version, fence, markers].map(|keys| keys.intersection(&before));
        let mirrored = mirrored.iter().flatten();
        mirrored
            .flat_map(|keys| spans.iter().filter_map(move |span| keys.intersection(span)))
            .collect()
    }
}

/// The keys whose writes the owner of a range knows.
#[derive(Clone, Copy, Debug)]
pub struct KnownKeys<'a> {
    /// Those of the range.
    pub own: &'a KeySet,
    /// Those that it mirrors.
    pub mirror: Option<Mirror<'a>>,
}

impl KnownKeys<'_> {
    /// Whether the key is one of them.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.own.contains(key) || self.mirrors(key)
    }

    /// Whether the key is mirrored.
    pub fn mirrors(&self, key: &[u8]) -> bool {
        self.mirror.is_some_and(|mirror| mirror.contains(key))
    }

    /// The parts of deleted spans of which the owner has to know.
    pub fn parts_of(&self, deleted: &[KeyRange]) -> Vec<KeyRange> {
        let mut parts: Vec<KeyRange> = deleted.iter().filter_map(|span| self.own.clip(span)).collect();
        if let Some(mirror) = self.mirror.filter(|_| !deleted.is_empty()) {
            let mut mirrored = mirror.parts_of(deleted);
            mirrored.retain(|span| !parts.iter().any(|part| part.includes(span)));
            parts.extend(mirrored);
        }
        parts
    }

    /// Whether the owner can check its keys in the span: it is mirrored, or
    /// [clipped](KeySet::clip).
    pub fn accepts(&self, span: &KeyRange) -> bool {
        self.includes(span) || self.own.clip(span).as_ref() == Some(span)
    }

    /// Whether the owner can check the span alone.
    pub fn includes(&self, span: &KeyRange) -> bool {
        self.own.includes(span) || self.mirror.is_some_and(|mirror| mirror.includes(span))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(rest: &[u8]) -> Key {
        [b"\xffSt\0\0\x40\0", rest].concat().into()
    }

    fn span(start: &[u8], end: &[u8]) -> KeyRange {
        KeyRange::new(key(start), key(end))
    }

    #[test]
    fn a_range_mirrors_the_version_the_fence_and_the_markers_of_its_rows() {
        let range = span(b"\0\0\0\x01g", b"\0\0\0\x01q").into();
        let mirror = Mirror::of(&range).unwrap();
        for rest in [&b""[..], FENCE, b"\0\0\0\0sg", b"\0\0\0\0spz"] {
            assert!(mirror.includes(&KeyRange::point(key(rest))), "{rest:?}");
        }
        for rest in [
            &b"\0"[..],
            b"\0\0\0\0gh",
            b"\0\0\0\0sf",
            b"\0\0\0\0sq",
            b"\0\0\0\x01h",
        ] {
            assert!(!mirror.contains(key(rest).as_ref()), "{rest:?}");
        }
        assert!(mirror.includes(&span(b"\0\0\0\0sh", b"\0\0\0\0sh\x02")));
        assert!(!mirror.includes(&span(b"\0\0\0\0sh", b"\0\0\0\0sr")));
        assert!(!mirror.includes(&span(b"", b"\0\0\0\0sh")));
        assert!(Mirror::of(&span(b"", b"\0\0\0\x01g").into()).is_none());
    }

    /// All ranges between a few borders, against all keys and spans of the same.
    #[test]
    fn all_views_of_a_mirror_agree_and_a_part_knows_no_more_than_the_whole() {
        let rests: [&[u8]; 14] = [
            b"",
            b"\0",
            FENCE,
            b"\0\0\0",
            b"\0\0\0\0g",
            MARKERS,
            b"\0\0\0\0sb",
            b"\0\0\0\0sh",
            b"\0\0\0\0t",
            b"\0\0\0\x01a",
            b"\0\0\0\x01g",
            b"\0\0\0\x01q",
            b"\0\0\0\x02",
            b"\0\0\0\x02c",
        ];
        let spans = rests.iter().flat_map(|start| rests.map(|end| span(start, end)));
        let spans: Vec<KeyRange> = spans.filter(|span| !span.is_empty()).collect();
        let second = |at: usize| spans[at * 7 % spans.len()].clone();
        let pairs = (0..spans.len()).map(|at| KeySet::from_iter([spans[at].clone(), second(at)]));
        let sets: Vec<KeySet> = spans.iter().cloned().map(KeySet::from).chain(pairs).collect();
        for range in &sets {
            let wholes = Vec::from_iter(sets.iter().filter(|whole| range.difference(whole).is_empty()));
            let Some(mirror) = Mirror::of(range) else { continue };
            let parts = mirror.parts_of(&[KeyRange::all()]);
            for span in spans.iter().filter(|span| mirror.includes(span)) {
                let known = KeySet::from_iter(parts.clone()).union(range);
                assert!(known.includes(span), "{range:?} {span:?}");
            }
            for key in rests.map(key) {
                let is_mirrored = mirror.contains(key.as_ref());
                assert_eq!(is_mirrored, parts.iter().any(|part| part.contains(key.as_ref())));
                for own in wholes.iter().filter(|_| is_mirrored) {
                    let mirror = Mirror::of(own);
                    assert!(KnownKeys { own, mirror }.contains(key.as_ref()), "{own:?} {key}");
                }
            }
        }
    }
}
