//! One node: the real service, started by its own `start`, in a process on a simulated host.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use meridian::status::NodeReport;
use meridian_adjudicator::Lead;
use meridian_archive::archiver;
use meridian_journal::{DiskIdentity, Writer};
use meridian_query::StorageNode;
use meridian_router::NodeInfo;
use meridian_rpc::guard::guarded;
use meridian_rpc::owner::Owners;
use meridian_rpc::v1::StreamStatus;
use meridian_rpc::{
    CommittedWatch, Env, Identity, Listener, LocalNodes, Network, Service, ServiceFailure, Started, meta,
};
use meridian_storage::Peer;
use meridian_types::{NodeName, RangeMap};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::service::RoutesBuilder;

use super::clock::SkewedClock;
use super::disk::{Disk, DiskCopy};
use super::process::Process;
use super::sockets::Sockets;
use super::status::Repeatable;
use super::{Role, Shared, wire};
use crate::plan::PIN_LEASE;
use crate::plan::Region;
use crate::seams::derive;

/// The state of a journal node's disk after a fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum DiskLoss {
    #[default]
    None,
    /// An older copy replaced the disk. The node starts on it, and stops when another node shows
    /// that it acknowledged more than the disk holds.
    OlderCopy,
    /// The disk is lost, damaged or marked as outdated. The next start must fail, or the node must
    /// stop soon after it, if the damage is in an older segment.
    Expected,
    /// The node refused to start.
    Refused,
    /// The operator allowed the node to replace the disk.
    MayReplace,
}

/// A node, running or not.
pub struct Node {
    /// The service that it runs.
    pub role: Role,
    /// Its name, and its first disk.
    pub identity: DiskIdentity,
    /// Its clock, which continues while the node is down.
    pub clock: Arc<SkewedClock>,
    /// Its disk, which outlives the process.
    pub disk: Disk,
    /// The sockets of its operating system.
    pub sockets: Sockets,
    shared: Rc<Shared>,
    /// `None` while it is down.
    process: RefCell<Option<Process>>,
    is_paused: Cell<bool>,
    loss: Cell<DiskLoss>,
    /// A storage node that lost its store, or got an older one. The journal may have been trimmed
    /// up to what the lost one held.
    has_lost_store: Cell<bool>,
    /// How many processes it has had. Each draws other random numbers.
    starts: Cell<u64>,
    /// Asks the present process to stop.
    stop: RefCell<CancellationToken>,
    /// The service of the present process.
    service: RefCell<Option<Arc<dyn Service>>>,
}

impl Node {
    /// A node that is not started yet.
    pub fn new(
        shared: Rc<Shared>,
        role: Role,
        identity: DiskIdentity,
        clock: Arc<SkewedClock>,
        disk: Disk,
    ) -> Self {
        Self {
            role,
            identity,
            clock,
            disk,
            sockets: Sockets::default(),
            shared,
            process: RefCell::default(),
            is_paused: Cell::default(),
            loss: Cell::default(),
            has_lost_store: Cell::default(),
            starts: Cell::new(0),
            stop: RefCell::default(),
            service: RefCell::default(),
        }
    }

    /// The name of the node and of its host.
    pub fn name(&self) -> &str {
        &self.identity.node.0
    }

    /// Asks the process to stop, as SIGTERM does.
    pub fn ask_to_stop(&self) {
        self.stop.borrow().cancel();
    }

    /// Starts a new process.
    pub fn start(self: &Rc<Self>) {
        self.is_paused.set(false);
        self.disk.process_starts();
        self.clock.process_starts();
        self.starts.set(self.starts.get() + 1);
        let stop = CancellationToken::new();
        self.stop.replace(stop.clone());
        match Process::new(self.clone().run(stop)) {
            Ok(process) => drop(self.process.replace(Some(process))),
            Err(error) => self.shared.alarm(format!("{}: no runtime: {error}", self.name())),
        }
    }

    /// Kills the process, paused or not.
    pub fn kill(&self) {
        self.sockets.close();
        self.service.replace(None);
        self.process.replace(None);
    }

    /// Pauses the process until [`Node::resume`]. It may be killed meanwhile.
    pub fn pause(&self) {
        self.is_paused.set(true);
    }

    /// Whether the process is paused.
    pub fn is_paused(&self) -> bool {
        self.is_paused.get()
    }

    /// Continues a paused process.
    pub fn resume(&self) {
        self.is_paused.set(false);
    }

    /// Expects the next start to fail, because the disk is lost or damaged.
    pub fn expect_refusal(&self) {
        self.loss.set(DiskLoss::Expected);
    }

    /// Whether its disk is lost or damaged, and it has not noticed yet.
    pub fn has_unnoticed_loss(&self) -> bool {
        self.loss.get() == DiskLoss::Expected
    }

    /// Replaces a journal node's disk by an older copy, while the node is down.
    pub fn put_back_journal(&self, copy: DiskCopy) {
        self.disk.put_back(copy);
        self.loss.set(DiskLoss::OlderCopy);
        self.shared.has_older_journal.set(true);
        let _span = tracing::info_span!("node", name = self.name()).entered();
        tracing::trace!(target: meridian_protocol::events::TARGET, event = "disk_put_back");
    }

    /// Whether its disk is an older copy that nobody has detected.
    pub fn is_on_older_copy(&self) -> bool {
        self.loss.get() == DiskLoss::OlderCopy
    }

    /// Replaces a storage node's disk by an older copy, while the node is down.
    pub fn put_back_store(&self, copy: DiskCopy) {
        self.disk.put_back(copy);
        self.has_lost_store.set(true);
    }

    /// Replaces a storage node's disk by an empty one.
    pub fn lose_store(&self) {
        self.disk.lose();
        self.has_lost_store.set(true);
    }

    /// Whether a storage node stopped because the journal was trimmed beyond its store. The next
    /// process fills the store from a checkpoint.
    fn is_to_be_filled(&self, failure: &ServiceFailure) -> bool {
        self.has_lost_store.get() && failure.what.contains("trimmed")
    }

    /// Whether a storage node stopped because a majority of the journal nodes lacks what it has
    /// applied: one runs on an older copy, and another one lags. The next process restores the
    /// store.
    fn is_ahead_of_journal(&self, failure: &ServiceFailure) -> bool {
        self.shared.has_older_journal.get() && failure.what.contains("the journal does not have it")
    }

    /// Whether the node refused its disk and waits for the operator, who then allows it to replace
    /// the disk.
    pub fn allow_disk_replacement(&self) -> bool {
        let has_refused = self.loss.get() == DiskLoss::Refused;
        if has_refused {
            self.loss.set(DiskLoss::MayReplace);
        }
        has_refused
    }

    /// What a journal node reports of each stream; nothing while it is down.
    pub fn streams(&self) -> BTreeMap<u64, StreamStatus> {
        let status = self.service.borrow().as_ref().map(|service| service.status());
        let streams = status.into_iter().flat_map(|status| status.streams);
        streams.map(|stream| (stream.stream, stream)).collect()
    }

    /// The streams in which a journal node has promised an epoch; none while it is down.
    pub fn votes_in(&self) -> BTreeSet<u64> {
        let streams = self.streams().into_values();
        let promised = streams.filter(|stream| stream.promised_epoch > 0);
        promised.map(|stream| stream.stream).collect()
    }

    /// The number of the present or last process.
    pub fn starts(&self) -> u64 {
        self.starts.get()
    }

    /// Whether it has a process, paused or not.
    pub fn is_running(&self) -> bool {
        self.process.borrow().is_some()
    }

    /// Runs the process for one step.
    pub fn step(&self) {
        let _span = tracing::info_span!("node", name = self.name()).entered();
        let goes_on = match self.process.borrow_mut().as_mut() {
            Some(process) if self.is_paused.get() => {
                process.skip_step();
                true
            }
            Some(process) => process.step(),
            None => true,
        };
        if !goes_on {
            self.kill();
        }
    }

    /// The main task of a process. It ends on request, or when the service fails.
    async fn run(self: Rc<Self>, stop: CancellationToken) {
        tracing::info!(start = self.starts.get(), "process starts");
        match self.serve(stop).await {
            Ok(()) => tracing::info!("process ends"),
            Err(failure) if self.is_on_older_copy() && self.disk.is_noted_as_outdated() => {
                tracing::info!(%failure, "stops on an older copy of its disk");
                self.loss.set(DiskLoss::Expected);
            }
            Err(failure) if self.loss.get() == DiskLoss::Expected => {
                tracing::info!(%failure, "refuses its disk");
                self.loss.set(DiskLoss::Refused);
            }
            Err(failure) if self.disk.excuses_failure() => {
                tracing::info!(%failure, "gives up because of its disk");
            }
            Err(failure) if self.is_to_be_filled(&failure) => {
                tracing::info!(%failure, "stops, to be filled from a checkpoint");
            }
            Err(failure) if self.is_ahead_of_journal(&failure) => {
                tracing::info!(%failure, "stops, to restore its store");
                self.has_lost_store.set(true);
            }
            Err(failure) => self.shared.alarm(format!("{} gave up: {failure}", self.name())),
        }
    }

    async fn serve(&self, stop: CancellationToken) -> Result<(), ServiceFailure> {
        let identity = Identity {
            cluster: self.identity.cluster,
            node: self.identity.node.clone(),
            region: self.region().name().to_owned(),
        };
        let seed = derive(
            self.shared.plan.seed,
            &format!("{} {}", self.name(), self.starts.get()),
        );
        let dialer = Arc::new(self.shared.dialer_of(self.name(), Some(self.sockets.clone())));
        let network = Network::new(&identity, LocalNodes::default(), dialer);
        let env = Env::new(
            identity.node.clone(),
            self.region().name().to_owned(),
            self.clock.clone(),
            network.clone(),
            seed,
        )
        .with_fault_points(self.shared.points.of(self.name()));
        // Kept as long as the process runs, because services watch it. It starts with the
        // configured map.
        let (sender, map) = watch::channel(Arc::new(self.shared.map()));
        let following = CancellationToken::new();
        let _stops_following = following.clone().drop_guard();
        if self.role != Role::Journal {
            meta::follow(&env, &self.shared.names(Role::Journal), &sender, &following);
        }
        let owners = Owners::new(network, map.clone());
        let mut learnt = map.clone();
        let mut started = self.start_service(env, owners, map, stop.clone()).await?;
        self.service.replace(Some(started.service.clone()));
        let report = NodeReport::new(
            identity.clone(),
            self.region().name().to_owned(),
            self.name().to_owned(),
            self.clock.clone(),
            vec![Arc::new(Repeatable(started.service.clone()))],
        );
        let mut routes = RoutesBuilder::default();
        started.service.register(&mut routes);
        routes.add_service(report.server());
        let routes = guarded(routes.routes(), identity);
        let routes = self
            .shared
            .messages
            .before(routes, self.name(), self.starts.get());
        let failed = |what: String| ServiceFailure {
            role: "process",
            what,
        };
        let incoming = wire::accept(self.name().into(), &self.sockets, self.shared.trace.clone());
        // Serve until the service has stopped, because it still needs other nodes while it stops.
        let served = CancellationToken::new();
        let server = tokio::spawn(meridian_rpc::serve(
            Listener::Incoming(incoming),
            routes,
            served.clone(),
        ));
        let ended = loop {
            tokio::select! {
                biased;
                ended = &mut started.stopped => break ended,
                Ok(()) = learnt.changed() => self.shared.learnt(self.name(), &learnt.borrow_and_update()),
            }
        };
        served.cancel();
        let _ = server.await;
        match ended {
            Ok(Ok(())) if !stop.is_cancelled() => Err(failed("ended without a request to stop".to_owned())),
            Ok(result) => result,
            Err(error) => Err(failed(format!("its task ended: {error}"))),
        }
    }

    async fn start_service(
        &self,
        env: Env,
        owners: Owners,
        map: watch::Receiver<Arc<RangeMap>>,
        stop: CancellationToken,
    ) -> Result<Started, ServiceFailure> {
        let journals = self.nearest(Role::Journal);
        match self.role {
            Role::Journal => {
                let config = self.journal_config();
                let files = self.disk.files();
                // A disk that replaced another one has an id of its own.
                let identity = match meridian_journal::disk::load_from(&self.disk.directory()) {
                    Ok(present) => present,
                    Err(_) => self.identity.clone(),
                };
                let replicas = self.shared.names(Role::Journal);
                let started = meridian_journal::start(config, env, identity, replicas, files, stop);
                started.await.map_err(ServiceFailure::from)
            }
            Role::Adjudicator => {
                let committed = CommittedWatch::start(&env, journals.clone(), stop.clone());
                let config = self.adjudicator_config();
                meridian_adjudicator::start(config, env, map, journals, committed, stop).await
            }
            Role::Storage => {
                let config = self.storage_config();
                let store = self.disk.versions.store().map_err(|error| ServiceFailure {
                    role: "storage",
                    what: error.to_string(),
                })?;
                let files = self.disk.files();
                meridian_storage::start_with_store(config, env, owners, journals, store, files, stop)
            }
            Role::Query => {
                let (plan, default) = (&self.shared.plan, meridian_query::Config::default());
                let mut far_storage = self.shared.names(Role::Storage);
                far_storage.retain(|name| plan.regions.of_node(&name.0) != self.region());
                let config = meridian_query::Config {
                    page_bytes: plan.page_bytes,
                    retention: plan.large.map_or(default.retention, |_| plan.retention()),
                    far_storage,
                    ..default
                };
                let storage = self.in_region(Role::Storage).into_iter().map(|name| StorageNode {
                    keys: self.shared.plan.shards.of(&name.0),
                    name,
                });
                let storage = storage.collect();
                let committed = CommittedWatch::start(&env, journals, stop.clone());
                meridian_query::start(config, env, owners, committed, storage, stop).await
            }
            Role::Router => {
                let config = meridian_router::Config {
                    raises_version: self.shared.plan.has_locks,
                    ..meridian_router::Config::default()
                };
                let queries = self.in_region(Role::Query);
                meridian_router::start(config, env, queries, all_nodes(&self.shared), map, stop).await
            }
            Role::Archive => {
                let config = self.archiver_config(&env);
                archiver::start(config, env, owners, stop)
            }
            Role::Sql => Err(ServiceFailure {
                role: "sql",
                what: "the simulated clients run the SQL engine themselves".to_owned(),
            }),
        }
    }

    fn region(&self) -> Region {
        self.shared.plan.regions.of_node(self.name())
    }

    /// The nodes with this role, the nearest region's first.
    fn nearest(&self, role: Role) -> Vec<NodeName> {
        let mut names = self.shared.names(role);
        let regions = &self.shared.plan.regions;
        if let Some(distances) = regions.distances {
            names.sort_by_key(|name| distances.between(self.region(), regions.of_node(&name.0)));
        }
        names
    }

    /// The nodes with this role in the same region.
    fn in_region(&self, role: Role) -> Vec<NodeName> {
        let regions = &self.shared.plan.regions;
        let mut names = self.shared.names(role);
        names.retain(|name| regions.of_node(&name.0) == self.region());
        names
    }

    fn journal_config(&self) -> meridian_journal::Config {
        let default = meridian_journal::Config::default();
        let plan = &self.shared.plan;
        meridian_journal::Config {
            segment_bytes: plan.segment_bytes,
            trim_min_age_ms: plan.trim_min_age_ms.unwrap_or(default.trim_min_age_ms),
            storage_nodes: self.shared.names(Role::Storage),
            archivers: self.shared.names(Role::Archive),
            archive_hold_bytes: plan.archive.hold_bytes.unwrap_or(default.archive_hold_bytes),
            batch_bytes: plan.archive.batch_bytes,
            writer: Writer::Task,
            replace_lost_disk: self.loss.get() == DiskLoss::MayReplace,
            ..default
        }
    }

    fn storage_config(&self) -> meridian_storage::Config {
        let plan = &self.shared.plan;
        let others = self.nearest(Role::Storage).into_iter();
        let others = others.filter(|name| name.0 != self.name());
        let (interval, chunk) = plan.checkpoints;
        let default = meridian_storage::Config::default();
        meridian_storage::Config {
            cluster: Some(self.identity.cluster),
            keys: plan.shards.of(self.name()),
            peers: others
                .map(|name| Peer {
                    keys: plan.shards.of(&name.0),
                    name,
                })
                .collect(),
            newest_cache_bytes: plan.newest_cache_bytes,
            checkpoint_interval_ms: u64::try_from(interval.as_millis()).unwrap_or(u64::MAX),
            retention_ms: u64::try_from(plan.retention().as_millis()).unwrap_or(u64::MAX),
            sweep_interval_ms: match (plan.large, plan.short_retention) {
                (Some(_), _) => 200,
                (None, Some(_)) => 3_600_000,
                (None, None) => default.sweep_interval_ms,
            },
            checkpoint_chunk: chunk,
            pin_lease_ms: plan
                .large
                .map_or(1, |_| u64::try_from(PIN_LEASE.as_millis()).unwrap_or(u64::MAX)),
            checkpoint_writer: meridian_storage::Writer::Task,
            programs: Some(meridian_sql_gateway::start_program),
            ..default
        }
    }

    fn archiver_config(&self, env: &Env) -> archiver::Config {
        let plan = &self.shared.plan.archive;
        archiver::Config {
            cluster: self.identity.cluster,
            configured: Some(plan.settings.clone()),
            files: self.disk.files(),
            archivers: self.shared.names(Role::Archive),
            journals: self.nearest(Role::Journal),
            queries: self.nearest(Role::Query),
            sizes: plan.sizes,
            simulated: Some(Arc::new(super::object_store::connect(&self.shared, env.rng()))),
        }
    }

    fn adjudicator_config(&self) -> meridian_adjudicator::Config {
        let plan = &self.shared.plan;
        meridian_adjudicator::Config {
            lease_length_ms: plan.lease_ms,
            read_along_entries: plan.read_along_entries,
            recent_bytes: plan.recent_bytes,
            hand_over_bytes: plan.hand_over_bytes,
            return_after_ms: plan.return_after_ms,
            balance: plan.balance,
            lead: match plan.lead_ms {
                Some(ms) => Lead::Fixed { ms },
                None => Lead::Auto {
                    floor_ms: 0,
                    ceiling_ms: 250,
                },
            },
            ..meridian_adjudicator::Config::default()
        }
    }
}

fn all_nodes(shared: &Shared) -> Vec<NodeInfo> {
    let nodes = Role::ALL.into_iter().flat_map(|role| {
        shared.names(role).into_iter().map(move |name| NodeInfo {
            address: name.to_string(),
            region: shared.plan.regions.of_node(&name.0).name().to_owned(),
            name,
            roles: vec![role.to_string()],
        })
    });
    nodes.collect()
}
