//! Sequences. Their values are taken outside of the transaction, so that writers do not wait for
//! each other, and a process takes many at once, because each time costs a commit.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::Run;
use super::access::check_privilege;
use crate::catalog::{Object, Sequence, keys};
use crate::error::state;
use crate::expr::Env;
use crate::store::{Begin, Store};
use crate::{Datum, Oid, SqlError, SqlResult};

/// How many values a process takes at once.
const BLOCK: i64 = 64;
/// How often a process tries to take values if others do the same.
const ATTEMPTS: usize = 100;

/// The values that a process has taken.
#[derive(Debug, Default)]
pub struct Sequences {
    blocks: Mutex<HashMap<Oid, Arc<futures::lock::Mutex<Block>>>>,
}

#[derive(Debug, Default)]
struct Block {
    next: i64,
    left: i64,
}

/// The values that a session has seen.
#[derive(Clone, Debug, Default)]
pub struct SequenceState {
    current: BTreeMap<Oid, i64>,
    last: Option<Oid>,
}

impl Sequences {
    fn block(&self, oid: Oid) -> Arc<futures::lock::Mutex<Block>> {
        self.blocks
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(oid)
            .or_default()
            .clone()
    }

    async fn next(&self, store: &dyn Store, sequence: &Sequence) -> SqlResult<i64> {
        let block = self.block(sequence.oid);
        let mut block = block.lock().await;
        if block.left == 0 {
            *block = take(store, sequence).await?;
        }
        let value = block.next;
        block.left -= 1;
        block.next = value.saturating_add(sequence.increment);
        Ok(value)
    }

    /// Forgets the values that were taken for a sequence that does not exist.
    pub(crate) fn forget(&self, oid: Oid) {
        let mut blocks = self.blocks.lock().unwrap_or_else(PoisonError::into_inner);
        blocks.remove(&oid);
    }

    /// Prepares a new sequence. Its number may have belonged to one whose transaction did not
    /// commit.
    pub(crate) async fn clear(&self, store: &dyn Store, oid: Oid) -> SqlResult<()> {
        self.forget(oid);
        let txn = store.begin(Begin::default()).await?;
        let found = txn.get(vec![keys::sequence(oid)], false).await?;
        if found.iter().any(Option::is_some) {
            txn.delete(keys::sequence(oid)).await?;
            return txn.commit().await;
        }
        txn.rollback().await;
        Ok(())
    }

    /// The last value, and whether the next one follows it instead of being the same.
    async fn state(&self, store: &dyn Store, sequence: &Sequence) -> SqlResult<(i64, bool)> {
        let block = self.block(sequence.oid);
        let block = block.lock().await;
        if block.left > 0 {
            return Ok((block.next.saturating_sub(sequence.increment), true));
        }
        let txn = store.begin(Begin::default()).await?;
        let found = txn.get(vec![keys::sequence(sequence.oid)], false).await?;
        txn.rollback().await;
        let found = found.into_iter().next().flatten();
        found.map_or(Ok((sequence.start, false)), |bytes| read(&bytes))
    }

    /// Gives back the values that were taken and not used.
    pub(crate) async fn give_back(&self, store: &dyn Store, sequence: &Sequence) -> SqlResult<()> {
        let block = self.block(sequence.oid);
        let mut block = block.lock().await;
        if block.left == 0 {
            return Ok(());
        }
        let last = block.next.saturating_sub(sequence.increment);
        *block = Block::default();
        change(store, sequence.oid, |_| Ok(((last, true), ()))).await
    }

    /// Sets the last value. `is_called`: the next one follows it.
    pub(crate) async fn set(
        &self,
        store: &dyn Store,
        oid: Oid,
        value: i64,
        is_called: bool,
    ) -> SqlResult<()> {
        let block = self.block(oid);
        let mut block = block.lock().await;
        *block = Block::default();
        change(store, oid, |_| Ok(((value, is_called), ()))).await
    }
}

/// Takes the next values.
async fn take(store: &dyn Store, sequence: &Sequence) -> SqlResult<Block> {
    let step = sequence.increment;
    change(store, sequence.oid, |known| {
        let first = match known {
            None => sequence.start,
            Some((last, false)) => last,
            Some((last, true)) => match last
                .checked_add(step)
                .filter(|next| (sequence.min..=sequence.max).contains(next))
            {
                Some(next) => next,
                None if sequence.cycles => {
                    if step > 0 {
                        sequence.min
                    } else {
                        sequence.max
                    }
                }
                None => {
                    let (which, value) = if step > 0 {
                        ("maximum", sequence.max)
                    } else {
                        ("minimum", sequence.min)
                    };
                    let what = format!(
                        "nextval: reached {which} value of sequence \"{}\" ({value})",
                        sequence.name
                    );
                    return Err(SqlError::new("2200H", what));
                }
            },
        };
        let end = if step > 0 { sequence.max } else { sequence.min };
        let possible = (i128::from(end) - i128::from(first)) / i128::from(step) + 1;
        let count = i64::try_from(possible)
            .unwrap_or(i64::MAX)
            .min(BLOCK.max(sequence.cache))
            .max(1);
        let last = first + (count - 1) * step;
        Ok((
            (last, true),
            Block {
                next: first,
                left: count,
            },
        ))
    })
    .await
}

/// Changes the stored state of a sequence in a transaction of its own.
async fn change<T>(
    store: &dyn Store,
    oid: Oid,
    change: impl Fn(Option<(i64, bool)>) -> SqlResult<((i64, bool), T)> + Send + Sync,
) -> SqlResult<T>
where
    T: Send,
{
    let key = keys::sequence(oid);
    let mut attempt = 0;
    loop {
        attempt += 1;
        let txn = store.begin(Begin::default()).await?;
        let found = txn.get(vec![key.clone()], false).await?;
        let known = found
            .into_iter()
            .next()
            .flatten()
            .map(|bytes| read(&bytes))
            .transpose()?;
        let (value, result) = match change(known) {
            Ok(changed) => changed,
            Err(error) => {
                txn.rollback().await;
                return Err(error);
            }
        };
        txn.put(key.clone(), write(value)).await?;
        match txn.commit().await {
            Ok(()) => return Ok(result),
            Err(error) if error.code == state::SERIALIZATION_FAILURE && attempt < ATTEMPTS => {}
            Err(error) => return Err(error),
        }
    }
}

fn write((value, is_called): (i64, bool)) -> Bytes {
    let mut bytes = BytesMut::with_capacity(9);
    bytes.put_i64(value);
    bytes.put_u8(is_called.into());
    bytes.freeze()
}

fn read(mut bytes: &[u8]) -> SqlResult<(i64, bool)> {
    if bytes.len() != 9 {
        return Err(SqlError::internal(
            "the stored value of a sequence has the wrong length",
        ));
    }
    let value = bytes.get_i64();
    Ok((value, bytes.get_u8() != 0))
}

impl Run {
    /// nextval, currval, setval and lastval.
    pub(crate) async fn sequence_function(&self, name: &str, args: &[Datum], env: &Env) -> SqlResult<Datum> {
        if args.iter().any(Datum::is_null) {
            return Ok(Datum::Null);
        }
        let state = |change: &dyn Fn(&mut SequenceState) -> Option<i64>| {
            change(&mut self.sequence_state.lock().unwrap_or_else(PoisonError::into_inner))
        };
        if name == "lastval" {
            let last = state(&|state| state.last.and_then(|oid| state.current.get(&oid).copied()));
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
        check_privilege(name, object, env)?;
        let value = match name {
            "pg_sequence_last_value" | "sequence_value" | "sequence_is_called" => {
                let (value, is_called) = self.sequences.state(&*self.store, sequence).await?;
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
                // Setting it again would hand out twice what others have taken since the first run.
                if !self.has_set_sequences {
                    self.sequences.set(&*self.store, oid, value, is_called).await?;
                }
                if !is_called {
                    return Ok(Datum::Int8(value));
                }
                value
            }
            _ => {
                // A transaction that runs again gets the same values.
                let known = self
                    .taken
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .0
                    .pop_front();
                let value = match known {
                    Some(known) => known,
                    None => self.sequences.next(&*self.store, sequence).await?,
                };
                self.taken
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .1
                    .push(value);
                value
            }
        };
        state(&|state| {
            state.last = Some(oid);
            state.current.insert(oid, value)
        });
        Ok(Datum::Int8(value))
    }
}
