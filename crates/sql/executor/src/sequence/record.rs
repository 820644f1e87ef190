//! The stored state of a committed sequence, and the transactions that change it.
//!
//! | key | value | written by |
//! |---|---|---|
//! | position | the last reserved value | `nextval`, `setval` |
//! | epoch | how often the position was set, the last applied restart, a used value | the same |
//! | restart | a generation of the descriptor, and its first position | `RESTART`, at its commit |
//!
//! Invariant: a client's transaction does not write the first two keys of a committed sequence. It
//! would conflict with its own calls of `nextval`.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};

use super::gate::{Gate, is_closed};
use super::position::{Position, damaged};
use super::transaction_ids;
use meridian_sql_ir::catalog::{Object, Sequence, decode_descriptor, keys};
use meridian_sql_ir::store::{Begin, CommitOptions, Locker, Store, Transaction};
use meridian_sql_types::error::Refusal;
use meridian_sql_types::{Oid, SqlError, SqlResult, random};
use meridian_types::{Lock, LockMode, LockOutcome, LockRequest, LockWait, LockerId};

/// A sequence as one snapshot has it.
pub(super) struct Record {
    pub(super) sequence: Sequence,
    pub(super) position: Position,
    /// Grows with every `setval` and restart. Blocks of earlier epochs are void.
    pub(super) epoch: u64,
    /// The generation of the last restart that `position` includes.
    pub(super) restart: u32,
    /// The sequence has certainly come this far. The values from here to `position` may be unused.
    pub(super) reached: i64,
}

impl Record {
    fn keys(oid: Oid) -> Vec<Bytes> {
        vec![
            keys::descriptor(oid),
            keys::sequence(oid),
            keys::sequence_epoch(oid),
            keys::sequence_restart(oid),
        ]
    }

    /// `None`: the sequence was dropped.
    fn decode(oid: Oid, values: &[Option<Bytes>]) -> SqlResult<Option<Self>> {
        let [descriptor, position, epoch, restart, ..] = values else {
            return Ok(None);
        };
        let object = descriptor.as_deref().map(decode_descriptor);
        let sequence = match object.transpose()? {
            Some(Object::Sequence(sequence)) => sequence,
            None if oid == transaction_ids::COUNTER => transaction_ids::counter(),
            None if oid == super::large_object_ids::COUNTER => super::large_object_ids::counter(),
            _ => return Ok(None),
        };
        let position = match position.as_deref() {
            Some(mut bytes) => Position::decode(&mut bytes)?,
            None => Position::before(sequence.start),
        };
        let mut record = Self {
            sequence,
            position,
            epoch: 0,
            restart: 0,
            reached: position.value,
        };
        if let Some(mut bytes) = epoch.as_deref() {
            record.epoch = bytes.try_get_u64().map_err(damaged)?;
            record.restart = bytes.try_get_u32().map_err(damaged)?;
            record.reached = bytes.try_get_i64().map_err(damaged)?;
        }
        if let Some(mut bytes) = restart.as_deref() {
            let generation = bytes.try_get_u32().map_err(damaged)?;
            if generation != record.restart {
                record.restart = generation;
                record.set(Position::decode(&mut bytes)?);
            }
        }
        Ok(Some(record))
    }

    /// The latest state.
    pub(super) async fn read(store: &dyn Store, oid: Oid) -> SqlResult<Option<Self>> {
        if let Some(found) = store.read(Self::keys(oid), None).await? {
            return Self::decode(oid, &found.values);
        }
        Self::read_after(store, oid, None).await
    }

    /// The same, with the commits up to a timestamp, which may lie in the future.
    pub(super) async fn read_after(
        store: &dyn Store,
        oid: Oid,
        min_start: Option<u64>,
    ) -> SqlResult<Option<Self>> {
        let begin = Begin {
            min_start,
            ..Begin::default()
        };
        let txn = store.begin(begin).await?;
        let values = txn.get(Self::keys(oid), false).await?;
        txn.rollback().await;
        Self::decode(oid, &values)
    }

    /// Changes the latest state in a transaction of its own. After a conflict it queues for a lock
    /// and retries, or a process near the owner of the keys would starve the others.
    pub(super) async fn change<T: Send>(
        store: &dyn Store,
        sequence: &Sequence,
        gate: Gate,
        change: impl Fn(&mut Self) -> SqlResult<T> + Send + Sync,
    ) -> SqlResult<T> {
        let (mut begin, mut locker) = (Begin::default(), None::<Arc<dyn Locker>>);
        loop {
            let txn = store.begin(begin).await?;
            let mut checked = Self::keys(sequence.oid);
            checked.extend((gate == Gate::Unknown).then(|| keys::sequence_gate(sequence.oid)));
            let values = txn.get(checked, true).await?;
            let mut record = Self::decode(sequence.oid, &values)?.ok_or_else(|| dropped(sequence))?;
            let result = change(&mut record)?;
            record.write(&*txn).await?;
            if let Some(validation) = txn.validation() {
                validation.set_commit_options(CommitOptions {
                    locker: locker.clone(),
                    fails_if_locked: true,
                    ..CommitOptions::default()
                });
            }
            // The commit ends the lock.
            let refused = match txn.commit().await {
                Ok(()) => return Ok(result),
                Err(error) if error.is_refusal() && !is_closed(&error, sequence) => error,
                Err(error) => return Err(error),
            };
            let retry = Begin::after(&refused);
            begin.min_start = begin.min_start.max(retry.min_start);
            // The first refusal is followed by a wait for the lock.
            begin.backs_off = retry.backs_off && locker.is_some();
            if locker.is_none() || matches!(refused.refusal(), Some(Refusal::Locked(_))) {
                let session = random::identifier().max(1);
                locker = store.locker(LockerId { session, scope: 0 });
                if let Some(locker) = &locker {
                    begin.min_start = begin.min_start.max(queue(&**locker, sequence.oid).await?);
                }
            }
        }
    }

    async fn write(&self, txn: &dyn Transaction) -> SqlResult<()> {
        let oid = self.sequence.oid;
        let mut epoch = Vec::with_capacity(20);
        epoch.put_u64(self.epoch);
        epoch.put_u32(self.restart);
        epoch.put_i64(self.reached);
        txn.put(keys::sequence(oid), self.position.encode().into())
            .await?;
        txn.put(keys::sequence_epoch(oid), epoch.into()).await
    }

    /// Begins a new epoch at this position.
    pub(super) fn set(&mut self, position: Position) {
        self.position = position;
        self.reached = position.value;
        self.epoch += 1;
    }
}

/// Waits for the lock on the position of a sequence. Returns the time of its last change, if known.
async fn queue(locker: &dyn Locker, oid: Oid) -> SqlResult<Option<u64>> {
    let request = LockRequest {
        locks: vec![Lock {
            key: keys::sequence(oid).into(),
            mode: LockMode::ForNoKeyUpdate,
        }],
        watched: Vec::new(),
        wait: LockWait::Together,
        is_firm: false,
    };
    Ok(match locker.lock(request).await? {
        LockOutcome::Granted(grant) => Some(grant.newest.0),
        LockOutcome::Deadlock { .. } | LockOutcome::Unsupported => None,
    })
}

/// The epoch in the value of its key. A restart that is not applied yet shows in the generation of
/// the descriptor instead.
pub(super) fn decode_epoch(stored: Option<&[u8]>) -> SqlResult<u64> {
    match stored {
        Some(mut bytes) => bytes.try_get_u64().map_err(damaged),
        None => Ok(0),
    }
}

/// Stores the position of a sequence that this transaction has created or restarted.
pub(super) async fn publish(
    txn: &dyn Transaction,
    sequence: &Sequence,
    position: Position,
    is_new: bool,
) -> SqlResult<()> {
    if is_new {
        return txn
            .put(keys::sequence(sequence.oid), position.encode().into())
            .await;
    }
    let restart = [sequence.generation.to_be_bytes().to_vec(), position.encode()].concat();
    txn.put(keys::sequence_restart(sequence.oid), restart.into())
        .await
}

/// Deletes the state of sequences whose descriptors are gone.
pub(super) async fn delete(store: &dyn Store, dropped: &[Oid]) -> SqlResult<()> {
    let txn = store.begin(Begin::default()).await?;
    for oid in dropped {
        txn.delete(keys::sequence(*oid)).await?;
        txn.delete(keys::sequence_epoch(*oid)).await?;
        txn.delete(keys::sequence_restart(*oid)).await?;
    }
    txn.commit().await
}

/// The error for a sequence that only an older snapshot still has.
pub(super) fn dropped(sequence: &Sequence) -> SqlError {
    Refusal::Outdated.error().detail(format!(
        "Another transaction has dropped the sequence \"{}\".",
        sequence.name
    ))
}
