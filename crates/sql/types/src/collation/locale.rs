//! The locales of CREATE COLLATION: BCP 47 tags such as `de-u-co-phonebk`, ICU's older form
//! `de@collation=phonebook`, and the names of libc.

use super::{Collation, ICU_SUFFIX};
use crate::charset::Charset;
use crate::{SqlError, SqlResult};

/// Each keyword's key in BCP 47, its older name, and its values.
const KEYWORDS: [(&str, &str, &[&str]); 7] = [
    (
        "co",
        "collation",
        &[
            "standard", "compat", "dict", "emoji", "eor", "phonebk", "phonetic", "pinyin", "stroke", "trad",
            "unihan", "zhuyin",
        ],
    ),
    ("ka", "colalternate", &["noignore", "shifted"]),
    ("kc", "colcaselevel", &["false", "true"]),
    ("kf", "colcasefirst", &["false", "lower", "upper"]),
    ("kn", "colnumeric", &["false", "true"]),
    (
        "ks",
        "colstrength",
        &["level1", "level2", "level3", "level4", "identic"],
    ),
    ("kv", "maxvariable", &["space", "punct", "symbol", "currency"]),
];

/// The older names of values, and those in BCP 47.
const OLDER_VALUES: [(&str, &str); 11] = [
    ("dictionary", "dict"),
    ("identical", "identic"),
    ("no", "false"),
    ("non-ignorable", "noignore"),
    ("phonebook", "phonebk"),
    ("primary", "level1"),
    ("quaternary", "level4"),
    ("secondary", "level2"),
    ("tertiary", "level3"),
    ("traditional", "trad"),
    ("yes", "true"),
];

/// The settings by which a collation differs from its locale. For each keyword it has 0, or the
/// number of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Keywords([u8; KEYWORDS.len()]);

impl Keywords {
    pub(super) const NONE: Self = Self([0; KEYWORDS.len()]);

    /// The keys and values in BCP 47, sorted by key.
    pub fn iter(self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let all = KEYWORDS.into_iter().zip(self.0);
        all.filter_map(|((key, _, values), number)| {
            Some((key, *values.get(usize::from(number).checked_sub(1)?)?))
        })
    }

    /// Adds a stored `key=value`.
    pub(super) fn read(&mut self, word: &str) -> Option<()> {
        let (key, value) = word.split_once('=')?;
        self.add(key, value).ok()
    }

    /// As in ICU, the first of two values counts, and a keyword that is not about collation has no
    /// effect.
    fn add(&mut self, key: &str, value: &str) -> SqlResult<()> {
        let newer = OLDER_VALUES.iter().find(|(older, _)| *older == value);
        let value = newer.map_or(value, |(_, newer)| newer);
        let is_missing = match key {
            "kb" | "colbackwards" => value != "false",
            "kr" | "colreorder" | "vt" | "variabletop" => true,
            "co" | "collation" => ["search", "searchjl", "big5han", "gb2312", "gb2312han"].contains(&value),
            _ => false,
        };
        if is_missing {
            return Err(SqlError::unsupported(format!(
                "the collation setting {key}={value}"
            )));
        }
        for ((short, long, values), slot) in KEYWORDS.into_iter().zip(&mut self.0) {
            if (key == short || key == long) && *slot == 0 {
                let found = (1..).zip(values).find(|(_, known)| **known == value);
                *slot = found.map(|(number, _)| number).ok_or_else(|| {
                    SqlError::invalid_value(format!(
                        "invalid value \"{value}\" for the collation setting {key}"
                    ))
                    .hint(format!("Use one of {}.", values.join(", ")))
                })?;
            }
        }
        Ok(())
    }

    /// Adds those of the extension `u` of a tag. A key without a value is true.
    fn add_extension(&mut self, extensions: &[&str]) -> SqlResult<()> {
        let public = extensions
            .split(|subtag| *subtag == "x")
            .next()
            .unwrap_or_default();
        let unicode = public.iter().skip_while(|subtag| **subtag != "u").skip(1);
        let mut subtags = unicode.take_while(|subtag| subtag.len() > 1).peekable();
        while let Some(key) = subtags.next() {
            self.add(
                key,
                subtags
                    .next_if(|value| value.len() > 2)
                    .copied()
                    .unwrap_or("true"),
            )?;
        }
        Ok(())
    }
}

impl Collation {
    /// The rules of a locale of ICU. As there, an unknown region or language has the rules of its
    /// parent. They become a collation [with an OID](Self::with_oid).
    pub fn of_icu(locale: &str, is_deterministic: bool) -> SqlResult<Self> {
        let locale = locale.to_ascii_lowercase();
        let (tag, older) = locale.split_once('@').unwrap_or((&locale, ""));
        let subtags = Vec::from_iter(tag.split('.').next().unwrap_or_default().split(['-', '_']));
        let length = subtags.iter().take_while(|subtag| subtag.len() != 1).count();
        let (name, extensions) = subtags.split_at(length);
        let mut keywords = Keywords::NONE;
        keywords.add_extension(extensions)?;
        for (key, value) in older.split(';').filter_map(|pair| pair.split_once('=')) {
            keywords.add(key.trim(), value.trim())?;
        }
        // A built-in tag has at most a language, a script, a region and a variant.
        let parents = (1..=length.min(4)).rev().map(|kept| name[..kept].join("-"));
        let base = parents.chain(["und".to_owned()]).find_map(|tag| {
            let name = tag + ICU_SUFFIX;
            Self::all().find(|known| known.base_name().eq_ignore_ascii_case(&name))
        });
        let base = base.ok_or_else(|| SqlError::internal("the root locale is missing"))?;
        Ok(Self {
            keywords,
            is_deterministic,
            ..base
        })
    }

    /// The collation of a locale of libc, like `de_CH.UTF-8`.
    pub fn of_libc(locale: &str) -> Option<Self> {
        let (name, encoding) = locale.split_once('.').unwrap_or((locale, "UTF8"));
        let found = Self::built_in(match name {
            "" => "C",
            "C" if name != locale => "C.utf8",
            _ => name,
        });
        found.filter(|found| !found.is_icu() && Charset::named(encoding) == Some(Charset::UTF8))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Oid;

    #[test]
    fn both_forms_of_a_locale_give_one_stored_name() {
        for (locale, stored) in [
            (
                "und-u-ks-level2-kn",
                "16400 und-x-icu kn=true ks=level2 nondeterministic",
            ),
            (
                "@colStrength=secondary;colNumeric=yes",
                "16400 und-x-icu kn=true ks=level2 nondeterministic",
            ),
            (
                "de_XX@collation=phonebook",
                "16400 de-x-icu co=phonebk nondeterministic",
            ),
            (
                "sr-latn-u-ca-gregory-x-u-kn",
                "16400 sr-Latn-x-icu nondeterministic",
            ),
        ] {
            let collation = Collation::of_icu(locale, false).unwrap().with_oid(Oid(16_400));
            assert_eq!(collation.name(), stored);
            assert_eq!(Collation::named(stored), Some(collation));
        }
        assert_eq!(
            Collation::of_icu("und-u-ks-level9", true).unwrap_err().code,
            "22023"
        );
        assert_eq!(
            Collation::of_icu("und-u-kr-latn-digit", true).unwrap_err().code,
            "0A000"
        );
    }
}
