//! Watches: the transactions that change some keys, in commit order.
//!
//! All watches of a client share one call, whose task fills a queue for each. A watch whose queue
//! is full is cancelled at the server, and starts again from its position once the queue is read.

mod connection;
mod snapshot;
mod subscriptions;

use std::sync::Arc;
use std::time::Duration;

use meridian_rpc::KvError;
use meridian_rpc::convert::range_to_bytes;
use meridian_rpc::v1::WatchStart;
use meridian_types::{KeyRange, Timestamp, TxnId, Write, millis, watched_spans};
use tokio::time::{sleep, timeout};

use crate::client::Client;
use crate::error::{Error, Result};
use crate::scan::Row;
use snapshot::SnapshotScan;
use subscriptions::{Batch, Subscription};

pub(crate) use connection::Connection;

/// The minimum delay before a request that a server has refused is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Where a watch begins, and what it sees. The default begins now: it has every commit that begins
/// after [`Client::watch`] has returned, and none that was acknowledged before the call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchOptions {
    after: Option<Timestamp>,
    has_snapshot: bool,
    with_tables: bool,
    progress_ms: u64,
}

impl WatchOptions {
    /// Begins with the transactions that commit after this timestamp, such as the
    /// [position](Watch::position) of an earlier watch.
    pub fn after(timestamp: Timestamp) -> Self {
        Self {
            after: Some(timestamp),
            ..Self::default()
        }
    }

    /// Begins with the rows of the present, and goes on with all later transactions.
    pub fn snapshot() -> Self {
        Self {
            has_snapshot: true,
            ..Self::default()
        }
    }

    /// Also sees the keys of SQL tables. For programs that run the SQL engine themselves. The user
    /// must be an administrator.
    #[must_use]
    pub fn with_tables(mut self) -> Self {
        self.with_tables = true;
        self
    }

    /// How often [`WatchEvent::Progress`] comes while nothing changes. A second by default and at
    /// most, and 50 ms at least.
    #[must_use]
    pub fn progress_every(mut self, interval: Duration) -> Self {
        self.progress_ms = millis(interval).clamp(50, 1_000);
        self
    }
}

/// What a [`Watch`] returns.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WatchEvent {
    /// The next rows of the snapshot, in key order. The first `Progress` follows the last ones.
    Rows(Vec<Row>),
    /// The next transaction. Several may have the same commit timestamp.
    Transaction(Arc<WatchedTransaction>),
    /// A watermark: all transactions up to this timestamp were returned, and no later one. So a
    /// copy that is built from the events now equals a scan at that timestamp. It follows each run
    /// of transactions immediately.
    Progress(Timestamp),
}

/// What a transaction did to the watched keys.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WatchedTransaction {
    /// Its id.
    pub id: TxnId,
    /// Its commit timestamp.
    pub commit: Timestamp,
    /// It first deleted all keys of these ranges.
    pub cleared: Vec<KeyRange>,
    /// Then it set or deleted these keys, which are ascending.
    pub writes: Vec<Write>,
}

/// The changes of a range of keys. Made by [`Client::watch`]; dropping it ends the watch.
///
/// It returns each transaction once, also when it has to resume at another node or region. A read
/// that begins after an event sees that event's writes, or later ones.
pub struct Watch {
    client: Client,
    /// With the position in `after`.
    start: WatchStart,
    subscription: Option<Subscription>,
    snapshot: Option<Box<SnapshotScan>>,
    /// The batch whose events are returned now, and how many of them were.
    batch: Option<(Batch, usize)>,
    failed: Option<Error>,
}

impl Client {
    /// Watches a range of keys. Returns when the cluster has fixed where the watch begins.
    ///
    /// ```
    /// # use meridian_client::{fake::FakeCluster, Error, KeyRange, WatchEvent, WatchOptions};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Error> {
    /// # let client = FakeCluster::new().client();
    /// let jobs = KeyRange::prefix("job/".into());
    /// let mut watch = client.watch(jobs, WatchOptions::default()).await?;
    /// client.put("job/1", "print").await?;
    /// loop {
    ///     if let WatchEvent::Transaction(txn) = watch.next().await? {
    ///         assert_eq!(txn.writes[0].key, "job/1".into());
    ///         break;
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As for [`Watch::next`], and [`KvError::Unavailable`] after the client's deadline.
    pub async fn watch(&self, keys: KeyRange, options: WatchOptions) -> Result<Watch> {
        // On the wire, an empty end would mean "without end".
        if keys.is_empty() {
            return Err(KvError::invalid("the range is empty: watch other keys").into());
        }
        let (start, end) = range_to_bytes(keys.clone());
        for bound in [&start, &end] {
            // A message that is too large would end the call of all watches.
            let limit = meridian_types::limits::MAX_KEY_BYTES + 1;
            meridian_rpc::error::check_limit("length of a range's bound in bytes", bound.len(), limit)?;
        }
        let mut watch = Watch {
            client: self.clone(),
            start: WatchStart {
                start,
                end,
                after: options.after.map(|after| after.0),
                progress_ms: options.progress_ms,
                with_tables: options.with_tables,
                ..WatchStart::default()
            },
            subscription: None,
            snapshot: None,
            batch: None,
            failed: None,
        };
        let deadline = self.inner.deadline;
        let late = |_| KvError::unavailable(format!("no endpoint has started the watch in {deadline:?}"));
        let position = timeout(deadline, watch.receive()).await.map_err(late)??.through;
        watch.start.after = Some(position.0);
        if options.has_snapshot {
            let spans = watched_spans(&keys, options.with_tables);
            watch.snapshot = Some(Box::new(SnapshotScan::begin(self, spans, position).await?));
        }
        Ok(watch)
    }
}

impl Watch {
    /// The next event. While the cluster cannot be reached, it waits. Cancel safe.
    ///
    /// # Errors
    /// The watch has ended then, and returns the same error again.
    /// - [`KvError::SnapshotTooOld`]: it is so far behind that the journal no longer has its next
    ///   transactions. Begin again with [`WatchOptions::snapshot`].
    /// - [`KvError::Invalid`]: the user may not read the keys, or the cluster has no watches yet.
    pub async fn next(&mut self) -> Result<WatchEvent> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        let event = self.next_event().await;
        if let Err(error) = &event {
            (self.failed, self.subscription, self.snapshot) = (Some(error.clone()), None, None);
        }
        event
    }

    /// The timestamp of the last [`WatchEvent::Progress`], or else the one after which the watch
    /// began. Store it together with the effects of the events, and resume with
    /// [`WatchOptions::after`].
    pub fn position(&self) -> Timestamp {
        Timestamp(self.start.after.unwrap_or_default())
    }

    async fn next_event(&mut self) -> Result<WatchEvent> {
        if let Some(snapshot) = &mut self.snapshot {
            if let Some(rows) = snapshot.next_rows().await? {
                return Ok(WatchEvent::Rows(rows));
            }
            self.snapshot = None;
            return Ok(WatchEvent::Progress(self.position()));
        }
        loop {
            if let Some((batch, returned)) = &mut self.batch {
                if let Some(txn) = batch.transactions.get(*returned) {
                    *returned += 1;
                    return Ok(WatchEvent::Transaction(txn.clone()));
                }
                let through = batch.through;
                (self.batch, self.start.after) = (None, Some(through.0));
                return Ok(WatchEvent::Progress(through));
            }
            let batch = self.receive().await?;
            // Each new start is confirmed with the position.
            if batch.through > self.position() {
                self.batch = Some((batch, 0));
            }
        }
    }

    /// The next batch after the position. Starts the watch again if necessary.
    async fn receive(&mut self) -> Result<Batch, KvError> {
        loop {
            let subscription = match &mut self.subscription {
                Some(subscription) => subscription,
                none => none.insert(Connection::subscribe(&self.client.inner, self.start.clone())?),
            };
            let refused = match subscription.next().await {
                Some(Ok(batch)) => return Ok(batch),
                Some(Err(error)) => Some(error),
                None => None,
            };
            self.subscription = None;
            match refused {
                Some(error @ (KvError::Unavailable { .. } | KvError::Overloaded { .. })) => {
                    sleep(error.retry_after().unwrap_or_default().max(RETRY_PAUSE)).await;
                }
                Some(error) => return Err(error),
                None => {}
            }
        }
    }
}

impl std::fmt::Debug for Watch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watch")
            .field("position", &self.position())
            .finish_non_exhaustive()
    }
}
