//! Shows in `pg_locks` that a session waits for the end of transactions, outside any lock's queue.
//!
//! The waiter holds a lock whose key names the awaited transaction. Nothing conflicts with that,
//! but every node sees it, and it ends with its statement or its process.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::{Locker, Store};
use meridian_sql_types::random::identifier;
use meridian_types::{Lock, LockEntry, LockMode, LockRequest, LockWait, LockerId};

use super::lock_on;

/// A session, and the number of one of its transactions.
type Awaited = (u64, u64);

const UNKNOWN_TIME: i64 = i64::MIN;

/// Shows a wait until it is dropped.
pub struct Outlasting {
    locker: Option<Arc<dyn Locker>>,
    began: i64,
    shown: BTreeSet<Awaited>,
}

impl Outlasting {
    /// For a wait of this session that has begun at this time, if that is known.
    pub fn new(store: &dyn Store, session: u64, began: Option<i64>) -> Self {
        let scope = identifier();
        Self {
            locker: store.locker(LockerId { session, scope }),
            began: began.unwrap_or(UNKNOWN_TIME),
            shown: BTreeSet::new(),
        }
    }

    /// Shows exactly these sessions and numbers of transactions. The wait is right without that, so
    /// a failure is only left to the next call.
    pub async fn show(&mut self, awaited: &BTreeSet<Awaited>) {
        let Some(locker) = &self.locker else { return };
        let began = self.began;
        let lock = |(session, number): &Awaited| marker([*session, *number, began.cast_unsigned()]);
        let ended = Vec::from_iter(self.shown.difference(awaited).map(lock));
        if !ended.is_empty() {
            self.shown.retain(|known| awaited.contains(known));
            locker.unlock(ended).await;
        }
        let request = LockRequest {
            locks: awaited.difference(&self.shown).map(lock).collect(),
            watched: Vec::new(),
            wait: LockWait::Briefly,
            is_firm: false,
        };
        if request.locks.is_empty() {
            return;
        }
        match locker.lock(request).await {
            Ok(_) => self.shown.clone_from(awaited),
            Err(error) => tracing::debug!(%error, "cannot show a wait for transactions in pg_locks"),
        }
    }
}

fn marker(fields: [u64; 3]) -> Lock {
    let mut key = keys::awaited_transactions();
    key.extend(fields.into_iter().flat_map(u64::to_be_bytes));
    lock_on(key.into(), LockMode::AccessShare)
}

/// The transaction for which the holder of a lock waits, and since when, if it is such a lock.
pub(super) fn awaited_by(entry: &LockEntry) -> Option<(Awaited, Option<i64>)> {
    let (_, key) = keys::split_database(&entry.lock.key.0);
    let fields = key.strip_prefix(&keys::awaited_transactions()[..])?;
    let (session, fields) = fields.split_first_chunk()?;
    let (number, began) = fields.split_first_chunk()?;
    let awaited = (u64::from_be_bytes(*session), u64::from_be_bytes(*number));
    let began = i64::from_be_bytes(*began.first_chunk()?);
    Some((awaited, (began != UNKNOWN_TIME).then_some(began)))
}
