//! Receives the publisher's transactions, and commits all that have arrived as one batch.
//!
//! A commit never separates the changes of one of them. Those of a large one are written
//! incrementally into the open transaction, whose write buffer spills.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::select;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::catalog::subscriptions::{Copied, Position};
use meridian_sql_ir::records::encode;
use meridian_sql_ir::store::{Transaction, yield_now};
use meridian_sql_replication::subscriber::pgoutput::{
    Message, Received, Relation, decode, standby_status, violation,
};
use meridian_sql_replication::subscriber::source::{Source, failed};
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult, interrupt};

use super::batch::{Batch, Pending};
use super::worker::{REPORT_MS, Worker, overtaken};
use crate::engine::client::EngineSession;

/// How often at most the position is committed while nothing is published.
const IDLE_MICROS: i64 = 500_000;
/// Before cluster version 22: how often the status shows a keepalive without news.
const KEEPALIVE_MICROS: i64 = 30_000_000;

struct Stream<'a> {
    worker: &'a Worker,
    session: &'a mut EngineSession,
    source: &'a Source,
    /// By the publisher's OIDs.
    relations: BTreeMap<u32, Arc<Relation>>,
    batch: Batch,
    /// The transaction into which batches were written.
    txn: Option<Arc<dyn Transaction>>,
    /// The commit of the publisher's transaction that is arriving.
    current: Option<u64>,
    /// All commits below it have arrived.
    reached: u64,
    /// Whether a complete transaction waits for the commit.
    has_complete: bool,
    committed_at: i64,
}

/// Follows the publisher from the worker's position on. All tables have their copies.
pub(super) async fn follow(
    worker: &Worker,
    session: &mut EngineSession,
    source: &Source,
    copies: &BTreeMap<Oid, Copied>,
) -> SqlResult<!> {
    let position = worker.position.load(Relaxed);
    let generated = source.generated_columns().await?;
    source.start(position).await?;
    let mut since = BTreeMap::new();
    for (oid, _) in &worker.subscription.tables {
        since.insert(*oid, copies.get(oid).map_or(0, |copied| copied.lsn));
    }
    let stream = Stream {
        worker,
        session,
        source,
        relations: BTreeMap::new(),
        batch: Batch::new(since, generated),
        txn: None,
        current: None,
        reached: position,
        has_complete: false,
        committed_at: 0,
    };
    let both = select(Box::pin(report(worker, source)), Box::pin(stream.run()));
    both.await.factor_first().0
}

/// Keeps the publisher from timing out during a large transaction, and asks how far it is.
async fn report(worker: &Worker, source: &Source) -> SqlResult<!> {
    loop {
        confirm(worker, source, true).await;
        worker.engine.store.sleep(REPORT_MS).await;
    }
}

/// If the connection is broken, receiving fails too, and with the publisher's reason.
async fn confirm(worker: &Worker, source: &Source, wants_reply: bool) {
    let status = standby_status(worker.position.load(Relaxed), worker.now(), wants_reply);
    if let Err(error) = source.publisher.send(status).await {
        tracing::debug!(%error, "a publisher cannot be told the position");
    }
}

fn message_of(received: SqlResult<Option<Bytes>>) -> SqlResult<Bytes> {
    let ended = || SqlError::new(state::CONNECTION_FAILURE, "it has ended the stream");
    let data = received.and_then(|data| data.ok_or_else(ended));
    data.map_err(|error| failed("receive changes from", error))
}

impl Stream<'_> {
    async fn run(mut self) -> SqlResult<!> {
        let publisher = &*self.source.publisher;
        loop {
            let mut arrived = None;
            if self.has_complete && self.current.is_none() {
                // The runtime refuses to read while a task is due to yield.
                yield_now().await;
                arrived = publisher.receive().now_or_never();
                if arrived.is_none() {
                    self.commit().await?;
                }
            }
            if !self.has_complete && self.current.is_none() {
                interrupt::settle();
            }
            let data = message_of(match arrived {
                Some(arrived) => arrived,
                None => publisher.receive().await,
            })?;
            let received = decode(&data)?;
            self.take(received, data.len()).await?;
        }
    }

    async fn take(&mut self, received: Received, bytes: usize) -> SqlResult<()> {
        let (worker, Received { lsn, time, message }) = (self.worker, received);
        worker.status.send_if_modified(|status| {
            let now = worker.now();
            let is_recent = |(_, shown): (i64, i64)| {
                !worker.stores_keepalives.load(Relaxed) || now.saturating_sub(shown) < KEEPALIVE_MICROS
            };
            let has_news = lsn > status.received || !matches!(message, Message::Keepalive);
            let must_store = has_news || !status.message_times.is_some_and(is_recent);
            if must_store {
                status.received = status.received.max(lsn);
                status.message_times = Some((time, now));
            } else {
                let mut keepalives = worker.engine.monitor.keepalives.lock();
                keepalives.insert(worker.subscription.oid.0, (time, now));
            }
            must_store
        });
        match (message, self.current) {
            (Message::Keepalive, None) if !self.has_complete => {
                worker.applied_until.store(time, Relaxed);
                self.idle(lsn).await?;
            }
            (Message::Keepalive | Message::Ignored, _) => {}
            // Partitioned tables are described again and again.
            (Message::Relation(relation), _)
                if self
                    .relations
                    .get(&relation.oid)
                    .is_some_and(|known| **known == relation) => {}
            (Message::Relation(relation), _) => {
                self.relations.insert(relation.oid, Arc::new(relation));
            }
            (Message::Begin(commit, committed_at), None) => {
                self.current = Some(commit);
                let mut applying = worker.applying.lock();
                if applying.is_none() {
                    worker.applied_until.store(committed_at, Relaxed);
                }
                *applying = Some((applying.map_or(commit, |(first, _)| first), commit));
            }
            (Message::Commit(end), Some(commit)) => {
                (self.current, self.has_complete, self.reached) = (None, true, self.reached.max(end));
                if self.txn.is_some() || commit <= worker.careful_until.load(Relaxed) {
                    self.commit().await?;
                }
            }
            (Message::Change(..) | Message::Truncate { .. }, Some(commit))
                if commit < self.reached || commit == worker.subscription.skip => {}
            (Message::Change(relation, change), Some(commit)) => {
                let relation = self.relation(relation)?;
                self.batch.push(
                    Pending {
                        relation,
                        commit,
                        change,
                    },
                    bytes,
                );
                if self.batch.is_full() {
                    self.write().await?;
                }
            }
            (
                Message::Truncate {
                    relations,
                    restarts_identity,
                },
                Some(commit),
            ) => {
                let mut named = Vec::new();
                for relation in relations {
                    named.push(self.relation(relation)?);
                }
                self.write().await?;
                Box::pin(
                    self.batch
                        .truncate(self.session, &named, commit, restarts_identity),
                )
                .await?;
            }
            _ => return Err(violation("a message is out of order")),
        }
        Ok(())
    }

    fn relation(&self, oid: u32) -> SqlResult<Arc<Relation>> {
        let found = self.relations.get(&oid).cloned();
        found.ok_or_else(|| violation("a change names an unknown relation"))
    }

    /// Lets the slot follow WAL in which nothing is published, so that the publisher can remove it.
    async fn idle(&mut self, lsn: u64) -> SqlResult<()> {
        self.reached = self.reached.max(lsn);
        let is_behind = self.worker.position.load(Relaxed) < self.reached;
        if is_behind && self.worker.now() - self.committed_at >= IDLE_MICROS {
            self.commit().await?;
        }
        self.forget_failure();
        Ok(())
    }

    fn forget_failure(&self) {
        let position = self.worker.position.load(Relaxed);
        self.worker
            .status
            .send_if_modified(|status| status.failure.take_if(|failure| failure.lsn < position).is_some());
    }

    /// Writes the batch into the transaction, which begins now if there is none.
    async fn write(&mut self) -> SqlResult<Arc<dyn Transaction>> {
        let txn = match self.txn.clone() {
            Some(txn) => txn,
            None => {
                let txn = self.worker.begin(self.session).await?;
                let stored = self.worker.stored_position(&*txn).await?;
                if stored.lsn != self.worker.position.load(Relaxed) {
                    return Err(overtaken());
                }
                self.txn.insert(txn).clone()
            }
        };
        Box::pin(self.batch.write(self.session)).await?;
        Ok(txn)
    }

    async fn commit(&mut self) -> SqlResult<()> {
        assert!(
            self.current.is_none(),
            "a subscription commits a part of the publisher's transaction"
        );
        let (txn, worker) = (self.write().await?, self.worker);
        let position = Position {
            lsn: self.reached,
            slot: worker.subscription.slot.clone(),
            time: worker.now(),
        };
        txn.put(
            keys::subscription_position(worker.subscription.oid),
            encode(&position)?,
        )
        .await?;
        Box::pin(self.session.commit()).await?;
        (self.txn, self.has_complete, self.committed_at) = (None, false, worker.now());
        worker.position.store(position.lsn, Relaxed);
        *worker.applying.lock() = None;
        self.forget_failure();
        confirm(worker, self.source, false).await;
        Ok(())
    }
}
