//! Prefetching: reads from the disk, on other threads, what reads are about to need.
//!
//! Engines read their files synchronously. That is fastest while the files are in memory. Beyond
//! that, the disk would get one request at a time, and every read would wait for all before it. So
//! once lookups are slow, each runs first on a thread of its own, which fills the caches. Only a
//! lone lookup on a quick disk stays in its task: the two wake-ups would take as long as the disk.
//!
//! Its result is dropped: the read then runs as always, and no answer depends on this module.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, FuturesUnordered};
use futures::{FutureExt, StreamExt};
use meridian_types::{KeyRange, Timestamp};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use super::scan::{STREAM_FACTOR, stream_chunk};
use crate::shared::Shared;
use crate::store::{Direction, VersionStore};

/// A lookup of one key that takes longer has probably waited for the disk.
pub(super) const SLOW_KEY: Duration = Duration::from_micros(100);
/// The same for one chunk of a scan.
pub(super) const SLOW_CHUNK: Duration = Duration::from_millis(2);

/// A fast lookup lowers the score by one. Prefetching begins if one read in 17 is slow, but not
/// after a few interruptions by other threads. It ends if two of three prefetches are fast.
const SLOW_READ_SCORE: u32 = 16;
const SLOW_PREFETCH_SCORE: u32 = 2;
const FULL_SCORE: u32 = 128;

/// A disk is quick if so many slow lookups of keys in a row took no longer than this. Reads that
/// arrive during a lone lookup wait for it.
const QUICK_KEYS: u32 = 8;
const QUICK_KEY: Duration = Duration::from_micros(500);

/// One access to the store.
pub(super) enum Lookup {
    Key(Bytes),
    Chunk {
        keys: KeyRange,
        direction: Direction,
        steps: usize,
    },
}

impl Lookup {
    /// The read itself meets an error again, and reports it.
    fn run(&self, store: &dyn VersionStore, at: Timestamp) -> Took {
        let began = Instant::now();
        match self {
            Self::Key(key) => {
                let _ = store.newest(key, at);
                Took::Key(began.elapsed())
            }
            // This fills only the operating system's cache.
            Self::Chunk {
                keys,
                direction: Direction::Forward,
                steps,
            } if store.is_streamed(&keys.start) => {
                let steps = steps * STREAM_FACTOR;
                let _ = stream_chunk(store, keys, at, steps, |_| ControlFlow::Continue(()));
                Took::Chunk(began.elapsed())
            }
            Self::Chunk {
                keys,
                direction,
                steps,
            } => {
                let _ = store.walk_values(
                    keys,
                    at,
                    *direction,
                    *steps,
                    &mut |_, _| ControlFlow::Continue(()),
                );
                Took::Chunk(began.elapsed())
            }
        }
    }
}

/// The time of a [`Lookup`].
#[derive(Clone, Copy)]
enum Took {
    Key(Duration),
    Chunk(Duration),
    /// It did not run, or not to its end.
    Unknown,
}

/// Concludes from the time of a node's recent lookups whether they wait for the disk. One of two
/// concurrent updates may be lost, which changes no answer.
#[derive(Default)]
pub(crate) struct Pace {
    score: AtomicU32,
    is_slow: AtomicBool,
    /// Whether the disk does not answer. Lookups cannot tell, because one that hangs has no time.
    is_stalled: AtomicBool,
    /// The slow keys since the last one that was not quick, up to [`QUICK_KEYS`].
    quick_keys: AtomicU32,
}

impl Pace {
    /// Whether reads should be prefetched.
    pub(super) fn is_slow(&self) -> bool {
        self.is_slow.load(Relaxed) || self.is_stalled.load(Relaxed)
    }

    /// While the disk has stalled, all lookups are prefetched, however fast the others are.
    pub fn set_stalled(&self, is_stalled: bool) {
        self.is_stalled.store(is_stalled, Relaxed);
    }

    /// Notes how a step of a read went. Says nothing about the disk while reads are prefetched.
    pub(super) fn note_step(&self, was_slow: bool) {
        if !self.is_slow() {
            self.note(was_slow, SLOW_READ_SCORE);
        }
    }

    /// Concludes that all lookups of keys take this long.
    #[cfg(test)]
    pub(super) fn assume(&self, time: Duration) {
        (0..FULL_SCORE).for_each(|_| self.note_prefetch(Took::Key(time)));
    }

    fn is_disk_quick(&self) -> bool {
        self.quick_keys.load(Relaxed) == QUICK_KEYS && !self.is_stalled.load(Relaxed)
    }

    fn note_prefetch(&self, took: Took) {
        let was_slow = match took {
            // It says nothing about the disk.
            Took::Key(time) if time <= SLOW_KEY => false,
            Took::Key(time) => {
                let quick_keys = match time <= QUICK_KEY {
                    true => QUICK_KEYS.min(self.quick_keys.load(Relaxed) + 1),
                    false => 0,
                };
                self.quick_keys.store(quick_keys, Relaxed);
                true
            }
            Took::Chunk(time) => time > SLOW_CHUNK,
            Took::Unknown => true,
        };
        self.note(was_slow, SLOW_PREFETCH_SCORE);
    }

    fn note(&self, was_slow: bool, weight: u32) {
        let before = self.score.load(Relaxed);
        let score = match was_slow {
            true => FULL_SCORE.min(before + weight),
            false => before.saturating_sub(1),
        };
        let is_slow = score == FULL_SCORE || (self.is_slow() && score > 0);
        // While all lookups are fast, threads only read this memory.
        if (score, is_slow) != (before, self.is_slow()) {
            self.score.store(score, Relaxed);
            self.is_slow.store(is_slow, Relaxed);
        }
    }
}

/// Holds the reads `R` of one connection while their data is prefetched.
pub(super) struct Prefetcher<R> {
    shared: Arc<Shared>,
    /// The node closes the store only after these.
    tasks: TaskTracker,
    max_threads: usize,
    threads: Arc<Semaphore>,
    /// Each read, and the times of its lookups.
    under_way: FuturesUnordered<BoxFuture<'static, (R, Vec<Took>)>>,
}

impl<R: Send + 'static> Prefetcher<R> {
    pub fn new(shared: Arc<Shared>, tasks: TaskTracker, threads: Arc<Semaphore>) -> Self {
        let max_threads = shared.config.prefetch_threads.into();
        Self {
            shared,
            tasks,
            max_threads,
            threads,
            under_way: FuturesUnordered::new(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.under_way.is_empty()
    }

    /// Runs these lookups on the calling thread if they are a single key, no other is under way,
    /// and the disk is quick. Returns whether it did.
    pub fn fetch_if_lone(&self, lookups: &[Lookup], at: Timestamp) -> bool {
        let pace = &self.shared.common.pace;
        match lookups {
            [key @ Lookup::Key(_)] if self.is_empty() && pace.is_disk_quick() => {
                pace.note_prefetch(key.run(&*self.shared.store, at));
                true
            }
            _ => false,
        }
    }

    /// Starts the lookups of a read. None begins after its deadline.
    pub fn start(&mut self, read: R, lookups: Vec<Lookup>, at: Timestamp, deadline: Instant) {
        let (store, tasks, threads) = (
            self.shared.store.clone(),
            self.tasks.clone(),
            self.threads.clone(),
        );
        let run = move |lookup: Lookup| {
            let (store, tasks, threads) = (store.clone(), tasks.clone(), threads.clone());
            async move {
                let _thread = threads.acquire().await;
                if deadline <= Instant::now() {
                    return Took::Unknown;
                }
                let ran = tasks.spawn_blocking(move || lookup.run(&*store, at));
                ran.await.unwrap_or(Took::Unknown)
            }
        };
        // A read of many keys leaves threads to the others.
        let all = stream::iter(lookups)
            .map(run)
            .buffer_unordered(self.max_threads.div_ceil(2));
        self.under_way
            .push(all.collect().map(|times| (read, times)).boxed());
    }

    /// A read whose data was prefetched; `None` if none is in flight.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<R>> {
        let Some((read, times)) = ready!(self.under_way.poll_next_unpin(cx)) else {
            return Poll::Ready(None);
        };
        for took in times {
            self.shared.common.pace.note_prefetch(took);
        }
        Poll::Ready(Some(read))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefetching_begins_and_ends_with_the_share_of_slow_lookups() {
        let pace = Pace::default();
        let is_slow_after = |one_in: u32, weight| {
            (0..1_000).for_each(|number| pace.note(number % one_in == 0, weight));
            pace.is_slow()
        };
        assert!(!is_slow_after(20, SLOW_READ_SCORE));
        assert!(is_slow_after(10, SLOW_READ_SCORE));
        assert!(is_slow_after(2, SLOW_PREFETCH_SCORE));
        assert!(!is_slow_after(5, SLOW_PREFETCH_SCORE));
    }

    #[test]
    fn no_lookup_stays_in_its_task_while_the_disk_has_stalled() {
        let pace = Pace::default();
        pace.assume(QUICK_KEY);
        pace.set_stalled(true);
        pace.assume(Duration::ZERO);
        assert!(pace.is_slow() && !pace.is_disk_quick());
        pace.set_stalled(false);
        assert!(!pace.is_slow());
    }

    #[test]
    fn a_disk_is_quick_only_after_a_row_of_quick_keys() {
        let pace = Pace::default();
        let is_quick_after = |count, took| {
            (0..count).for_each(|_| pace.note_prefetch(took));
            pace.is_disk_quick()
        };
        assert!(!is_quick_after(100, Took::Chunk(QUICK_KEY)));
        assert!(!is_quick_after(100, Took::Key(SLOW_KEY)));
        assert!(is_quick_after(100, Took::Key(QUICK_KEY)));
        assert!(!is_quick_after(1, Took::Key(2 * QUICK_KEY)));
        assert!(!is_quick_after(QUICK_KEYS - 1, Took::Key(QUICK_KEY)));
        assert!(is_quick_after(1, Took::Key(QUICK_KEY)));
    }
}
