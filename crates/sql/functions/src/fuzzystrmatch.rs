//! The extension `fuzzystrmatch`: edit distances, and codes for the sound of names.
//!
//! Indexes and generated columns store the codes, so they must not change. `rphonetic` follows
//! Apache Commons, whose Soundex, Metaphone and Daitch-Mokotoff codes are not PostgreSQL's.

mod daitch_mokotoff;
mod double_metaphone;
mod metaphone;

use crate::Function;
use crate::args::{int, text, texts_of};
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::{Pace, spend};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

const INT4: Oid = Oid::INT4;
const TEXT: Oid = Oid::TEXT;

/// The longest argument of `levenshtein` in characters, and of `metaphone` in bytes.
const MAX_LENGTH: usize = 255;
const SOUNDEX_LENGTH: usize = 4;

/// The digit of an upper-case letter. Those of vowels, H and W are 0.
fn soundex_digit(letter: u8) -> Option<u8> {
    b"01230120022455012623010202"
        .get(usize::from(letter.wrapping_sub(b'A')))
        .copied()
}

/// The first letter and three digits; nothing for a text without letters.
fn soundex(text: &str) -> String {
    let (mut code, mut previous) = (String::new(), None);
    for byte in text.bytes().paced().map(|byte| byte.to_ascii_uppercase()) {
        let digit = soundex_digit(byte);
        match digit {
            Some(_) if code.is_empty() => code.push(byte.into()),
            Some(own) if own != b'0' && digit != previous => code.push(own.into()),
            _ => {}
        }
        if code.len() == SOUNDEX_LENGTH {
            break;
        }
        // A digit in the text counts like a letter with that code.
        previous = digit.or(Some(byte));
    }
    if code.is_empty() {
        code
    } else {
        format!("{code:0<SOUNDEX_LENGTH$}")
    }
}

fn soundex_of(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::text(soundex(text(args, 0)?)))
}

fn difference(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (a, b) = (soundex(text(args, 0)?), soundex(text(args, 1)?));
    let equal = (0..SOUNDEX_LENGTH).filter(|at| a.as_bytes().get(*at) == b.as_bytes().get(*at));
    Ok(Datum::Int4(equal.count() as i32))
}

/// The Levenshtein distance, with the costs of an insertion, a deletion and a substitution.
pub fn edit_distance(source: &str, target: &str, [insertion, deletion, substitution]: [i64; 3]) -> i64 {
    let length = source.chars().count();
    // The distances from each beginning of the source to the target so far.
    let mut row = Vec::from_iter((0..=length as i64).map(|deleted| deleted * deletion));
    for wanted in target.chars() {
        let mut diagonal = row[0];
        row[0] += insertion;
        for (at, found) in source.chars().enumerate() {
            let substituted = diagonal + if found == wanted { 0 } else { substitution };
            diagonal = row[at + 1];
            row[at + 1] = substituted.min(diagonal + insertion).min(row[at] + deletion);
        }
    }
    row[length]
}

/// The arguments are two texts, perhaps the three costs, and perhaps a limit. Any distance beyond
/// that limit is given as the next number.
fn levenshtein(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (source, target) = (text(args, 0)?, text(args, 1)?);
    let [insertion, deletion, substitution] = match args.len() {
        5.. => [int(args, 2)?, int(args, 3)?, int(args, 4)?],
        _ => [1; 3],
    };
    let limit = args
        .last()
        .and_then(Datum::as_int)
        .filter(|limit| matches!(args.len(), 3 | 6) && *limit >= 0);
    let lengths = [source, target].map(|text| text.chars().count());
    let distance = match lengths {
        [deleted, inserted] if deleted == 0 || inserted == 0 => {
            deleted as i64 * deletion + inserted as i64 * insertion
        }
        [..=MAX_LENGTH, ..=MAX_LENGTH] => {
            spend(4 * (lengths[0] + 1) * lengths[1])?;
            edit_distance(source, target, [insertion, deletion, substitution])
                .min(limit.map_or(i64::MAX, |limit| limit + 1))
        }
        _ => {
            return Err(SqlError::invalid_value(format!(
                "levenshtein argument exceeds maximum length of {MAX_LENGTH} characters"
            )));
        }
    };
    i32::try_from(distance)
        .map(Datum::Int4)
        .map_err(|_| SqlError::out_of_range("integer out of range"))
}

fn metaphone_of(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (word, most) = (text(args, 0)?, int(args, 1)?);
    let too_long =
        |what| SqlError::invalid_value(format!("{what} exceeds the maximum length of {MAX_LENGTH} bytes"));
    match usize::try_from(most) {
        _ if word.is_empty() => Ok(Datum::text("")),
        _ if word.len() > MAX_LENGTH => Err(too_long("argument")),
        Ok(most @ 1..=MAX_LENGTH) => Ok(Datum::text(format!("{:.most$}", metaphone::code(word)))),
        Ok(1..) => Err(too_long("output")),
        _ => Err(SqlError::new(
            state::ZERO_LENGTH_CHARACTER_STRING,
            "output cannot be empty string",
        )),
    }
}

/// All its functions.
pub const FUNCTIONS: &[Function] = &[
    Function::new("soundex", &[TEXT], TEXT, soundex_of),
    Function::new("text_soundex", &[TEXT], TEXT, soundex_of),
    Function::new("difference", &[TEXT, TEXT], INT4, difference),
    Function::new("levenshtein", &[TEXT, TEXT], INT4, levenshtein),
    Function::new("levenshtein", &[TEXT, TEXT, INT4, INT4, INT4], INT4, levenshtein),
    Function::new("levenshtein_less_equal", &[TEXT, TEXT, INT4], INT4, levenshtein),
    Function::new(
        "levenshtein_less_equal",
        &[TEXT, TEXT, INT4, INT4, INT4, INT4],
        INT4,
        levenshtein,
    ),
    Function::new("metaphone", &[TEXT, INT4], TEXT, metaphone_of),
    Function::new("dmetaphone", &[TEXT], TEXT, |_, args| {
        Ok(Datum::text(double_metaphone::codes(text(args, 0)?).0))
    }),
    Function::new("dmetaphone_alt", &[TEXT], TEXT, |_, args| {
        Ok(Datum::text(double_metaphone::codes(text(args, 0)?).1))
    }),
    Function::new("daitch_mokotoff", &[TEXT], Oid(1_009), |_, args| {
        let codes = daitch_mokotoff::codes(text(args, 0)?);
        Ok(codes.map_or(Datum::Null, |codes| {
            texts_of(codes.iter().map(|code| Some(code.as_str())))
        }))
    }),
];
