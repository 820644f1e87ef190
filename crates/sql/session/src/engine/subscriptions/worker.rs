//! The worker of a subscription: its claim, the fence of its transactions, and its errors.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use futures::future::{Either, select};
use meridian_sql_ir::catalog::subscriptions::{Failure, Position, Status, Subscription};
use meridian_sql_ir::catalog::{Database, keys};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::liveness::{Runner, is_vacant};
use meridian_sql_ir::records::{decode, encode, load, try_commit};
use meridian_sql_ir::store::{Begin, Transaction};
use meridian_sql_jobs::Kind;
use meridian_sql_replication::subscriber::source::Source;
use meridian_sql_transaction::logged;
use meridian_sql_types::error::{Refusal, state};
use meridian_sql_types::types::opaque::lsn::lsn_text;
use meridian_sql_types::{SqlError, SqlResult};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{copy, stream};
use crate::engine::Engine;
use crate::engine::client::EngineSession;
use crate::engine::replay::NoReplay;
use crate::engine::startup::Startup;

/// After so long, a worker that is partitioned from its cluster ends, and so frees the slot.
const ISOLATION_MICROS: i64 = 30_000_000;
/// The backoff after an error: `wal_retrieve_retry_interval`.
const RETRY_MICROS: i64 = 5_000_000;
/// How often in a row it retries after a conflict, or while the slot is still in use.
const ATTEMPTS: u64 = 10;
const PAUSE_MS: u64 = 50;
/// The pause between two reports of a worker, to its cluster or to its publisher.
pub(super) const REPORT_MS: u64 = 1_000;
/// How much of an error is stored.
const MESSAGE_CHARS: usize = 4_000;

pub(super) struct Worker {
    pub(super) engine: Arc<Engine>,
    pub(super) subscription: Subscription,
    /// The stored form of that.
    definition: Bytes,
    /// What the next report stores.
    pub(super) status: watch::Sender<Status>,
    /// Whether the cluster version is one in which nodes do not ask each other for keepalives.
    pub(super) stores_keepalives: AtomicBool,
    runner: Runner,
    /// The committed position.
    pub(super) position: AtomicU64,
    /// The commits of the first and the last of the publisher's transactions that are not committed
    /// here yet.
    pub(super) applying: Mutex<Option<(u64, u64)>>,
    /// Up to this commit, transactions are applied one by one, to find the one that fails.
    pub(super) careful_until: AtomicU64,
    /// For the metrics: the publisher's time before which all commits are applied.
    pub(super) applied_until: Arc<AtomicI64>,
}

/// Runs the subscription with this key, unless it has a worker or needs none.
pub(super) async fn run(engine: Arc<Engine>, key: Bytes) -> SqlResult<()> {
    let Some(worker) = Worker::claim(engine, key).await? else {
        return Ok(());
    };
    let ending = select(Box::pin(worker.keep_reporting()), Box::pin(worker.watch_claim()));
    // The work comes last, because it may use up the task's cooperative scheduling budget.
    let error = match select(ending, Box::pin(worker.work())).await {
        Either::Left(_) => None,
        Either::Right((error, _)) => Some(error),
    };
    worker.release(error).await
}

/// Whether an error is transient: not due to the subscription or its rows.
fn is_transient(error: &SqlError) -> bool {
    let class = error.code.get(..2).unwrap_or_default();
    ["08", "40", "53", "57", "72"].contains(&class) || error.code == state::OBJECT_IN_USE
}

/// The text of an error with all its parts.
fn described(error: &SqlError) -> String {
    let context = error.names.as_ref().and_then(|names| names.context.as_ref());
    let mut text = error.message.clone();
    for (label, part) in [
        ("CONTEXT", context),
        ("HINT", error.hint.as_ref()),
        ("DETAIL", error.detail.as_ref()),
    ] {
        text.extend(part.map(|part| format!("\n{label}: {part}")));
    }
    text.chars().take(MESSAGE_CHARS).collect()
}

impl Worker {
    async fn claim(engine: Arc<Engine>, key: Bytes) -> SqlResult<Option<Self>> {
        let txn = engine.store.begin(Begin::default()).await?;
        let Some(definition) = txn.get(vec![key], true).await?.pop().flatten() else {
            return Ok(None);
        };
        let subscription: Subscription = decode(&definition)?;
        let key = keys::subscription_status(subscription.oid);
        let mut status = Status::load(&*txn, subscription.oid).await?;
        let is_own = subscription.cluster == engine.subscriber()?.cluster();
        if !subscription.is_enabled || !is_own || !is_vacant(&*txn, &status, (engine.clock)()).await? {
            return Ok(None);
        }
        let runner = Runner::new(&engine.liveness, &*txn);
        runner.claim.allow_rest();
        status.copying = None;
        runner.checkpoint(&*txn, key, &mut status).await?;
        if !try_commit(&*txn).await? {
            return Ok(None);
        }
        Ok(Some(Self {
            applied_until: engine.monitor.metrics.worker(),
            engine,
            subscription,
            definition,
            status: watch::Sender::new(status),
            stores_keepalives: AtomicBool::new(true),
            runner,
            position: AtomicU64::new(0),
            applying: Mutex::default(),
            careful_until: AtomicU64::new(0),
        }))
    }

    pub(super) fn now(&self) -> i64 {
        (self.engine.clock)()
    }

    /// Whether the definition is still its own. If so, the commit checks that again.
    async fn is_current(&self, txn: &dyn Transaction) -> SqlResult<bool> {
        let found = txn
            .get(vec![self.subscription.key()], true)
            .await?
            .pop()
            .flatten();
        Ok(found.as_ref() == Some(&self.definition))
    }

    /// The stored status, unless another worker has taken over.
    async fn own_status(&self, txn: &dyn Transaction) -> SqlResult<Option<Status>> {
        let stored: Option<Status> = load(txn, keys::subscription_status(self.subscription.oid)).await?;
        Ok(stored.filter(|stored| stored.worker == self.runner.number))
    }

    /// Stores the status if it has changed. Returns whether the worker is to go on.
    async fn report(&self) -> SqlResult<bool> {
        let (now, txn) = (self.now(), self.engine.store.begin(Begin::default()).await?);
        let is_current = self.is_current(&*txn).await?;
        let Some(stored) = self.own_status(&*txn).await?.filter(|_| is_current) else {
            return Ok(false);
        };
        let are_asked_for = Feature::RestingLeases.is_enabled(&*txn);
        self.stores_keepalives.store(!are_asked_for, Relaxed);
        let mut status = self.status.borrow().clone();
        status.until = stored.until;
        // Before cluster version 10, only these writes renew the claim.
        if status == stored && status.claim.is_some() {
            self.runner.note_waiting();
            txn.rollback().await;
            return Ok(true);
        }
        let key = keys::subscription_status(self.subscription.oid);
        self.runner.checkpoint(&*txn, key, &mut status).await?;
        txn.commit().await?;
        self.runner.claim.note_renewal(now);
        Ok(true)
    }

    /// Reports when the status has changed, and after each run of the job `subscriptions`. That job
    /// runs when a definition has changed, and when another worker may have taken over.
    async fn keep_reporting(&self) {
        let mut runs = self.engine.monitor.jobs.of_node(Kind::Subscriptions).ends();
        let mut status = self.status.subscribe();
        let has_lease = self.runner.claim.stamp.id.is_some();
        let mut is_reported = false;
        loop {
            self.engine.store.sleep(REPORT_MS).await;
            if has_lease && is_reported {
                select(pin!(runs.changed()), pin!(status.changed())).await;
            }
            runs.mark_unchanged();
            status.mark_unchanged();
            match logged(self.report().await, "store the status of a subscription") {
                Some(false) => return,
                reported => is_reported = reported.is_some(),
            }
        }
    }

    /// Returns when the worker is cut off from its cluster. A report may then never get an answer.
    async fn watch_claim(&self) {
        while let left @ 1.. = ISOLATION_MICROS - self.runner.claim.silence(self.now()) {
            let left_ms = left.unsigned_abs() / 1_000;
            self.engine.store.sleep(left_ms.max(REPORT_MS)).await;
        }
    }

    /// Releases the claim. After an error, any process may retry later. Returns that error.
    async fn release(&self, error: Option<SqlError>) -> SqlResult<()> {
        let txn = self.engine.store.begin(Begin::default()).await?;
        if self.own_status(&*txn).await?.is_none() {
            return Ok(());
        }
        // That of an outdated definition says nothing about the new one.
        let is_current = self.is_current(&*txn).await?;
        let error = error.filter(|_| is_current);
        let mut status = self.status.borrow().clone();
        let was_copying = status.copying.take().is_some();
        (status.worker, status.until, status.claim) = (0, 0, None);
        if let Some(error) = &error {
            self.engine.monitor.metrics.subscription_errors.add(1);
            status.until = self.now() + RETRY_MICROS;
            status.sync_errors += u64::from(was_copying);
            status.apply_errors += u64::from(!was_copying);
            status.failure = Some(Failure {
                code: error.code.to_owned(),
                message: described(error),
                time: self.now(),
                lsn: self.applying.lock().map_or(0, |(_, last)| last),
            });
            if self.subscription.disables_on_error && !is_transient(error) {
                let disabled = Subscription {
                    is_enabled: false,
                    ..self.subscription.clone()
                };
                txn.put(disabled.key(), encode(&disabled)?).await?;
                status.until = 0;
            }
        }
        txn.put(keys::subscription_status(self.subscription.oid), encode(&status)?)
            .await?;
        let committed = txn.commit().await;
        error.map_or(committed, Err)
    }

    /// Works until an error that must be shown.
    async fn work(&self) -> SqlError {
        let mut attempts = 0;
        loop {
            let before = self.position.load(Relaxed);
            *self.applying.lock() = None;
            let Err(error) = Box::pin(self.attempt()).await;
            attempts = if self.position.load(Relaxed) > before {
                1
            } else {
                attempts + 1
            };
            let applying = *self.applying.lock();
            let may_pass = error.code.starts_with("40") || error.code == state::OBJECT_IN_USE;
            match applying {
                _ if may_pass && attempts <= ATTEMPTS => {}
                _ if error.code.starts_with("08") => return error,
                Some((first, last)) if first < last => self.careful_until.store(last, Relaxed),
                Some((_, lsn)) => {
                    return error.within(&format!(
                        "applying the transaction that finished at {}",
                        lsn_text(lsn)
                    ));
                }
                None => return error,
            }
            tracing::debug!(%error, attempts, "a subscription failed, and connects again");
            self.engine.store.sleep(attempts * PAUSE_MS).await;
        }
    }

    async fn attempt(&self) -> SqlResult<!> {
        self.engine.read_roles().await?;
        let (mut session, subscriber) = (self.session()?, self.engine.subscriber()?);
        loop {
            let source = Source::connect(&*subscriber, &self.subscription).await?;
            // First, because another worker may still commit and confirm.
            let confirmed = source.confirmed().await?;
            let txn = self.begin(&mut session).await?;
            let position = self.stored_position(&*txn).await?;
            let copies = self.subscription.copies(&*txn).await?;
            let catalog = session.transaction().await?.catalog.clone();
            session.undo().await;
            // Even after its rollback, it would pin its snapshot for as long as the stream lasts.
            drop(txn);
            self.check_gap(&position, confirmed)?;
            self.position.store(position.lsn, Relaxed);
            let mut missing = self.subscription.tables.clone();
            missing.retain(|(oid, copy)| {
                *copy != 0 && !copies.contains_key(oid) && catalog.table(*oid).is_some()
            });
            if missing.is_empty() {
                return Box::pin(stream::follow(self, &mut session, &source, &copies)).await;
            }
            // Its temporary slot ends with the connection.
            Box::pin(copy::copy_tables(self, &mut session, &source, &catalog, &missing)).await?;
        }
    }

    pub(super) async fn stored_position(&self, txn: &dyn Transaction) -> SqlResult<Position> {
        let stored: Option<Position> = load(txn, keys::subscription_position(self.subscription.oid)).await?;
        Ok(stored.unwrap_or_default())
    }

    /// The publisher would silently begin at the later LSN.
    fn check_gap(&self, position: &Position, confirmed: u64) -> SqlResult<()> {
        if position.slot != self.subscription.slot || !(1..confirmed).contains(&position.lsn) {
            return Ok(());
        }
        let what = format!(
            "the replication slot has advanced to {}, but changes are applied only up to {}",
            lsn_text(confirmed),
            lsn_text(position.lsn)
        );
        Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
            .hint("Drop the subscription, empty its tables and create it again."))
    }

    /// A session of the owner. Like PostgreSQL's, it has a search path that no user can add to. The
    /// defaults of clients, such as read-only transactions, do not apply.
    fn session(&self) -> SqlResult<EngineSession> {
        let (engine, owner) = (self.engine.clone(), &self.subscription.owner);
        let mut session = EngineSession::new(engine, &Database::default(), owner, "", &Startup::default())?;
        self.check_owner(&session)?;
        let context = Arc::make_mut(&mut session.context);
        for (name, value) in [("session_replication_role", "replica"), ("search_path", "")] {
            context.assign_setting(name, &context.check_setting(name, Some(value))?, false)?;
        }
        Ok(session)
    }

    fn check_owner(&self, session: &EngineSession) -> SqlResult<()> {
        let owner = &self.subscription.owner;
        if session.context.roles.is_superuser(owner) {
            return Ok(());
        }
        let what = format!("the subscription's owner \"{owner}\" is no superuser");
        Err(SqlError::new(state::INSUFFICIENT_PRIVILEGE, what).hint("Use ALTER SUBSCRIPTION … OWNER TO."))
    }

    /// Begins a transaction that can commit only while the definition is unchanged.
    pub(super) async fn begin(&self, session: &mut EngineSession) -> SqlResult<Arc<dyn Transaction>> {
        session.begin_statement().await?;
        self.check_owner(session)?;
        // The publisher's statements are not known, and between their rows a key may be duplicated.
        session.block.constraints.set_all(true);
        let open = session.transaction().await?;
        open.log.forbid_replay(NoReplay::Used("a subscription"));
        open.is_subscriber = true;
        let txn = open.txn.clone();
        match self.is_current(&*txn).await? {
            true => Ok(txn),
            false => Err(SqlError::new(
                state::ADMIN_SHUTDOWN,
                "the subscription has changed",
            )),
        }
    }
}

/// The error for a worker that finds the work of another one.
pub(super) fn overtaken() -> SqlError {
    Refusal::Outdated.with_message("another worker of the subscription has committed")
}
