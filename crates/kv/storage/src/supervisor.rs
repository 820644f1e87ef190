//! Starts, stops and deletes the replicas of a node, as the members in the range map say.
//!
//! Invariant: files are deleted only after a committed map has shown that their replica was
//! removed, after its store is closed, and if `disposal` agrees.

mod assignments;
mod disposal;
mod keeper;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use meridian_protocol::events;
use meridian_types::{ClusterVersion, KeyRange, RangeMap, ReplicaId};
use tokio::task::{JoinError, JoinSet};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::disks::OpenError;
use crate::error::StoreError;
use crate::node::{Assignment, Slot};
use crate::replica::{Running, STOP_TIMEOUT, gave_up};
use disposal::{Disposal, Unchecked};
pub(crate) use keeper::Keeper;

/// The pause after files could not be claimed or disposed of.
const RETRY: Duration = Duration::from_secs(5);

/// The replicas of one node.
pub(crate) struct Supervisor {
    keeper: Arc<Keeper>,
    /// The replicas that may have files.
    claimed: BTreeSet<ReplicaId>,
    /// Those of them that have run and stopped, if their content is known.
    stopped: BTreeMap<ReplicaId, Unchecked>,
    /// The replicas that have a task, each with its keys and the token that stops it.
    kept: BTreeMap<ReplicaId, (KeyRange, CancellationToken)>,
    tasks: JoinSet<Ended>,
}

/// The result of a replica's task.
type Ended = (ReplicaId, Option<Unchecked>);

impl Supervisor {
    /// Starts the replicas that the node knows of. Fails only for the configured one: the others
    /// are opened in the background, and tried again.
    pub fn start(keeper: Keeper) -> Result<Self, OpenError> {
        let claimed = keeper.disks.claimed().map_err(|error| {
            let dir = keeper.node.config.data_dir.display();
            OpenError::Files(format!("cannot list the replicas in {dir}: {error}"))
        })?;
        let mut supervisor = Self {
            keeper: Arc::new(keeper),
            claimed: claimed.into_iter().collect(),
            stopped: BTreeMap::new(),
            kept: BTreeMap::new(),
            tasks: JoinSet::new(),
        };
        let keeper = supervisor.keeper.clone();
        let mut assigned = supervisor.assign(&keeper.node.owners.map());
        if let Some(assignment) = assigned.remove(&ReplicaId::CONFIGURED) {
            let running = match keeper.open_configured(&assignment.keys) {
                // Its keeper tries again, and logs why that fails.
                Err(OpenError::Store(StoreError::Interrupted { .. })) => None,
                opened => Some(opened?),
            };
            if let Some(running) = &running {
                keeper.publish(ReplicaId::CONFIGURED, running);
            }
            supervisor.keep(ReplicaId::CONFIGURED, assignment, running);
        }
        supervisor.keep_all(assigned);
        Ok(supervisor)
    }

    /// Runs until the node has stopped. Returns why it has failed, if so.
    pub async fn run(mut self) -> Option<String> {
        let node = self.keeper.node.clone();
        node.shutdown.run_until_cancelled(self.follow()).await;
        let all_ended = async {
            while let Some(ended) = self.tasks.join_next().await {
                self.on_ended(ended);
            }
            node.connections.close();
            node.connections.wait().await;
        };
        tokio::select! {
            biased;
            () = all_ended => {}
            () = gave_up(&node.shutdown, STOP_TIMEOUT, || node.failure.get().is_some()) => {}
        }
        node.failure.get().cloned()
    }

    async fn follow(&mut self) {
        let mut maps = self.keeper.node.owners.map_changes();
        loop {
            let map = maps.borrow_and_update().clone();
            let assigned = self.assign(&map);
            self.keep_all(assigned);
            let is_done = self.claim_configured(&map).await & self.remove(&map).await;
            tokio::select! {
                biased;
                Some(ended) = self.tasks.join_next() => self.on_ended(ended),
                Ok(()) = maps.changed() => {}
                () = sleep(RETRY), if !is_done => {}
                else => return std::future::pending().await,
            }
        }
    }

    /// Enters the replicas of this map into the table. Returns them.
    fn assign(&self, map: &RangeMap) -> BTreeMap<ReplicaId, Assignment> {
        let node = &self.keeper.node;
        let assigned = assignments::of(&map.members, &node.name, &node.config.keys, &self.claimed);
        let awaits_map = assigned.is_none();
        let assigned = assigned.unwrap_or_default();
        node.table.send_if_modified(|table| {
            let mut is_changed = std::mem::replace(&mut table.awaits_map, awaits_map) != awaits_map;
            for (id, slot) in &mut table.slots {
                slot.assignment.is_needed &= assigned.contains_key(id);
            }
            for (id, assignment) in &assigned {
                is_changed |= !table.slots.contains_key(id);
                let slot = table.slots.entry(*id).or_insert_with(|| Slot {
                    assignment: assignment.clone(),
                    running: None,
                    failure: None,
                });
                slot.assignment.clone_from(assignment);
                if let Some(shared) = &slot.running {
                    shared.is_active.store(assignment.is_active, Ordering::Relaxed);
                }
            }
            is_changed
        });
        self.share_memory();
        assigned
    }

    fn share_memory(&self) {
        let table = self.keeper.node.table.borrow();
        self.keeper.disks.share_among(table.slots.len());
        table
            .running()
            .for_each(|shared| shared.share_cache_among(table.slots.len()));
    }

    fn keep_all(&mut self, assigned: BTreeMap<ReplicaId, Assignment>) {
        for (id, assignment) in assigned {
            match self.kept.get(&id) {
                // An older journal has given the id out again. The running replica must not pass
                // for the new one, which starts when it has stopped.
                Some((keys, removed)) if *keys != assignment.keys => removed.cancel(),
                Some(_) => {}
                None => {
                    // Its keeper claims it.
                    self.claimed.insert(id);
                    self.keep(id, assignment, None);
                }
            }
        }
    }

    fn keep(&mut self, id: ReplicaId, assignment: Assignment, running: Option<Running>) {
        let removed = CancellationToken::new();
        self.stopped.remove(&id);
        self.kept.insert(id, (assignment.keys.clone(), removed.clone()));
        let kept = self.keeper.clone().keep((id, assignment.keys), running, removed);
        self.tasks.spawn(async move { (id, kept.await) });
    }

    fn on_ended(&mut self, ended: Result<Ended, JoinError>) {
        let node = &self.keeper.node;
        match ended {
            // The status of a node that stops still shows its replicas.
            Ok(_) if node.shutdown.is_cancelled() => {}
            Ok((id, unchecked)) => {
                self.kept.remove(&id);
                self.stopped.extend(unchecked.map(|unchecked| (id, unchecked)));
                node.table.send_modify(|table| drop(table.slots.remove(&id)));
            }
            Err(error) => node.fail(format!("a task of the node panicked: {error}")),
        }
    }

    /// Claims the configured replica once the cluster may remove it. Returns `false` on failure.
    async fn claim_configured(&mut self, map: &RangeMap) -> bool {
        let (node, id) = (&self.keeper.node, ReplicaId::CONFIGURED);
        let may_go = map.cluster_version.max(node.config.known_version) >= ClusterVersion::ELASTIC;
        if !may_go || !self.kept.contains_key(&id) || self.claimed.contains(&id) {
            return true;
        }
        match self.keeper.on_disks(move |disks| disks.claim(id)).await {
            Ok(()) => self.claimed.insert(id),
            Err(error) => {
                tracing::warn!(node = %node.name, %error, "cannot create the directory of replicas");
                false
            }
        }
    }

    /// Stops the replicas that were removed, and disposes of those that have stopped. Returns
    /// `false` if some are left for another attempt.
    async fn remove(&mut self, map: &RangeMap) -> bool {
        let node = &self.keeper.node;
        let is_removed = |id: &ReplicaId| assignments::is_removed(&map.members, &node.name, *id);
        for (_, (_, removed)) in self.kept.iter().filter(|(id, _)| is_removed(id)) {
            removed.cancel();
        }
        let stopped = self
            .claimed
            .iter()
            .copied()
            .filter(|id| !self.kept.contains_key(id));
        let doomed: Vec<ReplicaId> = stopped.filter(is_removed).collect();
        let mut questions = Vec::new();
        for id in &doomed {
            questions.push(disposal::of(&self.keeper, map, self.stopped.get(id)));
        }
        let disposals = join_all(questions).await;
        let mut is_done = true;
        for (id, disposal) in doomed.into_iter().zip(disposals) {
            is_done &= self.dispose(id, disposal).await;
        }
        is_done
    }

    /// Returns whether the node no longer claims the replica.
    async fn dispose(&mut self, id: ReplicaId, disposal: Disposal) -> bool {
        let node = &self.keeper.node;
        if disposal == Disposal::Wait {
            tracing::info!(node = %node.name, replica = %id, "a removed replica stays until the journal confirms that it may go");
            return false;
        }
        assert!(
            node.table
                .borrow()
                .slots
                .get(&id)
                .is_none_or(|slot| slot.running.is_none()),
            "the files of a running replica are removed"
        );
        tracing::trace!(target: events::TARGET, event = "deleted", replica = id.0);
        let deletes = disposal == Disposal::Delete;
        let disposed = self.keeper.on_disks(move |disks| match deletes {
            true => disks.delete(id),
            false => disks.set_aside(id),
        });
        if let Err(error) = disposed.await {
            tracing::warn!(node = %node.name, replica = %id, %error, "cannot delete a removed replica");
            return false;
        }
        if deletes {
            tracing::info!(node = %node.name, replica = %id, "a removed replica is deleted");
        }
        self.stopped.remove(&id);
        self.claimed.remove(&id);
        true
    }
}
