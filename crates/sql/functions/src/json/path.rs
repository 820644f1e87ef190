//! Functions that take a jsonpath.
//!
//! | module | purpose |
//! |---|---|
//! | `evaluate`, `operations` | the values that it leads to |
//! | `moments`, `identities` | `.datetime()` and `.keyvalue()` |
//!
//! With the parameter `TZ`, comparisons may use the session's time zone.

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
use crate::args::{boolean, opaque};
use crate::regex::{Compiled, compile};
use crate::regex_syntax::Options;
use evaluate::{Evaluation, Failure, Goal, Items, MAX_VISITS, evaluate};
use identities::Identities;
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
/// there was one, and the error unless it is silenced.
fn with_items<const TZ: bool, T>(
    context: &Context,
    args: &[Datum],
    goal: Goal,
    is_silent: bool,
    convert: impl FnOnce(&Path, Items<'_>, Option<SqlError>, bool) -> SqlResult<T>,
) -> SqlResult<T> {
    let prepared = prepared(opaque(args, 1)?)?;
    let variables = match args.get(2) {
        Some(_) => jsonb(args, 2)?,
        None if is_silent => &Json::Null,
        None => &Json::Object(Vec::new()),
    };
    if args.len() > 2 && !matches!(variables, Json::Object(_)) {
        return Err(SqlError::invalid_value("\"vars\" argument is not an object")
            .detail("Jsonpath parameters should be encoded as key-value pairs of \"vars\" object."));
    }
    let is_silent = is_silent || args.len() > 3 && boolean(args, 3)?;
    let evaluation = Evaluation {
        context,
        uses_time_zone: TZ,
        patterns: &prepared.patterns,
        visits: Cell::new(MAX_VISITS),
        identities: Identities::default(),
    };
    let mut items = Vec::new();
    let error = match evaluate(
        &prepared.path,
        goal,
        jsonb(args, 0)?,
        variables,
        &evaluation,
        &mut items,
    ) {
        Ok(()) => None,
        Err(Failure::Data(error)) => Some(error),
        Err(Failure::Query(error)) => return Err(error),
    };
    convert(&prepared.path, items, error, is_silent)
}

fn check(error: Option<SqlError>, is_silent: bool) -> SqlResult<()> {
    match error {
        Some(error) if !is_silent => Err(error),
        _ => Ok(()),
    }
}

fn exists_with<const TZ: bool>(context: &Context, args: &[Datum], is_silent: bool) -> SqlResult<Datum> {
    with_items::<TZ, _>(
        context,
        args,
        Goal::Existence,
        is_silent,
        |path, items, error, is_silent| {
            // In lax mode the first value decides, and what comes after it is not looked at.
            if path.is_lax && !items.is_empty() {
                return Ok(Datum::Bool(true));
            }
            let has_failed = error.is_some();
            check(error, is_silent)?;
            Ok(if has_failed {
                Datum::Null
            } else {
                Datum::Bool(!items.is_empty())
            })
        },
    )
}

fn matches_with<const TZ: bool>(context: &Context, args: &[Datum], is_silent: bool) -> SqlResult<Datum> {
    with_items::<TZ, _>(
        context,
        args,
        Goal::Values,
        is_silent,
        |_, items, error, is_silent| {
            check(error, is_silent)?;
            match items.as_slice() {
                [item] if matches!(**item, Json::Bool(true)) => Ok(Datum::Bool(true)),
                [item] if matches!(**item, Json::Bool(false)) => Ok(Datum::Bool(false)),
                [item] if matches!(**item, Json::Null) => Ok(Datum::Null),
                _ if is_silent => Ok(Datum::Null),
                _ => Err(SqlError::new("22038", "single boolean result is expected")),
            }
        },
    )
}

fn values<const TZ: bool>(context: &Context, args: &[Datum]) -> SqlResult<Vec<Json>> {
    with_items::<TZ, _>(
        context,
        args,
        Goal::Values,
        false,
        |_, items, error, is_silent| {
            check(error, is_silent)?;
            let result =
                |item: Cow<'_, Json>| Moment::of(&item).map_or_else(|| item.into_owned(), Moment::to_json);
            Ok(items.into_iter().map(result).collect())
        },
    )
}

/// jsonb_path_exists
pub fn exists<const TZ: bool>(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    exists_with::<TZ>(context, args, false)
}

/// `jsonb @? jsonpath`
pub fn exists_silently(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    exists_with::<false>(context, args, true)
}

/// jsonb_path_match
pub fn matches<const TZ: bool>(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    matches_with::<TZ>(context, args, false)
}

/// `jsonb @@ jsonpath`
pub fn matches_silently(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    matches_with::<false>(context, args, true)
}

/// jsonb_path_query
pub fn query<const TZ: bool>(context: &Context, args: &[Datum]) -> SqlResult<Rows> {
    let values = values::<TZ>(context, args)?;
    Ok(Box::new(
        values
            .into_iter()
            .map(|value| datum(value).map(|value| vec![value])),
    ))
}

/// jsonb_path_query_array
pub fn query_array<const TZ: bool>(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    datum(Json::Array(values::<TZ>(context, args)?))
}

/// jsonb_path_query_first
pub fn query_first<const TZ: bool>(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    values::<TZ>(context, args)?
        .into_iter()
        .next()
        .map_or(Ok(Datum::Null), datum)
}
