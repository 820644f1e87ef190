//! The extension `unaccent`: texts without diacritics and ligatures.

use std::collections::HashMap;
use std::sync::LazyLock;

use crate::args::{any, text};
use crate::text_search::lexemes;
use crate::{Function, Volatility};
use meridian_sql_types::interrupt::Pace;
use meridian_sql_types::{Datum, Oid};

/// Each word of the file is a replacement, `→`, and the characters that get it. They follow from
/// Unicode's decompositions and its transliteration Latin-ASCII. Indexes may store the results, so
/// the list must not change. `␣` stands for a space.
static REPLACEMENTS: LazyLock<HashMap<char, String>> = LazyLock::new(|| {
    let groups = include_str!("unaccent.txt")
        .split_ascii_whitespace()
        .filter_map(|group| group.split_once('→'));
    let pairs = groups.flat_map(|(plain, all)| all.chars().map(|c| (c, plain.replace('␣', " "))));
    pairs.collect()
});

/// The text without its accents.
pub fn remove(text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    for c in text.chars().paced() {
        match (!c.is_ascii()).then(|| REPLACEMENTS.get(&c)).flatten() {
            Some(replacement) => plain.push_str(replacement),
            None => plain.push(c),
        }
    }
    plain
}

pub const FUNCTIONS: &[Function] = &[
    Function::new("unaccent", &[Oid::TEXT], Oid::TEXT, |_, args| {
        Ok(Datum::text(remove(text(args, 0)?)))
    })
    .volatility(Volatility::Stable),
    Function::new(
        "unaccent",
        &[Oid::REGDICTIONARY, Oid::TEXT],
        Oid::TEXT,
        |context, args| {
            let first = lexemes(context, args)?.and_then(|all| all.into_iter().next());
            Ok(first.map_or(any(args, 1)?.clone(), Datum::text))
        },
    )
    .volatility(Volatility::Stable),
];
