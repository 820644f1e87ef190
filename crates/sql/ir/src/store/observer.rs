//! How a session learns what blocks its locks and commits, for statistics.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, Either, select};
use meridian_sql_types::SqlResult;
use meridian_types::{Lock, LockOutcome, LockRequest, LockWait};
use parking_lot::Mutex;

use super::{Hop, Locker, Store};
use crate::catalog::keys;

/// How long a request may outlast `lock_timeout` while no owner has reported a wait.
const TRANSIT_MS: u64 = 1_000;

/// Learns of the contention that one session meets. Keys may be [outer](keys::outer) ones.
pub trait Observer: Send + Sync {
    /// The time: microseconds since 2000-01-01 UTC.
    fn now(&self) -> i64;
    /// The session's `deadlock_timeout`, unless it has never had another than the store's default.
    fn deadlock_timeout(&self) -> Option<Duration> {
        None
    }
    /// A wait has ended.
    fn waited(&self, wait: Wait);
    /// A statement fails because it does not wait for the lock on this key.
    fn found_locked(&self, key: &Bytes);
    /// A statement has locked a key that was probably written after its snapshot.
    fn found_outdated(&self, key: &Bytes);
    /// The owner has repeated an addition to this key on a newer value (R26).
    fn repeated(&self, key: &Bytes);
    /// Whether commits are to be traced.
    fn is_tracing(&self) -> bool;
    /// A traced commit has just succeeded.
    fn traced(&self, hops: Vec<Hop>);
}

/// A wait for the lock on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    /// `None`: it has timed out before the owner named the key.
    pub key: Option<Bytes>,
    /// When it began.
    pub began: i64,
    /// How long it lasted.
    pub micros: i64,
    /// It has ended in a deadlock.
    pub is_deadlock: bool,
}

/// The key that a request is about, if that is only one: its row, without the locks on the table
/// and the guard key that come with it.
pub fn likeliest_key(locks: &[Lock]) -> Option<Bytes> {
    let is_row = |lock: &&Lock| keys::index_of(&lock.key.0).is_some_and(|index| index != 0);
    let is_table =
        |lock: &Lock| keys::storage(&lock.key.0).is_some_and(|id| lock.key.0 == keys::table_version(id));
    let mut rows = locks.iter().filter(is_row).filter(|lock| !keys::is_removal(lock));
    let only = match rows.next() {
        Some(row) => rows.next().is_none().then_some(row),
        // A schema change also locks the gate and the descriptor of its table.
        None => match locks {
            [only] => Some(only),
            [table, rest @ ..] if is_table(table) => {
                let is_other = |lock: &Lock| is_table(lock) || keys::is_guard(&lock.key.0);
                (!rest.iter().any(is_other)).then_some(table)
            }
            _ => None,
        },
    };
    only.map(|lock| lock.key.0.clone())
}

/// Joins the parts in which the owners report the waits of one request. It tells the observer of
/// the last wait when it is dropped, so also if the statement is cancelled.
pub struct LockWatch<'a> {
    observer: Option<&'a dyn Observer>,
    state: Mutex<State>,
}

struct State {
    wait: Option<Wait>,
    /// When the request began, or the last part was reported.
    reported_at: i64,
    /// An owner has reported a wait.
    has_queued: bool,
    is_answered: bool,
}

impl<'a> LockWatch<'a> {
    /// For a request that begins now.
    pub fn new(observer: Option<&'a dyn Observer>) -> Self {
        let state = Mutex::new(State {
            wait: None,
            reported_at: observer.map_or(0, |observer| observer.now()),
            has_queued: false,
            is_answered: false,
        });
        Self { observer, state }
    }

    /// Makes the request. `timeout_ms`: when the caller gives up; 0: never.
    pub fn lock<'b>(
        &'b self,
        locker: &'b dyn Locker,
        request: LockRequest,
        is_promised: bool,
        timeout_ms: u64,
    ) -> BoxFuture<'b, SqlResult<LockOutcome>> {
        let first_report = first_report(request.wait, timeout_ms);
        Box::pin(async move {
            let waited = |key: Bytes, waited: Duration| self.add(key, waited);
            self.prepare(locker);
            let outcome = locker
                .lock_reporting(request, is_promised, first_report, &waited)
                .await?;
            self.answered(matches!(outcome, LockOutcome::Deadlock { .. }));
            Ok(outcome)
        })
    }

    /// The same for [`Locker::lock_unawaited`].
    pub fn lock_unawaited<'b>(
        &'b self,
        locker: &'b dyn Locker,
        request: LockRequest,
        timeout_ms: u64,
    ) -> BoxFuture<'b, SqlResult<LockOutcome>> {
        let first_report = first_report(request.wait, timeout_ms);
        Box::pin(async move {
            let waited = |key: Bytes, waited: Duration| self.add(key, waited);
            self.prepare(locker);
            let outcome = locker.lock_unawaited(request, first_report, &waited).await?;
            self.answered(matches!(outcome, LockOutcome::Deadlock { .. }));
            Ok(outcome)
        })
    }

    /// Awaits its request. `None`: `lock_timeout` has passed, and an owner has reported a wait.
    /// Until then the lock may be free, and its owner merely far away.
    pub async fn within_timeout<T>(
        &self,
        asked: BoxFuture<'_, T>,
        store: &dyn Store,
        timeout_ms: u64,
    ) -> Option<T> {
        if timeout_ms == 0 {
            return Some(asked.await);
        }
        let mut asked = match select(asked, store.sleep(timeout_ms)).await {
            Either::Left((outcome, _)) => return Some(outcome),
            Either::Right(((), asked)) => asked,
        };
        let mut transit = store.sleep(TRANSIT_MS);
        // Reports arrive while the request is polled, so they need no waker of their own.
        poll_fn(|context| match asked.as_mut().poll(context) {
            Poll::Ready(outcome) => Poll::Ready(Some(outcome)),
            Poll::Pending if self.state.lock().has_queued => Poll::Ready(None),
            Poll::Pending => transit.as_mut().poll(context).map(|()| None),
        })
        .await
    }

    fn prepare(&self, locker: &dyn Locker) {
        if let Some(timeout) = self.observer.and_then(|observer| observer.deadlock_timeout()) {
            locker.set_deadlock_timeout(timeout);
        }
    }

    fn add(&self, key: Bytes, waited: Duration) {
        self.state.lock().has_queued = true;
        let Some(observer) = self.observer else { return };
        let micros = i64::try_from(waited.as_micros()).unwrap_or(i64::MAX);
        let state = &mut *self.state.lock();
        let mut began = std::mem::replace(&mut state.reported_at, observer.now());
        if let Some(other) = state.wait.take_if(|wait| wait.key.as_ref() != Some(&key)) {
            began = other.began.saturating_add(other.micros);
            observer.waited(other);
        }
        let wait = state.wait.get_or_insert(Wait::since(began, Some(key)));
        wait.micros = wait.micros.saturating_add(micros);
    }

    fn answered(&self, is_deadlock: bool) {
        let state = &mut *self.state.lock();
        state.is_answered = true;
        if is_deadlock {
            let unreported = Wait::since(state.reported_at, None);
            state.wait.get_or_insert(unreported).is_deadlock = true;
        }
    }

    /// The request is made again after a deadlock, which so does not count.
    pub fn resume(&self) {
        let state = &mut *self.state.lock();
        (state.has_queued, state.is_answered) = (true, false);
        if let Some(wait) = &mut state.wait {
            wait.is_deadlock = false;
        }
    }

    /// All of its time counts as a wait for this key, unless an owner has named another.
    pub fn blame(&self, key: Option<Bytes>) {
        let state = &mut *self.state.lock();
        state.wait.get_or_insert(Wait::since(state.reported_at, key));
    }
}

/// A patient request times out by its first report. Others need theirs before they give up.
fn first_report(wait: LockWait, timeout_ms: u64) -> Option<Duration> {
    let millis = match wait {
        LockWait::Patiently => timeout_ms,
        _ => timeout_ms / 2,
    };
    (timeout_ms > 0).then(|| Duration::from_millis(millis))
}

impl Wait {
    fn since(began: i64, key: Option<Bytes>) -> Self {
        Self {
            key,
            began,
            micros: 0,
            is_deadlock: false,
        }
    }
}

impl Drop for LockWatch<'_> {
    fn drop(&mut self) {
        let state = self.state.get_mut();
        if let Some((observer, mut wait)) = self.observer.zip(state.wait.take()) {
            if !state.is_answered {
                let rest = (observer.now() - state.reported_at).max(0);
                wait.micros = wait.micros.saturating_add(rest);
            }
            observer.waited(wait);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

    use meridian_types::{Key, LockMode};

    use super::*;

    #[derive(Default)]
    struct Log {
        now: AtomicI64,
        waits: Mutex<Vec<Wait>>,
    }

    impl Observer for Log {
        fn now(&self) -> i64 {
            self.now.load(Relaxed)
        }
        fn waited(&self, wait: Wait) {
            self.waits.lock().push(wait);
        }
        fn found_locked(&self, _: &Bytes) {}
        fn found_outdated(&self, _: &Bytes) {}
        fn repeated(&self, _: &Bytes) {}
        fn is_tracing(&self) -> bool {
            false
        }
        fn traced(&self, _: Vec<Hop>) {}
    }

    /// The waits of a request that begins at 100, gets these reports, and ends at 1,000.
    fn waits(reports: &[(i64, &'static str, u64)], end: impl FnOnce(&LockWatch<'_>)) -> Vec<Wait> {
        let log = Log::default();
        log.now.store(100, Relaxed);
        let watch = LockWatch::new(Some(&log));
        for (at, key, micros) in reports {
            log.now.store(*at, Relaxed);
            watch.add(Bytes::from(*key), Duration::from_micros(*micros));
        }
        log.now.store(1_000, Relaxed);
        end(&watch);
        drop(watch);
        log.waits.into_inner()
    }

    fn wait(key: &'static str, began: i64, micros: i64) -> Wait {
        Wait {
            micros,
            ..Wait::since(began, Some(key.into()))
        }
    }

    #[test]
    fn the_parts_of_a_wait_are_joined_for_each_key() {
        let reports = [(400, "a", 290), (700, "a", 200), (700, "b", 50)];
        let granted = waits(&reports, |watch| watch.answered(false));
        assert_eq!(granted, [wait("a", 100, 490), wait("b", 590, 50)]);
        let refused = waits(&reports, |watch| watch.answered(true));
        assert!(!refused[0].is_deadlock && refused[1].is_deadlock);
        assert_eq!(waits(&[], |watch| watch.answered(false)), []);
    }

    #[test]
    fn a_wait_that_is_given_up_counts_until_then() {
        let time_out = |watch: &LockWatch<'_>| watch.blame(Some("z".into()));
        assert_eq!(waits(&[(400, "a", 290)], time_out), [wait("a", 100, 890)]);
        assert_eq!(waits(&[(400, "a", 290)], |_| {}), [wait("a", 100, 890)]);
        assert_eq!(waits(&[], time_out), [wait("z", 100, 900)]);
        // A cancelled request may only have been on its way.
        assert_eq!(waits(&[], |_| {}), []);
    }

    #[test]
    fn a_request_is_about_its_only_row_or_its_only_lock() {
        let row = |name: &str| Bytes::from([&keys::index(7, 1), name.as_bytes()].concat());
        let (a, b, table) = (row("a"), row("b"), keys::table_version(7));
        let about = |all: &[&Bytes]| {
            let lock = |key: &&Bytes| Lock {
                key: Key((*key).clone()),
                mode: LockMode::ForUpdate,
            };
            likeliest_key(&all.iter().map(lock).collect::<Vec<_>>())
        };
        assert_eq!(about(&[&table, &a, &keys::guard(&a)]), Some(a.clone()));
        assert_eq!(about(&[&table]), Some(table.clone()));
        assert_eq!(about(&[&table, &a, &b]), None);
        assert_eq!(about(&[&table, &keys::table_version(8)]), None);
    }
}
