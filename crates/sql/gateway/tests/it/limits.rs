//! Input that would cost too much, and clients that misbehave or disappear. What they ask is
//! refused quickly or waits within fixed memory, and other clients do not notice.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::BoxFuture;
use meridian_postgres::Gate;
use meridian_sql::SqlResult;
use meridian_sql::engine::{Engine, Options};
use meridian_sql::session::Session;
use meridian_sql_gateway::ClientStore;
use meridian_sql_types::memory::Budget;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::sleep;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use crate::embedded::{Embedded, Layout};
use crate::server::{Server, code, rows};

/// A client that only does what it is told: it does not read results by itself.
struct Raw(TcpStream);

impl Raw {
    async fn connect(server: &Server) -> Self {
        let mut socket = TcpStream::connect(server.address).await.unwrap();
        let mut startup = 196_608_u32.to_be_bytes().to_vec();
        startup.extend(b"user\0me\0database\0meridian\0\0");
        let length = u32::try_from(startup.len() + 4).unwrap();
        socket.write_all(&length.to_be_bytes()).await.unwrap();
        socket.write_all(&startup).await.unwrap();
        let mut raw = Self(socket);
        raw.wait().await;
        raw
    }

    /// Reads until the server waits for the next statement.
    async fn wait(&mut self) {
        loop {
            let kind = self.0.read_u8().await.unwrap();
            let length = self.0.read_u32().await.unwrap();
            let mut body = vec![0; usize::try_from(length).unwrap() - 4];
            self.0.read_exact(&mut body).await.unwrap();
            assert_ne!(kind, b'E', "{}", String::from_utf8_lossy(&body));
            if kind == b'Z' {
                return;
            }
        }
    }

    async fn send(&mut self, text: &str) {
        let length = u32::try_from(text.len() + 5).unwrap();
        self.0.write_all(b"Q").await.unwrap();
        self.0.write_all(&length.to_be_bytes()).await.unwrap();
        self.0.write_all(text.as_bytes()).await.unwrap();
        self.0.write_all(&[0]).await.unwrap();
    }
}

/// Runs a text while another client asks something every few milliseconds. Returns the longest time
/// that it waited.
async fn beside(server: &Server, work: impl Future<Output = ()>) -> Duration {
    let other = server.connect().await;
    let ask = async {
        let mut longest = Duration::ZERO;
        loop {
            let began = Instant::now();
            assert_eq!(rows(&other, "SELECT 1").await, ["1"]);
            longest = longest.max(began.elapsed());
            if longest > Duration::from_secs(30) {
                return longest;
            }
            sleep(Duration::from_millis(5)).await;
        }
    };
    let mut longest = Duration::ZERO;
    tokio::pin!(ask, work);
    tokio::select! {
        waited = &mut ask => longest = waited,
        () = work => {}
    }
    longest
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_statements() {
    let server = Server::open().await;
    let client = server.connect().await;
    let work = async {
        // One long value is no problem.
        let text = format!("SELECT length('{}')", "x".repeat(10 << 20));
        assert_eq!(rows(&client, &text).await, ["10485760"]);
        // Many lines with texts take no longer than their length.
        let lines = "(1,'a',2,3,4,5),\n".repeat(40_000);
        let text = format!("SELECT count(*) FROM (VALUES {lines} (1,'b',2,3,4,5)) v");
        assert_eq!(rows(&client, &text).await, ["40001"]);
    };
    let waited = beside(&server, work).await;
    assert!(waited < Duration::from_secs(20), "{waited:?}");
}

#[tokio::test]
async fn long_texts_of_do_and_execute() {
    let (server, _engine) = Server::with_engine(Options::default()).await;
    let client = server.connect().await;
    let list = "1,".repeat(250_000);
    let block = format!(
        "DO $$ BEGIN
            EXECUTE repeat(';', 500000) || 'CREATE TABLE t AS SELECT 7; PREPARE p AS TABLE t';
            RETURN;
            PERFORM ARRAY[{list}1];
        END $$"
    );
    rows(&client, &block).await;
    assert_eq!(rows(&client, "EXECUTE p").await, ["7"]);
}

async fn with_budget(bytes: usize) -> Server {
    let budget = Arc::new(Budget::new(bytes));
    let cluster = Arc::new(Embedded::start(Layout::WITHOUT_SQL).await);
    let engine = Engine::with_budget(
        Arc::new(ClientStore::new(cluster.store())),
        Arc::new(|| 0),
        Options {
            memory: budget.statement_limit(),
            ..Options::default()
        },
        Default::default(),
        budget,
    );
    Server::of_engine(cluster, engine).await
}

#[tokio::test]
async fn the_statements_and_cursors_of_a_session_leave_memory_to_others() {
    const ROWS: &str = "SELECT repeat('x', 100000 + g) FROM generate_series(1, 2) g";
    const LARGE: &str = "SELECT length(repeat('x', 1200000 + g)) FROM generate_series(0, 0) g";
    let server = with_budget(32 << 20).await;
    let (greedy, other) = (server.connect().await, server.connect().await);
    let declare = "DECLARE NAME CURSOR WITH HOLD FOR";
    for (text, expected) in [
        (
            format!("PREPARE NAME AS SELECT 1 -- {}", "x".repeat(200_000)),
            100..130,
        ),
        (format!("{declare} {ROWS}"), 100..130),
        (
            format!("DO $$ BEGIN EXECUTE $q$ {declare} {ROWS} $q$; END $$"),
            100..130,
        ),
        (format!("{declare} SELECT 1"), 1_500..1_520),
    ] {
        let mut count = 0;
        let refusal = loop {
            assert!(count < expected.end, "{text:.100}");
            match greedy
                .batch_execute(&text.replace("NAME", &format!("n{count}")))
                .await
            {
                Ok(()) => count += 1,
                Err(refusal) => break refusal,
            }
        };
        assert_eq!(refusal.code(), Some(&SqlState::OUT_OF_MEMORY));
        assert!(expected.contains(&count), "{count}: {text:.100}");
        assert_eq!(rows(&other, LARGE).await, ["1200000"]);
        rows(&greedy, "CLOSE ALL; DEALLOCATE ALL").await;
    }
}

#[tokio::test]
async fn memory_limits_the_number_of_portals() {
    let server = with_budget(32 << 20).await;
    let mut client = server.connect().await;
    let txn = client.transaction().await.unwrap();
    let statement = txn.prepare("SELECT 1").await.unwrap();
    let mut portals = Vec::new();
    let refusal = loop {
        assert!(portals.len() < 2_000);
        match txn.bind(&statement, &[]).await {
            Ok(portal) => portals.push(portal),
            Err(refusal) => break refusal,
        }
    };
    assert_eq!(refusal.code(), Some(&SqlState::OUT_OF_MEMORY));
    // Those beyond 1,000 get a sixteenth of the memory.
    assert!((1_100..1_130).contains(&portals.len()), "{}", portals.len());
}

#[tokio::test]
async fn memory_limits_the_length_of_a_text() {
    let options = Options {
        memory: 8 << 20,
        ..Options::default()
    };
    let (server, _engine) = Server::with_engine(options).await;
    let client = server.connect().await;
    let list = |count: usize| format!("SELECT 2 WHERE 2 IN ({}2)", "1,".repeat(count));
    assert_eq!(code(&client, &list(500_000)).await, SqlState::OUT_OF_MEMORY);
    assert_eq!(rows(&client, &list(20_000)).await, ["2"]);
    let numbers = Vec::from_iter((0..1_100).map(|number| number.to_string()));
    let script = format!("SELECT {}", numbers.join("; SELECT "));
    assert_eq!(rows(&client, &script).await, numbers);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deeply_nested_statements() {
    const DEPTH: usize = 10_000;
    let server = Server::open().await;
    let client = server.connect().await;
    let around = |open: &str, close: &str| format!("SELECT {}1{}", open.repeat(DEPTH), close.repeat(DEPTH));
    let nested = [
        around("(", ")"),
        around("(SELECT ", ")"),
        around("ARRAY[", "]"),
        around("abs(", ")"),
        around("- ", ""),
        around("NOT ", ""),
        around("CASE WHEN true THEN ", " END"),
        around("", "::int"),
        around("", " + 1"),
        around("", " UNION SELECT 1"),
        around("", "[1]"),
        format!("SELECT * FROM {}t{}", "(".repeat(DEPTH), ")".repeat(DEPTH)),
        format!("SELECT '{}1{}'::jsonb", "[".repeat(DEPTH), "]".repeat(DEPTH)),
    ];
    for text in nested {
        let began = Instant::now();
        let shown: String = text.chars().take(60).collect();
        let refused = code(&client, &text).await;
        // 54001, or a syntax error where PostgreSQL does not allow it either.
        let known = ["54001", "42601", "42804", "22P02"];
        assert!(known.contains(&refused.code()), "{shown}: {refused:?}");
        assert!(began.elapsed() < Duration::from_secs(30), "{shown}");
    }
    // Programs write such chains.
    let chain = " OR n = 1".repeat(2_000);
    let text = format!("SELECT n FROM (VALUES (1), (2)) v(n) WHERE n = 1{chain}");
    assert_eq!(rows(&client, &text).await, ["1"]);
}

/// The last value of the sequence `s`, which tells how far a statement has come that uses it.
async fn progress(client: &Client) -> i64 {
    let last = rows(client, "SELECT last_value FROM s").await.pop().unwrap();
    last.parse().unwrap()
}

/// Waits until statements that use the sequence have stopped, and returns its value.
async fn standstill(client: &Client) -> i64 {
    let mut last = progress(client).await;
    let began = Instant::now();
    loop {
        sleep(Duration::from_millis(500)).await;
        let next = progress(client).await;
        if next == last {
            return last;
        }
        assert!(began.elapsed() < Duration::from_secs(30), "it still runs");
        last = next;
    }
}

/// The result has 10 GB. The server makes no more of it than the client reads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn results_that_nobody_reads() {
    let server = Server::open().await;
    let client = server.connect().await;
    client.batch_execute("CREATE SEQUENCE s").await.unwrap();
    let mut raw = Raw::connect(&server).await;
    raw.send("SELECT nextval('s'), repeat('x', 10000) FROM generate_series(1, 1000000)")
        .await;
    let rows_made = standstill(&client).await;
    // What the buffers of both sockets and of the server hold.
    assert!((1..5_000).contains(&rows_made), "{rows_made}");
    // It continues where it was.
    let mut some = vec![0; 20 << 20];
    raw.0.read_exact(&mut some).await.unwrap();
    assert!(standstill(&client).await > rows_made);
    drop(raw);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cross_joins_of_large_tables() {
    let server = Server::open().await;
    let client = server.connect().await;
    let create = "CREATE SEQUENCE s;
        CREATE TABLE a AS SELECT i, repeat('a', 1000) t FROM generate_series(1, 2000) i;
        CREATE TABLE b AS SELECT i, repeat('b', 1000) t FROM generate_series(1, 2000) i;";
    client.batch_execute(create).await.unwrap();
    let mut raw = Raw::connect(&server).await;
    // 4 million rows, of which the client reads a few.
    raw.send("SELECT nextval('s'), * FROM a, b").await;
    let mut some = vec![0; 1 << 20];
    raw.0.read_exact(&mut some).await.unwrap();
    assert!(standstill(&client).await < 50_000);
    // A sort of all of them spills more than it may.
    let work = async {
        client
            .batch_execute("SET temp_file_limit = '100MB'")
            .await
            .unwrap();
        let sorted = "SELECT * FROM a, b ORDER BY a.t || b.t, a.i + b.i";
        assert_eq!(
            code(&client, sorted).await,
            SqlState::CONFIGURATION_LIMIT_EXCEEDED
        );
    };
    let waited = beside(&server, work).await;
    assert!(waited < Duration::from_secs(20), "{waited:?}");
}

/// Lets everyone use an engine that the test knows, too.
pub struct OpenGate(pub Arc<Engine>);

impl Gate for OpenGate {
    fn verifier(&self, _: &str) -> Option<String> {
        None
    }

    fn needs_login(&self) -> bool {
        false
    }

    fn open(
        &self,
        user: &str,
        _: Option<String>,
        _: IpAddr,
        _: &str,
        settings: &[(String, String)],
    ) -> BoxFuture<'_, SqlResult<Box<dyn Session>>> {
        let session = self.0.session(user, settings);
        async move { Ok(Box::new(session?) as Box<dyn Session>) }.boxed()
    }
}

/// An open transaction, cursors, temporary tables and a running statement.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_disappear_leave_nothing() {
    let (server, engine) = Server::with_engine(Options::default()).await;
    let client = server.connect().await;
    let create = "CREATE SEQUENCE s; CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0)";
    client.batch_execute(create).await.unwrap();
    let known = "SELECT count(*) FROM pg_class WHERE relname = 'gone'";
    let mut raw = Raw::connect(&server).await;
    raw.send("CREATE TEMPORARY TABLE gone AS SELECT 1 AS a").await;
    raw.wait().await;
    raw.send("BEGIN; UPDATE t SET n = 7; DECLARE c CURSOR FOR SELECT * FROM t; FETCH c")
        .await;
    raw.wait().await;
    assert_eq!(rows(&client, known).await, ["1"]);
    raw.send("SELECT count(nextval('s')) FROM generate_series(1, 1000000000)")
        .await;
    while progress(&client).await < 1_000 {
        sleep(Duration::from_millis(10)).await;
    }
    drop(raw);
    standstill(&client).await;
    client.batch_execute("UPDATE t SET n = n + 1").await.unwrap();
    assert_eq!(rows(&client, "SELECT n FROM t").await, ["1"]);
    // The server does this every minute.
    engine.collect_garbage().await.unwrap();
    assert_eq!(rows(&client, known).await, ["0"]);
}
