//! Chooses the snapshot of a transaction. It is fixed by the first read or the commit (R1).

use std::time::Duration;

use meridian_protocol::events;
use meridian_rpc::error::KvResult;
use meridian_rpc::{KvError, v1};
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{KeyRange, Timestamp, TxnId, millis};
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::{SnapshotRef, Txn};
use crate::begin::Snapshot;
use crate::processor::Processor;
use crate::trace::Span;

/// How long a snapshot with bounded staleness waits for shards that its first read does not need.
const ALL_SHARDS_TIMEOUT: Duration = Duration::from_millis(500);

impl Txn {
    fn cell<'a>(&'a self, snapshot: &'a SnapshotRef) -> &'a OnceCell<Timestamp> {
        snapshot.later.as_deref().unwrap_or(&self.start)
    }

    /// The last snapshot, or a lower bound of it if it is not fixed.
    pub(super) fn last_start(&self) -> Timestamp {
        let state = self.state.lock();
        let fixed = self.cell(state.snapshots.current()).get().or(self.start.get());
        fixed.copied().unwrap_or(self.begun_at)
    }

    /// The timestamp of a snapshot. The first caller fixes it (R1); `keys` gives those that it
    /// wants to read.
    pub(crate) async fn start(
        &self,
        snapshot: &SnapshotRef,
        processor: &Processor,
        keys: impl FnOnce() -> KeyRange,
        deadline: Instant,
        span: &Span,
    ) -> KvResult<Timestamp> {
        if is_broken(Rule::StartFixed) {
            return Box::pin(self.choose_start(snapshot, processor, &keys(), deadline)).await;
        }
        if let Some(start) = self.cell(snapshot).get() {
            return Ok(*start);
        }
        let asked = Instant::now();
        let start = match self.try_start_now(snapshot, processor) {
            Some(start) => Ok(start),
            // Boxed because few transactions need it.
            None => Box::pin(self.wait_for_start(snapshot, processor, &keys(), deadline)).await,
        };
        span.step(v1::hop::Kind::Snapshot, asked);
        start
    }

    /// Fixes the first snapshot at one that its client has read before it began.
    pub(crate) fn adopt_start(&self, start: Timestamp) {
        if self.start.set(start).is_ok() {
            // A refresh leaves only a snapshot that was read.
            self.state.lock().snapshots.for_read(Some(&start));
            log_first_start(self.id, start, false);
        }
    }

    /// Fixes the snapshot at the present, unless that needs a wait or another caller is earlier.
    fn try_start_now(&self, snapshot: &SnapshotRef, processor: &Processor) -> Option<Timestamp> {
        let now = present(processor);
        let is_possible = self.options.snapshot == Snapshot::Present
            && now >= snapshot.min_start
            && !self.is_too_old(processor, now);
        (is_possible && self.cell(snapshot).set(now).is_ok()).then(|| self.log_started(snapshot, now, true))
    }

    async fn wait_for_start(
        &self,
        snapshot: &SnapshotRef,
        processor: &Processor,
        keys: &KeyRange,
        deadline: Instant,
    ) -> KvResult<Timestamp> {
        let chosen = self
            .cell(snapshot)
            .get_or_try_init(|| self.choose_start(snapshot, processor, keys, deadline));
        match tokio::time::timeout_at(deadline, chosen).await {
            Ok(start) => start.copied(),
            Err(_) => Err(KvError::DeadlineExceeded {
                waiting_for: "waiting for the clock to reach the requested snapshot".to_owned(),
            }),
        }
    }

    /// The age by the clock. Timers stop while a machine is suspended.
    fn is_too_old(&self, processor: &Processor, now: Timestamp) -> bool {
        now.since(self.begun_at) > processor.config.max_age()
    }

    /// Whether a snapshot was fixed or refreshed. Reads fix it even if they find only own writes.
    pub(crate) fn has_started(&self) -> bool {
        self.start.get().is_some() || self.state.lock().snapshots.is_refreshed()
    }

    /// Chooses `now.latest` (R1), or the snapshot that a read-only transaction asked for. Waits
    /// until the clock has reached `min_start`.
    async fn choose_start(
        &self,
        snapshot: &SnapshotRef,
        processor: &Processor,
        keys: &KeyRange,
        deadline: Instant,
    ) -> KvResult<Timestamp> {
        let min_start = snapshot.min_start;
        let now = loop {
            let now = present(processor);
            if now >= min_start {
                break now;
            }
            // Sleep at most 1 s at a time, to notice when the clock is set.
            tokio::time::sleep(min_start.since(now).min(Duration::from_secs(1))).await;
        };
        match self.options.snapshot {
            Snapshot::Present if self.is_too_old(processor, now) => Err(KvError::Aborted {
                why: format!("it began {:?} ago; begin again", now.since(self.begun_at)),
            }),
            Snapshot::Present => Ok(self.log_started(snapshot, now, true)),
            Snapshot::At(at) => Ok(self.log_started(snapshot, at, false)),
            Snapshot::NotOlderThan(staleness) => {
                let oldest = now.saturating_sub(staleness).max(min_start);
                let closed = find_closed(processor, keys, oldest, deadline)
                    .await
                    .unwrap_or(oldest);
                let _ = self.closed.set(closed);
                Ok(self.log_started(snapshot, closed.clamp(oldest, now), false))
            }
        }
    }

    /// The timestamp and age of a snapshot, if the transaction asked for the past or can refresh
    /// it.
    pub(crate) fn snapshot(&self, snapshot: &SnapshotRef, processor: &Processor) -> Option<v1::Snapshot> {
        let is_reported = self.options.snapshot != Snapshot::Present
            || (self.options.changes_tables && processor.has_locks());
        let start = *self.cell(snapshot).get().filter(|_| is_reported)?;
        let age = processor.env.clock.now().latest.since(start);
        Some(v1::Snapshot {
            timestamp: start.0,
            age_ms: millis(age),
        })
    }

    /// Adds to an error how old an available snapshot is, if the requested one was too recent to
    /// read.
    pub(crate) fn explain_staleness(&self, error: KvError) -> KvError {
        let (Some(start), Some(closed)) = (self.start.get(), self.closed.get()) else {
            return error;
        };
        if closed >= start {
            return error;
        }
        let older = format!(
            "the data that this region can read by itself is older by {:?}",
            start.since(*closed)
        );
        match error {
            KvError::DeadlineExceeded { waiting_for } => KvError::DeadlineExceeded {
                waiting_for: format!("{waiting_for}; {older}"),
            },
            KvError::Unavailable { what, retry_after } => KvError::Unavailable {
                what: format!("{what}; {older}"),
                retry_after,
            },
            other => other,
        }
    }

    fn log_started(&self, snapshot: &SnapshotRef, start: Timestamp, present: bool) -> Timestamp {
        if snapshot.later.is_some() {
            let txn = self.id.0.as_u128();
            tracing::trace!(target: events::TARGET, event = "refreshed", txn, start = start.0);
        } else {
            log_first_start(self.id, start, present);
        }
        start
    }
}

/// Logs the event `started`.
pub(crate) fn log_first_start(txn: TxnId, start: Timestamp, present: bool) {
    tracing::trace!(target: events::TARGET, event = "started", txn = txn.0.as_u128(), start = start.0, present);
}

/// A timestamp that can be read without waiting, even if this region is cut off. Prefers one at
/// which all keys are closed, so that later reads need not wait either. If that is below `oldest`,
/// or some shard does not answer, one at which `keys` are. Leaves time for the read itself, which
/// may not need the silent shard.
async fn find_closed(
    processor: &Processor,
    keys: &KeyRange,
    oldest: Timestamp,
    deadline: Instant,
) -> Option<Timestamp> {
    let left = || deadline.saturating_duration_since(Instant::now());
    let note = |error: &KvError| tracing::debug!(%error, "storage tells no closed timestamp");
    let until = Instant::now() + ALL_SHARDS_TIMEOUT.min(left() / 4);
    let of_all = processor.storage.closed(&KeyRange::all(), until).await;
    let of_all = of_all.inspect_err(note).ok();
    if keys.is_empty() || of_all.is_some_and(|closed| closed >= oldest) {
        return of_all;
    }
    let until = Instant::now() + left() / 2;
    processor.storage.closed(keys, until).await.inspect_err(note).ok()
}

/// R1: at or above every commit that was acknowledged before.
pub(crate) fn present(processor: &Processor) -> Timestamp {
    let now = processor.env.clock.now();
    match is_broken(Rule::StartLatest) {
        true => now.earliest,
        false => now.latest,
    }
}
