//! PostgreSQL: a primary in region `a` and a standby in each other region. A commit is acknowledged
//! when the primary and one standby have it on disk (`synchronous_commit = on`, `ANY 1`): two of
//! three nodes, as in the other systems. All reads go to the primary.

mod client;
mod server;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use super::api::{Client, ClientOptions, StartOptions, System};
use super::kind::SystemKind;
use super::process::{Process, wait_until_ready};
use super::region::Region;
use super::routes::{Routes, address_per_region};
use super::sql_session::SqlSession;
use crate::error::{Error, Result};
use client::PostgresClient;
use server::Installation;

/// Connections for administration and standbys, besides those of clients.
const OTHER_CONNECTIONS: usize = 20;
const TABLE: &str = "CREATE TABLE kv (k bytea PRIMARY KEY, v bytea NOT NULL)";

pub(super) struct Postgres {
    processes: Vec<Process>,
    routes: Routes,
    max_clients: usize,
}

impl Postgres {
    pub(super) async fn start(options: StartOptions) -> Result<Self> {
        let programs: PathBuf = options.programs.postgres()?;
        let addresses = address_per_region()?;
        let routes = Routes::start(&options.regions, &addresses).await?;
        let installation = Installation::new(programs, options.dir.clone())?;
        let max_clients = options.max_clients * options.regions.of_clients().len();
        let port = |region| addresses.get(&region).map_or(0, SocketAddr::port);
        let settings = server::settings(max_clients + OTHER_CONNECTIONS);
        installation.create_primary(&settings).await?;
        let mut processes = vec![installation.serve(Region::A, port(Region::A))?];
        let check = || async { admin(&routes).await?.query_first("SELECT 1").await.map(drop) };
        wait_until_ready(&mut processes, "postgres", check).await?;
        for region in [Region::B, Region::W] {
            let upstream = routes.address(region, Region::A)?;
            installation
                .copy(region, port(Region::A), upstream.port())
                .await?;
            processes.push(installation.serve(region, port(region))?);
        }
        let started = Self {
            processes: Vec::new(),
            routes,
            max_clients,
        };
        wait_until_ready(&mut processes, "postgres's standbys", || {
            started.make_standbys_synchronous()
        })
        .await?;
        admin(&started.routes).await?.query_first(TABLE).await?;
        Ok(Self { processes, ..started })
    }

    /// Makes the standbys synchronous. Returns an error until both of them are.
    async fn make_standbys_synchronous(&self) -> Result<()> {
        let admin = admin(&self.routes).await?;
        let following = admin
            .query_first("SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'")
            .await?;
        if following != "2" {
            return Err(not_ready(format!("{following} of 2 standbys follow the primary")));
        }
        admin
            .query_first("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (b, w)'")
            .await?;
        admin.query_first("SELECT pg_reload_conf()").await?;
        let synchronous = admin
            .query_first("SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'")
            .await?;
        if synchronous == "2" {
            Ok(())
        } else {
            Err(not_ready(format!("{synchronous} of 2 standbys are synchronous")))
        }
    }
}

/// Starts a primary without standbys.
pub(super) async fn start_single(options: &StartOptions, port: u16) -> Result<Process> {
    let installation = Installation::new(options.programs.postgres()?, options.dir.clone())?;
    let settings = server::settings(options.max_clients + OTHER_CONNECTIONS);
    installation.create_primary(&settings).await?;
    installation.serve(Region::A, port)
}

/// A connection of an administrator, to the primary.
async fn admin(routes: &Routes) -> Result<SqlSession> {
    SqlSession::connect(routes.address(Region::A, Region::A)?).await
}

fn not_ready(what: String) -> Error {
    Error::Failed(format!("postgres: {what}"))
}

#[tonic::async_trait]
impl System for Postgres {
    fn kind(&self) -> SystemKind {
        SystemKind::Postgres
    }

    fn pids(&self) -> Vec<u32> {
        self.processes.iter().map(Process::pid).collect()
    }

    fn sql_addresses(&self, region: Option<Region>) -> Result<Vec<SocketAddr>> {
        let from = region.unwrap_or(Region::A);
        Ok(vec![self.routes.address(from, Region::A)?])
    }

    /// Each client has its own connection, as from a pool, because PostgreSQL runs one statement at
    /// a time on each. There are at most as many clients as the servers were started for.
    async fn connect(&self, options: ClientOptions) -> Result<Vec<Arc<dyn Client>>> {
        let address = self
            .routes
            .address(options.region.unwrap_or(Region::A), Region::A)?;
        let mut clients: Vec<Arc<dyn Client>> = Vec::new();
        for _ in 0..options.count.min(self.max_clients) {
            let session = SqlSession::connect(address).await?;
            let client = PostgresClient::prepare(session).await;
            let client = client.map_err(Error::system("postgres", "cannot prepare statements"))?;
            clients.push(Arc::new(client));
        }
        Ok(clients)
    }

    async fn maintain(&self) -> Result<()> {
        let admin = admin(&self.routes).await?;
        for statement in ["VACUUM ANALYZE", "CHECKPOINT"] {
            admin.query_first(statement).await?;
        }
        Ok(())
    }
}
