use crate::{legacy, parse_expression, parse_query};

#[test]
fn expressions_keep_their_meaning() {
    for (stored, meaning) in [
        ("a ~ b || c", "a ~ (b || c)"),
        ("a = b ~ c", "(a = b) ~ c"),
        ("a < b = c", "(a < b) = c"),
        ("@ a - b", "(@ a) - b"),
        ("a OPERATOR(pg_catalog.=) b || c", "a = (b || c)"),
        ("a == +b", "a = b"),
        ("a COLLATE \"en_US\" < b", "a < b"),
        ("a BETWEEN !!-1 AND 2", "a between symmetric -1 and 2"),
        ("order > left + default", r#""order" > "left" + "default""#),
        (
            "CASE WHEN case THEN end END",
            r#"case when "case" then "end" end"#,
        ),
        ("NOT EXISTS (SELECT) IS NULL", "(not exists (select)) is null"),
        ("pg_catalog.coalesce(SUBSTR(a, 1))", "coalesce(substr(a, 1))"),
        ("INTERVAL '1' DAY (2)", "interval '1' day"),
        ("a > 1 AND QUALIFY", "a > 1 and qualify"),
        ("string_agg(a || SEPARATOR, b)", "string_agg(a || separator, b)"),
        ("Ärger", "ärger"),
        ("f(a)[1]", "(f(a))[1]"),
        ("a::INT(11)::DOUBLE", "a::int::float8"),
        ("SUBSTR(a FROM 2)", "substring(a from 2)"),
        ("CEIL(a TO DAY)", "ceil(a)"),
        ("current_timestamp()", "current_timestamp"),
        ("N'a'", "'a'"),
        (
            "f() OVER (\"EXCLUDE TIES w\" ROWS 1 PRECEDING)",
            "f() over (w rows 1 preceding exclude ties)",
        ),
        (
            "a = ANY(WITH \"VALUES\" AS (SELECT 1) VALUES (2))",
            "a = any (values (2))",
        ),
    ] {
        assert_eq!(
            legacy::expression(stored).unwrap(),
            parse_expression(meaning).unwrap(),
            "{stored}"
        );
    }
    let long = "n".repeat(70);
    assert_eq!(legacy::expression(&long).unwrap().to_string(), long);
}

#[test]
fn queries_keep_their_meaning() {
    for (stored, meaning) in [
        (
            "SELECT 1 FROM a user JOIN b USING(b.c)",
            r#"select 1 from a "user" join b using (c)"#,
        ),
        (
            "SELECT * FROM a LEFT JOIN b",
            "select * from a left join b on true",
        ),
        (
            "SELECT group, user.a FROM user",
            r#"select "group", "user".a from "user""#,
        ),
        (
            "SELECT * FROM \"ROWS FROM\"(f(), g())",
            "select * from rows from (f(), g())",
        ),
        (
            "SELECT 1 GROUP BY \"GROUP BY DISTINCT\", a",
            "select 1 group by distinct a",
        ),
        ("SELECT 1 FETCH FIRST '1 + 1' ROWS ONLY", "select 1 limit 1 + 1"),
        (
            "SELECT TOP 1 a FROM t PREWHERE (b) WHERE c SORT BY d",
            "select a from t where c",
        ),
        (
            "SELECT array_agg(a LIMIT 1) LIMIT 2",
            "select array_agg(a) limit 2",
        ),
        (
            "(SELECT 1 LIMIT 2) LIMIT 3",
            "select * from (select 1 limit 2) subquery limit 3",
        ),
    ] {
        assert_eq!(
            legacy::query(stored).unwrap(),
            parse_query(meaning).unwrap(),
            "{stored}"
        );
    }
}
