//! The listeners of one database in one process. They share a reader of the queue: the job
//! `notifications`, which runs only while there are any.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::BoxFuture;
use meridian_sql_executor::Signal;
use meridian_sql_ir::store::Store;
use meridian_sql_jobs::{Commits, Job};
use meridian_sql_transaction::logged;
use meridian_sql_types::memory::{Held, Memory};
use meridian_sql_types::session::{Notification, SessionObjects};
use meridian_sql_types::{Context, SqlError, SqlResult};
use parking_lot::Mutex;

use super::queue::{Reader, Sent, is_empty};
use super::staged::Staged;

/// The backoff after an error.
const ERROR_PAUSE_MS: u64 = 500;
/// The pause in an idle cluster. Far less than the retention of notifications.
const IDLE_PAUSE_MICROS: i64 = 10_000_000;
/// Bounds the memory of a session.
const MAX_CHANNELS: usize = 100_000;
/// The memory of one subscription, in the hub and in the inbox.
const CHANNEL_BYTES: usize = 512;

/// Sessions by their ids.
type Subscribers = BTreeMap<u64, Arc<SessionObjects>>;

/// Fans notifications out to the sessions that listen on their channels.
pub(in crate::engine) struct Hub {
    store: Arc<dyn Store>,
    job: Arc<Job>,
    /// The commits since the last run of the job.
    commits: Mutex<Commits>,
    /// No channel is without subscribers. They are added only while `reading` is locked.
    channels: Mutex<BTreeMap<String, Subscribers>>,
    /// How many reads have begun.
    begun: AtomicU64,
    reading: futures::lock::Mutex<Reading>,
}

#[derive(Default)]
struct Reading {
    reader: Option<Reader>,
    /// The number of the last read that has succeeded.
    done: u64,
}

impl Hub {
    pub(in crate::engine) fn new(store: Arc<dyn Store>, job: Arc<Job>, commits: Commits) -> Arc<Self> {
        Arc::new(Self {
            store,
            job,
            commits: Mutex::new(commits),
            channels: Mutex::default(),
            begun: AtomicU64::new(0),
            reading: futures::lock::Mutex::default(),
        })
    }

    /// Delivers all that was committed before this call. Concurrent calls share a read.
    async fn catch_up(&self) -> SqlResult<futures::lock::MutexGuard<'_, Reading>> {
        let too_old = self.begun.load(Ordering::SeqCst);
        let mut reading = self.reading.lock().await;
        if reading.done <= too_old || reading.reader.is_none() {
            let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
            self.read(&mut reading.reader).await?;
            reading.done = number;
        }
        Ok(reading)
    }

    /// Afterwards there is a reader. Cancel-safe.
    async fn read(&self, reader: &mut Option<Reader>) -> SqlResult<()> {
        if let Some(open) = reader {
            let is_wanted = |channel: &str| self.channels.lock().contains_key(channel);
            if let Some(all) = open.next(&*self.store, &is_wanted).await? {
                for sent in all {
                    match sent {
                        Sent::Inline(notifications) => self.deliver(notifications),
                        Sent::Staged(staged) => self.deliver_staged(&staged),
                    }
                }
                return Ok(());
            }
            for session in self.channels.lock().values().flat_map(Subscribers::values) {
                session.inbox.miss();
            }
        }
        *reader = Some(Reader::at_end(&*self.store).await?);
        Ok(())
    }

    fn deliver(&self, notifications: Vec<Notification>) {
        let channels = self.channels.lock();
        for notification in notifications.into_iter().map(Arc::new) {
            let sessions = channels.get(&notification.channel).into_iter().flatten();
            sessions.for_each(|(_, session)| session.inbox.push(&notification));
        }
    }

    fn deliver_staged(&self, staged: &Staged) {
        let channels = self.channels.lock();
        let mut listeners = BTreeMap::new();
        for (channel, sessions) in channels.iter().filter(|(channel, _)| staged.may_have(channel)) {
            for (id, session) in sessions {
                let (_, wanted) = listeners.entry(*id).or_insert((session, BTreeSet::new()));
                wanted.insert(channel.clone());
            }
        }
        for (session, wanted) in listeners.into_values() {
            session.inbox.push_staged(wanted, staged.read(self.store.clone()));
        }
    }

    /// One run of the job.
    pub(super) async fn follow(self: Arc<Self>) -> SqlResult<()> {
        // The next read begins where a failed one did, and notices if that is too late.
        let result = self.read_if_due().await;
        if result.is_err() {
            self.store.sleep(ERROR_PAUSE_MS).await;
        }
        result
    }

    async fn read_if_due(&self) -> SqlResult<()> {
        {
            let mut reading = self.reading.lock().await;
            if self.channels.lock().is_empty() {
                reading.reader = None;
                return Ok(());
            }
        }
        self.job.wake_on_commit();
        let is_behind = self.commits.lock().take() || !self.job.failing_for().is_zero();
        // Trimming would overtake a reader that rests, which the reader must take for a loss.
        if is_behind || !is_empty(&*self.store).await? {
            self.catch_up().await?;
            self.job.wake_in(IDLE_PAUSE_MICROS);
        }
        Ok(())
    }
}

/// The subscriptions of a session. They end when it is dropped.
pub(in crate::engine) struct Listener {
    hub: Arc<Hub>,
    session: u64,
    objects: Arc<SessionObjects>,
    /// The channels to which it may be subscribed though its inbox does not have them.
    unsettled: BTreeSet<String>,
    held: Held,
}

impl Listener {
    pub(in crate::engine) fn new(hub: Arc<Hub>, context: &Context) -> Self {
        Self {
            hub,
            session: context.session_id,
            objects: context.objects.clone(),
            unsettled: BTreeSet::new(),
            held: Memory::within(context.memory.clone(), context.memory.statement_limit()).hold(),
        }
    }

    /// Its inbox gets what is committed on these channels from now on, and nothing older.
    pub(super) async fn subscribe(&mut self, mut wanted: Vec<String>) -> SqlResult<()> {
        let inbox = &self.objects.inbox;
        wanted.retain(|channel| !inbox.has_channel(channel));
        if wanted.is_empty() {
            return Ok(());
        }
        if inbox.channel_count() + wanted.len() > MAX_CHANNELS {
            let what = format!("a session can listen on {MAX_CHANNELS} channels");
            return Err(SqlError::over_limit(what).hint("Use UNLISTEN."));
        }
        self.held
            .set((inbox.channel_count() + wanted.len()) * CHANNEL_BYTES)?;
        let _reading = self.hub.catch_up().await?;
        if self.hub.channels.lock().is_empty() {
            let job = &self.hub.job;
            job.wake_in(job.kind.interval().as_micros() as i64);
        }
        for channel in wanted {
            self.unsettled.insert(channel.clone());
            let mut channels = self.hub.channels.lock();
            let subscribers = channels.entry(channel).or_default();
            subscribers.insert(self.session, self.objects.clone());
        }
        Ok(())
    }

    /// Applies the requests of a committed transaction, to whose channels it has subscribed.
    pub(super) fn apply(&mut self, signals: &[Signal]) {
        let inbox = &self.objects.inbox;
        for signal in signals {
            let ended = match signal {
                Signal::Listen(channel) => {
                    inbox.listen(channel);
                    continue;
                }
                Signal::Unlisten(Some(channel)) => vec![channel.clone()],
                Signal::Unlisten(None) => inbox.channels(),
                Signal::Notify(_) => continue,
            };
            ended.iter().for_each(|channel| inbox.unlisten(channel));
            self.unsettled.extend(ended);
        }
    }

    /// Ends the subscriptions that its inbox does not have. Returns whether any are left.
    pub(super) fn settle(&mut self) -> bool {
        let inbox = &self.objects.inbox;
        let mut ended = std::mem::take(&mut self.unsettled);
        ended.retain(|channel| !inbox.has_channel(channel));
        for channel in &ended {
            let mut channels = self.hub.channels.lock();
            if let Some(subscribers) = channels.get_mut(channel) {
                subscribers.remove(&self.session);
                if subscribers.is_empty() {
                    channels.remove(channel);
                }
            }
        }
        if !ended.is_empty() {
            inbox.drop_unwanted();
        }
        let needed = inbox.channel_count() * CHANNEL_BYTES;
        self.held.release(self.held.bytes().saturating_sub(needed));
        needed > 0
    }

    /// Fills the inbox with what is committed by now. After an error, that arrives later.
    pub(in crate::engine) fn receive(&self) -> BoxFuture<'static, ()> {
        let hub = self.hub.clone();
        Box::pin(async move {
            logged(hub.catch_up().await, "read the notifications");
        })
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.apply(&[Signal::Unlisten(None)]);
        self.settle();
    }
}
