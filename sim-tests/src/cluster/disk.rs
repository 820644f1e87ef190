//! A node's disk, which survives crashes, and its faults.

mod files;
mod replicas;

use std::sync::Arc;
use std::time::Duration;

use meridian_journal::files::{Fault, Files, MemoryFiles};
use meridian_journal::wal::segment_number;
use meridian_storage::Disks;
use parking_lot::{Mutex, MutexGuard};
use rand::RngExt;
use rand::rngs::StdRng;

use super::stores::{Stores, StoresCopy};
use super::versions::Versions;
use super::watched::Record;
use files::{DiskFaults, FaultyFiles};
use replicas::ReplicaDisks;

/// A power loss keeps or loses blocks of this size as a whole.
const BLOCK_BYTES: usize = 512;

/// The operation that fails with EIO, from now on until the process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailingOperation {
    /// Reading.
    Read,
    /// Writing.
    Write,
    /// Syncing. What should have become durable may be forgotten, as some operating systems do.
    Sync,
}

/// The effect of a power loss on blocks that were written and not synced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TornBlocks {
    /// How many such blocks there were.
    pub unsynced: usize,
    /// How many of them survived.
    pub survived: usize,
}

/// A snapshot of a node's volume, taken while the node runs.
pub struct DiskCopy {
    files: MemoryFiles,
    stores: StoresCopy,
}

/// A node's disk.
pub struct Disk {
    /// The directory of the journal or of checkpoints.
    files: Mutex<MemoryFiles>,
    /// The faults of the disk.
    state: Arc<Mutex<DiskFaults>>,
    /// The versions of a storage node's replicas.
    pub stores: Arc<Stores>,
}

impl Disk {
    /// An empty disk. If it `lies`, a sync does nothing and reports success.
    pub fn new(lies: bool, versions: Versions) -> Self {
        Self {
            files: Mutex::default(),
            state: Arc::new(Mutex::new(DiskFaults::new(lies))),
            stores: Arc::new(Stores::new(versions)),
        }
    }

    /// The directory as the node uses it, with faults.
    pub fn files(&self) -> Arc<dyn Files> {
        Arc::new(FaultyFiles::new(self.directory(), self.state.clone()))
    }

    /// The disk as a storage node uses it, with faults. What it stores is added to `record`.
    pub fn replicas(&self, record: Record) -> Arc<dyn Disks> {
        Arc::new(ReplicaDisks {
            files: FaultyFiles::new(self.directory(), self.state.clone()),
            stores: self.stores.clone(),
            record,
        })
    }

    /// The directory itself, without faults.
    pub fn directory(&self) -> MemoryFiles {
        self.files.lock().clone()
    }

    /// Call this when a process starts. From now on it may not fail because of earlier faults.
    pub fn process_starts(&self) {
        self.state().process_starts();
    }

    /// Call this when the process ended by itself.
    pub fn process_ended(&self) {
        self.stores.all().iter().for_each(|versions| versions.close());
        self.replace(self.directory().after_process_death());
        self.state().process_died();
    }

    /// Call this when the process was killed. The journal keeps what it wrote; the store may lose
    /// what it did not flush.
    pub fn process_died(&self, rng: &mut StdRng) {
        self.stores.all().iter().for_each(|versions| versions.crash(rng));
        self.process_ended();
    }

    /// Call this when the machine lost power. Each block that was not synced survives with
    /// probability `survives`.
    pub fn power_failed(&self, rng: &mut StdRng, survives: f64) -> TornBlocks {
        let before = self.directory();
        let after = before.after_power_loss(|| rng.random_bool(survives));
        let torn = torn(&before, &after);
        self.replace(after);
        self.state().process_died();
        self.stores.all().iter().for_each(|versions| versions.crash(rng));
        torn
    }

    /// Loses everything on the disk.
    pub fn lose(&self) {
        self.replace(MemoryFiles::new());
        self.stores.lose();
    }

    /// Copies what is durable, and each written block that is not synced with probability
    /// `survives`. `None` if the versions cannot be copied yet.
    pub fn copy(&self, rng: &mut StdRng, survives: f64) -> Option<DiskCopy> {
        Some(DiskCopy {
            files: self.directory().after_power_loss(|| rng.random_bool(survives)),
            stores: self.stores.copy()?,
        })
    }

    /// Replaces everything on the disk by an older copy, while no process uses it.
    pub fn put_back(&self, copy: DiskCopy) {
        self.replace(copy.files);
        self.stores.put_back(copy.stores);
    }

    /// Whether a journal node marked its disk as outdated, so that no process starts on it again.
    pub fn is_noted_as_outdated(&self) -> bool {
        self.directory().content("OUTDATED").is_some()
    }

    /// Whether a journal node has stored an alarm about lost commits (R40).
    pub fn has_alarm(&self) -> bool {
        self.directory().content("ALARMS").is_some()
    }

    /// Flips one bit in a written part of a segment. False if there is none.
    pub fn flip_bit(&self, rng: &mut StdRng) -> bool {
        let files = self.directory();
        let names = Files::list(&files).unwrap_or_default();
        let segments: Vec<String> = names
            .into_iter()
            .filter(|name| segment_number(name).is_some())
            .collect();
        if segments.is_empty() {
            return false;
        }
        let Some(name) = segments.get(rng.random_range(0..segments.len())) else {
            return false;
        };
        let mut content = files.content(name).unwrap_or_default();
        let Some(last) = content.iter().rposition(|byte| *byte != 0) else {
            return false;
        };
        let place = rng.random_range(0..=last);
        if let Some(byte) = content.get_mut(place) {
            *byte ^= 1 << rng.random_range(0..8);
        }
        tracing::info!(name, place, "a bit flips");
        files.set_content(name, content);
        true
    }

    /// Leaves room for a few more bytes only, until [`Disk::has_room`].
    pub fn fill(&self, rng: &mut StdRng) {
        let files = self.directory();
        let mut fault = Fault {
            capacity_bytes: Some(files.used_bytes() + rng.random_range(0..=8_192)),
            ..Fault::default()
        };
        // Rarely, a sync fails too. Then the node stops, because the content of the disk is
        // unknown.
        if rng.random_bool(0.1) {
            fault.full_syncs = 1;
        }
        files.set_fault(fault);
        let mut state = self.state();
        state.capacity = fault.capacity_bytes;
        state.refuses_writes = rng.random_bool(0.7);
        state.is_excused = true;
    }

    /// Makes room again.
    pub fn has_room(&self) {
        {
            let mut state = self.state();
            (state.capacity, state.refuses_writes) = (None, false);
        }
        self.directory().set_fault(Fault::default());
    }

    /// Makes an operation fail until the process ends.
    pub fn fail(&self, broken: FailingOperation, rng: &mut StdRng) {
        let after = Some(rng.random_range(0..=3));
        let fault = match broken {
            FailingOperation::Read => Fault::default(),
            FailingOperation::Write => Fault {
                fail_write_after: after,
                ..Fault::default()
            },
            FailingOperation::Sync => Fault {
                fail_sync_after: after,
                failed_sync_forgets: rng.random_bool(0.5),
                ..Fault::default()
            },
        };
        self.directory().set_fault(fault);
        let mut state = self.state();
        (state.is_excused, state.is_armed) = (true, true);
        state.fails_reads = broken == FailingOperation::Read;
    }

    /// Delays each group commit by this much.
    pub fn slow_down(&self, delay: Duration) {
        self.state().delay = delay;
    }

    /// Lets a write that begins in this step return only after this time.
    pub fn hang(&self, time: Duration) {
        self.state().hangs_for = time;
    }

    /// Cuts the power in the middle of a sync, after this many others.
    pub fn lose_power_at_sync(&self, syncs: u64) {
        let mut state = self.state();
        (state.is_excused, state.is_armed) = (true, true);
        state.power_fails_in = Some(syncs);
    }

    /// Whether the power failed in the middle of a sync, so that the machine must be switched off.
    pub fn has_lost_power(&self) -> bool {
        self.state().is_dead
    }

    /// Whether the process may give up, because its disk failed.
    pub fn excuses_failure(&self) -> bool {
        self.state().is_excused
    }

    /// A forbidden use of a failed disk by the process, if there was one.
    pub fn misuse(&self) -> Option<String> {
        self.state().misuse.take()
    }

    /// A disk that is full stays full.
    fn replace(&self, files: MemoryFiles) {
        files.set_fault(Fault {
            capacity_bytes: self.state().capacity,
            ..Fault::default()
        });
        *self.files.lock() = files;
    }

    fn state(&self) -> MutexGuard<'_, DiskFaults> {
        self.state.lock()
    }
}

/// Counts the blocks that were not synced, and those that survived.
fn torn(before: &MemoryFiles, after: &MemoryFiles) -> TornBlocks {
    let synced = before.after_power_loss(|| false);
    let mut torn = TornBlocks::default();
    for name in Files::list(before).unwrap_or_default() {
        let written = before.content(&name).unwrap_or_default();
        let synced = synced.content(&name).unwrap_or_default();
        let found = after.content(&name).unwrap_or_default();
        for (index, block) in written.chunks(BLOCK_BYTES).enumerate() {
            let at = index * BLOCK_BYTES..index * BLOCK_BYTES + block.len();
            let is_blank = synced.len() < at.end && block.iter().all(|byte| *byte == 0);
            if is_blank || synced.get(at.clone()) == Some(block) {
                continue;
            }
            torn.unsynced += 1;
            torn.survived += usize::from(found.get(at) == Some(block));
        }
    }
    torn
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use rand::SeedableRng;

    use super::*;

    fn disk_with(content: &[u8]) -> (Disk, Box<dyn meridian_journal::files::File>) {
        let disk = Disk::new(false, Versions::in_memory());
        let file = disk.files().create("wal-0000000000000001.log").unwrap();
        disk.files().sync_dir().unwrap();
        file.write_all_at(0, &[Bytes::copy_from_slice(content)]).unwrap();
        (disk, file)
    }

    #[test]
    fn a_power_loss_within_a_sync_tears_writes_into_blocks() {
        let rng = &mut StdRng::seed_from_u64(7);
        let (disk, file) = disk_with(&[1; 8 * BLOCK_BYTES]);
        file.sync_data().unwrap();
        disk.lose_power_at_sync(0);
        file.write_all_at(0, &[Bytes::from(vec![2; 8 * BLOCK_BYTES])])
            .unwrap();
        assert!(file.sync_data().is_err());
        assert!(disk.has_lost_power() && disk.excuses_failure());
        let torn = disk.power_failed(rng, 0.5);
        assert_eq!(torn.unsynced, 8);
        assert!((1..8).contains(&torn.survived), "{torn:?}");
        let content = disk.directory().content("wal-0000000000000001.log").unwrap();
        assert_eq!(content.len(), 8 * BLOCK_BYTES);
        assert!(content.contains(&1) && content.contains(&2));
        assert!(!disk.has_lost_power());
    }

    #[test]
    fn a_process_must_not_write_to_a_disk_that_failed() {
        let rng = &mut StdRng::seed_from_u64(7);
        let (disk, file) = disk_with(&[1]);
        disk.fail(FailingOperation::Sync, rng);
        while file.sync_data().is_ok() {}
        assert_eq!(disk.misuse(), None);
        file.write_all_at(0, &[Bytes::from_static(b"more")]).unwrap();
        assert!(disk.misuse().is_some());
        disk.process_died(rng);
        let file = disk.files().open("wal-0000000000000001.log").unwrap();
        file.write_all_at(0, &[Bytes::from_static(b"more")]).unwrap();
        file.sync_data().unwrap();
        assert_eq!(disk.misuse(), None);
    }

    #[test]
    fn a_full_disk_refuses_writes_until_there_is_room() {
        let rng = &mut StdRng::seed_from_u64(7);
        let (disk, file) = disk_with(&[1]);
        disk.fill(rng);
        let much = Bytes::from(vec![3; 10_000]);
        let error = file.write_all_at(0, std::slice::from_ref(&much)).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
        disk.has_room();
        file.write_all_at(0, &[much]).unwrap();
        assert!(disk.misuse().is_none());
    }

    #[test]
    fn a_flipped_bit_is_in_a_written_part() {
        let rng = &mut StdRng::seed_from_u64(7);
        let (disk, _file) = disk_with(&[1; 100]);
        assert!(disk.flip_bit(rng));
        let content = disk.directory().content("wal-0000000000000001.log").unwrap();
        let wrong: u32 = content.iter().map(|byte| (byte ^ 1).count_ones()).sum();
        assert_eq!(wrong, 1);
    }
}
