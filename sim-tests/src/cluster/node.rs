//! One node: the server's own [`meridian::node::Node`], in a process on a simulated host.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use meridian::node::NodeStart;
use meridian::simulated::Simulated;
use meridian_journal::DiskIdentity;
use meridian_rpc::v1::StreamStatus;
use meridian_rpc::{Identity, Listener, LocalNodes, Network, Service, ServiceFailure};
use meridian_types::RangeMap;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio_util::sync::CancellationToken;

use super::clock::SkewedClock;
use super::disk::{Disk, DiskCopy, TornBlocks};
use super::process::Process;
use super::sockets::Sockets;
use super::versions::Versions;
use super::{Role, Shared, object_store, wire};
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
    /// The services that it runs.
    roles: Vec<Role>,
    /// Its name, and its first disk.
    pub identity: DiskIdentity,
    /// Its clock, which continues while the node is down.
    pub clock: Arc<SkewedClock>,
    /// The disk of its journal. Disks outlive the process.
    pub disk: Disk,
    /// The disk of its store and checkpoints.
    pub storage_disk: Disk,
    archiver_disk: Disk,
    /// The sockets of its operating system.
    pub sockets: Sockets,
    shared: Rc<Shared>,
    /// `None` while it is down.
    process: RefCell<Option<Process>>,
    is_paused: Cell<bool>,
    is_throttled: Cell<bool>,
    loss: Cell<DiskLoss>,
    /// A storage node that lost its store, or got an older one. The journal may have been trimmed
    /// up to what the lost one held.
    has_lost_store: Cell<bool>,
    /// How many processes it has had. Each draws other random numbers.
    starts: Cell<u64>,
    /// Asks the present process to stop.
    stop: RefCell<CancellationToken>,
    /// The journal of the present process.
    journal: RefCell<Option<Arc<dyn Service>>>,
}

impl Node {
    /// A node that is not started yet.
    pub fn new(
        shared: Rc<Shared>,
        roles: Vec<Role>,
        identity: DiskIdentity,
        clock: Arc<SkewedClock>,
        disk: Disk,
        versions: Versions,
    ) -> Self {
        // A trimming that is under way does not wait for a node that joins.
        let has_lost_store = Cell::new(shared.members.is_new(&identity.node.0));
        Self {
            roles,
            identity,
            clock,
            disk,
            storage_disk: Disk::new(false, versions),
            archiver_disk: Disk::new(false, Versions::in_memory()),
            sockets: Sockets::default(),
            shared,
            process: RefCell::default(),
            is_paused: Cell::default(),
            is_throttled: Cell::default(),
            loss: Cell::default(),
            has_lost_store,
            starts: Cell::new(0),
            stop: RefCell::default(),
            journal: RefCell::default(),
        }
    }

    /// The name of the node and of its host.
    pub fn name(&self) -> &str {
        &self.identity.node.0
    }

    /// Whether it has the role.
    pub fn has(&self, role: Role) -> bool {
        self.roles.contains(&role)
    }

    /// The first of its roles, after which it is named.
    pub fn role(&self) -> Role {
        self.roles.first().copied().unwrap_or(Role::Journal)
    }

    fn disks(&self) -> impl Iterator<Item = &Disk> {
        let all = [
            (Role::Journal, &self.disk),
            (Role::Storage, &self.storage_disk),
            (Role::Archive, &self.archiver_disk),
        ];
        all.into_iter()
            .filter(|(role, _)| self.has(*role))
            .map(|(_, disk)| disk)
    }

    /// Asks the process to stop, as SIGTERM does.
    pub fn ask_to_stop(&self) {
        self.stop.borrow().cancel();
    }

    /// Starts a new process.
    pub fn start(self: &Rc<Self>) {
        self.is_paused.set(false);
        self.disks().for_each(Disk::process_starts);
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
        self.journal.replace(None);
        self.process.replace(None);
    }

    /// Kills the process. Its store may lose what it has not flushed.
    pub fn crash(&self, rng: &mut StdRng) {
        self.kill();
        self.disks().for_each(|disk| disk.process_died(rng));
    }

    /// Call this when the process has ended by itself.
    pub fn note_end(&self) {
        self.disks().for_each(Disk::process_ended);
    }

    /// Call this when the machine has lost power. Each block that was not synced survives with
    /// probability `survives`.
    pub fn note_power_loss(&self, rng: &mut StdRng, survives: f64) -> TornBlocks {
        let torn = self.disks().map(|disk| disk.power_failed(rng, survives));
        torn.fold(TornBlocks::default(), |sum, torn| TornBlocks {
            unsynced: sum.unsynced + torn.unsynced,
            survived: sum.survived + torn.survived,
        })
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

    /// Takes the processor from the machine, or gives it back. A pause lasts regardless.
    pub fn throttle(&self, is_throttled: bool) {
        self.is_throttled.set(is_throttled);
    }

    /// Whether its process is paused, or has a full or failing disk.
    pub fn is_impaired(&self) -> bool {
        self.is_paused() || self.disk.excuses_failure() || self.storage_disk.excuses_failure()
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
        self.storage_disk.put_back(copy);
        self.has_lost_store.set(true);
    }

    /// Replaces a storage node's disk by an empty one.
    pub fn lose_store(&self) {
        self.storage_disk.lose();
        self.shared.members.has_lost_store.set(true);
        self.has_lost_store.set(true);
    }

    /// Whether a storage node stopped because the journal was trimmed beyond its store. The next
    /// process fills the store from a checkpoint.
    fn is_to_be_filled(&self, failure: &ServiceFailure) -> bool {
        self.has_lost_store.get() && failure.what.contains("trimmed")
    }

    /// Whether a storage node stopped because a quorum of the journal nodes lacks what it has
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
        let status = self.journal.borrow().as_ref().map(|journal| journal.status());
        let streams = status.into_iter().flat_map(|status| status.streams);
        streams.map(|stream| (stream.stream, stream)).collect()
    }

    /// The streams in which a journal node has promised an epoch; none while it is down or being
    /// rebuilt. A replaced disk promises with its first append, long before it may vote.
    pub fn votes_in(&self) -> BTreeSet<u64> {
        let status = self.journal.borrow().as_ref().map(|journal| journal.status());
        let rebuilt = status.into_iter().filter(|status| status.state != "rejoining");
        let streams = rebuilt.flat_map(|status| status.streams);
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
        let is_abandoned = self.shared.members.abandoned.borrow().contains(self.name());
        let goes_on = match self.process.borrow_mut().as_mut() {
            Some(process) if self.is_paused.get() || self.is_throttled.get() || is_abandoned => {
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
        let ended = self.serve(stop.clone()).await;
        if self.shared.is_dismissed(self.name()) {
            // Only a fault starts it again, as an operator might by mistake.
            tracing::info!(?ended, "is decommissioned");
            return stop.cancelled().await;
        }
        let is_journal = ended
            .as_ref()
            .is_err_and(|failure| failure.role == Role::Journal.name());
        match ended {
            Ok(()) => tracing::info!("process ends"),
            Err(failure) if is_journal && self.is_on_older_copy() && self.disk.is_noted_as_outdated() => {
                tracing::info!(%failure, "stops on an older copy of its disk");
                self.loss.set(DiskLoss::Expected);
            }
            Err(failure) if is_journal && self.loss.get() == DiskLoss::Expected => {
                tracing::info!(%failure, "refuses its disk");
                self.loss.set(DiskLoss::Refused);
            }
            Err(failure) if is_journal && self.disk.excuses_failure() => {
                tracing::info!(%failure, "gives up because of its disk");
            }
            Err(failure) if failure.role == Role::Storage.name() && self.storage_disk.excuses_failure() => {
                tracing::info!(%failure, "gives up because of the disk of its checkpoints");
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

    /// Does what `meridian serve` does, without its files, sockets and signals.
    async fn serve(&self, stop: CancellationToken) -> Result<(), ServiceFailure> {
        let (file, plan) = (self.shared.file_of(self.name()), &self.shared.plan);
        let section = file.node(self.name()).map_err(failure)?;
        let identity = Identity {
            cluster: self.identity.cluster,
            node: section.node_name(),
            region: section.region.clone(),
        };
        let seed = derive(plan.seed, &format!("{} {}", self.name(), self.starts.get()));
        let dialer = Arc::new(self.shared.dialer_of(self.name(), Some(self.sockets.clone())));
        let local = LocalNodes::default();
        let network = Network::new(&identity, local.clone(), dialer);
        let Some(map) = stop
            .run_until_cancelled(self.shared.join(self.name(), self.identity.disk_id, &network))
            .await
        else {
            return Ok(());
        };
        local.announce(identity.node.clone());
        let policy = meridian_rpc::ConnectionPolicy {
            max_age: None,
            activity: Some(network.activity().clone()),
        };
        let start = NodeStart {
            file,
            node: section,
            cluster: identity.cluster,
            roles: &self.roles,
            clock: self.clock.clone(),
            network,
            access: None,
            tls: None,
            seed,
        };
        let ending = stop.child_token();
        let sql = self
            .has(Role::Sql)
            .then(|| self.shared.postgres.listen(self.name(), plan, ending.clone()));
        let serving = ending.drop_guard();
        let node = meridian::node::Node::start_simulated_with_sql(start, self.machine(seed, map), sql);
        let node = node.await.map_err(failure)?;
        self.journal.replace(node.service(Role::Journal));
        local.register(identity.node.clone(), node.routes.clone());
        let _registered = Registered(local, identity);
        // Only messages from other processes are disturbed.
        let messages = &self.shared.messages;
        let routes = match plan.scenario {
            Some(_) => self.shared.traffic.before(node.routes.clone(), self.name()),
            None => messages.before(node.routes.clone(), self.name(), self.starts.get()),
        };
        let incoming = wire::accept(self.name().into(), &self.sockets, self.shared.trace.clone());
        let served = CancellationToken::new();
        let listener = Listener::Incoming(incoming);
        let server = tokio::spawn(meridian_rpc::serve_with(listener, routes, policy, served.clone()));
        let mut map = node.range_map();
        self.shared.learnt(self.name(), &map.borrow_and_update());
        let mut failed = std::pin::pin!(node.failed());
        let mut dismissed = std::pin::pin!(node.dismissed());
        let mut stopped = std::pin::pin!(stop.cancelled());
        let ended = loop {
            tokio::select! {
                biased;
                () = &mut stopped => break Ok(()),
                failure = &mut failed => break Err(ServiceFailure::clone(&failure)),
                Ok(()) = map.changed() => self.shared.learnt(self.name(), &map.borrow_and_update()),
                _ = &mut dismissed => break Ok(()),
            }
        };
        drop(serving);
        // Serve until the services have stopped, because they still need other nodes meanwhile.
        node.stop().await;
        served.cancel();
        let _ = server.await;
        ended
    }

    fn machine(&self, seed: u64, map: Option<RangeMap>) -> Simulated {
        // A disk that replaced another one has an id of its own.
        let present = meridian_journal::disk::load_from(&self.disk.directory());
        let rng = StdRng::seed_from_u64(derive(seed, "object store"));
        Simulated {
            map,
            fault_points: self.shared.points.of(self.name()),
            disk: present.unwrap_or_else(|_| self.identity.clone()),
            replaces_lost_disk: self.loss.get() == DiskLoss::MayReplace,
            journal: self.disk.files(),
            storage: self.storage_disk.replicas(self.shared.stored.clone()),
            archiver: self.archiver_disk.files(),
            objects: Arc::new(object_store::connect(&self.shared, rng)),
            sizes: self.shared.plan.archive.sizes,
        }
    }
}

/// Ends the registration of a node's routes with its process. They hold its network, which holds
/// them, so otherwise its store would never close.
struct Registered(LocalNodes, Identity);

impl Drop for Registered {
    fn drop(&mut self) {
        self.0.remove(&self.1.node);
    }
}

fn failure(error: meridian::Error) -> ServiceFailure {
    match error {
        meridian::Error::Service(failure) => failure,
        other => ServiceFailure {
            role: "process",
            what: other.to_string(),
        },
    }
}
