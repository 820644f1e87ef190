//! Gives each replica of a storage node a store and a directory on the node's disk.

use std::io;
use std::sync::Arc;

use meridian_journal::files::Files;
use meridian_storage::{Config, Disks, OpenError, ReplicaDisk};
use meridian_types::ReplicaId;

use super::files::FaultyFiles;
use crate::cluster::stores::Stores;
use crate::cluster::watched::Record;

pub(super) struct ReplicaDisks {
    pub files: FaultyFiles,
    pub stores: Arc<Stores>,
    pub record: Record,
}

impl ReplicaDisks {
    fn directory(&self, replica: ReplicaId) -> FaultyFiles {
        self.files.subdirectory(match replica {
            ReplicaId::CONFIGURED => String::new(),
            placed => format!("{placed}/"),
        })
    }
}

impl Disks for ReplicaDisks {
    fn open(&self, config: &Config) -> Result<ReplicaDisk, OpenError> {
        Ok(ReplicaDisk {
            store: self.record.watch(self.stores.of(config.replica).store()?),
            checkpoints: Arc::new(self.directory(config.replica)),
        })
    }

    fn claim(&self, replica: ReplicaId) -> io::Result<()> {
        self.stores.claim(replica);
        Ok(())
    }

    fn claimed(&self) -> io::Result<Vec<ReplicaId>> {
        Ok(self.stores.claimed())
    }

    fn delete(&self, replica: ReplicaId) -> io::Result<()> {
        let directory = self.directory(replica);
        directory
            .list()?
            .iter()
            .try_for_each(|name| directory.remove(name))?;
        self.stores.delete(replica);
        Ok(())
    }
}
