//! Functions that return a changed jsonb.

use std::collections::HashSet;
use std::slice::from_ref;
use std::sync::Arc;

use super::args::{jsonb, list};
use super::{array_index, step_index};
use crate::args::{any, boolean, int, reserve, text};
use meridian_sql_types::interrupt::tick;
use meridian_sql_types::types::json::{datum, key_order, object};
use meridian_sql_types::value::Json;
use meridian_sql_types::{Context, Datum, SqlError, SqlResult};

/// What happens at the end of a path.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Change<'a> {
    /// Replace the value, or add it if there is none.
    Set(&'a Json),
    /// Replace the value if there is one.
    Replace(&'a Json),
    /// Add an element before the one that the path names.
    Before(&'a Json),
    /// Add an element after the one that the path names.
    After(&'a Json),
    Delete,
}

impl<'a> Change<'a> {
    /// The value, if it is added where there is none yet.
    fn added(self) -> Option<&'a Json> {
        match self {
            Self::Set(value) | Self::Before(value) | Self::After(value) => Some(value),
            Self::Replace(_) | Self::Delete => None,
        }
    }
}

/// The number that a step into an array must be. `at` is its index in the path, from 0.
fn index_of(step: &str, at: usize) -> SqlResult<i64> {
    step_index(step).ok_or_else(|| {
        SqlError::invalid_text(format!(
            "path element at position {} is not an integer: \"{step}\"",
            at + 1
        ))
    })
}

/// Changes what the steps lead to, if they lead anywhere.
fn change(mut value: &mut Json, steps: &[Option<&str>], how: Change) -> SqlResult<()> {
    for (at, step) in steps.iter().enumerate() {
        let step =
            step.ok_or_else(|| SqlError::null_value(format!("path element at position {} is null", at + 1)))?;
        let is_last = at + 1 == steps.len();
        let next = match value {
            Json::Object(pairs) if is_last => return change_field(pairs, step, how),
            Json::Array(values) if is_last => {
                change_element(values, index_of(step, at)?, how);
                return Ok(());
            }
            Json::Object(pairs) => pairs
                .iter_mut()
                .find(|(key, _)| key.as_ref() == step)
                .map(|(_, value)| value),
            Json::Array(values) => {
                array_index(index_of(step, at)?, values.len()).and_then(|at| values.get_mut(at))
            }
            _ => None,
        };
        match next {
            Some(next) => value = next,
            None => return Ok(()),
        }
    }
    Ok(())
}

/// Inserts an item without doubling the memory of the list.
fn add<T>(list: &mut Vec<T>, at: usize, item: T) {
    list.reserve_exact(1);
    list.insert(at, item);
}

/// Copies some items, into no more memory than the list has.
fn kept<T: Clone>(list: &[T], is_kept: impl Fn(&T) -> bool) -> Vec<T> {
    let mut rest = Vec::with_capacity(list.len());
    rest.extend(list.iter().filter(|&item| is_kept(item)).cloned());
    rest.shrink_to_fit();
    rest
}

fn change_field(pairs: &mut Vec<(Arc<str>, Json)>, key: &str, how: Change) -> SqlResult<()> {
    let place = pairs.binary_search_by(|(found, _)| key_order(found, key));
    match (place, how) {
        (Ok(at), Change::Set(new) | Change::Replace(new)) => {
            if let Some((_, value)) = pairs.get_mut(at) {
                *value = new.clone();
            }
        }
        (Ok(at), Change::Delete) => {
            pairs.remove(at);
        }
        (Ok(_), Change::Before(_) | Change::After(_)) => {
            return Err(SqlError::invalid_value("cannot replace existing key")
                .hint("Try using the function jsonb_set to replace key value."));
        }
        (Err(at), _) => {
            if let Some(new) = how.added() {
                add(pairs, at, (key.into(), new.clone()));
            }
        }
    }
    Ok(())
}

fn change_element(values: &mut Vec<Json>, index: i64, how: Change) {
    match (array_index(index, values.len()), how) {
        (Some(at), Change::Set(new) | Change::Replace(new)) => {
            if let Some(value) = values.get_mut(at) {
                *value = new.clone();
            }
        }
        (Some(at), Change::Before(new)) => add(values, at, new.clone()),
        (Some(at), Change::After(new)) => add(values, at + 1, new.clone()),
        (Some(at), Change::Delete) => {
            values.remove(at);
        }
        (None, _) => {
            if let Some(new) = how.added() {
                let at = if index < 0 { 0 } else { values.len() };
                add(values, at, new.clone());
            }
        }
    }
}

fn changed(args: &[Datum], how: Change) -> SqlResult<Datum> {
    let steps = list(args, 1)?;
    let value = jsonb(args, 0)?;
    let is_empty = match value.as_ref() {
        Json::Array(values) => values.is_empty(),
        Json::Object(pairs) => pairs.is_empty(),
        _ if how == Change::Delete => return Err(SqlError::invalid_value("cannot delete path in scalar")),
        _ => return Err(SqlError::invalid_value("cannot set path in scalar")),
    };
    // Such paths are not looked at any further, even if they are wrong.
    if steps.is_empty() || is_empty && how.added().is_none() {
        return Ok(Datum::Jsonb(value.clone()));
    }
    let mut value = value.as_ref().clone();
    change(&mut value, &steps, how)?;
    datum(value)
}

/// jsonb_set
pub fn set(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    set_to(args, jsonb(args, 2)?)
}

fn set_to(args: &[Datum], new: &Json) -> SqlResult<Datum> {
    if args.len() < 4 || boolean(args, 3)? {
        changed(args, Change::Set(new))
    } else {
        changed(args, Change::Replace(new))
    }
}

/// jsonb_set_lax
pub fn set_lax(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    if any(args, 0)?.is_null() || any(args, 1)?.is_null() || args.get(3).is_some_and(Datum::is_null) {
        return Ok(Datum::Null);
    }
    let treatment = args.get(4).map_or(Some("use_json_null"), Datum::as_text);
    match treatment.ok_or_else(unknown_treatment)? {
        _ if !any(args, 2)?.is_null() => set(context, args),
        "raise_exception" => Err(SqlError::null_value("JSON value must not be null")
            .detail("Exception was raised because null_value_treatment is \"raise_exception\".")
            .hint(
                "To avoid, either change the null_value_treatment argument or ensure that an SQL NULL is \
             not passed.",
            )),
        "use_json_null" => set_to(args, &Json::Null),
        "delete_key" => changed(args, Change::Delete),
        "return_target" => Ok(any(args, 0)?.clone()),
        _ => Err(unknown_treatment()),
    }
}

fn unknown_treatment() -> SqlError {
    SqlError::invalid_value(
        "null_value_treatment must be \"delete_key\", \"return_target\", \"use_json_null\", or \
         \"raise_exception\"",
    )
}

/// jsonb_insert
pub fn insert(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let new = jsonb(args, 2)?;
    if args.len() > 3 && boolean(args, 3)? {
        changed(args, Change::After(new))
    } else {
        changed(args, Change::Before(new))
    }
}

/// Assigns to subscripts. Unlike `jsonb_set`, it creates the missing parts of the path, and pads
/// arrays with nulls.
pub fn assign(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let [old, new, subscripts @ ..] = args else {
        return Err(SqlError::internal("an assignment without a value"));
    };
    // Each can add a level, and values are dropped recursively.
    const MAX_SUBSCRIPTS: usize = 100;
    if subscripts.len() > MAX_SUBSCRIPTS {
        let what = format!("an assignment can have at most {MAX_SUBSCRIPTS} subscripts");
        return Err(SqlError::over_limit(what).hint("Use jsonb_set()."));
    }
    let empty = |is_array| {
        if is_array {
            Json::Array(Vec::new())
        } else {
            Json::Object(Vec::new())
        }
    };
    let mut root = match old {
        Datum::Jsonb(old) => old.as_ref().clone(),
        _ => empty(subscripts.first().and_then(Datum::as_int).is_some()),
    };
    let (mut target, mut is_new, mut reserved) = (&mut root, false, Vec::new());
    for (at, subscript) in subscripts.iter().enumerate() {
        if subscript.is_null() {
            let what = "jsonb subscript in assignment must not be null";
            return Err(SqlError::null_value(what));
        }
        let step = crate::strings::write(subscript, context);
        if is_new {
            *target = empty(step_index(&step).is_some());
        }
        target = match target {
            Json::Object(pairs) => {
                let found = pairs.binary_search_by(|(key, _)| key_order(key, &step));
                let (Ok(index) | Err(index)) = found;
                is_new = found.is_err();
                if is_new {
                    add(pairs, index, (step.into(), Json::Null));
                }
                &mut pairs[index].1
            }
            Json::Array(values) => {
                let given = index_of(&step, at)?;
                let index = usize::try_from(given)
                    .ok()
                    .or(array_index(given, values.len()))
                    .or(is_new.then_some(0));
                let index = index.ok_or_else(|| {
                    SqlError::invalid_value(format!(
                        "path element at position {} is out of range: {given}",
                        at + 1
                    ))
                })?;
                is_new = index >= values.len();
                if is_new {
                    reserved.push(reserve(context, index * size_of::<Json>())?);
                    values.resize(index + 1, Json::Null);
                }
                &mut values[index]
            }
            _ => {
                return Err(SqlError::invalid_value("cannot replace existing key")
                    .detail("The path assumes key is a composite object, but it is a scalar value."));
            }
        };
    }
    *target = match new {
        Datum::Jsonb(new) => new.as_ref().clone(),
        _ => Json::Null,
    };
    datum(root)
}

/// `jsonb #- text[]`, jsonb_delete_path
pub fn delete_path(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    changed(args, Change::Delete)
}

fn without(value: &Json, is_deleted: impl Fn(&str) -> bool) -> SqlResult<Datum> {
    match value {
        Json::Object(pairs) => datum(Json::Object(kept(pairs, |(key, _)| !is_deleted(key)))),
        Json::Array(values) => {
            let is_kept = |value: &Json| !matches!(value, Json::String(text) if is_deleted(text));
            datum(Json::Array(kept(values, is_kept)))
        }
        _ => Err(SqlError::invalid_value("cannot delete from scalar")),
    }
}

/// `jsonb - text`
pub fn delete_key(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let key = text(args, 1)?;
    without(jsonb(args, 0)?, |found| found == key)
}

/// `jsonb - text[]`
pub fn delete_keys(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let keys: HashSet<_> = list(args, 1)?
        .into_iter()
        .flatten()
        .inspect(|key| tick(16 + key.len()))
        .collect();
    without(jsonb(args, 0)?, |found| keys.contains(found))
}

/// `jsonb - integer`
pub fn delete_element(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let value = jsonb(args, 0)?;
    match value.as_ref() {
        Json::Array(values) => match array_index(int(args, 1)?, values.len()) {
            Some(at) => {
                let mut values = values.clone();
                values.remove(at);
                datum(Json::Array(values))
            }
            None => Ok(Datum::Jsonb(value.clone())),
        },
        Json::Object(_) => Err(SqlError::invalid_value(
            "cannot delete from object using integer index",
        )),
        _ => Err(SqlError::invalid_value("cannot delete from scalar")),
    }
}

/// `jsonb || jsonb`
pub fn concatenate(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    fn values(value: &Json) -> &[Json] {
        match value {
            Json::Array(values) => values,
            other => from_ref(other),
        }
    }
    match (jsonb(args, 0)?.as_ref(), jsonb(args, 1)?.as_ref()) {
        (Json::Object(a), Json::Object(b)) => datum(object(a.iter().chain(b).cloned().collect())),
        (a, b) => datum(Json::Array([values(a), values(b)].concat())),
    }
}

fn stripped(value: &Json, in_arrays: bool) -> Json {
    tick(16);
    match value {
        Json::Array(values) => {
            let rest = values.iter().filter(|value| !in_arrays || **value != Json::Null);
            let mut copy = Vec::with_capacity(rest.clone().count());
            copy.extend(rest.map(|value| stripped(value, in_arrays)));
            Json::Array(copy)
        }
        Json::Object(pairs) => {
            let rest = pairs.iter().filter(|(_, value)| *value != Json::Null);
            // Collecting would give each small object room for four pairs.
            let mut copy = Vec::with_capacity(rest.clone().count());
            copy.extend(rest.map(|(key, value)| (key.clone(), stripped(value, in_arrays))));
            Json::Object(copy)
        }
        other => other.clone(),
    }
}

/// jsonb_strip_nulls
pub fn strip_nulls(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    datum(stripped(jsonb(args, 0)?, args.len() > 1 && boolean(args, 1)?))
}
