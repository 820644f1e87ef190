//! Spilling, small batches and top-N sorts change no result, and temporary files have limits.

use std::sync::Arc;

use meridian_sql::engine::{Engine, EngineSession, Options};
use meridian_sql::execute::TempSpace;

use crate::evaluate::Row;
use crate::query::Value;
use crate::rows;
use crate::store::MemoryStore;

pub fn options(quota_bytes: u64) -> Options {
    Options {
        temp_space: Some(TempSpace::in_memory(quota_bytes)),
        ..Options::default()
    }
}

/// Of four databases, two spill and two have batches of one row.
pub fn settings(seed: u64) -> Vec<(String, String)> {
    let all = [(1, "meridian.spill_rows", "2"), (2, "meridian.batch_rows", "1")];
    let chosen = all.into_iter().filter(|(bit, ..)| seed & bit != 0);
    chosen
        .map(|(_, name, value)| (name.into(), value.into()))
        .collect()
}

fn start(options: Options) -> (Arc<Engine>, Arc<TempSpace>) {
    let space = options.temp_space.clone().unwrap();
    (
        Engine::new(Arc::new(MemoryStore::default()), Arc::new(|| 0), options),
        space,
    )
}

async fn run(session: &mut EngineSession, text: &str) -> Vec<Row> {
    rows(session, text)
        .await
        .unwrap_or_else(|error| panic!("{text}: {error}"))
}

const VIEWS: &str = "
    CREATE TYPE mood AS ENUM ('low', 'high');
    CREATE VIEW a AS SELECT g id, nullif(g * 7 % 53, 3) k, CASE WHEN g % 4 > 0 THEN 1 ELSE g END skewed,
        CASE g % 5 WHEN 0 THEN g * 1e20 WHEN 1 THEN -g / 8.0 WHEN 2 THEN g % 9 * 0.50 ELSE g % 9 * 0.5 END n,
        'a long prefix ' || g % 31 t, rpad('x', 1 + g % 3)::bpchar c, (g % 11 - 5) * -0.5::float8 f,
        (ARRAY['low', 'high'])[1 + g % 2]::mood m
    FROM generate_series(1, 300) g OFFSET 0;
    CREATE VIEW b AS SELECT g id, nullif(g * 5 % 71, 4)::bigint k, CASE WHEN g % 3 > 0 THEN 1 ELSE -g END skewed
    FROM generate_series(1, 90) g OFFSET 0";

/// Their order is defined, if only by the stability of sorts.
const ORDERED: &[&str] = &[
    "SELECT id FROM a ORDER BY k DESC, t",
    "SELECT id, n::text FROM a ORDER BY n",
    "SELECT id FROM a ORDER BY f DESC, k + 1 NULLS FIRST",
    "SELECT id FROM a ORDER BY t LIMIT 20 OFFSET 70",
    "SELECT DISTINCT ON (k) k, id FROM a ORDER BY k, id DESC",
    "SELECT m::text, to_json(r)::text, e::text, (p = ROW('x'::char(5)))::text
     FROM (SELECT m, a r, ARRAY[a] e, ROW(c) p FROM a ORDER BY k OFFSET 0) s",
    "SELECT md5(string_agg(g::text, ',' ORDER BY g % 7, -g)) FROM generate_series(1, 1500) g",
];

const UNORDERED: &[&str] = &[
    "SELECT k, count(*), sum(n)::text, avg(id)::text, max(t), count(DISTINCT t), array_agg(id)::text FROM a GROUP BY k",
    "SELECT n::text, count(*) FROM a GROUP BY n",
    "SELECT k, m::text, grouping(k, m), count(*) FROM a GROUP BY CUBE (k, m)",
    "SELECT octet_length(c), k, min(id) FROM a GROUP BY c, k",
    "SELECT k, skewed FROM a UNION SELECT k, skewed FROM b",
    "SELECT k FROM a INTERSECT SELECT k FROM b",
    "SELECT k FROM a INTERSECT ALL SELECT k FROM b",
    "SELECT k FROM b EXCEPT SELECT k FROM a",
    "SELECT k FROM a EXCEPT ALL SELECT k FROM b",
];

/// Joins of each kind, with even keys, skewed keys and none.
fn joins() -> Vec<String> {
    let mut all = Vec::new();
    for on in [
        "a.k = b.k",
        "a.skewed = b.skewed AND a.id % 40 = b.id % 50 + a.k - b.k",
        "a.id + b.id < 20",
    ] {
        for kind in ["INNER", "LEFT", "RIGHT", "FULL"] {
            all.push(format!("SELECT a.id, b.id FROM a {kind} JOIN b ON {on}"));
        }
        for not in ["", "NOT"] {
            all.push(format!(
                "SELECT id FROM a WHERE {not} EXISTS (SELECT FROM b WHERE {on})"
            ));
            all.push(format!(
                "SELECT id FROM b WHERE {not} EXISTS (SELECT FROM a WHERE {on})"
            ));
        }
    }
    all
}

#[tokio::test]
async fn spilling_and_small_batches_change_no_result() {
    let (engine, space) = start(options(1 << 30));
    let mut plain = engine.session("test", &[]).unwrap();
    run(&mut plain, VIEWS).await;
    let mut other = engine.session("test", &[]).unwrap();
    let joins = joins();
    for text in ORDERED
        .iter()
        .chain(UNORDERED)
        .copied()
        .chain(joins.iter().map(String::as_str))
    {
        let arranged = |mut rows: Vec<Row>| {
            if !ORDERED.contains(&text) {
                rows.sort();
            }
            rows
        };
        let expected = arranged(run(&mut plain, text).await);
        assert!(!expected.is_empty(), "{text}");
        for (spill, batch) in [(1, 256), (12, 1)] {
            let set = format!("SET meridian.spill_rows = {spill}; SET meridian.batch_rows = {batch}");
            run(&mut other, &set).await;
            assert_eq!(arranged(run(&mut other, text).await), expected, "{set}; {text}");
            assert_eq!(space.used_bytes(), 0, "{text}");
        }
    }
}

#[tokio::test]
async fn spilled_joins_keep_the_left_order_and_return_right_rows_once() {
    let (engine, _) = start(options(1 << 30));
    let mut session = engine.session("test", &[]).unwrap();
    let setup = "CREATE TABLE many (id int PRIMARY KEY, k int); CREATE TABLE few (id int PRIMARY KEY, k int)";
    run(&mut session, setup).await;
    let setup = "INSERT INTO many SELECT g, g * 7 % 20 FROM generate_series(1, 600) g;
        INSERT INTO few SELECT g, CASE WHEN g % 2 = 0 THEN 5 ELSE g END FROM generate_series(1, 40) g";
    run(&mut session, setup).await;
    run(
        &mut session,
        "SET meridian.spill_rows = 3; SET enable_nestloop = off",
    )
    .await;
    let exists = "EXISTS (SELECT FROM many WHERE many.k = few.k AND many.id > few.id * 20)";
    let matched = |id: &i64| {
        let k = if id % 2 == 0 { 5 } else { *id };
        (id * 20 + 1..=600).any(|g| g * 7 % 20 == k)
    };
    let repeats = |g: i64| if g * 7 % 20 == 5 { 21 } else { 1 };
    let cases: [(_, _, Vec<i64>); 3] = [
        (
            "Right Semi",
            format!("SELECT id FROM few WHERE {exists} ORDER BY id + 0"),
            (1..=40).filter(matched).collect(),
        ),
        (
            "Right Anti",
            format!("SELECT id FROM few WHERE NOT {exists} ORDER BY id + 0"),
            (1..=40).filter(|id| !matched(id)).collect(),
        ),
        (
            "Hash Left",
            "SELECT many.id FROM many LEFT JOIN few USING (k) ORDER BY many.id".to_owned(),
            (1..=600)
                .flat_map(|g| std::iter::repeat_n(g, repeats(g)))
                .collect(),
        ),
    ];
    for (method, text, expected) in cases {
        let plan = format!("{:?}", run(&mut session, &format!("EXPLAIN {text}")).await);
        assert!(
            plan.contains(method) && plan.contains("Sort") == text.ends_with("+ 0"),
            "{plan}"
        );
        let expected: Vec<Row> = expected.into_iter().map(|id| vec![Value::Int(id)]).collect();
        assert_eq!(run(&mut session, &text).await, expected, "{text}");
    }
}

#[tokio::test]
async fn the_top_rows_are_the_first_of_the_whole_sort() {
    let (engine, _) = start(options(1 << 30));
    let sorted = "SELECT g * 37 % 101, g FROM generate_series(1, 5000) g ORDER BY 1 DESC";
    let mut all: Vec<(i64, i64)> = (1..=5000).map(|g| (g * 37 % 101, g)).collect();
    all.sort_by_key(|(key, _)| -key);
    let all: Vec<Row> = all
        .into_iter()
        .map(|(key, g)| vec![Value::Int(key), Value::Int(g)])
        .collect();
    let mut session = engine.session("test", &[]).unwrap();
    for work_mem in ["64MB", "64kB"] {
        run(&mut session, &format!("SET work_mem = '{work_mem}'")).await;
        for (offset, count) in [(0, 1), (3, 60), (2000, 200), (4990, 10)] {
            let text = format!("{sorted} OFFSET {offset} FETCH FIRST {count} ROWS");
            let end = offset + count;
            assert_eq!(run(&mut session, &format!("{text} ONLY")).await, all[offset..end]);
            let ties = all[end..]
                .iter()
                .take_while(|row| row[0] == all[end - 1][0])
                .count();
            assert_eq!(
                run(&mut session, &format!("{text} WITH TIES")).await,
                all[offset..end + ties]
            );
        }
    }
}

/// About 6 MB of rows.
const WIDE: &str = "(SELECT g, repeat('x', 2000) || g v FROM generate_series(1, 3000) g OFFSET 0)";

/// Each gives 3000.
fn large_queries() -> [String; 4] {
    [
        format!("SELECT count(v) FROM (SELECT v FROM {WIDE} w ORDER BY -g OFFSET 0) s"),
        format!("SELECT count(*) FROM (SELECT v, count(*) FROM {WIDE} w GROUP BY v) s"),
        format!("SELECT count(*) FROM (SELECT DISTINCT v FROM {WIDE} w) s"),
        format!("SELECT count(*) FROM {WIDE} l FULL JOIN {WIDE} r ON l.v = r.v"),
    ]
}

#[tokio::test]
async fn rows_beyond_the_memory_of_a_statement_are_spilled() {
    let (engine, _) = start(Options {
        memory: 5 << 20,
        ..options(1 << 30)
    });
    let mut session = engine.session("test", &[]).unwrap();
    for text in large_queries() {
        assert_eq!(run(&mut session, &text).await, [[Value::Int(3000)]]);
    }
}

#[tokio::test]
async fn temporary_files_have_limits() {
    let (engine, space) = start(options(8 << 20));
    let small = [("work_mem".to_owned(), "64kB".to_owned())];
    let refusal = async |text: &str| {
        let error = rows(&mut engine.session("test", &small).unwrap(), text)
            .await
            .unwrap_err();
        assert!(error.code == "53400" && error.hint.is_some(), "{text}: {error:?}");
        error.into_fields().message
    };
    for text in large_queries() {
        let message = refusal(&format!("SET temp_file_limit = '1MB'; {text}")).await;
        assert_eq!(message, "temporary file size exceeds temp_file_limit (1024kB)");
        let message = refusal(&text.replace("3000", "4000")).await;
        assert_eq!(message, "the statement needs more than 6 MiB of temporary files");
        assert_eq!(space.used_bytes(), 0);
    }
    // An open cursor keeps its file, and the others share the rest.
    let sort = format!("SELECT g, v FROM {WIDE} w WHERE g <= 2200 ORDER BY -g");
    let (mut first, roomier) = (engine.session("test", &[]).unwrap(), "SET work_mem = '512kB'");
    run(
        &mut first,
        &format!("{roomier}; BEGIN; DECLARE c CURSOR FOR {sort}; FETCH c"),
    )
    .await;
    let message = refusal(&format!("{roomier}; {sort}")).await;
    assert_eq!(
        message,
        "the 8 MiB that this server has for temporary files are in use"
    );
    run(&mut first, "ROLLBACK").await;
    assert_eq!(space.used_bytes(), 0);
    // A top-N sort does not spill.
    let top = format!("SET temp_file_limit = 0; {roomier}; SELECT g FROM ({sort} LIMIT 1) s WHERE v > ''");
    assert_eq!(run(&mut first, &top).await, [[Value::Int(2200)]]);
}
