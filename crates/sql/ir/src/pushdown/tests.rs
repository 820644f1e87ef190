use meridian_sql_types::encoding::row;

use super::*;

/// `SELECT b, count(*), sum(a) WHERE a > 1 GROUP BY b`, in the first format of programs.
const GROUPS: &str = r#"{
    "decoder": {"width": 2, "has_included": false, "indexed": [], "primary": [],
        "stored": [{"position": 0, "id": 1, "missing": null}, {"position": 1, "id": 2, "missing": null}]},
    "filter": [{"Call": [">", [23, 23]]}, 16, -1, [[{"Column": 0}, 23, -1, []], [{"Const": [4, 2]}, 23, -1, []]]],
    "output": {"Groups": {
        "keys": [[{"Column": 1}, 25, -1, []]],
        "aggregates": [
            {"function": ["count", []], "args": [], "filter": null},
            {"function": ["sum", [23]], "args": [[{"Column": 0}, 23, -1, []]], "filter": null}]}}
}"#;

fn stored(a: Datum, b: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    row::encode(&[(1, &a), (2, &Datum::text(b))], &mut bytes);
    bytes
}

#[test]
fn a_program_of_an_earlier_release_means_the_same() {
    let mut program = start(GROUPS.as_bytes()).unwrap();
    for (a, b) in [(1, "x"), (2, "y"), (3, "x"), (4, "y")] {
        program.add(&[], &stored(Datum::Int4(a), b)).unwrap();
    }
    let output = program.finish().unwrap();
    let groups: Vec<_> = Entries(&output)
        .map(|entry| decode_group(entry.unwrap().1, 3).unwrap())
        .collect();
    assert_eq!(
        format!("{groups:?}"),
        r#"[[Text("y"), Int8(2), Int8(6)], [Text("x"), Int8(1), Int8(3)]]"#
    );
}

#[test]
fn what_a_node_does_not_know_or_allow_is_declined() {
    let nested = format!("{}{}", r#"["Not", 16, -1, ["#.repeat(5_000), "]]".repeat(5_000));
    for (from, to) in [
        (r#""width": 2"#, r#""width": 2, "new": 1"#),
        (r#""width": 2"#, r#""width": 4000000000"#),
        (r#"">", [23, 23]"#, r#"">", [23, 99999]"#),
        (r#"">", [23, 23]"#, r#""repeat", [25, 23]"#),
        (r#"{"Call": [">", [23, 23]]}"#, r#""Not""#),
        (r#""sum", [23]"#, r#""sum", [701]"#),
        (r#""sum", [23]"#, r#""+", [23]"#),
        (r#""count", []"#, r#""min", [23]"#),
        ("[4, 2]", "[31]"),
        (r#"[{"Column": 1}, 25, -1, []]"#, &nested),
    ] {
        assert!(GROUPS.contains(from));
        assert!(start(GROUPS.replace(from, to).as_bytes()).is_none(), "{to}");
    }
    assert!((0..GROUPS.len()).all(|length| start(&GROUPS.as_bytes()[..length]).is_none()));
}

#[test]
fn a_row_that_is_damaged_long_or_deep_is_declined_without_effect() {
    let mut program = start(GROUPS.as_bytes()).unwrap();
    let long = stored(Datum::Int4(2), &"x".repeat(20_000));
    let deep = stored(Datum::Int4(2), &"\u{5}".repeat(200));
    for row in [&long[..], &deep, &long[..10]] {
        assert_eq!(program.add(&[], row), None);
    }
    assert_eq!(program.finish(), Some(Vec::new()));
}

#[test]
fn a_long_pattern_is_compared_with_short_texts_only() {
    let mut pattern = Vec::new();
    row::encode(
        &[(0, &Datum::text(format!("%{}", "_a".repeat(100))))],
        &mut pattern,
    );
    let like = (GROUPS.replace(r#"">", [23, 23]"#, r#""~~", [25, 25]"#))
        .replace(
            r#"[[{"Column": 0}, 23, -1, []], [{"Const""#,
            r#"[[{"Column": 1}, 25, -1, []], [{"Const""#,
        )
        .replace("[4, 2]", &format!("{pattern:?}"));
    let mut program = start(like.as_bytes()).unwrap();
    assert!(program.add(&[], &stored(Datum::Null, &"a".repeat(100))).is_some());
    assert_eq!(program.add(&[], &stored(Datum::Null, &"a".repeat(10_000))), None);
}

#[test]
fn a_row_with_a_large_value_is_tested_by_the_other_conjuncts() {
    let mut program: serde_json::Value = serde_json::from_str(GROUPS).unwrap();
    let has_b = serde_json::json!(["Not", 16, -1, [["IsNull", 16, -1, [[{"Column": 1}, 25, -1, []]]]]]);
    let compares_a = program["filter"].take();
    program["filter"] = serde_json::json!(["And", 16, -1, [has_b, compares_a]]);
    let mut program = start(&serde_json::to_vec(&program).unwrap()).unwrap();
    for (a, is_rejected) in [(1, true), (2, false)] {
        // A reference to a text in the column 2.
        let mut large = vec![27_u8, 23, 2, 10];
        large.extend([1_u8; 21]);
        row::encode(&[(1, &Datum::Int4(a))], &mut large);
        assert_eq!(program.add(&[], &large), None);
        assert_eq!(program.rejects(&[], &large).0, is_rejected);
        assert_eq!(program.rejects(&[], &stored(Datum::Int4(a), "x")).0, is_rejected);
    }
    assert_eq!(program.finish(), Some(Vec::new()));
}
