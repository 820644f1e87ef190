//! Functions, operators and aggregates of json and jsonb.
//!
//! | module | purpose |
//! |---|---|
//! | `plain` | reading json, which is kept as text |
//! | `lookup` | reading jsonb |
//! | `change` | changing jsonb |
//! | `build` | JSON of other values |
//! | `collect` | aggregates |
//! | `path` | jsonpath |
//! | [`sql`] | the constructors and predicates of SQL/JSON |

mod args;
pub(crate) mod build;
mod change;
mod collect;
mod lookup;
mod path;
mod plain;
pub mod sql;
#[cfg(test)]
mod tests;

pub use self::path::check_patterns;
use super::{Aggregate, Call, Function, Operator, SetFunction, Volatility};
use meridian_sql_types::Oid;

const BOOL: Oid = Oid::BOOL;
const INT4: Oid = Oid::INT4;
const JSON: Oid = Oid::JSON;
const JSONB: Oid = Oid::JSONB;
const TEXT: Oid = Oid::TEXT;
const TEXTS: Oid = Oid(1009);

/// The index of an element in an array. Negative numbers count from its end.
fn array_index(index: i64, length: usize) -> Option<usize> {
    let length = i64::try_from(length).ok()?;
    let index = if index < 0 { index + length } else { index };
    usize::try_from(index).ok().filter(|_| index < length)
}

/// The number that a step of a path is, if it is one.
fn step_index(step: &str) -> Option<i64> {
    let digits = step.trim_start_matches([' ', '\t', '\n', '\u{b}', '\u{c}', '\r']);
    digits.parse::<i32>().ok().map(i64::from)
}

/// A stable function, whose result depends on settings, such as the time zone.
const fn stable(name: &'static str, args: &'static [Oid], result: Oid, call: Call) -> Function {
    Function::new(name, args, result, call).volatility(Volatility::Stable)
}

const SET_NAMES: &[&str] = &[
    "jsonb_in",
    "path",
    "replacement",
    "create_if_missing",
    "null_value_treatment",
];
const PATH_ARGS: &[Oid] = &[JSONB, Oid::JSONPATH, JSONB, BOOL];
const PATH_NAMES: &[&str] = &["target", "path", "vars", "silent"];
const PATH_DEFAULTS: &[&str] = &["{}", "false"];

const fn with_path(name: &'static str, result: Oid, call: Call) -> Function {
    Function::new(name, PATH_ARGS, result, call).named(PATH_NAMES, PATH_DEFAULTS)
}

/// `value[a][b]`, with the subscripts as texts.
pub static SUBSCRIPT: Function =
    Function::new("jsonb_subscript", &[JSONB, TEXT], JSONB, lookup::path::<false>).variadic();

/// `SET value[a][b] = new`. Takes the value, the new part, and the subscripts as texts or integers.
pub static ASSIGN: Function = Function::new("jsonb_assign", &[JSONB, JSONB, Oid::ANY], JSONB, change::assign)
    .variadic()
    .with_nulls();

/// Scalar functions.
pub const FUNCTIONS: &[Function] = &[
    Function::new("json_typeof", &[JSON], TEXT, plain::type_name),
    Function::new("json_array_length", &[JSON], INT4, plain::array_length),
    Function::new("json_extract_path", &[JSON, TEXT], JSON, plain::path::<false>).variadic(),
    Function::new("json_extract_path_text", &[JSON, TEXT], TEXT, plain::path::<true>).variadic(),
    Function::new("json_strip_nulls", &[JSON], JSON, plain::strip_nulls),
    Function::new("json_object", &[TEXTS], JSON, build::object_of_texts),
    Function::new("json_object", &[TEXTS, TEXTS], JSON, build::object_of_texts),
    Function::new("jsonb_typeof", &[JSONB], TEXT, lookup::type_name),
    Function::new("jsonb_array_length", &[JSONB], INT4, lookup::array_length),
    Function::new("jsonb_extract_path", &[JSONB, TEXT], JSONB, lookup::path::<false>).variadic(),
    Function::new(
        "jsonb_extract_path_text",
        &[JSONB, TEXT],
        TEXT,
        lookup::path::<true>,
    )
    .variadic(),
    Function::new("jsonb_pretty", &[JSONB], TEXT, lookup::prettified),
    Function::new("jsonb_strip_nulls", &[JSONB], JSONB, change::strip_nulls),
    Function::new("jsonb_object", &[TEXTS], JSONB, build::jsonb_object_of_texts),
    Function::new(
        "jsonb_object",
        &[TEXTS, TEXTS],
        JSONB,
        build::jsonb_object_of_texts,
    ),
    Function::new("jsonb_set", &[JSONB, TEXTS, JSONB, BOOL], JSONB, change::set).named(SET_NAMES, &["true"]),
    Function::new(
        "jsonb_set_lax",
        &[JSONB, TEXTS, JSONB, BOOL, TEXT],
        JSONB,
        change::set_lax,
    )
    .named(SET_NAMES, &["true", "use_json_null"])
    .with_nulls(),
    Function::new(
        "jsonb_insert",
        &[JSONB, TEXTS, JSONB, BOOL],
        JSONB,
        change::insert,
    )
    .named(&["jsonb_in", "path", "replacement", "insert_after"], &["false"]),
    with_path("jsonb_path_exists", BOOL, path::exists::<false>),
    with_path("jsonb_path_exists_tz", BOOL, path::exists::<true>).volatility(Volatility::Stable),
    with_path("jsonb_path_match", BOOL, path::matches::<false>),
    with_path("jsonb_path_match_tz", BOOL, path::matches::<true>).volatility(Volatility::Stable),
    with_path("jsonb_path_query_array", JSONB, path::query_array::<false>),
    with_path("jsonb_path_query_array_tz", JSONB, path::query_array::<true>).volatility(Volatility::Stable),
    with_path("jsonb_path_query_first", JSONB, path::query_first::<false>),
    with_path("jsonb_path_query_first_tz", JSONB, path::query_first::<true>).volatility(Volatility::Stable),
    // The functions behind the operators. Clients whose placeholder is a question mark call them.
    Function::new("json_object_field", &[JSON, TEXT], JSON, plain::field::<false>),
    Function::new(
        "json_object_field_text",
        &[JSON, TEXT],
        TEXT,
        plain::field::<true>,
    ),
    Function::new("json_array_element", &[JSON, INT4], JSON, plain::element::<false>),
    Function::new(
        "json_array_element_text",
        &[JSON, INT4],
        TEXT,
        plain::element::<true>,
    ),
    Function::new(
        "jsonb_object_field",
        &[JSONB, TEXT],
        JSONB,
        lookup::field::<false>,
    ),
    Function::new(
        "jsonb_object_field_text",
        &[JSONB, TEXT],
        TEXT,
        lookup::field::<true>,
    ),
    Function::new(
        "jsonb_array_element",
        &[JSONB, INT4],
        JSONB,
        lookup::element::<false>,
    ),
    Function::new(
        "jsonb_array_element_text",
        &[JSONB, INT4],
        TEXT,
        lookup::element::<true>,
    ),
    Function::new("jsonb_contains", &[JSONB, JSONB], BOOL, lookup::contains),
    Function::new("jsonb_contained", &[JSONB, JSONB], BOOL, lookup::is_contained),
    Function::new("jsonb_exists", &[JSONB, TEXT], BOOL, lookup::exists),
    Function::new("jsonb_exists_any", &[JSONB, TEXTS], BOOL, lookup::exists_any),
    Function::new("jsonb_exists_all", &[JSONB, TEXTS], BOOL, lookup::exists_all),
    Function::new("jsonb_concat", &[JSONB, JSONB], JSONB, change::concatenate),
    Function::new("jsonb_delete", &[JSONB, TEXT], JSONB, change::delete_key),
    Function::new("jsonb_delete", &[JSONB, INT4], JSONB, change::delete_element),
    Function::new("jsonb_delete", &[JSONB, TEXTS], JSONB, change::delete_keys),
    Function::new("jsonb_delete_path", &[JSONB, TEXTS], JSONB, change::delete_path),
    Function::new(
        "jsonb_path_exists_opr",
        &[JSONB, Oid::JSONPATH],
        BOOL,
        path::exists::<false>,
    ),
    Function::new(
        "jsonb_path_match_opr",
        &[JSONB, Oid::JSONPATH],
        BOOL,
        path::matches::<false>,
    ),
    stable("to_json", &[Oid::ANYELEMENT], JSON, build::to_json),
    stable("to_jsonb", &[Oid::ANYELEMENT], JSONB, build::to_jsonb),
    stable("array_to_json", &[Oid::ANYARRAY], JSON, build::array_to_json),
    stable(
        "array_to_json",
        &[Oid::ANYARRAY, BOOL],
        JSON,
        build::array_to_json,
    ),
    stable("row_to_json", &[Oid::RECORD], JSON, build::record_to_json),
    stable("row_to_json", &[Oid::RECORD, BOOL], JSON, build::record_to_json),
    stable("json_build_array", &[], JSON, build::build_array),
    stable("json_build_array", &[Oid::ANY], JSON, build::build_array)
        .variadic()
        .with_nulls(),
    stable("json_build_object", &[], JSON, build::build_object),
    stable("json_build_object", &[Oid::ANY], JSON, build::build_object)
        .variadic()
        .with_nulls(),
    stable("jsonb_build_array", &[], JSONB, build::build_jsonb_array),
    stable("jsonb_build_array", &[Oid::ANY], JSONB, build::build_jsonb_array)
        .variadic()
        .with_nulls(),
    stable("jsonb_build_object", &[], JSONB, build::build_jsonb_object),
    stable(
        "jsonb_build_object",
        &[Oid::ANY],
        JSONB,
        build::build_jsonb_object,
    )
    .variadic()
    .with_nulls(),
];

const fn operator(left: Oid, symbol: &'static str, right: Oid, result: Oid, call: Call) -> Operator {
    Operator::binary(symbol, left, right, result, call)
}

/// Operators.
pub const OPERATORS: &[Operator] = &[
    operator(JSON, "->", TEXT, JSON, plain::field::<false>),
    operator(JSON, "->", INT4, JSON, plain::element::<false>),
    operator(JSON, "->>", TEXT, TEXT, plain::field::<true>),
    operator(JSON, "->>", INT4, TEXT, plain::element::<true>),
    operator(JSON, "#>", TEXTS, JSON, plain::path::<false>),
    operator(JSON, "#>>", TEXTS, TEXT, plain::path::<true>),
    operator(JSONB, "->", TEXT, JSONB, lookup::field::<false>),
    operator(JSONB, "->", INT4, JSONB, lookup::element::<false>),
    operator(JSONB, "->>", TEXT, TEXT, lookup::field::<true>),
    operator(JSONB, "->>", INT4, TEXT, lookup::element::<true>),
    operator(JSONB, "#>", TEXTS, JSONB, lookup::path::<false>),
    operator(JSONB, "#>>", TEXTS, TEXT, lookup::path::<true>),
    operator(JSONB, "@>", JSONB, BOOL, lookup::contains),
    operator(JSONB, "<@", JSONB, BOOL, lookup::is_contained),
    operator(JSONB, "?", TEXT, BOOL, lookup::exists),
    operator(JSONB, "?|", TEXTS, BOOL, lookup::exists_any),
    operator(JSONB, "?&", TEXTS, BOOL, lookup::exists_all),
    operator(JSONB, "||", JSONB, JSONB, change::concatenate),
    operator(JSONB, "-", TEXT, JSONB, change::delete_key),
    operator(JSONB, "-", TEXTS, JSONB, change::delete_keys),
    operator(JSONB, "-", INT4, JSONB, change::delete_element),
    operator(JSONB, "#-", TEXTS, JSONB, change::delete_path),
    operator(JSONB, "@?", Oid::JSONPATH, BOOL, path::exists::<false>),
    operator(JSONB, "@@", Oid::JSONPATH, BOOL, path::matches::<false>),
];

/// Set-returning functions.
#[rustfmt::skip]
pub const SETS: &[SetFunction] = &[
    SetFunction::new("json_object_keys", &[JSON], &[("", TEXT)], plain::keys),
    SetFunction::new("json_each", &[JSON], &[("key", TEXT), ("value", JSON)], plain::each::<false>),
    SetFunction::new("json_each_text", &[JSON], &[("key", TEXT), ("value", TEXT)], plain::each::<true>),
    SetFunction::new("json_array_elements", &[JSON], &[("value", JSON)], plain::elements::<false>),
    SetFunction::new("json_array_elements_text", &[JSON], &[("value", TEXT)], plain::elements::<true>),
    SetFunction::new("jsonb_object_keys", &[JSONB], &[("", TEXT)], lookup::keys),
    SetFunction::new("jsonb_each", &[JSONB], &[("key", TEXT), ("value", JSONB)], lookup::each::<false>),
    SetFunction::new("jsonb_each_text", &[JSONB], &[("key", TEXT), ("value", TEXT)], lookup::each::<true>),
    SetFunction::new("jsonb_array_elements", &[JSONB], &[("value", JSONB)], lookup::elements::<false>),
    SetFunction::new("jsonb_array_elements_text", &[JSONB], &[("value", TEXT)], lookup::elements::<true>),
    SetFunction::new("jsonb_path_query", PATH_ARGS, &[("", JSONB)], path::query::<false>).named(PATH_NAMES, PATH_DEFAULTS),
    SetFunction::new("jsonb_path_query_tz", PATH_ARGS, &[("", JSONB)], path::query::<true>).named(PATH_NAMES, PATH_DEFAULTS),
];

/// Aggregates.
#[rustfmt::skip]
pub const AGGREGATES: &[Aggregate] = &[
    Aggregate { name: "json_agg", args: &[Oid::ANYELEMENT], result: JSON, is_strict: false, begin: |types| collect::values(types, false) },
    Aggregate { name: "jsonb_agg", args: &[Oid::ANYELEMENT], result: JSONB, is_strict: false, begin: |types| collect::values(types, true) },
    Aggregate { name: "json_object_agg", args: &[Oid::ANY, Oid::ANY], result: JSON, is_strict: false, begin: |types| collect::pairs(types, false) },
    Aggregate { name: "jsonb_object_agg", args: &[Oid::ANY, Oid::ANY], result: JSONB, is_strict: false, begin: |types| collect::pairs(types, true) },
];
