//! Large and long SQL transactions, while their processes are killed.

use std::fs;
use std::net::TcpListener;
use std::time::{Duration, Instant};

use meridian_client::{Client, Key, KeyRange, RangeChange, ScanOptions};
use meridian_e2e::{Cluster, Layout};
use tokio::time::sleep;
use tokio_postgres::{NoTls, SimpleQueryMessage};

/// Only detects a test that hangs.
const TIMEOUT: Duration = Duration::from_secs(120);
/// A transaction is suspended after this time without use.
const IDLE: Duration = Duration::from_secs(5);
/// The list of layers. It has more than its format while there is one.
pub const LAYERS: &[u8] = b"\xffSc\0\0";

/// An update of all rows writes 12,500 keys, more than one commit of the store.
pub const TABLE: &str = "
    create table t (id int primary key, a int, b int);
    create index on t (a); create index on t (b);
    insert into t select id, 0, 0 from generate_series(1, 2500) id";
pub const UPDATE: &str = "update t set a = a + 1, b = b + 1";
/// `2500|N|N|2500|2500` after N whole updates. The last two come from the indexes.
pub const SUMMARY: &str = "
    select count(*), min(a), max(b), (select count(*) from t where a = (select a from t where id = 1)),
        (select count(*) from t where b = (select b from t where id = 2500)) from t";

pub fn summary(updates: u32) -> String {
    format!("2500|{updates}|{updates}|2500|2500")
}

/// A cluster with the SQL node `sql-1`.
pub struct SqlCluster {
    pub cluster: Cluster,
    port: u16,
}

impl SqlCluster {
    /// `edit` changes the configuration.
    pub async fn start(layout: Layout, edit: impl FnOnce(String) -> String) -> Self {
        let mut cluster = Cluster::start(layout).await;
        cluster.client().await.raise_cluster_version().await.unwrap();
        cluster.kill_all();
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        cluster.add_node("sql-1", "", "sql");
        drop(socket);
        let text = fs::read_to_string(cluster.config()).unwrap();
        fs::write(
            cluster.config(),
            edit(format!("{text}postgres = \"{address}\"\n")),
        )
        .unwrap();
        cluster.meridian(&["init", "--if-needed"]);
        cluster.start_all();
        cluster.wait_until_writable().await;
        cluster.wait_until_ready("sql-1").await;
        let port = address.port();
        Self { cluster, port }
    }

    pub async fn connect(&self) -> tokio_postgres::Client {
        let config = format!("host=127.0.0.1 port={} user=me dbname=meridian", self.port);
        let (client, connection) = tokio_postgres::connect(&config, NoTls).await.unwrap();
        tokio::spawn(connection);
        client
    }

    async fn crash(&mut self, node: &str) {
        self.cluster.kill(node);
        self.cluster.start_node(node);
        self.cluster.wait_until_ready(node).await;
        self.cluster.wait_until_writable().await;
    }
}

/// The rows as psql shows them with `-At`, separated by blanks.
async fn try_rows(sql: &tokio_postgres::Client, text: &str) -> Result<String, tokio_postgres::Error> {
    let messages = sql.simple_query(text).await?;
    let rows = messages.iter().filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => {
            let fields = (0..row.len()).map(|column| row.get(column).unwrap_or_default());
            Some(fields.collect::<Vec<_>>().join("|"))
        }
        _ => None,
    });
    Ok(rows.collect::<Vec<_>>().join(" "))
}

pub async fn rows(sql: &tokio_postgres::Client, text: &str) -> String {
    try_rows(sql, text)
        .await
        .unwrap_or_else(|error| panic!("{text}: {error:?}"))
}

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !holds().await {
        assert!(Instant::now() < deadline, "waited in vain until {what}");
        sleep(Duration::from_millis(2)).await;
    }
}

async fn has_layer(client: &Client) -> bool {
    let list = client.get(LAYERS).await;
    // In format 2, the only layer is announced, not published.
    list.is_ok_and(|list| list.is_some_and(|list| list.len() > 1 && list[0] == 1))
}

/// The last key with this prefix and the number of a layer.
async fn last_leased(client: &Client, prefix: &[u8]) -> Option<Key> {
    let keys = KeyRange::prefix(Key::from([prefix, b"\x80"].concat()));
    let last = client.scan(keys, ScanOptions::default().keys_only().reverse().limit(1));
    Some(last.await.ok()?.pop()?.key)
}

/// The value of a figure at all nodes with the role.
async fn figures(client: &Client, role: &str, name: &str) -> Vec<u64> {
    let nodes = client.cluster_status().await.unwrap().nodes;
    let services = nodes.iter().flat_map(|node| &node.services);
    services
        .filter(|service| service.role == role)
        .map(|service| service.figures[name])
        .collect()
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Phase {
    /// Before COMMIT.
    Buffered,
    /// The layer has its lease.
    Staging,
    /// It has its blocks, and waits for a row lock.
    Staged,
    /// That lock has just ended.
    Publishing,
    Folding,
}

/// Updates all rows, and kills a node meanwhile. Returns the answer to COMMIT, and whether the
/// layer was seen before the kill.
async fn update_and_kill(
    nodes: &mut SqlCluster,
    client: &Client,
    node: &str,
    phase: Phase,
) -> (Result<String, tokio_postgres::Error>, bool) {
    let (sql, holder) = (nodes.connect().await, nodes.connect().await);
    let prefix: &[u8] = if phase == Phase::Staging {
        b"\xffSg"
    } else {
        b"\xffSt"
    };
    let before = last_leased(client, prefix).await;
    rows(&sql, &format!("begin; {UPDATE}")).await;
    if phase == Phase::Buffered {
        nodes.crash(node).await;
        return (try_rows(&sql, "commit").await, false);
    }
    if phase != Phase::Folding {
        rows(&holder, "set meridian.read_committed = on").await;
        rows(&holder, "begin; select from t where id = 1 for update").await;
    }
    let commit = tokio::spawn(async move { try_rows(&sql, "commit").await });
    let mut was_published = false;
    let is_reached = async || {
        was_published = has_layer(client).await;
        was_published
            || commit.is_finished()
            || phase != Phase::Folding && last_leased(client, prefix).await > before
    };
    until("the commit reaches its phase", is_reached).await;
    assert!(!was_published || phase == Phase::Folding, "{phase:?}");
    if phase == Phase::Publishing {
        rows(&holder, "rollback").await;
    }
    nodes.crash(node).await;
    drop(holder);
    (commit.await.unwrap(), was_published)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run kills"]
async fn a_kill_of_each_role_in_each_phase_leaves_all_or_nothing() {
    use Phase::{Buffered, Folding, Publishing, Staged, Staging};
    let mut nodes = SqlCluster::start(Layout::one_of_each(), |text| text).await;
    let client = nodes.cluster.client().await;
    rows(&nodes.connect().await, TABLE).await;
    let mut updates = 0;
    for node in ["sql-1", "query-1", "storage-1", "adjudicator-1", "journal-1"] {
        for phase in [Buffered, Staging, Staged, Publishing, Folding] {
            let (told, was_published) = update_and_kill(&mut nodes, &client, node, phase).await;
            let told = told.map_err(|error| error.code().map(|code| code.code().to_owned()));
            let found = rows(&nodes.connect().await, SUMMARY).await;
            let is_committed = found == summary(updates + 1);
            println!("{node} in {phase:?}: committed: {is_committed}, told {told:?}");
            assert!(
                is_committed || found == summary(updates) && !was_published,
                "{found}"
            );
            match told.as_ref().map_err(Option::as_deref) {
                Ok(_) => assert!(is_committed),
                // The outcome is unknown.
                Err(None | Some("08007")) => {}
                Err(Some(_)) => assert!(!is_committed),
            }
            assert!(
                told.is_ok() || phase != Buffered || node == "sql-1",
                "an idle one goes on"
            );
            updates += u32::from(is_committed);
            // A strong lock waits for the whole fold, or does it.
            let sql = nodes.connect().await;
            rows(&sql, "update t set a = a where id = 1").await;
            rows(&sql, "begin; lock t; update t set a = a where id = 1; commit").await;
            until("the layer is folded", async || !has_layer(&client).await).await;
            assert_eq!(rows(&sql, SUMMARY).await, summary(updates));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn an_idle_transaction_continues_after_a_restart_a_takeover_and_a_split() {
    let mut nodes = SqlCluster::start(Layout::one_of_each(), |text| text).await;
    let client = nodes.cluster.client().await;
    let [writer, loser, reader, other] = [
        nodes.connect().await,
        nodes.connect().await,
        nodes.connect().await,
        nodes.connect().await,
    ];
    let table = "create table w (id int primary key, n int, pad text);
        insert into w select id, 0, repeat('x', 1000) from generate_series(1, 3000) id";
    rows(&other, table).await;
    let began = Instant::now();
    rows(
        &writer,
        "begin; update w set n = 1 where id = 1; savepoint s; delete from w where id = 3",
    )
    .await;
    rows(&loser, "begin; update w set n = 1 where id = 2 returning pad").await;
    // Its scan has a program, and many pages.
    let cursor = "begin; set meridian.pushdown = always;
        declare c cursor for select id from (select id, pad from w where n = 0 offset 0) s where pad like 'x%'";
    rows(&reader, cursor).await;
    let mut fetched = vec![rows(&reader, "fetch 500 from c").await];
    // A query processor in the process of the SQL node would not count those with small reads.
    let open = figures(&client, "query", "transactions_open").await[0];
    assert!(
        open >= 3 || began.elapsed() >= IDLE,
        "only {open} can be seen to be suspended"
    );
    let is_suspended = async || figures(&client, "query", "transactions_open").await == [0];
    until("the query processor holds no transaction", is_suspended).await;
    assert!(began.elapsed() >= IDLE, "they ended before they were idle");
    rows(&other, "delete from w where id = 2 or id > 2000").await;
    for node in ["query-1", "adjudicator-1"] {
        fetched.push(rows(&reader, "fetch 500 from c").await);
        nodes.crash(node).await;
    }
    client
        .change_ranges(RangeChange::Split(Key::from(&b"\xffSm"[..]).0))
        .await
        .unwrap();
    fetched.push(rows(&reader, "fetch all from c").await);
    let expected: Vec<_> = (1..=3_000).map(|id| id.to_string()).collect();
    assert_eq!(fetched.join(" "), expected.join(" "));

    assert_eq!(
        rows(&writer, "rollback to s; select count(*), sum(n) from w").await,
        "3000|1"
    );
    rows(&writer, "update w set n = 2 where id = 4; commit").await;
    let refused = try_rows(&loser, "commit").await.unwrap_err();
    assert_eq!(refused.code().unwrap().code(), "40001");
    assert_eq!(rows(&other, "select count(*), sum(n) from w").await, "1999|3");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn a_pinned_snapshot_outlives_the_retention_and_a_restart_but_not_its_holder() {
    let set = |text: String, node: &str, settings: &str| {
        let name = format!("name = \"{node}\"\n");
        text.replace(&name, &format!("{name}settings = {{ {settings} }}\n"))
    };
    let mut nodes = SqlCluster::start(Layout::one_of_each(), |text| {
        let text = set(text, "query-1", "query = { max_age_ms = 2500 }");
        let text = set(
            text,
            "storage-1",
            "storage = { sweep_interval_ms = 100, pin_lease_ms = 8000 }",
        );
        format!("{text}\n[cluster.settings]\nretention_s = 6\n")
    })
    .await;
    let client = nodes.cluster.client().await;
    let horizon = async || figures(&client, "storage", "horizon").await[0];
    let (long, other) = (nodes.connect().await, nodes.connect().await);
    rows(
        &other,
        "create table p (id int primary key, n int); insert into p values (1, 1), (2, 2)",
    )
    .await;
    let before = client.put("before", "").await.unwrap().timestamp.0;
    assert_eq!(rows(&long, "begin; select sum(n) from p").await, "3");
    rows(&other, "delete from p where id = 1").await;
    let after = client.put("after", "").await.unwrap().timestamp.0;
    until("the horizon reaches the pin", async || horizon().await > before).await;
    nodes.crash("storage-1").await;
    // Longer than the node waits after its start.
    sleep(Duration::from_secs(9)).await;
    assert!(horizon().await < after);
    let status = nodes.cluster.kv_cli("", &["status"]);
    assert!(
        status.contains("oldest pinned snapshots") && status.contains("SQL node sql-1"),
        "{status}"
    );
    assert_eq!(rows(&long, "select sum(n) from p").await, "3");
    rows(&long, "update p set n = 5 where id = 2; commit").await;
    until("the pin is released", async || horizon().await > after).await;

    assert_eq!(rows(&long, "begin; select sum(n) from p").await, "5");
    let after = client.put("after", "").await.unwrap().timestamp.0;
    let is_pinned = async || nodes.cluster.kv_cli("", &["status"]).contains("SQL node sql-1");
    until("the snapshot is pinned", is_pinned).await;
    nodes.cluster.kill("sql-1");
    until("the pin expires", async || horizon().await > after).await;
}
