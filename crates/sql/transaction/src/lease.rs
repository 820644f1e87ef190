//! Numbers for keys that are committed before their transaction: the rows of a bulk load, and the
//! blocks of a layer.
//!
//! Each number has a mark for the garbage collector, which is due when its lease expires. The
//! process renews the lease while the transaction is open. The commit deletes the mark, and so does
//! the collector together with the keys: only one of them can succeed.
//!
//! Before cluster version 5, a transaction cannot commit from a snapshot that has the mark. Its
//! lease outlasts it, and it writes [`keys::kept`] instead.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use meridian_sql_ir::catalog::{FIRST_AHEAD, keys};
use meridian_sql_ir::store::{Begin, Transaction};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};
use parking_lot::Mutex;

use crate::pipeline::persist;
use crate::{Resources, Transactions};

/// A lease that is not renewed: a day.
const FIXED_MICROS: i64 = 86_400_000_000;
/// Such a lease counts as expired an hour early, because of clock skew between processes.
const MARGIN_MICROS: i64 = 3_600_000_000;

/// The keys under its number become garbage when it is dropped, unless they may be published.
pub(crate) struct Lease {
    pub(crate) number: u32,
    pub(crate) is_renewed: bool,
    term_micros: i64,
    expires: AtomicI64,
    may_be_published: AtomicBool,
    leases: Arc<Leases>,
}

/// Those of one process.
#[derive(Default)]
pub(crate) struct Leases {
    open: Mutex<Vec<Weak<Lease>>>,
    /// Numbers whose keys are garbage, though their marks are not due yet.
    ended: Mutex<Vec<u32>>,
}

fn term_micros(resources: &Resources) -> i64 {
    i64::try_from(resources.thresholds.lease_ms.saturating_mul(1_000)).unwrap_or(i64::MAX)
}

fn mark_until(micros: i64) -> Bytes {
    micros.to_be_bytes().to_vec().into()
}

/// Fails unless the value of a mark is that of a lease.
pub(crate) fn check_mark(mark: Option<&Bytes>) -> SqlResult<()> {
    match mark.is_some_and(|mark| !mark.is_empty()) {
        true => Ok(()),
        false => Err(expired()),
    }
}

fn expired() -> SqlError {
    SqlError::new(
        state::OBJECT_NOT_IN_PREREQUISITE_STATE,
        "the rows of this transaction were deleted as abandoned",
    )
    .detail("Its server has not renewed their lease in time.")
    .hint("Run the transaction again.")
}

impl Lease {
    pub(crate) async fn take(shared: &Transactions, is_renewed: bool) -> SqlResult<Arc<Self>> {
        let resources = &shared.resources;
        let term = if is_renewed {
            term_micros(resources)
        } else {
            FIXED_MICROS
        };
        let expires = (resources.clock)().saturating_add(term);
        let take = |txn: Arc<dyn Transaction>| async move {
            let found = txn.get(vec![keys::next_ahead()], false).await?.pop().flatten();
            let known = found.and_then(|bytes| Some(u32::from_be_bytes(bytes.as_ref().try_into().ok()?)));
            let number = known.unwrap_or(FIRST_AHEAD);
            let next = number
                .checked_add(1)
                .ok_or_else(|| SqlError::new(state::PROGRAM_LIMIT_EXCEEDED, "no number for rows is left"))?;
            txn.put(keys::next_ahead(), next.to_be_bytes().to_vec().into())
                .await?;
            txn.put(keys::garbage(number), mark_until(expires)).await?;
            Ok((number, Vec::new()))
        };
        let lease = Arc::new(Self {
            number: persist(&*resources.store, take).await?,
            is_renewed,
            term_micros: term,
            expires: expires.into(),
            may_be_published: false.into(),
            leases: shared.leases.clone(),
        });
        if is_renewed {
            shared.leases.open.lock().push(Arc::downgrade(&lease));
        }
        Ok(lease)
    }

    /// Set before a commit, and cleared only if that is certainly refused.
    pub(crate) fn set_may_be_published(&self, may_be: bool) {
        self.may_be_published.store(may_be, Relaxed);
    }

    /// For a transaction that writes keys under this number. If the collector has removed the mark,
    /// it writes one that is due, or these keys would outlive a process that dies now. A lease with
    /// half of its term left costs no read.
    pub(crate) async fn keep_marked(&self, txn: &dyn Transaction, now: i64) -> SqlResult<()> {
        if !self.is_renewed || now < self.expires.load(Relaxed) - self.term_micros / 2 {
            return Ok(());
        }
        let mark = keys::garbage(self.number);
        match txn.get(vec![mark.clone()], false).await?.pop().flatten() {
            Some(_) => Ok(()),
            None => txn.put(mark, Bytes::new()).await,
        }
    }

    /// For a lease that is not renewed.
    pub(crate) fn check_time(&self, now: i64) -> SqlResult<()> {
        match now < self.expires.load(Relaxed) - MARGIN_MICROS {
            true => Ok(()),
            false => Err(expired()),
        }
    }

    async fn renew(&self, resources: &Resources) -> SqlResult<()> {
        let (expires, mark) = (
            (resources.clock)().saturating_add(term_micros(resources)),
            keys::garbage(self.number),
        );
        let txn = resources.store.begin(Begin::default()).await?;
        let found = txn.get(vec![mark.clone()], false).await?.pop().flatten();
        if check_mark(found.as_ref()).is_ok() {
            txn.put(mark, mark_until(expires)).await?;
        }
        match txn.commit().await {
            // The transaction has committed meanwhile, or the next call tries again.
            Err(error) if error.is_refusal() => Ok(()),
            committed => committed.map(|()| self.expires.store(expires, Relaxed)),
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if !*self.may_be_published.get_mut() {
            self.leases.ended.lock().push(self.number);
        }
    }
}

impl Leases {
    /// Renews the leases of which a fifth has passed, and ends the dropped ones.
    pub(crate) async fn keep(&self, resources: &Resources) -> SqlResult<()> {
        let open: Vec<Arc<Lease>> = {
            let mut open = self.open.lock();
            open.retain(|lease| lease.strong_count() > 0);
            open.iter().filter_map(Weak::upgrade).collect()
        };
        let due = (resources.clock)().saturating_add(term_micros(resources) / 5 * 4);
        let mut result = Ok(());
        for lease in open
            .into_iter()
            .filter(|lease| lease.expires.load(Relaxed) <= due)
        {
            result = result.and(lease.renew(resources).await);
        }
        result.and(self.end_dropped(resources).await)
    }

    /// Makes the marks of dropped leases due. If that fails, they are due when their time has come.
    pub(crate) async fn end_dropped(&self, resources: &Resources) -> SqlResult<()> {
        let ended = std::mem::take(&mut *self.ended.lock());
        for numbers in ended.chunks(resources.thresholds.chunk_keys()) {
            let txn = resources.store.begin(Begin::default()).await?;
            for number in numbers {
                txn.put(keys::garbage(*number), Bytes::new()).await?;
            }
            txn.commit().await?;
        }
        Ok(())
    }
}
