//! Unit tests of those modules of the session that `engine` cannot include alone.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_sql::builtins::{builtins, relations};
use meridian_sql::engine::build::Pace;
use meridian_sql::engine::contention_stats::origins::{MAX_ORIGINS, Measure, Origins};
use meridian_sql::engine::outbox::{KEPT_MICROS, is_obsolete};
use meridian_sql::engine::replay::Checksum;
use meridian_sql::engine::statistics::live::row_estimate;
use meridian_sql::engine::statistics::record::Summary;
use meridian_sql::engine::tracking::log::{draw, level};
use meridian_sql::engine::tracking::options::LogLevel;
use meridian_sql::syntax;
use meridian_sql_ir::statistics::Changes;
use meridian_sql_monitor::database::RowEstimate;
use meridian_sql_types::encoding::row;
use meridian_sql_types::memory::size::UNCOPIED_BYTES;
use meridian_sql_types::session::Statement;
use meridian_sql_types::types::text;
use meridian_sql_types::{Context, Datum, Oid};

#[test]
fn no_relation_or_function_is_declared_twice() {
    let oids: BTreeSet<u32> = builtins().relations().map(|relation| relation.oid).collect();
    assert_eq!(oids.len(), relations().len());
    let mut signatures = BTreeSet::new();
    for function in builtins().functions.all() {
        let signature = (
            function.schema,
            function.name,
            function.args,
            function.is_variadic,
        );
        assert!(signatures.insert(signature), "{signature:?}");
    }
}

#[test]
fn steps_are_small_after_conflicts_and_grow_again() {
    let mut pace = Pace::new(4_000);
    for _ in 0..10 {
        pace = pace.refused();
    }
    assert_eq!((pace.rows, pace.conflicts), (1, 10));
    for _ in 0..20 {
        pace = pace.advanced();
    }
    assert_eq!((pace.rows, pace.conflicts), (4_000, 0));
}

fn statement(text: &str) -> Arc<Statement> {
    syntax::parse(text).unwrap().pop().unwrap()
}

fn locker_of(origins: &Origins, position: u64) -> Option<String> {
    let culprit = origins.find(Measure::RowLocks, position)?;
    Some(format!("{} {}", culprit.user, culprit.statement.text))
}

#[test]
fn a_position_belongs_to_the_last_statement_that_began_before_it() {
    let mut origins = Origins::default();
    // The first locks nothing. The third and the fourth are rolled back.
    for (number, rows) in [(1, 0), (2, 0), (3, 2), (4, 3), (5, 2)] {
        let user = if number < 5 { "ann" } else { "bob" };
        origins.push(&statement(&format!("select {number}")), user, [0, rows, 0, 0]);
    }
    let found = [0, 1, 2, 3].map(|position| locker_of(&origins, position).unwrap());
    assert_eq!(
        found,
        ["ann select 2", "ann select 2", "bob select 5", "bob select 5"]
    );
}

#[test]
fn a_long_transaction_blames_none_of_its_earlier_statements_for_later_keys() {
    let (mut origins, repeated) = (Origins::default(), statement("select 0"));
    (0..1_000).for_each(|rows| origins.push(&repeated, "ann", [0, rows, 0, 0]));
    assert_eq!(origins.0.len(), 1);
    (1_000..2_000).for_each(|rows| origins.push(&statement("select 1"), "ann", [0, rows, 0, 0]));
    assert_eq!(origins.0.len(), MAX_ORIGINS + 1);
    assert_eq!(locker_of(&origins, 999).unwrap(), "ann select 0");
    assert_eq!(locker_of(&origins, 1_100).unwrap(), "ann select 1");
    assert_eq!(locker_of(&origins, 1_900), None);
}

#[test]
fn staged_events_stay_for_a_while_and_for_every_slot_before_them() {
    let found = b"\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0\x05";
    let late = KEPT_MICROS + 5;
    assert!(is_obsolete(found, None, late));
    assert!(is_obsolete(found, Some(256), late));
    assert!(!is_obsolete(found, Some(255), late));
    assert!(!is_obsolete(found, None, late - 1));
}

#[test]
fn values_that_look_different_have_different_checksums() {
    let checksum = |ty: Oid, shown: &str| {
        let value = text::parse(shown, ty.into(), &Context::default()).unwrap_or_default();
        let mut checksum = Checksum::default();
        checksum.add(&[vec![value]]);
        checksum.end("SELECT 1")
    };
    let pairs = [
        (Oid::NUMERIC, "1.0", "1.00"),
        (Oid::INTERVAL, "1 month", "30 days"),
        (Oid::FLOAT8, "0", "-0"),
        (Oid::TEXT, "a", "b"),
        (Oid::JSONB, "[1.0]", "[1.00]"),
        (Oid::JSONB, "[[1], 2]", "[[1, 2]]"),
        (Oid::JSONB, r#"{"a": "bc"}"#, r#"{"ab": "c"}"#),
        (Oid::TEXT.array().unwrap(), "{a}", "[0:0]={a}"),
        (Oid::NUMERIC.array().unwrap(), "{1.0}", "{1.00}"),
    ];
    for (ty, a, b) in pairs {
        assert_ne!(checksum(ty, a), checksum(ty, b), "{a} {b}");
        assert_eq!(checksum(ty, a), checksum(ty, a));
    }
}

#[test]
fn a_long_value_has_one_checksum_whether_or_not_it_is_decoded() {
    let checksum = |value: Datum| {
        let mut checksum = Checksum::default();
        checksum.add(&[vec![value]]);
        checksum.end("SELECT 1")
    };
    let (long, ones) = ("a".repeat(2 * UNCOPIED_BYTES), "1,".repeat(UNCOPIED_BYTES / 2));
    let array = |element: Oid| element.array().unwrap();
    for (ty, shown) in [
        (
            Oid::JSONB,
            format!(r#"{{"k": [null, true, false, -1.50, "{long}"]}}"#),
        ),
        (array(Oid::JSONB), format!(r#"{{1,"\"{long}\""}}"#)),
        (array(Oid::JSON), format!(r#"{{1,"\"{long}\""}}"#)),
        (array(Oid::TEXT), format!("[0:1]={{NULL,{long}}}")),
        (array(Oid::BYTEA), format!("{{{long}}}")),
        (array(Oid::INT4), format!("{{{ones}NULL}}")),
    ] {
        let value = text::parse(&shown, ty.into(), &Context::default()).unwrap();
        let mut stored = Vec::new();
        row::encode(&[(1, &value)], &mut stored);
        let undecoded = row::Reader::new(&stored).unwrap().take_undecoded().unwrap();
        assert!(matches!(undecoded, Datum::Opaque(..)));
        assert_eq!(checksum(undecoded), checksum(value), "{ty:?}");
    }
}

#[test]
fn commits_before_the_sample_are_in_it() {
    let summary = Summary {
        time: 20,
        rows: 100.0,
        row_bytes: 8.0,
        since: Changes {
            added: -10,
            changed: 30,
        },
    };
    let commits = [(10, 100, 100), (25, 5, 7)];
    let figures = |estimate: RowEstimate| (estimate.live, estimate.modified, estimate.sampled);
    assert_eq!(figures(row_estimate(Some(summary), &commits)), (95, 37, Some(20)));
    assert_eq!(figures(row_estimate(None, &commits)), (105, 107, None));
    assert_eq!(figures(row_estimate(None, &[(10, -3, 3)])), (0, 3, None));
}

#[test]
fn statements_have_the_levels_of_postgresql() {
    let cases = [
        ("select 1", LogLevel::All),
        ("copy t to stdout", LogLevel::All),
        ("explain delete from t", LogLevel::All),
        ("explain (analyze off) delete from t", LogLevel::All),
        ("explain analyze delete from t", LogLevel::Mod),
        ("prepare p as update t set a = 1", LogLevel::Mod),
        ("copy t from stdin", LogLevel::Mod),
        ("truncate t", LogLevel::Mod),
        ("select 1 into t", LogLevel::Ddl),
        ("grant select on t to a", LogLevel::Ddl),
        ("create database d", LogLevel::Ddl),
    ];
    for (text, expected) in cases {
        let statements = syntax::parse(text).unwrap();
        assert_eq!(
            level(syntax::tree(&statements[0]).unwrap(), None),
            expected,
            "{text}"
        );
    }
}

#[test]
fn regular_times_are_sampled_at_the_rate() {
    let sampled = (0..10_000).filter(|step| draw(42, step * 1_000) < 0.1).count();
    assert!((850..1_150).contains(&sampled), "{sampled}");
}
