//! The query processor. It holds open transactions (snapshot, buffered writes, reads to check),
//! reads from storage, and drives each commit to a definite result.
//!
//! | module | purpose |
//! |---|---|
//! | `session`, `unary` | the public interface: streams and single calls |
//! | `txn` | one transaction: what must happen in the client's order |
//! | `buffer`, `read_set`, `overlay`, `scan`, `cursor` | own writes, checked reads, and reads through both |
//! | `stateless` | reads without a transaction |
//! | `plan`, `counters` | which ranges a commit touches, and its home |
//! | `commit`, `outcome`, `execute` | commit attempts and their outcomes |
//! | `range_changes` | prepares for the streams that follow a split or merge |
//! | `locks` | passes requests for locks on to the owners, and finds deadlocks across ranges |
//! | `atomic`, `earlier` | add, min and max; checks from earlier snapshots |
//! | `leases` | times to live and leases, and the reaper that deletes expired keys |
//! | `watch` | the change feed: one reader of the journal for all watches |
//! | `registry`, `budget`, `client` | open transactions and their memory, in total and per client |
//! | `disks` | refuses the commits that full disks have no room for |
//! | `mux`, `storage`, `shards`, `adjudicators`, `delays` | calls to other nodes |
//!
//! Invariant: nothing here is durable. If a query processor dies, its open transactions are
//! aborted, and the home of each committing transaction knows its outcome.
#![forbid(unsafe_code)]

mod adjudicators;
mod atomic;
mod begin;
mod budget;
mod buffer;
mod client;
mod commit;
mod config;
mod copies;
mod counters;
mod cursor;
mod delays;
mod deleted;
mod disks;
mod earlier;
mod execute;
mod figures;
mod latencies;
mod leases;
mod locks;
mod mux;
mod outcome;
mod overlay;
mod plan;
mod processor;
mod range_changes;
mod read_set;
mod registry;
mod retry;
mod scan;
mod session;
mod shards;
mod stateless;
mod storage;
mod tables;
mod trace;
mod txn;
mod unary;
mod watch;

use std::sync::Arc;

use futures::future::BoxFuture;
use meridian_rpc::figure;
use meridian_rpc::handle::MAX_NODE_BYTES;
use meridian_rpc::owner::Owners;
use meridian_rpc::v1::ServiceStatus;
use meridian_rpc::v1::kv_server::KvServer;
use meridian_rpc::{CommittedWatch, Env, Service, ServiceFailure, Started};
use meridian_types::limits;
use tokio_util::sync::CancellationToken;
use tonic::service::RoutesBuilder;

pub use config::Config;
pub use shards::StorageNode;

use processor::Processor;
use unary::KvService;

/// The role's name in failures and in the status.
const ROLE: &str = "query";

/// Starts a query processor and returns immediately.
///
/// `committed`: which journal entries are committed. `storage`: the storage nodes of this region,
/// until the range map lists the members; any that holds a key may be asked for it. After
/// `shutdown`, the query processor refuses new transactions, lets open ones end within `drain_ms`,
/// and rolls back the rest.
pub fn start(
    config: Config,
    env: Env,
    owners: Owners,
    committed: CommittedWatch,
    storage: Vec<StorageNode>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<Started, ServiceFailure>> {
    Box::pin(launch(config, env, owners, committed, storage, shutdown))
}

async fn launch(
    config: Config,
    env: Env,
    owners: Owners,
    committed: CommittedWatch,
    storage: Vec<StorageNode>,
    shutdown: CancellationToken,
) -> Result<Started, ServiceFailure> {
    check(&config, &env, &storage).map_err(|what| ServiceFailure { role: ROLE, what })?;
    tracing::trace!(target: meridian_protocol::events::TARGET, event = "booted");
    let processor = Arc::new(Processor::new(
        config,
        env,
        owners,
        committed,
        &storage,
        shutdown.clone(),
    ));
    let service = QueryService {
        processor: processor.clone(),
    };
    let stopped = tokio::spawn(async move {
        let serve = async {
            let upkeep = async {
                tokio::join!(
                    processor.reap(),
                    processor.follow_range_changes(),
                    leases::reap(&processor),
                    processor.disks.follow()
                )
            };
            shutdown.run_until_cancelled(upkeep).await;
            processor.drain().await;
        };
        tokio::select! {
            biased;
            never = processor.follow_members() => match never {},
            () = serve => {}
        }
        processor.closed.cancel();
        Ok(())
    });
    Ok(Started {
        service: Arc::new(service),
        stopped,
    })
}

fn check(config: &Config, env: &Env, storage: &[StorageNode]) -> Result<(), String> {
    let got = env.node.0.len();
    if got > MAX_NODE_BYTES {
        let name = &env.node.0;
        return Err(format!(
            "node name {name:?} has {got} bytes; transaction handles hold at most {MAX_NODE_BYTES}"
        ));
    }
    if storage.is_empty() {
        return Err(format!("no storage node is configured for region {}", env.region));
    }
    let bounds = [
        ("max_open_transactions", config.max_open_transactions),
        ("max_operations", config.max_operations),
        ("max_sessions", config.max_sessions),
        ("session_operations", config.session_operations),
        ("session_transactions", config.session_transactions),
        ("session_scans", config.session_scans),
        ("queue_requests", config.queue_requests),
        ("batch_requests", config.batch_requests),
        ("page_bytes", config.page_bytes),
    ];
    match bounds.into_iter().find(|(_, bound)| *bound == 0) {
        Some((name, _)) => Err(format!("{name} must be at least 1")),
        None => Ok(()),
    }
}

struct QueryService {
    processor: Arc<Processor>,
}

impl Service for QueryService {
    fn role(&self) -> &'static str {
        ROLE
    }

    fn register(&self, routes: &mut RoutesBuilder) {
        routes.add_service(
            KvServer::new(KvService(self.processor.clone()))
                .max_decoding_message_size(limits::MAX_MESSAGE_BYTES)
                .max_encoding_message_size(limits::MAX_MESSAGE_BYTES),
        );
    }

    fn status(&self) -> ServiceStatus {
        let mut figures = self.processor.figures.by_name();
        figures.insert(
            figure::TRANSACTIONS_OPEN.to_owned(),
            self.processor.registry.open() as u64,
        );
        let sessions = self.processor.open_sessions();
        figures.insert(figure::SESSIONS_OPEN.to_owned(), sessions as u64);
        figures.insert(
            figure::WATCHES_OPEN.to_owned(),
            self.processor.feed.open_watches() as u64,
        );
        figures.insert(figure::BYTES_HELD.to_owned(), self.processor.budget.used() as u64);
        figures.extend(self.processor.storage.figures());
        let state = match self.processor.check_ready() {
            Ok(()) => "ready".to_owned(),
            Err(error) => error.to_string(),
        };
        ServiceStatus {
            role: ROLE.to_owned(),
            state,
            figures,
            commit_latencies: Some(self.processor.figures.commit_latencies.report()),
            read_latencies: Some(self.processor.storage.reads.latencies.report()),
            ..ServiceStatus::default()
        }
    }

    fn is_ready(&self) -> bool {
        self.processor.check_ready().is_ok()
    }
}
