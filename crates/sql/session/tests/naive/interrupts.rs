//! Long work can be interrupted, and what is too long or too deep is refused.

mod arguments;
mod registry;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use meridian_sql::bind::Binder;
use meridian_sql::catalog::{Catalog, PUBLIC};
use meridian_sql::engine::{Engine, EngineSession};
use meridian_sql::error::state;
use meridian_sql::types::binary;
use meridian_sql::{Oid, SqlError, SqlResult, builtins, logical, planner};
use meridian_sql_ir::expr::Env;
use meridian_sql_parser::ast::{Dml, Statement};
use meridian_sql_types::interrupt::{self, Handler};
use meridian_sql_types::limits;

use crate::{rows, spilling, store};

fn cancelled() -> SqlError {
    SqlError::new(state::QUERY_CANCELED, "cancelled")
}

/// Cancels after so many checks.
struct Countdown(AtomicUsize);

impl Handler for Countdown {
    fn check(&self) -> SqlResult<()> {
        let left = self.0.try_update(Relaxed, Relaxed, |left| left.checked_sub(1));
        left.map(drop).map_err(|_| cancelled())
    }
}

fn is_cancelled_after<T>(checks: usize, work: impl FnOnce() -> SqlResult<T>) -> bool {
    interrupt::check().unwrap();
    let outcome = interrupt::with_handler(Arc::new(Countdown(checks.into())), work);
    outcome.is_err_and(|error| error.code == state::QUERY_CANCELED)
}

fn parse(text: &str) -> SqlResult<Dml> {
    match meridian_sql_parser::parse(text)?.remove(0).statement {
        Statement::Dml(statement) => Ok(statement),
        _ => panic!("{text} has no plan"),
    }
}

fn bind(statement: &Dml) -> SqlResult<logical::Query> {
    Binder::new(
        builtins(),
        &Catalog::new(1, []),
        &Arc::default(),
        &[PUBLIC],
        "",
        Vec::new(),
    )
    .statement(statement)
}

fn plan(query: logical::Query) -> SqlResult<()> {
    planner::optimize(query, &Env::new(Arc::default(), Arc::default()), &()).map(drop)
}

fn session() -> EngineSession {
    let store = Arc::new(store::MemoryStore::default());
    let engine = Engine::new(store, Arc::new(|| 0), spilling::options(1 << 30));
    engine.session("test", &[]).unwrap()
}

#[test]
fn the_parser_the_binder_and_the_planner_can_be_interrupted() {
    let joins = (1..200).map(|n| format!(" JOIN pg_am t{n} ON t{n}.oid = t0.oid"));
    let text = format!("SELECT 1 FROM pg_am t0{}", String::from_iter(joins));
    assert!(is_cancelled_after(2, || parse(&text)));
    let statement = parse(&text).unwrap();
    assert!(is_cancelled_after(2, || bind(&statement)));
    let query = bind(&statement).unwrap();
    assert!(is_cancelled_after(100, || plan(query)));
}

#[test]
fn an_interrupt_is_not_taken_for_an_answer() {
    let endless = r"repeat('a', 200) || 'b' || repeat('a', 201) || 'c' ~ '^(a*)*(a*)*\1\2b\1c'";
    for query in [
        // Constants are folded, and the planner estimates with stable values.
        &format!("SELECT {endless}"),
        &format!("SELECT FROM pg_am, generate_series(1, (concat('') || {endless})::int)"),
        "SELECT repeat('a', 1000) LIKE '%' || repeat('a', 500) || '_b'",
        "SELECT '[[[[[[[[[[[[1]]]]]]]]]]]]'::jsonb @? 'strict $.**.**.**.**.**.**.**.** ? (@ > 1)'",
    ] {
        let bound = bind(&parse(query).unwrap()).unwrap();
        assert!(is_cancelled_after(10, || plan(bound)), "{query}");
    }
}

#[test]
fn ticks_interrupt_only_where_that_is_expected() {
    let work = || {
        interrupt::tick(usize::MAX);
        Ok(())
    };
    assert!(!is_cancelled_after(0, work));
    assert!(!is_cancelled_after(0, || interrupt::catch(|| interrupt::hold(
        work
    ))));
    assert!(is_cancelled_after(0, || interrupt::catch(|| Ok(
        interrupt::catch(work).ok()
    ))));
}

#[tokio::test]
async fn a_long_repetition_is_written_in_pieces() {
    let bound = bind(&parse("SELECT repeat('é.', 400000) IS NULL").unwrap()).unwrap();
    assert!(is_cancelled_after(10, || plan(bound)));
    let same = "SELECT WHERE repeat('é.', 50001) = rpad('', 100002, 'é.') AND repeat('', 99999) = ''";
    assert_eq!(rows(&mut session(), same).await.unwrap().len(), 1);
}

#[tokio::test]
async fn small_languages_have_limits() {
    let mut session = session();
    for (limit, code, unit, call) in [
        (limits::REGEX, "2201B", "a?", "'a' ~ #"),
        (limits::REGEX, "2201B", "a", "'a' SIMILAR TO #"),
        (limits::LIKE, "54000", "%", "'a' LIKE #"),
        (limits::JSONPATH, "54000", "+1", "#::jsonpath"),
        (limits::TSQUERY, "54000", " ", "#::tsquery"),
        (limits::TSQUERY, "54000", "a ", "plainto_tsquery(#)"),
        (limits::TSQUERY, "54000", "a ", "websearch_to_tsquery(#)"),
        (limits::TEMPLATE, "54000", "9", "to_char(1, #)"),
        (limits::TEMPLATE, "54000", "Y", "to_char(now(), #)"),
        (limits::FORMAT, "54000", "%%", "format(#)"),
        (limits::OPTIONS, "54000", "i", "regexp_match('a', 'a', #)"),
        (limits::OPTIONS, "54000", ",", "ts_headline('a', 'a'::tsquery, #)"),
        (limits::NAME, "54000", "a", "to_regclass(#)"),
        (limits::DATETIME, "22007", " ", "(# || 'epoch')::date"),
        (limits::TIME_ZONE, "22023", "UTC", "now() AT TIME ZONE #"),
    ] {
        let query = |count| {
            format!(
                "SELECT ({}) IS NULL",
                call.replace('#', &format!("repeat('{unit}', {count})"))
            )
        };
        let error = rows(&mut session, &query(limit.max_bytes / unit.len() + 1))
            .await
            .unwrap_err();
        assert_eq!(error.code, code, "{call}: {error}");
        assert!(error.message.contains(&limit.max_bytes.to_string()), "{call}");
        session = self::session();
        rows(&mut session, &query(1)).await.unwrap();
    }
}

#[tokio::test]
async fn rows_cannot_be_nested_without_end() {
    let query =
        "WITH RECURSIVE t (n, r) AS (SELECT 1, ROW(1) UNION ALL SELECT n + 1, ROW(r) FROM t WHERE n < 300)
        SELECT count(r) FROM t";
    assert_eq!(rows(&mut session(), query).await.unwrap_err().code, "54001");
    let header = |below: u32| [1, Oid::RECORD.0, 12 * below + 4];
    let words = (0..50_000).rev().flat_map(header).chain([0]);
    let bytes: Vec<u8> = words.flat_map(u32::to_be_bytes).collect();
    assert_eq!(
        binary::parse(&bytes, Oid::RECORD.into()).unwrap_err().code,
        "54001"
    );
}

#[tokio::test]
async fn deep_plans_and_arrays_are_refused() {
    let tables = String::from_iter((0..900).map(|n| format!(", pg_am t{n}")));
    let joins = format!(
        "{}SELECT{}",
        "SELECT FROM (".repeat(5),
        format!(") x{tables}").repeat(5)
    );
    assert_eq!(rows(&mut session(), &joins).await.unwrap_err().code, "54001");
    let seventh = "SELECT array_agg('{{{{{{1}}}}}}'::int[]) IS NULL";
    assert_eq!(rows(&mut session(), seventh).await.unwrap_err().code, "54000");
}

#[tokio::test]
async fn the_deepest_jsonpath_fits_the_stack() {
    let path = format!(
        "'{}${}'::jsonpath",
        format!("{}(", "-".repeat(31)).repeat(31),
        ")".repeat(31)
    );
    rows(
        &mut session(),
        &format!("SELECT {path}::text, '1'::jsonb @? {path}"),
    )
    .await
    .unwrap();
}

#[tokio::test]
async fn a_view_is_defined_without_expanding_every_path_below_it() {
    let mut session = session();
    rows(&mut session, "CREATE VIEW v0 AS SELECT 'a'::varchar(3) AS a")
        .await
        .unwrap();
    for below in 0..40 {
        let create = format!(
            "CREATE VIEW v{} AS TABLE v{below} UNION ALL TABLE v{below}",
            below + 1
        );
        rows(&mut session, &create).await.unwrap();
    }
    let kinds = "SELECT DISTINCT atttypid, atttypmod FROM pg_attribute
        WHERE attrelid IN ('v0'::regclass, 'v40'::regclass)";
    assert_eq!(rows(&mut session, kinds).await.unwrap().len(), 1);
    assert_eq!(rows(&mut session, "TABLE v3").await.unwrap().len(), 8);
}
