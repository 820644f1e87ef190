//! The functions through which the binary order of the executor follows a collation. SQL cannot
//! call them by name.

mod case;
mod variants;

use std::cell::RefCell;

use icu_collator::options::CollatorOptions;
use icu_collator::{Collator, CollatorBorrowed};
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

/// The collator cannot be interrupted. Texts that agree so far are ordered by their bytes.
const MAX_COLLATED_BYTES: usize = 1 << 20;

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
        let collated = (0..=text.len().min(MAX_COLLATED_BYTES))
            .rev()
            .find_map(|end| text.get(..end));
        let Ok(()) = collator.write_sort_key_to(collated.unwrap_or_default(), key);
        LAST.set(Some((collation, collator)));
    }
    key.push(0);
    key.extend_from_slice(text.as_bytes());
    Ok(())
}

fn unavailable(name: &str) -> SqlError {
    SqlError::unsupported(format!("the collation \"{name}\""))
}
