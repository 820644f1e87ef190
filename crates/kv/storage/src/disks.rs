//! Where the replicas of a node keep their stores and checkpoints.
//!
//! ```text
//! data_dir   fjall/ checkpoint/ …                 the configured replica
//!            replicas/NODE/p0/                    empty: the files above are this node's
//!            replicas/NODE/p7/fjall/ checkpoint/  a replica that the cluster has placed
//!            replicas/NODE/p3.deleted/            its deletion has begun: a start completes that
//!            replicas/NODE/p7/keys                tells it from another replica with the same id
//!            replicas/NODE/p5.aside-1/            a removed replica that may be of another history
//!            replicas/NODE/p3.kept-…              a kept checkpoint of a deleted replica
//! ```
//! A replica is *claimed* while its directory in `replicas` exists. Only claimed replicas are ever
//! deleted. The name of the node in the path protects the disk of another node, if that is mounted
//! here by mistake.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use meridian_files::{Files, RealFiles};
use meridian_types::{KeyRange, NodeName, ReplicaId};

use crate::checkpoint;
use crate::config::Config;
use crate::error::{CheckpointFault, StoreError};
use crate::store::budget::Budget;
use crate::store::{VersionStore, aside, engine};

const REPLICAS: &str = "replicas";
/// Ends the name of a claim once its deletion has begun, so that half a store is never opened.
const DELETED: &str = ".deleted";
/// The file with the keys of a placed replica, and its name until it is complete.
const KEYS: &str = "keys";
const NEW_KEYS: &str = "keys.new";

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

    /// Gives up the claim of a replica that is closed. Disks that outlast their journal keep its
    /// files for the operator.
    fn set_aside(&self, replica: ReplicaId) -> io::Result<()> {
        self.delete(replica)
    }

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

/// The number of kept checkpoints of all present and former replicas.
pub(crate) fn count_kept(data_dir: &Path) -> u64 {
    let children = |dir: PathBuf| {
        fs::read_dir(dir)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
    };
    let claims = Vec::from_iter(children(data_dir.join(REPLICAS)).flat_map(children));
    let replicas = claims.iter().map(PathBuf::as_path).chain([data_dir]);
    let files = replicas.flat_map(|dir| children(dir.join(checkpoint::DIRECTORY)));
    let is_kept = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default();
        name.to_string_lossy().contains(checkpoint::KEPT)
    };
    files.chain(claims.iter().cloned()).filter(is_kept).count() as u64
}

fn claims(data_dir: &Path, node: &NodeName) -> PathBuf {
    data_dir.join(REPLICAS).join(&node.0)
}

/// The length of the first key, that key, and a 1 and the end if there is one.
fn encode(keys: &KeyRange) -> Vec<u8> {
    let start: &[u8] = keys.start.as_ref();
    let mut bytes = (start.len() as u64).to_be_bytes().to_vec();
    bytes.extend_from_slice(start);
    if let Some(end) = &keys.end {
        bytes.push(1);
        bytes.extend_from_slice(end.as_ref());
    }
    bytes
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

    /// Records the keys of a placed replica. Files of other keys are set aside first: the keys of a
    /// replica never change, so its id was given out twice.
    fn dedicate(&self, replica: ReplicaId, keys: &KeyRange) -> io::Result<()> {
        let (dir, keys) = (self.claims.join(replica.to_string()), encode(keys));
        match fs::read(dir.join(KEYS)) {
            Ok(recorded) if recorded == keys => return Ok(()),
            Ok(_) => self.set_aside(replica)?,
            Err(error) if is_absent(&error) => {}
            Err(error) => return Err(error),
        }
        self.claim(replica)?;
        let mut file = fs::File::create(dir.join(NEW_KEYS))?;
        file.write_all(&keys)?;
        file.sync_all()?;
        fs::rename(dir.join(NEW_KEYS), dir.join(KEYS))?;
        fs::File::open(&dir)?.sync_all()
    }

    /// Moves the kept checkpoints out of a directory that is about to be deleted.
    fn save_kept(&self, replica: ReplicaId, dir: &Path) -> io::Result<()> {
        let entries = match fs::read_dir(dir.join(checkpoint::DIRECTORY)) {
            Err(error) if is_absent(&error) => return Ok(()),
            entries => entries?,
        };
        for entry in entries.collect::<io::Result<Vec<_>>>()? {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with(checkpoint::KEPT) {
                let to = self.claims.join(format!("{replica}.{name}"));
                fs::rename(entry.path(), &to)?;
                fs::File::open(&self.claims)?.sync_all()?;
                tracing::warn!(to = %to.display(), "the kept checkpoint of a removed replica was moved");
            }
        }
        Ok(())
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
        self.save_kept(replica, &renamed)?;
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
        self.save_kept(ReplicaId::CONFIGURED, &self.data_dir)?;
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
        if config.replica != ReplicaId::CONFIGURED {
            self.dedicate(config.replica, &config.keys).map_err(|error| {
                OpenError::Files(format!("cannot use {}: {error}", config.data_dir.display()))
            })?;
        }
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

    fn set_aside(&self, replica: ReplicaId) -> io::Result<()> {
        let place = |number: u64| self.claims.join(format!("{replica}.aside-{number}"));
        let mut number = 1;
        while place(number).try_exists()? {
            number += 1;
        }
        match fs::rename(self.claims.join(replica.to_string()), place(number)) {
            Err(error) if is_absent(&error) => return Ok(()),
            renamed => renamed?,
        }
        match replica {
            ReplicaId::CONFIGURED => tracing::warn!(
                dir = %self.data_dir.display(),
                "the store and the checkpoint in this directory are no longer used, but may hold data that the \
                 journal lacks. Delete them, but not `replicas`, unless older directories of the journal nodes \
                 were put back by mistake"
            ),
            _ => tracing::warn!(
                to = %place(number).display(),
                "a replica that may hold data that the journal lacks was set aside. Delete it, unless older \
                 directories of the journal nodes were put back by mistake"
            ),
        }
        fs::File::open(&self.claims)?.sync_all()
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

    fn disks_in(dir: &Path) -> RealDisks {
        let config = Config {
            data_dir: dir.to_owned(),
            ..Config::default()
        };
        RealDisks::new(&config, &"s".into())
    }

    #[test]
    fn an_id_that_is_given_out_again_for_other_keys_gets_a_new_directory() {
        let dir = tempfile::tempdir().unwrap();
        let (disks, id) = (disks_in(dir.path()), ReplicaId(4));
        let path = |name: &str| dir.path().join("replicas/s").join(name);
        let some = KeyRange {
            start: "a".into(),
            end: Some("b".into()),
        };
        disks.dedicate(id, &some).unwrap();
        assert_eq!(fs::read(path("p4/keys")).unwrap(), b"\0\0\0\0\0\0\0\x01a\x01b");
        fs::write(path("p4/data"), "").unwrap();
        disks.dedicate(id, &some).unwrap();
        assert!(path("p4/data").exists());
        disks.dedicate(id, &KeyRange::all()).unwrap();
        assert!(!path("p4/data").exists() && path("p4.aside-1/data").exists());
        assert_eq!(disks.claimed().unwrap(), [id]);
        disks.set_aside(id).unwrap();
        assert!(path("p4.aside-2/keys").exists() && disks.claimed().unwrap().is_empty());
    }

    #[test]
    fn the_configured_replica_is_set_aside_where_it_is() {
        let dir = tempfile::tempdir().unwrap();
        let disks = disks_in(dir.path());
        disks.claim(ReplicaId::CONFIGURED).unwrap();
        fs::create_dir(dir.path().join("checkpoint")).unwrap();
        disks.set_aside(ReplicaId::CONFIGURED).unwrap();
        assert!(disks.claimed().unwrap().is_empty() && dir.path().join("checkpoint").exists());
    }

    #[test]
    fn kept_checkpoints_outlast_their_replica() {
        let dir = tempfile::tempdir().unwrap();
        let disks = disks_in(dir.path());
        for id in [ReplicaId::CONFIGURED, ReplicaId(4)] {
            disks.claim(id).unwrap();
            let checkpoints = dir_of(dir.path(), &"s".into(), id).join("checkpoint");
            fs::create_dir_all(&checkpoints).unwrap();
            fs::write(checkpoints.join("kept-1"), "").unwrap();
            disks.delete(id).unwrap();
            assert!(!checkpoints.exists());
            assert!(dir.path().join(format!("replicas/s/{id}.kept-1")).exists());
        }
        assert!(disks.claimed().unwrap().is_empty());
    }
}
