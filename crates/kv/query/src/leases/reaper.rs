//! Deletes keys and ends leases whose time is over.
//!
//! Every query processor does this, without leader election. Of two that decide about the same
//! entry, one loses a conflict; so does one whose key was written, or whose lease was renewed,
//! meanwhile.
//!
//! ```text
//! idle ── an entry is near, or this node adds one ──> active: reads the entries that are due
//!   ^──── none is near, checked once a minute ──────────┘
//! ```
//! While idle, it reads only what storage has closed anyway, so an unused range stays unused. Only
//! a rare review reads the present, because closed timestamps stand still after a restart. It is
//! not repeated while there are no requests, since no client is there to miss it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use meridian_access::Rights;
use meridian_rpc::KvError;
use meridian_rpc::activity::Activity;
use meridian_rpc::error::KvResult;
use meridian_rpc::v1::Row;
use meridian_types::mutation::PATHS;
use meridian_types::{Key, Timestamp};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::records::{self, Queue};
use super::rules::{self, Batch, Uptime, Verdict};
use super::stored::Stored;
use super::{Update, VERSION, Writes};
use crate::client::Client;
use crate::processor::Processor;

/// Between two passes of an active reaper.
const TICK: Duration = Duration::from_millis(250);
/// Between two looks of an idle one.
const IDLE_TICK: Duration = Duration::from_secs(1);
/// An idle reaper becomes active this long before a key is due. Even during quiescence, it looks
/// once within that time.
const NEAR: Duration = Duration::from_secs(20);
/// An idle reaper reads this far in the past. Storage reports more recent reads to the owner.
const IDLE_LAG: Duration = Duration::from_millis(1_500);
/// Until the first review of an idle reaper, and between the later ones.
const REVIEWS: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(5 * 60));
/// A pass skips the tombstones of earlier ones, except for entries that were due this recently: an
/// entry can be committed after it is due.
const LOOKBACK: Duration = Duration::from_secs(2);
/// This often a pass goes back this much further, for commits that an outage has delayed.
const REWIND: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(15));
/// This often a pass skips nothing.
const FULL_PASS: Duration = Duration::from_secs(60);
/// How long one read or transaction may take.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// Most leases that are ended at a time. Each has its own commit, so that none holds up the others.
const CONCURRENT_LEASES: usize = 32;

/// Tells the reapers of this node about new entries, which they would otherwise notice late.
#[derive(Default)]
pub(crate) struct Wakers {
    leases: Notify,
    keys: Notify,
}

impl Wakers {
    fn of(&self, queue: Queue) -> &Notify {
        match queue {
            Queue::Leases => &self.leases,
            Queue::Keys => &self.keys,
        }
    }

    pub(super) fn wake(&self, queue: Queue) {
        self.of(queue).notify_one();
    }
}

/// Runs until it is dropped.
pub(crate) fn reap(processor: &Arc<Processor>) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        let reaper = Reaper {
            processor,
            client: Client::default(),
            has_leases: AtomicBool::new(false),
            uptime: Mutex::default(),
        };
        tokio::join!(
            reaper.run(Queue::Leases),
            reaper.run(Queue::Keys),
            reaper.track_uptime()
        );
    })
}

struct Reaper<'a> {
    processor: &'a Arc<Processor>,
    client: Client,
    has_leases: AtomicBool,
    uptime: Mutex<Uptime>,
}

impl Reaper<'_> {
    fn latest(&self) -> Timestamp {
        self.processor.env.clock.now().latest
    }

    fn activity(&self) -> &Activity {
        self.processor.env.network.activity()
    }

    fn read_at(&self, at: Timestamp) -> Stored<'_> {
        Stored::new(self.processor, at, Instant::now() + STEP_TIMEOUT)
    }

    async fn begin(&self) -> KvResult<Update<'_>> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        Update::begin(self.processor, &self.client, Timestamp::ZERO, deadline).await
    }

    /// Reads the present while there are leases. That works only while their range has an owner
    /// with a quorum, as a renewal does. Passes cannot tell, because they may take long.
    async fn track_uptime(&self) {
        loop {
            if self.has_leases.load(Ordering::Relaxed) {
                let stored = self.read_at(self.latest());
                match stored.records(vec![records::deadline_key(0)]).await {
                    Ok(_) => self.uptime.lock().on_read(self.latest()),
                    Err(error) => {
                        tracing::debug!(%error, "the leases cannot be read, which may prolong them")
                    }
                }
            }
            self.activity().sleep(TICK).await;
        }
    }

    async fn run(&self, queue: Queue) {
        let mut review = Instant::now() + REVIEWS.0;
        let mut first_due = None;
        loop {
            self.wait_for_entries(queue, first_due, review).await;
            self.set_active(queue, true);
            first_due = loop {
                self.reap_for_a_while(queue).await;
                match self.first_due(queue, Timestamp::ZERO, self.latest()).await {
                    Ok(due) if !self.is_near(queue, due) => break due,
                    Ok(_) => {}
                    Err(error) => tracing::debug!(?queue, %error, "the reaper cannot read its queue"),
                }
            };
            self.set_active(queue, false);
            review = Instant::now() + REVIEWS.1;
        }
    }

    fn set_active(&self, queue: Queue, is_active: bool) {
        if queue == Queue::Leases {
            self.has_leases.store(is_active, Ordering::Relaxed);
        }
    }

    /// Any lease counts as near, because outages must be tracked for its whole time.
    fn is_near(&self, queue: Queue, due: Option<Timestamp>) -> bool {
        due.is_some_and(|due| queue == Queue::Leases || due.since(self.latest()) <= NEAR)
    }

    /// When the first entry from `from` on is due, in the snapshot `at`.
    async fn first_due(&self, queue: Queue, from: Timestamp, at: Timestamp) -> KvResult<Option<Timestamp>> {
        let stored = self.read_at(at);
        let first = stored.list(queue.between(from, Timestamp::MAX), 1).await?;
        let due = |entry: &Row| Timestamp(records::split_number(records::after_kind(&entry.key)).0);
        Ok(first.first().map(due))
    }

    async fn wait_for_entries(&self, queue: Queue, mut first_due: Option<Timestamp>, mut review: Instant) {
        let processor = self.processor;
        let all = queue.between(Timestamp::ZERO, Timestamp::MAX);
        let mut needs_review = true;
        let mut read_at = Timestamp::ZERO;
        while !self.is_near(queue, first_due) {
            tokio::select! {
                biased;
                () = processor.reapers.of(queue).notified() => return,
                () = self.activity().sleep(IDLE_TICK) => {}
            }
            if processor.owners.map().cluster_version < VERSION || processor.check_ready().is_err() {
                continue;
            }
            // Asked in every round, because a request counts from when it is noticed.
            let has_clients = !processor.requests.is_quiescent();
            let is_review = Instant::now() >= review && (has_clients || needs_review);
            let (from, at) = if is_review {
                (Timestamp::ZERO, self.latest())
            } else {
                let closed = processor.storage.closed(&all, Instant::now() + IDLE_TICK).await;
                let at = closed
                    .unwrap_or_default()
                    .min(self.latest().saturating_sub(IDLE_LAG));
                if at <= read_at {
                    continue;
                }
                (read_at.saturating_sub(LOOKBACK), at)
            };
            match self.first_due(queue, from, at).await {
                Ok(due) => {
                    first_due = first_due.into_iter().chain(due).min();
                    read_at = at;
                    if is_review {
                        needs_review = false;
                        review = Instant::now() + REVIEWS.1;
                    }
                }
                // Storage keeps too little of the past, so only the present shows the entries.
                Err(KvError::SnapshotTooOld { .. }) => {
                    needs_review = true;
                    review = Instant::now();
                }
                Err(error) => tracing::debug!(?queue, %error, "the reaper cannot read its queue"),
            }
        }
    }

    /// Makes a full pass, and then short ones until the next full one is due.
    async fn reap_for_a_while(&self, queue: Queue) {
        let until = Instant::now() + FULL_PASS;
        let (mut from, mut batch) = (Timestamp::ZERO, Batch::default());
        let mut rewind_at = Instant::now() + REWIND.0;
        while Instant::now() < until {
            self.activity().note();
            if Instant::now() >= rewind_at {
                from = from.saturating_sub(REWIND.1);
                rewind_at = Instant::now() + REWIND.0;
            }
            let passed = match queue {
                Queue::Leases => self.reap_leases(&mut from).await,
                Queue::Keys => self.reap_keys(&mut from, &mut batch).await,
            };
            if let Err(error) = passed {
                tracing::debug!(?queue, %error, "a pass of the reaper has failed");
            }
            sleep(self.processor.retry.jitter(TICK)).await;
        }
    }

    /// Handles the keys that are due, and advances `from` behind them.
    async fn reap_keys(&self, from: &mut Timestamp, batch: &mut Batch) -> KvResult<()> {
        let now = self.processor.env.clock.now().earliest;
        let mut due = Queue::Keys.between(*from, now);
        loop {
            let update = self.begin().await?;
            let entries = update.stored.list(due.clone(), batch.size()).await?;
            let Some((first, last)) = entries.first().zip(entries.last()) else {
                break;
            };
            if let Err(error) = self.reap_batch(&update, &entries, now).await {
                batch.on_failure(&first.key);
                return Err(error);
            }
            batch.on_success();
            due.start = Key(last.key.clone()).successor();
            let (reached, _) = records::split_number(records::after_kind(&last.key));
            *from = Timestamp(reached).saturating_sub(LOOKBACK);
        }
        *from = now.saturating_sub(LOOKBACK);
        Ok(())
    }

    /// `entries` were read in `update`, and are due before `now`.
    async fn reap_batch(&self, update: &Update<'_>, entries: &[Row], now: Timestamp) -> KvResult<()> {
        let keys = entries.iter().map(|entry| records::key_of(&entry.key)).collect();
        let states = update.stored.states(keys).await?;
        let (mut writes, mut expired) = (Writes::new(), BTreeSet::new());
        for (entry, state) in entries.iter().zip(states) {
            let verdict = rules::judge(&state, Timestamp(entry.timestamp), now);
            writes.push((Key(entry.key.clone()), None));
            writes.extend(verdict.writes(&state.key));
            if verdict == Verdict::Expired {
                expired.insert(state.key);
            }
        }
        update.commit(writes).await?;
        if !expired.is_empty() {
            tracing::trace!(target: PATHS, path = "key-expired");
        }
        let counter = &self.processor.figures.keys_expired;
        counter.fetch_add(expired.len() as u64, Ordering::Relaxed);
        Ok(())
    }

    /// Handles the leases that are due, and advances `from` if none has failed.
    async fn reap_leases(&self, from: &mut Timestamp) -> KvResult<()> {
        let now = self.processor.env.clock.now().earliest;
        let mut due = Queue::Leases.between(*from, now);
        let mut result = Ok(());
        loop {
            let stored = self.read_at(self.latest());
            let entries = stored.list(due.clone(), CONCURRENT_LEASES).await?;
            let Some(last) = entries.last() else { break };
            due.start = Key(last.key.clone()).successor();
            let mut each = Vec::with_capacity(entries.len());
            for entry in &entries {
                each.push(self.reap_lease(Key(entry.key.clone())));
            }
            for reaped in join_all(each).await {
                result = result.and(reaped);
            }
        }
        result?;
        *from = now.saturating_sub(LOOKBACK);
        Ok(())
    }

    /// Ends the lease of an entry that is due, unless it was renewed or an outage was in the way.
    async fn reap_lease(&self, entry: Key) -> KvResult<()> {
        let (due, subject) = records::split_number(records::after_kind(entry.as_ref()));
        let (id, _) = records::split_number(subject);
        let update = self.begin().await?;
        let found = update.stored.leases(&[id]).await;
        // The records of this lease may lie in another range than the one that is tracked.
        if found.is_err() || self.latest().since(update.stored.at) > rules::OUTAGE {
            self.uptime.lock().on_outage(self.latest());
        }
        let Some(lease) = found?.pop().filter(|lease| lease.due.0 == due) else {
            return Ok(());
        };
        let now = self.processor.env.clock.now();
        let recovered = self.uptime.lock().recovered(now.latest);
        let due = rules::deadline_after_outage(&lease, recovered);
        if due > now.earliest {
            tracing::trace!(target: PATHS, path = "lease-prolonged");
            return update.commit(rules::set_deadline(id, Some(lease.due), due)).await;
        }
        if update.end_lease(&lease, &Rights::default()).await? {
            tracing::trace!(target: PATHS, path = "lease-expired");
            let counter = &self.processor.figures.leases_expired;
            counter.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }
}
