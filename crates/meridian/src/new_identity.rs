//! `meridian init --new-identity`: gives a copy of a cluster its own identity, so that copy and
//! original refuse each other's calls.
//!
//! A copy looks exactly like a cluster that has moved, so it gets a new identity only on request.
//! The command writes, in this order:
//!
//! 1. into the configuration file: a new `id`, and the previous one as `data_id`,
//! 2. into the directory of each node: `CLUSTER_ID` with the new id.
//!
//! The stored data keeps the id under which it was written, because rewriting it could not be done
//! atomically; nodes name the new id in their calls. An interrupted run is finished by running the
//! command again: until then, directories without the file's id are refused.

use std::path::{Path, PathBuf};

use meridian_types::ClusterId;
use uuid::Uuid;

use crate::config::{ClusterSection, Loaded, NodeSection, Role};
use crate::error::Error;
use crate::init::{IdFile, Report, service_dir};
use crate::lock::DirectoryLock;
use crate::mark::Mark;

/// The options of `meridian init --new-identity`.
#[derive(Clone, Debug)]
pub struct CopyOptions {
    /// The copy's configuration file.
    pub config: PathBuf,
    /// Change only the directory of this node; it takes the identity in the file. For the other
    /// machines of a cluster.
    pub node: Option<String>,
}

/// Gives a stopped copy of a cluster its own identity, or finishes an interrupted run. `new_id`
/// draws ids.
pub fn assign(options: &CopyOptions, mut new_id: impl FnMut() -> Uuid) -> Result<Report, Error> {
    let mut loaded = Loaded::read_checked(&options.config)?;
    let shown = loaded.path.display().to_string();
    let Some(before) = loaded.file.cluster.id else {
        return Err(Error::Usage(format!(
            "{shown} has no cluster id, so this is not a copy of a cluster: run `meridian init` to create one"
        )));
    };
    let nodes: Vec<NodeSection> = match &options.node {
        Some(name) => vec![loaded.file.node(name)?.clone()],
        None => loaded.file.nodes.clone(),
    };
    let (here, elsewhere) = directories(&nodes);
    let locks: Result<Vec<DirectoryLock>, Error> =
        here.iter().map(|(_, dir)| DirectoryLock::acquire(dir)).collect();
    let _locks = locks.map_err(still_in_use)?;

    let mut report = Report::new();
    let is_behind = |dir: &Path| Ok::<_, Error>(!belongs(&loaded.file.cluster, read_mark(dir)?));
    let mut unfinished = false;
    for (_, dir) in &here {
        unfinished |= is_behind(dir)?;
    }
    if !unfinished {
        if options.node.is_some() {
            return Err(Error::Usage(format!(
                "nothing to do: the directory already has the identity in {shown}. To draw a new identity, run this once without --node (and MERIDIAN_NODE), then copy \
                 the file to all machines"
            )));
        }
        let id = ClusterId(new_id());
        let cluster = &mut loaded.file.cluster;
        let data_id = cluster.data_id.unwrap_or(before);
        (cluster.id, cluster.data_id) = (Some(id), Some(data_id));
        IdFile::open(&loaded)?.set_identity(id, data_id)?;
        report.push(format!(
            "this is now cluster {id}, a copy of {before}; its id is in {shown}"
        ));
    }
    for (node, dir) in here {
        mark(&dir, &loaded.file.cluster)?;
        report.push(format!("{node}: {} now belongs to it", dir.display()));
    }
    for node in elsewhere {
        report.push(format!(
            "{node}: no directory here. Copy this file to its machine and run there: `meridian init --new-identity --node {node}`"
        ));
    }
    Ok(report)
}

/// Splits the nodes that keep files into those whose directory is on this machine and the others.
fn directories(nodes: &[NodeSection]) -> (Vec<(String, PathBuf)>, Vec<String>) {
    let (mut here, mut elsewhere) = (Vec::new(), Vec::new());
    for node in nodes.iter().filter(|node| node.keeps_files()) {
        match &node.data_dir {
            Some(dir) if dir.is_dir() => here.push((node.name.clone(), dir.clone())),
            _ => elsewhere.push(node.name.clone()),
        }
    }
    (here, elsewhere)
}

fn still_in_use(error: Error) -> Error {
    match error {
        Error::InUse { path } => Error::Usage(format!(
            "{} is in use: stop the copy first; if this is the original's directory, correct data_dir in the copy's configuration",
            path.display()
        )),
        other => other,
    }
}

/// Refuses a node's directory that belongs to another cluster. An empty directory is assigned to
/// this cluster.
pub(crate) fn check_directory(node: &NodeSection, cluster: &ClusterSection) -> Result<(), Error> {
    let Some(dir) = node.data_dir.as_ref().filter(|dir| dir.is_dir()) else {
        return Ok(());
    };
    let found = read_mark(dir)?;
    if belongs(cluster, found) {
        return Ok(());
    }
    let mut holds_data = false;
    for dir in [Role::Journal, Role::Storage]
        .into_iter()
        .filter_map(|role| service_dir(node, role))
    {
        match std::fs::read_dir(&dir) {
            Ok(mut entries) => holds_data |= entries.next().is_some(),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(Error::io("list the directory", &dir)(error)),
        }
    }
    if found.is_none() && !holds_data {
        return mark(dir, cluster);
    }
    let (node, dir) = (&node.name, dir.display());
    let ours = cluster.id.unwrap_or_default();
    Err(Error::Usage(match found {
        None => format!(
            "{node}: {dir} does not belong to cluster {ours} yet, which is a copy: if this is the copy's directory, run `meridian init --new-identity --node {node}`; if it \
             is the original's, mount the right one"
        ),
        Some(found) => format!(
            "{node}: {dir} belongs to cluster {found}, not to {ours}: mount the right directory or use that cluster's configuration"
        ),
    }))
}

/// Whether a directory with this mark belongs to the cluster.
fn belongs(cluster: &ClusterSection, mark: Option<ClusterId>) -> bool {
    match mark {
        Some(mark) => cluster.id == Some(mark),
        None => cluster.data_id.is_none(),
    }
}

fn mark(dir: &Path, cluster: &ClusterSection) -> Result<(), Error> {
    let cluster = Some(cluster.id.unwrap_or_default());
    Mark {
        cluster,
        ..Mark::read(dir)?
    }
    .write(dir)
}

fn read_mark(dir: &Path) -> Result<Option<ClusterId>, Error> {
    Ok(Mark::read(dir)?.cluster)
}
