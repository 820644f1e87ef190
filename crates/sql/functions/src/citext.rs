//! The extension `citext`. Its pattern matching is that of `text`, told to ignore case.

use meridian_sql_types::interrupt::Pace;
use meridian_sql_types::types::opaque::citext::{as_text, sort_key};
use meridian_sql_types::{Context, Datum, Oid, SqlResult};

use super::args::{any, int, opaque, text};
use super::compare::{comparison_function, order};
use super::hashes::{extended_hash, hash};
use super::{Function, Operator, Rows, SetFunction, like, regex, strings};

const C: Oid = Oid::CITEXT;
const T: Oid = Oid::TEXT;
const TEXTS: Oid = Oid(1009);

fn texts(args: &[Datum]) -> Vec<Datum> {
    args.iter()
        .map(|arg| as_text(arg).unwrap_or_else(|| arg.clone()))
        .collect()
}

/// The arguments for a function of regular expressions whose flags follow `count` others. A later
/// flag prevails, so `c` still asks for case.
fn with_flags(args: &[Datum], count: usize) -> Vec<Datum> {
    let mut args = texts(args);
    let given = args.get(count).and_then(Datum::as_text).unwrap_or_default();
    let flags = Datum::text(format!("i{given}"));
    args.truncate(count);
    args.push(flags);
    args
}

/// The arguments, of which the second becomes a regular expression that matches just its text.
fn with_pattern(args: &[Datum]) -> SqlResult<Vec<Datum>> {
    let mut args = texts(args);
    let escaped = |c: char| c.is_ascii_punctuation().then_some('\\').into_iter().chain([c]);
    let pattern: String = text(&args, 1)?.chars().paced().flat_map(escaped).collect();
    args.splice(1..2, [Datum::text(pattern)]);
    Ok(args)
}

fn regexp_match(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    regex::regexp_match::<false>(context, &with_flags(args, 2))
}

fn regexp_replace(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    regex::regexp_replace::<false>(context, &with_flags(args, 3))
}

fn regexp_split(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    regex::split_to_array::<false>(context, &with_flags(args, 2))
}

fn strpos(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let args = texts(args);
    let lowered = [text(&args, 0)?, text(&args, 1)?].map(|arg| Datum::text(strings::lower(arg)));
    strings::position(context, &lowered)
}

fn replace(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let mut args = with_pattern(args)?;
    args.push(Datum::text("g"));
    regexp_replace(context, &args)
}

fn split_part(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let mut args = with_pattern(args)?;
    let number = args.pop().and_then(|number| number.as_int());
    let index = number.and_then(|number| usize::try_from(number - 1).ok());
    Ok(match (regexp_split(context, &args)?, index) {
        (Datum::Array(parts), Some(index)) => parts.values.get(index).cloned().unwrap_or_default(),
        _ => Datum::Null,
    })
}

fn translate(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let args = texts(args);
    let (from, to) = (text(&args, 1)?, any(&args, 2)?);
    let once = |value, from: String| strings::translate(context, &[value, Datum::text(from), to.clone()]);
    once(
        once(any(&args, 0)?.clone(), strings::lower(from))?,
        strings::upper(from),
    )
}

pub const FUNCTIONS: &[Function] = &[
    Function::new("regexp_match", &[C, C], TEXTS, regexp_match),
    Function::new("regexp_match", &[C, C, T], TEXTS, regexp_match),
    Function::new("regexp_replace", &[C, C, T], T, regexp_replace),
    Function::new("regexp_replace", &[C, C, T, T], T, regexp_replace),
    Function::new("regexp_split_to_array", &[C, C], TEXTS, regexp_split),
    Function::new("regexp_split_to_array", &[C, C, T], TEXTS, regexp_split),
    Function::new("strpos", &[C, C], Oid::INT4, strpos),
    Function::new("replace", &[C, C, C], T, replace),
    Function::new("split_part", &[C, C, Oid::INT4], T, split_part),
    Function::new("translate", &[C, C, T], T, translate),
];

fn three_way(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::Int4(order(args)? as i32))
}

/// The functions whose names `text` does not have.
pub const SUPPORT: &[Function] = &[
    comparison_function!("citext_eq", C, order, is_eq),
    comparison_function!("citext_ne", C, order, is_ne),
    comparison_function!("citext_lt", C, order, is_lt),
    comparison_function!("citext_le", C, order, is_le),
    comparison_function!("citext_gt", C, order, is_gt),
    comparison_function!("citext_ge", C, order, is_ge),
    comparison_function!("citext_pattern_lt", C, order, is_lt),
    comparison_function!("citext_pattern_le", C, order, is_le),
    comparison_function!("citext_pattern_gt", C, order, is_gt),
    comparison_function!("citext_pattern_ge", C, order, is_ge),
    Function::new("citext_cmp", &[C, C], Oid::INT4, three_way),
    Function::new("citext_pattern_cmp", &[C, C], Oid::INT4, three_way),
    Function::new("citext_smaller", &[C, C], C, |_, args| {
        any(args, order(args)?.is_ge().into()).cloned()
    }),
    Function::new("citext_larger", &[C, C], C, |_, args| {
        any(args, order(args)?.is_le().into()).cloned()
    }),
    Function::new("citext_hash", &[C], Oid::INT4, |_, args| {
        Ok(hash(&sort_key(C, opaque(args, 0)?)))
    }),
    Function::new("citext_hash_extended", &[C, Oid::INT8], Oid::INT8, |_, args| {
        Ok(extended_hash(&sort_key(C, opaque(args, 0)?), int(args, 1)?))
    }),
    Function::new("citextsend", &[C], Oid::BYTEA, |_, args| {
        Ok(Datum::Bytea(opaque(args, 0)?.to_vec().into()))
    }),
];

fn regexp_matches(context: &Context, args: &[Datum]) -> SqlResult<Rows> {
    regex::regexp_matches::<false>(context, &with_flags(args, 2))
}

fn split_to_table(context: &Context, args: &[Datum]) -> SqlResult<Rows> {
    regex::split_to_table::<false>(context, &with_flags(args, 2))
}

pub const SETS: &[SetFunction] = &[
    SetFunction::new("regexp_matches", &[C, C], &[("", TEXTS)], regexp_matches),
    SetFunction::new("regexp_matches", &[C, C, T], &[("", TEXTS)], regexp_matches),
    SetFunction::new("regexp_split_to_table", &[C, C], &[("", T)], split_to_table),
    SetFunction::new("regexp_split_to_table", &[C, C, T], &[("", T)], split_to_table),
];

fn is_like(_: &Context, args: &[Datum]) -> SqlResult<bool> {
    like::ilike(&texts(args))
}

fn is_match(context: &Context, args: &[Datum]) -> SqlResult<bool> {
    regex::matches::<false>(context, &texts(args), true)
}

macro_rules! operators {
    ($($symbol:literal $test:ident $expected:literal,)*) => {
        &[$(operators!($symbol, C, $test, $expected), operators!($symbol, T, $test, $expected),)*]
    };
    ($symbol:literal, $right:ident, $test:ident, $expected:literal) => {
        Operator::binary($symbol, C, $right, Oid::BOOL, |context, args| {
            Ok(Datum::Bool($test(context, args)? == $expected))
        })
    };
}

pub const OPERATORS: &[Operator] = operators! {
    "~~" is_like true,
    "~~*" is_like true,
    "!~~" is_like false,
    "!~~*" is_like false,
    "~" is_match true,
    "~*" is_match true,
    "!~" is_match false,
    "!~*" is_match false,
};
