//! Records the cluster version where older programs find it before they do anything.
//!
//! The meta stream holds the version, but a program learns that only once it runs, and programs of
//! version 1 never do. So each node copies it into two files that those refuse to read:
//! `CLUSTER_ID` in its data directory, and its configuration file, which is all that a node without
//! a directory reads. If neither can be written, the other nodes still refuse an older program's
//! calls.
//!
//! | what keeps an older program out | what 0.1.6 says |
//! |---|---|
//! | `version` in the configuration | that the field is unknown |
//! | `CLUSTER_ID` | that the file is damaged |
//! | `CLUSTER` of an embedded cluster | that its format version is unknown |
//! | the other nodes, and a range map that it cannot read | nothing; `doctor` reports `version-unsupported` |
//!
//! Programs of version 2 and later name the cluster's version, and ask for a newer program.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use meridian_rpc::guard::Membership;
use meridian_types::{ClusterVersion, RangeMap};
use tokio::sync::watch;

use crate::config::Loaded;
use crate::error::Error;
use crate::init::IdFile;
use crate::mark::Mark;

/// Refuses a version that this program does not support.
pub(crate) fn check(version: ClusterVersion) -> Result<(), String> {
    if version <= ClusterVersion::SUPPORTED {
        return Ok(());
    }
    Err(format!(
        "the cluster has version {version}, and this program supports only {}: use a newer program",
        ClusterVersion::SUPPORTED
    ))
}

/// The files in which one node records the version.
#[derive(Clone, Debug)]
pub(crate) struct Records {
    pub(crate) data_dir: Option<PathBuf>,
    pub(crate) config: Option<PathBuf>,
}

impl Records {
    /// The version in the data directory. Fails if this program does not support it.
    pub(crate) fn read(&self) -> Result<ClusterVersion, Error> {
        let Some(dir) = &self.data_dir else {
            return Ok(ClusterVersion::FIRST);
        };
        let version = Mark::read(dir)?.version;
        check(version).map_err(|what| Error::Usage(format!("{}: {what}", dir.display())))?;
        Ok(version)
    }

    /// Records each version that the range map brings, and then demands it of callers. Ends with
    /// the node, which holds the map's sender.
    pub(crate) async fn follow(self, mut map: watch::Receiver<Arc<RangeMap>>, membership: Arc<Membership>) {
        let mut recorded = ClusterVersion::FIRST;
        loop {
            let raised = map.wait_for(|map| map.cluster_version > recorded).await;
            let Ok(version) = raised.map(|map| map.cluster_version) else {
                return;
            };
            let (records, members) = (self.clone(), membership.clone());
            // A simulated node has no files, and must not start a thread.
            if self.data_dir.is_some() || self.config.is_some() {
                // `write` reports its own failures.
                let _ = tokio::task::spawn_blocking(move || records.write(version, &members)).await;
            }
            membership.raise(version);
            recorded = version;
        }
    }

    fn write(&self, version: ClusterVersion, membership: &Membership) {
        if let Some(Err(error)) = self.data_dir.as_ref().map(|dir| write_mark(dir, version)) {
            tracing::warn!(%error, "cannot record the cluster version; the next start tries again");
        }
        if let Some(Err(error)) = self
            .config
            .as_ref()
            .map(|path| write_config(path, version, membership))
        {
            tracing::warn!(
                %error,
                "cannot record the cluster version in the configuration: add `version = {version}` to [cluster], so that older programs refuse it"
            );
        }
    }
}

fn write_mark(dir: &Path, version: ClusterVersion) -> Result<(), Error> {
    let found = Mark::read(dir)?;
    if found.version >= version {
        return Ok(());
    }
    Mark { version, ..found }.write(dir)
}

fn write_config(path: &Path, version: ClusterVersion, membership: &Membership) -> Result<(), Error> {
    let is_recorded = |loaded: &Loaded| loaded.file.cluster.version >= Some(version.0);
    if is_recorded(&Loaded::read(path)?) {
        return Ok(());
    }
    let failed = Error::io("lock the configuration", path);
    // The nodes of one machine share the file, and all learn the version at the same moment. The
    // file itself is replaced, so the lock is on its directory.
    let path = path.canonicalize().map_err(failed)?;
    let dir = std::fs::File::open(path.parent().unwrap_or(&path)).map_err(failed)?;
    dir.lock().map_err(failed)?;
    let loaded = Loaded::read(&path)?;
    if is_recorded(&loaded) {
        return Ok(());
    }
    // Those that the node runs with: the file may have been edited since.
    let voters: Vec<String> = membership.voters().iter().map(|name| name.0.clone()).collect();
    let mut file = IdFile::open(&loaded)?;
    file.set_members(version, &voters);
    file.write()
}
