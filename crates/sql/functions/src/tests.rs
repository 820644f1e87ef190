//! Compares functions with the results that PostgreSQL gives.
//!
//! Each line of the files in `golden` is an expression and its result. `golden/record.py` writes
//! the results. Arguments have explicit types, so no casts are needed here.

use super::{Function, Operator, Rows, aggregates, all, operators, sets};
use meridian_sql_types::{Context, Datum, Oid, SqlResult, types};

/// Reads an expression from left to right.
struct Reader<'a> {
    rest: &'a str,
}

/// A value with its type.
type Argument = (Oid, Datum);

impl<'a> Reader<'a> {
    fn take_while(&mut self, is_wanted: impl Fn(char) -> bool) -> &'a str {
        self.rest = self.rest.trim_start();
        let end = self.rest.find(|next| !is_wanted(next)).unwrap_or(self.rest.len());
        let (word, rest) = self.rest.split_at(end);
        self.rest = rest;
        word
    }

    fn word(&mut self) -> &'a str {
        self.take_while(|next| next.is_alphanumeric() || next == '_')
    }

    fn symbol(&mut self) -> &'a str {
        self.take_while(|next| "+-*/%^|&#~<>=!@".contains(next))
    }

    /// `int4 '5'`, or `NULL::int4`
    fn argument(&mut self) -> Argument {
        let mut name = self.word();
        let is_null = name == "NULL";
        if is_null {
            self.rest = self.rest.strip_prefix("::").unwrap();
            name = self.word();
        }
        let oid = match name.strip_prefix('_') {
            Some(element) => type_named(element).array().unwrap(),
            None => type_named(name),
        };
        if is_null {
            return (oid, Datum::Null);
        }
        self.rest = self.rest.trim_start().strip_prefix('\'').unwrap();
        let mut literal = String::new();
        loop {
            let (part, rest) = self.rest.split_once('\'').unwrap();
            literal += part;
            self.rest = rest;
            match rest.strip_prefix('\'') {
                Some(rest) => {
                    literal.push('\'');
                    self.rest = rest;
                }
                None => break,
            }
        }
        let value = types::text::parse(&literal, oid.into(), &Context::default());
        (oid, value.unwrap_or_else(|error| panic!("{literal}: {error}")))
    }

    fn arguments(&mut self) -> Vec<Argument> {
        let mut arguments = Vec::new();
        while !self.rest.trim_start().starts_with(')') && !self.rest.trim().is_empty() {
            arguments.push(self.argument());
            self.rest = self.rest.trim_start().trim_start_matches(',');
        }
        arguments
    }
}

fn type_named(name: &str) -> Oid {
    let found = types::BUILT_IN.iter().find(|built_in| built_in.name == name);
    found.unwrap_or_else(|| panic!("no type {name}")).oid
}

/// How well a declared type fits a given one; `None` if it does not.
fn fit(declared: Oid, given: Oid) -> Option<usize> {
    let is_array = given.element().is_some();
    match declared {
        _ if declared == given => Some(2),
        Oid::ANY | Oid::ANYELEMENT | Oid::ANYCOMPATIBLE => Some(0),
        Oid::ANYARRAY | Oid::ANYCOMPATIBLEARRAY if is_array => Some(1),
        Oid::ANYNONARRAY if !is_array => Some(1),
        _ => None,
    }
}

fn fit_all(declared: &[Oid], is_variadic: bool, given: &[Oid]) -> Option<usize> {
    if given.len() < declared.len() || !is_variadic && given.len() > declared.len() {
        return None;
    }
    let last = declared.last().copied().unwrap_or_default();
    given
        .iter()
        .enumerate()
        .map(|(index, given)| fit(declared.get(index).copied().unwrap_or(last), *given))
        .sum()
}

fn best<T>(candidates: impl Iterator<Item = T>, fit: impl Fn(&T) -> Option<usize>) -> Option<T> {
    candidates
        .filter_map(|candidate| fit(&candidate).map(|fit| (fit, candidate)))
        .max_by_key(|(fit, _)| *fit)
        .map(|(_, candidate)| candidate)
}

fn show(value: &Datum, declared: Oid) -> String {
    let is_polymorphic = matches!(
        declared,
        Oid::ANYARRAY | Oid::ANYCOMPATIBLEARRAY | Oid::ANYELEMENT | Oid::ANYCOMPATIBLE
    );
    let oid = if is_polymorphic { value.type_of() } else { declared };
    let mut written = String::new();
    if value.is_null() {
        written += "NULL";
    } else {
        types::text::write(value, oid.into(), &Context::default(), &mut written);
    }
    written
}

fn show_rows(rows: Rows, oid: Oid) -> SqlResult<String> {
    let rows: Vec<_> = rows
        .map(|row| row.map(|row| show(&row[0], oid)))
        .collect::<SqlResult<_>>()?;
    Ok(if rows.is_empty() {
        "no rows".to_owned()
    } else {
        rows.join(" ; ")
    })
}

fn call_function(name: &str, types: &[Oid], values: &[Datum]) -> SqlResult<String> {
    let context = Context::default();
    let has_null = values.iter().any(Datum::is_null);
    let named = all().filter(|function| function.name == name);
    let fits = |function: &&Function| fit_all(function.args, function.is_variadic, types);
    if let Some(function) = best(named, fits) {
        if function.is_strict && has_null {
            return Ok("NULL".to_owned());
        }
        return (function.call)(&context, values).map(|value| show(&value, function.result));
    }
    let named = sets().filter(|function| function.name == name);
    let set = best(named, |set| fit_all(set.args, false, types))
        .unwrap_or_else(|| panic!("no function {name}({types:?})"));
    if set.is_strict && has_null {
        return Ok("no rows".to_owned());
    }
    show_rows((set.call)(&context, values)?, set.columns[0].1)
}

fn call_operator(symbol: &str, types: &[Oid], values: &[Datum]) -> SqlResult<String> {
    let fits = |operator: &&Operator| {
        let declared = [operator.left.as_slice(), &[operator.right]].concat();
        fit_all(&declared, false, types)
    };
    let named = operators().filter(|operator| operator.symbol == symbol);
    let operator = best(named, fits).unwrap_or_else(|| panic!("no operator {symbol} {types:?}"));
    if values.iter().any(Datum::is_null) {
        return Ok("NULL".to_owned());
    }
    (operator.call)(&Context::default(), values).map(|value| show(&value, operator.result))
}

/// `sum of _int4 '{1,2}'`: the elements of the arrays are the rows.
fn aggregate(name: &str, arrays: &[Argument]) -> SqlResult<String> {
    let types: Vec<_> = arrays.iter().map(|(oid, _)| oid.element().unwrap()).collect();
    let columns: Vec<_> = arrays
        .iter()
        .map(|(_, array)| match array {
            Datum::Array(array) => array.values.clone(),
            other => panic!("{other:?} is no array"),
        })
        .collect();
    let named = aggregates().filter(|aggregate| aggregate.name == name);
    let aggregate = best(named, |aggregate| fit_all(aggregate.args, false, &types))
        .unwrap_or_else(|| panic!("no aggregate {name}({types:?})"));
    let mut group = (aggregate.begin)(&types);
    for row in 0..columns[0].len() {
        let row: Vec<_> = columns.iter().map(|column| column[row].clone()).collect();
        if !(aggregate.is_strict && row.iter().any(Datum::is_null)) {
            group.add(&row)?;
        }
    }
    group
        .result(&Context::default())
        .map(|value| show(&value, aggregate.result))
}

fn evaluate(expression: &str) -> SqlResult<String> {
    let mut reader = Reader { rest: expression };
    let before = reader.rest;
    let name = reader.word();
    if let Some(arrays) = reader.rest.strip_prefix(" of ") {
        return aggregate(name, &Reader { rest: arrays }.arguments());
    }
    let (symbol, arguments) = if let Some(arguments) = reader.rest.strip_prefix('(') {
        (None, Reader { rest: arguments }.arguments())
    } else if name.is_empty() {
        (Some(reader.symbol()), vec![reader.argument()])
    } else {
        reader.rest = before;
        let left = reader.argument();
        (Some(reader.symbol()), vec![left, reader.argument()])
    };
    let (types, values): (Vec<_>, Vec<_>) = arguments.into_iter().unzip();
    match symbol {
        Some(symbol) => call_operator(symbol, &types, &values),
        None => call_function(name, &types, &values),
    }
}

/// Compares all lines of a file and lists those that differ.
fn check(golden: &str) {
    let lines = golden
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    let mut differences = Vec::new();
    for line in lines {
        let (expression, expected) = line.split_once(" => ").unwrap();
        let found = match evaluate(expression) {
            Ok(value) => value.replace('\n', "\\n"),
            Err(error) => format!("ERROR {} {}", error.code, error.message),
        };
        if found != expected {
            differences.push(format!("{line}\n    found {found}"));
        }
    }
    assert!(
        differences.is_empty(),
        "{} differences:\n{}",
        differences.len(),
        differences.join("\n")
    );
}

/// Values of a type at its limits and where functions change their behaviour.
fn extremes(oid: Oid) -> Vec<Datum> {
    let texts: &[&str] = match oid {
        Oid::BOOL => &["t", "f"],
        Oid::MONEY => &["0", "-92233720368547758.08", "92233720368547758.07"],
        Oid::POINT => &["0,0", "1e308,-1e-308", "NaN,-Infinity"],
        Oid::LSEG | Oid::BOX => &["0,0,0,0", "1,2,-1e308,1e308", "NaN,0,Infinity,1"],
        Oid::LINE => &["{1,0,0}", "{1e308,1e-308,1}", "{NaN,Infinity,0}"],
        Oid::PATH | Oid::POLYGON => &["0,0", "0,0,4,0,0,4", "NaN,0,1,Infinity,-1e308,2"],
        Oid::CIRCLE => &["0,0,0", "1,1,1e308", "NaN,0,Infinity"],
        Oid::INT2 => &["0", "1", "-1", "32767", "-32768"],
        Oid::INT4 => &["0", "1", "-1", "3", "2147483647", "-2147483648"],
        Oid::INT8 => &["0", "1", "-1", "3", "9223372036854775807", "-9223372036854775808"],
        Oid::FLOAT4 => &["0", "-1.5", "3.4e38", "1e-45", "NaN", "Infinity", "-Infinity"],
        Oid::FLOAT8 => &[
            "0",
            "-1.5",
            "0.5",
            "1.7e308",
            "5e-324",
            "NaN",
            "Infinity",
            "-Infinity",
        ],
        Oid::NUMERIC => &[
            "0",
            "0.000",
            "-1",
            "1.5",
            "1e200",
            "-1e-200",
            "99.99",
            "NaN",
            "Infinity",
            "-Infinity",
        ],
        Oid::BYTEA => &["", "\\x00ff", "abc"],
        Oid::LTREE => &["", "a", "a.\u{e9}_b.c"],
        Oid::LQUERY => &["*", "!a{0}", "*{65535}._%@*|b"],
        Oid::LTXTQUERY => &["a", "!(a | _%) & b*"],
        Oid::MACADDR8 => &["000000000000", "ffffffffffffffff"],
        Oid::XML => &["", "a", "<?xml version='1.1'?><a b='c'>\u{e9}<a/></a>"],
        Oid::TIMESTAMP | Oid::TIMESTAMPTZ => &["2000-01-31", "infinity", "-infinity"],
        Oid::INTERVAL => &["0", "1 day", "-178000000 years", "178000000 years"],
        Oid::TEXT | Oid::NAME | Oid::BPCHAR => &[
            "",
            "a",
            "\u{e9}\u{65e5} %_\\",
            "(a|b*)+?",
            "[",
            "9,999.99S",
            "FM0",
            "utf8",
            "%1$s",
            "\\1\\",
        ],
        _ => &[],
    };
    let parse = |text: &&str| types::text::parse(text, oid.into(), &Context::default()).unwrap();
    texts.iter().map(parse).collect()
}

/// Values for a declared type. Polymorphic types stand for integers.
fn arguments_for(declared: Oid) -> Vec<Datum> {
    let array = |literals: &[&str], oid: Oid| -> Vec<Datum> {
        let parse = |text: &&str| types::text::parse(text, oid.into(), &Context::default()).unwrap();
        literals.iter().map(parse).collect()
    };
    match declared {
        Oid::ANY | Oid::ANYELEMENT | Oid::ANYCOMPATIBLE | Oid::ANYNONARRAY => extremes(Oid::INT4),
        Oid::ANYARRAY | Oid::ANYCOMPATIBLEARRAY => array(
            &["{}", "{1,NULL}", "{{1,2},{3,4}}", "[2147483646:2147483647]={1,2}"],
            Oid(1007),
        ),
        _ if declared.element() == Some(Oid::INT4) => {
            array(&["{}", "{2}", "{-1,2147483647}", "{2,NULL}"], declared)
        }
        _ => extremes(declared),
    }
}

/// Calls with pseudo-random combinations of arguments, which are the same in every run.
fn combinations(declared: &[Oid], with_null: bool, mut call: impl FnMut(&[Datum])) {
    let mut candidates: Vec<_> = declared.iter().map(|oid| arguments_for(*oid)).collect();
    if candidates.iter().any(Vec::is_empty) {
        return;
    }
    if with_null {
        candidates.iter_mut().for_each(|values| values.push(Datum::Null));
    }
    let mut state = 1_usize;
    for _ in 0..60 {
        let arguments = candidates.iter().map(|values| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            values[(state >> 33) % values.len()].clone()
        });
        call(&arguments.collect::<Vec<_>>());
    }
}

#[test]
fn no_arguments_make_functions_panic() {
    let context = Context::default();
    for function in all() {
        combinations(function.args, !function.is_strict, |args| {
            let _ = (function.call)(&context, args);
        });
    }
    for operator in operators() {
        let declared = [operator.left.as_slice(), &[operator.right]].concat();
        combinations(&declared, false, |args| {
            let _ = (operator.call)(&context, args);
        });
    }
    for set in sets() {
        combinations(set.args, false, |args| {
            if let Ok(rows) = (set.call)(&context, args) {
                rows.take(10).for_each(drop);
            }
        });
    }
    for aggregate in aggregates() {
        let mut group = (aggregate.begin)(aggregate.args);
        combinations(aggregate.args, !aggregate.is_strict, |args| {
            let _ = group.add(args);
            let _ = group.result(&context);
        });
    }
}

macro_rules! golden {
    ($($name:ident)*) => {
        mod golden {
            $(#[test]
            fn $name() {
                super::check(include_str!(concat!("golden/", stringify!($name), ".txt")));
            })*
        }
    };
}

golden! { arithmetic math degrees strings regex arrays aggregates numbers }
