//! The functions through which the binary order of the executor follows a collation. SQL cannot
//! call them by name.

mod case;
mod variants;

use std::cell::RefCell;

use icu_collator::options::CollatorOptions;
use icu_collator::{CollationKeySink, Collator, CollatorBorrowed};
use icu_locale_core::Locale;
use meridian_sql_types::collation::Collation;
use meridian_sql_types::interrupt::spend;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use crate::Function;
use crate::args::{any, reserve, text};
pub use case::CaseRules;
pub use variants::{VARIANTS, Variants};

/// A sort key: bytes that sort as a text, or an array of texts, does under the named collation.
pub static SORT_KEY: Function = Function::new("sort_key", &[Oid::ANY, Oid::TEXT], Oid::BYTEA, sort_key);

thread_local! {
    /// A sort asks for the same collator for each row.
    static LAST: RefCell<Option<(Collation, CollatorBorrowed<'static>)>> = const { RefCell::new(None) };
}

fn sort_key(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let name = text(args, 1)?;
    let collation = Collation::named(name).ok_or_else(|| unavailable(name))?;
    let mut key = Vec::new();
    match any(args, 0)? {
        Datum::Array(array) => {
            for element in &array.values {
                key.push(element.is_null().into());
                append_key(
                    element.as_text().unwrap_or_default(),
                    collation,
                    context,
                    &mut key,
                )?;
                key.push(0);
            }
        }
        _ => append_key(text(args, 0)?, collation, context, &mut key)?,
    }
    Ok(Datum::Bytea(key.into()))
}

/// The text follows ICU's key and breaks its ties. Neither contains a zero byte.
fn append_key(text: &str, collation: Collation, context: &Context, key: &mut Vec<u8>) -> SqlResult<()> {
    const LEVELS: usize = 4;
    spend(16 * text.len())?;
    let _scratch = reserve(context, key.len() + LEVELS * text.len())?;
    if let Some(tag) = collation.locale() {
        let collator = match LAST.take() {
            Some((last, collator)) if last == collation => collator,
            _ => {
                let locale = Locale::try_from_str(tag).map_err(|_| unavailable(tag))?;
                Collator::try_new(locale.into(), CollatorOptions::default()).map_err(|_| unavailable(tag))?
            }
        };
        collator.write_sort_key_to(text, &mut InterruptibleKey(key))?;
        LAST.set(Some((collation, collator)));
    }
    key.push(0);
    key.extend_from_slice(text.as_bytes());
    Ok(())
}

/// The collator writes a key while it reads the text, so each write is an interrupt point.
struct InterruptibleKey<'a>(&'a mut Vec<u8>);

impl CollationKeySink for InterruptibleKey<'_> {
    type Error = SqlError;
    type State = ();
    type Output = ();

    fn write(&mut self, _: &mut Self::State, bytes: &[u8]) -> SqlResult<()> {
        self.0.extend_from_slice(bytes);
        spend(16)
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
            let mut key = Vec::new();
            append_key(&text, collation, &Context::default(), &mut key).unwrap();
            key
        });
        assert!(first < second);
    }
}
