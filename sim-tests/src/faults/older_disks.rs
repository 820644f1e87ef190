//! Replaces disks by an older copy: a snapshot of the volume, taken while the node runs and put
//! back after a crash.
//!
//! ```text
//! journal:  copy ── the others know that it is outdated ── crash, copy put back ── detected ── disk replaced
//! storage:  copy ── crash, copy put back ── the node catches up, or is filled from another one
//! ```
//! Adjudicators and the other journal nodes detect an older journal disk because they remember what
//! it acknowledged. They keep that in memory only. So those journal nodes must not restart before
//! the disk is detected. If one does, the simulated operator treats the disk as lost.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use turmoil::Sim;

use super::links::Cut;
use super::{Faults, Repair, spread};
use crate::cluster::disk::DiskCopy;
use crate::cluster::{Cluster, Role};
use crate::plan::Plan;
use crate::seams::derive;

/// How long the other nodes must know that a copy is outdated before it is put back: the latest
/// acknowledgements reach them a little later.
const SETTLE: Duration = Duration::from_millis(500);

/// A snapshot of a journal node's disk.
struct JournalCopy {
    node: usize,
    disk: DiskCopy,
    /// The last entry of each stream in the copy.
    last: BTreeMap<u64, u64>,
}

/// How far the replacement of a journal disk by an older copy has come.
#[derive(Default)]
enum Stage {
    #[default]
    Idle,
    Copied(JournalCopy),
    /// The other journal nodes know that the copy is outdated. At this time, check again.
    Outdated(JournalCopy, Duration),
    /// One of them, the witness, is cut off until this time and misses what the others commit.
    Parted(JournalCopy, Witness, Duration),
    /// The node runs on the copy. The witnesses know that it is outdated.
    PutBack(usize, Vec<Witness>),
}

/// A journal node that knows, and the process that remembers it.
#[derive(Clone, Copy)]
struct Witness {
    node: usize,
    process: u64,
}

/// The copies under way. They draw from random numbers of their own, so that the other faults of a
/// seed stay the same.
pub(super) struct OlderDisks {
    rng: StdRng,
    journal: Stage,
    /// When to copy the next journal disk.
    next_journal: Option<Duration>,
    /// When to copy a storage node's disk.
    next_storage: Option<Duration>,
    /// The copied storage node, its copy, and when to put it back.
    storage: Option<(usize, DiskCopy, Duration)>,
}

impl OlderDisks {
    /// Starts without copies.
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            rng: StdRng::seed_from_u64(derive(plan.seed, "older disks")),
            journal: Stage::Idle,
            next_journal: None,
            next_storage: None,
            storage: None,
        }
    }

    /// Schedules the first copies.
    pub(super) fn begin(&mut self, plan: &Plan, now: Duration) {
        let mut at = |mean: Option<Duration>| mean.map(|mean| now + spread(&mut self.rng, mean));
        self.next_journal = at(plan.faults.older_journal_disk);
        self.next_storage = at(plan.faults.older_storage_disk);
    }

    /// Puts no further copy back.
    pub(super) fn end(&mut self) {
        (self.next_journal, self.next_storage, self.storage) = (None, None, None);
        self.forget_copy();
    }

    /// Drops the copy of a journal disk, because a disk was lost and the copy may be of that one.
    pub(super) fn forget_copy(&mut self) {
        if !self.is_put_back() {
            self.journal = Stage::Idle;
        }
    }

    /// Whether a journal node runs on an older copy that nobody has detected.
    pub(super) fn is_put_back(&self) -> bool {
        matches!(self.journal, Stage::PutBack(..))
    }
}

impl Faults {
    /// Copies disks and puts copies back, when it is time.
    pub(super) fn step_older_disks(&mut self, sim: &mut Sim<'_>, cluster: &Cluster) {
        let now = self.shared.time.elapsed();
        self.step_storage_copy(sim, cluster, now);
        self.older_disks.journal = match std::mem::take(&mut self.older_disks.journal) {
            Stage::Idle if self.older_disks.next_journal.is_some_and(|at| at <= now) => {
                self.copy_journal_disk(cluster).map_or(Stage::Idle, Stage::Copied)
            }
            Stage::Copied(copy) if self.is_known_to_be_outdated(cluster, &copy) => {
                Stage::Outdated(copy, now + SETTLE)
            }
            Stage::Outdated(copy, at) if at <= now => {
                if !self.may_lose_disk(cluster) || !self.is_known_to_be_outdated(cluster, &copy) {
                    Stage::Copied(copy)
                } else if self.older_disks.rng.random_bool(0.5) && !self.shared.plan.faults.stores_start_first
                {
                    self.put_back_journal_disk(sim, cluster, copy)
                } else {
                    self.cut_off_witness(sim, cluster, copy, now)
                }
            }
            Stage::Parted(copy, witness, until) if until <= now => {
                // Takeovers detect the copy stream by stream. The witness knows nothing of a stream
                // that grew only while it was cut off, which the protocol does not cover.
                if is_same_process(cluster, witness) && self.is_known_to_be_outdated(cluster, &copy) {
                    self.stop_all_but(cluster, witness, copy.node, now);
                    self.put_back_journal_disk(sim, cluster, copy)
                } else {
                    Stage::Copied(copy)
                }
            }
            Stage::PutBack(node, witnesses) => self.watch_older_disk(sim, cluster, node, witnesses),
            unchanged => unchanged,
        };
    }

    fn copy_journal_disk(&mut self, cluster: &Cluster) -> Option<JournalCopy> {
        let journals = self.journals(cluster);
        let node = *journals.choose(&mut self.older_disks.rng)?;
        let source = cluster.nodes.get(node).filter(|node| node.is_running())?;
        if !self.may_lose_disk(cluster) {
            return None;
        }
        let survives = self.shared.plan.faults.unsynced_survives;
        let disk = source.disk.copy(&mut self.older_disks.rng, survives)?;
        let last = source.streams().into_iter();
        let last = last.map(|(stream, status)| (stream, status.last_lsn)).collect();
        tracing::info!(node = source.name(), "copies a disk");
        Some(JournalCopy { node, disk, last })
    }

    /// Whether every other journal node knows of later acknowledgements than the copy holds, in
    /// each stream that grew since, and has promised as high an epoch.
    fn is_known_to_be_outdated(&self, cluster: &Cluster, copy: &JournalCopy) -> bool {
        let streams = |index: usize| cluster.nodes.get(index).map(|node| node.streams());
        let name = cluster.nodes.get(copy.node).map(|node| node.name());
        let present = streams(copy.node).unwrap_or_default();
        let copied = |stream: u64| copy.last.get(&stream).copied().unwrap_or_default();
        let has_grown = present
            .iter()
            .any(|(stream, status)| status.last_lsn > copied(*stream));
        let others = self.journals(cluster).into_iter();
        let mut others = others.filter(|index| *index != copy.node);
        has_grown
            && others.all(|other| {
                let known = streams(other).unwrap_or_default();
                present.iter().all(|(stream, status)| {
                    let Some(known) = known.get(stream) else {
                        return false;
                    };
                    let copied = copied(*stream);
                    let acked = name.and_then(|name| known.acked.get(name));
                    let knows_more = acked.is_some_and(|acked| *acked > copied) || status.last_lsn <= copied;
                    known.promised_epoch >= status.promised_epoch && knows_more
                })
            })
    }

    /// Cuts one journal node off, so that it misses what the other two commit.
    fn cut_off_witness(
        &mut self,
        sim: &Sim<'_>,
        cluster: &Cluster,
        copy: JournalCopy,
        now: Duration,
    ) -> Stage {
        let mut others = self.witnesses(cluster, copy.node);
        others.shuffle(&mut self.older_disks.rng);
        let Some(witness) = others.first().copied() else {
            return Stage::Copied(copy);
        };
        let rest = (0..self.links.len()).filter(|host| *host != witness.node);
        let cut = self.links.cut(sim, Cut::Both, vec![witness.node], rest.collect());
        let until = now + Duration::from_millis(self.older_disks.rng.random_range(300..=1_500));
        self.repairs.push((until, Repair::Uncut(cut)));
        Stage::Parted(copy, witness, until)
    }

    /// All journal nodes but one, with their present processes.
    fn witnesses(&self, cluster: &Cluster, but: usize) -> Vec<Witness> {
        let others = self.journals(cluster).into_iter().filter(|index| *index != but);
        let witness = |node: usize| {
            let process = cluster.nodes.get(node)?.starts();
            Some(Witness { node, process })
        };
        others.filter_map(witness).collect()
    }

    /// Stops the third journal node and all adjudicators, so that the next owners find only the
    /// witness and the node on the older copy.
    fn stop_all_but(&mut self, cluster: &Cluster, witness: Witness, copied: usize, now: Duration) {
        let stores_start_first = self.shared.plan.faults.stores_start_first;
        for (index, node) in cluster.nodes.iter().enumerate() {
            let longest = match (node.has(Role::Journal), node.has(Role::Adjudicator)) {
                (true, _) if ![witness.node, copied].contains(&index) => 6_000,
                // One that shares its process with the witness must stay.
                (false, true) if stores_start_first => 4_000,
                (false, true) => 300,
                (false, false) if stores_start_first && node.has(Role::Storage) => 1_000,
                _ => continue,
            };
            if self.down.get(index).copied().unwrap_or(true) {
                continue;
            }
            node.crash(&mut self.older_disks.rng);
            let away = Duration::from_millis(self.older_disks.rng.random_range(longest / 2..=longest));
            self.start_at(index, now + away);
        }
    }

    fn put_back_journal_disk(&mut self, sim: &mut Sim<'_>, cluster: &Cluster, copy: JournalCopy) -> Stage {
        let index = copy.node;
        let Some(node) = cluster.nodes.get(index) else {
            return Stage::Idle;
        };
        tracing::info!(node = node.name(), "fault: the disk is replaced by an older copy");
        self.count("OlderJournalDisk".to_owned());
        self.has_lost_disk = true;
        self.power_off(sim, cluster, index);
        node.put_back_journal(copy.disk);
        let away = Duration::from_millis(self.older_disks.rng.random_range(50..=500));
        self.start_at(index, self.shared.time.elapsed() + away);
        let mut witnesses = self.witnesses(cluster, index);
        // A node that was stopped just now remembers nothing.
        witnesses.retain(|witness| is_same_process(cluster, *witness));
        Stage::PutBack(index, witnesses)
    }

    /// Waits until the older copy is detected.
    fn watch_older_disk(
        &mut self,
        sim: &mut Sim<'_>,
        cluster: &Cluster,
        index: usize,
        witnesses: Vec<Witness>,
    ) -> Stage {
        let Some(node) = cluster.nodes.get(index) else {
            return Stage::Idle;
        };
        let next = |faults: &mut Self| {
            let mean = faults.shared.plan.faults.older_journal_disk;
            let rng = &mut faults.older_disks.rng;
            let at = mean.map(|mean| faults.shared.time.elapsed() + spread(rng, mean));
            faults.older_disks.next_journal = at.filter(|_| faults.active);
            Stage::Idle
        };
        if !node.is_on_older_copy() {
            self.count("OlderJournalDiskNoticed".to_owned());
            return next(self);
        }
        if witnesses.iter().all(|witness| is_same_process(cluster, *witness)) {
            return Stage::PutBack(index, witnesses);
        }
        tracing::info!(
            node = node.name(),
            "the operator treats the older copy as a lost disk"
        );
        self.power_off(sim, cluster, index);
        node.disk.lose();
        node.expect_refusal();
        self.start_at(index, self.shared.time.elapsed() + SETTLE);
        next(self)
    }

    /// Once per run, instead of the loss of a storage disk.
    fn step_storage_copy(&mut self, sim: &mut Sim<'_>, cluster: &Cluster, now: Duration) {
        if self.older_disks.next_storage.is_some_and(|at| at <= now) {
            let candidates = self.storage_held_elsewhere(cluster);
            let older_disks = &mut self.older_disks;
            let chosen = candidates.choose(&mut older_disks.rng).copied();
            let node = chosen.and_then(|index| cluster.nodes.get(index));
            let survives = self.shared.plan.faults.unsynced_survives;
            let copy = node.and_then(|node| node.storage_disk.copy(&mut older_disks.rng, survives));
            let until = now + Duration::from_millis(older_disks.rng.random_range(300..=6_000));
            older_disks.storage = chosen.zip(copy).map(|(index, copy)| (index, copy, until));
            older_disks.next_storage = None;
        }
        let is_due = |(_, _, at): &mut (usize, DiskCopy, Duration)| *at <= now;
        let Some((index, copy, _)) = self.older_disks.storage.take_if(is_due) else {
            return;
        };
        let Some(node) = cluster.nodes.get(index).filter(|_| !self.has_lost_storage) else {
            return;
        };
        self.has_lost_storage = true;
        tracing::info!(node = node.name(), "fault: the disk is replaced by an older copy");
        self.count("OlderStorageDisk".to_owned());
        self.power_off(sim, cluster, index);
        node.put_back_store(copy);
        let away = Duration::from_millis(self.older_disks.rng.random_range(50..=2_000));
        self.start_at(index, now + away);
    }

    /// Schedules the start of a stopped node, unless its start is scheduled already.
    fn start_at(&mut self, index: usize, at: Duration) {
        if let Some(down) = self.down.get_mut(index)
            && !std::mem::replace(down, true)
        {
            self.repairs.push((at, Repair::Start(index)));
        }
    }
}

fn is_same_process(cluster: &Cluster, witness: Witness) -> bool {
    let node = cluster.nodes.get(witness.node);
    node.is_some_and(|node| node.is_running() && node.starts() == witness.process)
}
