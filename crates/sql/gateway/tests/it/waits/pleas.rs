//! A request that pleads again and again, in simulated time.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, pending, ready};
use meridian_sql::SqlResult;
use meridian_sql::error::state;
use meridian_sql::execute::{HeldLocks, Tenure, Waiting, table_lock};
use meridian_sql::store::{Begin, Locker, Store, Transaction};
use meridian_types::{Grant, Lock, LockMode, LockOutcome, LockRequest, LockWait, LockerId};
use tokio::time::{Instant, sleep};

/// Ends each patient wait with a cycle after 400 ms. It refuses all tries, so a sign is found.
struct Cycles;

impl Store for Cycles {
    fn begin(&self, _: Begin) -> BoxFuture<'_, SqlResult<Box<dyn Transaction>>> {
        pending().boxed()
    }
    fn locker(&self, _: LockerId) -> Option<Arc<dyn Locker>> {
        Some(Arc::new(Self))
    }
    fn sleep(&self, millis: u64) -> BoxFuture<'_, ()> {
        sleep(Duration::from_millis(millis)).boxed()
    }
}

impl Locker for Cycles {
    fn lock(&self, request: LockRequest) -> BoxFuture<'_, SqlResult<LockOutcome>> {
        Box::pin(async move {
            if request.wait != LockWait::Patiently {
                return Ok(LockOutcome::Granted(Grant::default()));
            }
            sleep(Duration::from_millis(400)).await;
            Ok(LockOutcome::Deadlock { cycle: vec![1, 2] })
        })
    }
    fn lock_reporting<'a>(
        &'a self,
        request: LockRequest,
        _: bool,
        _: Option<Duration>,
        _: &'a (dyn Fn(Bytes, Duration) + Sync),
    ) -> BoxFuture<'a, SqlResult<LockOutcome>> {
        self.lock(request)
    }
    fn is_certain(&self) -> bool {
        true
    }
    fn confirm(&self) -> BoxFuture<'_, SqlResult<()>> {
        ready(Ok(())).boxed()
    }
    fn unlock(&self, _: Vec<Lock>) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }
    fn unlock_all(&self) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }
    fn handle(&self) -> &dyn Any {
        self
    }
}

#[tokio::test(start_paused = true)]
async fn a_plea_does_not_restart_the_lock_timeout() {
    let held = HeldLocks::new(Arc::new(Cycles), LockerId { session: 1, scope: 1 }, None);
    let waiting = Waiting {
        wait: LockWait::Patiently,
        tenure: Tenure::Firm,
        timeout_ms: 1_000,
    };
    let (began, locks) = (Instant::now(), vec![table_lock(1, LockMode::Share)]);
    let error = held.take(locks, Vec::new(), waiting).await.unwrap_err();
    assert_eq!(error.code, state::LOCK_NOT_AVAILABLE);
    assert_eq!(began.elapsed(), Duration::from_secs(1));
}
