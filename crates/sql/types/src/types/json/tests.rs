//! Compares with what PostgreSQL 15 printed.

use std::hash::DefaultHasher;

use serde_json::Value;

use super::*;

/// What the record in the file says about an error: its code, message and detail.
fn recorded(error: &SqlError) -> Value {
    let detail = error.detail.clone().unwrap_or_default();
    serde_json::json!([error.code, error.message, detail])
}

fn written(value: &Json) -> String {
    let mut out = String::new();
    write_jsonb(value, &mut out);
    out
}

#[test]
fn reads_and_writes_as_postgresql_does() {
    let mut differences = Vec::new();
    for line in include_str!("tests/input.jsonl").lines() {
        let case: Value = serde_json::from_str(line).unwrap();
        let input = case["input"].as_str().unwrap();
        let json = parse_json(input).map_or_else(|error| recorded(&error), |_| Value::Null);
        let jsonb = parse(input).map_or_else(|error| recorded(&error), |value| written(&value).into());
        if json != case["json"] || jsonb != case["jsonb"] {
            differences.push(format!("{line}\n    {json}\n    {jsonb}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn sorts_as_postgresql_does() {
    let lines = include_str!("tests/order.jsonl").lines();
    let values: Vec<(i64, Json)> = lines
        .map(|line| serde_json::from_str::<(i64, String)>(line).unwrap())
        .map(|(rank, text)| (rank, parse(&text).unwrap()))
        .collect();
    let hashed = |value| {
        let mut hasher = DefaultHasher::new();
        hash(value, &mut hasher);
        hasher.finish()
    };
    for (rank_a, a) in &values {
        for (rank_b, b) in &values {
            assert_eq!(compare(a, b), rank_a.cmp(rank_b), "{} {}", written(a), written(b));
            assert_eq!(hashed(a) == hashed(b), rank_a == rank_b);
        }
    }
}

#[test]
fn bounds_the_depth() {
    let nested = |depth| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
    assert!(parse_jsonb(&nested(MAX_DEPTH)).is_ok());
    for depth in [MAX_DEPTH + 1, 1_000_000] {
        let text = nested(depth);
        assert_eq!(parse_json(&text).unwrap_err().code, state::STATEMENT_TOO_COMPLEX);
        assert_eq!(parse_jsonb(&text).unwrap_err().code, state::STATEMENT_TOO_COMPLEX);
    }
    let deepest = parse(&nested(MAX_DEPTH)).unwrap();
    assert_eq!(compare(&deepest, &deepest), Ordering::Equal);
    assert!(datum(deepest.clone()).is_ok());
    assert!(datum(Json::Array(vec![deepest])).is_err());
}

#[test]
fn bounds_the_digits_of_numbers() {
    // PostgreSQL takes 1e131071 and 1e-16383, and refuses the next.
    assert!(parse("1e131071").is_ok());
    assert_eq!(written(&parse("1e-16383").unwrap()).len(), 16_385);
    for text in ["1e131072", "1e-16384", "10e131071"] {
        assert_eq!(parse(text).unwrap_err().code, state::NUMERIC_VALUE_OUT_OF_RANGE);
    }
    let many = format!("[{}1]", "1e131071,".repeat(1000));
    assert_eq!(parse(&many).unwrap_err().code, state::PROGRAM_LIMIT_EXCEEDED);
    assert!(parse(&format!("[{}1]", "1.7976931348623157e308,".repeat(20_000))).is_ok());
}
