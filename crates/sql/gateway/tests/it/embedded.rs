//! The embedded cluster on which tests run, with ranges that cut through its tables and indexes.
//!
//! Each test starts its own, so that it shares no roles, locks or statistics with another test.

mod locks;
pub mod relay;
mod tunnel;

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use meridian::embedded::{Cluster, Options};
use meridian_client::proto::NewPassword;
use meridian_client::{AccessChange, Builder, Error, Key, KeyRange, KvError, ScanOptions};
use meridian_types::{TABLES_PREFIX, TableKey, limits};
use tokio::runtime::Runtime;
use tokio_postgres::{Client, NoTls};

use self::relay::Relay;
use crate::secured::{PASSWORD, VERIFIER, add_user};
use crate::server::{Server, rows};

/// The OID of the first object in a database. A table is stored under its OID.
const FIRST_OID: u32 = 16_384;
/// The integer 3 in a key. Most tables of the tests have smaller and greater values.
const CUT: u8 = 0x14;
/// An owner that loses its lease on a busy machine would lose the locks of the test too.
const LEASE_MS: u64 = 30_000;
/// The deadline of the tests' key-value clients, and their patience. No busy machine is that slow.
pub const DEADLINE: Duration = limits::MAX_DEADLINE;

/// The shape of a cluster.
#[derive(Clone, Copy)]
pub struct Layout {
    /// Each region has one SQL node. The regions own the ranges in turn.
    pub regions: u8,
    /// Without SQL nodes, no job runs beside an engine that the test drives.
    pub has_sql: bool,
    /// Between the regions, one way. Without one, all owners are awaited.
    pub delay_ms: u32,
    /// Whether clients need TLS and a password.
    pub has_users: bool,
    /// The setting `meridian.pushdown`. Only `always` pushes the scans of small tables down.
    pub pushdown: &'static str,
    /// The tables among so many first objects are cut, in their rows and in one more index.
    pub cut_objects: u32,
    /// Further defaults of the SQL nodes.
    pub settings: &'static [(&'static str, &'static str)],
}

impl Layout {
    pub const ONE_NODE: Self = Self {
        regions: 1,
        has_sql: true,
        delay_ms: 0,
        has_users: false,
        pushdown: "always",
        cut_objects: 4,
        settings: &[],
    };
    pub const WITHOUT_SQL: Self = Self {
        has_sql: false,
        ..Self::ONE_NODE
    };
    pub const TWO_NODES: Self = Self {
        regions: 2,
        ..Self::ONE_NODE
    };
    pub const WITH_USERS: Self = Self {
        has_users: true,
        pushdown: "on",
        ..Self::TWO_NODES
    };

    fn cuts(self) -> impl Iterator<Item = Key> {
        let cut = |table: u32, index: u32| {
            Key([
                TABLES_PREFIX,
                b"t",
                &table.to_be_bytes(),
                &index.to_be_bytes(),
                &[CUT],
            ]
            .concat()
            .into())
        };
        (FIRST_OID..FIRST_OID + self.cut_objects).flat_map(move |table| [cut(table, 1), cut(table, 2)])
    }

    fn options(self, directory: &std::path::Path) -> Options {
        let any_port = (Ipv4Addr::LOCALHOST, 0).into();
        let mut options = Options::new(directory)
            .listen(any_port)
            .sql_setting("meridian.pushdown", self.pushdown);
        if self.has_sql {
            options = options.postgres(any_port);
        }
        for (name, value) in self.settings {
            options = options.sql_setting(*name, *value);
        }
        if self.regions > 1 {
            options = options
                .regions(self.regions)
                .delays([format!("a-b={}ms", self.delay_ms).parse().unwrap()])
                .lead_ms(0);
        }
        options.secure = self.has_users;
        options.settings.lease_ms = LEASE_MS;
        options.settings.balance.enabled = false;
        // With every byte escaped, the texts sort like the keys.
        let escaped = |key: Key| {
            key.0
                .iter()
                .map(|byte| format!("\\x{byte:02x}"))
                .collect::<Vec<_>>()
                .concat()
        };
        options.split_at(self.cuts().map(escaped))
    }
}

/// What the key-value clients of all tests have in common.
fn builder() -> Builder {
    let builder = Builder::default().deadline(DEADLINE).patience(DEADLINE);
    builder.changes_tables()
}

pub struct Embedded {
    /// The addresses of the SQL nodes, for clients without TLS.
    pub nodes: Vec<SocketAddr>,
    /// For faults and counts. It has no TLS, and the SQL nodes of the cluster do not use it.
    pub relay: Relay,
    cluster: Cluster,
    runtime: OwnRuntime,
    _directory: tempfile::TempDir,
}

/// The runtime of a server. On that of a test, a long statement would stop all services.
struct OwnRuntime(Option<Runtime>);

impl Drop for OwnRuntime {
    fn drop(&mut self) {
        // The files must be closed before their directory is removed, and Tokio waits for a runtime
        // only outside of another one.
        let runtime = self.0.take().unwrap();
        std::thread::spawn(|| runtime.shutdown_timeout(Duration::from_secs(5)))
            .join()
            .unwrap();
    }
}

impl Embedded {
    pub async fn start(layout: Layout) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let runtime = meridian_sql_gateway::runtime()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let starting = runtime.spawn(Cluster::start(layout.options(directory.path())));
        let (handle, runtime) = (runtime.handle().clone(), OwnRuntime(Some(runtime)));
        let cluster = starting.await.unwrap().unwrap();
        let mut nodes = Vec::new();
        for (_, address) in cluster.postgres_addresses() {
            nodes.push(match cluster.certificates() {
                Some(certificates) => tunnel::open(address, certificates.join("ca.crt")).await,
                None => address,
            });
        }
        Self {
            nodes,
            relay: Relay::to(cluster.address().unwrap(), handle),
            cluster,
            runtime,
            _directory: directory,
        }
    }

    /// Two SQL nodes with `admin` and these ordinary users.
    pub async fn with_users(users: &[&str]) -> Self {
        let cluster = Self::start(Layout::WITH_USERS).await;
        cluster.add_users(users).await;
        cluster
    }

    /// Gives `admin` its password, and adds users who may create schemas, and tables in `public`.
    pub async fn add_users(&self, users: &[&str]) {
        let password = NewPassword {
            user: "admin".to_owned(),
            verifier: VERIFIER.clone(),
        };
        self.change(AccessChange::SetPassword(password)).await;
        let admin = self.connect(0, "admin").await;
        for user in users {
            self.change(add_user(user)).await;
            let grants = format!(
                "GRANT CREATE ON DATABASE meridian TO {user}; GRANT CREATE ON SCHEMA public TO {user}"
            );
            admin.batch_execute(&grants).await.unwrap();
        }
    }

    /// Changes the users, as `kv-cli` does.
    pub async fn change(&self, change: AccessChange) {
        // A connection has one second for its handshake. The test's thread can block for longer,
        // as when it drops another cluster, so the client's tasks run beside the server.
        let store = {
            let _entered = self.runtime.0.as_ref().unwrap().enter();
            self.store()
        };
        // The router waits only two seconds for the stored users, which a busy machine can exceed.
        for _ in 0..10 {
            match store.change_access(change.clone()).await {
                Err(Error::Kv(KvError::Unavailable { retry_after, .. })) => {
                    tokio::time::sleep(retry_after).await
                }
                result => return result.unwrap(),
            }
        }
        panic!("the users stay unavailable");
    }

    /// A key-value client. Its transactions may change tables: see [`overwrite`].
    pub fn store(&self) -> meridian_client::Client {
        let mut builder = builder().endpoint(self.cluster.address().unwrap().to_string());
        if let Some(directory) = self.cluster.certificates() {
            builder = builder.tls(directory.join("ca.crt")).certificate(
                directory.join("users/admin.crt"),
                directory.join("users/admin.key"),
            );
        }
        builder.connect_lazy().unwrap()
    }

    /// Deletes all data and locks of SQL, so that the next case of a test needs no new cluster. The
    /// engines of earlier cases must have ended.
    pub async fn clear(&self) {
        let store = self.store();
        let all = KeyRange::prefix(TABLES_PREFIX.into());
        let cleared = store.transact(|txn| {
            let all = all.clone();
            async move { txn.clear_range(all).await }
        });
        self.losing_locks(cleared).await.unwrap();
    }

    /// How a user connects to a node.
    pub fn config(&self, node: usize, user: &str) -> String {
        let port = self.nodes[node].port();
        format!("host=127.0.0.1 port={port} user={user} password={PASSWORD} dbname=meridian")
    }

    pub async fn connect(&self, node: usize, user: &str) -> Client {
        self.connect_with(node, user, "").await.unwrap()
    }

    /// Connects with further parameters, which replace the usual ones.
    pub async fn connect_with(
        &self,
        node: usize,
        user: &str,
        parameters: &str,
    ) -> Result<Client, tokio_postgres::Error> {
        let config = format!("{} {parameters}", self.config(node, user));
        let (client, connection) = tokio_postgres::connect(&config, NoTls).await?;
        tokio::spawn(connection);
        Ok(client)
    }
}

/// Writes a key of SQL. Once a table exists, only a transaction may do so, and `Client::put` fails.
pub async fn overwrite(store: &meridian_client::Client, key: &Key, value: &[u8]) {
    let written = store.transact(|txn| async move { txn.put(key.clone(), value.to_vec()).await });
    written.await.unwrap();
}

/// The cuts are placed before the tables exist, so they must follow the numbering of tables.
#[tokio::test]
async fn ranges_cut_through_rows_and_indexes_and_scans_are_pushed_down() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(
        &client,
        "CREATE TABLE t (id int PRIMARY KEY, u int UNIQUE, n int)",
    )
    .await;
    rows(&client, "INSERT INTO t VALUES (2, 2, 2), (3, 3, 3)").await;
    let plan = rows(&client, "EXPLAIN ANALYZE SELECT sum(n) FROM t")
        .await
        .join("\n");
    assert!(plan.contains("Pushdown: aggregation"), "{plan}");

    let store = server.store();
    let status = store.cluster_status().await.unwrap();
    let services = status.nodes.iter().flat_map(|node| &node.services);
    let ranges: Vec<_> = services.flat_map(|service| &service.ranges).collect();
    let stored = store
        .scan(KeyRange::prefix(TABLES_PREFIX.into()), ScanOptions::default())
        .await
        .unwrap();
    let index_of = |key: &[u8]| Some(TableKey::parse(key)?.index()?.0);
    for index in [1, 2] {
        let keys = stored.iter().map(|row| &row.key.0);
        let keys: Vec<_> = keys.filter(|key| index_of(key) == Some(index)).collect();
        assert_eq!(keys.len(), 2);
        let is_cut = ranges
            .iter()
            .any(|range| *keys[0] < range.start && range.start <= *keys[1]);
        assert!(is_cut, "{keys:?}");
    }
}
