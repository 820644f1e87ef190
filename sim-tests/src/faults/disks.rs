//! Disks that are full, failing, slow, torn, damaged or lost.

use std::time::Duration;

use meridian_types::{MemberState, NodeName, StreamId};
use rand::RngExt;
use rand::seq::{IndexedRandom, SliceRandom};
use turmoil::Sim;

use super::{FaultKind, Faults, Repair, spread};
use crate::cluster::disk::FailingOperation;
use crate::cluster::{Cluster, Role};

impl Faults {
    /// The indexes of the journal nodes.
    pub(super) fn journals(&self, cluster: &Cluster) -> Vec<usize> {
        let nodes = cluster.nodes.iter().enumerate();
        let journals = nodes.filter(|(_, node)| node.has(Role::Journal));
        journals.map(|(index, _)| index).collect()
    }

    /// A fault that the disk or its node recovers from.
    pub(super) fn break_disk(&mut self, kind: FaultKind, cluster: &Cluster) {
        let mut journals = self.journals(cluster);
        journals.shuffle(&mut self.rng);
        let Some((index, node)) = journals
            .first()
            .and_then(|index| Some((*index, cluster.nodes.get(*index)?)))
        else {
            return;
        };
        let now = self.shared.time.elapsed();
        let until = now + spread(&mut self.rng, Duration::from_secs(2));
        tracing::info!(node = node.name(), "fault: {kind}");
        match kind {
            FaultKind::DiskFull => {
                node.disk.fill(&mut self.rng);
                self.repairs.push((until, Repair::Room(index)));
                // Without a majority that has room, the query processors refuse commits.
                if let Some(second) = journals.get(1).filter(|_| self.rng.random_bool(0.5))
                    && let Some(node) = cluster.nodes.get(*second)
                {
                    node.disk.fill(&mut self.rng);
                    self.repairs.push((until, Repair::Room(*second)));
                }
                self.count(kind.to_string());
            }
            FaultKind::DiskSlow => {
                let slowest = *[20, 200, 2_000].choose(&mut self.rng).unwrap_or(&200);
                let delay = Duration::from_millis(self.rng.random_range(5..=slowest));
                let many = *[1, 1, journals.len()].choose(&mut self.rng).unwrap_or(&1);
                let slow = journals
                    .iter()
                    .take(many)
                    .filter_map(|index| cluster.nodes.get(*index));
                slow.for_each(|node| node.disk.slow_down(delay));
                self.repairs.push((until, Repair::DiskSpeed));
                self.count(format!("{kind} {many}"));
            }
            FaultKind::PowerCut => node.disk.lose_power_at_sync(self.rng.random_range(0..=5)),
            _ => {
                let broken = *[
                    FailingOperation::Read,
                    FailingOperation::Write,
                    FailingOperation::Sync,
                ]
                .choose(&mut self.rng)
                .unwrap_or(&FailingOperation::Sync);
                node.disk.fail(broken, &mut self.rng);
                self.count(format!("{kind} {broken:?}"));
            }
        }
    }

    /// Whether all journal nodes vote in all of their streams, so that every replaced disk is
    /// rebuilt.
    fn is_rebuilt(&self, cluster: &Cluster) -> bool {
        let map = self.shared.newest_map();
        let journals = self.journals(cluster).into_iter();
        let mut members = journals
            .filter_map(|index| cluster.nodes.get(index))
            .filter(|node| self.is_journal_member(node.name()));
        map.journal.moves.is_empty()
            && members.all(|node| {
                let (votes_in, name) = (node.votes_in(), NodeName::from(node.name()));
                let is_own = |stream: &StreamId| {
                    map.journal
                        .voters(*stream)
                        .is_none_or(|voters| voters.contains(&name))
                };
                let mut own = map.journal_streams().into_iter().filter(is_own);
                !node.has_unnoticed_loss() && own.all(|stream| votes_in.contains(&stream.0))
            })
    }

    fn is_journal_member(&self, node: &str) -> bool {
        self.shared.state_of(node) >= Some(MemberState::Active) && !self.shared.is_dismissed(node)
    }

    /// Whether a journal disk may be lost now: all others are complete and up to date.
    pub(super) fn may_lose_disk(&self, cluster: &Cluster) -> bool {
        !self.older_disks.is_put_back()
            && self.shared.is_journal_redundant()
            && (!self.has_lost_disk || self.is_rebuilt(cluster))
    }

    /// Loses a journal node's disk, or flips a bit on it while the node is down. The node must
    /// refuse it; after that, the simulated operator allows it to replace the disk.
    pub(super) fn lose_disk(&mut self, sim: &mut Sim<'_>, cluster: &Cluster) {
        let journals = self.journals(cluster);
        let Some((index, node)) = journals
            .choose(&mut self.rng)
            .and_then(|index| Some((*index, cluster.nodes.get(*index)?)))
        else {
            return;
        };
        let is_down = self.down.get(index).copied().unwrap_or(true);
        if !self.may_lose_disk(cluster) || is_down || !self.is_journal_member(node.name()) {
            return;
        }
        self.older_disks.forget_copy();
        if std::mem::replace(&mut self.has_lost_disk, true) {
            self.count("AnotherDiskLoss".to_owned());
        }
        if self.rng.random_bool(0.5) {
            tracing::info!(node = node.name(), "fault: {}", FaultKind::DiskLoss);
            self.count(FaultKind::DiskLoss.to_string());
            self.power_off(sim, cluster, index);
            node.disk.lose();
        } else {
            node.crash(&mut self.rng);
            if node.disk.flip_bit(&mut self.rng) {
                self.count("BitFlip".to_owned());
            }
        }
        node.expect_refusal();
        self.restart_later(index);
    }

    /// The active storage nodes whose keys another one of the first nodes holds as well.
    pub(super) fn storage_held_elsewhere(&self, cluster: &Cluster) -> Vec<usize> {
        let storage = || {
            let nodes = cluster.nodes.iter().enumerate();
            nodes.filter(|(_, node)| node.has(Role::Storage))
        };
        let shards = &self.shared.plan.shards;
        let is_held_elsewhere = |index: usize, name: &str| {
            if self.shared.plan.placing.is_some() {
                return self.is_dispensable(name);
            }
            let keys = shards.of(name);
            let mut others =
                storage().filter(|(other, node)| *other != index && !self.shared.members.is_new(node.name()));
            others.any(|(_, other)| shards.of(other.name()).intersection(&keys) == Some(keys.clone()))
        };
        let held = storage().filter(|(index, node)| is_held_elsewhere(*index, node.name()));
        let only_new = self
            .shared
            .plan
            .joins
            .as_ref()
            .is_some_and(|joins| joins.waits_for_loss);
        let may_lose = |name: &str| {
            let is_wanted = !only_new || self.shared.members.is_new(name);
            is_wanted && self.shared.state_of(name) == Some(MemberState::Active)
        };
        held.filter(|(_, node)| may_lose(node.name()))
            .map(|(index, _)| index)
            .collect()
    }

    /// Replaces a storage node's disk by an empty one.
    pub(super) fn lose_storage(&mut self, sim: &mut Sim<'_>, cluster: &Cluster) {
        let candidates = self.storage_held_elsewhere(cluster);
        let Some((index, node)) = candidates
            .choose(&mut self.rng)
            .and_then(|index| Some((*index, cluster.nodes.get(*index)?)))
        else {
            return;
        };
        if self.has_lost_storage || self.down.get(index).copied().unwrap_or(true) {
            return;
        }
        self.has_lost_storage = true;
        tracing::info!(node = node.name(), "fault: {}", FaultKind::StorageLoss);
        self.count(FaultKind::StorageLoss.to_string());
        self.power_off(sim, cluster, index);
        node.lose_store();
        if self
            .shared
            .plan
            .joins
            .as_ref()
            .is_some_and(|joins| joins.waits_for_loss)
            && let Some(down) = self.down.get_mut(index)
        {
            // Otherwise it has copied a checkpoint before a router gives up waiting for its status.
            *down = true;
            let until = self.shared.time.elapsed() + self.shared.plan.chaos;
            self.repairs.push((until, Repair::Start(index)));
        }
        self.restart_later(index);
    }

    /// Handles the results of disk faults: switches off machines without power, and restarts
    /// processes that gave up, as an init system does.
    pub(super) fn watch(&mut self, sim: &mut Sim<'_>, cluster: &Cluster) {
        for (index, node) in cluster.nodes.iter().enumerate() {
            if let Some(misuse) = node.disk.misuse() {
                self.shared.alarm(format!("{}: {misuse}", node.name()));
            }
            // No fault lets an older copy vote, so the alarm is false or I7 is broken.
            if node.disk.has_alarm() && self.shared.alarms().is_empty() {
                self.shared
                    .alarm(format!("{}: R40: it reports lost commits", node.name()));
            }
            let is_down = self.down.get(index).copied().unwrap_or(true);
            let has_lost_power = node.disk.has_lost_power() || node.storage_disk.has_lost_power();
            if has_lost_power {
                self.power_off(sim, cluster, index);
                self.count(format!("{} {}", FaultKind::PowerCut, node.role()));
            } else if node.is_running() || is_down {
                continue;
            } else {
                self.count(format!("GaveUp {}", node.role()));
                if node.allow_disk_replacement() {
                    self.count("RefusedDisk".to_owned());
                }
            }
            self.restart_later(index);
        }
    }
}
