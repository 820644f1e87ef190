//! Serves the lock table (R23): answers requests when their waits end, and holds back the refusals
//! of transactions that wait for their turn to run again.
//!
//! ```text
//! request ──> table ──done──> no open vote on its keys ──> DONE, with the newest write
//!               └──queued──> parked ──granted──> table again
//!                              └──its deadline, or no room──> WAITING; the place in the queue stays
//! ```

use std::time::Duration;

use meridian_protocol::adjudication::{HandedOver, Refusal};
use meridian_protocol::conflict::NewestWrite;
use meridian_protocol::locks::{CommitKeys, LONGEST_TURN_WAIT, LockAction, LockStep, LockerRequest};
use meridian_rpc::internal::Refused;
use meridian_rpc::v1::LockResponse;
use meridian_types::mutation::{PATHS, Rule, is_broken};
use meridian_types::{Grant, Key, LOCK_CERTAIN_FOR, LOCK_LEASE, LockWait, LockerId, Timestamp};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::Owner;
use crate::request::{
    KnownOwner, LockCall, LockQuestion, LockWork, ReplyTo, done_response, to_wire, wrong_epoch,
};
use crate::stream::parked::{Granted, LostConflict, Parked, Queued};

/// The memory for the locks of a range: about 150,000 of them, besides the packed ones.
pub(super) const TABLE_BYTES: usize = 64 << 20;
/// The size of a listing.
const MESSAGE_BYTES: usize = 4 << 20;
/// A parked request needs one more permit for each so many of its bytes.
const BYTES_PER_PERMIT: usize = 32 << 10;
/// When to ask again if the request cannot wait here.
const PAUSE: Duration = Duration::from_millis(25);
/// With less time left a transaction takes no turn. A refusal that arrived after its deadline would
/// leave the client with an unknown outcome.
const LEAST_TIME_FOR_TURN: Duration = LONGEST_TURN_WAIT.saturating_mul(2);

impl Owner {
    /// Whether a request takes or keeps locks. An owner without a lease may have been replaced, and
    /// its lockers have to learn that. A lasting one may learn it late (R23e).
    pub(super) fn needs_lease_for(&mut self, question: &LockQuestion) -> bool {
        match question {
            LockQuestion::Apply(call) if call.request.action == LockAction::Release => false,
            LockQuestion::Apply(call) => !self.keeps_without_lease(call),
            LockQuestion::List { .. } => false,
        }
    }

    fn keeps_without_lease(&mut self, call: &LockCall) -> bool {
        if !call.watched.is_empty() || !self.locks.only_prolongs(&call.request) {
            return false;
        }
        // The locks may have expired since the table has last learned the time.
        self.update_locks();
        let last = self.ctx.committed.last(self.stream);
        // A node that has lost the journal would not hear of its successor.
        let may_be_replaced = last.is_some_and(|last| last.epoch > self.epoch())
            || self.ctx.env.network.links().has_failed(&self.ctx.env.node);
        let is_kept = !may_be_replaced && self.locks.only_prolongs(&call.request);
        if is_kept {
            tracing::trace!(target: PATHS, path = "lock-kept");
        }
        is_kept
    }

    /// A request about locks. The owner has a lease if it [needs one](Self::needs_lease_for).
    pub(super) fn on_locks(&mut self, LockWork { question, reply }: LockWork) {
        if self.adjudication.is_sealed() {
            // The sender needs a newer map. A search for another owner would only delay it.
            let node = self.ctx.env.node.clone();
            let epoch = self.epoch();
            return reply.locks_refused(wrong_epoch(Some(&KnownOwner { node, epoch })));
        }
        self.update_locks();
        match question {
            LockQuestion::Apply(call) if self.locks.is_too_early(&call.request) => reply.waiting(4 * PAUSE),
            LockQuestion::Apply(call) => {
                self.apply_locks(call, reply);
                self.answer_ended_waits();
            }
            LockQuestion::List { only_waiting } => reply.listed(self.locks.list(only_waiting, MESSAGE_BYTES)),
        }
    }

    /// Grants uncontended locks in the task of a caller of this process. After `None` the request
    /// takes the stream, like a repeated one.
    ///
    /// The owner's task is not woken. So the range must be one that it closes periodically, which
    /// also lets it notice the locker's lease and the use of the range.
    pub(in crate::stream) fn lock_now(&mut self, call: &LockCall) -> Option<LockResponse> {
        let request = &call.request;
        if !self.closes_periodically(Instant::now())
            || !self.takes_requests()
            || self.adjudication.is_sealed()
        {
            return None;
        }
        self.update_locks();
        let is_free = matches!(request.action, LockAction::Take(_))
            && !self.locks.is_too_early(request)
            && !self.locks.awaits_layer(request.locker, &call.watched)
            && request
                .locks
                .iter()
                .all(|lock| self.locks.is_uncontended(request.locker, lock));
        if !is_free {
            return None;
        }
        let LockStep::Done(grant) = self.apply_to_table(request) else {
            return None;
        };
        let NewestWrite { at, open } = self.newest_write(call, &grant);
        if !open.is_empty() {
            return None;
        }
        self.note_use(self.ctx.now());
        self.ctx.metrics.lock_answers.count("done");
        tracing::trace!(target: PATHS, path = "local-grant");
        Some(self.granted(call, grant, at))
    }

    /// Brings the table to the present.
    fn update_locks(&mut self) {
        self.locks.advance(self.ctx.started.elapsed());
        self.answer_ended_waits();
    }

    fn apply_to_table(&mut self, request: &LockerRequest) -> LockStep {
        let recent = self.adjudication.recent();
        let step = self.locks.apply(request, |key| recent.newest([key], &[]).at);
        self.log_lock_changes();
        step
    }

    fn apply_locks(&mut self, call: LockCall, mut reply: ReplyTo) {
        let step = self.apply_to_table(&call.request);
        if !matches!(step, LockStep::Done(_))
            && let Some(key) = self.locks.awaited_key(&call.request)
        {
            reply.note_wait(key);
        }
        match step {
            LockStep::Done(grant) => self.answer_when_voted(call, grant, reply),
            LockStep::Deadlock(cycle) => reply.deadlock(cycle),
            LockStep::Full => reply.waiting(4 * PAUSE),
            LockStep::Queued(id) => {
                if let Some(repeated) = self.parked.take_queued(id) {
                    repeated.reply.waiting(PAUSE);
                }
                if let Some((reply, _room)) = self.room_to_wait(&call, reply) {
                    let what = Queued::Locks(call);
                    self.parked.add_queued(id, Parked { what, reply, _room });
                }
            }
        }
    }

    /// Answers WAITING if the request cannot be parked.
    fn room_to_wait(&self, call: &LockCall, reply: ReplyTo) -> Option<(ReplyTo, OwnedSemaphorePermit)> {
        let permits = u32::try_from(1 + call.bytes / BYTES_PER_PERMIT).unwrap_or(u32::MAX);
        match self.ctx.parked.clone().try_acquire_many_owned(permits) {
            Ok(room) if call.deadline > Instant::now() => return Some((reply, room)),
            _ => reply.waiting(PAUSE),
        }
        None
    }

    fn answer_when_voted(&mut self, call: LockCall, grant: Grant, reply: ReplyTo) {
        let names_newest = match call.request.action {
            LockAction::Take(_) => true,
            LockAction::Renew if call.request.locker.is_bulk() => false,
            // R36: the copy of a grant. It must not spare that grant the wait for a grace period.
            LockAction::Renew => !call.watched.is_empty() && self.locks.grace_left().is_zero(),
            LockAction::Confirm | LockAction::Release | LockAction::Adopt => false,
        };
        if !names_newest {
            return reply.done(done_response(&grant, false));
        }
        if self.locks.awaits_layer(call.request.locker, &call.watched) {
            return reply.waiting(PAUSE);
        }
        let NewestWrite { at, open } = self.newest_write(&call, &grant);
        if open.is_empty() {
            reply.done(self.granted(&call, grant, at));
        } else if let Some((reply, _room)) = self.room_to_wait(&call, reply) {
            self.log_awaited_votes(&call);
            let what = Granted { call, grant, open };
            self.parked.add_granted(Parked { what, reply, _room });
        }
    }

    fn newest_write(&self, call: &LockCall, grant: &Grant) -> NewestWrite {
        match is_broken(Rule::GrantNewest) {
            true => NewestWrite::default(),
            false => self
                .adjudication
                .recent()
                .newest(granted_keys(&call.request, grant), &call.watched),
        }
    }

    /// The answer to a request that has its locks.
    fn granted(&self, call: &LockCall, grant: Grant, mut newest: Timestamp) -> LockResponse {
        if call.request.action == LockAction::Renew {
            // 0 would say that the watched keys were ignored.
            newest = newest.max(Timestamp(1));
        }
        self.log_lock_answer(call, granted_keys(&call.request, &grant), newest);
        done_response(&Grant { newest, ..grant }, self.locks.is_short_of_memory())
    }

    /// Continues the requests whose waits the table has ended.
    fn answer_ended_waits(&mut self) {
        self.log_lock_changes();
        loop {
            let ended = self.locks.take_ended();
            if ended.is_empty() {
                return;
            }
            for (id, is_granted) in ended {
                let Some(Parked { what, reply, .. }) = self.parked.take_queued(id) else {
                    continue;
                };
                match what {
                    // Without a lease, a successor may have confirmed the last holder's lock.
                    Queued::Locks(call) if is_granted && self.adjudication.is_deciding(self.ctx.now()) => {
                        self.apply_locks(call, reply)
                    }
                    Queued::Locks(_) => reply.waiting(Duration::ZERO),
                    Queued::Turn(lost) => self.refuse_after_wait(lost, is_granted, reply),
                }
            }
        }
    }

    /// Does what follows from the time, and from the votes that have ended.
    pub(super) fn advance_locks(&mut self, at: Instant) {
        if self.locks.is_empty() && self.parked.is_empty() {
            return;
        }
        if !self.locks.is_empty() && self.ctx.env.happens("adjudicator: locks lost") {
            self.locks.clear();
            self.log_locks_dropped();
        }
        self.update_locks();
        while let Some(overdue) = self.parked.take_overdue(at) {
            overdue.reply.waiting(Duration::ZERO);
        }
        let has_voted = |granted: &Granted| {
            !granted
                .open
                .iter()
                .any(|attempt| self.adjudication.is_open(attempt))
        };
        for Parked { what, reply, .. } in self.parked.take_granted(has_voted) {
            let newest = self.newest_write(&what.call, &what.grant).at;
            reply.done(self.granted(&what.call, what.grant, newest));
        }
        for overdue in self.parked.take_granted(|granted| granted.call.deadline <= at) {
            overdue.reply.waiting(Duration::ZERO);
        }
    }

    /// When [`Self::advance_locks`] has something to do.
    pub(super) fn locks_due(&self) -> Option<Instant> {
        let table = self.locks.next_due().map(|due| self.ctx.started + due);
        table.into_iter().chain(self.parked.next_deadline()).min()
    }

    /// R24: a key on which another session's lock holds up a commit.
    pub(super) fn locked_key(&mut self, commit: &CommitKeys<'_>) -> Option<Key> {
        if self.locks.is_empty() {
            return None;
        }
        self.update_locks();
        let locked = self.locks.locked_key(commit);
        self.log_lock_changes();
        locked
    }

    /// The decision to commit ends the locks of the commit's locker, and the turns of its keys.
    pub(super) fn end_locks_of_commit(&mut self, locker: Option<LockerId>, written: &[Key]) {
        if self.locks.is_empty() {
            return;
        }
        self.update_locks();
        self.locks.end_turns(written);
        if let Some(locker) = locker {
            self.locks.release_all(locker);
        }
        self.answer_ended_waits();
    }

    /// Refuses a commit when its turn has come, or immediately if it cannot take one. `run_time`:
    /// how long its next run should take.
    pub(super) fn refuse_in_turn(
        &mut self,
        lost: LostConflict,
        run_time: Duration,
        deadline: Option<Instant>,
        reply: ReplyTo,
    ) {
        self.update_locks();
        let has_time = deadline.is_none_or(|deadline| deadline >= Instant::now() + LEAST_TIME_FOR_TURN);
        if has_time
            && let Ok(_room) = self.ctx.parked.clone().try_acquire_owned()
            && let Some(id) = self.locks.join_turn(&lost.written, &lost.key, run_time)
        {
            // The request's keys share their memory with all of its values.
            let copy = |key: &Key| Key::from(key.as_ref());
            let what = Queued::Turn(LostConflict {
                written: lost.written.iter().map(copy).collect(),
                key: copy(&lost.key),
                with: lost.with,
            });
            self.parked.add_queued(id, Parked { what, reply, _room });
            self.answer_ended_waits();
        } else {
            reply.refused(self.conflict(lost.key, lost.with));
        }
    }

    /// Names the newest write of the transaction's keys, so that its next run begins after that.
    fn refuse_after_wait(&self, lost: LostConflict, has_turn: bool, reply: ReplyTo) {
        let write = |key: Key| Some((self.adjudication.recent().committed_at(&key)?, key));
        let writes = lost.written.into_iter().filter_map(write);
        let (with, key) = writes.fold((lost.with, lost.key), Ord::max);
        reply.refused(Refused {
            has_turn,
            ..self.conflict(key, with)
        });
    }

    fn conflict(&self, key: Key, with: Timestamp) -> Refused {
        let is_final = true;
        to_wire(&Refusal::Conflict { key, with, is_final }, &self.ctx.env.node)
    }

    /// R23a: the predecessor's locks are unknown, and their holders may still rely on them.
    /// `sole_since`: from when only the predecessor has answered holders, if that is known.
    pub(super) fn begin_grace(&mut self, sole_since: Option<Timestamp>) {
        self.update_locks();
        let now = self.ctx.now().earliest;
        let lease_left = self.adjudication.floor().since(now);
        let may_reclaim = sole_since.is_some_and(|since| now.since(since) > LOCK_LEASE);
        self.locks.begin_grace(lease_left + LOCK_CERTAIN_FOR, may_reclaim);
    }

    /// Takes over the locks that the previous owners of its keys have handed over.
    pub(super) fn resume_locks(&mut self, handed: &HandedOver) {
        self.update_locks();
        self.locks.begin_grace(handed.grace, false);
        for request in &handed.locks {
            self.locks.apply(request, |_| Timestamp::ZERO);
        }
        self.answer_ended_waits();
    }

    /// The owner stops: the requests that wait for locks have to find the next one.
    pub(super) fn drop_locks(&mut self) {
        for Parked { what, reply, .. } in self.parked.take_all_queued() {
            match what {
                Queued::Locks(_) => reply.locks_refused(wrong_epoch(None)),
                Queued::Turn(lost) => self.refuse_after_wait(lost, false, reply),
            }
        }
        for granted in self.parked.take_granted(|_| true) {
            granted.reply.locks_refused(wrong_epoch(None));
        }
        self.locks.clear();
        self.log_locks_dropped();
    }
}

/// The keys that a request has locked.
fn granted_keys<'a>(request: &'a LockerRequest, grant: &'a Grant) -> impl Iterator<Item = &'a Key> {
    let has_all = !matches!(request.action, LockAction::Take(LockWait::Never { .. }));
    let locks = request.locks.iter().enumerate();
    let taken = locks.filter(move |(position, _)| has_all || grant.taken.binary_search(position).is_ok());
    taken.map(|(_, lock)| &lock.key)
}
