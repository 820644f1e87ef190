//! Functions of texts.

use std::collections::HashMap;

use super::args::{any, bytea, check_bytes, grow, int, int4, reserve, text};
use super::{Function, Operator, Volatility};
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::{Pace, tick};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult, types, unicode};

/// In lower case. Characters whose lower form has several characters stay.
pub fn lower(text: &str) -> String {
    map_case(text, unicode::lower)
}

/// In upper case. Characters whose upper form has several characters stay.
pub fn upper(text: &str) -> String {
    map_case(text, unicode::upper)
}

fn map_case(text: &str, map: impl Fn(char) -> (char, &'static [char])) -> String {
    text.chars()
        .paced()
        .map(|character| match map(character) {
            (only, []) => only,
            _ => character,
        })
        .collect()
}

/// The text form of any value.
pub fn write(value: &Datum, context: &Context) -> String {
    match value {
        Datum::Text(text) => text.as_ref().to_owned(),
        other => types::text::to_string(other, other.type_of().into(), context),
    }
}

/// The text that a cast to text gives. It differs from the text form for boolean only.
fn cast(value: &Datum, context: &Context) -> String {
    match value {
        Datum::Bool(value) => value.to_string(),
        other => write(other, context),
    }
}

/// `||` of two texts, or of a text and a value of another type.
fn join(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let join = |a: &str, b: &str| {
        check_bytes(a.len() + b.len())?;
        Ok(Datum::text([a, b].concat()))
    };
    match (any(args, 0)?, any(args, 1)?) {
        (Datum::Text(a), Datum::Text(b)) => join(a, b),
        (a, b) => join(&cast(a, context), &cast(b, context)),
    }
}

/// The byte at which the character with this index begins, or the end of the text.
pub fn offset_of(text: &str, index: usize) -> usize {
    if text.is_ascii() {
        return index.min(text.len());
    }
    text.char_indices()
        .paced()
        .nth(index)
        .map_or(text.len(), |(offset, _)| offset)
}

/// The characters from one index up to another.
pub fn slice(text: &str, from: usize, to: usize) -> &str {
    let rest = text.get(offset_of(text, from)..).unwrap_or_default();
    rest.get(..offset_of(rest, to.saturating_sub(from)))
        .unwrap_or_default()
}

/// The indexes that `substring(... from ... for ...)` means: positions count from 1, and those
/// before the beginning count, too.
pub fn substring_range(args: &[Datum]) -> SqlResult<(usize, usize)> {
    let from = int(args, 1)?;
    let to = if args.len() > 2 {
        let length = int(args, 2)?;
        if length < 0 {
            return Err(negative_length());
        }
        from + length
    } else {
        i64::MAX
    };
    let index = |position: i64| usize::try_from(position.max(1) - 1).unwrap_or(usize::MAX);
    Ok((index(from), index(to)))
}

fn negative_length() -> SqlError {
    SqlError::new(state::SUBSTRING_ERROR, "negative substring length not allowed")
}

fn substring(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (from, to) = substring_range(args)?;
    Ok(Datum::text(slice(text(args, 0)?, from, to)))
}

/// The parts that stay before and after the replaced one. Its length is that of the new text unless
/// it is given.
pub fn overlay_range(args: &[Datum], new_length: usize) -> SqlResult<(usize, usize)> {
    let from = int4(args, 2)?;
    let length = if args.len() > 3 {
        int4(args, 3)?
    } else {
        i32::try_from(new_length).unwrap_or(i32::MAX)
    };
    if from <= 0 {
        return Err(negative_length());
    }
    let to = from
        .checked_add(length)
        .ok_or_else(|| SqlError::out_of_range("integer out of range"))?;
    let index = |position: i32| usize::try_from(position.max(1) - 1).unwrap_or_default();
    Ok((index(from), index(to)))
}

fn overlay(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (old, new) = (text(args, 0)?, text(args, 1)?);
    let (before, after) = overlay_range(args, new.chars().count())?;
    joined(&[slice(old, 0, before), new, slice(old, after, usize::MAX)])
}

/// Joins texts whose size is checked before.
fn joined(parts: &[&str]) -> SqlResult<Datum> {
    check_bytes(parts.iter().map(|part| part.len()).sum())?;
    Ok(Datum::text(parts.concat()))
}

/// The position of the first occurrence, from 1; 0 if there is none.
pub(crate) fn position(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (text, wanted) = (text(args, 0)?, text(args, 1)?);
    let position = text.find(wanted).map_or(0, |offset| {
        text.get(..offset).unwrap_or_default().chars().count() + 1
    });
    size(position)
}

/// A length or position as an integer.
pub fn size(value: usize) -> SqlResult<Datum> {
    super::arithmetic::to_int4(i64::try_from(value).ok())
}

/// Which ends of a text `trim` shortens.
#[derive(Clone, Copy)]
enum Ends {
    Start,
    End,
    Both,
}

fn trim(args: &[Datum], ends: Ends) -> SqlResult<Datum> {
    let set = if args.len() > 1 { text(args, 1)? } else { " " };
    let is_trimmed = |character| {
        tick(4 + set.len() / 8);
        set.contains(character)
    };
    let value = text(args, 0)?;
    Ok(Datum::text(match ends {
        Ends::Start => value.trim_start_matches(is_trimmed),
        Ends::End => value.trim_end_matches(is_trimmed),
        Ends::Both => value.trim_matches(is_trimmed),
    }))
}

/// Pads a text to a length, or truncates it.
fn pad(context: &Context, args: &[Datum], at_start: bool) -> SqlResult<Datum> {
    let value = text(args, 0)?;
    let wanted = usize::try_from(int4(args, 1)?).unwrap_or(0);
    let fill = if args.len() > 2 { text(args, 2)? } else { " " };
    let present = value.chars().count();
    let missing = wanted.saturating_sub(present);
    if missing == 0 || fill.is_empty() {
        return Ok(Datum::text(slice(value, 0, wanted)));
    }
    let fill_length = fill.chars().count();
    let (times, rest) = (missing / fill_length, slice(fill, 0, missing % fill_length));
    let _scratch = reserve(
        context,
        fill.len().saturating_mul(times) + rest.len() + value.len(),
    )?;
    let filled = fill.repeat(times) + rest;
    Ok(Datum::text(if at_start {
        filled + value
    } else {
        [value, &filled].concat()
    }))
}

fn repeat(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    const PIECE_BYTES: usize = 64 << 10;
    let value = text(args, 0)?;
    let times = usize::try_from(int4(args, 1)?).unwrap_or(0);
    let length = value.len().saturating_mul(times);
    let _scratch = reserve(context, length)?;
    // Fresh pages are slow to touch, so a long result is written in pieces.
    let mut result = value.repeat(times.min(PIECE_BYTES / value.len().max(1) + 1));
    let piece = result.len();
    result.reserve_exact(length - piece);
    while result.len() < length {
        result.extend_from_within(..piece.min(length - result.len()));
        tick(piece);
    }
    Ok(Datum::text(result))
}

/// How many characters `left` and `right` take: a negative number leaves as many out.
fn taken(value: &str, wanted: i32) -> usize {
    match usize::try_from(wanted) {
        Ok(wanted) => wanted,
        Err(_) => value
            .chars()
            .count()
            .saturating_sub(wanted.unsigned_abs() as usize),
    }
}

fn left(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let value = text(args, 0)?;
    Ok(Datum::text(slice(value, 0, taken(value, int4(args, 1)?))))
}

fn right(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let value = text(args, 0)?;
    let skipped = value.chars().count().saturating_sub(taken(value, int4(args, 1)?));
    Ok(Datum::text(slice(value, skipped, usize::MAX)))
}

fn replace(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (value, old, new) = (text(args, 0)?, text(args, 1)?, text(args, 2)?);
    if old.is_empty() {
        return Ok(Datum::text(value));
    }
    let added = match new.len() > old.len() {
        true => value
            .matches(old)
            .paced()
            .count()
            .saturating_mul(new.len() - old.len()),
        false => 0,
    };
    let _scratch = reserve(context, added)?;
    check_bytes(value.len().saturating_add(added))?;
    let mut parts = value.split(old).paced();
    let mut replaced = String::with_capacity(value.len() + added);
    replaced.extend(parts.next());
    parts.for_each(|part| replaced.extend([new, part]));
    Ok(Datum::text(replaced))
}

fn split_part(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (value, separator, wanted) = (text(args, 0)?, text(args, 1)?, int4(args, 2)?);
    if wanted == 0 {
        return Err(SqlError::invalid_value("field position must not be zero"));
    }
    let index = wanted.unsigned_abs() as usize - 1;
    let part = if separator.is_empty() {
        (index == 0).then_some(value)
    } else if wanted > 0 {
        value.split(separator).paced().nth(index)
    } else {
        // Separators are found from the left even then, because they may overlap.
        let count = value.split(separator).paced().count();
        count
            .checked_sub(index + 1)
            .and_then(|index| value.split(separator).paced().nth(index))
    };
    Ok(Datum::text(part.unwrap_or_default()))
}

pub(crate) fn translate(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (from, to) = (text(args, 1)?, text(args, 2)?);
    let mut replacements = HashMap::new();
    let mut new = to.chars();
    for old in from.chars().paced() {
        let new = new.next();
        replacements.entry(old).or_insert(new);
    }
    let translated: String = text(args, 0)?
        .chars()
        .paced()
        .filter_map(|character| replacements.get(&character).copied().unwrap_or(Some(character)))
        .collect();
    Ok(Datum::text(translated))
}

pub(super) fn chr(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let code = int4(args, 0)?;
    let error = |message: &str| {
        let message = format!("requested character {message} for encoding: {code}");
        Err(SqlError::over_limit(message))
    };
    match u32::try_from(code) {
        Err(_) => Err(SqlError::invalid_value("character number must be positive")),
        Ok(0) => Err(SqlError::over_limit("null character not permitted")),
        Ok(code) if code > 0x10_FFFF => error("too large"),
        Ok(code) => match char::from_u32(code) {
            Some(character) => Ok(Datum::text(character.to_string())),
            None => error("not valid"),
        },
    }
}

fn initcap(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let mut is_in_word = false;
    let mut result = String::new();
    for character in text(args, 0)?.chars().paced() {
        let mut buffer = [0; 4];
        let character_text = character.encode_utf8(&mut buffer);
        result += &if is_in_word {
            lower(character_text)
        } else {
            upper(character_text)
        };
        is_in_word = unicode::is_alphanumeric(character);
    }
    Ok(Datum::text(result))
}

fn length(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    size(text(args, 0)?.chars().count())
}

/// The length of a value of type character, whose trailing spaces do not count.
fn padded_length(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    size(text(args, 0)?.trim_end_matches(' ').chars().count())
}

fn octet_length(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    size(text(args, 0)?.len())
}

fn bit_length(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    size(text(args, 0)?.len().saturating_mul(8))
}

fn starts_with(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::Bool(text(args, 0)?.starts_with(text(args, 1)?)))
}

/// Joins the text forms of all values that are not NULL.
fn concat_with(context: &Context, separator: &str, values: &[Datum]) -> SqlResult<Datum> {
    let (mut joined, mut scratch) = (String::new(), context.memory.scratch());
    let mut separator_due = false;
    for value in values.iter().filter(|value| !value.is_null()) {
        if separator_due {
            joined += separator;
        }
        separator_due = true;
        joined += &write(value, context);
        grow(&mut scratch, joined.len())?;
    }
    Ok(Datum::text(joined))
}

fn concat(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    concat_with(context, "", args)
}

fn concat_ws(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    match args {
        [Datum::Text(separator), values @ ..] => concat_with(context, separator, values),
        _ => Ok(Datum::Null),
    }
}

const TEXT: &[Oid] = &[Oid::TEXT];
const TEXTS: &[Oid] = &[Oid::TEXT, Oid::TEXT];
const TEXT_INT: &[Oid] = &[Oid::TEXT, Oid::INT4];
const TEXT_INTS: &[Oid] = &[Oid::TEXT, Oid::INT4, Oid::INT4];
const TEXT_INT_TEXT: &[Oid] = &[Oid::TEXT, Oid::INT4, Oid::TEXT];
const THREE_TEXTS: &[Oid] = &[Oid::TEXT, Oid::TEXT, Oid::TEXT];

/// Functions of texts.
pub const FUNCTIONS: &[Function] = &[
    Function::new("lower", TEXT, Oid::TEXT, |_, args| {
        Ok(Datum::text(lower(text(args, 0)?)))
    }),
    Function::new("upper", TEXT, Oid::TEXT, |_, args| {
        Ok(Datum::text(upper(text(args, 0)?)))
    }),
    Function::new("initcap", TEXT, Oid::TEXT, initcap),
    Function::new("length", TEXT, Oid::INT4, length),
    Function::new("char_length", TEXT, Oid::INT4, length),
    Function::new("character_length", TEXT, Oid::INT4, length),
    Function::new("length", &[Oid::BPCHAR], Oid::INT4, padded_length),
    Function::new("char_length", &[Oid::BPCHAR], Oid::INT4, padded_length),
    Function::new("character_length", &[Oid::BPCHAR], Oid::INT4, padded_length),
    Function::new("octet_length", TEXT, Oid::INT4, octet_length),
    Function::new("octet_length", &[Oid::BPCHAR], Oid::INT4, octet_length),
    Function::new("bit_length", TEXT, Oid::INT4, bit_length),
    Function::new("substring", TEXT_INT, Oid::TEXT, substring),
    Function::new("substring", TEXT_INTS, Oid::TEXT, substring),
    Function::new("substr", TEXT_INT, Oid::TEXT, substring),
    Function::new("substr", TEXT_INTS, Oid::TEXT, substring),
    Function::new("overlay", &[Oid::TEXT, Oid::TEXT, Oid::INT4], Oid::TEXT, overlay),
    Function::new(
        "overlay",
        &[Oid::TEXT, Oid::TEXT, Oid::INT4, Oid::INT4],
        Oid::TEXT,
        overlay,
    ),
    Function::new("position", TEXTS, Oid::INT4, position),
    Function::new("strpos", TEXTS, Oid::INT4, position),
    Function::new("btrim", TEXT, Oid::TEXT, |_, args| trim(args, Ends::Both)),
    Function::new("btrim", TEXTS, Oid::TEXT, |_, args| trim(args, Ends::Both)),
    Function::new("ltrim", TEXT, Oid::TEXT, |_, args| trim(args, Ends::Start)),
    Function::new("ltrim", TEXTS, Oid::TEXT, |_, args| trim(args, Ends::Start)),
    Function::new("rtrim", TEXT, Oid::TEXT, |_, args| trim(args, Ends::End)),
    Function::new("rtrim", TEXTS, Oid::TEXT, |_, args| trim(args, Ends::End)),
    Function::new("lpad", TEXT_INT, Oid::TEXT, |context, args| {
        pad(context, args, true)
    }),
    Function::new("lpad", TEXT_INT_TEXT, Oid::TEXT, |context, args| {
        pad(context, args, true)
    }),
    Function::new("rpad", TEXT_INT, Oid::TEXT, |context, args| {
        pad(context, args, false)
    }),
    Function::new("rpad", TEXT_INT_TEXT, Oid::TEXT, |context, args| {
        pad(context, args, false)
    }),
    Function::new("left", TEXT_INT, Oid::TEXT, left),
    Function::new("right", TEXT_INT, Oid::TEXT, right),
    Function::new("repeat", TEXT_INT, Oid::TEXT, repeat),
    Function::new("replace", THREE_TEXTS, Oid::TEXT, replace),
    Function::new("translate", THREE_TEXTS, Oid::TEXT, translate),
    Function::new("reverse", TEXT, Oid::TEXT, |_, args| {
        Ok(Datum::text(
            text(args, 0)?.chars().rev().paced().collect::<String>(),
        ))
    }),
    Function::new(
        "split_part",
        &[Oid::TEXT, Oid::TEXT, Oid::INT4],
        Oid::TEXT,
        split_part,
    ),
    Function::new("ascii", TEXT, Oid::INT4, |_, args| {
        let code = text(args, 0)?.chars().next().map_or(0, u32::from);
        size(code as usize)
    }),
    Function::new("chr", &[Oid::INT4], Oid::TEXT, chr),
    Function::new("starts_with", TEXTS, Oid::BOOL, starts_with),
    Function::new("concat", &[Oid::ANY], Oid::TEXT, concat)
        .variadic()
        .with_nulls()
        .volatility(Volatility::Stable),
    Function::new("concat_ws", &[Oid::TEXT, Oid::ANY], Oid::TEXT, concat_ws)
        .variadic()
        .with_nulls()
        .volatility(Volatility::Stable),
    Function::new("to_hex", &[Oid::INT4], Oid::TEXT, |_, args| {
        Ok(Datum::text(format!("{:x}", int4(args, 0)?)))
    }),
    Function::new("to_hex", &[Oid::INT8], Oid::TEXT, |_, args| {
        Ok(Datum::text(format!("{:x}", int(args, 0)?)))
    }),
    Function::new("num_nulls", &[Oid::ANY], Oid::INT4, |_, args| {
        size(args.iter().filter(|value| value.is_null()).count())
    })
    .variadic()
    .with_nulls(),
    Function::new("num_nonnulls", &[Oid::ANY], Oid::INT4, |_, args| {
        size(args.iter().filter(|value| !value.is_null()).count())
    })
    .variadic()
    .with_nulls(),
];

/// `||` of texts and bytes, and `^@`.
pub const OPERATORS: &[Operator] = &[
    Operator::binary("||", Oid::TEXT, Oid::TEXT, Oid::TEXT, join),
    Operator::binary("||", Oid::TEXT, Oid::ANYNONARRAY, Oid::TEXT, join).stable(),
    Operator::binary("||", Oid::ANYNONARRAY, Oid::TEXT, Oid::TEXT, join).stable(),
    Operator::binary("||", Oid::BYTEA, Oid::BYTEA, Oid::BYTEA, |_, args| {
        let (a, b) = (bytea(args, 0)?, bytea(args, 1)?);
        check_bytes(a.len() + b.len())?;
        Ok(Datum::Bytea([a.as_ref(), b.as_ref()].concat().into()))
    }),
    Operator::binary("^@", Oid::TEXT, Oid::TEXT, Oid::BOOL, starts_with),
];
