//! Functions that take a jsonpath.
//!
//! | module | purpose |
//! |---|---|
//! | `evaluate`, `operations` | the values that it leads to |
//! | `copies` | the memory of those that it makes |
//! | `moments`, `identities` | `.datetime()` and `.keyvalue()` |
//!
//! With the parameter `TZ`, comparisons may use the session's time zone.

mod copies;
mod evaluate;
mod identities;
mod moments;
mod operations;

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use super::args::jsonb;
use crate::Rows;
use crate::args::opaque;
use crate::regex::{Compiled, compile};
use crate::regex_syntax::Options;
use copies::Copies;
use evaluate::{Evaluation, Failure, Goal, Items, MAX_VISITS, evaluate};
use identities::Identities;
use meridian_sql_types::memory::size;
use meridian_sql_types::types::json::datum;
use meridian_sql_types::types::jsonpath::parse;
use meridian_sql_types::types::jsonpath::tree::{Path, Pattern};
use meridian_sql_types::value::Json;
use meridian_sql_types::{Context, Datum, SqlError, SqlResult};
use moments::Moment;

/// A path that is ready to be evaluated.
struct Prepared {
    written: Vec<u8>,
    path: Path,
    patterns: Vec<Arc<Compiled>>,
}

thread_local! {
    /// The path that was used last. Most statements use one for many rows.
    static LAST: RefCell<Option<Rc<Prepared>>> = const { RefCell::new(None) };
}

fn prepared(written: &[u8]) -> SqlResult<Rc<Prepared>> {
    LAST.with_borrow_mut(|last| match last {
        Some(known) if known.written == written => Ok(Rc::clone(known)),
        _ => {
            let path = parse(&String::from_utf8_lossy(written))?;
            let patterns = path.patterns.iter().map(compiled).collect::<SqlResult<_>>()?;
            let written = written.to_vec();
            Ok(Rc::clone(last.insert(Rc::new(Prepared {
                written,
                path,
                patterns,
            }))))
        }
    })
}

/// Refuses a `jsonpath` with an invalid regular expression, which its input function cannot know.
pub fn check_patterns(path: &Datum) -> SqlResult<()> {
    match path {
        Datum::Opaque(_, written) => prepared(written).map(drop),
        _ => Ok(()),
    }
}

/// Without the flag `s`, a dot does not match a newline.
fn compiled(Pattern { text, flags }: &Pattern) -> SqlResult<Arc<Compiled>> {
    let options = Options {
        ignores_case: flags.contains('i'),
        stops_at_lines: !flags.contains('s'),
        anchors_at_lines: flags.contains('m'),
        is_literal: flags.contains('q'),
        ..Options::default()
    };
    compile(text, options)
}

/// Evaluates a path with the arguments that all functions have: value, path, variables, and whether
/// errors in the data are silenced. `convert` gets the values that were found before an error, if
/// there was one, and whether one was silenced.
fn with_items<const TZ: bool, T>(
    context: &Context,
    args: &[Datum],
    goal: Goal,
    convert: impl FnOnce(Items<'_>, bool) -> SqlResult<T>,
) -> SqlResult<T> {
    let prepared = prepared(opaque(args, 1)?)?;
    let variables = match args.get(2) {
        Some(_) => jsonb(args, 2)?,
        None => &Json::Null,
    };
    if args.len() > 2 && !matches!(variables, Json::Object(_)) {
        return Err(SqlError::invalid_value("\"vars\" argument is not an object")
            .detail("Jsonpath parameters should be encoded as key-value pairs of \"vars\" object."));
    }
    let evaluation = Evaluation {
        context,
        uses_time_zone: TZ,
        patterns: &prepared.patterns,
        visits: Cell::new(MAX_VISITS),
        identities: Identities::default(),
        copies: Copies::default(),
    };
    let mut items = Vec::new();
    let has_failed = match evaluate(
        &prepared.path,
        goal,
        jsonb(args, 0)?,
        variables,
        &evaluation,
        &mut items,
    ) {
        Ok(()) => false,
        // In lax mode the first value decides, and what comes after it is not looked at.
        Err(Failure::Data(_))
            if matches!(goal, Goal::Existence) && prepared.path.is_lax && !items.is_empty() =>
        {
            false
        }
        Err(Failure::Data(_)) if is_silent(args) => true,
        Err(Failure::Data(error) | Failure::Query(error)) => return Err(error),
    };
    evaluation.copies.release();
    convert(items, has_failed)
}

/// Operators are always silent. Only they have two arguments, because functions get defaults.
fn is_silent(args: &[Datum]) -> bool {
    matches!(args, [_, _] | [_, _, _, Datum::Bool(true)])
}

/// Copies of the first values that a path leads to. `count` gets their size before they are made:
/// a path may lead to one small part, or to the whole document many times.
fn values<const TZ: bool>(
    context: &Context,
    args: &[Datum],
    limit: usize,
    count: impl FnOnce(usize) -> SqlResult<()>,
) -> SqlResult<Vec<Json>> {
    let args_bytes = args.iter().map(size::heap).fold(0, usize::saturating_add);
    // For the lists of parts on the way.
    let mut evaluating = context.memory.scratch();
    evaluating.add(args_bytes)?;
    with_items::<TZ, _>(context, args, Goal::Values, |mut items, _| {
        drop(evaluating);
        items.truncate(limit);
        // Copies share the strings of the arguments. These count once, as they may outlive them.
        let (mut bytes, mut shared_bytes) = (size::buffer(&items), 0);
        for item in &items {
            let own_bytes = match item {
                // A method has made it.
                Cow::Owned(Json::String(text)) if Arc::strong_count(text) == 1 => size::tree(item),
                _ => size::cloned(item),
            };
            bytes += own_bytes;
            if shared_bytes < args_bytes {
                shared_bytes += size::tree(item).saturating_sub(own_bytes);
            }
            if bytes > context.memory.statement_limit() {
                break;
            }
        }
        count(bytes.saturating_add(shared_bytes.min(args_bytes)))?;
        let result =
            |item: Cow<'_, Json>| Moment::of(&item).map_or_else(|| item.into_owned(), Moment::to_json);
        Ok(items.into_iter().map(result).collect())
    })
}

/// jsonb_path_exists and `@?`
pub fn exists<const TZ: bool>(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    with_items::<TZ, _>(
        context,
        args,
        Goal::Existence,
        |items, has_failed| match has_failed {
            true => Ok(Datum::Null),
            false => Ok(Datum::Bool(!items.is_empty())),
        },
    )
}

/// jsonb_path_match and `@@`
pub fn matches<const TZ: bool>(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    with_items::<TZ, _>(context, args, Goal::Values, |items, _| match items.as_slice() {
        [item] if matches!(**item, Json::Bool(true)) => Ok(Datum::Bool(true)),
        [item] if matches!(**item, Json::Bool(false)) => Ok(Datum::Bool(false)),
        [item] if matches!(**item, Json::Null) => Ok(Datum::Null),
        _ if is_silent(args) => Ok(Datum::Null),
        _ => Err(SqlError::new("22038", "single boolean result is expected")),
    })
}

/// jsonb_path_query
pub fn query<const TZ: bool>(context: &Context, args: &[Datum]) -> SqlResult<Rows> {
    let mut held = context.memory.reserve(0)?.transient();
    let values = values::<TZ>(context, args, usize::MAX, |bytes| held.add(bytes))?;
    Ok(Box::new(values.into_iter().map(move |value| {
        // The reader of the row counts it from here on.
        held.release(size::cloned(&value));
        datum(value).map(|value| vec![value])
    })))
}

/// jsonb_path_query_array
pub fn query_array<const TZ: bool>(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let mut scratch = context.memory.scratch();
    let values = values::<TZ>(context, args, usize::MAX, |bytes| scratch.add(bytes))?;
    datum(Json::Array(values))
}

/// jsonb_path_query_first
pub fn query_first<const TZ: bool>(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let mut scratch = context.memory.scratch();
    let first = values::<TZ>(context, args, 1, |bytes| scratch.add(bytes))?.pop();
    first.map_or(Ok(Datum::Null), datum)
}
