//! Builds and rewrites whose keys are sorted in temporary files, and committed in many chunks.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use futures::channel::{mpsc, oneshot};
use futures::future::BoxFuture;
use meridian_sql::catalog::keys;
use meridian_sql::engine::{Engine, Options};
use meridian_sql::execute::TempSpace;
use meridian_sql::store::{Begin, Locker, Store, Transaction};
use meridian_sql::transaction::{Thresholds, listed_layers};
use meridian_sql::{SqlError, SqlResult};
use meridian_sql_gateway::ClientStore;
use meridian_types::LockerId;

use super::watched::{self, Held, Moment};
use super::{empty, engine, entries, run};
use crate::embedded::{Embedded, Layout};
use crate::server::{Server, code, rows};

const SCHEMA: &str = "CREATE TYPE era AS ENUM ('old');
    CREATE FUNCTION letters(era) RETURNS int LANGUAGE sql IMMUTABLE RETURN length($1::text);
    CREATE TABLE t (id int PRIMARY KEY, a int, b int, c era DEFAULT 'old');
    INSERT INTO t SELECT n, n * 37 % 101, n % 5 FROM generate_series(0, 100) n";

/// It has more keys than a commit of [`sorting_engine`].
const WRITE: &str = "DELETE FROM t WHERE id % 7 = 0; UPDATE t SET a = a + 200 WHERE id % 7 = 1;
    UPDATE t SET b = 9 WHERE id % 7 = 2; UPDATE t SET id = -id WHERE id = 3;
    INSERT INTO t VALUES (500, 0, 0); UPDATE t SET c = 'new'";

pub fn sorting_engine(store: impl Store + 'static, minute: i64) -> Arc<Engine> {
    sorting_engine_at(store, move || minute)
}

/// [`sorting_engine`] with a clock that advances.
pub fn sorting_engine_at(
    store: impl Store + 'static,
    minute: impl Fn() -> i64 + Send + Sync + 'static,
) -> Arc<Engine> {
    let options = Options {
        temp_space: Some(TempSpace::in_memory(1 << 20)),
        transactions: Thresholds {
            buffer_bytes: 1_000,
            commit_keys: 80,
            ..Thresholds::default()
        },
        ..Options::default()
    };
    Engine::new(Arc::new(store), Arc::new(move || minute() * 60_000_000), options)
}

/// Holds each chunk before or after its check, and so before its commit.
struct HeldChunks(ClientStore, Moment, mpsc::UnboundedSender<Held>);

async fn hold(moment: Moment, held: &mpsc::UnboundedSender<Held>) {
    let (sender, receiver) = oneshot::channel();
    held.unbounded_send((moment, sender)).unwrap();
    receiver.await.unwrap();
}

impl Store for HeldChunks {
    fn begin(&self, begin: Begin) -> BoxFuture<'_, SqlResult<Box<dyn Transaction>>> {
        Box::pin(async move {
            if self.1 == Moment::Before && begin.min_start.is_some() {
                hold(self.1, &self.2).await;
            }
            self.0.begin(begin).await
        })
    }

    fn spawn(&self, work: BoxFuture<'static, SqlResult<()>>) -> BoxFuture<'static, SqlResult<()>> {
        let (moment, held) = (self.1, self.2.clone());
        Box::pin(async move {
            if moment == Moment::After {
                hold(moment, &held).await;
            }
            work.await
        })
    }

    fn locker(&self, id: LockerId) -> Option<Arc<dyn Locker>> {
        self.0.locker(id)
    }
}

/// Leaves its layers unfolded, like a process that dies after their publication.
pub struct NoFolds(pub Arc<ClientStore>);

pub async fn has_layer(store: &ClientStore) -> bool {
    let txn = store.begin(Begin::only_reading()).await.unwrap();
    let found = txn.get(vec![keys::layers()], false).await.unwrap();
    !listed_layers(found[0].as_ref()).unwrap().is_empty()
}

impl Store for NoFolds {
    fn begin(&self, begin: Begin) -> BoxFuture<'_, SqlResult<Box<dyn Transaction>>> {
        self.0.begin(begin)
    }

    fn spawn(&self, work: BoxFuture<'static, SqlResult<()>>) -> BoxFuture<'static, SqlResult<()>> {
        let store = self.0.clone();
        self.0.spawn(Box::pin(async move {
            match has_layer(&store).await {
                true => Err(SqlError::internal("this process folds no layer")),
                false => work.await,
            }
        }))
    }

    fn locker(&self, id: LockerId) -> Option<Arc<dyn Locker>> {
        self.0.locker(id)
    }
}

/// What happens with [`WRITE`], which commits while the first chunk is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Nothing,
    /// It stays an unfolded layer.
    Layer,
    /// The builder dies at its fourth chunk.
    Crash,
    /// Another builder has completed the index before.
    Rival,
}

async fn build_beside_writer(cluster: &Embedded, kind: &str, columns: &str, moment: Moment, event: Event) {
    let case = format!("{kind} {columns} {moment:?} {event:?}");
    let store = empty(cluster).await;
    let plain = engine(store(), 0);
    let mut user = plain.session("me", &[]).unwrap();
    run(&mut user, SCHEMA).await.unwrap();
    let create = format!("CREATE {kind} INDEX ASYNC built ON t {columns}");
    run(&mut user, &create).await.unwrap();
    let writing = match event {
        Event::Layer => sorting_engine(NoFolds(Arc::new(store())), 0),
        _ => plain.clone(),
    };
    let mut writer = writing.session("me", &[]).unwrap();
    let (sender, mut held) = mpsc::unbounded();
    let builder = sorting_engine(HeldChunks(store(), moment, sender), 1);
    let rival = sorting_engine(store(), 2);
    let mut chunks = 0;
    let on_held = async |_: Moment| {
        chunks += 1;
        if chunks == 1 {
            if event == Event::Rival {
                rival.continue_building().await.unwrap();
            }
            run(&mut writer, "ALTER TYPE era ADD VALUE 'new'").await.unwrap();
            run(&mut writer, WRITE).await.unwrap();
            assert_eq!(has_layer(&store()).await, event == Event::Layer, "{case}");
        }
        event != Event::Crash || chunks < 4
    };
    let built = watched::run(builder.continue_building(), &mut held, on_held).await;
    assert_eq!(
        built.transpose().unwrap().is_none(),
        event == Event::Crash,
        "{case}"
    );
    assert!(chunks >= 3, "{case}");
    rival.continue_building().await.unwrap();
    rival.fold_layers().await.unwrap();
    let valid = "SELECT 1 FROM pg_index WHERE indisvalid AND indexrelid = 'built'::regclass";
    assert_eq!(run(&mut user, valid).await.unwrap().len(), 1, "{case}");
    assert_eq!(plain.verify().await.unwrap(), [""; 0], "{case}");
}

#[tokio::test]
async fn a_pass_writes_no_entry_that_writers_have_outdated_since_its_snapshot() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    for (kind, columns, event) in [
        ("", "(a)", Event::Nothing),
        ("", "(id, b)", Event::Nothing),
        ("", "USING gin ((ARRAY[a, b]))", Event::Nothing),
        ("UNIQUE", "(a) INCLUDE (b)", Event::Nothing),
        ("UNIQUE", "(a) INCLUDE (b)", Event::Layer),
        ("UNIQUE", "(a)", Event::Crash),
        ("", "(a)", Event::Layer),
        ("", "(a)", Event::Rival),
    ] {
        for moment in [Moment::Before, Moment::After] {
            build_beside_writer(&cluster, kind, columns, moment, event).await;
        }
    }
}

/// Both labels give the same entry, so the writer leaves it to the builder.
#[tokio::test]
async fn a_pass_keeps_the_entry_of_a_row_with_a_newer_enum_label() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    build_beside_writer(&cluster, "", "(a, letters(c))", Moment::Before, Event::Layer).await;
}

#[tokio::test]
async fn an_index_can_be_dropped_while_it_is_built() {
    let (server, _) = Server::with_engine(Options::default()).await;
    let client = server.connect().await;
    rows(&client, SCHEMA).await;
    let indexes = "SELECT indexrelid::regclass, indisvalid FROM pg_index
        WHERE indrelid = 't'::regclass AND NOT indisprimary";
    let job = rows(&client, "CREATE INDEX ASYNC t_a ON t (a)").await;
    let (sender, mut held) = mpsc::unbounded();
    let chunks = HeldChunks(ClientStore::new(server.store()), Moment::Before, sender);
    let (builder, mut is_dropped) = (sorting_engine(chunks, 1), false);
    let on_held = async |_: Moment| {
        if !std::mem::replace(&mut is_dropped, true) {
            assert_eq!(rows(&client, indexes).await, ["t_a|f"]);
            let plan = rows(&client, "EXPLAIN SELECT * FROM t WHERE a = 3")
                .await
                .concat();
            assert!(!plan.contains("t_a"), "{plan}");
            rows(&client, "DROP INDEX t_a").await;
        }
        true
    };
    let built = watched::run(builder.continue_building(), &mut held, on_held).await;
    built.unwrap().unwrap();
    let wait = |job: &[String]| format!("CALL sys.wait_for_job('{}')", job[0]);
    assert_eq!(code(&client, &wait(&job)).await.code(), "42704");

    let node = Server::beside(&server.cluster, Default::default(), None);
    let client = node.connect().await;
    let job = rows(&client, "CREATE INDEX ASYNC t_a ON t (a)").await;
    rows(&client, &wait(&job)).await;
    let jobs = "SELECT status, object_name FROM sys.jobs ORDER BY job_id";
    assert_eq!(rows(&client, jobs).await, ["cancelled|t_a", "completed|t_a"]);
    assert_eq!(rows(&client, indexes).await, ["t_a|t"]);
}

#[tokio::test]
async fn duplicates_are_found_within_a_chunk_and_across_chunks() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let sorting = sorting_engine(ClientStore::new(cluster.store()), 0);
    let mut user = sorting.session("me", &[]).unwrap();
    let table = "CREATE TABLE t AS SELECT n AS id, (306 + n * 37) % 307 AS a FROM generate_series(0, 307) n";
    run(&mut user, table).await.unwrap();
    // A chunk has 20 entries.
    for value in [5, 19] {
        let repeat = format!("UPDATE t SET a = {value} WHERE id = 307");
        run(&mut user, &repeat).await.unwrap();
        for text in [
            "CREATE UNIQUE INDEX CONCURRENTLY ON t (a)",
            "ALTER TABLE t ADD PRIMARY KEY (a)",
        ] {
            let mut session = sorting.session("me", &[]).unwrap();
            let error = run(&mut session, text).await.unwrap_err();
            assert_eq!(
                error.detail,
                Some(format!("Key (a)=({value}) is duplicated.")),
                "{text}"
            );
        }
    }
    run(&mut user, "DELETE FROM t WHERE id = 307").await.unwrap();
    run(&mut user, "ALTER TABLE t ADD PRIMARY KEY (a)").await.unwrap();
    assert_eq!(run(&mut user, "TABLE t").await.unwrap().len(), 307);
}

/// Counts the pauses before chunks, which are too small for a whole millisecond.
struct Pauses(HeldChunks, Arc<AtomicUsize>);

impl Store for Pauses {
    fn begin(&self, begin: Begin) -> BoxFuture<'_, SqlResult<Box<dyn Transaction>>> {
        self.0.begin(begin)
    }

    fn locker(&self, id: LockerId) -> Option<Arc<dyn Locker>> {
        self.0.locker(id)
    }

    fn sleep(&self, millis: u64) -> BoxFuture<'_, ()> {
        self.1.fetch_add(usize::from(millis == 0), Relaxed);
        self.0.sleep(millis)
    }
}

#[tokio::test]
async fn a_pass_gives_way_to_writers_of_other_nodes_that_leave_its_entries_alone() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    for (text, gives_way) in [("SELECT 1", false), ("UPDATE t SET b = b + 1 WHERE id = 1", true)] {
        let store = empty(&cluster).await;
        let plain = engine(store(), 0);
        let mut user = plain.session("me", &[]).unwrap();
        // A round has 160 entries.
        let table = "CREATE TABLE t (id int PRIMARY KEY, a int, b int);
            INSERT INTO t SELECT n, -n, 0 FROM generate_series(1, 260) n";
        run(&mut user, table).await.unwrap();
        run(&mut user, "CREATE INDEX ASYNC built ON t (a)").await.unwrap();
        let (sender, mut held) = mpsc::unbounded();
        let pauses = Arc::<AtomicUsize>::default();
        let chunks = HeldChunks(store(), Moment::Before, sender);
        let builder = sorting_engine(Pauses(chunks, pauses.clone()), 1);
        let on_held = async |_: Moment| {
            run(&mut user, text).await.unwrap();
            true
        };
        let built = watched::run(builder.continue_building(), &mut held, on_held).await;
        built.unwrap().unwrap();
        assert_eq!(pauses.load(Relaxed) > 0, gives_way, "{text}");
    }
}

#[tokio::test]
async fn no_entry_is_written_before_the_sorted_ones() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let store = empty(&cluster).await;
    let plain = engine(store(), 0);
    let mut user = plain.session("me", &[]).unwrap();
    let table = "CREATE TABLE t (id int PRIMARY KEY, a int);
        INSERT INTO t SELECT n, -n FROM generate_series(1, 1000) n";
    run(&mut user, table).await.unwrap();
    run(&mut user, "CREATE INDEX ASYNC built ON t (a)").await.unwrap();
    let count = async || entries(&cluster).await.values().map(Vec::len).sum::<usize>();
    let before = count().await;
    let (sender, mut held) = mpsc::unbounded();
    let chunks = Arc::new(HeldChunks(store(), Moment::Before, sender));
    let builder = Engine::new(chunks, Arc::new(|| 60_000_000), Options::default());
    let mut at_first_chunk = None;
    let on_held = async |_: Moment| {
        at_first_chunk.get_or_insert(count().await);
        true
    };
    let built = watched::run(builder.continue_building(), &mut held, on_held).await;
    built.unwrap().unwrap();
    assert_eq!((at_first_chunk, count().await), (Some(before), before + 1000));
}
