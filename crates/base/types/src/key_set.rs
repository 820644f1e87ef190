//! Sets of keys that need not be neighbours. A range of the map is one, so that it can hold the
//! related rows of several tables and indexes.
//!
//! ```text
//!            orders            index of orders     events, with its indexes
//! range 1    [tenants 1-4)     [tenants 1-4)       even stripes
//! range 2    [tenants 4-9)     [tenants 4-9)       odd stripes
//! ```

use std::sync::Arc;

use crate::mutation::{Rule, is_broken};
use crate::{Key, KeyRange};

/// Some of the 64 *stripes* into which keys fall by their ends.
///
/// A row, its guard key and its entries in non-unique indexes all end with its primary key. So they
/// are in one stripe, while serial numbers spread over all of them. Stored range maps depend on
/// this function.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Stripes(pub u64);

impl Stripes {
    /// Every stripe.
    pub const ALL: Self = Self(u64::MAX);

    /// The stripe of a key. Zero bytes are skipped, because each text ends with one.
    #[inline]
    pub fn of(key: &[u8]) -> Self {
        let last = key.iter().rfind(|byte| **byte != 0);
        Self(1 << (last.copied().unwrap_or_default() % 64))
    }

    /// Whether the key is in one of them.
    #[inline]
    pub fn contains(self, key: &[u8]) -> bool {
        self == Self::ALL || self.0 & Self::of(key).0 != 0
    }
}

/// The keys between two bounds that are in certain stripes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Span {
    /// The bounds.
    pub keys: KeyRange,
    /// The stripes.
    pub stripes: Stripes,
}

impl From<KeyRange> for Span {
    fn from(keys: KeyRange) -> Self {
        let stripes = Stripes::ALL;
        Self { keys, stripes }
    }
}

impl Span {
    fn ends_by(&self, key: &[u8]) -> bool {
        self.keys.end.as_ref().is_some_and(|end| end.as_ref() <= key)
    }

    /// Several keys count as having every stripe.
    fn overlaps(&self, keys: &KeyRange) -> bool {
        let start = (&self.keys.start).max(&keys.start).as_ref();
        let is_single = || {
            self.keys
                .end
                .iter()
                .chain(&keys.end)
                .any(|end| follows(&end.0, start))
        };
        self.keys.overlaps(keys)
            && (self.stripes.contains(start) || !is_single() && !is_broken(Rule::StripedSpans))
    }
}

/// Whether no key lies between the two.
pub(crate) fn follows(next: &[u8], key: &[u8]) -> bool {
    next.split_last() == Some((&0, key))
}

/// A set of keys. Equal sets have equal spans, and a clone shares them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeySet(Arc<[Span]>);

impl Default for KeySet {
    /// No key.
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl From<KeyRange> for KeySet {
    fn from(keys: KeyRange) -> Self {
        Self((!keys.is_empty()).then(|| keys.into()).into_iter().collect())
    }
}

/// The union of spans, which may come in any order and overlap.
impl<S: Into<Span>> FromIterator<S> for KeySet {
    fn from_iter<I: IntoIterator<Item = S>>(spans: I) -> Self {
        fn union(spans: &[Span]) -> KeySet {
            match spans.split_at(spans.len() / 2) {
                ([], only) => KeySet(only.into()),
                (left, right) => union(left).union(&union(right)),
            }
        }
        let spans = spans.into_iter().map(Into::into);
        let has_keys = |span: &Span| !span.keys.is_empty() && span.stripes.0 != 0;
        union(&Vec::from_iter(spans.filter(has_keys)))
    }
}

impl KeySet {
    /// Every key there is.
    pub fn all() -> Self {
        KeyRange::all().into()
    }

    /// Its spans: in order, disjoint and not empty.
    pub fn spans(&self) -> &[Span] {
        &self.0
    }

    /// Its spans that end after this key.
    #[inline]
    pub fn spans_from(&self, key: &[u8]) -> &[Span] {
        &self.0[self.0.partition_point(|span| span.ends_by(key))..]
    }

    /// Whether it has no key.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Its bounds, if it has all keys between them.
    #[inline]
    pub fn as_contiguous(&self) -> Option<&KeyRange> {
        match &*self.0 {
            [only] if only.stripes == Stripes::ALL => Some(&only.keys),
            _ => None,
        }
    }

    /// From its first key to the end of its last span.
    pub fn bounds(&self) -> KeyRange {
        match self.0.first().zip(self.0.last()) {
            Some((first, last)) => KeyRange {
                start: first.keys.start.clone(),
                end: last.keys.end.clone(),
            },
            None => KeyRange::new(Key::default(), Key::default()),
        }
    }

    /// Whether it has this key.
    #[inline]
    pub fn contains(&self, key: &[u8]) -> bool {
        let span = match &*self.0 {
            [only] => Some(only),
            _ => self.spans_from(key).first(),
        };
        span.is_some_and(|span| span.keys.contains(key) && span.stripes.contains(key))
    }

    /// Whether it has all of these keys.
    pub fn includes(&self, keys: &KeyRange) -> bool {
        let start = keys.start.as_ref();
        let is_single = keys.end.as_ref().is_some_and(|end| follows(&end.0, start));
        let has_all = |span: &Span| span.stripes == Stripes::ALL || is_single && span.stripes.contains(start);
        let span = self.spans_from(start).first();
        keys.is_empty() || span.is_some_and(|span| span.keys.includes(keys) && has_all(span))
    }

    /// Whether it may have one of these keys. Stripes rule out only a single key.
    pub fn overlaps(&self, keys: &KeyRange) -> bool {
        let spans = self.spans_from(keys.start.as_ref()).iter();
        let mut near = spans.take_while(|span| span.keys.overlaps(keys));
        near.any(|span| span.overlaps(keys))
    }

    /// The part of these keys within its bounds, if it [overlaps](Self::overlaps) them. Its gaps
    /// stay in the part: an owner knows no write there, and one span is cheaper to check than many.
    pub fn clip(&self, keys: &KeyRange) -> Option<KeyRange> {
        match self.as_contiguous() {
            Some(own) => own.intersection(keys),
            None if self.overlaps(keys) => self.bounds().intersection(keys),
            None => None,
        }
    }

    /// The keys of either set.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        self.combine(other, |own, other| own | other)
    }

    /// The keys of both sets.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        self.combine(other, |own, other| own & other)
    }

    /// Its keys that the other set lacks.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        self.combine(other, |own, other| own & !other)
    }

    /// The bits of its stripes from this key to the next bound of a span.
    fn stripes_at(&self, key: &[u8]) -> u64 {
        let span = self.spans_from(key).first();
        span.filter(|span| span.keys.contains(key))
            .map_or(0, |span| span.stripes.0)
    }

    fn combine(&self, other: &Self, operation: fn(u64, u64) -> u64) -> Self {
        let all = self.0.iter().chain(other.spans());
        let bounds = all.flat_map(|span| std::iter::once(&span.keys.start).chain(&span.keys.end));
        let mut bounds: Vec<&Key> = bounds.collect();
        bounds.sort();
        let (mut spans, mut open) = (Vec::<Span>::new(), 0);
        for bound in bounds {
            let stripes = operation(self.stripes_at(&bound.0), other.stripes_at(&bound.0));
            if stripes == open {
                continue;
            }
            if let Some(last) = spans.last_mut().filter(|_| open != 0) {
                last.keys.end = Some(bound.clone());
            }
            if stripes != 0 {
                let (start, stripes) = (bound.clone(), Stripes(stripes));
                let keys = KeyRange { start, end: None };
                spans.push(Span { keys, stripes });
            }
            open = stripes;
        }
        Self(spans.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Those that end with `a` and `b` are in different stripes.
    const KEYS: [&str; 9] = ["", "a", "a\0", "aa", "ab", "b", "b\0", "ba", "bb"];

    fn ranges() -> Vec<KeyRange> {
        let ends = KEYS.map(|end| Some(Key::from(end))).into_iter().chain([None]);
        let with_end = |end: Option<Key>| {
            KEYS.map(|start| KeyRange {
                start: start.into(),
                end: end.clone(),
            })
        };
        ends.flat_map(with_end).collect()
    }

    /// Each set with the spans of which it was made.
    fn sets() -> Vec<(KeySet, Vec<Span>)> {
        let stripes = [Stripes::ALL, Stripes::of(b"a"), Stripes(!Stripes::of(b"a").0)];
        let striped = |keys: KeyRange| {
            stripes.map(|stripes| Span {
                keys: keys.clone(),
                stripes,
            })
        };
        let spans: Vec<Span> = ranges().into_iter().flat_map(striped).collect();
        let chosen = |at: usize| [at, at * 7, at * 31].map(|at| spans[at % spans.len()].clone());
        let made = (0..spans.len()).map(|at| chosen(at)[..=at % 3].to_vec());
        made.map(|spans| (spans.iter().cloned().collect(), spans))
            .collect()
    }

    fn has(spans: &[Span], key: &str) -> bool {
        let key = key.as_bytes();
        spans
            .iter()
            .any(|span| span.keys.contains(key) && span.stripes.contains(key))
    }

    #[test]
    fn operations_agree_with_the_keys_and_have_one_form() {
        let sets = sets();
        for ((left, made), (right, _)) in sets.iter().zip(sets.iter().cycle().skip(17)) {
            let (both, only) = (left.intersection(right), left.difference(right));
            for key in KEYS {
                let (in_left, in_right) = (has(made, key), right.contains(key.as_bytes()));
                let found = [left, &left.union(right), &both, &only].map(|set| set.contains(key.as_bytes()));
                let expected = [
                    in_left,
                    in_left || in_right,
                    in_left && in_right,
                    in_left && !in_right,
                ];
                assert_eq!(found, expected, "{left:?} {right:?} {key:?}");
            }
            assert_eq!(both.union(&only), *left);
            assert_eq!(left.union(&KeySet::all().difference(left)), KeySet::all());
        }
    }

    #[test]
    fn a_span_reaches_every_set_that_has_one_of_its_keys() {
        for (set, made) in sets() {
            for range in ranges() {
                let mut inside = KEYS.into_iter().filter(|key| range.contains(key.as_bytes()));
                let part = set.clip(&range);
                assert_eq!(part.is_some(), set.overlaps(&range));
                assert!(part.as_ref().is_none_or(|part| set.overlaps(part)));
                for key in inside.clone().filter(|key| has(&made, key)) {
                    assert!(part.as_ref().is_some_and(|part| part.contains(key.as_bytes())));
                }
                assert!(!set.includes(&range) || inside.all(|key| has(&made, key)));
            }
            for key in KEYS {
                let (single, expected) = (KeyRange::point(key.into()), has(&made, key));
                assert_eq!([set.overlaps(&single), set.includes(&single)], [expected; 2]);
            }
        }
    }

    #[test]
    fn stripes_follow_the_last_byte_that_is_not_zero() {
        let stripes = [&b"x\x05"[..], b"yy\x45\0", b"\x06", b""].map(|key| Stripes::of(key).0);
        assert_eq!(stripes, [1 << 5, 1 << 5, 1 << 6, 1]);
    }
}
