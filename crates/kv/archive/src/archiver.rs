//! The service that writes the archive. It runs on several nodes, of which one writes at a time.
//!
//! | module | does |
//! |---|---|
//! | `control` | starts and stops the archive, and keeps its settings the same on all archivers |
//! | `session` | runs the jobs for one archive, and reports their progress |
//! | `turn` | decides which archiver writes |
//! | `transactions` | copies new transactions from the journal |
//! | `checkpoint` | copies all keys from the storage nodes |
//! | `watch` | notices an archive that was replaced or damaged, or has another history |
//!
//! Invariant: no commit waits for an archiver, and an archive that fails stops no node.

mod checkpoint;
mod control;
mod session;
mod transactions;
mod turn;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use meridian_files::Files;
use meridian_rpc::internal::HoldRequest;
use meridian_rpc::internal::archiver_server::ArchiverServer;
use meridian_rpc::internal::commit_log_client::CommitLogClient;
use meridian_rpc::journals::JournalNodes;
use meridian_rpc::owner::Owners;
use meridian_rpc::thread::run_on_thread;
use meridian_rpc::timeout::answer_within;
use meridian_rpc::v1::{ArchiveState, ServiceStatus};
use meridian_rpc::{Env, Service, ServiceFailure, Started};
use meridian_types::{ClusterId, NodeName};
use tokio::sync::watch::Sender;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tonic::service::RoutesBuilder;

pub use control::public_service;
use session::Progress;

use crate::archive::Archive;
use crate::compaction::Sizes;
use crate::error::{Error, Result};
use crate::objects::{Objects, RealObjects};
use crate::settings::Settings;

const ROLE: &str = "archive";
/// How often an archiver calls the journal nodes and the other archivers, and how long it waits for
/// them.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// The configuration of an archiver.
pub struct Config {
    /// The cluster. An archive of another one is refused.
    pub cluster: ClusterId,
    /// The archive of the configuration file. `None`: commands start and stop it.
    pub configured: Option<Settings>,
    /// Where the settings of such commands are kept.
    pub files: Arc<dyn Files>,
    /// All archivers, in the same order at each.
    pub archivers: Vec<NodeName>,
    /// The journal nodes that the cluster was created with, the nearest first.
    pub journals: Vec<NodeName>,
    /// All query processors, the nearest first.
    pub queries: Vec<NodeName>,
    /// How large files become.
    pub sizes: Sizes,
    /// For simulations: use these files whatever the address is, and start no thread.
    pub simulated: Option<Arc<dyn Objects>>,
}

struct Archiver {
    config: Config,
    env: Env,
    owners: Owners,
    state: Sender<ArchiveState>,
    /// Held while settings are stored. Readers of `state` must not wait for the disk.
    adopting: tokio::sync::Mutex<()>,
    progress: Sender<Progress>,
    shutdown: CancellationToken,
}

/// Starts an archiver. It reads nothing of the cluster while there is no archive.
pub fn start(
    config: Config,
    env: Env,
    owners: Owners,
    shutdown: CancellationToken,
) -> Result<Started, ServiceFailure> {
    let failure = |what| ServiceFailure { role: ROLE, what };
    let archiver = Arc::new(Archiver {
        state: Sender::new(control::load(&config).map_err(failure)?),
        adopting: tokio::sync::Mutex::default(),
        progress: Sender::new(Progress::new(env.clock.now().latest)),
        config,
        env,
        owners,
        shutdown,
    });
    let service = Arc::new(ArchiverService(archiver.clone()));
    let stopped = tokio::spawn(async move {
        tokio::select! {
            biased;
            () = archiver.follow_settings() => {}
            () = archiver.report() => {}
        }
        Ok(())
    });
    Ok(Started { service, stopped })
}

impl Archiver {
    fn settings(&self) -> Option<Settings> {
        self.state.borrow().settings.clone().map(Settings::from)
    }

    /// Runs a session for the settings in force, until shutdown.
    async fn follow_settings(self: &Arc<Self>) {
        let mut state = self.state.subscribe();
        while !self.shutdown.is_cancelled() {
            state.mark_unchanged();
            tokio::select! {
                biased;
                _ = state.changed() => {
                    self.progress.send_replace(Progress::new(self.env.clock.now().latest));
                }
                () = self.run_session() => {}
            }
        }
    }

    async fn run_session(self: &Arc<Self>) {
        let Some(settings) = self.settings() else {
            return self.shutdown.cancelled().await;
        };
        let session = session::run(self.clone(), settings).boxed();
        if self.config.simulated.is_some() {
            session.await;
        } else if let Err(why) = run_on_thread("archiver", session).await {
            tracing::error!(node = %self.env.node, why, "the thread of the archiver failed: starting it again");
            sleep(REPORT_INTERVAL).await;
        }
    }

    /// Repeats what others may have missed or forgotten: the journal nodes, what the archive still
    /// needs; the other archivers, the settings.
    async fn report(&self) {
        let nodes = JournalNodes::new(&self.env.network, self.config.journals.clone());
        loop {
            self.exchange_settings().await;
            let request = HoldRequest {
                node: self.env.node.0.clone(),
                archived: self.settings().map(|_| self.progress.borrow().head.0),
                changed: self.state.borrow().changed,
            };
            // Also those without a stream: one may move there at any time.
            let journals = nodes.all(&self.owners.map());
            let reports = journals.iter().map(|journal| async {
                let mut client = CommitLogClient::new(self.env.network.transport(journal));
                answer_within(REPORT_INTERVAL, journal, client.hold(request.clone())).await
            });
            // A journal node that misses a report trims less.
            join_all(reports).await;
            if request.archived.is_some() {
                sleep(REPORT_INTERVAL).await;
            } else {
                self.env.network.activity().sleep(REPORT_INTERVAL).await;
            }
        }
    }

    /// Opens the archive of the settings in force. Creates a configured one only if this node has
    /// never seen it: later, an empty place is more likely a disk that is not mounted.
    async fn reopen(&self, settings: &Settings) -> Result<Archive> {
        if self.config.configured.is_none() {
            return self.open(settings, false).await;
        }
        let files = &self.config.files;
        let mark = format!("opened-{:08x}", crc32c::crc32c(settings.url.as_bytes()));
        if files.open(&mark).is_ok() {
            return self.open(settings, false).await;
        }
        let archive = self.open(settings, true).await?;
        if let Err(error) = files.create(&mark).and_then(|_| files.sync_dir()) {
            tracing::warn!(file = files.describe(&mark), %error, "cannot note that the archive exists");
        }
        Ok(archive)
    }

    async fn open(&self, settings: &Settings, may_create: bool) -> Result<Archive> {
        settings.check().map_err(Error::Invalid)?;
        let (cluster, key) = (self.config.cluster, settings.location().key()?);
        let objects = match &self.config.simulated {
            Some(objects) => objects.clone(),
            None => Arc::new(RealObjects::open(&settings.url, may_create)?),
        };
        if may_create {
            Archive::create(&*objects, key.as_ref(), cluster, self.env.clock.now().earliest).await?;
        }
        let archive = Archive::open(objects, key).await?;
        if archive.cluster() != cluster {
            return Err(Error::Invalid(format!(
                "{archive:?} holds the archive of cluster {}, and this is cluster {cluster}: give it a place of its own",
                archive.cluster()
            )));
        }
        Ok(archive)
    }
}

struct ArchiverService(Arc<Archiver>);

impl Service for ArchiverService {
    fn role(&self) -> &'static str {
        ROLE
    }

    fn register(&self, routes: &mut RoutesBuilder) {
        routes.add_service(ArchiverServer::from_arc(self.0.clone()));
    }

    fn status(&self) -> ServiceStatus {
        let settings = self.0.settings().unwrap_or_default();
        self.0
            .progress
            .borrow()
            .status(self.0.env.clock.now().latest, &settings)
    }

    /// The node serves its clients whatever happens to the archive.
    fn is_ready(&self) -> bool {
        !self.0.shutdown.is_cancelled()
    }

    fn is_off(&self) -> bool {
        self.0.state.borrow().settings.is_none()
    }
}
