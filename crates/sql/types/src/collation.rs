//! The collations that `COLLATE` can name.
//!
//! The built-in ones are deterministic: texts are equal only if their bytes are. Those of CREATE
//! COLLATION are a built-in one with [keywords](Keywords), and may be nondeterministic.
//! Names in the form of libc, such as `en_US.utf8`, sort like ICU's locale, because all nodes need
//! the same order whatever their machine has installed.

mod locale;

use std::borrow::Cow;
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

pub use self::locale::Keywords;
use crate::Oid;

/// A collation with all of its rules, which never change. Descriptors store its
/// [name](Self::name), because the OIDs of locales may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Collation {
    oid: u32,
    /// The OID of the built-in collation that has its locale.
    base: u16,
    keywords: Keywords,
    is_deterministic: bool,
    is_ascii_only: bool,
}

const BYTEWISE: [(u16, &str); 6] = [
    (100, "default"),
    (950, "C"),
    (951, "POSIX"),
    (12_340, "ucs_basic"),
    (12_341, "C.utf8"),
    (12_342, "C.UTF-8"),
];
const FIRST_LOCALE: u16 = 12_343;
const NONDETERMINISTIC: &str = "nondeterministic";
const ASCII_ONLY: &str = "ascii";
const ICU_SUFFIX: &str = "-x-icu";

/// The names of the linguistic collations, sorted, with their BCP 47 tags.
static LOCALES: LazyLock<Vec<(String, &str)>> = LazyLock::new(|| {
    let mut locales = Vec::new();
    for tag in include_str!("collation/locales.txt").split_ascii_whitespace() {
        locales.push((format!("{tag}{ICU_SUFFIX}"), tag));
        if let (Some((language, _)), Some((_, country))) = (tag.split_once('-'), tag.rsplit_once('-'))
            && country.len() == 2
        {
            locales
                .extend(["", ".utf8", ".UTF-8"].map(|suffix| (format!("{language}_{country}{suffix}"), tag)));
        }
    }
    locales.sort();
    locales.dedup_by(|a, b| a.0 == b.0);
    locales
});

impl Collation {
    /// The collation of every database: byte order, and Unicode's case mapping.
    pub const DEFAULT: Self = Self::numbered(100);
    /// Byte order, and case mapping for ASCII only.
    pub const C: Self = Self::numbered(950);

    const fn numbered(base: u16) -> Self {
        Self {
            oid: base as u32,
            base,
            keywords: Keywords::NONE,
            is_deterministic: true,
            is_ascii_only: matches!(base, 950 | 951 | 12_340),
        }
    }

    /// The built-in collation with this name.
    pub fn built_in(name: &str) -> Option<Self> {
        if let Some((oid, _)) = BYTEWISE.iter().find(|(_, known)| *known == name) {
            return Some(Self::numbered(*oid));
        }
        let index = LOCALES
            .binary_search_by(|(known, _)| known.as_str().cmp(name))
            .ok()?;
        Some(Self::numbered(FIRST_LOCALE + u16::try_from(index).ok()?))
    }

    /// The collation with this [name](Self::name). A name in a statement needs the catalog instead.
    pub fn named(name: &str) -> Option<Self> {
        let Some((oid, rules)) = name.split_once(' ') else {
            return Self::built_in(name);
        };
        let mut words = rules.split(' ');
        let mut found = Self::built_in(words.next()?)?.with_oid(Oid(oid.parse().ok()?));
        found.is_ascii_only = false;
        for word in words {
            match word {
                NONDETERMINISTIC => found.is_deterministic = false,
                ASCII_ONLY => found.is_ascii_only = true,
                _ => found.keywords.read(word)?,
            }
        }
        Some(found)
    }

    /// The built-in collation with this OID in `pg_collation`.
    pub fn from_oid(oid: Oid) -> Option<Self> {
        let found = Self::numbered(u16::try_from(oid.0).ok()?);
        (!found.base_name().is_empty()).then_some(found)
    }

    /// All built-in collations, the bytewise ones first.
    pub fn all() -> impl Iterator<Item = Self> {
        let bytewise = BYTEWISE.iter().map(|(oid, _)| *oid);
        bytewise
            .chain((FIRST_LOCALE..).take(LOCALES.len()))
            .map(Self::numbered)
    }

    /// The same rules for the collation that CREATE COLLATION makes with this OID.
    #[must_use]
    pub fn with_oid(self, oid: Oid) -> Self {
        Self { oid: oid.0, ..self }
    }

    /// The same order with the case mapping of another collation of libc.
    #[must_use]
    pub fn with_case_of(self, ctype: Self) -> Self {
        Self {
            is_ascii_only: ctype.is_ascii_only,
            ..self
        }
    }

    /// Whether CREATE COLLATION has not made it.
    pub fn is_built_in(self) -> bool {
        self.oid == u32::from(self.base)
    }

    /// What descriptors and plans call it. For a user's collation that is its OID with its rules,
    /// as in `16400 und-x-icu ks=level2 nondeterministic`. So a rename changes no column, and keys
    /// are computed without the catalog, which alone has the name for messages.
    pub fn name(self) -> Cow<'static, str> {
        if self.is_built_in() {
            return self.base_name().into();
        }
        let mut words = vec![self.oid.to_string(), self.base_name().to_owned()];
        words.extend(self.keywords.iter().map(|(key, value)| format!("{key}={value}")));
        words.extend((!self.is_deterministic).then(|| NONDETERMINISTIC.to_owned()));
        words.extend(self.is_ascii_only.then(|| ASCII_ONLY.to_owned()));
        words.join(" ").into()
    }

    /// The name of the built-in collation that it is, or on which it builds.
    pub fn base_name(self) -> &'static str {
        match BYTEWISE.iter().find(|(oid, _)| *oid == self.base) {
            Some((_, name)) => name,
            None => self.entry().map_or("", |(name, _)| name),
        }
    }

    /// Its OID in `pg_collation`.
    pub fn oid(self) -> Oid {
        Oid(self.oid)
    }

    /// The BCP 47 tag of its locale, without keywords; `None` if it is bytewise.
    pub fn locale(self) -> Option<&'static str> {
        self.entry().map(|(_, tag)| *tag)
    }

    /// How it differs from its locale.
    pub fn keywords(self) -> Keywords {
        self.keywords
    }

    /// Whether it sorts texts by their bytes.
    pub fn is_bytewise(self) -> bool {
        self.base < FIRST_LOCALE
    }

    /// Whether texts are equal only if their bytes are.
    pub fn is_deterministic(self) -> bool {
        self.is_deterministic
    }

    /// Whether its provider in PostgreSQL is ICU.
    pub fn is_icu(self) -> bool {
        self.base_name().ends_with(ICU_SUFFIX)
    }

    /// Whether only ASCII letters have a case.
    pub fn is_ascii_only(self) -> bool {
        self.is_ascii_only
    }

    fn entry(self) -> Option<&'static (String, &'static str)> {
        LOCALES.get(usize::from(self.base.checked_sub(FIRST_LOCALE)?))
    }
}

impl TryFrom<String> for Collation {
    type Error = String;

    fn try_from(name: String) -> Result<Self, String> {
        Self::named(&name).ok_or_else(|| format!("the collation \"{name}\" is unknown"))
    }
}

impl From<Collation> for String {
    fn from(collation: Collation) -> Self {
        collation.name().into_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_numbers_identify_a_collation() {
        for collation in Collation::all() {
            assert_eq!(Collation::named(&collation.name()), Some(collation));
            assert_eq!(Collation::from_oid(collation.oid()), Some(collation));
            assert!(collation.oid().0 < 16_384, "pg_dump would take it for a user's");
        }
        assert_eq!(
            Collation::named("de_CH.utf8").and_then(Collation::locale),
            Some("de-CH")
        );
        assert_eq!(Collation::named("c"), None);
        assert_eq!(Collation::from_oid(Oid(0)), None);
    }
}
