//! The constructors, aggregates and predicates of SQL/JSON. The binder turns their clauses into
//! the first arguments.

use std::collections::HashSet;

use meridian_sql_types::memory::size;
use meridian_sql_types::types::json::reader::{Event, Reader};
use meridian_sql_types::types::json::{datum, write_string};
use meridian_sql_types::value::Json;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use super::args::json;
use super::build::{self, key_of};
use super::{change, collect, path, plain};
use crate::args::{any, boolean, text};
use crate::{Accumulator, Aggregate, Function};

const DUPLICATE_KEY: &str = "22030";

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::new(
        "json_strip_nulls",
        &[Oid::JSON, Oid::BOOL],
        Oid::JSON,
        plain::strip_nulls,
    )
    .named(&["target", "strip_in_arrays"], &[]),
    Function::new(
        "jsonb_strip_nulls",
        &[Oid::JSONB, Oid::BOOL],
        Oid::JSONB,
        change::strip_nulls,
    )
    .named(&["target", "strip_in_arrays"], &[]),
];

macro_rules! aggregate {
    ($name:literal, $args:expr, $result:ident, $collect:ident, $omits_nulls:literal, $is_unique:literal) => {
        Aggregate {
            name: $name,
            args: $args,
            result: Oid::$result,
            is_strict: false,
            begin: |types| {
                Box::new(Restricted {
                    all: collect::$collect(types, Oid::$result == Oid::JSONB),
                    result: Oid::$result,
                    omits_nulls: $omits_nulls,
                    keys: $is_unique.then(Vec::new),
                    key_bytes: 0,
                    width: 0,
                })
            },
        }
    };
}

#[rustfmt::skip]
pub(crate) static AGGREGATES: &[Aggregate] = &[
    aggregate!("json_agg_strict", &[Oid::ANYELEMENT], JSON, values, true, false),
    aggregate!("jsonb_agg_strict", &[Oid::ANYELEMENT], JSONB, values, true, false),
    aggregate!("json_object_agg_strict", &[Oid::ANY, Oid::ANY], JSON, pairs, true, false),
    aggregate!("jsonb_object_agg_strict", &[Oid::ANY, Oid::ANY], JSONB, pairs, true, false),
    aggregate!("json_object_agg_unique", &[Oid::ANY, Oid::ANY], JSON, pairs, false, true),
    aggregate!("jsonb_object_agg_unique", &[Oid::ANY, Oid::ANY], JSONB, pairs, false, true),
    aggregate!("json_object_agg_unique_strict", &[Oid::ANY, Oid::ANY], JSON, pairs, true, true),
    aggregate!("jsonb_object_agg_unique_strict", &[Oid::ANY, Oid::ANY], JSONB, pairs, true, true),
];

/// An aggregate of JSON that leaves out NULLs, or refuses repeated keys.
struct Restricted {
    all: Box<dyn Accumulator>,
    result: Oid,
    omits_nulls: bool,
    /// The keys so far, if they must be unique.
    keys: Option<Vec<Datum>>,
    key_bytes: usize,
    /// The number of arguments; 0 before the first row.
    width: usize,
}

impl Accumulator for Restricted {
    fn add(&mut self, args: &[Datum]) -> SqlResult<()> {
        self.width = args.len();
        if let [key, _] = args {
            require_key(key)?;
            if let Some(keys) = &mut self.keys {
                self.key_bytes += size::slot::<Datum>() + size::heap(key);
                keys.push(key.clone());
            }
        }
        match self.omits_nulls && args.last().is_some_and(Datum::is_null) {
            true => Ok(()),
            false => self.all.add(args),
        }
    }

    fn result(&self, context: &Context) -> SqlResult<Datum> {
        require_distinct(self.keys.iter().flatten(), context)?;
        match (self.all.result(context)?, self.width, self.result) {
            (Datum::Null, 1, Oid::JSON) => Ok(Datum::Json("[]".into())),
            (Datum::Null, 2, Oid::JSON) => Ok(Datum::Json("{  }".into())),
            (Datum::Null, 1, _) => datum(Json::Array(Vec::new())),
            (Datum::Null, 2, _) => datum(Json::Object(Vec::new())),
            (value, ..) => Ok(value),
        }
    }

    fn bytes(&self) -> usize {
        self.all.bytes() + self.key_bytes
    }
}

pub(super) fn require_key(key: &Datum) -> SqlResult<()> {
    match key {
        Datum::Null => Err(SqlError::null_value("null value not allowed for object key")),
        _ => Ok(()),
    }
}

fn duplicate(key: &str) -> SqlError {
    let mut what = "duplicate JSON object key value: ".to_owned();
    write_string(key, &mut what);
    SqlError::new(DUPLICATE_KEY, what)
}

fn require_distinct<'a>(keys: impl Iterator<Item = &'a Datum>, context: &Context) -> SqlResult<()> {
    let mut seen = HashSet::new();
    for key in keys {
        if let Some(repeated) = seen.replace(key_of(key, key.type_of(), context)?) {
            return Err(duplicate(&repeated));
        }
    }
    Ok(())
}

/// JSON_OBJECT. Takes whether the result is jsonb, ABSENT ON NULL, WITH UNIQUE KEYS, and the pairs.
pub fn object(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (omits_nulls, pairs) = (boolean(args, 1)?, args.get(3..).unwrap_or_default());
    pairs.iter().step_by(2).try_for_each(require_key)?;
    if boolean(args, 2)? {
        require_distinct(pairs.iter().step_by(2), context)?;
    }
    let kept = pairs
        .chunks(2)
        .filter(|pair| !(omits_nulls && pair.iter().any(Datum::is_null)));
    let kept = Vec::from_iter(kept.flatten().cloned());
    match boolean(args, 0)? {
        true => build::build_jsonb_object(context, &kept),
        false => build::build_object(context, &kept),
    }
}

/// JSON_ARRAY. Takes whether the result is jsonb, ABSENT ON NULL, and the values.
pub fn array(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let omits_nulls = boolean(args, 1)?;
    let kept = Vec::from_iter(
        args.iter()
            .skip(2)
            .filter(|value| !(omits_nulls && value.is_null()))
            .cloned(),
    );
    match boolean(args, 0)? {
        true => build::build_jsonb_array(context, &kept),
        false => build::build_array(context, &kept),
    }
}

/// Reads a whole text, and returns its first character. `is_unique`: no object may repeat a key.
fn validate(written: &str, is_unique: bool) -> SqlResult<Option<char>> {
    let (mut reader, mut open) = (Reader::new(written), Vec::new());
    while let Some(event) = reader.read()? {
        match event {
            Event::ObjectStart if is_unique => open.push(HashSet::new()),
            Event::ObjectEnd => drop(open.pop()),
            Event::Key(key) => {
                if let Some(repeated) = open.last_mut().and_then(|keys| keys.replace(key)) {
                    return Err(duplicate(&repeated));
                }
            }
            _ => {}
        }
    }
    Ok(written.trim_start().chars().next())
}

/// IS JSON. Takes a text, `value`, `object`, `array` or `scalar`, and WITH UNIQUE KEYS.
pub fn is_json(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let first = match validate(text(args, 0)?, boolean(args, 2)?) {
        Ok(first) => first,
        Err(error) if error.code.starts_with("22") => None,
        Err(error) => return Err(error),
    };
    Ok(Datum::Bool(match (text(args, 1)?, first) {
        (_, None) => false,
        ("object", Some(first)) => first == '{',
        ("array", Some(first)) => first == '[',
        ("scalar", Some(first)) => !matches!(first, '{' | '['),
        _ => true,
    }))
}

/// `JSON(… WITH UNIQUE KEYS)`
pub fn with_unique_keys(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    validate(json(args, 0)?, true)?;
    any(args, 0).cloned()
}

/// The values to which a path leads, as an array. Takes a document, a path and the variables.
pub fn items(context: &Context, [document, path, variables]: [&Datum; 3]) -> SqlResult<Vec<Json>> {
    let args = [document.clone(), path.clone(), variables.clone()];
    match path::query_array::<true>(context, &args)? {
        Datum::Jsonb(found) => match std::sync::Arc::unwrap_or_clone(found) {
            Json::Array(items) => Ok(items),
            other => Ok(vec![other]),
        },
        _ => Ok(Vec::new()),
    }
}

/// Whether there are such values.
pub fn exists(context: &Context, [document, path, variables]: [&Datum; 3]) -> SqlResult<bool> {
    let args = [document.clone(), path.clone(), variables.clone()];
    Ok(path::exists::<true>(context, &args)?.as_bool() == Some(true))
}
