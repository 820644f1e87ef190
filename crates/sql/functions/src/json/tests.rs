//! Compares with what PostgreSQL 15 printed.
//!
//! A line of `tests/*.jsonl` has the name of a function or operator, its arguments with their
//! types, and the rows, or the code, message, detail and hint of the error. In `groups.jsonl` the
//! types come first, and then the rows of arguments.

use std::sync::Arc;

use serde_json::{Value, json};

use super::*;
use meridian_sql_types::error::state;
use meridian_sql_types::types::json::write_jsonb;
use meridian_sql_types::types::text;
use meridian_sql_types::value::{Array, Record};
use meridian_sql_types::{Context, Datum, SqlError, SqlResult};

/// An array of texts, or of such arrays.
fn array(value: &Value) -> Datum {
    fn fill(value: &Value, depth: usize, dimensions: &mut Vec<(i32, usize)>, texts: &mut Vec<Datum>) {
        match value {
            Value::Array(values) => {
                if dimensions.len() == depth && !values.is_empty() {
                    dimensions.push((1, values.len()));
                }
                for value in values {
                    fill(value, depth + 1, dimensions, texts);
                }
            }
            other => texts.push(other.as_str().map_or(Datum::Null, Datum::text)),
        }
    }
    let (mut dimensions, mut values) = (Vec::new(), Vec::new());
    fill(value, 0, &mut dimensions, &mut values);
    Datum::Array(Arc::new(Array {
        element: TEXT,
        dimensions,
        values,
    }))
}

/// The type with this name in SQL.
fn type_named(name: &str) -> Oid {
    if let Some(element) = name.strip_suffix("[]") {
        return type_named(element).array().unwrap();
    }
    let mut types = meridian_sql_types::types::BUILT_IN.iter();
    types.find(|ty| ty.sql_name == name).expect(name).oid
}

/// A value with the name of its type, as the files have them.
fn argument(ty: &str, value: &Value) -> (Oid, Datum) {
    let oid = type_named(ty);
    let datum = match value {
        Value::Null => Datum::Null,
        Value::Bool(value) => Datum::Bool(*value),
        Value::Number(value) => Datum::Int4(value.as_i64().unwrap().try_into().unwrap()),
        Value::Array(_) if oid == TEXTS => array(value),
        Value::Array(fields) => {
            let field = |field: &Value| argument(field[0].as_str().unwrap(), &field[1]).1;
            Datum::Record(fields.iter().map(field).collect())
        }
        other => text::parse(other.as_str().unwrap(), oid.into(), &Context::default()).unwrap(),
    };
    (oid, datum)
}

fn shown(value: &Datum) -> Value {
    match value {
        Datum::Null => Value::Null,
        Datum::Text(text) | Datum::Json(text) => text.as_ref().into(),
        Datum::Bool(value) => value.to_string().into(),
        Datum::Int4(value) => value.to_string().into(),
        Datum::Jsonb(value) => {
            let mut out = String::new();
            write_jsonb(value, &mut out);
            out.into()
        }
        other => panic!("{other:?}"),
    }
}

fn recorded(error: &SqlError) -> Value {
    let or_empty = |text: &Option<String>| text.clone().unwrap_or_default();
    json!({"error": [error.code, error.message, or_empty(&error.detail), or_empty(&error.hint)]})
}

/// The rows that a function, an operator or a set-returning function of this name gives.
fn call(name: &str, types: &[Oid], args: &[Datum]) -> SqlResult<Value> {
    let context = Context::default();
    let is_null = args.iter().any(Datum::is_null);
    if let Some(set) = SETS.iter().find(|set| set.name == name) {
        let rows = (set.call)(&context, args)?.collect::<SqlResult<Vec<_>>>()?;
        assert!(rows.iter().all(|row| row.len() == set.columns.len()));
        return Ok(rows
            .iter()
            .map(|row| row.iter().map(shown).collect::<Value>())
            .collect());
    }
    let takes = |found: &Function| {
        let is_polymorphic = |ty| [Oid::ANY, Oid::ANYARRAY, Oid::ANYELEMENT].contains(ty);
        let mut pairs = types.iter().zip(found.args);
        found.name == name
            && ((found.args.len() - found.defaults.len()..=found.args.len()).contains(&types.len())
                || found.is_variadic && found.args.len() < types.len())
            && pairs.all(|(ty, declared)| ty == declared || is_polymorphic(declared))
    };
    let (call, is_strict) = match FUNCTIONS.iter().find(|found| takes(found)) {
        Some(found) => (found.call, found.is_strict),
        None => {
            let takes = |found: &&Operator| {
                found.symbol == name && [found.left.unwrap(), found.right].as_slice() == types
            };
            (OPERATORS.iter().find(takes).expect(name).call, true)
        }
    };
    let result = if is_null && is_strict {
        Datum::Null
    } else {
        call(&context, args)?
    };
    Ok(json!([[shown(&result)]]))
}

fn unchecked_path(text: &str) -> Datum {
    Datum::Opaque(Oid::JSONPATH, text.as_bytes().into())
}

/// Fails with the calls whose results are not those in the file.
fn compare_calls(file: &str) {
    let mut differences = Vec::new();
    for line in file.lines() {
        let (name, args, expected): (String, Vec<(String, Value)>, Value) =
            serde_json::from_str(line).unwrap();
        let (mut types, mut args): (Vec<_>, Vec<_>) =
            args.iter().map(|(ty, value)| argument(ty, value)).unzip();
        // The files call a path a text, because it may be invalid.
        if name.starts_with("jsonb_path") || ["@?", "@@"].contains(&name.as_str()) {
            (types[1], args[1]) = (
                Oid::JSONPATH,
                args[1].as_text().map_or(Datum::Null, unchecked_path),
            );
        }
        // The binder adds the default of the variables.
        if name.starts_with("jsonb_path") && !name.ends_with("_opr") && args.len() == 2 {
            types.push(Oid::JSONB);
            args.push(argument("jsonb", &"{}".into()).1);
        }
        let result = call(&name, &types, &args).unwrap_or_else(|error| recorded(&error));
        if result != expected {
            differences.push(format!("{line}\n    {result}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn reads_and_changes_as_postgresql_does() {
    compare_calls(include_str!("tests/calls.jsonl"));
}

#[test]
fn builds_as_postgresql_does() {
    compare_calls(include_str!("tests/build.jsonl"));
}

#[test]
fn follows_paths_as_postgresql_does() {
    compare_calls(include_str!("tests/paths.jsonl"));
}

/// The result of an aggregate for rows of arguments.
fn collect(name: &str, types: &[String], rows: &[Vec<Value>]) -> SqlResult<Value> {
    let oids: Vec<Oid> = types.iter().map(|ty| type_named(ty)).collect();
    let aggregate = AGGREGATES.iter().find(|found| found.name == name).unwrap();
    let mut group = (aggregate.begin)(&oids);
    for row in rows {
        let args = types.iter().zip(row).map(|(ty, value)| argument(ty, value).1);
        group.add(&args.collect::<Vec<_>>())?;
    }
    let result = group.result(&Context::default())?;
    Ok(json!([[shown(&result)]]))
}

#[test]
fn aggregates_as_postgresql_does() {
    let mut differences = Vec::new();
    for line in include_str!("tests/groups.jsonl").lines() {
        let (name, types, rows, expected): (String, Vec<String>, Vec<Vec<Value>>, Value) =
            serde_json::from_str(line).unwrap();
        let result = collect(&name, &types, &rows).unwrap_or_else(|error| recorded(&error));
        if result != expected {
            differences.push(format!("{line}\n    {result}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn names_the_columns_of_rows() {
    let names = ["id".into(), "name".into()];
    let values = [Datum::Int4(1), Datum::text("x")];
    let context = Context::default();
    let row = Datum::Record(Record::named(values.into(), names.into()));
    let json = build::record_to_json(&context, &[row]).unwrap();
    assert_eq!(shown(&json), r#"{"id":1,"name":"x"}"#);
}

/// Runs with half of the stack that threads usually have.
fn with_little_stack(run: impl FnOnce() + Send + 'static) {
    let thread = std::thread::Builder::new().stack_size(1 << 20);
    thread.spawn(run).unwrap().join().unwrap();
}

fn query(path: &str, value: &str) -> Result<(), &'static str> {
    let args = [
        argument("jsonb", &value.into()).1,
        unchecked_path(path),
        argument("jsonb", &"{}".into()).1,
    ];
    let result = path::query_array::<false>(&Context::default(), &args);
    result.map(|_| ()).map_err(|error| error.code)
}

#[test]
fn bounds_the_work_of_paths() {
    with_little_stack(|| {
        let deep = format!("{}1{}", "[".repeat(999), "]".repeat(999));
        assert_eq!(query(&format!("${}", "[0]".repeat(100)), &deep), Ok(()));
        assert_eq!(query(&format!("${}", "[*]".repeat(100)), "1"), Ok(()));
        assert_eq!(query("$.** ? (@ == 1)", &deep), Ok(()));
        assert_eq!(query(&format!("1{}", "+1".repeat(5000)), "1"), Ok(()));
        assert_eq!(
            query(&format!("$.a == 1{}", " || $.a == 1".repeat(500)), "1"),
            Ok(())
        );
        let nested = format!("{}1 == 1{}", "(1 == 1 && !(".repeat(249), "))".repeat(249));
        assert_eq!(query(&nested, "1"), Ok(()));
        let nested = format!("{}1{}", "-(1+2*".repeat(499), ")".repeat(499));
        assert_eq!(query(&nested, "1"), Ok(()));
        let nested = format!("${} ? (@ == 1){}", " ? (exists(@".repeat(15), "))".repeat(15));
        assert_eq!(query(&nested, "1"), Ok(()));
        for too_complex in ["(".repeat(500), "-".repeat(100), format!("${}", ".a".repeat(101))] {
            assert_eq!(query(&too_complex, "1"), Err(state::STATEMENT_TOO_COMPLEX));
        }
    });
}

#[test]
fn takes_the_deepest_values() {
    with_little_stack(|| {
        let depth = meridian_sql_types::types::json::MAX_DEPTH;
        let text = format!("{}1{}", r#"{"a":"#.repeat(depth), "}".repeat(depth));
        let value = Value::from(text);
        let (json, jsonb) = (argument("json", &value).1, argument("jsonb", &value).1);
        let path = array(&vec!["a"; depth].into());
        let new = argument("jsonb", &"2".into()).1;
        let context = Context::default();
        let calls: [(Call, Vec<Datum>); 9] = [
            (plain::path::<false>, vec![json.clone(), path.clone()]),
            (plain::strip_nulls, vec![json.clone()]),
            (build::to_jsonb, vec![json]),
            (lookup::path::<false>, vec![jsonb.clone(), path.clone()]),
            (lookup::contains, vec![jsonb.clone(), jsonb.clone()]),
            (lookup::prettified, vec![jsonb.clone()]),
            (change::strip_nulls, vec![jsonb.clone()]),
            (change::set, vec![jsonb.clone(), path.clone(), new]),
            (build::to_json, vec![jsonb.clone()]),
        ];
        for (call, args) in calls {
            assert!(call(&context, &args).is_ok());
        }
        let too_deep: [(Call, Vec<Datum>); 2] = [
            (build::build_jsonb_array, vec![jsonb.clone()]),
            (change::set, vec![jsonb.clone(), path, jsonb]),
        ];
        for (call, args) in too_deep {
            let error = call(&context, &args).unwrap_err();
            assert_eq!(error.code, state::STATEMENT_TOO_COMPLEX);
        }
    });
}
