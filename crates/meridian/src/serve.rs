//! Runs one node as a process.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use meridian_clock::{Clock, SharedClock, SystemClock, TimeService};
use meridian_rpc::metered::metered;
use meridian_rpc::{Identity, Listener, LocalNodes, Network, TcpDialer};
use meridian_types::{NodeName, RangeMap};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use sd_notify::NotifyState;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::config::{AgreedSettings, ClockSource, File, Loaded, NodeSection, Role, check};
use crate::error::Error;
use crate::init;
use crate::join;
use crate::lock::DirectoryLock;
use crate::members::{self, Dismissal, MembersFile};
use crate::memory;
use crate::metrics::Metrics;
use crate::new_identity;
use crate::node::{Node, NodeStart};
use crate::security::{self, Security};
use crate::voters;

/// How often a process that is not ready yet logs what it waits for.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// How long a process that stops waits until the members are recorded.
const RECORD_TIMEOUT: Duration = Duration::from_secs(1);

/// What to serve. A `None` means: as in the configuration file.
#[derive(Clone, Debug)]
pub struct ServeOptions {
    /// The configuration file.
    pub config: PathBuf,
    /// The name of the node in it.
    pub node: String,
    /// The roles to run, if not all of the node's.
    pub roles: Option<Vec<Role>>,
    /// Listen here. The other nodes still call the address in the file.
    pub listen: Option<String>,
    /// Keep files here.
    pub data_dir: Option<PathBuf>,
    /// Publish metrics here.
    pub metrics: Option<String>,
    /// Join the running cluster through the router at this address, unless the node has done so.
    pub join: Option<String>,
    /// Seed for all randomness of the process.
    pub seed: u64,
}

/// Runs the node until `shutdown` is cancelled, it is decommissioned, or a service fails. In the
/// first two cases it stops cleanly and returns `Ok`. In the last two it cancels `shutdown` itself,
/// so that the caller's timeout for stopping starts to run.
pub fn serve(options: ServeOptions, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(run_node(options, shutdown))
}

async fn run_node(options: ServeOptions, shutdown: CancellationToken) -> Result<(), Error> {
    let loaded = Loaded::read(&options.config)?;
    let Loaded { file, path, text } = &loaded;
    loaded.refuse(check::check_as(file, text, !file.may_be_partial()))?;
    let mut section = file.node(&options.node)?.clone();
    let configured = section.member();
    section.data_dir = options.data_dir.clone().or(section.data_dir);
    let roles = chosen_roles(&section, options.roles.as_deref())?;
    section.roles = roles.clone();
    let cluster = file.cluster.id.ok_or_else(|| {
        Error::Usage(format!(
            "{} has no cluster id: run `meridian init` first",
            path.display()
        ))
    })?;
    voters::require_own_disk(&section, file)?;
    let members_file = MembersFile::of(&section, path, file);
    let mut map = members_file.read(file);
    let router = options.join.as_deref();
    let awaited = router.filter(|_| join::is_needed(file, &section, &map));
    if awaited.is_none() && map.version == RangeMap::CONFIGURED {
        voters::check_file_suffices(&loaded, &section)?;
    }
    let _lock = lock_directory(&section, awaited.is_some() && file.is_later_journal(&section))?;
    new_identity::check_directory(&section, &file.cluster)?;
    members::check(&map, &configured)?;
    fit_memory(&mut section, &loaded);

    let listen = options.listen.as_deref().unwrap_or(&section.address);
    let socket = TcpListener::bind(listen).await.map_err(Error::listen(listen))?;
    let address = socket
        .local_addr()
        .map_or_else(|_| listen.to_owned(), |address| address.to_string());
    tracing::info!(node = %section.name, region = %section.region, %cluster, %address, roles = %names(&roles), "starting");

    // Install the recorder before any service starts: what is counted earlier is lost.
    let metrics = options.metrics.as_deref().or(section.metrics.as_deref());
    let metrics = match metrics {
        Some(listen) => Some(Metrics::listen(&section, listen).await?),
        None => None,
    };

    let identity = Identity {
        cluster,
        node: section.node_name(),
        region: section.region.clone(),
    };
    let clock = clock(section.clock.clone(), &file.cluster.settings)?;
    if let Some(router) = awaited {
        let joining = join::through(router, &identity, file, &section);
        let Some(joined) = shutdown.run_until_cancelled(joining).await else {
            return Ok(());
        };
        map = joined?;
        if map.version == RangeMap::CONFIGURED {
            voters::check_file_suffices(&loaded, &section)?;
        }
        members_file.write(&map);
    }
    voters::check_joined_disk(&section, file, &map.members)?;
    // The certificates of the first nodes are valid only for their hosts, which the file may lack.
    let security = Security::open(&file.with_members(&map.members, &section.name), &section, &clock)?;
    let mode = security.as_ref().map(|security| security.mode);
    security::warn_if_open(path, &section, listen, mode);
    if roles.contains(&Role::Sql) {
        for address in section.postgres.iter().chain(&section.console) {
            security::warn_if_open(path, &section, address, mode);
        }
    }
    let local = LocalNodes::default();
    local.announce(identity.node.clone());
    let network = Network::new(
        &identity,
        local.clone(),
        Arc::new(dialer(file, router, security.as_ref())),
    );
    let policy = meridian_rpc::ConnectionPolicy {
        max_age: max_connection_age(&section, options.seed),
        activity: Some(network.activity().clone()),
    };
    let start = NodeStart {
        file,
        node: &section,
        cluster,
        roles: &roles,
        clock,
        network,
        access: security.as_ref().map(|security| security.access.clone()),
        tls: security.as_ref().map(Security::status),
        seed: options.seed,
    };
    let starting = Node::start_process(start, path.clone(), map, router.map(NodeName::from));
    let node = tokio::select! {
        biased;
        // Nothing relies on the node yet, so it may stop at any point, as if it had been killed.
        () = shutdown.cancelled() => {
            tracing::info!(node = %section.name, "stopped while it was starting");
            return Ok(());
        }
        started = starting => started?,
    };
    let recording = tokio::spawn(members_file.follow(node.range_map()));
    let routes = match &metrics {
        Some(_) => metered(node.routes.clone(), &role_names(&roles)),
        None => node.routes.clone(),
    };
    local.register(identity.node.clone(), routes.clone());

    let stop_listening = CancellationToken::new();
    let _published = metrics.map(|mut metrics| {
        metrics.activity.clone_from(&policy.activity);
        metrics.publish(node.report.clone(), security.clone())
    });
    let listener = match &security {
        Some(security) => Listener::Tls(socket, security.tls.clone()),
        None => Listener::Tcp(socket),
    };
    let served = meridian_rpc::serve_with(listener, routes, policy, stop_listening.clone());
    let mut served = tokio::spawn(served);
    let ended = tokio::select! {
        biased;
        () = shutdown.cancelled() => Ok(()),
        dismissal = node.dismissed() => match dismissal {
            Dismissal::Decommissioned => {
                tracing::info!(node = %section.name, "decommissioned");
                Ok(())
            }
            Dismissal::Differs(_) => Err(Error::Usage(format!("{} stops: {dismissal}", section.name))),
        },
        why = node.map_lost() => Err(Error::Usage(format!("{} stops: {why}", section.name))),
        failure = node.failed() => Err(Error::Usage(failure.to_string())),
        end = &mut served => Err(listening_ended(&address, end)),
        never = announce(&node, &section.name, &address) => match never {},
    };
    match &ended {
        Ok(()) => {
            tracing::info!(node = %section.name, "stopping");
            notify_supervisor(&[NotifyState::Stopping]);
        }
        Err(error) => tracing::error!(node = %section.name, %error, "stopping: the node cannot go on"),
    }
    shutdown.cancel();
    node.drain();
    // Keep listening: a draining service still answers calls, with an error that says what to do.
    node.stop().await;
    stop_listening.cancel();
    local.remove(&identity.node);
    if !served.is_finished() {
        let end = served.await;
        tracing::debug!(?end, "the listener has stopped");
    }
    // The last change may be this node's decommission, which its next start has to know.
    drop(node);
    if tokio::time::timeout(RECORD_TIMEOUT, recording).await.is_err() {
        tracing::warn!("the last change of the members may not be recorded");
    }
    if ended.is_ok() {
        tracing::info!(node = %section.name, "stopped");
    }
    ended
}

/// The maximum age of a client's connection: 75 to 100 % of the configured age. The jitter keeps
/// the processes of a cluster from all renewing theirs at the same time. Only routers have clients.
/// The connections of other nodes have no limit.
fn max_connection_age(node: &NodeSection, seed: u64) -> Option<Duration> {
    let age = Duration::from_millis(node.settings.router.max_connection_age_ms);
    let part = StdRng::seed_from_u64(seed).random_range(0.75..=1.0);
    (node.has(Role::Router) && !age.is_zero()).then(|| age.mul_f64(part))
}

fn listening_ended(address: &str, end: Result<std::io::Result<()>, tokio::task::JoinError>) -> Error {
    let source = match end {
        Ok(Ok(())) => std::io::Error::other("the listener ended unexpectedly"),
        Ok(Err(error)) => error,
        Err(error) => std::io::Error::other(error),
    };
    Error::Listen {
        address: address.to_owned(),
        source,
    }
}

/// Logs what is missing until the node is ready, and then that it is ready. After that it answers
/// the supervisor's watchdog, if there is one. Never returns.
async fn announce(node: &Node, name: &str, address: &str) -> ! {
    while let Err(error) = node.wait_ready(PROGRESS_INTERVAL).await {
        tracing::info!(node = %name, %error, "waiting");
        notify_supervisor(&[NotifyState::Status(&format!("waiting: {error}"))]);
    }
    tracing::info!(node = %name, %address, "ready");
    let status = format!("serving at {address}");
    notify_supervisor(&[NotifyState::Ready, NotifyState::Status(&status)]);
    let Some(timeout) = sd_notify::watchdog_enabled() else {
        std::future::pending::<!>().await
    };
    loop {
        notify_supervisor(&[NotifyState::Watchdog]);
        tokio::time::sleep(timeout / 3).await;
    }
}

/// Reports to systemd, or to any other supervisor that set `NOTIFY_SOCKET`. Does nothing without
/// one.
fn notify_supervisor(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(%error, "cannot notify the service manager");
    }
}

/// The requested roles; all roles of the node if none are requested.
fn chosen_roles(node: &NodeSection, asked: Option<&[Role]>) -> Result<Vec<Role>, Error> {
    let Some(asked) = asked else {
        return Ok(node.roles.clone());
    };
    match asked.iter().find(|role| !node.has(**role)) {
        None => Ok(asked.to_vec()),
        Some(role) => Err(Error::Usage(format!(
            "the configuration does not give {} the role {role} (it has {}), so other nodes would not call it: add the role there",
            node.name,
            names(&node.roles)
        ))),
    }
}

fn names(roles: &[Role]) -> String {
    role_names(roles).join(",")
}

fn role_names(roles: &[Role]) -> Vec<&'static str> {
    roles.iter().map(|role| role.name()).collect()
}

/// Locks the node's data directory for this process. A journal node's directory must exist,
/// unless it `joins`; a storage node's is created.
fn lock_directory(node: &NodeSection, joins: bool) -> Result<Option<DirectoryLock>, Error> {
    let Some(dir) = node.data_dir.as_ref().filter(|_| node.keeps_files()) else {
        return Ok(None);
    };
    if !dir.exists() && node.has(Role::Journal) && !joins {
        return Err(Error::Usage(format!(
            "{0}: {1} does not exist: run `meridian init` only while the cluster is being created. Otherwise mount \
             the right disk, or, if it is lost, run `meridian init --replace-lost-disk {0}`",
            node.name,
            dir.display()
        )));
    }
    init::create_dir(dir)?;
    DirectoryLock::acquire(dir).map(Some)
}

/// Reaches the nodes of the file, and the router of `--join` with its address as its name.
fn dialer(file: &File, router: Option<&str>, security: Option<&Security>) -> TcpDialer {
    let addresses = file
        .nodes
        .iter()
        .map(|node| (node.node_name(), node.address.clone()));
    let router = router.map(|router| (NodeName::from(router), router.to_owned()));
    TcpDialer::new(addresses.chain(router).collect()).encrypted(security.map(Security::encryption))
}

/// Fits the limits that the configuration does not set to the available memory.
fn fit_memory(node: &mut NodeSection, loaded: &Loaded) {
    let Some(memory_bytes) = node.settings.memory_bytes.or_else(memory::available) else {
        return;
    };
    let NodeSection {
        name,
        roles,
        settings,
        ..
    } = node;
    let process = memory::Process {
        memory_bytes,
        roles,
        ranges: loaded.file.cluster.ranges.len() as u64,
    };
    let fitted = memory::fit(settings, &process, |role, setting| {
        loaded.names_setting(name, role, setting)
    });
    if fitted.max_bytes > memory_bytes {
        tracing::warn!(
            memory_bytes,
            max_bytes = fitted.max_bytes,
            "the services may need more memory than is available: give the process more, or lower the limits in its settings"
        );
    }
    if !fitted.lowered.is_empty() {
        tracing::info!(memory_bytes, settings = %fitted, "lowered limits to fit the available memory");
    }
}

/// The clock that the configuration names.
pub(crate) fn clock(source: ClockSource, settings: &AgreedSettings) -> Result<SharedClock, Error> {
    let max_error = settings.max_clock_error();
    let service = match source {
        ClockSource::Fixed { bound_us } => {
            return Ok(Arc::new(SystemClock::new(
                Duration::from_micros(bound_us),
                max_error,
            )));
        }
        ClockSource::Auto { bound_us } => TimeService::Any(Duration::from_micros(bound_us)),
        ClockSource::ClockBound { file } => TimeService::ClockBound(file),
        ClockSource::Kernel {} => TimeService::Kernel,
    };
    let clock = SystemClock::kept_by(&service, max_error)
        .map_err(|error| Error::Usage(format!("cannot read the clock's error bound: {error}")))?;
    tracing::info!(source = %clock.source(), bound = ?clock.bound(), "clock");
    Ok(clock)
}
