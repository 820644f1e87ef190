//! The terms under which the catalog's index lists the text of a definition, without parsing it.
//!
//! The deparser prints a name in only a few forms. So a column, an alias or a string that merely
//! looks like the name of an object is no mention of it:
//!
//! | a printed text reaches | as | term |
//! |---|---|---|
//! | any object | `schema.name`, also in a constant such as a `regtype` | [`Term::Qualified`] |
//! | a relation, routine or operator | its OID in a constant | [`Term::Word`] |
//! | a routine or a type | `name(` | [`Term::Word`] |
//! | any object | an element of an array constant, in any form | [`Term::Word`] |
//! | a schema | a `regnamespace` constant | none: its type has a carrier |
//!
//! A text that is stored as the user wrote it has a [`Term::Word`] for each word.

use meridian_sql_types::types::text::truncate_name;

use super::terms::Term;
use super::{Object, is_legacy_definition};

/// What surrounds or escapes the pieces of a quoted name, in SQL and within its constants.
const QUOTES: [char; 3] = ['"', '\'', '\\'];
/// The statements that the body of a routine keeps as they were written.
const CHANGES: [&str; 4] = ["insert", "update", "delete", "merge"];

/// The terms of one of the definitions of an object.
pub(super) fn mentions_in(object: &Object, text: &str) -> Vec<Term> {
    let is_change = |word: &str| CHANGES.iter().any(|verb| verb.eq_ignore_ascii_case(word));
    if is_legacy_definition(text) || object.as_routine().is_some() && words(text).any(is_change) {
        return words(text).map(word).collect();
    }
    let around = |mark: char| {
        let found = text.match_indices(mark);
        found.map(|(at, mark)| (&text[..at], &text[at + mark.len()..]))
    };
    let qualified =
        around('.').map(|(before, after)| Term::Qualified(hash(last_name(before)), hash(first_name(after))));
    let numbers = around('\'')
        .filter_map(|(_, after)| after.split(is_separator).next())
        .filter(|number| number.parse::<u32>().is_ok());
    let is_qualified = |before: &str| before.trim_end_matches(|c| !is_separator(c)).ends_with('.');
    let called = around('(')
        .filter(|(before, _)| !is_qualified(before))
        .map(|(before, _)| last_name(before));
    // Up to 0.1.47, an array with a built-in function or an unused OID was stored as written.
    let arrays = text.split_once('{').and_then(|(_, rest)| rest.rsplit_once('}'));
    let bare = called.chain(arrays.map(|(within, _)| within)).flat_map(words);
    qualified.chain(numbers.chain(bare).map(word)).collect()
}

/// The term of a name with its schema. An operator has an empty name. `None`: one of the two has
/// nothing but quotes.
pub(super) fn qualified(schema: &str, name: &str) -> Option<Term> {
    let piece = Some(first_piece(name)).filter(|piece| piece.is_empty() == name.is_empty())?;
    Some(Term::Qualified(qualifier(schema)?, hash(piece)))
}

/// What all [`qualified`] names of a schema begin with.
pub(super) fn qualifier(schema: &str) -> Option<u64> {
    Some(last_piece(schema))
        .filter(|piece| !piece.is_empty())
        .map(hash)
}

/// The term of a word, whatever its case. The name of an array type has that of its elements.
pub(super) fn word(word: &str) -> Term {
    Term::Word(hash(word))
}

/// The runs of letters and digits in a text, also within quotes.
pub(super) fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(is_separator).filter(|word| !word.is_empty())
}

fn is_separator(c: char) -> bool {
    c.is_ascii() && !c.is_ascii_alphanumeric() && c != '_'
}

/// The name with which a text begins, or the first piece of a quoted one.
fn first_name(text: &str) -> &str {
    match text.starts_with(['"', '\\']) {
        true => first_piece(text),
        false => text.split(is_separator).next().unwrap_or_default(),
    }
}

/// The name with which a text ends, or the last piece of a quoted one.
fn last_name(text: &str) -> &str {
    match text.ends_with('"') {
        true => last_piece(text),
        false => text.rsplit(is_separator).next().unwrap_or_default(),
    }
}

fn first_piece(name: &str) -> &str {
    let mut pieces = name.split(QUOTES);
    pieces.find(|piece| !piece.is_empty()).unwrap_or_default()
}

fn last_piece(name: &str) -> &str {
    let mut pieces = name.rsplit(QUOTES);
    pieces.find(|piece| !piece.is_empty()).unwrap_or_default()
}

fn hash(word: &str) -> u64 {
    let mix =
        |hash: u64, byte: u8| (hash ^ u64::from(byte.to_ascii_lowercase())).wrapping_mul(0x100_0000_01b3);
    truncate_name(word).trim_start_matches('_').bytes().fold(0, mix)
}
