//! The extension `citext`. Its pattern matching is that of `text`, told to ignore case.

use std::sync::LazyLock;

use meridian_sql_types::interrupt::Pace;
use meridian_sql_types::types::opaque::citext::{as_text, sort_key};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use super::args::{any, int, opaque, text};
use super::compare::{comparison_function, order};
use super::hashes::{extended_hash, hash};
use super::{Call, Function, Operator, Rows, SetFunction};

const C: Oid = Oid::CITEXT;
const T: Oid = Oid::TEXT;
const TEXTS: Oid = Oid(1009);

fn missing() -> SqlError {
    SqlError::internal("a function for text is missing")
}

/// Calls the function for `text` with this name and these types.
macro_rules! plain {
    ($name:literal, $types:expr, $context:expr, $args:expr) => {{
        static FOUND: LazyLock<Option<Call>> = LazyLock::new(|| {
            let found = super::all().find(|found| found.name == $name && found.args == $types);
            found.map(|found| found.call)
        });
        FOUND.ok_or_else(missing)?($context, $args)
    }};
}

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
    plain!("regexp_match", [T; 3], context, &with_flags(args, 2))
}

fn regexp_replace(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    plain!("regexp_replace", [T; 4], context, &with_flags(args, 3))
}

fn regexp_split(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    plain!("regexp_split_to_array", [T; 3], context, &with_flags(args, 2))
}

fn lower(context: &Context, value: &Datum) -> SqlResult<Datum> {
    plain!("lower", [T], context, std::slice::from_ref(value))
}

fn strpos(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let args = texts(args);
    let lowered: SqlResult<Vec<Datum>> = args.iter().map(|arg| lower(context, arg)).collect();
    plain!("strpos", [T; 2], context, &lowered?)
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
    let [value, from, to] = <[Datum; 3]>::try_from(texts(args)).map_err(|_| missing())?;
    let once = |args: [Datum; 3]| plain!("translate", [T; 3], context, &args);
    let value = once([value, lower(context, &from)?, to.clone()])?;
    once([value, plain!("upper", [T], context, &[from])?, to])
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

fn plain_set(name: &str, context: &Context, args: &[Datum]) -> SqlResult<Rows> {
    let found = super::sets().find(|found| found.name == name && found.args == [T; 3]);
    (found.ok_or_else(missing)?.call)(context, &with_flags(args, 2))
}

fn regexp_matches(context: &Context, args: &[Datum]) -> SqlResult<Rows> {
    plain_set("regexp_matches", context, args)
}

fn split_to_table(context: &Context, args: &[Datum]) -> SqlResult<Rows> {
    plain_set("regexp_split_to_table", context, args)
}

pub const SETS: &[SetFunction] = &[
    SetFunction::new("regexp_matches", &[C, C], &[("", TEXTS)], regexp_matches),
    SetFunction::new("regexp_matches", &[C, C, T], &[("", TEXTS)], regexp_matches),
    SetFunction::new("regexp_split_to_table", &[C, C], &[("", T)], split_to_table),
    SetFunction::new("regexp_split_to_table", &[C, C, T], &[("", T)], split_to_table),
];

macro_rules! operators {
    ($($symbol:literal $plain:literal,)*) => {
        &[$(operators!($symbol, C, $plain), operators!($symbol, T, $plain),)*]
    };
    ($symbol:literal, $right:ident, $plain:literal) => {
        Operator::binary($symbol, C, $right, Oid::BOOL, |context, args| {
            static FOUND: LazyLock<Option<Call>> = LazyLock::new(|| {
                let found = super::operators().find(|found| found.symbol == $plain && found.left == Some(T));
                found.map(|found| found.call)
            });
            FOUND.ok_or_else(missing)?(context, &texts(args))
        })
    };
}

pub const OPERATORS: &[Operator] = operators! {
    "~~" "~~*",
    "~~*" "~~*",
    "!~~" "!~~*",
    "!~~*" "!~~*",
    "~" "~*",
    "~*" "~*",
    "!~" "!~*",
    "!~*" "!~*",
};
