use super::{code, statement};
use crate::ast::*;
use crate::{parse, redact_with};

fn ddl(text: &str) -> Ddl {
    match statement(text) {
        Statement::Ddl(ddl) => *ddl,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_cursor_can_have_the_name_of_a_direction() {
    for (text, name, direction) in [
        ("fetch last", "last", Direction::By(1)),
        ("fetch last last", "last", Direction::Absolute(-1)),
        ("fetch all c", "c", Direction::AllForward),
        ("fetch relative -2 in c", "c", Direction::Relative(-2)),
        ("fetch backward 3 from c", "c", Direction::By(-3)),
    ] {
        assert_eq!(
            statement(text),
            Statement::Fetch {
                cursor: Ident::new(name),
                direction,
                is_move: false
            }
        );
    }
}

#[test]
fn async_is_a_keyword_only_where_dsql_has_it() {
    for (text, expected) in [
        ("create unique index async if not exists i on t (a)", true),
        ("create index async on t (a)", true),
        ("create index \"async\" on t (a)", false),
        ("alter table async s.t validate constraint c", true),
        ("alter table async validate constraint c", false),
        ("alter table async add a int", false),
    ] {
        let (Ddl::CreateIndex(CreateIndex { is_async, .. }) | Ddl::AlterTable(AlterTable { is_async, .. })) =
            ddl(text)
        else {
            panic!("{text}");
        };
        assert_eq!(is_async, expected, "{text}");
    }
}

#[test]
fn clauses_must_agree() {
    for (text, expected) in [
        (
            "create table t (a int default 1 not null unique initially deferred)",
            None,
        ),
        ("create table t (a int not null deferrable)", Some("42601")),
        (
            "create table t (unique (a) not deferrable initially deferred)",
            Some("42601"),
        ),
        ("create table t (check (a) deferrable)", Some("0A000")),
        ("alter table t add unique (a) not valid", Some("0A000")),
        (
            "alter sequence s increment by 2 restart with -5 owned by none",
            None,
        ),
        ("alter sequence s cycle no cycle", Some("42601")),
        ("select f() over (rows 1 following)", Some("42P20")),
        ("drop trigger x", Some("42601")),
        ("create function f() begin atomic select 1;", Some("42601")),
    ] {
        assert_eq!(code(text), expected, "{text}");
    }
}

fn outcomes(text: &str) -> Vec<String> {
    let outcome = |statement| match statement {
        Statement::Unsupported(unsupported) => match unsupported.outcome() {
            Ok((tag, notice)) => format!("{tag}: {}", notice.message),
            Err(error) => error.into_fields().message,
        },
        _ => "another statement".to_owned(),
    };
    parse(text)
        .unwrap()
        .into_iter()
        .map(|parsed| outcome(parsed.statement))
        .collect()
}

#[test]
fn statements_of_missing_features_name_their_objects() {
    let text = "create or replace function public.f(a int, b numeric(1,2)) returns int language sql window
                begin atomic select 1; select case when true then 2 end; end;
            create type address (input = i, output = o);
            drop rule if exists x on t;
            create rule r as on delete to t do (select 1; select 2);
            comment on conversion \"E mail\" is 'x'; drop foreign table s.v;
            create type mood as enum ('sad')";
    let expected = [
        "a window function of a user is not supported",
        "the base type \"address\" is not supported",
        "DROP RULE: rule \"x\" for relation \"t\" does not exist, skipping",
        "the rule \"r\" is not supported",
        "conversion \"E mail\" does not exist",
        "foreign table \"s.v\" does not exist",
        "another statement",
    ];
    assert_eq!(outcomes(text), expected);
    assert_eq!(
        outcomes("drop operator class if exists c using m"),
        ["access method \"m\" does not exist"]
    );
}

#[test]
fn redacted_statements_stand_alone_and_without_values() {
    let cases = [
        ("set a = 'ä;\nö' /* ; */", "set a = ?"),
        (
            "-- 4711\n grant  select\non \"a\"\"b\" to bob",
            "grant select on \"a\"\"b\" to bob",
        ),
        (
            "create table t (a text default E'x\\'', b varchar(10), c int[] default array[1, 2], check (b > 'a'))",
            "create table t (a text default ?, b varchar(10), c int[] default array[?, ?], check (b > ?))",
        ),
        (
            "create table t as values (1, $$x$$), (-2.5e3, U&'y'), (true, x'1f')",
            "create table t as values (?, ?), (-?, ?), (?, ?)",
        ),
        (
            "alter table t alter a type text using coalesce(b, 'x'), add c char(2) default 'y'",
            "alter table t alter a type text using coalesce(b, ?), add c char(2) default ?",
        ),
        ("create type mood as enum ('sad')", "create type mood as enum (?)"),
        ("select 'x' into t", "select ? into t"),
        ("drop database d", "drop database d"),
    ];
    let text = cases.map(|(text, _)| text).join(";;");
    let shown: Vec<_> = parse(&text)
        .unwrap()
        .into_iter()
        .map(|parsed| redact_with(&text[parsed.source], crate::Options::default()))
        .collect();
    assert_eq!(shown, cases.map(|(_, shown)| shown));
}
