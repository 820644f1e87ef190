//! Numbers for keys that are committed before their transaction: the rows of a bulk load, and the
//! blocks of a layer.
//!
//! Each number has a mark for the garbage collector, which is a [`Claim`] of the node while the
//! transaction is open. The commit deletes the mark, and so does the collector together with the
//! keys: only one of them can succeed.
//!
//! An *exclusive* lease is on an id that the transaction has chosen already. Another one may take
//! the same index id later, so its holder acts only while the mark has its own stamp.
//!
//! Before cluster version 5, a transaction cannot commit from a snapshot that has the mark. Its
//! lease outlasts it, and it writes [`keys::kept`] instead.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use meridian_sql_ir::catalog::{FIRST_AHEAD, keys};
use meridian_sql_ir::liveness::{Claim, OldRecord, Stamp};
use meridian_sql_ir::store::{Begin, Transaction};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};
use parking_lot::Mutex;

use crate::before_layers::FIXED_MICROS;
use crate::pipeline::persist;
use crate::{Resources, Transactions};

/// The keys under its number become garbage when it is dropped, unless they may be published.
pub(crate) struct Lease {
    pub(crate) number: u32,
    pub(crate) mark: Bytes,
    /// The value of the mark, if the lease is exclusive.
    pub(crate) exclusive_stamp: Option<Bytes>,
    pub(crate) is_renewed: bool,
    term_micros: i64,
    /// The end of the first term.
    pub(crate) until: i64,
    claim: Option<Claim>,
    may_be_published: AtomicBool,
    leases: Arc<Leases>,
}

/// Those of one process.
#[derive(Default)]
pub(crate) struct Leases {
    /// Marks that are not due yet though their keys are garbage, with their exclusive stamps.
    ended: Mutex<Vec<(Bytes, Option<Bytes>)>>,
}

/// Fails unless the value of a mark is that of a lease.
pub(crate) fn check_mark(mark: Option<&Bytes>) -> SqlResult<()> {
    match mark.is_some_and(|mark| !mark.is_empty()) {
        true => Ok(()),
        false => Err(expired()),
    }
}

pub(crate) fn expired() -> SqlError {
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
        let term_micros = resources.thresholds.lease_micros();
        let take = |txn: Arc<dyn Transaction>| async move {
            let found = txn.get(vec![keys::next_ahead()], false).await?.pop().flatten();
            let known = found.and_then(|bytes| Some(u32::from_be_bytes(bytes.as_ref().try_into().ok()?)));
            let number = known.unwrap_or(FIRST_AHEAD);
            let next = number
                .checked_add(1)
                .ok_or_else(|| SqlError::over_limit("no number for rows is left"))?;
            txn.put(keys::next_ahead(), next.to_be_bytes().to_vec().into())
                .await?;
            let claim = is_renewed.then(|| resources.liveness.claim(&*txn, term_micros));
            let fixed = Stamp {
                until: (resources.clock)().saturating_add(FIXED_MICROS),
                id: None,
            };
            let stamp = claim.as_ref().map_or(fixed, |claim| claim.stamp);
            txn.put(keys::garbage(number), stamp.encode()).await?;
            Ok(((number, stamp.until, claim), Vec::new()))
        };
        let (number, until, claim) = persist(&*resources.store, take).await?;
        let mark = OldRecord::new(&resources.store, keys::garbage(number));
        Ok(Arc::new(Self {
            number,
            mark: keys::garbage(number),
            exclusive_stamp: None,
            is_renewed,
            term_micros,
            until,
            claim: claim.map(|claim| claim.or_renewing(mark)),
            may_be_published: false.into(),
            leases: shared.leases.clone(),
        }))
    }

    /// An exclusive lease on keys under a storage id. The caller stores its mark. `txn` must have
    /// read, and its cluster version must have liveness leases.
    pub(crate) fn exclusive(
        shared: &Transactions,
        txn: &dyn Transaction,
        number: u32,
        mark: Bytes,
    ) -> Arc<Self> {
        let term_micros = shared.resources.thresholds.lease_micros();
        let claim = shared.resources.liveness.claim(txn, term_micros);
        Arc::new(Self {
            number,
            mark,
            exclusive_stamp: Some(claim.stamp.encode()),
            is_renewed: true,
            term_micros,
            until: claim.stamp.until,
            claim: Some(claim),
            may_be_published: false.into(),
            leases: shared.leases.clone(),
        })
    }

    /// Fails unless this value of its mark shows that it still holds.
    pub(crate) fn check(&self, found: Option<&Bytes>) -> SqlResult<()> {
        check_mark(found.filter(|found| self.exclusive_stamp.as_ref().is_none_or(|own| own == *found)))
    }

    /// Set before a commit, and cleared only if that is certainly refused.
    pub(crate) fn set_may_be_published(&self, may_be: bool) {
        self.may_be_published.store(may_be, Relaxed);
    }

    /// For a transaction that writes keys under this number. If the collector has removed the mark,
    /// it writes one that is due, or these keys would outlive a process that dies now. A claim that
    /// was always renewed within half of its term costs no read.
    pub(crate) async fn keep_marked(&self, txn: &dyn Transaction, now: i64) -> SqlResult<()> {
        let is_safe = |claim: &Claim| claim.silence(now) < self.term_micros / 2;
        if self.claim.as_ref().is_none_or(is_safe) {
            return Ok(());
        }
        let mark = self.mark.clone();
        match txn.get(vec![mark.clone()], false).await?.pop().flatten() {
            Some(_) => Ok(()),
            None => txn.put(mark, Bytes::new()).await,
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if !*self.may_be_published.get_mut() {
            let ended = (self.mark.clone(), self.exclusive_stamp.take());
            self.leases.ended.lock().push(ended);
        }
    }
}

impl Leases {
    /// Makes the marks of dropped leases due. If that fails, they are due when their time has come.
    pub(crate) async fn end_dropped(&self, resources: &Resources) -> SqlResult<()> {
        let ended = std::mem::take(&mut *self.ended.lock());
        for marks in ended.chunks(resources.thresholds.chunk_keys()) {
            let txn = resources.store.begin(Begin::default()).await?;
            let asked: Vec<Bytes> = marks
                .iter()
                .filter(|(_, stamp)| stamp.is_some())
                .map(|(mark, _)| mark.clone())
                .collect();
            let found = match asked.is_empty() {
                true => Vec::new(),
                false => txn.get(asked, false).await?,
            };
            let mut found = found.into_iter();
            for (mark, stamp) in marks {
                if stamp.is_none() || found.next().flatten() == *stamp {
                    txn.put(mark.clone(), Bytes::new()).await?;
                }
            }
            txn.commit().await?;
        }
        Ok(())
    }
}
