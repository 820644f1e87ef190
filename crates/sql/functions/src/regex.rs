//! Regular expressions: the operators `~` and the like, and the functions `regexp_...`.
//!
//! With the parameter `ASCII` they follow the collation C.

use std::ops::Range;
use std::sync::Arc;

use super::args::{elements, grow, int4, text};
pub use super::regex_search::{Compiled, compile};
use super::regex_search::{Found, Purpose, cached, whole};
use super::regex_syntax::Options;
use super::strings::{offset_of, size};
use super::{Function, Operator, Rows, SetFunction, similar};
use meridian_sql_types::interrupt::{Pace, tick};
use meridian_sql_types::limits;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

/// The options in an argument. `function` is named in the error if it does not accept `g`.
fn options<const ASCII: bool>(args: &[Datum], index: usize, function: Option<&str>) -> SqlResult<Options> {
    let mut options = Options::new(ASCII);
    if args.len() > index {
        for letter in limits::OPTIONS.check(text(args, index)?)?.chars() {
            if !options.set(letter) {
                return Err(SqlError::invalid_value(format!(
                    "invalid regular expression option: \"{letter}\""
                )));
            }
        }
    }
    match function {
        Some(function) if options.is_global => {
            let error =
                SqlError::invalid_value(format!("{function}() does not support the \"global\" option"));
            Err(if function == "regexp_match" {
                error.hint("Use the regexp_matches function instead.")
            } else {
                error
            })
        }
        _ => Ok(options),
    }
}

/// The pattern in the second argument, for a function whose options do not include `g`.
fn pattern<const ASCII: bool>(args: &[Datum], flags: usize, function: &str) -> SqlResult<Arc<Compiled>> {
    let options = options::<ASCII>(args, flags, Some(function))?;
    cached(text(args, 1)?, options, Purpose::Find)
}

/// An optional number that must not be below `least`.
fn number(args: &[Datum], index: usize, name: &str, default: i32, least: i32) -> SqlResult<usize> {
    let value = if args.len() > index {
        int4(args, index)?
    } else {
        default
    };
    usize::try_from(value)
        .ok()
        .filter(|_| value >= least)
        .ok_or_else(|| SqlError::invalid_value(format!("invalid value for parameter \"{name}\": {value}")))
}

/// The offset of the character that the search begins at.
fn start(args: &[Datum], index: usize) -> SqlResult<usize> {
    let value = text(args, 0)?;
    let start = number(args, index, "start", 1, 1)?;
    // A start beyond the end finds nothing, not even an empty match.
    if start > value.chars().count() + 1 {
        return Ok(usize::MAX);
    }
    Ok(offset_of(value, start - 1))
}

pub(crate) fn matches<const ASCII: bool>(
    context: &Context,
    args: &[Datum],
    ignores_case: bool,
) -> SqlResult<bool> {
    let options = Options {
        ignores_case,
        ..Options::new(ASCII)
    };
    compile(text(args, 1)?, options)?.is_match(context, text(args, 0)?)
}

/// The text in a byte range.
fn part(text: &str, span: Option<Range<usize>>) -> Datum {
    tick(span.as_ref().map_or(0, Range::len));
    span.and_then(|span| text.get(span))
        .map_or(Datum::Null, Datum::text)
}

/// The groups of a match, or the whole match if there are none.
fn captured(text: &str, found: Found) -> Datum {
    let skipped = usize::from(found.len() > 1);
    let parts = found.into_iter().skip(skipped).map(|span| part(text, span));
    Datum::array(Oid::TEXT, parts.collect())
}

pub(crate) fn regexp_match<const ASCII: bool>(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let value = text(args, 0)?;
    let regex = pattern::<ASCII>(args, 2, "regexp_match")?;
    Ok(regex
        .find(context, value, 0)?
        .map_or(Datum::Null, |found| captured(value, found)))
}

pub(crate) fn regexp_matches<const ASCII: bool>(context: &Context, args: &[Datum]) -> SqlResult<Rows> {
    let value = text(args, 0)?.to_owned();
    let options = options::<ASCII>(args, 2, None)?;
    let regex = cached(text(args, 1)?, options, Purpose::Find)?;
    let (context, mut from) = (context.clone(), 0);
    let rows = std::iter::from_fn(move || {
        let found = regex.advance(&context, &value, &mut from).transpose()?;
        Some(found.map(|found| vec![captured(&value, found)]))
    });
    Ok(Box::new(rows.take(if options.is_global {
        usize::MAX
    } else {
        1
    })))
}

/// `substring(text from pattern)`: the first group, or the whole match if there are none.
pub fn substring<const ASCII: bool>(context: &Context, value: &str, pattern: &str) -> SqlResult<Datum> {
    let regex = cached(pattern, Options::new(ASCII), Purpose::Find)?;
    let span = regex
        .find(context, value, 0)?
        .and_then(|found| found.get(usize::from(regex.groups > 0)).cloned().flatten());
    Ok(part(value, span))
}

/// Appends the text that replaces a match. `\1` to `\9` stand for groups, `\&` for the whole match.
fn push_replacement(result: &mut String, replacement: &str, value: &str, found: &Found) {
    let mut rest = replacement;
    while let Some((before, after)) = rest.split_once('\\') {
        tick(8);
        *result += before;
        rest = after;
        let Some(letter) = after.chars().next() else {
            result.push('\\');
            return;
        };
        let group = match letter {
            '&' => 0,
            '1'..='9' => letter.to_digit(10).unwrap_or(0) as usize,
            '\\' => {
                result.push('\\');
                rest = after.get(1..).unwrap_or_default();
                continue;
            }
            _ => {
                result.push('\\');
                continue;
            }
        };
        let span = found.get(group).cloned().flatten();
        *result += span.and_then(|span| value.get(span)).unwrap_or_default();
        rest = after.get(1..).unwrap_or_default();
    }
    *result += rest;
}

/// Replaces the match with this number, from 1, or all with 0.
fn replace(
    context: &Context,
    args: &[Datum],
    options: Options,
    from: usize,
    wanted: usize,
) -> SqlResult<Datum> {
    let (value, replacement) = (text(args, 0)?, text(args, 2)?);
    let regex = cached(text(args, 1)?, options, Purpose::Find)?;
    let (mut result, mut scratch) = (String::new(), context.memory.scratch());
    // Each reference to a group may repeat the whole match.
    let references = replacement.matches('\\').paced().count();
    let (mut copied, mut from, mut count) = (0, from, 0);

    while let Some(found) = regex.advance(context, value, &mut from)? {
        let span = whole(&found);
        count += 1;
        if wanted > 0 && count != wanted {
            continue;
        }
        result += value.get(copied..span.start).unwrap_or_default();
        let upper_bound = references
            .saturating_mul(span.len())
            .saturating_add(replacement.len());
        grow(&mut scratch, upper_bound.saturating_add(result.len()))?;
        push_replacement(&mut result, replacement, value, &found);
        copied = span.end;
        if wanted > 0 {
            break;
        }
    }
    result += value.get(copied..).unwrap_or_default();
    Ok(Datum::text(result))
}

pub(crate) fn regexp_replace<const ASCII: bool>(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    // The fourth argument is the options or the start.
    if matches!(args.get(3), None | Some(Datum::Text(_))) {
        let flags = args.get(3).and_then(Datum::as_text).unwrap_or_default();
        if let Some(digit) = flags.chars().next().filter(char::is_ascii_digit) {
            return Err(
                SqlError::invalid_value(format!("invalid regular expression option: \"{digit}\"")).hint(
                    "If you meant to use regexp_replace() with a start parameter, cast the fourth \
                     argument to integer explicitly.",
                ),
            );
        }
        let options = options::<ASCII>(args, 3, None)?;
        return replace(context, args, options, 0, usize::from(!options.is_global));
    }
    let from = start(args, 3)?;
    let wanted = number(args, 4, "n", 1, 0)?;
    replace(context, args, options::<ASCII>(args, 5, None)?, from, wanted)
}

/// The parts between matches. Empty matches at the ends and adjacent to other matches do not count.
fn split<const ASCII: bool>(context: &Context, args: &[Datum], function: &str) -> SqlResult<Vec<Datum>> {
    let value = text(args, 0)?;
    let regex = pattern::<ASCII>(args, 2, function)?;
    let mut scratch = context.memory.scratch();
    let (mut parts, mut part_start, mut last_end) = (Vec::new(), 0, 0);
    let mut from = 0;
    while let Some(found) = regex.advance(context, value, &mut from)? {
        let span = whole(&found);
        if span.start < value.len() && span.end > last_end {
            parts.push(part(value, Some(part_start..span.start)));
            grow(&mut scratch, elements(parts.len()))?;
            part_start = span.end;
        }
        last_end = span.end;
    }
    parts.push(part(value, Some(part_start..value.len())));
    Ok(parts)
}

fn regexp_count<const ASCII: bool>(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let mut from = start(args, 2)?;
    let regex = pattern::<ASCII>(args, 3, "regexp_count")?;
    let mut count = 0;
    while regex.advance(context, text(args, 0)?, &mut from)?.is_some() {
        count += 1;
    }
    size(count)
}

/// The match or group that `regexp_substr` and `regexp_instr` ask for.
fn nth<const ASCII: bool>(
    context: &Context,
    args: &[Datum],
    flags: usize,
    function: &str,
) -> SqlResult<Option<Range<usize>>> {
    let mut from = start(args, 2)?;
    let wanted = number(args, 3, "n", 1, 1)?;
    let group = number(args, flags + 1, "subexpr", 0, 0)?;
    let regex = pattern::<ASCII>(args, flags, function)?;
    let mut found = None;
    for _ in 0..wanted {
        found = regex.advance(context, text(args, 0)?, &mut from)?;
        if found.is_none() {
            break;
        }
    }
    // Without groups, the first one is the whole match.
    let group = if regex.groups == 0 && group == 1 { 0 } else { group };
    Ok(found.and_then(|found| found.get(group).cloned().flatten()))
}

fn regexp_substr<const ASCII: bool>(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    Ok(part(
        text(args, 0)?,
        nth::<ASCII>(context, args, 4, "regexp_substr")?,
    ))
}

fn regexp_instr<const ASCII: bool>(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let end = number(args, 4, "endoption", 0, 0)?;
    if end > 1 {
        return Err(SqlError::invalid_value(format!(
            "invalid value for parameter \"endoption\": {end}"
        )));
    }
    let Some(span) = nth::<ASCII>(context, args, 5, "regexp_instr")? else {
        return Ok(Datum::Int4(0));
    };
    let offset = if end == 1 { span.end } else { span.start };
    let before = text(args, 0)?.get(..offset).unwrap_or_default();
    size(before.chars().count() + 1)
}

fn regexp_like<const ASCII: bool>(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let regex = compile(text(args, 1)?, options::<ASCII>(args, 2, Some("regexp_like"))?)?;
    Ok(Datum::Bool(regex.is_match(context, text(args, 0)?)?))
}

const T: Oid = Oid::TEXT;
const I: Oid = Oid::INT4;
/// Arrays of texts.
const TEXTS: Oid = Oid(1009);

/// Functions of regular expressions.
pub const FUNCTIONS: &[Function] = &functions::<false>();

pub(crate) const fn functions<const ASCII: bool>() -> [Function; 27] {
    [
        Function::new("regexp_match", &[T, T], TEXTS, regexp_match::<ASCII>),
        Function::new("regexp_match", &[T, T, T], TEXTS, regexp_match::<ASCII>),
        Function::new("regexp_like", &[T, T], Oid::BOOL, regexp_like::<ASCII>),
        Function::new("regexp_like", &[T, T, T], Oid::BOOL, regexp_like::<ASCII>),
        Function::new("regexp_count", &[T, T], I, regexp_count::<ASCII>),
        Function::new("regexp_count", &[T, T, I], I, regexp_count::<ASCII>),
        Function::new("regexp_count", &[T, T, I, T], I, regexp_count::<ASCII>),
        Function::new("regexp_substr", &[T, T], T, regexp_substr::<ASCII>),
        Function::new("regexp_substr", &[T, T, I], T, regexp_substr::<ASCII>),
        Function::new("regexp_substr", &[T, T, I, I], T, regexp_substr::<ASCII>),
        Function::new("regexp_substr", &[T, T, I, I, T], T, regexp_substr::<ASCII>),
        Function::new("regexp_substr", &[T, T, I, I, T, I], T, regexp_substr::<ASCII>),
        Function::new("regexp_instr", &[T, T], I, regexp_instr::<ASCII>),
        Function::new("regexp_instr", &[T, T, I], I, regexp_instr::<ASCII>),
        Function::new("regexp_instr", &[T, T, I, I], I, regexp_instr::<ASCII>),
        Function::new("regexp_instr", &[T, T, I, I, I], I, regexp_instr::<ASCII>),
        Function::new("regexp_instr", &[T, T, I, I, I, T], I, regexp_instr::<ASCII>),
        Function::new("regexp_instr", &[T, T, I, I, I, T, I], I, regexp_instr::<ASCII>),
        Function::new("regexp_replace", &[T, T, T], T, regexp_replace::<ASCII>),
        Function::new("regexp_replace", &[T, T, T, T], T, regexp_replace::<ASCII>),
        Function::new("regexp_replace", &[T, T, T, I], T, regexp_replace::<ASCII>),
        Function::new("regexp_replace", &[T, T, T, I, I], T, regexp_replace::<ASCII>),
        Function::new("regexp_replace", &[T, T, T, I, I, T], T, regexp_replace::<ASCII>),
        Function::new("regexp_split_to_array", &[T, T], TEXTS, split_to_array::<ASCII>),
        Function::new(
            "regexp_split_to_array",
            &[T, T, T],
            TEXTS,
            split_to_array::<ASCII>,
        ),
        Function::new("substring", &[T, T], T, |context, args| {
            substring::<ASCII>(context, text(args, 0)?, text(args, 1)?)
        }),
        Function::new("substring", &[T, T, T], T, |context, args| {
            substring::<ASCII>(
                context,
                text(args, 0)?,
                &similar::translate(text(args, 1)?, Some(text(args, 2)?))?,
            )
        }),
    ]
}

pub(crate) fn split_to_array<const ASCII: bool>(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let parts = split::<ASCII>(context, args, "regexp_split_to_array")?;
    Ok(Datum::array(T, parts))
}

pub(crate) fn split_to_table<const ASCII: bool>(context: &Context, args: &[Datum]) -> SqlResult<Rows> {
    let parts = split::<ASCII>(context, args, "regexp_split_to_table")?;
    Ok(Box::new(parts.into_iter().map(|part| Ok(vec![part]))))
}

macro_rules! sets {
    ($($name:literal $result:ident $call:ident,)*) => {
        [$(
            SetFunction::new($name, &[T, T], &[("", $result)], $call::<ASCII>),
            SetFunction::new($name, &[T, T, T], &[("", $result)], $call::<ASCII>),
        )*]
    };
}

/// Set-returning functions of regular expressions.
pub const SETS: &[SetFunction] = &sets::<false>();

pub(crate) const fn sets<const ASCII: bool>() -> [SetFunction; 4] {
    sets! {
        "regexp_matches" TEXTS regexp_matches,
        "regexp_split_to_table" T split_to_table,
    }
}

macro_rules! operators {
    ($($symbol:literal $ignores_case:literal $expected:literal,)*) => {
        [$(
            operators!($symbol, TEXT, $ignores_case, $expected),
            operators!($symbol, NAME, $ignores_case, $expected),
            operators!($symbol, BPCHAR, $ignores_case, $expected),
        )*]
    };
    ($symbol:literal, $type:ident, $ignores_case:literal, $expected:literal) => {
        Operator::binary($symbol, Oid::$type, Oid::TEXT, Oid::BOOL, |context, args| {
            Ok(Datum::Bool(matches::<ASCII>(context, args, $ignores_case)? == $expected))
        })
    };
}

/// Whether a text matches an expression.
pub const OPERATORS: &[Operator] = &operators::<false>();

pub(crate) const fn operators<const ASCII: bool>() -> [Operator; 12] {
    operators! {
        "~" false true,
        "!~" false false,
        "~*" true true,
        "!~*" true false,
    }
}
