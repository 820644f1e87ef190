//! Chooses and opens the engine that keeps the versions of a node.
//!
//! fjall cannot tell a write that a power loss has torn from damage, so a store may also be moved
//! aside and restored after one.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use meridian_files::{create_private_dir, make_private};
use serde::{Deserialize, Serialize};

use super::budget::Budget;
use super::buffered::BufferLimits;
use super::tree::{Result, Tree, TreeStore, unusable};
use super::{FjallStore, SledStore, VersionStore, aside, fjall_store};
use crate::config::Config;
use crate::error::StoreError;

/// The engine that keeps the versions on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Engine {
    /// sled: a tree of pages.
    Sled,
    /// fjall: an LSM tree.
    #[default]
    Fjall,
}

impl fmt::Display for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Sled => "sled",
            Self::Fjall => "fjall",
        })
    }
}

/// Opens or creates the store of a node, and marks it as belonging to the node's cluster and keys.
/// Without a configured engine, uses the one whose files exist. Refuses the files of another engine
/// and leaves them unchanged. Moves a damaged store aside and creates an empty one. Removes the
/// permissions of other users.
pub(crate) fn open_within(config: &Config, budget: &Budget) -> Result<Arc<dyn VersionStore>> {
    let dir = &config.data_dir;
    create_private_dir(dir)
        .and_then(|()| make_private(dir))
        .map_err(|error| unusable(dir, &error))?;
    let engine = match config.engine {
        Some(wanted) => {
            wanted.check(dir)?;
            wanted
        }
        None => Engine::of(dir).unwrap_or_default(),
    };
    let why = match engine.open(config, budget) {
        // Close the store, so that its files can be moved.
        Ok(store) => match aside::noted_damage(dir) {
            Some(why) => why,
            None => return Ok(store),
        },
        Err(StoreError::Damaged { what, .. }) => what,
        Err(error) => return Err(error),
    };
    aside::move_aside(dir, &why)?;
    engine.open(config, budget)
}

/// Opens the only store of a node.
#[cfg(test)]
pub(crate) fn open(config: &Config) -> Result<Arc<dyn VersionStore>> {
    open_within(config, &Budget::new(config.cache_bytes))
}

impl Engine {
    fn open(self, config: &Config, budget: &Budget) -> Result<Arc<dyn VersionStore>> {
        // sled's cache can be neither shared nor resized.
        let (dir, cache_bytes) = (&config.data_dir, budget.sharers.part_of(config.cache_bytes));
        match self {
            Self::Sled => claimed(
                SledStore::open(dir, cache_bytes, config.flush_interval_ms)?,
                config,
            ),
            Self::Fjall => {
                let limits = BufferLimits::flushed_every(config.flush_interval_ms);
                claimed(FjallStore::open_within(dir, budget, limits)?, config)
            }
        }
    }

    /// The engine whose files are in the directory.
    fn of(dir: &Path) -> Option<Self> {
        [Self::Sled, Self::Fjall]
            .into_iter()
            .find(|engine| engine.is_in(dir))
    }

    /// Fails if the directory has files of the other engine. The files are the only sign of which
    /// engine wrote them.
    fn check(self, dir: &Path) -> Result<()> {
        match Self::of(dir) {
            Some(found) if found != self => Err(StoreError::OtherEngine {
                dir: dir.to_owned(),
                found,
                wanted: self,
            }),
            _ => Ok(()),
        }
    }

    pub(super) fn is_in(self, dir: &Path) -> bool {
        match self {
            // sled's pages and settings.
            Self::Sled => dir.join("db").exists() || dir.join("conf").exists(),
            // fjall writes this file last.
            Self::Fjall => dir.join(fjall_store::DIRECTORY).join("version").exists(),
        }
    }
}

fn claimed<T: Tree>(store: TreeStore<T>, config: &Config) -> Result<Arc<dyn VersionStore>> {
    let claimed = config.cluster.map_or(Ok(()), |cluster| store.claim(cluster));
    match claimed.and_then(|()| store.claim_keys(&config.keys)) {
        Ok(()) => Ok(Arc::new(store)),
        Err(error) => {
            store.close();
            Err(error)
        }
    }
}
