//! Where the replicas of a node keep their stores and checkpoints.
//!
//! ```text
//! data_dir   fjall/ checkpoint/ …                 the configured replica
//!            replicas/NODE/p0/                    empty: the files above are this node's
//!            replicas/NODE/p7/fjall/ checkpoint/  a replica that the cluster has placed
//!            replicas/NODE/p3.deleted/            its deletion has begun: a start completes that
//! ```
//! A replica is *claimed* while its directory in `replicas` exists. Only claimed replicas are ever
//! deleted. The name of the node in the path protects the disk of another node, if that is mounted
//! here by mistake.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use meridian_files::{Files, RealFiles};
use meridian_types::{NodeName, ReplicaId};

use crate::checkpoint;
use crate::config::Config;
use crate::error::{CheckpointFault, StoreError};
use crate::store::budget::Budget;
use crate::store::{VersionStore, aside, engine};

const REPLICAS: &str = "replicas";
/// Ends the name of a claim once its deletion has begun, so that half a store is never opened.
const DELETED: &str = ".deleted";

/// The store and the checkpoints of one replica.
#[derive(Clone)]
pub struct ReplicaDisk {
    /// Its versions.
    pub store: Arc<dyn VersionStore>,
    /// The directory of its checkpoints.
    pub checkpoints: Arc<dyn Files>,
}

/// Why a replica cannot start.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Its store cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Its checkpoint or its directory cannot be used.
    #[error("{0}")]
    Files(String),
}

impl OpenError {
    /// The error for a checkpoint that must not be overwritten.
    pub(crate) fn of_checkpoint(files: &dyn Files, fault: &CheckpointFault) -> Self {
        Self::Files(format!(
            "the checkpoint in {} cannot be used: {fault}. Nothing was changed: mount the node's own \
             directory, or start the version of Meridian that wrote it. If neither helps, move it elsewhere: the \
             node then writes a new one, or is filled by another node",
            files.describe(".")
        ))
    }
}

/// The files of a storage node: real ones, or those of a simulation. All methods may block.
pub trait Disks: Send + Sync + 'static {
    /// Opens or creates the replica `config.replica`.
    fn open(&self, config: &Config) -> Result<ReplicaDisk, OpenError>;

    /// Records durably that this node has the replica.
    fn claim(&self, replica: ReplicaId) -> io::Result<()>;

    /// The replicas that are claimed. Completes the deletions that a crash has interrupted.
    fn claimed(&self) -> io::Result<Vec<ReplicaId>>;

    /// Deletes a replica that is closed. A crash leaves all of it, or nothing that is opened again.
    fn delete(&self, replica: ReplicaId) -> io::Result<()>;

    /// Says how many stores divide the memory from now on.
    fn share_among(&self, _stores: usize) {}
}

/// The directory of a replica's store.
pub(crate) fn dir_of(data_dir: &Path, node: &NodeName, replica: ReplicaId) -> PathBuf {
    match replica {
        ReplicaId::CONFIGURED => data_dir.to_owned(),
        _ => claims(data_dir, node).join(replica.to_string()),
    }
}

fn claims(data_dir: &Path, node: &NodeName) -> PathBuf {
    data_dir.join(REPLICAS).join(&node.0)
}

/// The directory of a node.
pub(crate) struct RealDisks {
    data_dir: PathBuf,
    claims: PathBuf,
    budget: Budget,
}

impl RealDisks {
    pub fn new(config: &Config, node: &NodeName) -> Self {
        Self {
            data_dir: config.data_dir.clone(),
            claims: claims(&config.data_dir, node),
            budget: Budget::new(config.cache_bytes),
        }
    }

    /// Deletes a replica whose claim was renamed, if there is one.
    fn complete_deletion(&self, replica: ReplicaId) -> io::Result<()> {
        let renamed = self.claims.join(format!("{replica}{DELETED}"));
        if !renamed.try_exists()? {
            return Ok(());
        }
        fs::File::open(&self.claims)?.sync_all()?;
        if replica == ReplicaId::CONFIGURED {
            self.delete_configured()?;
        }
        fs::remove_dir_all(renamed)?;
        // Otherwise the name could return, and condemn a store that was created later.
        fs::File::open(&self.claims)?.sync_all()
    }

    /// Leaves other replicas, stores that were moved aside, and whatever an operator has put there.
    fn delete_configured(&self) -> io::Result<()> {
        for node in fs::read_dir(self.data_dir.join(REPLICAS))? {
            let claims = node?.path();
            if claims != self.claims && claims.join(ReplicaId::CONFIGURED.to_string()).exists() {
                tracing::warn!(claims = %claims.display(), "the store stays: another node has used it");
                return Ok(());
            }
        }
        for entry in fs::read_dir(&self.data_dir)? {
            let entry = entry?;
            let name = entry.file_name();
            if name == checkpoint::DIRECTORY || aside::is_of_store(&name.to_string_lossy()) {
                match entry.file_type()?.is_dir() {
                    true => fs::remove_dir_all(entry.path())?,
                    false => fs::remove_file(entry.path())?,
                }
            }
        }
        fs::File::open(&self.data_dir)?.sync_all()
    }
}

impl Disks for RealDisks {
    fn open(&self, config: &Config) -> Result<ReplicaDisk, OpenError> {
        let dir = config.data_dir.join(checkpoint::DIRECTORY);
        let files = RealFiles::new(&dir)
            .map_err(|error| OpenError::Files(format!("cannot open {}: {error}", dir.display())))?;
        // Check the checkpoint before creating a store beside it.
        let ours = checkpoint::check_not_foreign(&files, config.cluster, &config.keys);
        ours.map_err(|fault| OpenError::of_checkpoint(&files, &fault))?;
        Ok(ReplicaDisk {
            store: engine::open_within(config, &self.budget)?,
            checkpoints: Arc::new(files),
        })
    }

    fn claim(&self, replica: ReplicaId) -> io::Result<()> {
        RealFiles::new(self.claims.join(replica.to_string())).map(drop)
    }

    fn claimed(&self) -> io::Result<Vec<ReplicaId>> {
        let entries = match fs::read_dir(&self.claims) {
            Err(error) if is_absent(&error) => return Ok(Vec::new()),
            entries => entries?,
        };
        let id = |name: &str| name.strip_prefix('p')?.parse().ok().map(ReplicaId);
        let mut claimed = Vec::new();
        for entry in entries.collect::<io::Result<Vec<_>>>()? {
            let name = entry.file_name().to_string_lossy().into_owned();
            match name.strip_suffix(DELETED).and_then(id) {
                Some(replica) => self.complete_deletion(replica)?,
                None => claimed.extend(id(&name)),
            }
        }
        Ok(claimed)
    }

    fn delete(&self, replica: ReplicaId) -> io::Result<()> {
        self.complete_deletion(replica)?;
        let renamed = self.claims.join(format!("{replica}{DELETED}"));
        match fs::rename(self.claims.join(replica.to_string()), renamed) {
            Err(error) if is_absent(&error) => Ok(()),
            renamed => renamed.and_then(|()| self.complete_deletion(replica)),
        }
    }

    fn share_among(&self, stores: usize) {
        self.budget.sharers.set(stores);
    }
}

fn is_absent(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
    )
}

/// A node that can have only its configured replica.
impl Disks for ReplicaDisk {
    fn open(&self, config: &Config) -> Result<ReplicaDisk, OpenError> {
        match config.replica {
            ReplicaId::CONFIGURED => Ok(self.clone()),
            _ => Err(OpenError::Files("the node has a single store".to_owned())),
        }
    }

    fn claim(&self, _: ReplicaId) -> io::Result<()> {
        Ok(())
    }

    fn claimed(&self) -> io::Result<Vec<ReplicaId>> {
        Ok(Vec::new())
    }

    fn delete(&self, _: ReplicaId) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_completes_interrupted_deletions() {
        let dir = tempfile::tempdir().unwrap();
        let going = [
            "fjall",
            "checkpoint",
            "replicas/s/p0.deleted",
            "replicas/s/p3.deleted",
        ];
        let staying = ["aside-1", "replicas/s/p4/fjall"];
        for name in going.iter().chain(&staying) {
            fs::create_dir_all(dir.path().join(name)).unwrap();
        }
        let config = Config {
            data_dir: dir.path().to_owned(),
            ..Config::default()
        };
        assert_eq!(
            RealDisks::new(&config, &"s".into()).claimed().unwrap(),
            [ReplicaId(4)]
        );
        let exists = |name: &&str| dir.path().join(name).exists();
        assert!(!going.iter().any(exists) && staying.iter().all(exists));
    }
}
