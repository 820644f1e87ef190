//! Sequences. Their values are taken outside of the transaction, so that writers do not conflict.
//!
//! A process hands out values from a block that it has reserved. `setval` and `ALTER SEQUENCE` in
//! any process make all blocks void, so each statement first reads the version of its sequence.
//!
//! | module | purpose |
//! |---|---|
//! | `position` | which values follow |
//! | `record` | the stored state |
//! | `blocks` | the values that this process has reserved |
//! | `pending` | what an open transaction has created, restarted or altered |

mod blocks;
mod pending;
mod position;
mod record;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{MutexGuard, PoisonError};

pub use self::blocks::Sequences;
use self::blocks::{Next, Version};
use self::pending::Pending;
pub use self::pending::PendingSequences;
use self::position::Position;
use self::record::{Record, dropped};
use super::Run;
use super::access::{check_privilege, may_read_sequence};
use meridian_sql_ir::catalog::{Object, Sequence};
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::Env;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

/// The values that a session has seen.
#[derive(Clone, Debug, Default)]
pub struct SequenceState {
    current: BTreeMap<Oid, i64>,
    last: Option<Oid>,
}

/// A call of `nextval` or `setval`, with its result.
#[derive(Clone, Copy, Debug)]
pub struct SequenceCall(Callee, i64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Callee {
    sequence: Oid,
    generation: u32,
    is_setval: bool,
}

/// What a statement has done with sequences.
#[derive(Debug, Default)]
pub struct SequenceCalls {
    /// The results of an earlier run of the statement. They count as long as the sequence has the
    /// same generation: after a restart, it would hand them out again.
    earlier: BTreeMap<Callee, VecDeque<i64>>,
    /// The calls of this run.
    pub(crate) made: Vec<SequenceCall>,
    versions: BTreeMap<Oid, Version>,
    /// The snapshot was taken for this statement, and reading it adds no check to the commit. So
    /// versions can come from it, which usually saves a call to the store.
    pub(crate) has_fresh_snapshot: bool,
}

impl SequenceCalls {
    /// For a statement that has made these calls in an earlier run.
    pub(crate) fn after(earlier: Vec<SequenceCall>) -> Self {
        let mut calls = Self::default();
        for SequenceCall(callee, value) in earlier {
            calls.earlier.entry(callee).or_default().push_back(value);
        }
        calls
    }

    fn repeat(&mut self, callee: Callee) -> Option<i64> {
        self.earlier.get_mut(&callee)?.pop_front()
    }
}

impl Callee {
    fn new(sequence: &Sequence, is_setval: bool) -> Self {
        Self {
            sequence: sequence.oid,
            generation: sequence.generation,
            is_setval,
        }
    }
}

impl Run {
    pub(crate) fn sequence_calls(&self) -> MutexGuard<'_, SequenceCalls> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The version of a sequence at some moment since the statement began.
    async fn sequence_version(&self, sequence: &Sequence) -> SqlResult<Version> {
        let (known, has_fresh_snapshot) = {
            let calls = self.sequence_calls();
            (
                calls.versions.get(&sequence.oid).copied(),
                calls.has_fresh_snapshot,
            )
        };
        let version = match known {
            Some(known) => return Ok(known),
            None if has_fresh_snapshot => Version {
                generation: sequence.generation,
                epoch: record::epoch(&*self.txn, sequence.oid).await?,
            },
            None => {
                let record = Record::read(&*self.store, sequence.oid).await?;
                record.ok_or_else(|| dropped(sequence))?.version()
            }
        };
        self.sequence_calls().versions.insert(sequence.oid, version);
        Ok(version)
    }

    /// `None`: another transaction has dropped the sequence.
    async fn sequence_position(&self, sequence: &Sequence) -> SqlResult<Option<Position>> {
        match self.pending_sequences.get(sequence) {
            Some(Pending::Private(position)) => Ok(Some(position)),
            _ => self.sequences.position(&*self.store, sequence.oid).await,
        }
    }

    async fn nextval(&self, sequence: &Sequence) -> SqlResult<i64> {
        let callee = Callee::new(sequence, false);
        let pending = self.pending_sequences.get(sequence);
        let earlier = match pending {
            // An earlier value may have come from a private position, which this run must reach.
            Some(Pending::Private(_) | Pending::Altered { may_go_back: true }) => None,
            _ => self.sequence_calls().repeat(callee),
        };
        let next = match (earlier, pending) {
            (Some(value), _) => Next::Shared(value),
            (None, Some(Pending::Private(position))) => Next::Private(position.next(sequence)?),
            (None, _) => {
                let seen = self.sequence_version(sequence).await?;
                self.sequences.next(&*self.store, sequence, seen, pending).await?
            }
        };
        let value = match next {
            Next::Shared(value) => value,
            Next::Private(value) => {
                let pending = Pending::Private(Position::after(value));
                self.pending_sequences.insert(sequence, pending);
                value
            }
        };
        self.sequence_calls().made.push(SequenceCall(callee, value));
        Ok(value)
    }

    async fn setval(&self, sequence: &Sequence, position: Position) -> SqlResult<()> {
        let callee = Callee::new(sequence, true);
        let is_repeated = self.sequence_calls().repeat(callee).is_some();
        if self.pending_sequences.get(sequence).is_some() {
            self.pending_sequences
                .insert(sequence, Pending::Private(position));
        } else if !is_repeated {
            // Setting it again would hand out twice what others have taken since the first run.
            self.sequences.set(&*self.store, sequence, position).await?;
        }
        self.sequence_calls()
            .made
            .push(SequenceCall(callee, position.value));
        Ok(())
    }

    /// Lets a new generation continue where the old one stands. Returns a value that the sequence
    /// has certainly reached.
    pub(crate) async fn continue_sequence(&self, old: &Sequence, new: &Sequence) -> SqlResult<i64> {
        let (pending, reached) = match self.pending_sequences.get(old) {
            Some(Pending::Private(position)) => (Pending::Private(position), position.value),
            earlier => {
                let may_go_back = earlier == Some(Pending::Altered { may_go_back: true })
                    || (old.increment > 0) != (new.increment > 0)
                    || new.cycles && (old.cycles, old.min, old.max) != (true, new.min, new.max);
                let reached = self.sequences.flush(&*self.store, old).await?;
                (Pending::Altered { may_go_back }, reached)
            }
        };
        self.pending_sequences.insert(new, pending);
        Ok(reached)
    }

    /// nextval, currval, setval and lastval.
    pub(crate) async fn sequence_function(&self, name: &str, args: &[Datum], env: &Env) -> SqlResult<Datum> {
        if args.iter().any(Datum::is_null) {
            return Ok(Datum::Null);
        }
        let state = |change: &dyn Fn(&mut SequenceState) -> Option<i64>| {
            change(&mut self.sequence_state.lock().unwrap_or_else(PoisonError::into_inner))
        };
        if name == "lastval" {
            let oid = self
                .sequence_state
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .last;
            let object = oid.and_then(|oid| env.catalog.object(oid));
            check_privilege(name, object.map(|object| &**object), env)?;
            let last = state(&|state| state.current.get(&oid?).copied());
            return last.map(Datum::Int8).ok_or_else(|| {
                let what = "lastval is not yet defined in this session";
                SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
            });
        }
        let oid = match args.first() {
            Some(Datum::Oid(oid)) => *oid,
            _ => return Err(SqlError::internal("a sequence is named by its number")),
        };
        let object = env.catalog.object(oid).map(|object| &**object);
        let Some(Object::Sequence(sequence)) = object else {
            let name = object.map_or_else(|| oid.to_string(), |object| object.name().to_owned());
            return Err(SqlError::new(
                state::WRONG_OBJECT_TYPE,
                format!("\"{name}\" is not a sequence"),
            ));
        };
        if name == "sequence_listed_value" {
            let position = match may_read_sequence(object, env) {
                true => self.sequence_position(sequence).await?,
                false => None,
            };
            let position = position.filter(|position| position.is_called);
            return Ok(position.map_or(Datum::Null, |position| Datum::Int8(position.value)));
        }
        check_privilege(name, object, env)?;
        let value = match name {
            "pg_sequence_last_value" | "sequence_value" | "sequence_is_called" => {
                let position = self.sequence_position(sequence).await?;
                let Position { value, is_called } = position.ok_or_else(|| dropped(sequence))?;
                return Ok(match name {
                    "sequence_value" => Datum::Int8(value),
                    "sequence_is_called" => Datum::Int8(is_called.into()),
                    _ if is_called => Datum::Int8(value),
                    _ => Datum::Null,
                });
            }
            "currval" => {
                let current = state(&|state| state.current.get(&oid).copied());
                return current.map(Datum::Int8).ok_or_else(|| {
                    let what = format!(
                        "currval of sequence \"{}\" is not yet defined in this session",
                        sequence.name
                    );
                    SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
                });
            }
            "setval" => {
                let value = args.get(1).and_then(Datum::as_int).unwrap_or(sequence.start);
                if !(sequence.min..=sequence.max).contains(&value) {
                    let what = format!(
                        "setval: value {value} is out of bounds for sequence \"{}\" ({}..{})",
                        sequence.name, sequence.min, sequence.max
                    );
                    return Err(SqlError::new(state::NUMERIC_VALUE_OUT_OF_RANGE, what));
                }
                let is_called = args.get(2).and_then(Datum::as_bool).unwrap_or(true);
                self.setval(sequence, Position { value, is_called }).await?;
                if !is_called {
                    return Ok(Datum::Int8(value));
                }
                value
            }
            _ => self.nextval(sequence).await?,
        };
        state(&|state| {
            state.last = Some(oid);
            state.current.insert(oid, value)
        });
        Ok(Datum::Int8(value))
    }
}
