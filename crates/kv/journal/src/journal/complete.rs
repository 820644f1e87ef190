//! The writer's operations: take a group from the queue, then complete or refuse it.

use std::time::Duration;

use meridian_protocol::events;
use meridian_rpc::KvError;
use meridian_rpc::internal::append_reply::Result as Reply;
use meridian_rpc::internal::{AppendReply, AppendReplyBatch};
use meridian_types::{LogBase, Position};

use super::{Decision, Journal, JournalState, PendingMessage, PendingReply, Phase, Work, undos_of};
use crate::wal::format::Body;
use crate::wal::{Location, LogEnd};

impl Journal {
    /// Takes the next group without waiting.
    pub fn next_work(&self) -> Work {
        self.take_group(&mut self.lock())
    }

    /// Takes the next group. Blocks this thread until there is one, for at most `timeout`.
    pub fn wait_for_work(&self, timeout: Duration) -> Work {
        let state = self.lock();
        let is_waiting = |state: &mut JournalState| {
            state.queue.is_empty() && !state.is_roll_due && state.phase == Phase::Serving
        };
        let waited = self.work.wait_timeout_while(state, timeout, is_waiting);
        let (mut state, _) = waited.unwrap_or_else(|poisoned| {
            let (mut state, timeout) = poisoned.into_inner();
            self.fail_after_panic(&mut state);
            (state, timeout)
        });
        self.take_group(&mut state)
    }

    /// Whether records wait for the writer.
    pub fn has_work(&self) -> bool {
        !self.lock().queue.is_empty()
    }

    /// Waits until the writer's task is woken.
    pub async fn woken(&self) {
        self.work_task.notified().await;
    }

    fn take_group(&self, state: &mut JournalState) -> Work {
        let mut group = Vec::new();
        let mut bytes = 0;
        while bytes < self.config.group_bytes
            && let Some(records) = state.queue.pop_front()
        {
            bytes += records.iter().map(Body::size).sum::<usize>();
            group.push(records);
        }
        match (group.is_empty(), &state.phase) {
            (false, _) => Work::Write(group),
            (true, Phase::Serving) if state.is_roll_due => Work::Roll,
            (true, Phase::Serving) => Work::Idle,
            (true, Phase::Closing | Phase::Diverged | Phase::Failed(_)) => Work::Close,
        }
    }

    /// Handles a group that is durable: makes its entries readable and sends its replies.
    pub fn complete(&self, messages: usize, records: Vec<Body>, locations: Vec<Location>) {
        let mut guard = self.lock();
        let state = &mut *guard;
        if matches!(state.phase, Phase::Failed(_)) {
            return;
        }
        assert_eq!(
            records.len(),
            locations.len(),
            "a record is acknowledged without having been written"
        );
        assert!(
            messages <= state.pending.len(),
            "a written message has no pending reply"
        );
        state.figures.groups += 1;
        state.figures.records += records.len() as u64;
        state.figures.written_bytes += locations.iter().map(|at| u64::from(at.len)).sum::<u64>();
        let done: Vec<PendingMessage> = state.pending.drain(..messages).collect();
        // Cuts are rare. Without one, the queued decisions need not be searched for each record.
        let has_cuts = queued(state).any(|decision| decision.undo.has_removed());
        if let Some((first, last)) = locations.first().zip(locations.last()) {
            assert!(
                (first.segment, u64::from(first.offset)) >= (state.end.segment, state.end.offset),
                "a group has overwritten acknowledged records"
            );
            state.end = LogEnd {
                segment: last.segment,
                offset: last.end(),
            };
        }
        for (record, location) in records.iter().zip(locations) {
            log_durable(record);
            place(state, record, location, has_cuts, self.config.segment_bytes);
        }
        for pending in done {
            for decision in &pending.decisions {
                self.on_durable(state, decision);
            }
            // Send under the lock, so that a later decision that needs no sync cannot be answered
            // first.
            match pending.answer {
                PendingReply::Append(slot, replies) => {
                    slot.send(Ok(AppendReplyBatch { replies }));
                }
                // The promise stays even if the candidate is gone.
                PendingReply::Fence(sender, response) => drop(sender.send(Ok(response))),
            }
        }
        let change = state.commits.unannounced.take();
        drop(guard);
        if let Some(change) = change {
            self.progress.note(change);
        }
    }

    /// Records where the log ends after the writer has tried to begin a new segment.
    pub fn complete_roll(&self, end: LogEnd) {
        let mut state = self.lock();
        state.end = end;
        state.is_roll_due = false;
    }

    /// Handles a durable decision.
    pub(super) fn on_durable(&self, state: &mut JournalState, decision: &Decision) {
        let tail_bytes = self.config.tail_bytes_of(state.streams.len());
        let (Some((epoch, matched)), Some(stream)) =
            (decision.matched, state.streams.get_mut(&decision.stream))
        else {
            return;
        };
        stream.log.on_persisted(epoch, matched);
        stream.persisted = (epoch, matched);
        stream.shrink_tail(tail_bytes);
        if self.learn_committed(decision.stream, stream) {
            state.commits.note(decision.stream);
        }
    }

    /// Handles a full disk: undoes and refuses all decisions since the last sync.
    pub fn refuse(&self, why: &str) {
        let mut guard = self.lock();
        let state = &mut *guard;
        tracing::warn!(node = %self.identity.node, why, messages = state.pending.len(), "appends refused");
        state.slots.was_disk_full = true;
        state.queue.clear();
        let refused: Vec<PendingMessage> = state.pending.drain(..).collect();
        self.refused.increment(refused.len() as u64);
        let mut answers = Vec::with_capacity(refused.len());
        for pending in refused.into_iter().rev() {
            for decision in pending.decisions.into_iter().rev() {
                if let Some(stream) = state.streams.get_mut(&decision.stream) {
                    stream.undo(decision.undo);
                }
            }
            answers.push(pending.answer);
        }
        // Under the lock and in order, as in `complete`.
        for answer in answers.into_iter().rev() {
            match answer {
                PendingReply::Append(slot, replies) => {
                    let replies = replies
                        .into_iter()
                        .map(|reply| refused_reply(reply, why))
                        .collect();
                    slot.send(Ok(AppendReplyBatch { replies }));
                }
                PendingReply::Fence(sender, _) => {
                    let retry_after = Duration::from_secs(1);
                    drop(sender.send(Err(KvError::overloaded(why.to_owned(), retry_after))));
                }
            }
        }
    }
}

fn queued(state: &JournalState) -> impl Iterator<Item = &Decision> {
    state.pending.iter().flat_map(|pending| &pending.decisions)
}

fn place(state: &mut JournalState, record: &Body, location: Location, has_cuts: bool, segment_bytes: u64) {
    let (id, entry) = match record {
        Body::Entry(id, entry) | Body::Compressed(id, entry) => (id, entry),
        other => return note_durable(state, other, location),
    };
    let Some(stream) = state.streams.get_mut(id) else {
        return;
    };
    if location.is_large(segment_bytes) {
        stream.large.note(entry);
    }
    let searched = if has_cuts { usize::MAX } else { 0 };
    let undos = undos_of(state.pending.iter_mut().take(searched), *id);
    stream.place(Position::new(entry.epoch, entry.lsn), location, undos);
}

/// Records durable facts other than entries.
fn note_durable(state: &mut JournalState, record: &Body, location: Location) {
    let id = match record {
        Body::Promise(id, ..) | Body::Rejoined(id) | Body::Base(id, _) => id,
        Body::Entry(..) | Body::Compressed(..) | Body::End(_) => return,
    };
    let Some(stream) = state.streams.get_mut(id) else {
        return;
    };
    match record {
        Body::Promise(_, epoch, owner) => stream.durable.on_promise(*epoch, owner.clone()),
        Body::Rejoined(_) => stream.durable.is_rebuilt = true,
        Body::Base(_, base) => {
            let undos = undos_of(state.pending.iter_mut(), *id);
            stream.on_base_durable(base.position, location, undos);
        }
        Body::Entry(..) | Body::Compressed(..) | Body::End(_) => {}
    }
}

fn log_durable(record: &Body) {
    match record {
        Body::Entry(stream, entry) | Body::Compressed(stream, entry) => tracing::trace!(
            target: events::TARGET, event = "persisted", stream = stream.0, epoch = entry.epoch, lsn = entry.lsn,
            timestamp = entry.timestamp
        ),
        Body::Promise(stream, epoch, _) => {
            tracing::trace!(target: events::TARGET, event = "promised", stream = stream.0, epoch = epoch.0);
        }
        Body::Base(stream, LogBase { position, .. }) => tracing::trace!(
            target: events::TARGET, event = "begun", stream = stream.0, epoch = position.epoch.0, lsn = position.lsn.0
        ),
        Body::Rejoined(_) | Body::End(_) => {}
    }
}

fn refused_reply(reply: AppendReply, why: &str) -> AppendReply {
    AppendReply {
        result: Some(Reply::Invalid(why.to_owned())),
        ..reply
    }
}
