//! Claims and checkpoints of the jobs that one node at a time runs: index builds and subscriptions.
//!
//! A runner takes a vacant job with its first checkpoint. Every checkpoint writes the job's record,
//! so two runners conflict there, and the loser then finds the winner's number.

use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_types::SqlResult;
use meridian_sql_types::random::identifier;
use serde::Serialize;

use super::{Claim, Liveness, Stamp};
use crate::records::encode;
use crate::store::Transaction;

/// A runner without a checkpoint for so long has stalled, and loses its job though its node lives.
const STALL_MICROS: i64 = 120_000_000;

/// The stored record of a job, which names its runner.
pub trait JobRecord: Serialize {
    /// Until when no other runner may take the job.
    fn stamp(&self) -> Stamp;
    /// Names the runner, and a new term of its claim.
    fn assign(&mut self, runner: u64, stamp: Stamp);
}

/// Whether any runner may take the job.
pub async fn is_vacant(txn: &dyn Transaction, record: &impl JobRecord, now: i64) -> SqlResult<bool> {
    let stamp = record.stamp();
    Ok(stamp.until <= now && stamp.expiry(txn, Runner::TERM_MICROS).await? <= now)
}

/// One attempt of this node to run a job.
pub struct Runner {
    /// Its random name in the job's record. Never 0, which stands for no runner.
    pub number: u64,
    /// What keeps the job between two checkpoints.
    pub claim: Claim,
}

impl Runner {
    /// The term of a runner's claim. Each checkpoint begins a new one.
    pub const TERM_MICROS: i64 = 10_000_000;

    /// `txn` must have read, as for [`Liveness::claim`].
    pub fn new(liveness: &Arc<Liveness>, txn: &dyn Transaction) -> Self {
        Self {
            number: identifier().max(1),
            claim: liveness.claim(txn, Self::TERM_MICROS),
        }
    }

    /// Writes the record of a job that `txn` has found vacant, or this runner's.
    pub async fn checkpoint(
        &self,
        txn: &dyn Transaction,
        key: Bytes,
        record: &mut impl JobRecord,
    ) -> SqlResult<()> {
        let now = (self.claim.liveness.clock)();
        let stamp = Stamp {
            until: now.saturating_add(Self::TERM_MICROS),
            id: self.claim.stamp.id,
        };
        record.assign(self.number, stamp);
        self.stall_at(now.saturating_add(STALL_MICROS));
        txn.put(key, encode(&*record)?).await
    }

    /// Keeps the job until the next checkpoint, however late: another runner would only wait too.
    pub fn note_waiting(&self) {
        self.stall_at(i64::MAX);
    }

    fn stall_at(&self, time: i64) {
        if let Some(held) = self.claim.liveness.state.lock().held.get_mut(&self.claim.number) {
            held.stalls_at = time;
        }
    }
}
