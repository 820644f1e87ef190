//! Keys, ranges of keys, and writes.

use std::cmp::Ordering;
use std::fmt;
use std::ops::Bound;

use bytes::Bytes;

/// The keys from here on hold leases and times to live. They are the last of the reserved keys,
/// which begin with 32 bytes 0xff.
pub const LEASES_PREFIX: &[u8] = b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\
    \xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xfflease";

/// A key: 1 to [`crate::limits::MAX_KEY_BYTES`] bytes where it names a value; also used, without
/// that limit, for the bounds of ranges. Ordered bytewise.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Key(pub Bytes);

/// The order of slices. The empty key, with which the first range begins, stays away from `memcmp`:
/// its address is not mapped, and there the masked loads of AVX-512 are many times slower.
#[inline]
fn compare(left: &[u8], right: &[u8]) -> Ordering {
    match left.is_empty() || right.is_empty() {
        true => left.len().cmp(&right.len()),
        false => left.cmp(right),
    }
}

impl Ord for Key {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        compare(&self.0, &other.0)
    }
}

impl PartialOrd for Key {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Key {
    /// A key that shares the given static bytes.
    pub const fn from_static(bytes: &'static [u8]) -> Self {
        Self(Bytes::from_static(bytes))
    }

    /// The smallest key that is greater than this one: this one followed by a zero byte.
    pub fn successor(&self) -> Self {
        let mut next = Vec::with_capacity(self.0.len() + 1);
        next.extend_from_slice(&self.0);
        next.push(0);
        Self(next.into())
    }

    /// How many bytes at the beginning of both keys are equal.
    pub fn common_prefix_len(&self, other: &Self) -> usize {
        self.0.iter().zip(&other.0).take_while(|(a, b)| a == b).count()
    }

    /// Parses a key as it is displayed: text is taken as it is, except for `\xNN` (one byte), `\n`,
    /// `\r`, `\t`, `\\`, `\'` and `\"`. `None` if there is another escape.
    pub fn from_escaped(text: &str) -> Option<Self> {
        let mut bytes = Vec::with_capacity(text.len());
        let mut rest = text.bytes();
        while let Some(byte) = rest.next() {
            bytes.push(match byte {
                b'\\' => match rest.next()? {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'x' => {
                        let mut digit = || char::from(rest.next()?).to_digit(16);
                        u8::try_from(digit()? * 16 + digit()?).ok()?
                    }
                    quoted @ (b'\\' | b'\'' | b'"') => quoted,
                    _ => return None,
                },
                plain => plain,
            });
        }
        Some(bytes.into())
    }

    /// The smallest key that is greater than every key with this prefix. `None` if there is none,
    /// because the prefix is empty or all 0xff.
    pub fn prefix_end(&self) -> Option<Self> {
        let mut end = self.0.to_vec();
        while let Some(last) = end.last_mut() {
            if *last < u8::MAX {
                *last += 1;
                return Some(Self(end.into()));
            }
            end.pop();
        }
        None
    }
}

impl AsRef<[u8]> for Key {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl std::borrow::Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

impl From<Bytes> for Key {
    fn from(bytes: Bytes) -> Self {
        Self(bytes)
    }
}

impl From<&[u8]> for Key {
    fn from(bytes: &[u8]) -> Self {
        Self(Bytes::copy_from_slice(bytes))
    }
}

impl<const N: usize> From<&[u8; N]> for Key {
    fn from(bytes: &[u8; N]) -> Self {
        Self(Bytes::copy_from_slice(bytes))
    }
}

impl From<Vec<u8>> for Key {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }
}

impl From<String> for Key {
    fn from(text: String) -> Self {
        text.into_bytes().into()
    }
}

impl From<&str> for Key {
    fn from(text: &str) -> Self {
        text.as_bytes().into()
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.escape_ascii())
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{self}\"")
    }
}

/// The keys from `start` (included) to `end` (excluded; `None` means no end).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct KeyRange {
    /// First key.
    pub start: Key,
    /// First key after the range.
    pub end: Option<Key>,
}

impl KeyRange {
    /// Every key there is.
    pub fn all() -> Self {
        Self::default()
    }

    /// `start <= key < end`.
    pub fn new(start: Key, end: Key) -> Self {
        Self {
            start,
            end: Some(end),
        }
    }

    /// Just one key.
    pub fn point(key: Key) -> Self {
        let end = key.successor();
        Self {
            start: key,
            end: Some(end),
        }
    }

    /// All keys that begin with `prefix`.
    pub fn prefix(prefix: Key) -> Self {
        let end = prefix.prefix_end();
        Self { start: prefix, end }
    }

    /// Whether the key lies in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        compare(key, &self.start.0).is_ge() && self.end.as_ref().is_none_or(|end| key < end.as_ref())
    }

    /// Whether no key lies in the range.
    pub fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }

    /// Whether every key of `other` lies in this range.
    pub fn includes(&self, other: &Self) -> bool {
        let ends_within = |end: &Key| other.end.as_ref().is_some_and(|own| own <= end);
        other.is_empty() || (self.start <= other.start && self.end.as_ref().is_none_or(ends_within))
    }

    /// The first of these keys that lies in none of the other ranges.
    pub fn first_outside(&self, mut others: Vec<&Self>) -> Option<Key> {
        others.sort();
        let mut next = self.start.clone();
        for other in others {
            if other.start > next {
                break;
            }
            next = next.max(other.end.clone()?);
        }
        self.contains(next.as_ref()).then_some(next)
    }

    /// Whether the ranges share a key.
    pub fn overlaps(&self, other: &Self) -> bool {
        let start = (&self.start).max(&other.start);
        self.end.iter().chain(&other.end).all(|end| end > start)
    }

    /// The keys in both ranges; `None` if there are none.
    pub fn intersection(&self, other: &Self) -> Option<Self> {
        let start = (&self.start).max(&other.start).clone();
        let end = match (&self.end, &other.end) {
            (Some(a), Some(b)) => Some(a.min(b).clone()),
            (one, None) => one.clone(),
            (None, one) => one.clone(),
        };
        let both = Self { start, end };
        (!both.is_empty()).then_some(both)
    }

    /// The bounds in the form that ordered maps take. An inverted range becomes an empty one.
    pub fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        let start = Bound::Included(self.start.as_ref());
        match &self.end {
            None => (start, Bound::Unbounded),
            Some(_) if self.is_empty() => (start, Bound::Excluded(self.start.as_ref())),
            Some(end) => (start, Bound::Excluded(end.as_ref())),
        }
    }
}

/// A write: one key set to a value, or deleted.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Write {
    /// The key.
    pub key: Key,
    /// The new value; `None` deletes the key.
    pub value: Option<Bytes>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_ordered_like_their_bytes() {
        let all: [&[u8]; 5] = [b"", b"\0", b"a", b"a\0", b"b"];
        for (left, right) in all.into_iter().flat_map(|left| all.map(|right| (left, right))) {
            assert_eq!(Key::from(left).cmp(&right.into()), left.cmp(right));
            let (start, end) = (right.into(), None);
            assert_eq!(KeyRange { start, end }.contains(left), left >= right);
        }
    }

    #[test]
    fn a_range_includes_another_one_if_it_has_each_of_its_keys() {
        let keys = ["", "a", "b", "c"].map(Key::from);
        let ends = || keys.iter().cloned().map(Some).chain([None]);
        let from = |start: &Key| {
            let start = start.clone();
            ends().map(move |end| KeyRange {
                start: start.clone(),
                end,
            })
        };
        let ranges: Vec<KeyRange> = keys.iter().flat_map(from).collect();
        for held in &ranges {
            for wanted in &ranges {
                let is_missing = |key: &Key| wanted.contains(key.as_ref()) && !held.contains(key.as_ref());
                let has_each = !keys.iter().any(is_missing);
                assert_eq!(held.includes(wanted), has_each, "{held:?}, {wanted:?}");
            }
        }
    }

    #[test]
    fn displayed_keys_can_be_parsed() {
        let every: Vec<u8> = (0..=255).collect();
        let key = Key::from(every);
        assert_eq!(Key::from_escaped(&key.to_string()), Some(key));
        assert_eq!(Key::from_escaped("schön"), Some("schön".into()));
        for malformed in ["\\", "a\\", "\\x4", "\\xg0", "\\q"] {
            assert_eq!(Key::from_escaped(malformed), None, "{malformed}");
        }
    }
}
