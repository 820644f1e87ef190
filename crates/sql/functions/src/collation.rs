//! The functions through which the binary order of the executor follows a collation. SQL cannot
//! call them by name.

mod case;
mod variants;

use std::cell::RefCell;

use icu_collator::options::{AlternateHandling, CaseLevel, CollatorOptions, MaxVariable, Strength};
use icu_collator::{CollationKeySink, Collator, CollatorBorrowed};
use icu_locale_core::Locale;
use meridian_sql_types::collation::Collation;
use meridian_sql_types::interrupt::{spend, tick};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use crate::Function;
use crate::args::{any, reserve, text};
pub use case::CaseRules;
pub use variants::{VARIANTS, Variants};

/// A sort key: bytes that sort as a text, or an array of texts, does under the named collation.
/// They are equal if the texts are equal under it.
pub static SORT_KEY: Function = Function::new("sort_key", &[Oid::ANY, Oid::TEXT], Oid::BYTEA, sort_key);

/// How many collators a thread keeps.
const KEPT_COLLATORS: usize = 8;

thread_local! {
    /// Sorts and indexes ask for the same few collators for each row. The last one is the newest.
    static RECENT: RefCell<Vec<(Collation, CollatorBorrowed<'static>)>> = const { RefCell::new(Vec::new()) };
}

fn sort_key(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    const LEVELS: usize = 4;
    let name = text(args, 1)?;
    let collation = Collation::named(name).ok_or_else(|| unavailable(name))?;
    let mut key = Vec::new();
    let append = |text: &str, key: &mut Vec<u8>| -> SqlResult<()> {
        spend(16 * text.len())?;
        let _scratch = reserve(context, key.len() + LEVELS * text.len())?;
        append_key(text, collation, key, spend)
    };
    match any(args, 0)? {
        Datum::Array(array) => {
            // Under a nondeterministic collation the key decides equality, so the dimensions count.
            // They follow a byte that is lower than the first of any element.
            let has_dimensions = !collation.is_deterministic();
            for element in &array.values {
                key.push(u8::from(element.is_null()) + u8::from(has_dimensions));
                append(element.as_text().unwrap_or_default(), &mut key)?;
                key.push(0);
            }
            for (lower, length) in array.dimensions.iter().filter(|_| has_dimensions) {
                key.push(0);
                key.extend(length.to_be_bytes());
                key.extend((lower ^ i32::MIN).to_be_bytes());
            }
        }
        _ => append(text(args, 0)?, &mut key)?,
    }
    Ok(Datum::Bytea(key.into()))
}

/// What [`SORT_KEY`] returns for a text, for callers that cannot fail. The collation has been
/// [checked](check).
///
/// Indexes store these bytes, and ICU4X promises them only for one version of its code and data.
pub fn key_of(text: &str, collation: Collation) -> Vec<u8> {
    let mut key = Vec::with_capacity(2 * text.len() + 8);
    let written = append_key(text, collation, &mut key, |steps| {
        tick(steps);
        Ok(())
    });
    assert!(written.is_ok(), "a collation of the catalog has no collator");
    key
}

/// The text within its sort key under a deterministic collation.
pub fn text_of(key: &[u8]) -> Option<&str> {
    let zero = key.iter().position(|byte| *byte == 0)?;
    std::str::from_utf8(key.get(zero + 1..)?).ok()
}

/// Refuses rules that the library lacks.
pub fn check(collation: Collation) -> SqlResult<()> {
    append_key("", collation, &mut Vec::new(), spend)
}

/// Under a deterministic collation, the text follows ICU's key and breaks its ties. Neither
/// contains a zero byte.
fn append_key(text: &str, collation: Collation, key: &mut Vec<u8>, spend: Spend) -> SqlResult<()> {
    if let Some(tag) = collation.locale() {
        // An interrupt point may run other work on this thread, so no borrow lasts over one.
        let known = RECENT.with_borrow_mut(|recent| {
            let position = recent.iter().rposition(|(known, _)| *known == collation)?;
            Some(recent.remove(position).1)
        });
        let collator = known
            .or_else(|| collator(tag, collation))
            .ok_or_else(|| unavailable(tag))?;
        collator.write_sort_key_to(text, &mut InterruptibleKey(key, spend))?;
        RECENT.with_borrow_mut(|recent| {
            if recent.len() >= KEPT_COLLATORS {
                recent.remove(0);
            }
            recent.push((collation, collator));
        });
    }
    if collation.is_deterministic() {
        key.push(0);
        key.extend_from_slice(text.as_bytes());
    }
    Ok(())
}

/// The library takes some keywords from the locale, and the others as options.
fn collator(tag: &str, collation: Collation) -> Option<CollatorBorrowed<'static>> {
    let (mut options, mut extension) = (CollatorOptions::default(), String::new());
    for (key, value) in collation.keywords().iter() {
        match (key, value) {
            ("ka", "shifted") => options.alternate_handling = Some(AlternateHandling::Shifted),
            ("ka", _) => options.alternate_handling = Some(AlternateHandling::NonIgnorable),
            ("kc", "true") => options.case_level = Some(CaseLevel::On),
            ("kc", _) => options.case_level = Some(CaseLevel::Off),
            ("ks", "level1") => options.strength = Some(Strength::Primary),
            ("ks", "level2") => options.strength = Some(Strength::Secondary),
            ("ks", "level3") => options.strength = Some(Strength::Tertiary),
            ("ks", "level4") => options.strength = Some(Strength::Quaternary),
            ("ks", _) => options.strength = Some(Strength::Identical),
            ("kv", "space") => options.max_variable = Some(MaxVariable::Space),
            ("kv", "punct") => options.max_variable = Some(MaxVariable::Punctuation),
            ("kv", "symbol") => options.max_variable = Some(MaxVariable::Symbol),
            ("kv", _) => options.max_variable = Some(MaxVariable::Currency),
            _ => extension.extend(["-", key, "-", value]),
        }
    }
    let singleton = if extension.is_empty() || tag.contains("-u-") {
        ""
    } else {
        "-u"
    };
    let locale = Locale::try_from_str(&[tag, singleton, &extension].concat()).ok()?;
    Collator::try_new(locale.into(), options).ok()
}

/// An interrupt point.
type Spend = fn(usize) -> SqlResult<()>;

/// The collator writes a key while it reads the text, so each write is an interrupt point.
struct InterruptibleKey<'a>(&'a mut Vec<u8>, Spend);

impl CollationKeySink for InterruptibleKey<'_> {
    type Error = SqlError;
    type State = ();
    type Output = ();

    fn write(&mut self, _: &mut Self::State, bytes: &[u8]) -> SqlResult<()> {
        self.0.extend_from_slice(bytes);
        (self.1)(16)
    }

    fn finish(&mut self, _: Self::State) -> SqlResult<()> {
        Ok(())
    }
}

fn unavailable(name: &str) -> SqlError {
    SqlError::unsupported(format!("the collation \"{name}\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_texts_are_collated_to_their_ends() {
        let collation = Collation::named("en-x-icu").unwrap();
        let [first, second] = ["a", "B"].map(|end| {
            let text = "\u{4e00}".repeat(350_000) + end;
            key_of(&text, collation)
        });
        assert!(first < second);
    }
}
