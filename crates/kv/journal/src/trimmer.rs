//! Trims the log periodically, concurrently with its writer.
//!
//! ```text
//! candidate every stream ── choose segments ── copy what is still needed to BASE.new, sync ── rename to BASE, sync ── move the index
//!      ── remove the segments
//! ```
//! The active segment is never touched: to trim it, a pass asks the writer to roll, and leaves the
//! rest to the next pass. A failure before the rename is harmless, and the next pass tries again.
//! After a failure during or after the rename the node stops, because it is unknown which base file
//! a restart would find.
//!
//! The first passes after a start trim nothing: they verify the segments that recovery skipped.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use meridian_metrics::{Counter, names};
use meridian_protocol::divergence::Verdict;
use meridian_rpc::Env;
use meridian_types::{LogBase, StreamId};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::config::Writer;
use crate::files::{Files, is_full};
use crate::journal::{Change, Journal, TrimPlan};
use crate::kept::replaced_bytes;
use crate::stream::MovedEntry;
use crate::trim_policy::TrimCandidates;
use crate::wal::format::{Body, DiskLabel, Header};
use crate::wal::{
    BASE_FILE, NewBase, discard_index, segment_header, segment_name, segment_number, segment_of_file,
    verify_segment,
};

/// Entries that are copied in one batch. Bounds the memory that a copy takes.
const COPY_BATCH_ENTRIES: usize = 256;
/// The bytes that one pass verifies, about.
const VERIFIED_BYTES: u64 = 512 << 20;
const SHORTEST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// Trims the log of one node.
pub struct Trimmer {
    journal: Arc<Journal>,
    env: Env,
    files: Arc<dyn Files>,
    label: DiskLabel,
    /// The segments that this process has not read yet.
    unread: Mutex<Vec<u64>>,
    segments: Counter,
    bytes: Counter,
    _lock: Arc<dyn Send + Sync>,
}

/// A new base file that is durable under its temporary name.
struct Copied {
    file: NewBase,
    last: u32,
    streams: BTreeMap<StreamId, (LogBase, Vec<MovedEntry>)>,
}

/// Why a pass trimmed nothing.
enum TrimError {
    /// Nothing can be trimmed now.
    NothingToDo,
    /// The disk has no room for a base file. The next pass tries again.
    Full(String),
    /// The node must stop.
    Fatal(String),
}

impl From<io::Error> for TrimError {
    fn from(error: io::Error) -> Self {
        match is_full(&error) {
            true => Self::Full(error.to_string()),
            // As for the writer: the content of the disk is now unknown.
            false => Self::Fatal(format!("the log cannot be trimmed: {error}")),
        }
    }
}

impl Trimmer {
    /// A trimmer for the log of this node.
    pub fn new(
        journal: Arc<Journal>,
        env: Env,
        files: Arc<dyn Files>,
        label: DiskLabel,
        unread: Vec<u64>,
        lock: Arc<dyn Send + Sync>,
    ) -> Self {
        Self {
            journal,
            env,
            files,
            label,
            unread: Mutex::new(unread),
            segments: names::JOURNAL_TRIMMED_SEGMENTS.counter(&[]),
            bytes: names::JOURNAL_TRIMMED_BYTES.counter(&[]),
            _lock: lock,
        }
    }

    /// Trims periodically until the node stops.
    pub async fn run(self) {
        let stopped = self.journal.stopped().clone();
        let min_age = Duration::from_millis(self.journal.config().trim_min_age_ms);
        let pause = (min_age / 4).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
        let trimmer = Arc::new(self);
        loop {
            // Nothing is trimmed until all segments are verified, so that must not slow down.
            let is_verifying = !trimmer.unread.lock().is_empty();
            tokio::select! {
                biased;
                () = stopped.cancelled() => return,
                () = tokio::time::sleep(pause), if is_verifying => {}
                () = trimmer.env.network.activity().sleep(pause) => {}
            }
            match trimmer.journal.config().writer {
                Writer::Task => trimmer.pass_in_task().await,
                Writer::Thread => trimmer.pass_on_thread().await,
            }
        }
    }

    /// Runs a pass on a separate thread, because its reads and syncs block.
    async fn pass_on_thread(self: &Arc<Self>) {
        let (done, ended) = oneshot::channel();
        let trimmer = self.clone();
        let body = move || {
            trimmer.pass();
            let _ = done.send(());
        };
        let started = std::thread::Builder::new()
            .name("journal-trimmer".to_owned())
            .spawn(body);
        match started {
            // If the thread panicked, the next pass starts over.
            Ok(_) => _ = ended.await,
            Err(error) => tracing::warn!(%error, "cannot start the thread that trims the log"),
        }
    }

    /// Runs a pass in the calling task, where a simulation can interrupt it between the steps.
    async fn pass_in_task(&self) {
        let copied = match self.copy() {
            Ok(copied) => copied,
            Err(fault) => return self.handle_error(fault),
        };
        tokio::time::sleep(self.files.delay()).await;
        self.env.reached("journal: base written").await;
        if let Err(fault) = self.publish(&copied) {
            return self.handle_error(fault);
        }
        self.env.reached("journal: base published").await;
        self.remove(copied.last);
    }

    fn pass(&self) {
        let published = self.copy().and_then(|copied| {
            self.publish(&copied)?;
            Ok(copied.last)
        });
        match published {
            Ok(last) => self.remove(last),
            Err(fault) => self.handle_error(fault),
        }
    }

    fn handle_error(&self, fault: TrimError) {
        match fault {
            TrimError::NothingToDo => {}
            TrimError::Full(what) => {
                tracing::warn!(node = %self.label.node, what, "no room to trim the log");
            }
            TrimError::Fatal(what) => self.journal.fail(&what),
        }
    }

    /// Chooses the segments to trim, and writes what is still needed of them to a new base file.
    fn copy(&self) -> Result<Copied, TrimError> {
        self.check_serving()?;
        let names = self.files.list()?;
        self.keep_slots()?;
        let mut segments = self.measure_segments(names)?;
        self.journal.measure_slots(segments.base_bytes, &segments.sizes);
        self.verify_unread()?;
        if segments.is_negligible() {
            return Err(TrimError::NothingToDo);
        }
        self.journal.learn_members();
        let config = self.journal.config();
        let mut horizon = self
            .journal
            .old_before(Duration::from_millis(config.trim_min_age_ms))
            .min(self.journal.held_from());
        let held = self.journal.held_for_slots();
        if held < horizon {
            match self.journal.excess_for_slots() {
                0 => horizon = held,
                // The slowest slot must not take those with it that are within the limit.
                excess => segments.limit_to(excess),
            }
        }
        let ids = self.journal.stream_ids();
        let candidate = |id| (id, self.journal.add_trim_candidates(id, horizon, &mut segments));
        let plan: TrimPlan = ids.into_iter().map(candidate).collect();
        if self.journal.verdict() > Verdict::Upheld {
            return Err(TrimError::NothingToDo);
        }
        let Some(last) = segments.choose() else {
            let free_bytes = self.files.space().map_or(u64::MAX, |space| space.free);
            if segments.is_worth_rolling(plan.len(), free_bytes) {
                self.journal.request_roll();
            }
            return Err(TrimError::NothingToDo);
        };
        assert!(
            last < self.journal.log_end().segment,
            "the active segment is trimmed"
        );
        self.journal.record_epochs(&plan)?;
        let next = segment_header(&*self.files, u64::from(last) + 1)?;
        let header = Header {
            label: self.label.clone(),
            number: u64::from(last),
            tag: None,
            ..next
        };
        let mut file = NewBase::create(self.files.clone(), &header)?;
        let streams = match self.write(&mut file, &plan, last) {
            Ok(streams) => streams,
            Err(fault) => {
                if !matches!(fault, TrimError::Fatal(_)) {
                    file.discard();
                }
                return Err(fault);
            }
        };
        Ok(Copied { file, last, streams })
    }

    /// Verifies some of the segments that recovery did not read. Succeeds if none is left.
    fn verify_unread(&self) -> Result<(), TrimError> {
        let mut unread = self.unread.lock();
        for _ in 0..VERIFIED_BYTES.div_ceil(self.journal.config().segment_bytes) {
            let Some(number) = unread.pop() else { break };
            self.check_serving()?;
            verify_segment(&*self.files, &self.label, number)
                .map_err(|error| TrimError::Fatal(error.on_disk(self.label.disk).to_string()))?;
        }
        unread.is_empty().then_some(()).ok_or(TrimError::NothingToDo)
    }

    /// Asks for what is not known of the replication slots, and stores what is.
    fn keep_slots(&self) -> io::Result<()> {
        if self.journal.awaits_slots_of_peers() {
            self.journal.comparison_due.notify_one();
        }
        match self.journal.store_slots() {
            // A full disk must still be trimmed.
            Err(error) if is_full(&error) => {
                tracing::warn!(node = %self.label.node, %error, "cannot record the replication slots");
                Ok(())
            }
            stored => stored,
        }
    }

    /// Finds the segments before the active one, and records the sizes of the files.
    fn measure_segments(&self, names: Vec<String>) -> io::Result<TrimCandidates> {
        let end = self.journal.log_end();
        let active = end.segment;
        let mut segments = TrimCandidates {
            active: Some(end),
            segment_bytes: self.journal.config().segment_bytes,
            ..TrimCandidates::default()
        };
        self.journal
            .note_replaced_bytes(replaced_bytes(&*self.files, &names));
        let mut all = 0;
        for name in names {
            let number = segment_number(&name).and_then(|number| u32::try_from(number).ok());
            if number.is_none_or(|number| number > active) && name != BASE_FILE {
                // The writer may remove an index at any time, or a segment that it cannot create.
                let file = segment_of_file(&name).and_then(|_| self.files.open(&name).ok());
                all += file.and_then(|file| file.len().ok()).unwrap_or_default();
                continue;
            }
            let len = self.files.open(&name)?.len()?;
            all += len;
            match number {
                Some(number) if number < active => drop(segments.sizes.insert(number, len)),
                Some(_) => {}
                None => segments.base_bytes = len,
            }
        }
        self.journal.note_log_bytes(all);
        Ok(segments)
    }

    fn write(
        &self,
        file: &mut NewBase,
        plan: &TrimPlan,
        last: u32,
    ) -> Result<BTreeMap<StreamId, (LogBase, Vec<MovedEntry>)>, TrimError> {
        let mut streams = BTreeMap::new();
        // Include streams that are new since the plan was made: the trimmed segments may hold their
        // promises.
        for id in self.journal.stream_ids() {
            let limit = plan.get(&id).copied().unwrap_or_default();
            let kept = self
                .journal
                .base_content(id, limit, last)
                .ok_or(TrimError::NothingToDo)?;
            if kept.base.position.lsn.0 > 0 {
                file.add(&Body::Base(id, kept.base))?;
            }
            if kept.durable.is_rebuilt {
                file.add(&Body::Rejoined(id))?;
            }
            let (epoch, owner) = kept.durable.promise;
            if epoch.0 > 0 {
                file.add(&Body::Promise(id, epoch, owner))?;
            }
            let mut moved = Vec::with_capacity(kept.entries.len());
            for part in kept.entries.chunks(COPY_BATCH_ENTRIES) {
                let bodies = self.journal.read_back(id, part).map_err(TrimError::Fatal)?;
                assert_eq!(bodies.len(), part.len(), "a kept entry is not copied");
                for ((position, from), body) in part.iter().zip(bodies) {
                    let to = file.add(&body)?;
                    moved.push(MovedEntry {
                        lsn: position.lsn,
                        from: *from,
                        to,
                    });
                }
            }
            streams.insert(id, (kept.base, moved));
        }
        file.finish()?;
        Ok(streams)
    }

    /// A node that has failed does not touch its disk again.
    fn check_serving(&self) -> Result<(), TrimError> {
        self.journal.check_serving().map_err(|_| TrimError::NothingToDo)
    }

    /// Makes the new base file count instead of the segments that it replaces.
    fn publish(&self, copied: &Copied) -> Result<(), TrimError> {
        self.check_serving()?;
        copied.file.publish().map_err(|error| {
            let file = self.files.describe(BASE_FILE);
            TrimError::Fatal(format!(
                "cannot publish {file}: {error}; the node stops, because the content of its disk is now \
                 unknown"
            ))
        })?;
        for (id, (base, moved)) in &copied.streams {
            self.journal.switch_to_base(*id, *base, moved, copied.last);
        }
        self.journal.progress.note(Change::Meta);
        Ok(())
    }

    /// Removes the segments up to `last`, and their indexes. If the node stops in between, its next
    /// start deletes the rest.
    fn remove(&self, last: u32) {
        if self.check_serving().is_err() {
            return;
        }
        let removed = || -> io::Result<()> {
            for name in self.files.list()? {
                if let Some(number) = segment_number(&name).filter(|number| *number <= u64::from(last)) {
                    discard_index(&*self.files, number);
                    let len = self.files.open(&name)?.len()?;
                    self.files.remove(&name)?;
                    self.segments.increment(1);
                    self.bytes.increment(len);
                }
            }
            self.files.sync_dir()
        };
        self.journal.forget_segments(last);
        match removed() {
            Ok(()) => {
                tracing::info!(node = %self.label.node, up_to = segment_name(u64::from(last)), "log trimmed")
            }
            Err(error) => self.handle_error(error.into()),
        }
    }
}
