//! Functions that take a jsonpath. There is no type for it: it is a text, which each function
//! reads.
//!
//! | module | purpose |
//! |---|---|
//! | `lexer`, `syntax`, `tree` | the text of a path |
//! | `evaluate`, `operations` | the values that it leads to |

mod evaluate;
mod lexer;
mod operations;
mod syntax;
mod tree;

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use super::args::jsonb;
use super::invalid;
use crate::Rows;
use crate::args::{boolean, text};
use evaluate::{Failure, Goal, Items, MAX_VISITS, evaluate};
use meridian_sql_types::types::json::datum;
use meridian_sql_types::value::Json;
use meridian_sql_types::{Context, Datum, SqlError, SqlResult};
use syntax::parse;
use tree::Path;

thread_local! {
    /// The path that was used last. Most statements use one for many rows.
    static LAST: RefCell<Option<(String, Arc<Path>)>> = const { RefCell::new(None) };
}

fn path(text: &str) -> SqlResult<Arc<Path>> {
    LAST.with_borrow_mut(|last| match last {
        Some((known, path)) if known == text => Ok(Arc::clone(path)),
        _ => {
            let path = Arc::new(parse(text)?);
            *last = Some((text.to_owned(), Arc::clone(&path)));
            Ok(path)
        }
    })
}

/// Evaluates a path with the arguments that all functions have: value, path, variables, and whether
/// errors in the data are silenced. `convert` gets the values that were found before an error, if
/// there was one, and the error unless it is silenced.
fn with_items<T>(
    args: &[Datum],
    goal: Goal,
    is_silent: bool,
    convert: impl FnOnce(&Path, Items<'_>, Option<SqlError>, bool) -> SqlResult<T>,
) -> SqlResult<T> {
    let path = path(text(args, 1)?)?;
    let variables = match args.get(2) {
        Some(_) => jsonb(args, 2)?,
        None if is_silent => &Json::Null,
        None => &Json::Object(Vec::new()),
    };
    if args.len() > 2 && !matches!(variables, Json::Object(_)) {
        return Err(invalid("\"vars\" argument is not an object")
            .detail("Jsonpath parameters should be encoded as key-value pairs of \"vars\" object."));
    }
    let is_silent = is_silent || args.len() > 3 && boolean(args, 3)?;
    let visits = Cell::new(MAX_VISITS);
    let mut items = Vec::new();
    let error = match evaluate(&path, goal, jsonb(args, 0)?, variables, &visits, &mut items) {
        Ok(()) => None,
        Err(Failure::Data(error)) => Some(error),
        Err(Failure::Query(error)) => return Err(error),
    };
    convert(&path, items, error, is_silent)
}

fn check(error: Option<SqlError>, is_silent: bool) -> SqlResult<()> {
    match error {
        Some(error) if !is_silent => Err(error),
        _ => Ok(()),
    }
}

fn exists_with(args: &[Datum], is_silent: bool) -> SqlResult<Datum> {
    with_items(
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

fn matches_with(args: &[Datum], is_silent: bool) -> SqlResult<Datum> {
    with_items(args, Goal::Values, is_silent, |_, items, error, is_silent| {
        check(error, is_silent)?;
        match items.as_slice() {
            [item] if matches!(**item, Json::Bool(true)) => Ok(Datum::Bool(true)),
            [item] if matches!(**item, Json::Bool(false)) => Ok(Datum::Bool(false)),
            [item] if matches!(**item, Json::Null) => Ok(Datum::Null),
            _ if is_silent => Ok(Datum::Null),
            _ => Err(SqlError::new("22038", "single boolean result is expected")),
        }
    })
}

fn values(args: &[Datum]) -> SqlResult<Vec<Json>> {
    with_items(args, Goal::Values, false, |_, items, error, is_silent| {
        check(error, is_silent)?;
        Ok(items.into_iter().map(|item| item.into_owned()).collect())
    })
}

/// jsonb_path_exists
pub fn exists(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    exists_with(args, false)
}

/// `jsonb @? jsonpath`
pub fn exists_silently(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    exists_with(args, true)
}

/// jsonb_path_match
pub fn matches(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    matches_with(args, false)
}

/// `jsonb @@ jsonpath`
pub fn matches_silently(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    matches_with(args, true)
}

/// jsonb_path_query
pub fn query(_: &Context, args: &[Datum]) -> SqlResult<Rows> {
    let values = values(args)?;
    Ok(Box::new(
        values
            .into_iter()
            .map(|value| datum(value).map(|value| vec![value])),
    ))
}

/// jsonb_path_query_array
pub fn query_array(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    datum(Json::Array(values(args)?))
}

/// jsonb_path_query_first
pub fn query_first(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    values(args)?.into_iter().next().map_or(Ok(Datum::Null), datum)
}
