//! Point-in-time recovery: creates a new cluster that begins with the keys of an archive.
//!
//! The keys do not pass through the journal: they become the first checkpoint of each storage node.
//! The steps, each of which an interrupted run repeats or continues:
//!
//! 1. Record in the cluster's file what is restored. From then on no storage node serves without
//!    it.
//! 2. Create the identity and the directories.
//! 3. Write the checkpoints.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::future::LocalBoxFuture;
use meridian_archive::{Row, View, time};
use meridian_storage::InitialCheckpoint;
use meridian_storage::store::VersionWrite;
use meridian_types::{Key, KeyRange, Timestamp};

use crate::config::{File, Loaded, NodeSection, RestoredSection, Role, TlsMode};
use crate::embedded::{self, Cluster, Options};
use crate::error::Error;
use crate::init::{self, IdFile, InitOptions, SecurityChoice};
use crate::lock::DirectoryLock;

/// The end of an archive can be this far ahead of a correct clock.
const MAX_AHEAD: Duration = Duration::from_secs(10);

/// The new cluster.
#[derive(Clone, Debug)]
pub enum Target {
    /// An embedded cluster in this directory.
    Embedded(PathBuf),
    /// The cluster of a configuration file that was not initialised before.
    Configured {
        /// The file.
        config: PathBuf,
        /// Create only this node's directory.
        node: Option<String>,
        /// Whether to use TLS.
        security: SecurityChoice,
    },
}

/// The progress of a restore.
#[derive(Debug)]
pub enum Step<'a> {
    /// A line for the terminal.
    Note(String),
    /// These rows were written to a storage node.
    Wrote(&'a [Row]),
}

impl Target {
    /// The moment of an earlier restore into this cluster, which the next one has to continue.
    pub fn begun_at(&self) -> Result<Option<Timestamp>, Error> {
        let restored = match self {
            Self::Embedded(dir) => embedded::past(dir)?.map(|past| past.restored),
            Self::Configured { config, .. } => Loaded::read(config)?.file.cluster.restored,
        };
        Ok(restored.map(|restored| Timestamp(restored.at)))
    }

    /// Whether its files make every client log in. An embedded cluster decides that at each start.
    pub fn requires_login(&self) -> Result<bool, Error> {
        Ok(match self {
            Self::Embedded(_) => false,
            Self::Configured { config, .. } => {
                let tls = Loaded::read(config)?.file.cluster.tls;
                tls.is_some_and(|tls| tls.mode == TlsMode::Required)
            }
        })
    }
}

/// Restores these keys of the view. Run it again to continue after a failure.
pub fn restore<'a>(
    view: &'a View,
    keys: &'a [KeyRange],
    target: &'a Target,
    report: &'a mut dyn FnMut(Step<'_>),
) -> LocalBoxFuture<'a, Result<(), Error>> {
    Box::pin(async move {
        let mut keys = keys.to_vec();
        keys.sort();
        let restored = admit(view, &keys).await?;
        match target {
            Target::Embedded(dir) => {
                let mut options = Options::new(dir);
                let (file, lock) = embedded::begin(
                    &options,
                    embedded::Past {
                        restored,
                        archive: None,
                    },
                )?;
                fill_nodes(view, &keys, &file, None, report).await?;
                drop(lock);
                report(Step::Note("loading the keys into the store".to_owned()));
                options.start_timeout = Duration::MAX;
                load(options).await
            }
            Target::Configured {
                config,
                node,
                security,
            } => {
                record(config, node.as_deref(), &restored)?;
                let options = InitOptions {
                    config: config.clone(),
                    node: node.clone(),
                    replace_lost_disk: None,
                    template: None,
                    if_needed: true,
                    security: *security,
                    now: SystemTime::now(),
                };
                init::init(&options, init::random_id)?
                    .into_iter()
                    .for_each(|line| report(Step::Note(line)));
                fill_nodes(view, &keys, &Loaded::read(config)?.file, node.as_deref(), report).await
            }
        }
    })
}

/// Describes what is restored, once its moment has passed by this machine's clock. Before that, new
/// commits would be hidden behind restored ones.
pub(crate) async fn admit(view: &View, keys: &[KeyRange]) -> Result<RestoredSection, Error> {
    let moment = UNIX_EPOCH + Duration::from_nanos(view.at().0);
    let ahead = moment.duration_since(SystemTime::now()).unwrap_or_default();
    if ahead > MAX_AHEAD {
        let at = time::show(view.at());
        return Err(Error::Usage(format!(
            "{at} lies in the future of this machine: correct its clock"
        )));
    }
    tokio::time::sleep(ahead).await;
    let escaped = |keys: &KeyRange| {
        [
            keys.start.to_string(),
            keys.end.clone().unwrap_or_default().to_string(),
        ]
    };
    Ok(RestoredSection {
        cluster: view.archive().cluster().to_string(),
        at: view.at().0,
        keys: keys.iter().map(escaped).collect(),
    })
}

/// The error for a cluster that exists, and did not begin with the requested data.
pub(crate) fn occupied(path: &Path, found: Option<&RestoredSection>, advice: &str) -> Error {
    let path = path.display();
    Error::Usage(match found {
        None => format!("{path} belongs to a cluster that exists already: {advice}"),
        Some(found) => format!(
            "{path} belongs to another restore or fork, of cluster {} at {}: repeat the command that began it, or {advice}",
            found.cluster,
            time::show(Timestamp(found.at))
        ),
    })
}

fn record(config: &Path, only: Option<&str>, restored: &RestoredSection) -> Result<(), Error> {
    let loaded = Loaded::read_checked(config)?;
    only.map(|name| loaded.file.node(name)).transpose()?;
    let File { cluster, nodes } = &loaded.file;
    if cluster.restored.as_ref() == Some(restored) {
        return Ok(());
    }
    if cluster.restored.is_some()
        || cluster.stored_id().is_some()
        || nodes.iter().any(|node| node.disk_id.is_some())
    {
        let advice = "restore with a copy of the file without id, data_id, disk_id and restored";
        return Err(occupied(config, cluster.restored.as_ref(), advice));
    }
    let dirs = nodes
        .iter()
        .flat_map(|node| [Role::Journal, Role::Storage].map(|role| init::service_dir(node, role)));
    match dirs
        .flatten()
        .find(|dir| dir.read_dir().is_ok_and(|mut files| files.next().is_some()))
    {
        Some(dir) => Err(occupied(&dir, None, "move it away, or choose another data_dir")),
        None => IdFile::open(&loaded)?.set_restored(restored),
    }
}

async fn fill_nodes(
    view: &View,
    keys: &[KeyRange],
    file: &File,
    only: Option<&str>,
    report: &mut dyn FnMut(Step<'_>),
) -> Result<(), Error> {
    for node in file
        .nodes
        .iter()
        .filter(|node| only.is_none_or(|name| node.name == name))
    {
        fill(view, keys, file, node, report).await?;
    }
    Ok(())
}

/// Writes the first checkpoint of a storage node. `keys` are sorted, and may overlap.
async fn fill(
    view: &View,
    keys: &[KeyRange],
    file: &File,
    node: &NodeSection,
    report: &mut dyn FnMut(Step<'_>),
) -> Result<(), Error> {
    let (Some(data_dir), Some(dir)) = (&node.data_dir, init::service_dir(node, Role::Storage)) else {
        return Ok(());
    };
    init::create_dir(&dir)?;
    let _lock = DirectoryLock::acquire(data_dir)?;
    let failed = Error::io("write the restored keys", &dir);
    let mut wanted = node.storage_keys.range().unwrap_or_default();
    let cluster = file.cluster.stored_id().unwrap_or_default();
    let opened = InitialCheckpoint::open(&dir, cluster, wanted.clone(), view.at(), rand::random());
    let Some(mut checkpoint) = opened.map_err(failed)? else {
        report(Step::Note(format!("{}: restored already", node.name)));
        return Ok(());
    };
    if let Some(last) = checkpoint.resumes_after() {
        report(Step::Note(format!("{}: continuing after {last}", node.name)));
        wanted.start = last.successor();
    }
    for range in keys {
        let Some(range) = range.intersection(&wanted) else {
            continue;
        };
        let mut scan = view.scan(range);
        while let Some(rows) = scan.next().await? {
            report(Step::Wrote(&rows));
            if let Some(last) = rows.last() {
                wanted.start = Key(last.key.clone()).successor();
            }
            checkpoint.append(rows.into_iter().map(version)).map_err(failed)?;
        }
    }
    let count = checkpoint.finish().map_err(failed)?;
    report(Step::Note(format!("{}: {count} keys restored", node.name)));
    Ok(())
}

pub(crate) fn version(row: Row) -> VersionWrite {
    VersionWrite {
        key: Key(row.key),
        timestamp: Timestamp(row.commit),
        value: row.value,
    }
}

/// Starts the cluster once, so that later starts need not wait for the store to be loaded.
async fn load(options: Options) -> Result<(), Error> {
    let cluster = Cluster::start(options).await?;
    // A read opens the range, and with its first journal entry the store counts as loaded.
    let read = async { cluster.client()?.get("\0").await }.await;
    cluster.shutdown().await;
    read.map(drop)
        .map_err(|error| Error::Usage(format!("the restored cluster cannot be read: {error}")))
}
