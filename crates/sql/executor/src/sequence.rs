//! Sequences. Their values are taken outside of the transaction, so that writers do not conflict.
//!
//! A process hands out values from a block that it has reserved. `setval` and `ALTER SEQUENCE` in
//! any process invalidate all blocks, so each statement reads the version of its sequence.
//!
//! | module | purpose |
//! |---|---|
//! | `functions` | `nextval` and the other sequence functions, with their privileges |
//! | `position` | which values follow |
//! | `record` | the stored state |
//! | `block` | a run of reserved values |
//! | `blocks` | the blocks of this process, and when it reserves them |
//! | `demand` | the size of a block |
//! | `epochs` | whether a block is still valid |
//! | `gate` | the wait for an open ALTER SEQUENCE |
//! | `pending` | what an open transaction has created, restarted or altered |
//! | `transaction_ids` | `txid_current` |
//! | `large_object_ids` | the OIDs of large objects |

mod block;
mod blocks;
mod demand;
mod epochs;
mod functions;
mod gate;
pub(crate) mod large_object_ids;
mod pending;
mod position;
mod record;
pub(crate) mod transaction_ids;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;

use parking_lot::MutexGuard;

use self::block::Version;
pub use self::blocks::Sequences;
use self::blocks::{Next, Request};
use self::demand::MIN_BLOCK;
use self::epochs::Assumption;
pub(crate) use self::functions::FUNCTIONS;
use self::gate::{Gate, is_closed};
use self::pending::Pending;
pub use self::pending::PendingSequences;
use self::position::Position;
use self::record::{Record, dropped};
use super::ExecutionContext;
use meridian_sql_ir::catalog::Sequence;
use meridian_sql_types::{Context, Oid, SqlResult};

/// The values that a session has seen.
#[derive(Clone, Debug, Default)]
pub struct SequenceState {
    current: BTreeMap<Oid, i64>,
    last: Option<Oid>,
}

/// A statement remembers so many series of calls of `nextval`. For further calls, its next run
/// takes new values.
const MAX_SERIES: usize = 4_096;
/// A call may continue one of so many last series, because a row can use several sequences.
const OPEN_SERIES: usize = 16;

/// Calls of `nextval` or `setval` whose results follow each other in equal steps.
#[derive(Clone, Copy, Debug)]
pub struct SequenceCall {
    callee: Callee,
    first: i64,
    last: i64,
    step: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Callee {
    sequence: Oid,
    kind: CallKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum CallKind {
    /// `nextval` in this generation. After a restart, the sequence hands its results out again.
    Next(u32),
    /// The same in a generation that the transaction has begun.
    NextPending(u32),
    /// `setval` of the position that all use. It has taken effect, whatever generation follows.
    SetShared { is_called: bool },
    /// `setval` of the transaction's own position, which each run must set.
    SetPrivate,
}

/// What a statement has done with sequences.
#[derive(Debug, Default)]
pub struct SequenceCalls {
    /// The results of an earlier run of the statement.
    earlier: BTreeMap<Callee, VecDeque<SequenceCall>>,
    /// The calls of this run.
    pub made: Vec<SequenceCall>,
    versions: BTreeMap<Oid, Version>,
    assumption: Assumption,
    /// The largest batch of rows that may have needed a value each.
    rows: u64,
    /// The snapshot was taken for this statement, and reading it adds no check to the commit. So
    /// versions can come from it, which usually saves a call to the store.
    pub has_fresh_snapshot: bool,
    /// That snapshot has cached the epochs that an INSERT probably needs, so none is assumed.
    pub has_prefetched_epochs: bool,
}

impl SequenceCalls {
    /// For a statement that has made these calls in an earlier run.
    pub fn after(earlier: Vec<SequenceCall>) -> Self {
        let mut calls = Self::default();
        for call in earlier {
            calls.earlier.entry(call.callee).or_default().push_back(call);
        }
        calls
    }

    fn repeat(&mut self, callee: Callee) -> Option<i64> {
        let earlier = self.earlier.get_mut(&callee)?;
        let series = earlier.front_mut()?;
        let value = series.first;
        match value == series.last {
            true => drop(earlier.pop_front()),
            false => series.first += series.step,
        }
        Some(value)
    }

    /// An earlier result of `nextval` that the catalog's generation has not voided. It can be of a
    /// later generation, which was committed after the snapshot.
    fn repeat_next(&mut self, sequence: &Sequence) -> Option<Next> {
        let callee = |generation| Callee::new(sequence, CallKind::Next(generation));
        let mut valid = self.earlier.range(callee(sequence.generation)..=callee(u32::MAX));
        let generation = valid.find_map(|(known, series)| match known.kind {
            CallKind::Next(generation) if !series.is_empty() => Some(generation),
            _ => None,
        })?;
        Some(Next::Shared(self.repeat(callee(generation))?, generation))
    }

    /// Whether an earlier run has called `nextval` in a generation before the catalog's.
    fn has_older_results(&self, sequence: &Sequence) -> bool {
        let callee = |generation| Callee::new(sequence, CallKind::Next(generation));
        let mut older = self.earlier.range(callee(0)..callee(sequence.generation));
        older.next().is_some()
    }

    /// Moves such results to the catalog's generation, unless they precede that of the last
    /// `restart`. Other new options, such as a wider type, hand out no value again.
    fn carry_over(&mut self, sequence: &Sequence, restart: u32) {
        let callee = |generation| Callee::new(sequence, CallKind::Next(generation));
        let present = callee(sequence.generation);
        let valid = self.earlier.range(callee(restart).min(present)..=present);
        let valid = valid.flat_map(|(_, series)| series).copied().collect();
        self.earlier
            .retain(|known, _| !(callee(0)..present).contains(known));
        self.earlier.insert(present, valid);
    }

    /// Whether an earlier run has set this value, after those that this run has repeated. If not,
    /// the call overrides all that earlier runs have done with the sequence.
    fn repeats_set(&mut self, callee: Callee, value: i64, step: i64) -> bool {
        let mut passed = Vec::new();
        while let Some(earlier) = self.repeat(callee) {
            if earlier == value {
                for skipped in passed {
                    self.record(callee, skipped, step);
                }
                return true;
            }
            passed.push(earlier);
        }
        self.earlier.retain(|known, _| known.sequence != callee.sequence);
        false
    }

    /// The calls for the next run, which may reach a `setval` that this one has not.
    pub(crate) fn take(&mut self) -> Vec<SequenceCall> {
        let mut calls = std::mem::take(&mut self.made);
        calls.extend(
            self.earlier
                .values()
                .flatten()
                .filter(|call| call.sets_shared())
                .copied(),
        );
        calls
    }

    fn record(&mut self, callee: Callee, value: i64, step: i64) {
        let is_full = self.made.len() >= MAX_SERIES && !matches!(callee.kind, CallKind::SetShared { .. });
        let mut open = self.made.iter_mut().rev().take(OPEN_SERIES);
        match open.find(|series| series.callee == callee) {
            _ if is_full => {}
            Some(series) if series.last.checked_add(series.step) == Some(value) => series.last = value,
            _ => self.made.push(SequenceCall {
                callee,
                first: value,
                last: value,
                step,
            }),
        }
    }
}

impl SequenceCall {
    pub(crate) fn sets_shared(&self) -> bool {
        matches!(self.callee.kind, CallKind::SetShared { .. })
    }
}

impl Callee {
    fn new(sequence: &Sequence, kind: CallKind) -> Self {
        Self {
            sequence: sequence.oid,
            kind,
        }
    }
}

impl ExecutionContext {
    /// What the statement has done with sequences.
    pub fn sequence_calls(&self) -> MutexGuard<'_, SequenceCalls> {
        self.statement.sequence_calls.lock()
    }

    fn record_call(&self, callee: Callee, value: i64, step: i64) {
        let mut calls = self.sequence_calls();
        calls.record(callee, value, step);
        // A value that may be void must not let the transaction pass the gate.
        if matches!(calls.assumption, Assumption::None) {
            self.note_used_sequence(callee.sequence);
        }
    }

    fn note_used_sequence(&self, oid: Oid) {
        self.transaction.held.used_sequences.lock().insert(oid);
    }

    /// Announces a batch of rows that may each call `nextval`, so that one block has all values.
    pub(crate) fn expect_rows(&self, rows: usize) {
        let rows = rows as u64;
        if rows > MIN_BLOCK / 2 {
            let mut calls = self.sequence_calls();
            calls.rows = rows.max(calls.rows);
        }
    }

    /// `None`: another transaction has dropped the sequence.
    async fn sequence_position(&self, sequence: &Sequence) -> SqlResult<Option<Position>> {
        match self.transaction.pending_sequences.get(sequence) {
            Some(Pending::Private(position)) => Ok(Some(position)),
            _ => {
                self.session
                    .sequences
                    .position(&*self.session.store, sequence.oid)
                    .await
            }
        }
    }

    async fn nextval(&self, sequence: &Sequence, context: &Context) -> SqlResult<i64> {
        let mut callee = Callee::new(sequence, CallKind::NextPending(sequence.generation));
        let pending = self.transaction.pending_sequences.get(sequence);
        if self.is_repeated && pending.is_none() && self.sequence_calls().has_older_results(sequence) {
            let record = Box::pin(Record::read(&*self.session.store, sequence.oid)).await?;
            let restart = record.ok_or_else(|| dropped(sequence))?.restart;
            self.sequence_calls().carry_over(sequence, restart);
        }
        let earlier = match pending {
            // An earlier value may have come from a private position, which this run must reach.
            Some(Pending::Private(_) | Pending::Altered { may_go_back: true }) => None,
            Some(_) => {
                let value = self.sequence_calls().repeat(callee);
                value.map(|value| Next::Shared(value, sequence.generation))
            }
            None => self.sequence_calls().repeat_next(sequence),
        };
        let next = match (earlier, pending) {
            (Some(next), _) => next,
            (None, Some(Pending::Private(position))) => Next::Private(position.next(sequence)?),
            (None, _) => {
                let is_ordered = context.settings.is_on("meridian.ordered_sequences");
                let seen = self.sequence_version(sequence, is_ordered).await?;
                let rows = self.sequence_calls().rows;
                let request = Request {
                    seen,
                    pending,
                    is_ordered,
                    gate: Gate::Unknown,
                    rows,
                    now: self.now(),
                };
                let (blocks, store) = (&self.session.sequences, &self.session.store);
                let mut next = blocks.next(store, sequence, request).await;
                if next.as_ref().is_err_and(|error| is_closed(error, sequence)) {
                    next = Box::pin(self.next_after_gate(sequence, request, context)).await;
                }
                next?
            }
        };
        let value = match next {
            Next::Shared(value, generation) => {
                if pending.is_none() {
                    callee.kind = CallKind::Next(generation);
                }
                value
            }
            Next::Private(value) => {
                let pending = Pending::Private(Position::after(value));
                self.transaction.pending_sequences.insert(sequence, pending);
                value
            }
        };
        self.record_call(callee, value, sequence.increment);
        Ok(value)
    }

    async fn setval(&self, sequence: &Sequence, position: Position, context: &Context) -> SqlResult<()> {
        let Position { value, is_called } = position;
        let kind = match self.transaction.pending_sequences.get(sequence) {
            Some(_) => CallKind::SetPrivate,
            None => CallKind::SetShared { is_called },
        };
        let callee = Callee::new(sequence, kind);
        if kind == CallKind::SetPrivate {
            self.transaction
                .pending_sequences
                .insert(sequence, Pending::Private(position));
        } else if self
            .sequence_calls()
            .repeats_set(callee, value, sequence.increment)
        {
            // Setting it again would hand out twice what others have taken since the first run.
        } else if self.is_repeated {
            // The statement has ended for its client, so it must not move the sequence any more.
            self.transaction.has_diverged.store(true, Ordering::Relaxed);
        } else {
            let (blocks, store) = (&self.session.sequences, &*self.session.store);
            let mut set = blocks.set(store, sequence, position, Gate::Unknown).await;
            if set.as_ref().is_err_and(|error| is_closed(error, sequence)) {
                let (gate, _) = self.await_gate(sequence, context).await?;
                set = blocks.set(store, sequence, position, gate).await;
                self.leave_gate(sequence).await;
            }
            set?;
        }
        self.record_call(callee, value, sequence.increment);
        Ok(())
    }

    /// Lets a new generation continue where the old one stands. Returns a value that the sequence
    /// has certainly reached.
    pub async fn continue_sequence(&self, old: &Sequence, new: &Sequence) -> SqlResult<i64> {
        let (pending, reached) = match self.transaction.pending_sequences.get(old) {
            Some(Pending::Private(position)) => (Pending::Private(position), position.value),
            earlier => {
                let may_go_back = earlier == Some(Pending::Altered { may_go_back: true })
                    || (old.increment > 0) != (new.increment > 0)
                    || new.cycles && (old.cycles, old.min, old.max) != (true, new.min, new.max);
                let reached = self.session.sequences.flush(&*self.session.store, old).await?;
                (Pending::Altered { may_go_back }, reached)
            }
        };
        self.transaction.pending_sequences.insert(new, pending);
        Ok(reached)
    }
}
