//! Prepares the volume of a pod for `meridian serve`.

use std::path::PathBuf;
use std::time::SystemTime;

use futures::future::join_all;
use meridian_client::proto::ClusterStatusResponse;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::identity::{self, Newcomer};
use super::volume::{Identity, NodeDir, configuration};
use super::{PAUSE, Release, Waiting};
use crate::config::{Loaded, Role};
use crate::error::Error;
use crate::init::{self, InitOptions, SecurityChoice};

/// A pod listens here exactly while its volume is empty.
const EMPTY_PORT: u16 = 7401;

/// The options of `meridian statefulset prepare`.
#[derive(Clone, Debug)]
pub struct PrepareOptions {
    /// The pods.
    pub release: Release,
    /// The name of this one.
    pub pod: String,
    /// The configuration, without the node's name, address and directory.
    pub template: PathBuf,
    /// Where the volume is mounted.
    pub dir: PathBuf,
    /// A directory with `ca.crt`, and `tls.crt` and `tls.key` of the nodes. `None` without TLS.
    pub node_secret: Option<PathBuf>,
}

/// How the directory of a node begins.
enum Beginning {
    Create,
    Join,
    ReplaceLostDisk,
}

/// Leaves a node in `node/` of the volume, with `node/cluster.toml` made from the present template.
/// Waits for the cluster only if the volume has none.
pub async fn prepare(options: &PrepareOptions) -> Result<(), Error> {
    let node = NodeDir(options.dir.join("node"));
    // What is being created or deleted. So `node` is complete or missing, whenever the pod is
    // killed.
    let unfinished = NodeDir(options.dir.join("unfinished"));
    unfinished.delete()?;
    if let Some(identity) = node.identity()? {
        let status = options.release.status().await?.unwrap_or_default();
        if !identity::was_removed(&identity.name, &status.members) {
            return configure(options, &node, &identity);
        }
        tracing::info!(
            node = identity.name,
            "deleting the files of a node that was decommissioned"
        );
        node.rename(&unfinished)?;
        unfinished.delete()?;
    }
    let (identity, beginning) = wait_for_identity(options).await?;
    configure(options, &unfinished, &identity)?;
    let keeps_votes = Loaded::read(&unfinished.config())?
        .file
        .only_node()?
        .has(Role::Journal);
    match beginning {
        Beginning::Create => initialise(&unfinished, None)?,
        Beginning::ReplaceLostDisk if keeps_votes => initialise(&unfinished, Some(&identity.name))?,
        Beginning::ReplaceLostDisk | Beginning::Join => {}
    }
    unfinished.rename(&node)?;
    tracing::info!(node = identity.name, "the volume is prepared");
    Ok(())
}

fn configure(options: &PrepareOptions, dir: &NodeDir, identity: &Identity) -> Result<(), Error> {
    let path = options.template.clone();
    let address = options.release.address(&options.pod);
    let text = std::fs::read_to_string(&path)
        .map_err(|error| error.to_string())
        .and_then(|template| configuration(&template, identity, &address))
        // Before it replaces a file that the next start has to read.
        .and_then(|text| crate::config::File::parse(&text).map(|_| text))
        .map_err(|what| Error::Config { path, what })?;
    dir.configure(&text, &identity.name, options.node_secret.as_deref())
}

fn initialise(dir: &NodeDir, lost: Option<&str>) -> Result<(), Error> {
    let options = InitOptions {
        config: dir.config(),
        node: None,
        replace_lost_disk: lost.map(str::to_owned),
        template: None,
        if_needed: false,
        // The template decides.
        security: SecurityChoice::Insecure,
        now: SystemTime::now(),
    };
    for line in init::init(&options, init::random_id)? {
        tracing::info!("{line}");
    }
    Ok(())
}

/// Waits until the cluster answers, or is known not to exist.
async fn wait_for_identity(options: &PrepareOptions) -> Result<(Identity, Beginning), Error> {
    let PrepareOptions { release, pod, .. } = options;
    let address = format!("0.0.0.0:{EMPTY_PORT}");
    let listener = TcpListener::bind(&address).await;
    let listener = listener.map_err(Error::listen(&address))?;
    let answer = async {
        loop {
            if let Err(error) = listener.accept().await {
                tracing::warn!(%error, "cannot tell another pod that this volume is empty");
                tokio::time::sleep(PAUSE).await;
            }
        }
    };
    let find = async {
        let mut waiting = Waiting::default();
        loop {
            let why = match release.status().await? {
                Ok(status) => match identity::newcomer(release, pod, &status.members) {
                    Newcomer::Joins(name) => return Ok((member(name, &status), Beginning::Join)),
                    Newcomer::Replaces(name) => {
                        return Ok((member(name, &status), Beginning::ReplaceLostDisk));
                    }
                    Newcomer::WaitsFor(name) => format!("{name} has this address until it is removed"),
                },
                Err(why) if release.pods.first() == Some(pod) => match not_known_empty(release).await {
                    others if others.is_empty() => {
                        let name = pod.clone();
                        return Ok((
                            Identity {
                                name,
                                ..Identity::default()
                            },
                            Beginning::Create,
                        ));
                    }
                    others => format!(
                        "{why}. No cluster is created while these pods do not run, or hold data: {}",
                        others.join(", ")
                    ),
                },
                Err(why) => why,
            };
            waiting.pause(why).await;
        }
    };
    tokio::select! {
        found = find => found,
        never = answer => never,
    }
}

/// A member of this cluster. Its file must not name a higher version than the cluster's, which
/// would raise that.
fn member(name: String, status: &ClusterStatusResponse) -> Identity {
    let newest = status.nodes.iter().max_by_key(|node| node.cluster_version);
    Identity {
        name,
        version: newest.map(|node| node.cluster_version),
        voters: newest.map(|node| node.voters.clone()),
        disk_id: None,
    }
}

/// The pods after the first whose volumes may hold a node. While there is one, a new cluster could
/// cause a split brain with one that is merely down.
async fn not_known_empty(release: &Release) -> Vec<String> {
    let check = async |pod: &String| {
        let address = format!("{pod}.{}:{EMPTY_PORT}", release.domain);
        let is_empty = matches!(timeout(PAUSE, TcpStream::connect(address)).await, Ok(Ok(_)));
        (!is_empty).then(|| pod.clone())
    };
    let answers = join_all(release.pods.iter().skip(1).map(check)).await;
    answers.into_iter().flatten().collect()
}
