//! Warns the commits with a token of an online change that no catalog shows yet.
//!
//! ```text
//! change   writes the warning, outlasts the commits that may have missed it, takes the gates
//! token    holds its tables, reads the warning with its last snapshot, and only then takes gates
//! ```
//! The warning is one key of the database, with the time of its last renewal. It expires, so nobody
//! has to remove it after a crash. A missed warning can cause 40001, but nothing worse.

use std::pin::pin;

use futures::future::{Either, select};
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::records::{encode, load, try_commit};
use meridian_sql_ir::store::{Begin, Transaction};
use meridian_sql_transaction::logged;
use meridian_sql_types::SqlResult;
use meridian_types::{LockEntry, LockMode};

use crate::engine::Engine;

/// For how long a warning counts.
const TERM_MS: u64 = 30_000;
const RENEW_AFTER_MS: u64 = 5_000;
/// The time that a small commit is given from its last snapshot to its owners.
const COMMIT_MS: u64 = 500;

impl Engine {
    pub(super) async fn has_warning(&self, txn: &dyn Transaction) -> SqlResult<bool> {
        Ok(self.warning_age_ms(txn).await? < TERM_MS)
    }

    /// Keeps up the warning during `work`, which waits for the present writers.
    pub(in crate::engine) async fn warn_tokens_during<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            logged(self.renew_warning().await, "warn of an online change");
            if let Either::Left((done, _)) = select(work.as_mut(), self.store.sleep(RENEW_AFTER_MS)).await {
                return done;
            }
        }
    }

    /// For a change of this session that must not wait for open writers. Their locks do not tell
    /// which of them are committing, so it pauses if there are any.
    pub(in crate::engine) async fn warn_tokens(&self, session: u64) {
        let age_ms = logged(self.renew_warning().await, "warn of an online change");
        let Some(pause_ms) = age_ms.and_then(|age_ms| COMMIT_MS.checked_sub(age_ms)) else {
            return;
        };
        let is_writer =
            |entry: &LockEntry| entry.lock.mode == LockMode::RowExclusive && entry.locker.session != session;
        let entries = logged(self.store.locks().await, "list the open writers");
        if entries.is_none_or(|entries| entries.iter().any(is_writer)) {
            self.store.sleep(pause_ms).await;
        }
    }

    /// Returns the age that the warning has afterwards.
    async fn renew_warning(&self) -> SqlResult<u64> {
        let txn = self.store.begin(Begin::default()).await?;
        let age_ms = self.warning_age_ms(&*txn).await?;
        if age_ms < RENEW_AFTER_MS {
            txn.rollback().await;
            return Ok(age_ms);
        }
        let now = encode(&(self.clock)())?;
        txn.put(keys::change_warning(), now).await?;
        // The winner of a conflict has renewed it too.
        try_commit(&*txn).await.map(|_| 0)
    }

    async fn warning_age_ms(&self, txn: &dyn Transaction) -> SqlResult<u64> {
        let renewed: Option<i64> = load(txn, keys::change_warning()).await?;
        Ok(renewed.map_or(u64::MAX, |renewed| (self.clock)().abs_diff(renewed) / 1_000))
    }
}
