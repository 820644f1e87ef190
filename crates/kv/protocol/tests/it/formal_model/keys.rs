//! The keys of the model, and the ranges to which a commit sends them (R36, R42).
//!
//! ```text
//!                    a parent │ one of its leaves         │ a table that refers to the parent
//!                    Marker   │ Version    X    Z    Y    │ Other
//! at first           A          A          A    A    B      B
//! after a division   C          C          C    D    D      D
//! ```
//! B and D mirror `Version`. The division gives the stripe of `Z` in `LowRows` to B.

use std::sync::LazyLock;

use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{
    ClusterVersion, Destination, Key, KeyRange, KeySet, KnownKeys, RangeMap, Span, StreamEnd, Stripes,
};

use super::scenarios::Program;
use super::state::Range;

/// A key, or a span that is checked.
#[derive(Clone, Copy, PartialEq)]
pub enum Item {
    X,
    Y,
    Z,
    Version,
    Marker,
    Other,
    /// The rows of the leaf.
    Rows,
    /// Those of them that are in A.
    LowRows,
    /// The rows of the referring table.
    OtherRows,
}

fn key(table: u8, rest: &[u8]) -> Key {
    [b"\xffSt\0\0\0", &[table][..], rest].concat().into()
}

fn row(name: &str) -> Key {
    key(2, &[b"\0\0\0\x01", name.as_bytes()].concat())
}

impl Item {
    pub fn keys(self) -> KeyRange {
        match self {
            Self::X => KeyRange::point(row("b")),
            Self::Y => KeyRange::point(row("y")),
            Self::Z => KeyRange::point(row("c")),
            Self::Version => KeyRange::point(key(2, b"")),
            Self::Marker => KeyRange::point(key(1, &[0; 12])),
            Self::Other => KeyRange::point(key(3, b"\0\0\0\x01a")),
            Self::Rows => KeyRange::prefix(row("")),
            Self::LowRows => KeyRange::new(row(""), row("m")),
            Self::OtherRows => KeyRange::prefix(key(3, b"\0\0\0\x01")),
        }
    }

    pub fn key(self) -> Key {
        self.keys().start
    }
}

/// The map of A and B, in which the division has begun.
static FIRST_MAP: LazyLock<RangeMap> = LazyLock::new(|| {
    let mut map = RangeMap::divided([row("m")], |_| Vec::new());
    map.cluster_version = ClusterVersion::KEY_SETS;
    map.reshaping.mirroring.insert(Range::B.stream());
    let (keys, stripes) = (Item::LowRows.keys(), Stripes::of(Item::Z.key().as_ref()));
    let moved = KeySet::from_iter([Span { keys, stripes }]);
    let divided = map.divide(Range::A.id(), &moved, &Destination::Range(Range::B.id()));
    divided.expect("a valid division")
});

/// The map of C and D, if A and B have ended like this.
pub fn divided_map([a, b]: [StreamEnd; 2]) -> RangeMap {
    let half = FIRST_MAP.sealed(Range::A.stream(), a).expect("a source");
    half.sealed(Range::B.stream(), b).expect("a source")
}

impl Range {
    pub fn known_keys(self) -> KnownKeys<'static> {
        static LAST_MAP: LazyLock<RangeMap> = LazyLock::new(|| divided_map(Default::default()));
        let map = if self.is_heir() { &LAST_MAP } else { &FIRST_MAP };
        map.known_keys(self.stream()).expect("a range of that map")
    }

    /// Whether one of these keys may be its own.
    pub fn has(self, item: Item) -> bool {
        self.known_keys().own.overlaps(&item.keys())
    }

    /// The key that holds its counter.
    pub fn counter(self) -> Item {
        [Item::X, Item::Y][self as usize % 2]
    }
}

impl Program {
    /// What it writes and checks in a range, by the rules of the query processor's `Plan`.
    pub fn part(&self, range: Range) -> (Vec<Key>, Vec<KeyRange>) {
        let known = range.known_keys();
        let is_sent = |key: &Key| match is_broken(Rule::MirroredWrites) {
            true => known.own.contains(key.as_ref()),
            false => known.contains(key.as_ref()),
        };
        let mut written = Vec::from_iter(self.writes.iter().map(|item| item.key()).filter(is_sent));
        written.sort();
        let takes_part = |range: Range| self.keys().any(|item| item != Item::Version && range.has(item));
        let check = |item: &Item| match item {
            Item::Version if !takes_part(range) => None,
            Item::Version if !takes_part(range.other()) => Some(item.keys()).filter(|it| known.includes(it)),
            _ => known.own.clip(&item.keys()),
        };
        (written, self.checks.iter().filter_map(check).collect())
    }

    /// Whether it needs a vote if this range is its home.
    pub fn crosses_ranges(&self, home: Range) -> bool {
        let (written, checked) = self.part(home.other());
        !written.is_empty() || !checked.is_empty() || self.reads.iter().any(|item| home.other().has(*item))
    }
}
