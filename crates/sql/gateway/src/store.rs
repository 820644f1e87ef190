//! The engine's store: a cluster, through its client library.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use meridian_client::{
    Client, Error, Key, KvError, Lock, LockEntry, LockOutcome, LockRequest, Locker, LockerId, Timestamp,
};
use meridian_sql::error::{Refusal, state};
use meridian_sql::store::{self, Begin, Committed, Found, LogHold, Outcome, Store, Transaction};
use meridian_sql::types::datetime::calendar::UNIX_EPOCH_MICROS;
use meridian_sql::{SqlError, SqlResult};
use meridian_types::mutation::{Rule, is_broken};

use crate::changes::Journals;
use crate::regions::Regions;
use crate::shared_reads::SharedReads;
use crate::token::{parse_token, token_text};
use crate::transaction::ClientTransaction;

/// A cluster as the store of the engine.
pub struct ClientStore {
    client: Client,
    reads: SharedReads,
    journals: Option<Journals>,
    regions: Option<Regions>,
}

impl ClientStore {
    /// The cluster that this client uses.
    pub fn new(client: Client) -> Self {
        let reads = SharedReads::new(client.clone());
        Self {
            client,
            reads,
            journals: None,
            regions: None,
        }
    }

    /// It asks these nodes how much of their logs replication slots hold, and knows the regions.
    pub(crate) fn of_node(self, journals: Option<Journals>, regions: Option<Regions>) -> Self {
        Self {
            journals,
            regions,
            ..self
        }
    }
}

impl Store for ClientStore {
    fn begin(&self, begin: Begin) -> BoxFuture<'_, SqlResult<Box<dyn Transaction>>> {
        Box::pin(async move {
            if begin.backs_off {
                self.sleep(Begin::BACKOFF_MS).await;
            }
            Ok(Box::new(ClientTransaction::begin(&self.client, begin).await?) as Box<dyn Transaction>)
        })
    }

    fn read(&self, keys: Vec<Bytes>, at: Option<u64>) -> BoxFuture<'_, SqlResult<Option<Found>>> {
        async move {
            // A caller that reads in a loop must still yield to other tasks.
            tokio::task::consume_budget().await;
            if at.is_some() {
                return Ok(self.reads.read_now(&keys, at));
            }
            match self.reads.read(&keys).await {
                Ok(found) => Ok(Some(found)),
                // A transaction can read the rows in several steps.
                Err(error) if exceeds_limit(&error) => Ok(None),
                Err(failed) => Err(error(failed)),
            }
        }
        .boxed()
    }

    fn locker(&self, id: LockerId) -> Option<Arc<dyn store::Locker>> {
        Some(Arc::new(ClientLocker(self.client.locker(id))))
    }

    fn locks(&self) -> BoxFuture<'_, SqlResult<Vec<LockEntry>>> {
        async move { self.client.locks().await.map_err(error) }.boxed()
    }

    fn log_holds(&self, needed_from: Vec<u64>) -> BoxFuture<'_, Vec<LogHold>> {
        match &self.journals {
            Some(journals) if !needed_from.is_empty() => journals.holds(needed_from).boxed(),
            _ => async { Vec::new() }.boxed(),
        }
    }

    fn unwritten_since(&self, key: Bytes) -> BoxFuture<'_, Option<u64>> {
        async move { self.journals.as_ref()?.unwritten_since(&key).await }.boxed()
    }

    fn regions(&self) -> Vec<String> {
        self.regions.as_ref().map(Regions::names).unwrap_or_default()
    }

    fn changes(&self, after: u64, progress: Duration) -> BoxStream<'static, SqlResult<Committed>> {
        crate::changes::follow(self.client.clone(), after, progress)
    }

    fn spawn(&self, work: BoxFuture<'static, SqlResult<()>>) -> BoxFuture<'static, SqlResult<()>> {
        let ended = |error: tokio::task::JoinError| Err(SqlError::internal(error.to_string()));
        tokio::spawn(work)
            .map(move |result| result.unwrap_or_else(ended))
            .boxed()
    }

    fn sleep(&self, millis: u64) -> BoxFuture<'_, ()> {
        tokio::time::sleep(Duration::from_millis(millis)).boxed()
    }

    fn outcome(&self, token: String) -> BoxFuture<'_, SqlResult<Outcome>> {
        async move {
            let token = parse_token(&token).ok_or_else(|| {
                let what = format!("invalid input syntax for a commit token: \"{token}\"");
                SqlError::invalid_text(what).hint("SHOW meridian.commit_token returns it before COMMIT.")
            })?;
            Ok(match self.client.outcome(token).await.map_err(error)? {
                meridian_client::Outcome::Committed(timestamp) => Outcome::Committed(micros(timestamp)),
                meridian_client::Outcome::Aborted => Outcome::Aborted,
                meridian_client::Outcome::Forgotten => Outcome::Forgotten,
            })
        }
        .boxed()
    }
}

struct ClientLocker(Locker);

impl store::Locker for ClientLocker {
    fn lock(&self, request: LockRequest) -> BoxFuture<'_, SqlResult<LockOutcome>> {
        async move { self.0.lock(request).await.map_err(error) }.boxed()
    }

    fn lock_reporting<'a>(
        &'a self,
        request: LockRequest,
        is_promised: bool,
        first_report: Option<Duration>,
        waited: &'a (dyn Fn(Bytes, Duration) + Sync),
    ) -> BoxFuture<'a, SqlResult<LockOutcome>> {
        async move {
            let waited = |key: Key, time: Duration| waited(key.0, time);
            let outcome = if is_promised {
                self.0.lock_promised(request, first_report, &waited).await
            } else {
                self.0.lock_reporting(request, first_report, &waited).await
            };
            outcome.map_err(error)
        }
        .boxed()
    }

    fn lock_unawaited<'a>(
        &'a self,
        request: LockRequest,
        first_report: Option<Duration>,
        waited: &'a (dyn Fn(Bytes, Duration) + Sync),
    ) -> BoxFuture<'a, SqlResult<LockOutcome>> {
        async move {
            let waited = |key: Key, time: Duration| waited(key.0, time);
            self.0
                .lock_unawaited(request, first_report, &waited)
                .await
                .map_err(error)
        }
        .boxed()
    }

    fn set_deadlock_timeout(&self, timeout: Duration) {
        self.0.set_deadlock_timeout(timeout);
    }

    fn is_certain(&self) -> bool {
        self.0.is_certain()
    }

    fn confirm(&self) -> BoxFuture<'_, SqlResult<()>> {
        async move {
            if self.0.confirm().await || is_broken(Rule::LostLock) {
                return Ok(());
            }
            Err(Refusal::LostLock
                .error()
                .detail(
                    "The node that kept the lock has failed, was out of reach, or had no memory for it. \
                     Another session may have held the lock meanwhile.",
                )
                .hint("Roll back, and run the transaction again."))
        }
        .boxed()
    }

    fn unlock(&self, locks: Vec<Lock>) -> BoxFuture<'_, ()> {
        async move { self.0.unlock_unawaited(Some(locks.as_slice())).await }.boxed()
    }

    fn unlock_all(&self) -> BoxFuture<'_, ()> {
        self.0.unlock_unawaited(None).boxed()
    }

    fn handle(&self) -> &dyn Any {
        &self.0
    }
}

pub(crate) fn exceeds_limit(error: &Error) -> bool {
    matches!(error.kv(), Some(KvError::LimitExceeded { .. }))
}

/// A timestamp, which counts nanoseconds since 1970, in microseconds since 2000.
fn micros(timestamp: Timestamp) -> i64 {
    i64::try_from(timestamp.0 / 1_000).unwrap_or(i64::MAX) - UNIX_EPOCH_MICROS
}

/// The same for a read. Its snapshot was too old for storage, not merely for the owners' memory.
pub(crate) fn read_error(failed: Error) -> SqlError {
    match failed.kv() {
        Some(KvError::SnapshotTooOld { .. }) => SqlError::new(state::SNAPSHOT_TOO_OLD, "snapshot too old")
            .detail(
                "Storage no longer keeps the snapshot of this transaction: it is older than max_pin_age_ms, disk \
                 space was short, or this SQL node could not renew its pin.",
            )
            .hint(
                "Begin a new transaction. If it needs as long, free disk space on the storage nodes or raise \
                 their max_pin_age_ms.",
            ),
        _ => error(failed),
    }
}

/// The error of a cluster as clients of PostgreSQL know it.
pub(crate) fn error(error: Error) -> SqlError {
    let shown = error.to_string();
    let Some(kv) = error.kv() else {
        return SqlError::new(state::CONNECTION_FAILURE, shown);
    };
    match kv {
        // The protocol reports a lock as a conflict without a timestamp.
        KvError::Conflict { key, with } if with.0 == 0 => Refusal::Locked(key.0.clone()).error(),
        KvError::Conflict { key, with } => Refusal::Conflict(key.0.clone(), with.0).error(),
        KvError::SnapshotTooOld { min_start } => Refusal::SnapshotTooOld(min_start.0).error().detail(shown),
        KvError::Aborted { .. } => Refusal::Aborted.error().detail(shown),
        KvError::TransactionNotFound { .. } => Refusal::Aborted.with_message(shown),
        KvError::LimitExceeded { .. } => SqlError::over_limit(shown).hint(
            "This is a limit of the store. Use shorter values in keys and indexes, or split the statement.",
        ),
        KvError::ReadOnly => SqlError::new(state::READ_ONLY_SQL_TRANSACTION, shown),
        KvError::OutcomeUnknown { token } => {
            let token = token_text(token);
            SqlError::new(state::TRANSACTION_RESOLUTION_UNKNOWN, shown).hint(format!(
                "Find out whether it is committed with SELECT meridian.outcome('{token}')."
            ))
        }
        KvError::Overloaded { .. } if kv.is_disk_full() => SqlError::new(state::DISK_FULL, shown).hint(
            "DROP and TRUNCATE need the least room. Writes resume by themselves when the space is free.",
        ),
        KvError::Overloaded { .. } => SqlError::new(state::INSUFFICIENT_RESOURCES, shown),
        KvError::Unavailable { .. } | KvError::DeadlineExceeded { .. } => {
            SqlError::new(state::CANNOT_CONNECT_NOW, shown)
        }
        _ => SqlError::internal(shown),
    }
}
