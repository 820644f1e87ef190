use crate::{Options, fingerprint, parse, without_passwords};

fn normalized(text: &str) -> Vec<String> {
    let all = parse(text).unwrap().into_iter();
    all.map(|parsed| parsed.fingerprint.normalized(text, Options::default(), 200))
        .collect()
}

fn id(text: &str) -> i64 {
    fingerprint(text).unwrap().id()
}

/// The right sides are what `pg_stat_statements` of PostgreSQL 15 shows.
#[test]
fn constants_become_parameters() {
    let cases = [
        (
            "/* a */ SELECT a, 'x', -1, - 2.5, +3, 1-1, true, null, B'101' FROM t /* b */ WHERE a IN (1,2) -- c",
            "/* a */ SELECT a, $1, $2, $3, +$4, $5-$6, $7, $8, $9 FROM t /* b */ WHERE a IN ($10,$11) -- c",
        ),
        (
            "select b is null, (a > 1) is not true from t order by 1, a + 2 limit 10 offset 2",
            "select b is null, (a > $1) is not true from t order by 1, a + $2 limit $3 offset $4",
        ),
        (
            "select a::varchar(10), numeric(5,2) '1.5', c::numeric(5,-2), interval '1' day from t group by 1, c limit all",
            "select a::varchar(10), numeric(5,2) $1, c::numeric(5,-2), interval $2 day from t group by 1, c limit $3",
        ),
        (
            "select extract(year from now()), N'x', (array[1])[1], current_time(3), -1::int",
            "select extract($1 from now()), N$2, (array[$3])[$4], current_time(3), -$5::int",
        ),
        (
            "select distinct on (2) a, 2 from t order by 2 fetch first 5 rows only",
            "select distinct on (2) a, $1 from t order by 2 fetch first $2 rows only",
        ),
        (
            "select count(*) over (order by 1 rows 3 preceding), string_agg(b, ',' order by 1) from t",
            "select count(*) over (order by $1 rows $2 preceding), string_agg(b, $3 order by $4) from t",
        ),
        (
            "select a, b from t group by rollup(1, 2), (1, 2)",
            "select a, b from t group by rollup(1, 2), (1, 2)",
        ),
        (
            r"insert into t values (1, E'a\'b', default), (-2, $x$ y $x$, null)",
            "insert into t values ($1, $2, default), ($3, $4, $5)",
        ),
        (
            "update t set c = c + -5 where b like 'a%' escape '!'",
            "update t set c = c + $1 where b like $2 escape $3",
        ),
        (
            "prepare p(numeric(5)) as select b is null from t where c = 5 and a = $1",
            "prepare p(numeric(5)) as select b is null from t where c = $2 and a = $1",
        ),
        ("set work_mem='5MB'", "set work_mem='5MB'"),
    ];
    for (text, expected) in cases {
        assert_eq!(normalized(text), [expected]);
    }
}

#[test]
fn each_statement_of_a_text_has_its_own() {
    let text = "select 1 order by 1;; /* é */ select -2, 3 is null ;\ncommit";
    assert_eq!(
        normalized(text),
        ["select $1 order by 1", "/* é */ select $1, $2 is null", "commit"]
    );
    assert_eq!(
        parse(text).unwrap()[1].fingerprint.id(),
        id("select 0, 0 is null")
    );
}

#[test]
fn the_identifier_depends_only_on_the_structure() {
    let same = [
        "select name from t where a = 1 and b != 'x'",
        "SELECT \"name\" FROM \"t\" /* c */\n WHERE A=-2.5 AND b<>null;",
        "prepare p as select name from t where a = 3 and b <> ''",
    ];
    assert!(same.iter().all(|text| id(text) == id(same[0])));
    assert_eq!(id("COMMIT -- now"), id("commit"));
    let different = [
        "select a, b from t order by 1",
        "select a, b from t order by 2",
        "select a, b from \"T\" order by 1",
        "select a b from t",
        "select ab from t",
        "select user",
        "select \"user\"",
        "select a is null",
        "select a is true",
        "select a::char(1)",
        "select a::char(2)",
        "select $1",
        "select $2",
        "select 1",
        "select 1, 1",
        "select 1 - 1",
        "set a.b = 1",
        "set a.b = 2",
    ];
    let ids: std::collections::BTreeSet<i64> = different.into_iter().map(id).collect();
    assert_eq!(ids.len(), different.len());
}

/// Nodes of two releases add up their statistics by it.
#[test]
fn the_identifier_is_stable() {
    assert_eq!(id("select a from t where b = 1"), 6_323_602_282_452_398_487);
}

#[test]
fn expressions_of_plpgsql_have_one() {
    let text = "(select a from t) + 1";
    let found = fingerprint(text).unwrap();
    assert_eq!(
        found.normalized(text, Options::default(), 99),
        "(select a from t) + $1"
    );
    assert!(fingerprint("a +").is_none());
}

#[test]
fn no_password_is_shown_or_hashed() {
    let cases = [
        (
            "ALTER ROLE a PASSWORD 'secret' -- secret",
            "ALTER ROLE a PASSWORD ?",
        ),
        ("do $$ begin create role a password 'secret'; end $$", "do ?"),
        (
            "create subscription s connection 'x://a:secret@h' publication p",
            "create subscription s connection ? publication p",
        ),
        (
            "select /* secret */ password = 'secret' from t",
            "select password = $1 from t",
        ),
    ];
    for (text, expected) in cases {
        assert_eq!(normalized(text), [expected]);
        assert_eq!(id(text), id(&text.replace("secret", "other")));
        assert!(!without_passwords(text, Options::default(), 99).contains("secret"));
    }
    let cut = "alter role a password 'secr";
    assert_eq!(
        without_passwords(cut, Options::default(), 99),
        "alter role a password ?"
    );
}

#[test]
fn long_texts_are_cut_between_characters() {
    let text = format!("select {}1", "é, 1, ".repeat(100));
    for max_bytes in 20..30 {
        let shown = fingerprint(&text)
            .unwrap()
            .normalized(&text, Options::default(), max_bytes);
        assert!(
            shown.starts_with("select é, $1") && shown.ends_with('…'),
            "{shown}"
        );
        assert!(shown.len() <= max_bytes);
    }
}
