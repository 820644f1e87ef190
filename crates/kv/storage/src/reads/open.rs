//! Takes the reads of one reader from their admission to their answer. Never awaits: the caller
//! does, and says when to go on.
//!
//! ```text
//! request ─> closed? ──yes──> running ──chunk by chunk──> answer ─> R4 passed? ──yes──> replies
//!              │ no              ^                                      │ no
//!              └─> waits  (R5) ──┘                                      └─> waits  (R4) ──> replies
//! ```

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use meridian_protocol::clock_rules::is_too_far_ahead;
use meridian_protocol::events;
use meridian_protocol::visibility::Consulted;
use meridian_rpc::KvError;
use meridian_rpc::convert::range_from_bytes;
use meridian_rpc::error::KvResult;
use meridian_rpc::internal::storage_read::Read;
use meridian_rpc::internal::storage_read_reply::Result as Answer;
use meridian_rpc::internal::{ClosedAnswer, ReadTrace, StorageRead, StorageReadReply};
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Timestamp, limits, micros};
use prost::Message;
use tokio::time::Instant;

use super::job::{Job, RangeIds, Step, ranges_of};
use super::offload::LONG;
use super::prefetch::{Lookup, SLOW_CHUNK, SLOW_KEY};
use super::waiting::{DelayedAnswer, Wait, WaitingReads};
use crate::error::StoreError;
use crate::local_owners::close_now;
use crate::shared::{Figures, ReadPermit, Shared};

/// The approximate size at which a batch of answers is sent, in bytes.
pub(super) const OUT_BATCH_BYTES: usize = 1 << 20;
/// The approximate limit on the bytes of answers in the uncertainty wait (R4). Beyond it, the node
/// accepts no more requests.
const MAX_HELD_BYTES: usize = 16 << 20;
/// The versions that one slice of work looks at before the task reads its input again.
const SLICE_STEPS: usize = 512;

/// A read that is not answered yet.
pub(super) struct Reading {
    pub at: Timestamp,
    id: u64,
    came: Instant,
    pub deadline: Instant,
    ranges: RangeIds,
    job: Job,
    /// Whether the data of the next step was prefetched.
    is_prefetched: bool,
    /// The time of its steps so far.
    worked: Duration,
    /// The result of its last step on another thread.
    offloaded_step: Option<Box<Result<Step, StoreError>>>,
    /// Set if the read is traced.
    measured: Option<TraceTimes>,
    _permit: ReadPermit,
}

/// When a traced read reached each step.
#[derive(Clone, Copy)]
struct TraceTimes {
    closed: Instant,
    evaluated: Instant,
}

impl Reading {
    /// Reads a chunk. If that takes longer than `slow`, it has probably waited for the disk.
    fn step(&mut self, shared: &Shared, chunk: usize, mut slow: Duration) -> Result<Step, StoreError> {
        let began = Instant::now();
        let mut stepped = self.job.step(&*shared.store, self.at, chunk);
        if let (Job::Scan(scan), Ok(step)) = (&mut self.job, &mut stepped) {
            slow *= scan.work_factor;
            slow = slow.max(SLOW_KEY * scan.look_up_rows(step, shared, self.at)?);
        }
        let took = began.elapsed();
        self.worked += took;
        if shared.config.prefetch_threads > 0 {
            shared.common.pace.note_step(took > slow);
        }
        if let (Job::Scan(scan), Ok(Step::Done(Answer::Page(page), _))) = (&self.job, &mut stepped) {
            scan.offer_parts(page, shared);
        }
        stepped
    }

    /// Reads a chunk on another thread. Breaks when the connection must answer, or prefetch the
    /// next chunk: a turn on a processor is not for waiting for the disk.
    pub fn step_offloaded(&mut self, shared: &Shared) -> ControlFlow<()> {
        let stepped = self.step(shared, SLICE_STEPS, SLOW_CHUNK);
        let is_wanted = Instant::now() < self.deadline && !shared.shutdown.is_cancelled();
        if matches!(stepped, Ok(Step::More)) && is_wanted && !shared.common.pace.is_slow() {
            return ControlFlow::Continue(());
        }
        self.offloaded_step = Some(Box::new(stepped));
        ControlFlow::Break(())
    }

    fn is_costly(&self) -> bool {
        matches!(&self.job, Job::Scan(scan) if (scan.is_part || self.worked >= LONG) && scan.is_evaluating())
    }

    /// The durations so far, if the read is traced.
    fn trace(&self) -> Option<ReadTrace> {
        self.measured.map(|measured| ReadTrace {
            closed_wait_us: micros(measured.closed.saturating_duration_since(self.came)),
            evaluate_us: micros(measured.evaluated.saturating_duration_since(measured.closed)),
            uncertainty_wait_us: micros(measured.evaluated.elapsed()),
        })
    }
}

/// The reads of one reader. Dropping it drops them.
pub(super) struct OpenReads {
    shared: Arc<Shared>,
    waiting: WaitingReads,
    running: VecDeque<Reading>,
    /// The reads that need more than one chunk. Only one of them joins each slice, so that any
    /// number of long scans delays a new read by one chunk.
    long: VecDeque<Reading>,
    /// Reads whose next step needs these lookups on the disk.
    on_disk: Vec<(Reading, Vec<Lookup>)>,
    /// Reads whose next steps are for another thread.
    costly: Vec<Reading>,
    replies: Vec<StorageReadReply>,
    reply_bytes: usize,
}

impl OpenReads {
    pub fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            waiting: WaitingReads::default(),
            running: VecDeque::new(),
            long: VecDeque::new(),
            on_disk: Vec::new(),
            costly: Vec::new(),
            replies: Vec::new(),
            reply_bytes: 0,
        }
    }

    /// Whether [`Self::run_slice`] has work.
    pub fn has_running(&self) -> bool {
        !self.running.is_empty() || !self.long.is_empty()
    }

    /// Whether a read is running, or an answer has yet to be sent.
    pub fn has_work(&self) -> bool {
        self.has_running() || !self.replies.is_empty()
    }

    /// Whether a read waits for a closed timestamp or for the clock.
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Without room, nothing runs until the clock allows some answers.
    pub fn has_room(&self) -> bool {
        self.waiting.held_bytes() < MAX_HELD_BYTES
    }

    /// The size of the answers that may be sent.
    pub fn reply_bytes(&self) -> usize {
        self.reply_bytes
    }

    /// The answers that may be sent.
    pub fn take_replies(&mut self) -> Vec<StorageReadReply> {
        self.reply_bytes = 0;
        std::mem::take(&mut self.replies)
    }

    /// The reads that need the disk. They return through [`Self::on_fetched`].
    pub fn take_on_disk(&mut self) -> Vec<(Reading, Vec<Lookup>)> {
        std::mem::take(&mut self.on_disk)
    }

    /// The reads to offload. They return in the same way.
    pub fn take_costly(&mut self) -> Vec<Reading> {
        std::mem::take(&mut self.costly)
    }

    /// Continues a read that was offloaded, or whose data was prefetched.
    pub fn on_fetched(&mut self, fetched: Option<Reading>) {
        self.running.extend(fetched);
    }

    /// The next time at which a deadline passes or an answer may be sent.
    pub fn next_wake(&self) -> Option<Instant> {
        let timely = self.waiting.next_time().map(|timestamp| {
            let wait = timestamp.since(self.shared.clock.now().earliest);
            // At least the timer's resolution, to avoid a busy loop. At most a second, in case the
            // clock jumps.
            Instant::now() + wait.clamp(Duration::from_millis(1), Duration::from_secs(1))
        });
        [timely, self.waiting.next_deadline()].into_iter().flatten().min()
    }

    /// Takes a read, or refuses it with a reply. Returns whether it waits for a closed timestamp.
    pub fn admit(&mut self, read: StorageRead) -> bool {
        let id = read.id;
        self.try_admit(read).unwrap_or_else(|error| {
            self.reply(id, Answer::Error(error.to_proto()));
            false
        })
    }

    fn try_admit(&mut self, read: StorageRead) -> KvResult<bool> {
        let bytes = read.encoded_len();
        let StorageRead {
            id,
            at,
            timeout_ms,
            read,
            trace,
        } = read;
        let map = self.shared.owners.map();
        let read = match read {
            None => return Err(KvError::invalid("a read without a request")),
            Some(Read::Closed(query)) => {
                let keys = range_from_bytes(query.start, query.end);
                self.shared.check_held(&keys)?;
                let ranges = ranges_of(&map, &keys)?;
                let closed = ranges
                    .iter()
                    .map(|range| self.shared.closed(*range))
                    .min()
                    .unwrap_or_default();
                self.reply(id, Answer::Closed(ClosedAnswer { closed: closed.0 }));
                return Ok(false);
            }
            Some(read) => read,
        };
        let at = Timestamp(at);
        let now = self.shared.clock.now();
        let allowance = self.shared.clock.max_error();
        if is_too_far_ahead(at, now, allowance) {
            return Err(KvError::invalid(format!(
                "the snapshot {at} lies more than {allowance:?} after this node's time {}",
                now.latest
            )));
        }
        let permit = self.shared.permit_read(bytes)?;
        let (job, ranges) = Job::new(read, &map, &self.shared.config)?;
        self.shared.admit(job.oldest(at))?;
        if !job.lies_within(&self.shared.config.keys)
            && let Some(keys) = job.span()
        {
            self.shared.check_held(&keys)?;
        }
        let timeout = match timeout_ms {
            0 => limits::DEFAULT_DEADLINE,
            asked => Duration::from_millis(asked).min(limits::MAX_DEADLINE),
        };
        let came = Instant::now();
        let reading = Reading {
            at,
            id,
            came,
            deadline: came + timeout,
            ranges,
            job,
            is_prefetched: false,
            worked: Duration::ZERO,
            offloaded_step: None,
            measured: trace.then_some(TraceTimes {
                closed: came,
                evaluated: came,
            }),
            _permit: permit,
        };
        for range in &reading.ranges {
            let is_complete = {
                let closed = self.shared.closed.borrow();
                closed.closed(*range) >= at || reading.job.is_complete(&closed, *range, at)
            };
            if !is_complete {
                close_now(&self.shared, *range, at);
            }
        }
        Ok(!self.start(reading))
    }

    /// R5: runs the read if all its ranges are closed. Otherwise lets it wait for one that is not.
    /// Returns whether it runs.
    fn start(&mut self, mut reading: Reading) -> bool {
        self.shared.note_read(&reading.ranges, reading.at);
        let open = {
            let closed = self.shared.closed.borrow();
            reading.ranges.iter().copied().find(|range| {
                !reading.job.is_complete(&closed, *range, reading.at) && !is_broken(Rule::ClosureWait)
            })
        };
        let Some(range) = open else {
            if let Some(measured) = &mut reading.measured {
                measured.closed = Instant::now();
            }
            self.running.push_back(reading);
            return true;
        };
        self.shared.wanted.add(range, reading.at, reading.deadline);
        self.waiting.add(Wait::ForClosedTs(range, reading));
        false
    }

    /// After a change of the range map, reads that waited for a split or merged range wait for its
    /// successors.
    pub fn follow_map(&mut self) {
        let map = self.shared.owners.map();
        for range in self.waiting.ranges() {
            if map.entries.iter().any(|entry| entry.id == range) {
                continue;
            }
            for mut reading in self.waiting.take_closed(range, Timestamp::MAX, |_| true) {
                match reading.job.ranges(&map) {
                    Ok(ranges) => {
                        reading.ranges = ranges;
                        self.start(reading);
                    }
                    Err(error) => self.reply(reading.id, Answer::Error(error.to_proto())),
                }
            }
        }
    }

    /// Continues reads whose range is closed, sends answers whose time has come, and fails reads
    /// whose deadline has passed.
    pub fn resume_ready(&mut self) {
        let _replica = self.shared.read_span.clone().entered();
        for range in self.waiting.ranges() {
            let complete = {
                let closed = self.shared.closed.borrow();
                let is_complete = |reading: &Reading| reading.job.is_complete(&closed, range, reading.at);
                self.waiting.take_closed(range, closed.reach(range), is_complete)
            };
            for reading in complete {
                let came = reading.came;
                if self.start(reading) {
                    self.shared.figures.times.wait.record(came.elapsed());
                }
            }
        }
        if self.waiting.next_time().is_some() {
            let earliest = self.shared.clock.now().earliest;
            while self.reply_bytes < OUT_BATCH_BYTES
                && let Some(held) = self.waiting.take_timely(earliest)
            {
                log_shown(held.reading.at, held.consulted);
                let trace = held.reading.trace();
                self.send(StorageReadReply { trace, ..held.reply });
            }
        }
        let now = Instant::now();
        while let Some(wait) = self.waiting.take_expired(now) {
            let (reading, waiting_for) = match wait {
                Wait::ForClosedTs(range, reading) => {
                    let why = self.shared.wanted.failure(range);
                    let waiting_for = format!(
                        "waiting for range {range} to be closed through {}{why}",
                        reading.at
                    );
                    (reading, waiting_for)
                }
                Wait::ForTime(timestamp, held) => (
                    held.reading,
                    format!("waiting until {timestamp} has certainly passed"),
                ),
            };
            self.expire(&reading, waiting_for);
        }
    }

    /// Sends all reads elsewhere, because the replica has stopped.
    pub fn refuse_all(&mut self) {
        let (node, replica) = (&self.shared.node, self.shared.config.replica);
        let error = KvError::unavailable(format!("storage node {node} has stopped replica {replica}"));
        let waiting = std::mem::take(&mut self.waiting).into_readings();
        self.running.append(&mut self.long);
        for reading in waiting.chain(std::mem::take(&mut self.running)) {
            self.reply(reading.id, Answer::Error(error.to_proto()));
        }
    }

    fn expire(&mut self, reading: &Reading, waiting_for: String) {
        Figures::add(&self.shared.figures.reads_timed_out, 1);
        let error = KvError::DeadlineExceeded { waiting_for };
        self.reply(reading.id, Answer::Error(error.to_proto()));
    }

    /// Works on the running reads round robin, for one slice or until a batch is full.
    pub fn run_slice(&mut self) {
        self.running.extend(self.long.pop_front());
        if self.running.is_empty() {
            return;
        }
        let _replica = self.shared.read_span.clone().entered();
        let now = Instant::now();
        let mut steps = 0;
        while steps < SLICE_STEPS
            && self.reply_bytes < OUT_BATCH_BYTES
            && self.has_room()
            && let Some(mut reading) = self.running.pop_front()
        {
            if reading.deadline <= now {
                self.expire(&reading, "reading".to_owned());
                continue;
            }
            if let Some(stepped) = reading.offloaded_step.take() {
                self.after_step(reading, *stepped);
                continue;
            }
            let Some(mut reading) = self.unless_on_disk(reading) else {
                continue;
            };
            if reading.is_costly() && self.shared.common.offload.is_some() {
                self.costly.push(reading);
                continue;
            }
            let (chunk, cost, slow) = match &reading.job {
                Job::Get(get) => {
                    let keys = get.remaining().clamp(1, SLICE_STEPS - steps);
                    (keys, keys, SLOW_KEY * u32::try_from(keys).unwrap_or(u32::MAX))
                }
                // The work of a scan is hard to predict: count one chunk as a quarter of a slice.
                Job::Scan(_) | Job::Changes(_) => (SLICE_STEPS, SLICE_STEPS / 4, SLOW_CHUNK),
            };
            let stepped = reading.step(&self.shared, chunk, slow);
            steps += cost;
            self.after_step(reading, stepped);
        }
        self.shared.figures.times.read.record(now.elapsed());
    }

    fn after_step(&mut self, reading: Reading, stepped: Result<Step, StoreError>) {
        match stepped {
            Ok(Step::More) => self.long.push_back(reading),
            Ok(Step::Done(answer, consulted)) => self.done(reading, answer, consulted),
            Ok(Step::Refused(error)) => self.reply(reading.id, Answer::Error(error.to_proto())),
            Err(error) => {
                let error = self.shared.store_failed(&error);
                self.reply(reading.id, Answer::Error(error.to_proto()));
            }
        }
    }

    /// Returns the read, or sets it aside for the prefetcher if its next step needs the disk.
    fn unless_on_disk(&mut self, mut reading: Reading) -> Option<Reading> {
        if std::mem::take(&mut reading.is_prefetched) || !self.shared.common.pace.is_slow() {
            return Some(reading);
        }
        let lookups = reading.job.lookups(&*self.shared.store, reading.at, SLICE_STEPS);
        if lookups.is_empty() {
            return Some(reading);
        }
        reading.is_prefetched = true;
        self.on_disk.push((reading, lookups));
        None
    }

    /// Answers a read if R6 still allows it, and as soon as R4 does.
    fn done(&mut self, mut reading: Reading, answer: Answer, consulted: Consulted) {
        if let Err(error) = self.shared.admit(reading.job.oldest(reading.at)) {
            return self.reply(reading.id, Answer::Error(error.to_proto()));
        }
        if let Some(measured) = &mut reading.measured {
            measured.evaluated = Instant::now();
        }
        let reply = StorageReadReply {
            id: reading.id,
            result: Some(answer),
            trace: reading.trace(),
        };
        if consulted.may_answer(self.shared.clock.now()) || is_broken(Rule::UncertaintyWait) {
            log_shown(reading.at, consulted);
            return self.send(reply);
        }
        let held = DelayedAnswer {
            bytes: reply.encoded_len(),
            reply,
            reading,
            consulted,
        };
        self.waiting
            .add(Wait::ForTime(consulted.answer_not_before(), held));
    }

    fn reply(&mut self, id: u64, answer: Answer) {
        self.send(StorageReadReply {
            id,
            result: Some(answer),
            trace: None,
        });
    }

    fn send(&mut self, reply: StorageReadReply) {
        self.reply_bytes += reply.encoded_len();
        self.replies.push(reply);
    }
}

pub(super) fn log_shown(at: Timestamp, consulted: Consulted) {
    let newest = consulted.answer_not_before();
    tracing::trace!(target: events::TARGET, event = "shown", at = at.0, newest = newest.0);
}
