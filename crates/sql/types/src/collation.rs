//! The collations that `COLLATE` can name.
//!
//! All are deterministic: texts are equal only if their bytes are. So hashing, uniqueness and the
//! keys of indexes do not depend on a collation, and new Unicode data cannot corrupt an index.
//! Names in the form of libc, such as `en_US.utf8`, sort like ICU's locale, because all nodes need
//! the same order whatever their machine has installed.

use std::sync::LazyLock;

use crate::Oid;

/// A collation. Definitions store its name, because the OIDs of locales may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Collation(u32);

const BYTEWISE: [(u32, &str); 6] = [
    (100, "default"),
    (950, "C"),
    (951, "POSIX"),
    (12_340, "ucs_basic"),
    (12_341, "C.utf8"),
    (12_342, "C.UTF-8"),
];
const FIRST_LOCALE: u32 = 12_343;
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
    pub const DEFAULT: Self = Self(100);
    /// Byte order, and case mapping for ASCII only.
    pub const C: Self = Self(950);

    /// The collation with this name.
    pub fn named(name: &str) -> Option<Self> {
        if let Some((oid, _)) = BYTEWISE.iter().find(|(_, known)| *known == name) {
            return Some(Self(*oid));
        }
        let index = LOCALES
            .binary_search_by(|(known, _)| known.as_str().cmp(name))
            .ok()?;
        Some(Self(FIRST_LOCALE + u32::try_from(index).ok()?))
    }

    /// The collation with this OID in `pg_collation`.
    pub fn from_oid(oid: Oid) -> Option<Self> {
        Some(Self(oid.0)).filter(|collation| !collation.name().is_empty())
    }

    /// All collations, the bytewise ones first.
    pub fn all() -> impl Iterator<Item = Self> {
        let bytewise = BYTEWISE.iter().map(|(oid, _)| *oid);
        bytewise.chain((FIRST_LOCALE..).take(LOCALES.len())).map(Self)
    }

    /// Its name.
    pub fn name(self) -> &'static str {
        match BYTEWISE.iter().find(|(oid, _)| *oid == self.0) {
            Some((_, name)) => name,
            None => self.entry().map_or("", |(name, _)| name),
        }
    }

    /// Its OID in `pg_collation`.
    pub fn oid(self) -> Oid {
        Oid(self.0)
    }

    /// The BCP 47 tag of its locale; `None` if it is bytewise.
    pub fn locale(self) -> Option<&'static str> {
        self.entry().map(|(_, tag)| *tag)
    }

    /// Whether it sorts texts by their bytes.
    pub fn is_bytewise(self) -> bool {
        self.0 < FIRST_LOCALE
    }

    /// Whether its provider in PostgreSQL is ICU.
    pub fn is_icu(self) -> bool {
        self.name().ends_with(ICU_SUFFIX)
    }

    /// Whether only ASCII letters have a case.
    pub fn is_ascii_only(self) -> bool {
        matches!(self.name(), "C" | "POSIX" | "ucs_basic")
    }

    fn entry(self) -> Option<&'static (String, &'static str)> {
        let index = self.0.checked_sub(FIRST_LOCALE)?;
        LOCALES.get(usize::try_from(index).ok()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_numbers_identify_a_collation() {
        for collation in Collation::all() {
            assert_eq!(Collation::named(collation.name()), Some(collation));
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
