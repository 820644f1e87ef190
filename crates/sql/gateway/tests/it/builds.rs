//! Online index builds with concurrent writers.
//!
//! Between any two steps of a builder, and between the reads of a step and its commit, others
//! write. The builder dies at random moments, and another one continues. At the end, the index must
//! hold exactly the entries of an index that is created when nobody writes.

mod conflicts;
pub mod sorted;
mod watched;

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_client::{KeyRange, ScanOptions};
use meridian_sql::engine::{Engine, EngineSession, Options};
use meridian_sql::error::state;
use meridian_sql::session::{Execution, Session};
use meridian_sql::store::Store;
use meridian_sql::{Datum, SqlResult};
use meridian_sql_gateway::ClientStore;
use watched::{Moment, WatchedStore};

use crate::embedded::{Embedded, Layout};

/// All keys of the rows and entries of SQL begin with these bytes.
const ENTRIES: &[u8] = &[0xff, b'S', b't'];
/// Ranges that would cut further tables only cost time.
const ONE_TABLE: Layout = Layout {
    cut_objects: 1,
    ..Layout::WITHOUT_SQL
};

pub fn engine(store: impl Store + 'static, minute: i64) -> Arc<Engine> {
    let options = Options {
        index_rows: 7,
        ..Options::default()
    };
    Engine::new(Arc::new(store), Arc::new(move || minute * 60_000_000), options)
}

/// Makes stores of the cluster, after it has [cleared](Embedded::clear) it.
async fn empty(cluster: &Embedded) -> impl Fn() -> ClientStore {
    cluster.clear().await;
    let client = cluster.store();
    move || ClientStore::new(client.clone())
}

pub async fn run(session: &mut EngineSession, text: &str) -> SqlResult<Vec<Vec<Datum>>> {
    let mut rows = Vec::new();
    for statement in session.parse(text)? {
        let prepared = session.prepare(&statement, &[]).await?;
        if let Execution::Rows(portal) = session.execute(prepared, Vec::new()).await? {
            loop {
                let batch = session.fetch(portal, 0).await?;
                rows.extend(batch.rows);
                if batch.done.is_some() {
                    break;
                }
            }
        }
    }
    session.sync().await?;
    Ok(rows)
}

/// Deterministic pseudo-random numbers.
struct Dice(u64);

impl Dice {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % end
    }
}

/// Clients that write the table t.
struct Writers {
    dice: Dice,
    /// Each statement is a transaction.
    plain: EngineSession,
    /// Its transaction stays open over several steps.
    slow: EngineSession,
    /// Whether the column `a` stays unique without an index.
    keeps_unique: bool,
}

impl Writers {
    fn statement(&mut self) -> String {
        let dice = &mut self.dice;
        let (id, other, value) = (dice.below(60), dice.below(60), dice.below(80));
        let free = match self.keeps_unique {
            true => format!("NOT EXISTS (SELECT 1 FROM t WHERE a = {value})"),
            false => "true".to_owned(),
        };
        match dice.below(8) {
            0 => format!(
                "INSERT INTO t SELECT {id}, {value}, {other}, 'new' WHERE {free} ON CONFLICT DO NOTHING"
            ),
            1 => format!(
                "INSERT INTO t SELECT {id}, {value}, 0, NULL WHERE {free}
                ON CONFLICT (id) DO UPDATE SET a = excluded.a, b = t.b + 1"
            ),
            2 => format!("UPDATE t SET a = {value} WHERE id = {id} AND {free}"),
            3 => format!("UPDATE t SET b = b + 1 WHERE id BETWEEN {id} AND {id} + 5"),
            4 => format!("DELETE FROM t WHERE id = {id}"),
            5 => format!(
                "UPDATE t SET id = {other} WHERE id = {id} AND NOT EXISTS (SELECT 1 FROM t WHERE id = {other})"
            ),
            // Two rows exchange their values.
            6 => format!(
                "UPDATE t SET a = o.a FROM t o WHERE (t.id, o.id) IN (({id}, {other}), ({other}, {id}))"
            ),
            _ => format!("UPDATE t SET a = NULL, c = 'none' WHERE id = {id}"),
        }
    }

    async fn write(&mut self) {
        for _ in 0..self.dice.below(4) {
            let text = self.statement();
            allowed(&text, run(&mut self.plain, &text).await);
        }
        if self.dice.below(2) == 0 {
            let begins = self.dice.below(2) == 0;
            let text = self.statement();
            let text = if begins { format!("BEGIN; {text}") } else { text };
            if allowed(&text, run(&mut self.slow, &text).await) && self.dice.below(2) == 0 {
                return;
            }
            allowed("COMMIT", run(&mut self.slow, "COMMIT").await);
        }
    }
}

/// Whether a write has succeeded. Others may only fail because of a conflict or a duplicate.
fn allowed(text: &str, result: SqlResult<Vec<Vec<Datum>>>) -> bool {
    match result {
        Ok(_) => true,
        Err(error) => {
            let codes = [state::SERIALIZATION_FAILURE, state::UNIQUE_VIOLATION];
            assert!(codes.contains(&error.code), "{text}: {error:?}");
            false
        }
    }
}

/// The entries of each index of the only table, by the numbers of the indexes.
async fn entries(cluster: &Embedded) -> BTreeMap<Vec<u8>, Vec<(Vec<u8>, Vec<u8>)>> {
    let range = KeyRange::prefix(ENTRIES.to_vec().into());
    let mut all: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let rows = cluster.store().scan(range, ScanOptions::default()).await.unwrap();
    for row in rows {
        let key = &row.key.0[ENTRIES.len()..];
        if let Some((index, rest)) = key.split_at_checked(8) {
            let entry = (rest.to_vec(), row.value.to_vec());
            all.entry(index.to_vec()).or_default().push(entry);
        }
    }
    all
}

/// Builds an index while others write, and returns whether that was possible.
async fn build(cluster: &Embedded, seed: u64, kind: &str, columns: &str, keeps_unique: bool) -> bool {
    let store = empty(cluster).await;
    let writing = engine(store(), 0);
    let mut user = writing.session("me", &[]).unwrap();
    let schema = "CREATE TABLE t (id int PRIMARY KEY, a int, b int, c text);
        INSERT INTO t SELECT n, n, n % 5, 'old' FROM generate_series(0, 40) n";
    run(&mut user, schema).await.unwrap();
    let create = format!("CREATE {kind} INDEX ASYNC built ON t {columns}");
    run(&mut user, &create).await.unwrap();
    let mut writers = Writers {
        dice: Dice(seed),
        plain: writing.session("me", &[]).unwrap(),
        slow: writing.session("me", &[]).unwrap(),
        keeps_unique,
    };
    let running = "SELECT 1 FROM pg_stat_progress_create_index";
    let mut minute = 0;
    while !run(&mut user, running).await.unwrap().is_empty() {
        // Another process, for which the claim of the last one has expired.
        minute += 1;
        let (watched, mut held) = WatchedStore::new(store());
        let builder = engine(watched, minute);
        let work = async {
            builder.continue_building().await.unwrap();
        };
        let on_held = async |moment: Moment| {
            writers.write().await;
            // After a commit it dies less often, so that it advances.
            writers.dice.below(if moment == Moment::Before { 6 } else { 12 }) > 0
        };
        watched::run(work, &mut held, on_held).await;
    }
    allowed("COMMIT", run(&mut writers.slow, "COMMIT").await);
    let valid = "SELECT 1 FROM pg_index WHERE indisvalid AND indexrelid = 'built'::regclass";
    let is_built = run(&mut user, valid).await.is_ok_and(|rows| !rows.is_empty());
    writing.collect_garbage().await.unwrap();
    if is_built {
        let reference = format!("CREATE {kind} INDEX reference ON t {columns}");
        run(&mut user, &reference).await.unwrap();
    }
    let all = entries(cluster).await;
    let all: Vec<_> = all.into_values().collect();
    match (is_built, all.as_slice()) {
        (true, [_, built, reference]) => assert_eq!(built, reference, "{columns}, seed {seed}"),
        (true, other) => panic!("{} indexes", other.len()),
        (false, all) => assert_eq!(all.len(), 1, "entries of a removed index, seed {seed}"),
    }
    is_built
}

#[tokio::test]
async fn an_index_has_all_entries_though_others_write_and_builders_die() {
    let cluster = Embedded::start(ONE_TABLE).await;
    for seed in 0..6 {
        for columns in [
            "(a)",
            "(b DESC, a)",
            "(a, c) WHERE b > 2",
            "((a + b), lower(c))",
            "(a) INCLUDE (b, c)",
            "USING gin ((ARRAY[a, b, 0]), (ARRAY[c]))",
        ] {
            assert!(build(&cluster, seed, "", columns, false).await);
        }
    }
}

/// Leaves a write open in a transaction that cannot be replayed.
async fn open_writer(engine: &Arc<Engine>, write: &str) -> EngineSession {
    let mut session = engine.session("me", &[]).unwrap();
    let text = format!("BEGIN; SAVEPOINT s; ROLLBACK TO s; {write}");
    run(&mut session, &text).await.unwrap();
    session
}

#[tokio::test]
async fn a_writer_from_before_an_index_commits_at_any_moment_of_its_build() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    for kind in ["", "UNIQUE"] {
        for turn in 1..40 {
            let store = empty(&cluster).await;
            let writing = engine(store(), 0);
            let mut user = writing.session("me", &[]).unwrap();
            let schema = "CREATE TABLE t (id int PRIMARY KEY, a int, b int);
                INSERT INTO t SELECT n, n, 0 FROM generate_series(0, 20) n";
            run(&mut user, schema).await.unwrap();
            let write = "UPDATE t SET a = 20 - a WHERE id % 4 = 0; UPDATE t SET b = 1 WHERE id % 4 = 1;
                DELETE FROM t WHERE id % 4 = 2; INSERT INTO t VALUES (-1, 18, 0), (30, 2, 0)";
            let mut writer = open_writer(&writing, write).await;
            let create = format!("CREATE {kind} INDEX ASYNC built ON t (a) INCLUDE (b)");
            run(&mut user, &create).await.unwrap();
            let (watched, mut held) = WatchedStore::new(store());
            let builder = engine(watched, 1);
            let work = async {
                builder.continue_building().await.unwrap();
            };
            let mut moments = 0;
            let on_held = async |_: Moment| {
                moments += 1;
                if moments == turn {
                    run(&mut writer, "COMMIT").await.unwrap();
                }
                true
            };
            watched::run(work, &mut held, on_held).await;
            let valid = "SELECT 1 FROM pg_index WHERE indisvalid AND indexrelid = 'built'::regclass";
            assert_eq!(run(&mut user, valid).await.unwrap().len(), 1, "{kind} {turn}");
            assert_eq!(writing.verify().await.unwrap(), [""; 0], "{kind} {turn}");
            if moments <= turn {
                assert!(turn > 2, "the build has several steps");
                break;
            }
        }
    }
}

#[tokio::test]
async fn a_writer_replaces_the_backfilled_entries_only_of_rows_that_give_them_up() {
    write_before_backfill("COMMIT").await;
}

#[tokio::test]
async fn a_writer_with_a_token_replaces_the_same_backfilled_entries() {
    write_before_backfill("SHOW meridian.commit_token; COMMIT").await;
}

async fn write_before_backfill(commit: &str) {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    for (write, commits) in [
        ("DELETE FROM t WHERE id < 3", true),
        ("UPDATE t SET a = id + 10 WHERE id < 3", true),
        ("UPDATE t SET a = 3 - a WHERE id < 3", true),
        ("UPDATE t SET a = NULL WHERE id = 1", true),
        ("UPDATE t SET b = 1 WHERE id < 3", true),
        ("UPDATE t SET id = 9 WHERE id = 1", true),
        ("UPDATE t SET c = 1; DELETE FROM t WHERE id = 1", true),
        ("INSERT INTO t VALUES (9, 1)", false),
        (
            "UPDATE t SET c = 1 WHERE id = 1; INSERT INTO t VALUES (9, 1)",
            false,
        ),
        (
            "UPDATE t SET c = 1 WHERE id = 1; INSERT INTO t VALUES (9, 1); DELETE FROM t WHERE id = 9",
            false,
        ),
        ("DELETE FROM t WHERE id = 1; INSERT INTO t VALUES (9, 2)", false),
    ] {
        let store = || ClientStore::new(cluster.store());
        let writing = engine(store(), 0);
        let mut user = writing.session("me", &[]).unwrap();
        let schema = "DROP TABLE IF EXISTS t; CREATE TABLE t (id int PRIMARY KEY, a int, b int, c int);
            INSERT INTO t VALUES (0, NULL), (1, 1), (2, 2), (3, 3)";
        run(&mut user, schema).await.unwrap();
        let create = "CREATE UNIQUE INDEX ASYNC built ON t (a) INCLUDE (b)";
        run(&mut user, create).await.unwrap();
        let mut writer = open_writer(&writing, write).await;
        engine(store(), 1).continue_building().await.unwrap();
        let valid = "SELECT 1 FROM pg_index WHERE indisvalid AND indexrelid = 'built'::regclass";
        assert_eq!(run(&mut user, valid).await.unwrap().len(), 1, "{write}");
        match run(&mut writer, commit).await {
            Ok(_) => assert!(commits, "{write}"),
            Err(error) => assert!(
                !commits && error.code == state::SERIALIZATION_FAILURE,
                "{write}: {error}"
            ),
        }
        assert_eq!(writing.verify().await.unwrap(), [""; 0], "{write}");
    }
}

#[tokio::test]
async fn a_writer_that_lost_its_locks_commits_if_the_build_ends_between_statements() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    for commit in ["COMMIT", "SHOW meridian.commit_token; COMMIT"] {
        let store = empty(&cluster).await;
        let writing = engine(store(), 0);
        let mut user = writing.session("me", &[]).unwrap();
        for text in [
            "CREATE TABLE t (id int PRIMARY KEY, a int); INSERT INTO t VALUES (1, 1), (2, 2)",
            "CREATE UNIQUE INDEX ASYNC built ON t (a)",
            "SET meridian.read_committed = on",
            "BEGIN; SAVEPOINT s; ROLLBACK TO s",
            "UPDATE t SET a = 3 WHERE id = 1",
        ] {
            run(&mut user, text).await.unwrap();
        }
        let builder = engine(store(), 1);
        cluster.losing_locks(builder.continue_building()).await.unwrap();
        run(&mut user, "DELETE FROM t WHERE id = 2").await.unwrap();
        run(&mut user, commit).await.unwrap();
        assert_eq!(run(&mut user, "TABLE t").await.unwrap().len(), 1, "{commit}");
        assert_eq!(writing.verify().await.unwrap(), [""; 0], "{commit}");
    }
}

#[tokio::test]
async fn a_duplicate_is_refused_if_the_build_ends_between_statements() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    for last in [
        "DELETE FROM t WHERE id = 1",
        "UPDATE t SET b = 1 WHERE id = 1",
        "DELETE FROM t WHERE id = 1; INSERT INTO t VALUES (8, 1); SHOW meridian.commit_token",
        "DELETE FROM t WHERE id = 1; SHOW meridian.commit_token",
        "UPDATE t SET b = 1 WHERE id = 1; SHOW meridian.commit_token",
    ] {
        let store = empty(&cluster).await;
        let writing = engine(store(), 0);
        let mut user = writing.session("me", &[]).unwrap();
        for text in [
            "CREATE TABLE t (id int PRIMARY KEY, a int, b int, c int); INSERT INTO t VALUES (1, 1)",
            "CREATE UNIQUE INDEX ASYNC built ON t (a) INCLUDE (b)",
            "SET meridian.read_committed = on",
            "BEGIN; SAVEPOINT s; ROLLBACK TO s",
            "UPDATE t SET c = 1 WHERE id = 1; INSERT INTO t VALUES (9, 1)",
        ] {
            run(&mut user, text).await.unwrap();
        }
        let builder = engine(store(), 1);
        cluster.losing_locks(builder.continue_building()).await.unwrap();
        let ended = run(&mut user, &format!("{last}; COMMIT")).await;
        assert_eq!(writing.verify().await.unwrap(), [""; 0], "{last}");
        assert_eq!(ended.unwrap_err().code, state::SERIALIZATION_FAILURE, "{last}");
    }
}

#[tokio::test]
async fn a_writer_leaves_no_entry_of_an_index_that_was_collected() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let writing = engine(ClientStore::new(cluster.store()), 0);
    let mut user = writing.session("me", &[]).unwrap();
    let schema = "CREATE TABLE t (id int PRIMARY KEY, a int); CREATE UNIQUE INDEX gone ON t (a);
        INSERT INTO t VALUES (1, 1)";
    run(&mut user, schema).await.unwrap();
    let mut writer = open_writer(&writing, "UPDATE t SET a = 2").await;
    run(&mut user, "DROP INDEX gone").await.unwrap();
    writing.collect_garbage().await.unwrap();
    let collected = entries(&cluster).await.len();
    run(&mut writer, "COMMIT").await.unwrap();
    assert_eq!((collected, entries(&cluster).await.len()), (1, 1));
}

#[tokio::test]
async fn a_unique_index_is_complete_or_removed() {
    let cluster = Embedded::start(ONE_TABLE).await;
    let mut removed = 0;
    for seed in 0..10 {
        assert!(build(&cluster, seed, "UNIQUE", "(a)", true).await, "seed {seed}");
        assert!(
            build(&cluster, seed, "UNIQUE", "(a) INCLUDE (b)", true).await,
            "seed {seed}"
        );
        assert!(build(&cluster, seed, "UNIQUE", "(a, id) WHERE b > 1", false).await);
        removed += usize::from(!build(&cluster, seed, "UNIQUE", "(a)", false).await);
    }
    assert!(removed > 0, "no writer has made a duplicate");
}

#[tokio::test]
async fn a_job_that_loses_a_build_to_another_node_does_not_wait_for_it() {
    let cluster = Embedded::start(ONE_TABLE).await;
    let store = empty(&cluster).await;
    let mut user = engine(store(), 0).session("me", &[]).unwrap();
    let schema = "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t SELECT generate_series(1, 40)";
    run(&mut user, schema).await.unwrap();
    run(&mut user, "CREATE INDEX ASYNC ON t (id)").await.unwrap();
    let (watched, mut held) = WatchedStore::new(store());
    let loser = engine(watched, 1);
    // The winner commits one step, and its claim never expires on the loser's clock.
    let overtake = async |_: Moment| {
        let (watched, mut held) = WatchedStore::new(store());
        let winner = engine(watched, 2);
        let until_commit = async |moment: Moment| moment == Moment::Before;
        let ended = watched::run(winner.continue_building(), &mut held, until_commit).await;
        ended.is_none()
    };
    let ended = watched::run(loser.continue_building(), &mut held, overtake).await;
    ended.unwrap().unwrap();
    let running = "SELECT 1 FROM pg_stat_progress_create_index";
    assert_eq!(run(&mut user, running).await.unwrap().len(), 1);
    engine(store(), 3).continue_building().await.unwrap();
    assert_eq!(run(&mut user, running).await.unwrap().len(), 0);
}
