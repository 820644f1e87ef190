//! Compares with what PostgreSQL answered. `golden/record.py` says how the recordings are made.

use jiff::tz::TimeZone;
use proptest::prelude::*;

use super::{FUNCTIONS, OPERATORS, format, scan};
use meridian_sql_types::types::datetime::calendar::DAY;
use meridian_sql_types::types::datetime::zone::{abbreviation_at, for_session};
use meridian_sql_types::types::datetime::{cast, parse, round_to};
use meridian_sql_types::types::text::write;
use meridian_sql_types::value::Interval;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult, Type};

/// A type as SQL names it, with its modifier.
fn ty(name: &str) -> Type {
    let (base, precision) = match name.split_once('(') {
        Some((base, rest)) => (base, rest.trim_end_matches(')').parse().unwrap()),
        None => (name, -1),
    };
    let oid = match base {
        "time" => Oid::TIME,
        "timetz" => Oid::TIMETZ,
        "date" => Oid::DATE,
        "timestamp" => Oid::TIMESTAMP,
        "timestamptz" => Oid::TIMESTAMPTZ,
        "text" => Oid::TEXT,
        "int" => Oid::INT4,
        "float8" => Oid::FLOAT8,
        _ => Oid::INTERVAL,
    };
    let Some(fields) = base.strip_prefix("interval ") else {
        return Type {
            oid,
            modifier: precision,
        };
    };
    let units = ["month", "year", "day", "hour", "minute", "second"];
    let bits = [1, 2, 3, 10, 11, 12];
    let order = [1, 0, 2, 3, 4, 5];
    let position = |unit: &str| order.iter().position(|&index| units[index] == unit).unwrap();
    let (first, last) = fields.split_once(" to ").unwrap_or((fields, fields));
    let range: i32 = (position(first)..=position(last))
        .map(|index| 1 << bits[order[index]])
        .sum();
    let precision = if precision < 0 { 0xffff } else { precision };
    Type {
        oid,
        modifier: range << 16 | precision,
    }
}

fn argument(text: &str, context: &Context) -> SqlResult<(Oid, Datum)> {
    let (name, text) = text.split_once(':').unwrap();
    let ty = ty(name);
    let value = match ty.oid {
        _ if text == "NULL" => Datum::Null,
        Oid::TEXT => Datum::text(text),
        Oid::INT4 => Datum::Int4(text.parse().unwrap()),
        Oid::FLOAT8 => Datum::Float8(text.parse().unwrap()),
        _ => parse(text, ty, context)?,
    };
    Ok((ty.oid, value))
}

fn evaluate(operation: &str, arguments: &[&str], context: &Context) -> SqlResult<Datum> {
    let arguments: SqlResult<Vec<_>> = arguments.iter().map(|text| argument(text, context)).collect();
    let (types, values): (Vec<Oid>, Vec<Datum>) = arguments?.into_iter().unzip();
    if operation == "in" {
        return Ok(values[0].clone());
    }
    if let Some(to) = operation.strip_prefix("cast ") {
        return cast(&values[0], ty(to).oid, context).unwrap();
    }
    let function = FUNCTIONS
        .iter()
        .find(|function| {
            function.name == operation
                && function.args.starts_with(&types)
                && function.args.len() <= types.len() + function.defaults.len()
        })
        .map(|function| (function.call, function.is_strict));
    let operator = OPERATORS
        .iter()
        .find(|operator| {
            let args: Vec<Oid> = operator.left.into_iter().chain([operator.right]).collect();
            operator.symbol == operation && args == types
        })
        .map(|operator| (operator.call, true));
    let missing = || SqlError::internal(format!("no {operation} of {types:?}"));
    let (call, is_strict) = function.or(operator).ok_or_else(missing)?;
    if is_strict && values.iter().any(Datum::is_null) {
        return Ok(Datum::Null);
    }
    call(context, &values)
}

fn show(value: &Datum, context: &Context) -> String {
    let mut text = String::new();
    match value {
        Datum::Null => text.push_str("NULL"),
        Datum::Bool(value) => text = value.to_string(),
        _ => write(value, value.type_of().into(), context, &mut text),
    }
    text
}

fn check(recording: &str) {
    let (mut count, mut wrong) = (0, Vec::new());
    for line in recording.lines() {
        let fields: Vec<&str> = line.split('\t').collect();
        let [zone, operation, arguments @ .., expected] = fields.as_slice() else {
            panic!("not a case: {line}");
        };
        let context = Context {
            time_zone: TimeZone::get(zone).unwrap(),
            time_zone_name: (*zone).to_owned(),
            // 2026-01-01
            transaction_time: 820_540_800_000_000,
            ..Context::default()
        };
        let found = match evaluate(operation, arguments, &context) {
            Ok(value) => show(&value, &context),
            Err(error) => format!("!{} {}", error.code, error.message),
        };
        count += 1;
        if found != *expected {
            wrong.push(format!("{line}\n    found {found}"));
        }
    }
    assert!(
        wrong.is_empty(),
        "{} of {count} differ:\n{}",
        wrong.len(),
        wrong.join("\n")
    );
}

#[test]
fn infinite_intervals_match_postgres() {
    check(include_str!("golden/infinite.recorded"));
}

#[test]
fn text_forms_match_postgres() {
    check(include_str!("golden/text.recorded"));
}

#[test]
fn parts_match_postgres() {
    check(include_str!("golden/parts.recorded"));
}

#[test]
fn truncation_matches_postgres() {
    check(include_str!("golden/truncate.recorded"));
}

#[test]
fn arithmetic_matches_postgres() {
    check(include_str!("golden/arithmetic.recorded"));
}

#[test]
fn constructors_and_conversions_match_postgres() {
    check(include_str!("golden/make.recorded"));
}

#[test]
fn formatting_matches_postgres() {
    check(include_str!("golden/format.recorded"));
}

#[test]
fn scanning_by_template_matches_postgres() {
    check(include_str!("golden/scan.recorded"));
}

#[test]
fn random_cases_match_postgres() {
    check(include_str!("golden/random.recorded"));
}

/// A session in Berlin at 2021-03-28 00:30:00.5 UTC, half an hour before summer time begins.
fn berlin() -> Context {
    let (time_zone, time_zone_name) = for_session("europe/berlin").unwrap();
    Context {
        time_zone,
        time_zone_name,
        transaction_time: 670_206_600_500_000,
        statement_time: 670_210_200_500_000,
        ..Context::default()
    }
}

#[test]
fn present_time_is_that_of_the_transaction() {
    let context = berlin();
    let cases = [
        ("timestamptz:now", "2021-03-28 01:30:00.5+01"),
        ("timestamp:now", "2021-03-28 01:30:00.5"),
        ("date:now", "2021-03-28"),
        ("time:now", "01:30:00.5"),
        ("timetz:now", "01:30:00.5+01"),
        ("timestamptz:today", "2021-03-28 00:00:00+01"),
        ("timestamptz:tomorrow", "2021-03-29 00:00:00+02"),
        ("timestamptz:yesterday 10:20", "2021-03-27 10:20:00+01"),
        ("date:tomorrow", "2021-03-29"),
        ("timetz:12:00", "12:00:00+02"),
        ("timetz:12:00 MSK", "12:00:00+03"),
    ];
    for (text, expected) in cases {
        assert_eq!(
            show(&argument(text, &context).unwrap().1, &context),
            expected,
            "{text}"
        );
    }
    let call = |name, arguments: &[&str]| show(&evaluate(name, arguments, &context).unwrap(), &context);
    assert_eq!(call("now", &[]), "2021-03-28 01:30:00.5+01");
    assert_eq!(call("statement_timestamp", &[]), "2021-03-28 03:30:00.5+02");
    assert_eq!(call("timeofday", &[]), "Sun Mar 28 03:30:00.500000 2021 CEST");
    assert_eq!(call("age", &["timestamp:2020-02-29"]), "1 year 28 days");
    assert_eq!(call("age", &["timestamptz:2021-03-29"]), "-1 days");
    assert_eq!(call("cast timetz", &["time:12:00"]), "12:00:00+02");
}

#[test]
fn sessions_name_their_time_zone_as_postgres_does() {
    let cases = [
        ("2", "<+02>-02", "+02"),
        ("-3.5", "<-03:30>+03:30", "-03:30"),
        ("1e1", "<+10>-10", "+10"),
        ("europe/berlin", "Europe/Berlin", "CET"),
        ("est5edt", "EST5EDT", "EST"),
        ("etc/utc", "Etc/UTC", "UTC"),
        ("utc", "UTC", "UTC"),
        ("foo5", "FOO5", "FOO"),
        ("GMT+3", "GMT+3", "GMT"),
        ("<+03>-3", "<+03>-3", "+03"),
    ];
    for (value, name, abbreviation) in cases {
        let (zone, found) = for_session(value).unwrap();
        assert_eq!(
            (found.as_str(), abbreviation_at(&zone, 0).as_str()),
            (name, abbreviation)
        );
    }
    for value in ["PST", "200", "", "interval 3", "foo"] {
        let message = format!("invalid value for parameter \"TimeZone\": \"{value}\"");
        assert_eq!(for_session(value).unwrap_err().message, message);
    }
}

#[test]
fn modifiers_apply_to_intervals() {
    let context = Context::default();
    let value = parse("1 day 2:03:04.5678", Oid::INTERVAL.into(), &context).unwrap();
    let rounded = |name| show(&round_to(value.clone(), ty(name).modifier), &context);
    assert_eq!(rounded("interval day to hour"), "1 day 02:00:00");
    assert_eq!(rounded("interval(2)"), "1 day 02:03:04.57");
    assert_eq!(rounded("interval second(1)"), "1 day 02:03:04.6");
    assert_eq!(
        show(&round_to(value.clone(), -1), &context),
        "1 day 02:03:04.5678"
    );
}

/// Values at the ends of a type, and texts that functions take.
fn extremes(oid: Oid) -> Vec<Datum> {
    let interval = |months, days, micros| Datum::Interval(Interval { months, days, micros });
    let (first, last) = (-211_813_488_000_000_000, 9_223_371_331_199_999_999);
    let timestamps = [i64::MIN, first, 0, last, i64::MAX];
    let texts = [
        "year",
        "epoch",
        "julian",
        "week",
        "millennium",
        "Asia/Kolkata",
        "MSK",
        "+15:59:59",
        "2147483647",
        "-2147483648 BC",
        "99999999999999999999,999",
        "Y,YYY BC",
        "YYYY DDD",
        "CC YY AD",
        "IYYY IW ID",
        "J",
        "SSSS US",
        "IYYYTH RM FMMonth Day HH12 OF",
        "",
    ];
    match oid {
        Oid::INT4 => [i32::MIN, -1, 0, 1, 12, i32::MAX].map(Datum::Int4).into(),
        Oid::FLOAT8 => [
            f64::NAN,
            f64::INFINITY,
            -1e300,
            -1.5,
            0.0,
            1e-300,
            59.0,
            9.2e12,
            1e300,
        ]
        .map(Datum::Float8)
        .into(),
        Oid::DATE => [i32::MIN, -2_451_545, 0, 106_751_982, 2_145_031_948, i32::MAX]
            .map(Datum::Date)
            .into(),
        Oid::TIME => [0, 1, DAY].map(Datum::Time).into(),
        Oid::TIMETZ => [(0, -57_599), (DAY, 57_599)]
            .map(|(time, west)| Datum::TimeTz(time, west))
            .into(),
        Oid::TIMESTAMP => timestamps.map(Datum::Timestamp).into(),
        Oid::TIMESTAMPTZ => timestamps.map(Datum::TimestampTz).into(),
        Oid::INTERVAL => vec![
            interval(i32::MIN, i32::MIN, i64::MIN),
            interval(i32::MAX, i32::MAX, i64::MAX),
            interval(0, 0, i64::MIN),
            interval(0, 0, i64::MAX),
            interval(0, i32::MIN, 0),
            interval(-1, 0, 1),
        ],
        _ => texts.map(Datum::text).into(),
    }
}

#[test]
fn extreme_values_never_panic() {
    let context = berlin();
    let functions = FUNCTIONS
        .iter()
        .map(|function| (function.args.to_vec(), function.call));
    let operators = OPERATORS.iter().map(|operator| {
        (
            operator.left.into_iter().chain([operator.right]).collect(),
            operator.call,
        )
    });
    for (types, call) in functions.chain(operators) {
        let pools: Vec<Vec<Datum>> = types.into_iter().map(extremes).collect();
        let count: usize = pools.iter().map(Vec::len).product();
        // Up to 2,000 combinations, spread evenly.
        for combination in (0..count).step_by(count / 2_000 + 1) {
            let mut rest = combination;
            let pick = |pool: &Vec<Datum>| {
                let value = pool[rest % pool.len()].clone();
                rest /= pool.len();
                value
            };
            let args: Vec<Datum> = pools.iter().map(pick).collect();
            if let Ok(value) = call(&context, &args) {
                show(&value, &context);
            }
        }
    }
}

proptest! {
    #[test]
    fn no_text_makes_functions_panic(text in "[ -~é]{0,24}", template in "([A-Za-z]{1,4}[ -/]?){0,5}") {
        let context = Context::default();
        let args = [Datum::text(text.as_str()), Datum::text(template.as_str())];
        for oid in [Oid::DATE, Oid::TIME, Oid::TIMETZ, Oid::TIMESTAMP, Oid::TIMESTAMPTZ, Oid::INTERVAL] {
            if let Ok(value) = parse(&text, oid.into(), &context) {
                let _ = format::to_char(&context, &[value, args[1].clone()]);
            }
        }
        let _ = scan::to_timestamp(&context, &args);
    }

    #[test]
    fn written_values_are_read_back(
        micros in -211_813_488_000_000_000_i64..9_223_371_331_200_000_000,
        interval in (-2_000_000_000_i32..2_000_000_000, any::<i32>(), -i64::MAX..=i64::MAX),
    ) {
        let context = Context { time_zone: TimeZone::get("Asia/Kolkata").unwrap(), ..Context::default() };
        let (months, days, time) = interval;
        for value in [
            Datum::Timestamp(micros),
            Datum::TimestampTz(micros),
            Datum::Date((micros / DAY) as i32),
            Datum::Time(micros.rem_euclid(DAY)),
            Datum::Interval(Interval { months, days, micros: time }),
        ] {
            let text = show(&value, &context);
            let read = parse(&text, value.type_of().into(), &context);
            prop_assert_eq!(format!("{:?}", read), format!("{:?}", Ok::<_, SqlError>(value)));
        }
    }
}
