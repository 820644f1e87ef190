//! Starts the service of each role with its configuration and its connections to the others.

use std::path::PathBuf;
use std::sync::Arc;

use meridian_archive::{Sizes, archiver};
use meridian_journal::files::{Files, RealFiles};
use meridian_query::StorageNode;
use meridian_rpc::owner::Owners;
use meridian_rpc::{CommittedWatch, Env, ServiceFailure, Started};
use meridian_sql_gateway::Scheduler;
use meridian_storage::TakeTurns;
use meridian_types::{ClusterId, ClusterVersion, Members, NodeName, RangeMap, Timestamp};
use meridian_verify::Verifier;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::config::{NodeSection, Role};
use crate::console::Console;
use crate::error::Error;
use crate::init;
use crate::node::NodeStart;
use crate::simulated::Simulated;

/// What the services of a node share.
pub(crate) struct SharedParts {
    pub(crate) env: Env,
    pub(crate) owners: Owners,
    pub(crate) map: watch::Receiver<Arc<RangeMap>>,
    pub(crate) logged: watch::Receiver<meridian_rpc::meta::Logged>,
    /// The committed positions of the streams, as reported by the nearest journal node.
    pub(crate) committed: CommittedWatch,
    /// Whether the node has a process of its own, which ends when it is decommissioned.
    pub(crate) is_process: bool,
    /// The cluster version in the configuration or the data directory.
    pub(crate) known_version: ClusterVersion,
    /// The nodes as the configuration has them, whatever the stored members are.
    pub(crate) configured: Members,
    /// `None` on a real machine.
    pub(crate) simulated: Option<Simulated>,
    /// The part of a simulated machine that only the role `sql` needs.
    pub(crate) simulated_sql: Option<meridian_sql_gateway::Simulated>,
    /// `None` in the simulation, which must not depend on real time.
    pub(crate) scheduler: Option<Arc<Scheduler>>,
}

/// Shares the node's processors among the long computations of all its roles.
pub(crate) fn scheduler(node: &NodeStart<'_>) -> Arc<Scheduler> {
    Scheduler::new(memory_bytes(node).filter(|_| node.roles.contains(&Role::Sql)))
}

fn memory_bytes(node: &NodeStart<'_>) -> Option<u64> {
    let limits = [node.node.settings.memory_bytes, crate::memory::available()];
    limits.into_iter().flatten().min()
}

/// Starts the service of one role.
pub(crate) async fn start(
    role: Role,
    node: &NodeStart<'_>,
    common: &SharedParts,
    shutdown: CancellationToken,
) -> Result<Started, Error> {
    match role {
        Role::Journal => journal(node, common, shutdown).await,
        Role::Adjudicator => adjudicator(node, common, shutdown).await,
        Role::Storage => storage(node, common, shutdown).await,
        Role::Query => query(node, common, shutdown).await,
        Role::Router => router(node, common, shutdown).await,
        Role::Sql => sql(node, common, shutdown).await,
        Role::Archive => archive(node, common, shutdown),
    }
}

/// The cluster id in the node's files.
fn stored_id(node: &NodeStart<'_>) -> ClusterId {
    node.file.cluster.data_id.unwrap_or(node.cluster)
}

fn real_files(dir: PathBuf, what: &'static str) -> Result<Arc<dyn Files>, Error> {
    Ok(Arc::new(RealFiles::new(&dir).map_err(Error::io(what, &dir))?))
}

async fn journal(
    node: &NodeStart<'_>,
    common: &SharedParts,
    shutdown: CancellationToken,
) -> Result<Started, Error> {
    let mut config = node.node.settings.journal(&node.file.cluster.settings);
    let (identity, files) = match &common.simulated {
        Some(machine) => {
            config.replace_lost_disk = machine.replaces_lost_disk;
            (machine.disk.clone(), machine.journal.clone())
        }
        None => {
            let identity = init::load_identity(node.node, stored_id(node))?;
            crate::voters::check_or_record(node.node, node.file)?;
            let dir = init::service_dir(node.node, Role::Journal).unwrap_or_default();
            (identity, real_files(dir, "open the journal's directory")?)
        }
    };
    config.storage_nodes = node.file.with_role(Role::Storage);
    config.archivers = node.file.archivers();
    let replicas = node.file.founders();
    let mut sql = meridian_journal::SqlNodes::default();
    sql.names = node.file.with_role(Role::Sql);
    sql.version = Some(common.map.borrow().cluster_version);
    let env = common.env.clone();
    let started = meridian_journal::start(sql, config, env, identity, replicas, files, shutdown);
    Ok(started.await.map_err(ServiceFailure::from)?)
}

async fn adjudicator(
    node: &NodeStart<'_>,
    common: &SharedParts,
    shutdown: CancellationToken,
) -> Result<Started, Error> {
    let config = node.node.settings.adjudicator(&node.file.cluster.settings);
    let nodes = meridian_adjudicator::ConfiguredNodes {
        journals: nearest(node, Role::Journal),
        members: common.configured.clone(),
    };
    let (env, map, committed) = (common.env.clone(), common.map.clone(), common.committed.clone());
    let logged = common.logged.clone();
    Ok(meridian_adjudicator::start(config, env, map, logged, nodes, committed, shutdown).await?)
}

async fn storage(
    node: &NodeStart<'_>,
    common: &SharedParts,
    shutdown: CancellationToken,
) -> Result<Started, Error> {
    let dir = init::service_dir(node.node, Role::Storage).unwrap_or_default();
    let mut config = meridian_storage::Config {
        cluster: Some(stored_id(node)),
        known_version: common.known_version,
        keys: node.node.storage_keys.range().unwrap_or_default(),
        peers: storage_peers(node),
        programs: Some(meridian_sql_gateway::start_program),
        disk_space: Some(crate::status::disk),
        ..node.node.settings.storage(&node.file.cluster.settings, dir)
    };
    if node.file.cluster.restored.is_some() {
        config.origin = meridian_storage::Origin::Restored;
    }
    let journals = nearest(node, Role::Journal);
    let (env, owners) = (common.env.clone(), common.owners.clone());
    let Some(machine) = &common.simulated else {
        let scheduler = common.scheduler.clone();
        let turns =
            scheduler.map(|scheduler| -> TakeTurns { Arc::new(move |step| scheduler.take_turns(step)) });
        return Ok(meridian_storage::start(turns, config, env, owners, journals, shutdown).await?);
    };
    config.disk_space = None;
    let disks = machine.storage.clone();
    Ok(meridian_storage::start_on(
        config, env, owners, journals, disks, shutdown,
    )?)
}

async fn query(
    node: &NodeStart<'_>,
    common: &SharedParts,
    shutdown: CancellationToken,
) -> Result<Started, Error> {
    let near = in_region(node, Role::Storage);
    let far = |role: Role| {
        let (mut all, near) = (nearest(node, role), in_region(node, role));
        all.retain(|name| !near.contains(name));
        all
    };
    let config = meridian_query::Config {
        retention: node.file.cluster.settings.retention(),
        far_storage: far(Role::Storage),
        far_adjudicators: far(Role::Adjudicator),
        journals: nearest(node, Role::Journal),
        restored_at: match &node.file.cluster.restored {
            Some(restored) => Timestamp(restored.at),
            // A fork has no such section.
            None => node.node.settings.query.restored_at,
        },
        ..node.node.settings.query.clone()
    };
    let storage = near.into_iter().map(|name| storage_node(node, name)).collect();
    let (env, owners, committed) = (
        common.env.clone(),
        common.owners.clone(),
        common.committed.clone(),
    );
    Ok(meridian_query::start(config, env, owners, committed, storage, shutdown).await?)
}

/// The other storage nodes of all regions, the nearest first.
fn storage_peers(node: &NodeStart<'_>) -> Vec<meridian_storage::Peer> {
    let own = node.node.node_name();
    let others = nearest(node, Role::Storage)
        .into_iter()
        .filter(|name| *name != own);
    let others = others.map(|name| storage_node(node, name));
    others
        .map(|StorageNode { name, keys }| meridian_storage::Peer { name, keys })
        .collect()
}

/// A storage node and the keys that it is configured to hold.
fn storage_node(node: &NodeStart<'_>, name: NodeName) -> StorageNode {
    let section = node.file.node(&name.0).ok();
    let keys = section.and_then(|section| section.storage_keys.range());
    StorageNode {
        name,
        keys: keys.unwrap_or_default(),
    }
}

/// Follows the committed positions, if one of the node's roles waits for records.
pub(crate) fn follow_committed(
    node: &NodeStart<'_>,
    env: &Env,
    shutdown: CancellationToken,
) -> CommittedWatch {
    if !node.roles.contains(&Role::Query) && !node.roles.contains(&Role::Adjudicator) {
        return CommittedWatch::default();
    }
    CommittedWatch::start(env, nearest(node, Role::Journal), shutdown)
}

async fn router(
    node: &NodeStart<'_>,
    common: &SharedParts,
    shutdown: CancellationToken,
) -> Result<Started, Error> {
    let config = meridian_router::Config {
        raises_version: node.file.cluster.has_supported_version(),
        changes_members: common.is_process,
        is_restored: node.file.cluster.restored.is_some(),
        placement: node.file.cluster.settings.placement,
        ..node.node.settings.router.clone()
    };
    let queries = in_region(node, Role::Query);
    let mut env = common.env.clone();
    if queries.contains(&env.node) {
        // A router refuses to forward calls to its own node, because they could come back to it.
        // Here `front` separates the router from the query processor behind the same port, so the
        // router gets another name.
        env.node = NodeName(format!("{}.router", env.node));
    }
    let nodes = node.file.nodes.iter().map(NodeSection::member);
    Ok(meridian_router::start(
        config,
        env,
        queries,
        nodes.collect(),
        common.map.clone(),
        shutdown,
    )
    .await?)
}

async fn sql(
    node: &NodeStart<'_>,
    common: &SharedParts,
    shutdown: CancellationToken,
) -> Result<Started, Error> {
    let near = in_region(node, Role::Query);
    let all = nearest(node, Role::Query).into_iter();
    let config = meridian_sql_gateway::Config {
        listen: node.node.postgres.clone().unwrap_or_default(),
        far: all.filter(|name| !near.contains(name)).collect(),
        near,
    };
    let tls = node.tls.as_ref().map(|status| status.tls.clone());
    let entrance = meridian_sql_gateway::Entrance::default();
    let console = Console::bind(node, common, &entrance).await?;
    let options = sql_resources(node, common)
        .entrance(entrance)
        .settings(node.file.cluster.sql.clone())
        .subscriptions(
            node.cluster.to_string(),
            node.file.cluster.subscription_key_file.clone(),
        )
        .journals(common.env.network.clone(), node.file.founders())
        .configured_members(common.configured.clone());
    let started = meridian_sql_gateway::start(
        options,
        config,
        common.env.clone(),
        node.access.clone(),
        tls,
        shutdown.clone(),
    );
    let started = started.await?;
    Ok(match console {
        Some(console) => console.serve_beside(started, &shutdown),
        None => started,
    })
}

/// The memory and the temporary files that the machine has for SQL.
fn sql_resources(node: &NodeStart<'_>, common: &SharedParts) -> meridian_sql_gateway::Options {
    if let Some(machine) = &common.simulated_sql {
        return meridian_sql_gateway::Options::simulated(machine.clone());
    }
    let data_dir = node.node.data_dir.clone().filter(|dir| dir.is_dir());
    let temp_dir = data_dir.unwrap_or_else(std::env::temp_dir);
    meridian_sql_gateway::Options::within(meridian_sql_gateway::budget(memory_bytes(node)))
        .scheduler(common.scheduler.clone().unwrap_or_else(|| scheduler(node)))
        .temp_files(&temp_dir, node.node.settings.sql_temp_bytes)
}

fn archive(
    node: &NodeStart<'_>,
    common: &SharedParts,
    shutdown: CancellationToken,
) -> Result<Started, Error> {
    let dir = node.node.data_dir.clone().unwrap_or_default().join("archiver");
    let simulated = common.simulated.as_ref();
    let config = archiver::Config {
        cluster: node.cluster,
        configured: node.file.cluster.archive.clone(),
        files: match simulated {
            Some(machine) => machine.archiver.clone(),
            None => real_files(dir, "open the archiver's directory")?,
        },
        archivers: node.file.archivers(),
        journals: nearest(node, Role::Journal),
        queries: nearest(node, Role::Query),
        sizes: simulated.map_or_else(Sizes::default, |machine| machine.sizes),
        simulated: simulated.map(|machine| machine.objects.clone()),
    };
    Ok(archiver::start(
        config,
        common.env.clone(),
        common.owners.clone(),
        shutdown,
    )?)
}

/// What a router runs for `kv-cli verify`.
pub(crate) fn verifier(node: &NodeStart<'_>, common: &SharedParts, shutdown: CancellationToken) -> Verifier {
    let storage = nearest(node, Role::Storage)
        .into_iter()
        .map(|name| storage_node(node, name));
    let configured = meridian_verify::Members {
        journals: nearest(node, Role::Journal),
        storage: storage.map(|StorageNode { name, keys }| (name, keys)).collect(),
        queries: nearest(node, Role::Query),
    };
    Verifier::new(
        common.env.clone(),
        common.owners.clone(),
        configured,
        common.scheduler.clone(),
        shutdown,
    )
}

/// The nodes with the role, the nearest first. Of the journal nodes only the founders: services
/// find the others in the range map.
fn nearest(node: &NodeStart<'_>, role: Role) -> Vec<NodeName> {
    match role {
        Role::Journal => node.file.nearest_founders(node.node),
        _ => node.file.nearest(role, node.node),
    }
}

/// The nodes with the role in this node's region.
fn in_region(node: &NodeStart<'_>, role: Role) -> Vec<NodeName> {
    let is_near = |name: &NodeName| {
        let region = &node.node.region;
        node.file
            .nodes
            .iter()
            .any(|other| other.name == name.0 && other.region == *region)
    };
    nearest(node, role).into_iter().filter(is_near).collect()
}
