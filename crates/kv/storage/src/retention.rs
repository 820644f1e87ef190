//! Garbage collection of MVCC versions: removes those that no read can see, in small steps, and
//! moves the horizon (R6). Pins hold it back (R27).
//!
//! ```text
//! horizon = now - retention  ──>  in force for reads  ──>  fjall's compaction drops what is hidden there
//!                                                     ──>  a garbage collection pass drops the rest, and tombstones
//!                                                     ──>  what deletions of key ranges hide, then these deletions
//! ```

mod agenda;
mod effort;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_protocol::deletions::{RangeDeletion, newest_of};
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{KeyRange, RangeMap, RangeMapEntry, Timestamp};
use tokio::sync::MutexGuard;
use tokio::time::{Instant, sleep, timeout_at};

use crate::config::Origin;
use crate::error::StoreError;
use crate::shared::{Figures, Shared};
use agenda::Agenda;
use effort::{Compaction, Effort};

/// Garbage collection pauses while the disk has less to spare.
const MIN_SPARE_BYTES: u64 = 1 << 20;
const SPACE_PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct Retention {
    shared: Arc<Shared>,
    /// When to move the horizon next.
    next_horizon: Instant,
    /// Garbage collection removes nothing after this: the horizon, or a little less.
    removable: Timestamp,
    /// The number of applied versions when the engine last got a horizon.
    told: Option<u64>,
    effort: Effort,
    /// When the current pass over all ranges began.
    pass_began: Instant,
    agenda: Agenda,
}

impl Retention {
    pub fn new(shared: Arc<Shared>) -> Self {
        Self {
            effort: Effort::new(shared.clock.now().latest),
            shared,
            next_horizon: Instant::now(),
            removable: Timestamp::ZERO,
            told: None,
            pass_began: Instant::now(),
            agenda: Agenda::nothing_due(),
        }
    }

    /// Runs until shutdown or until the store fails.
    pub async fn run(mut self) {
        let shutdown = self.shared.shutdown.clone();
        let pause = self.interval();
        self.note_figures();
        let work = async {
            if let Err(error) = self.release() {
                return error;
            }
            loop {
                sleep(pause).await;
                if let Err(error) = self.collect_garbage().await {
                    return error;
                }
            }
        };
        let error = tokio::select! {
            biased;
            () = shutdown.cancelled() => return,
            error = work => error,
        };
        self.shared.fail(error.to_string());
    }

    fn interval(&self) -> Duration {
        Duration::from_millis(self.shared.config.sweep_interval_ms)
    }

    fn applied(&self) -> u64 {
        self.shared.figures.versions_applied.load(Ordering::Relaxed)
    }

    fn note_figures(&self) {
        self.shared.set_disk_bytes(self.shared.store.disk_bytes());
    }

    fn release(&mut self) -> Result<(), StoreError> {
        let shared = &self.shared;
        self.removable = shared
            .store
            .release(shared.horizon(), shared.clock.now().latest)?;
        Ok(())
    }

    /// Moves the horizon and updates the figures when that is due, also during a long pass.
    fn move_horizon(&mut self) -> Result<(), StoreError> {
        if Instant::now() < self.next_horizon {
            return Ok(());
        }
        self.next_horizon = Instant::now() + self.interval();
        self.note_figures();
        let shared = &self.shared;
        // Refuse older reads before anything below the horizon is removed.
        let horizon = shared.advance_horizon();
        // An engine without new versions has nothing to compact.
        let applied = Some(self.applied());
        if self.told != applied {
            self.told = applied;
            let dropped = shared.store.expire(horizon)?;
            self.effort.compaction = dropped.map_or(Compaction::None, |_| Compaction::Running);
            Figures::add(&shared.figures.versions_dropped, dropped.unwrap_or_default());
        } else if self.effort.compaction == Compaction::Running {
            self.effort.compaction = Compaction::Idle;
        }
        self.release()
    }

    async fn collect_garbage(&mut self) -> Result<(), StoreError> {
        self.pass_began = Instant::now();
        self.move_horizon()?;
        if matches!(self.shared.config.origin, Origin::Fork(_)) {
            // Without its tombstones and deletions, a fork would show the keys of its past again.
            return Ok(());
        }
        let (horizon, removable) = (self.shared.horizon(), self.removable);
        assert!(
            removable <= horizon,
            "garbage collection removes versions that reads can see"
        );
        let map = self.shared.owners.map();
        let mut collected_below = horizon;
        // The configured replica may still have keys of an earlier configuration.
        let stored = match self.shared.is_placed() {
            true => self.shared.config.keys.clone(),
            false => KeyRange::all(),
        };
        let mut segments = map.segments();
        segments.retain(|segment| segment.overlaps(&stored));
        if segments.is_empty() {
            return Ok(());
        }
        let mut last = std::mem::take(&mut self.agenda);
        last.note_arrivals(self.shared.take_oldest_arrival());
        for segment in segments {
            // Versions of one key can arrive out of order, from several streams. So a tombstone may
            // only go when no older version that it hides can still arrive.
            let below = removable.min(self.complete_through(&map, &segment));
            collected_below = collected_below.min(below);
            for (keys, due) in last.within(&segment) {
                if below == Timestamp::ZERO || below < due {
                    self.agenda.push(keys, due);
                } else {
                    self.collect_span(keys, &segment, below, horizon).await?;
                }
            }
        }
        self.purge_deleted(&map).await?;
        self.effort.on_collected(collected_below);
        Ok(())
    }

    /// No version of these keys arrives at or below this any more. A range without keys of this
    /// replica gets neither versions nor closed timestamps (R37).
    fn complete_through(&self, map: &RangeMap, keys: &KeyRange) -> Timestamp {
        let closed = |range: &RangeMapEntry| match range.set.overlaps(&self.shared.config.keys) {
            true => self.shared.closed(range.id),
            false => Timestamp::MAX,
        };
        map.overlapping(keys).map(closed).min().unwrap_or_default()
    }

    /// Removes what expired deletions of key ranges hide, and then these deletions.
    async fn purge_deleted(&mut self, map: &RangeMap) -> Result<(), StoreError> {
        let is_expired = |deletion: &RangeDeletion| {
            deletion.is_expired(self.removable, self.complete_through(map, &deletion.keys))
        };
        let mut expired = self.shared.store.deletions()?;
        expired.retain(is_expired);
        if expired.is_empty() {
            return Ok(());
        }
        let shared = self.shared.clone();
        // Deletions may overlap: look at each key only once.
        for (mut keys, before) in newest_of(&expired).segments() {
            if is_broken(Rule::SweepPurge) {
                break;
            }
            loop {
                let chunk = self.shared.config.sweep_chunk;
                let turn = self.turn(&shared).await?;
                let began = Instant::now();
                let (purged, resume) = self.shared.store.purge(&keys, before, chunk)?;
                let work = began.elapsed();
                drop(turn);
                Figures::add(&self.shared.figures.versions_dropped, purged);
                let Some(key) = resume else { break };
                keys.start = key;
                self.pause_after(work).await?;
            }
        }
        // A checkpoint must not lack a deletion and still hold what it hid.
        let _turn = self.turn(&shared).await?;
        self.shared.store.forget_deletions(&expired)
    }

    /// Waits until no checkpoint copies the store. That can take minutes, so the horizon moves on:
    /// otherwise compaction would keep rewriting versions that no read needs.
    async fn turn<'a>(&mut self, shared: &'a Shared) -> Result<MutexGuard<'a, ()>, StoreError> {
        let mut lock = pin!(shared.checkpoints.gc_lock.lock());
        loop {
            match timeout_at(self.next_horizon, &mut lock).await {
                Ok(turn) => return Ok(turn),
                Err(_) => self.move_horizon()?,
            }
        }
    }

    /// Throttles garbage collection between two chunks.
    async fn pause_after(&mut self, work: Duration) -> Result<(), StoreError> {
        let shortest = Duration::from_millis(self.shared.config.sweep_pause_ms);
        let newest_deletion = Timestamp(self.shared.figures.newest_deletion.load(Ordering::Relaxed));
        let pause = self
            .effort
            .pause_after(work, self.pass_began.elapsed(), newest_deletion);
        let is_short = self.shared.common.is_short.load(Ordering::Relaxed);
        let pause = if is_short { pause.min(work) } else { pause };
        // A removal is a write too, so it must leave room for the compaction that follows.
        while is_short && self.shared.config.spare_bytes() < MIN_SPARE_BYTES {
            sleep(SPACE_PAUSE).await;
            self.move_horizon()?;
        }
        // One replica pauses after another, so that all together take no more than one would.
        let turn = self.shared.common.gc_pause_lock.lock().await;
        sleep(shortest.max(pause)).await;
        drop(turn);
        self.move_horizon()
    }

    /// Removes the garbage of some keys of a segment, and puts them back on the agenda.
    async fn collect_span(
        &mut self,
        mut keys: KeyRange,
        segment: &KeyRange,
        below: Timestamp,
        horizon: Timestamp,
    ) -> Result<(), StoreError> {
        let began = Instant::now();
        let shared = self.shared.clone();
        let mut dropped = 0;
        loop {
            let chunk = self.shared.config.sweep_chunk;
            let turn = self.turn(&shared).await?;
            let chunk_began = Instant::now();
            let (swept, resume) = self.shared.store.sweep(&keys, below, horizon, chunk)?;
            let work = chunk_began.elapsed();
            drop(turn);
            dropped += swept.dropped;
            Figures::add(&self.shared.figures.versions_dropped, swept.dropped);
            let due = match swept.aging {
                0 => Timestamp::MAX,
                _ => Timestamp(below.0.saturating_add(1)),
            };
            let passed = KeyRange {
                start: keys.start.clone(),
                end: resume.clone().or_else(|| keys.end.clone()),
            };
            self.agenda.push(passed, due);
            // Many short spans need their pauses as much as a long one.
            if resume.is_some() || keys.end != segment.end {
                self.pause_after(work).await?;
            }
            let Some(key) = resume else { break };
            keys.start = key;
        }
        if dropped > 0 {
            let took = began.elapsed();
            tracing::debug!(node = %self.shared.node, %horizon, dropped, ?took, "old versions dropped");
        }
        Ok(())
    }
}
