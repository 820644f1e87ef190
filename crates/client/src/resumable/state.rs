//! Chooses the transaction in which a resumable one reads, and replaces those that have ended.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use meridian_rpc::direct::ReadNow;
use meridian_rpc::{KvError, v1};
use meridian_types::{KeyRange, Timestamp, limits};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::scan::OpenScan;
use crate::client::Inner;
use crate::error::{Error, Result};
use crate::locker::CallRetries;
use crate::options::{Isolation, TxnOptions};
use crate::session::{Failure, Session};
use crate::transaction::Transaction;
use crate::txn::{CommitOptions, Origin, TimeLimit, Txn};

/// Transactions in query processors end after this time without use.
const IDLE: Duration = Duration::from_secs(5);

/// The reads between two refreshes.
#[derive(Default)]
pub(super) struct View {
    /// Set by the first answer.
    at: OnceLock<Timestamp>,
    min_start: Option<Timestamp>,
}

/// A transaction in a query processor.
pub(super) struct Source {
    /// Its scans between two pages, so that they end with it.
    pub scans: Mutex<BTreeMap<u64, OpenScan>>,
    pub txn: Transaction,
    began: Instant,
}

impl Source {
    fn is_lost(&self) -> bool {
        self.txn.open.session.is_lost() || self.txn.open.check().is_err()
    }

    /// The second half of its life is left for a commit, and for reads that are under way.
    fn is_usable(&self) -> bool {
        let max_age = || self.txn.open.lock().terms.max_age.unwrap_or(limits::MAX_TXN_AGE);
        !self.is_lost() && self.began.elapsed() < max_age() / 2
    }
}

/// Stands in for a transaction that the query processor has not begun yet.
struct Deferred {
    /// A local session, which has taken all snapshots so far.
    session: Arc<Session>,
    /// When that transaction would be too old.
    until: Instant,
}

impl Deferred {
    /// A query processor that drains does not wait for it, so it must commit in another one.
    fn is_usable(&self, now: Instant) -> bool {
        !self.session.is_lost() && !self.session.is_closing() && now < self.until
    }
}

/// The transaction that must begin before a view can be read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Missing {
    Present,
    Past(Timestamp),
    /// The deferred one, at its last snapshot.
    Deferred {
        start: Timestamp,
        is_refreshed: bool,
    },
}

/// What a resumable transaction shares with its scans and the keeper.
pub(super) struct Shared {
    pub client: Arc<Inner>,
    pub options: TxnOptions,
    /// Its number at the keeper.
    pub id: usize,
    /// Keys that it has read, which show that the user may pin.
    pub readable: OnceLock<KeyRange>,
    state: Mutex<State>,
}

pub(super) struct State {
    pub view: Arc<View>,
    /// Reads the present, and can commit. Stays until the end once `is_attached`.
    main: Option<Arc<Source>>,
    /// Only before the first `main`.
    deferred: Option<Deferred>,
    /// `main` has read a snapshot, which is then the last one.
    has_main_read: bool,
    /// These read a snapshot with `at`.
    past: BTreeMap<Timestamp, Arc<Source>>,
    /// The first and the last snapshot, each with the time when it was the present.
    snapshots: Option<[(Timestamp, Instant); 2]>,
    pub is_attached: bool,
    has_ended: bool,
    last_used: Instant,
    cluster_version: u32,
    pub commit_options: Option<CommitOptions>,
    pub next_scan: u64,
}

impl State {
    pub fn snapshot(&self) -> Option<Timestamp> {
        let attached = self.main.as_ref().filter(|_| self.is_attached);
        let read = attached.and_then(|main| main.txn.snapshot());
        let last = self.snapshots.map(|[_, (last, _)]| last);
        last.max(read.map(|snapshot| snapshot.timestamp))
    }

    pub fn cluster_version(&self) -> u32 {
        let main = self.main.as_ref().map_or(0, |main| main.txn.cluster_version());
        self.cluster_version.max(main)
    }

    pub fn is_suspended(&mut self) -> bool {
        // A commit may follow.
        self.last_used = Instant::now();
        self.drop_unusable(self.last_used);
        let has_snapshot = self.snapshots.is_some() || self.view.at.get().is_some();
        let is_open = self.deferred.is_some() || (self.main.is_some() && self.has_main_read);
        has_snapshot && !self.is_attached && !is_open
    }

    pub fn attach(&mut self) -> Option<Txn> {
        if !self.is_attached && self.is_suspended() {
            return None;
        }
        let txn = Txn::clone(&self.main.as_ref()?.txn);
        self.is_attached = true;
        Some(txn)
    }

    /// The current snapshot and its stateless reads, if the transaction has nothing but that.
    pub fn mere_snapshot(&mut self) -> Option<(ReadNow, Timestamp)> {
        let Some(main) = &self.main else {
            return self.deferred_snapshot();
        };
        let at = *self.view.at.get().filter(|_| !self.is_attached)?;
        self.last_used = Instant::now();
        Some((main.txn.open.session.read_now.clone()?, at))
    }

    /// The same, only while it is deferred. Fixes the snapshot, unless that needs a wait.
    pub fn deferred_snapshot(&mut self) -> Option<(ReadNow, Timestamp)> {
        let reads = self.deferred.as_ref()?.session.read_now.clone()?;
        self.last_used = Instant::now();
        if let Some(at) = self.view.at.get() {
            return Some((reads, *at));
        }
        // A new snapshot must be able to commit.
        self.deferred
            .as_ref()
            .filter(|deferred| deferred.is_usable(self.last_used))?;
        let present = reads.present(self.snapshots.is_none());
        let at = present.filter(|_| present >= self.view.min_start)?;
        self.view.at.set(at).ok()?;
        let taken = (at, self.last_used);
        self.snapshots.get_or_insert([taken; 2])[1] = taken;
        Some((reads, at))
    }

    /// The same, only if this call fixes the snapshot.
    pub fn new_deferred_snapshot(&mut self) -> Option<(ReadNow, Timestamp)> {
        match self.view.at.get() {
            Some(_) => None,
            None => self.deferred_snapshot(),
        }
    }

    /// For the commit of a deferred transaction: the session and the snapshot at which it begins.
    pub fn take_deferred(&mut self) -> Option<(Arc<Session>, Timestamp)> {
        let start = *self.view.at.get()?;
        let deferred = self
            .deferred
            .take_if(|deferred| deferred.is_usable(Instant::now()))?;
        Some((deferred.session, start))
    }

    /// Reads that are under way keep their transaction until they end.
    fn drop_unusable(&mut self, now: Instant) {
        self.deferred.take_if(|deferred| !deferred.is_usable(now));
        self.main.take_if(|main| !self.is_attached && !main.is_usable());
        if !self.past.is_empty() {
            self.past.retain(|_, source| source.is_usable());
        }
    }

    /// Ends the transactions that are idle, old or lost.
    pub fn suspend_if_due(&mut self) {
        self.drop_unusable(Instant::now());
        if self.last_used.elapsed() >= IDLE {
            self.deferred = None;
            let is_busy = |source: &Arc<Source>| Arc::strong_count(source) > 1;
            self.main.take_if(|main| !self.is_attached && !is_busy(main));
            self.past.retain(|_, source| is_busy(source));
        }
    }

    /// Its oldest snapshot from `horizon` on, if that has at least this age.
    pub fn to_pin(&self, horizon: Timestamp, age: Duration) -> Option<Timestamp> {
        let (at, taken) = self.snapshots?.into_iter().find(|(at, _)| *at >= horizon)?;
        (taken.elapsed() >= age).then_some(at)
    }

    fn is_main(&self, source: &Arc<Source>) -> bool {
        self.main.as_ref().is_some_and(|main| Arc::ptr_eq(main, source))
    }

    /// The transaction that reads a view; otherwise the one that must begin.
    fn source(&mut self, view: &Arc<View>, sees_writes: bool) -> Result<Result<Arc<Source>, Missing>> {
        if self.has_ended {
            return Err(KvError::invalid("the transaction has ended").into());
        }
        self.last_used = Instant::now();
        self.drop_unusable(self.last_used);
        let may_use_main = Arc::ptr_eq(view, &self.view) && (sees_writes || !self.is_attached);
        if may_use_main
            && self.deferred.is_some()
            && let Some(start) = self.snapshot()
        {
            let is_refreshed = view.at.get().is_none();
            return Ok(Err(Missing::Deferred { start, is_refreshed }));
        }
        match (self.main.as_ref().filter(|_| may_use_main), view.at.get()) {
            (Some(main), _) => Ok(Ok(main.clone())),
            (None, Some(at)) => Ok(self.past.get(at).cloned().ok_or(Missing::Past(*at))),
            (None, None) if may_use_main => Ok(Err(Missing::Present)),
            (None, None) => Err(suspended()),
        }
    }
}

impl Shared {
    pub async fn begin(client: Arc<Inner>, options: TxnOptions) -> Result<Arc<Self>> {
        let main = match options.at {
            Some(_) => None,
            None => Some(open(&client, options, Origin::New).await?),
        };
        Ok(Self::new(client, options, main))
    }

    pub async fn begin_again(client: Arc<Inner>, options: TxnOptions, origin: Origin) -> Result<Arc<Self>> {
        let main = open(&client, options, origin).await?;
        let shared = Self::new(client, options, Some(main));
        // A successor of `main` would have another id.
        shared.lock().is_attached = true;
        Ok(shared)
    }

    /// `None` unless it can take snapshots in this process, and could be suspended.
    pub fn defer(client: &Arc<Inner>, options: TxnOptions) -> Option<Arc<Self>> {
        let reads_past = options.at.is_some() || options.max_staleness.is_some();
        if reads_past || needs_main(&options) || !client.changes_tables {
            return None;
        }
        let session = client.pool.current()?;
        let terms = session.read_now.as_ref()?.terms();
        let terms = terms.filter(|terms| terms.pin_after_ms != 0)?;
        client
            .keeper
            .note(Duration::from_millis(terms.pin_after_ms), false);
        let shared = Self::new(client.clone(), options, None);
        let mut state = shared.lock();
        let until = state.last_used + Duration::from_millis(terms.max_age_ms / 2);
        state.deferred = Some(Deferred { session, until });
        state.cluster_version = terms.cluster_version;
        drop(state);
        Some(shared)
    }

    fn new(client: Arc<Inner>, options: TxnOptions, main: Option<Arc<Source>>) -> Arc<Self> {
        let view = View {
            at: options.at.map_or_else(OnceLock::new, OnceLock::from),
            min_start: options.min_start,
        };
        let state = Mutex::new(State {
            view: Arc::new(view),
            is_attached: needs_main(&options) && main.is_some(),
            main,
            deferred: None,
            has_main_read: false,
            past: BTreeMap::new(),
            snapshots: None,
            has_ended: false,
            last_used: Instant::now(),
            cluster_version: 0,
            commit_options: None,
            next_scan: 0,
        });
        Arc::new_cyclic(|shared| Self {
            id: client.keeper.add(&client, shared.clone()),
            client,
            options,
            readable: OnceLock::new(),
            state,
        })
    }

    pub fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub fn view(&self) -> Arc<View> {
        self.lock().view.clone()
    }

    pub fn note_readable(&self, keys: impl FnOnce() -> KeyRange) {
        if !self.client.changes_tables {
            self.readable.get_or_init(keys);
        }
    }

    /// Returns the transaction that could commit.
    pub fn end(&self) -> Option<Arc<Source>> {
        let mut state = self.lock();
        if std::mem::replace(&mut state.has_ended, true) {
            return None;
        }
        state.past.clear();
        state.deferred = None;
        state.commit_options = None;
        state.cluster_version = state.cluster_version();
        state.main.take()
    }

    /// Ends a deferred transaction, and begins the one that commits it. No read shares that, so it
    /// needs no [`Source`].
    pub async fn end_deferred(&self, (session, start): (Arc<Session>, Timestamp)) -> Result<Transaction> {
        self.end();
        let limit = TimeLimit::Each(self.options.deadline.unwrap_or(self.client.deadline));
        let options = TxnOptions {
            isolation: Isolation::Snapshot,
            ..self.options
        };
        let origin = Origin::Commit(session, start);
        let txn = Transaction::begin_after(self.client.clone(), options, limit, origin).await?;
        txn.open.check()?;
        Ok(txn)
    }

    /// A transaction that reads the view. Without `sees_writes`, one to which none was sent.
    pub async fn source(&self, view: &Arc<View>, sees_writes: bool) -> Result<Arc<Source>> {
        let found = self.lock().source(view, sees_writes)?;
        match found {
            Ok(source) => Ok(source),
            // Boxed because few calls need it.
            Err(missing) => Box::pin(self.reopen(view, sees_writes, missing)).await,
        }
    }

    async fn reopen(&self, view: &Arc<View>, sees_writes: bool, mut missing: Missing) -> Result<Arc<Source>> {
        let mut retries = None;
        loop {
            let opened = match self.open_missing(view, missing).await {
                Ok(source) => Some(source),
                Err(error) => {
                    let retries = retries.get_or_insert_with(|| CallRetries::new(&self.client));
                    pause(retries, error).await?;
                    None
                }
            };
            let mut state = self.lock();
            // Another read may have been faster.
            match (state.source(view, sees_writes)?, opened) {
                (Ok(other), _) => return Ok(other),
                (Err(needed), Some(source)) if needed == missing => {
                    if let Missing::Past(at) = missing {
                        state.past.insert(at, source.clone());
                    } else {
                        (state.main, state.deferred) = (Some(source.clone()), None);
                        state.has_main_read = missing != Missing::Present;
                    }
                    return Ok(source);
                }
                (Err(needed), _) => missing = needed,
            }
        }
    }

    async fn open_missing(&self, view: &View, missing: Missing) -> Result<Arc<Source>> {
        let mut options = TxnOptions {
            at: None,
            min_start: view.min_start,
            max_staleness: None,
            ..self.options
        };
        let mut origin = Origin::New;
        match missing {
            Missing::Present => {}
            // The snapshot may be from a query processor whose clock is ahead.
            Missing::Past(at) => {
                (options.at, options.min_start, options.read_only) = (Some(at), Some(at), true)
            }
            Missing::Deferred { start, .. } => {
                let session = self
                    .lock()
                    .deferred
                    .as_ref()
                    .map(|deferred| deferred.session.clone());
                origin = Origin::Snapshot(session.ok_or_else(suspended)?, start);
                // A serializable transaction is deferred only if its reads need no check.
                options.isolation = Isolation::Snapshot;
            }
        }
        let source = open(&self.client, options, origin).await?;
        if let Missing::Deferred {
            is_refreshed: true, ..
        } = missing
        {
            source.txn.refresh(view.min_start.unwrap_or_default()).await?;
        }
        Ok(source)
    }

    /// Runs a read of the current view, again if its transaction is lost.
    pub async fn read<T, F>(&self, read: impl Fn(Arc<Source>) -> F) -> Result<T>
    where
        F: Future<Output = Result<(T, Option<v1::Snapshot>)>>,
    {
        let (view, mut retries) = (self.view(), None);
        loop {
            let source = self.source(&view, true).await?;
            match read(source.clone()).await {
                Ok((answer, snapshot)) if self.accepts(&view, &source, snapshot) => return Ok(answer),
                Ok(_) => {}
                Err(error) => Box::pin(self.recover(&source, error, &mut retries)).await?,
            }
        }
    }

    /// Whether an answer with this snapshot belongs to the view. A lost transaction can still have
    /// answers under way when its successor takes another snapshot.
    pub fn accepts(&self, view: &View, source: &Arc<Source>, snapshot: Option<v1::Snapshot>) -> bool {
        let version = source.txn.cluster_version();
        let pin_after = source.txn.open.lock().terms.pin_after;
        let mut state = self.lock();
        let now = Instant::now();
        (state.last_used, state.cluster_version) = (now, version.max(state.cluster_version));
        let is_main = state.is_main(source);
        state.has_main_read |= is_main;
        // An older cluster could not validate its commit after a suspension.
        state.is_attached |= is_main && (snapshot.is_none() || pin_after.is_none());
        let Some(v1::Snapshot { timestamp, age_ms }) = snapshot else {
            return is_main || state.has_ended || view.at.get().is_some();
        };
        let (at, age) = (Timestamp(timestamp), Duration::from_millis(age_ms));
        if is_main {
            view.at.get_or_init(|| at);
        }
        if view.at.get() != Some(&at) && !(is_main && state.is_attached) {
            return false;
        }
        let taken = (at, now.checked_sub(age).unwrap_or(now));
        let is_first = state.snapshots.is_none();
        let [_, last] = state.snapshots.get_or_insert([taken; 2]);
        if last.0 < at {
            *last = taken;
        }
        drop(state);
        if let Some(pin_after) = pin_after {
            self.client.keeper.note(pin_after, is_first && age >= pin_after);
        }
        true
    }

    /// After a read has failed: backs off before the retry, or returns the error.
    pub async fn recover<'a>(
        &'a self,
        source: &Arc<Source>,
        error: Error,
        retries: &mut Option<CallRetries<'a>>,
    ) -> Result<()> {
        let is_needed = {
            let state = self.lock();
            state.is_attached && state.is_main(source)
        };
        if is_needed || !source.is_lost() || matches!(error.kv(), Some(KvError::SnapshotTooOld { .. })) {
            return Err(error);
        }
        pause(
            retries.get_or_insert_with(|| CallRetries::new(&self.client)),
            error,
        )
        .await
    }

    pub fn has_scan_without_snapshot(&self) -> bool {
        let state = self.lock();
        state.view.at.get().is_none() && Arc::strong_count(&state.view) > 1
    }

    pub async fn refresh(&self, min_start: Timestamp) -> Result<()> {
        let main = self.lock().main.clone();
        let sent = match &main {
            Some(main) => main.txn.refresh(min_start).await,
            None => Ok(()),
        };
        let mut state = self.lock();
        if sent.is_err() || main.is_none_or(|main| !state.is_main(&main)) {
            if state.is_attached {
                return sent;
            }
            state.main = None;
        }
        // Snapshots never go back, even in a query processor whose clock is behind.
        let last = state.snapshot().max(state.view.at.get().copied());
        state.view = Arc::new(View {
            at: OnceLock::new(),
            min_start: state.view.min_start.max(last).max(Some(min_start)),
        });
        Ok(())
    }
}

/// Whether the query processor collects the transaction's reads, or measures them.
fn needs_main(options: &TxnOptions) -> bool {
    options.trace || (options.isolation == Isolation::Serializable && !options.read_only)
}

async fn open(client: &Arc<Inner>, options: TxnOptions, origin: Origin) -> Result<Arc<Source>> {
    let limit = TimeLimit::Each(options.deadline.unwrap_or(client.deadline));
    Ok(Arc::new(Source {
        txn: Transaction::begin_after(client.clone(), options, limit, origin).await?,
        scans: Mutex::default(),
        began: Instant::now(),
    }))
}

/// Backs off before another transaction is tried. Not after overload, which that would add to.
async fn pause(retries: &mut CallRetries<'_>, error: Error) -> Result<()> {
    match error {
        Error::Kv(error @ (KvError::Aborted { .. } | KvError::Unavailable { .. })) => {
            retries.pause(Failure::Kv(error)).await
        }
        error => Err(error),
    }
}

/// The error for what needs the transaction that has taken the snapshot.
pub(super) fn suspended() -> Error {
    let why = "it was suspended, because it was idle or old, or its query processor was lost".to_owned();
    KvError::Aborted { why }.into()
}
