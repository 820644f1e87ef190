use super::{code, statement};
use crate::ast::*;
use crate::{Options, parse, parse_expression, parse_with};

fn assert_printed(cases: &[(&str, &str)]) {
    for (text, printed) in cases {
        assert_eq!(parse_expression(text).unwrap().to_string(), *printed, "{text}");
    }
}

#[test]
fn operators_end_before_signs_and_comments() {
    assert_printed(&[
        ("id>-1", "id > (-1)"),
        ("a<=+-b", "a <= (+ (- b))"),
        ("a*-b", "a * (- b)"),
        ("a@-b", "a @- b"),
        ("a!=b", "a <> b"),
        ("a||/* /* */ */b", "a || b"),
        ("a<--x\nb", "a < b"),
        ("a==b", "a == b"),
    ]);
}

#[test]
fn constants_and_names() {
    assert_printed(&[
        ("'a''b' -- c\n 'd'", "'a''bd'"),
        (r"E'\x41\101\u00e4\uD83D\uDE00\q\''", "'AAä😀q'''"),
        ("U&'!0041!!!+000042' uescape '!'", "'A!B'"),
        ("$x$a$$'$x$", "'a$$'''"),
        ("X'1F'", "x'1F'"),
        (r#"ÄB."C""".U&"\0064""#, r#""Äb"."C""".d"#),
        (".5e+3", ".5e+3"),
        ("- - 1.", "1."),
    ]);
    let smallest = parse_expression("-9223372036854775808").unwrap();
    assert_eq!(smallest.kind, ExprKind::Literal(Literal::Integer(i64::MIN)));
    assert_eq!(code(r"select E'\0'"), Some("22021"));
    assert_eq!(code(r"select E'\u12'"), Some("22025"));
}

#[test]
fn long_names_are_truncated_between_characters() {
    let parsed = parse(&format!("select 1; table {}", "ä".repeat(40))).unwrap();
    assert!(parsed[0].notices.is_empty());
    assert_eq!(parsed[1].notices[0].code, "42622");
    assert_eq!(
        parsed[1].statement,
        statement(&format!("table {}", "ä".repeat(31)))
    );
}

#[test]
fn settings_decide_about_backslashes() {
    let mut options = Options {
        standard_conforming_strings: false,
        ..Options::default()
    };
    let parsed = parse_with(r"select 'a\'b'", options).unwrap();
    assert_eq!(parsed[0].statement, statement("select 'a''b'"));
    assert_eq!(parsed[0].notices[0].code, "22P06");
    options.backslash_quote = false;
    assert_eq!(parse_with(r"select 'a\'b'", options).unwrap_err().code, "22P06");
}

#[test]
fn precedence() {
    assert_printed(&[
        ("a or b and not c = d or e", "a OR (b AND (NOT (c = d))) OR e"),
        ("a = b is null = c", "((a = b) IS NULL) = c"),
        ("a = b like c || d", "a = (b ~~ (c || d))"),
        ("a = b ~ c || d", "a = ((b ~ c) || d)"),
        ("- a ^ b ^ c * d", "(((- a) ^ b) ^ c) * d"),
        ("~ a + b & c", "(~ (a + b)) & c"),
        ("-1::t", "- CAST(1 AS t)"),
        ("a operator(s.*) b + c", "a OPERATOR(s.*) (b + c)"),
        ("a between b = c and d and e", "(a BETWEEN (b = c) AND d) AND e"),
        (
            "a + b at time zone c collate d",
            "a + (b AT TIME ZONE (c COLLATE d))",
        ),
        ("a = any (b) = c", "(a = ANY (b)) = c"),
    ]);
}

#[test]
fn parentheses_hold_a_query_or_an_expression() {
    assert_printed(&[
        ("(((select 1)) + 1)", "(SELECT 1) + 1"),
        ("(((select 1)) limit 1)", "(SELECT 1 LIMIT 1)"),
        ("a in ((select 1))", "a IN (SELECT 1)"),
        ("a in ((select 1), 2)", "a IN ((SELECT 1), 2)"),
        ("(values)", "\"values\""),
    ]);
}

#[test]
fn spellings_with_one_meaning() {
    for (a, b) in [
        ("table t", "select all * from t *"),
        ("select 1 and, 2 table", "select 1 as and, 2 as table"),
        (
            "select a::float(24), a::char",
            "select a::real, a::pg_catalog.bpchar(1)",
        ),
        ("select char 'ab'", "select 'ab'::pg_catalog.bpchar"),
        (
            "(table t order by a) fetch next row only",
            "table t order by a limit 1",
        ),
        (
            "table a union table b intersect table c",
            "table a union (table b intersect table c)",
        ),
        (
            "table a union table b union all table c",
            "(table a union table b) union all table c",
        ),
        (
            "select from a join b join c on x on y",
            "select from a join (b join c on x) on y",
        ),
        ("select 1 into temp t", "create temporary table t as select 1"),
        (
            "copy t to stdout csv force quote a",
            "copy t to stdout (format csv, force_quote (a))",
        ),
        ("explain analyse (table t)", "explain (analyze) table t"),
        ("set time zone local", "set session timezone to default"),
        (
            "grant all on type to a",
            "grant all privileges on table type to group a",
        ),
    ] {
        assert_eq!(statement(a), statement(b), "{a}");
    }
}

#[test]
fn errors_point_at_the_first_impossible_token() {
    for (text, message, position) in [
        ("select 'ä' < b < c", "syntax error at or near \"<\"", 16),
        ("select 1 order 2", "syntax error at or near \"2\"", 16),
        ("select (1", "syntax error at end of input", 10),
        ("select 1 YEAR", "syntax error at or near \"YEAR\"", 10),
        ("create table user ()", "syntax error at or near \"user\"", 14),
        ("select ) 'a", "syntax error at or near \")\"", 8),
        ("select 'a", "unterminated quoted string at or near \"'a\"", 8),
        (
            "select 1x",
            "trailing junk after numeric literal at or near \"1x\"",
            8,
        ),
        (
            "(table t limit 1) limit 2",
            "multiple LIMIT clauses not allowed",
            25,
        ),
    ] {
        let error = parse(text).unwrap_err();
        assert_eq!(
            (error.code, &*error.message, error.position),
            ("42601", message, Some(position))
        );
    }
}
