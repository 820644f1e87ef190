//! The stores of the replicas on one disk. They outlive the processes that use them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_types::ReplicaId;
use parking_lot::{Mutex, MutexGuard};

use super::versions::{Versions, VersionsCopy};

/// The stores of one disk.
pub struct Stores {
    /// Placed replicas get the same engine, in directories beside this one.
    configured: Arc<Versions>,
    present: Mutex<Present>,
}

#[derive(Default)]
struct Present {
    stores: BTreeMap<ReplicaId, Arc<Versions>>,
    claimed: BTreeSet<ReplicaId>,
}

/// The stores, as a snapshot of their disk has them.
pub struct StoresCopy {
    stores: BTreeMap<ReplicaId, VersionsCopy>,
    claimed: BTreeSet<ReplicaId>,
}

impl Stores {
    /// A disk on which no store was opened yet.
    pub fn new(configured: Versions) -> Self {
        Self {
            configured: Arc::new(configured),
            present: Mutex::default(),
        }
    }

    /// The store of a replica; an empty one if there is none.
    pub fn of(&self, replica: ReplicaId) -> Arc<Versions> {
        let new = || match replica {
            ReplicaId::CONFIGURED => self.configured.clone(),
            placed => Arc::new(self.configured.beside(placed)),
        };
        self.lock().stores.entry(replica).or_insert_with(new).clone()
    }

    /// All that exist.
    pub fn all(&self) -> Vec<Arc<Versions>> {
        self.lock().stores.values().cloned().collect()
    }

    /// Records that the node has this replica.
    pub fn claim(&self, replica: ReplicaId) {
        self.lock().claimed.insert(replica);
    }

    /// The replicas that the node has claimed.
    pub fn claimed(&self) -> Vec<ReplicaId> {
        self.lock().claimed.iter().copied().collect()
    }

    /// Deletes the store and the claim of a replica.
    pub fn delete(&self, replica: ReplicaId) {
        let mut present = self.lock();
        present.claimed.remove(&replica);
        if let Some(versions) = present.stores.remove(&replica) {
            versions.lose();
        }
    }

    /// Loses everything.
    pub fn lose(&self) {
        let lost = std::mem::take(&mut *self.lock());
        lost.stores.values().for_each(|versions| versions.lose());
    }

    /// Copies the last flush of each store. `None` if no store has had one.
    pub fn copy(&self) -> Option<StoresCopy> {
        let present = self.lock();
        let all = present.stores.iter();
        let stores: BTreeMap<_, _> = all
            .filter_map(|(id, versions)| Some((*id, versions.copy()?)))
            .collect();
        let claimed = present.claimed.clone();
        (!stores.is_empty() || present.stores.is_empty()).then_some(StoresCopy { stores, claimed })
    }

    /// Replaces everything by an older copy, while no process uses the stores.
    pub fn put_back(&self, older: StoresCopy) {
        let all: Vec<ReplicaId> = self.lock().stores.keys().copied().collect();
        let younger = all.into_iter().filter(|id| !older.stores.contains_key(id));
        younger.for_each(|id| self.delete(id));
        for (id, copy) in older.stores {
            self.of(id).put_back(copy);
        }
        self.lock().claimed = older.claimed;
    }

    fn lock(&self) -> MutexGuard<'_, Present> {
        self.present.lock()
    }
}
