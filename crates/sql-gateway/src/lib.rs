//! Serves PostgreSQL clients: connects their protocol with the SQL engine, and the engine with a
//! cluster.
//!
//! | module | purpose |
//! |---|---|
//! | `gate` | lets clients in |
//! | `users` | the cluster's users and roles, for the engine |
//! | `store` | the cluster as the engine's store |
//! | `shared_reads` | reads the keys of several sessions in one request |
//! | `service` | the role `sql` of a node |
#![forbid(unsafe_code)]

mod gate;
mod service;
mod shared_reads;
mod store;
mod token;
mod users;

use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::future::{BoxFuture, Either, select};
use meridian_access::Access;
use meridian_client::Client;
use meridian_sql::engine::{Clock, Engine, Engines, Options};
use meridian_sql::roles::SharedDirectory;
use meridian_tls::NodeTls;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use gate::ClusterGate;
pub use service::{Config, start};
pub use store::ClientStore;
pub use token::{parse_token, token_text};
use users::Users;

/// How often advisory locks are prolonged and released.
const LOCK_INTERVAL: Duration = Duration::from_secs(1);
/// How often the rows of dropped tables are looked for.
const GARBAGE_INTERVAL: Duration = Duration::from_secs(60);
/// How often indexes are looked for whose builders have died. A builder that does not advance for
/// so long counts as dead.
const BUILD_INTERVAL: Duration = Duration::from_secs(10);
/// The seconds from 1970 to 2000, where PostgreSQL's timestamps begin.
const EPOCH: i64 = 946_684_800;

/// Serves clients of PostgreSQL until `shutdown`.
///
/// `client`: must be allowed to change tables ([`meridian_client::Builder::changes_tables`]).
/// `access`: the cluster's users, if it has any. Everyone then has to log in, over TLS.
///
/// # Errors
/// If connections can no longer be accepted.
pub fn serve(
    socket: TcpListener,
    client: Client,
    access: Option<Access>,
    tls: Option<Arc<NodeTls>>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, io::Result<()>> {
    Box::pin(async move {
        let engines = engines(client, access.as_ref(), Arc::new(now));
        run(socket, engines, access, tls, shutdown).await
    })
}

/// The engines of the databases of a cluster.
fn engines(client: Client, access: Option<&Access>, clock: Clock) -> Arc<Engines> {
    let users = access.filter(|access| access.is_required());
    let users = users.map(|access| SharedDirectory(Arc::new(Users::new(access.clone()))));
    Arc::new(Engines::new(Engine::with_users(
        Arc::new(ClientStore::new(client)),
        clock,
        Options::default(),
        users.unwrap_or_default(),
    )))
}

async fn run(
    socket: TcpListener,
    engines: Arc<Engines>,
    access: Option<Access>,
    tls: Option<Arc<NodeTls>>,
    shutdown: CancellationToken,
) -> io::Result<()> {
    let gate = Arc::new(ClusterGate {
        engines: engines.clone(),
        access,
    });
    let keep_locks = async {
        loop {
            tokio::time::sleep(LOCK_INTERVAL).await;
            for engine in engines.opened() {
                if let Err(error) = engine.keep_locks().await {
                    tracing::warn!(%error, "advisory locks could not be prolonged now");
                }
            }
        }
    };
    let clean = async {
        loop {
            tokio::time::sleep(GARBAGE_INTERVAL).await;
            for engine in engines.all().await {
                if let Err(error) = engine.collect_garbage().await {
                    tracing::debug!(%error, "the rows of dropped tables could not be deleted now");
                }
            }
        }
    };
    let build = async {
        loop {
            tokio::time::sleep(BUILD_INTERVAL).await;
            for engine in engines.all().await {
                if let Err(error) = engine.continue_building().await {
                    tracing::debug!(%error, "indexes could not be looked for that are being built");
                }
            }
        }
    };
    let stop = shutdown.clone();
    let work = async move {
        tokio::select! {
            () = stop.cancelled() => {}
            () = clean => {}
            () = build => {}
            () = keep_locks => {}
        }
    };
    let serving = meridian_postgres::serve(socket, gate, tls, shutdown);
    match select(Box::pin(serving), Box::pin(work)).await {
        Either::Left((result, _)) => result,
        Either::Right(((), serving)) => serving.await,
    }
}

/// The time: microseconds since 2000-01-01 UTC.
fn now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    since_2000(since)
}

/// Microseconds since 2000 from the time since 1970.
fn since_2000(since_1970: Duration) -> i64 {
    i64::try_from(since_1970.as_micros()).unwrap_or(i64::MAX) - EPOCH * 1_000_000
}
