//! The letters, digits and case mappings of Unicode 17.0.
//!
//! Keys of indexes hold their results, so every build must have the same tables. Those of the
//! standard library follow the compiler, and a test keeps them out of the code that computes
//! values. A later version of Unicode needs a new collation, or a rebuild of those indexes.
//!
//! A line of `17.0.txt` has the name of a table, and entries with hexadecimal code points: `41-5A`
//! is a range of a class, and `DF>53+53` maps a character to others.

use crate::interrupt::Pace;
use std::sync::LazyLock;

static ALPHABETIC: LazyLock<Class> = LazyLock::new(|| Class::read("alphabetic"));
static NUMERIC: LazyLock<Class> = LazyLock::new(|| Class::read("numeric"));
/// The property Case_Ignorable.
static IGNORABLE: LazyLock<Class> = LazyLock::new(|| Class::read("ignorable"));
/// The property Cased, without the characters of [`IGNORABLE`].
static CASED: LazyLock<Class> = LazyLock::new(|| Class::read("cased"));
static LOWER: LazyLock<Mapping> = LazyLock::new(|| Mapping::read("lower"));
static UPPER: LazyLock<Mapping> = LazyLock::new(|| Mapping::read("upper"));

/// The characters in each entry of a table.
fn entries(table: &str) -> impl Iterator<Item = Vec<char>> {
    let character = |digits| char::from_u32(u32::from_str_radix(digits, 16).ok()?);
    include_str!("unicode/17.0.txt")
        .lines()
        .filter_map(move |line| line.strip_prefix(table))
        .flat_map(str::split_ascii_whitespace)
        .map(move |entry| entry.split(['-', '>', '+']).filter_map(character).collect())
}

/// Ascending ranges of characters, with both ends.
struct Class(Vec<(char, char)>);

impl Class {
    fn read(table: &str) -> Self {
        let ranges = entries(table).filter_map(|ends| Some((*ends.first()?, *ends.last()?)));
        Self(ranges.collect())
    }

    fn has(&self, c: char) -> bool {
        let place = self.0.partition_point(|(_, last)| *last < c);
        self.0.get(place).is_some_and(|(first, _)| *first <= c)
    }
}

/// Ascending characters, each with the first and the further characters that replace it.
struct Mapping(Vec<(char, char, Vec<char>)>);

impl Mapping {
    fn read(table: &str) -> Self {
        let all = entries(table).filter_map(|entry| match entry.as_slice() {
            [from, first, further @ ..] => Some((*from, *first, further.to_vec())),
            _ => None,
        });
        Self(all.collect())
    }

    fn of(&self, c: char) -> (char, &[char]) {
        let place = self.0.binary_search_by_key(&c, |(from, ..)| *from);
        match place.ok().and_then(|place| self.0.get(place)) {
            Some((_, first, further)) => (*first, further),
            None => (c, &[]),
        }
    }
}

/// Whether a character has the property Alphabetic.
pub fn is_alphabetic(c: char) -> bool {
    c.is_ascii_alphabetic() || !c.is_ascii() && ALPHABETIC.has(c)
}

/// Whether a character is in one of the general categories for numbers.
pub fn is_numeric(c: char) -> bool {
    c.is_ascii_digit() || !c.is_ascii() && NUMERIC.has(c)
}

/// Whether a character is alphabetic or numeric.
pub fn is_alphanumeric(c: char) -> bool {
    is_alphabetic(c) || is_numeric(c)
}

/// The lower case of a character: its first character, and rarely further ones.
pub fn lower(c: char) -> (char, &'static [char]) {
    if c.is_ascii() {
        (c.to_ascii_lowercase(), &[])
    } else {
        LOWER.of(c)
    }
}

/// The upper case of a character: its first character, and rarely further ones.
pub fn upper(c: char) -> (char, &'static [char]) {
    if c.is_ascii() {
        (c.to_ascii_uppercase(), &[])
    } else {
        UPPER.of(c)
    }
}

/// A text in lower case with one character for each, for comparisons that ignore case.
pub fn fold_case(text: &str) -> String {
    text.chars().paced().map(|c| lower(c).0).collect()
}

/// A text in lower case by the full mapping, which has a final sigma.
pub fn full_lower(text: &str) -> String {
    let mut mapped = String::with_capacity(text.len());
    for (offset, c) in text.char_indices().paced() {
        let (first, further) = lower(c);
        let is_final_sigma = c == 'Σ' && {
            let (before, after) = text.split_at(offset);
            begins_cased(before.chars().rev()) && !begins_cased(after.chars().skip(1))
        };
        mapped.push(if is_final_sigma { 'ς' } else { first });
        mapped.extend(further);
    }
    mapped
}

fn begins_cased(mut characters: impl Iterator<Item = char>) -> bool {
    characters
        .find(|c| !IGNORABLE.has(*c))
        .is_some_and(|c| CASED.has(c))
}

/// A text in upper case by the full mapping, which may make it longer.
pub fn full_upper(text: &str) -> String {
    let mut mapped = String::with_capacity(text.len());
    for (first, further) in text.chars().paced().map(upper) {
        mapped.push(first);
        mapped.extend(further);
    }
    mapped
}
