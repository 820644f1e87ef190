//! Runs the compactions that fjall leaves undone.
//!
//! fjall compacts only after it has flushed a memtable, and hears of no ingestion. So the levels
//! would outgrow their sizes during a load, and a commit that waits for a compaction would wait for
//! one that nothing starts.

use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use fjall::{AbstractTree, Database, Keyspace};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::ROOM_PAUSE;
use super::reclaim::{interrupted, unread_below};

/// A load gathers so many runs in the first level, instead of fjall's four. Each compaction of them
/// rewrites most of the second level. But reads search all runs, and from 20 on commits slow down.
pub(super) const LOAD_RUNS: usize = 12;
/// A load that adds no run for so long has ended.
const LOAD_GAP: Duration = Duration::from_secs(3);

/// A thread that exists while compactions are due. Dropping it waits for the present step.
#[derive(Default)]
pub(super) struct CatchUp {
    thread: Mutex<Option<JoinHandle<fjall::Result<()>>>>,
    stop: CancellationToken,
}

impl CatchUp {
    /// Starts the thread, unless it is running.
    pub fn start(&self, database: &Database, versions: &Keyspace) -> fjall::Result<()> {
        self.check()?;
        let mut running = self.thread.lock();
        if running.is_none() {
            let (database, versions, stop) = (database.clone(), versions.clone(), self.stop.clone());
            let builder = thread::Builder::new().name("store-catch-up".to_owned());
            *running = Some(builder.spawn(move || compact_while_due(&database, &versions, &stop))?);
        }
        Ok(())
    }

    /// Fails, once, if the thread has failed.
    pub fn check(&self) -> fjall::Result<()> {
        let ended = self.thread.lock().take_if(|thread| thread.is_finished());
        match ended.map(JoinHandle::join) {
            None => Ok(()),
            Some(Ok(result)) => result,
            // The compaction filter unwinds if it cannot write.
            Some(Err(_)) => Err(interrupted("a compaction has failed")),
        }
    }
}

impl Drop for CatchUp {
    fn drop(&mut self) {
        self.stop.cancel();
        if let Some(thread) = self.thread.get_mut().take() {
            let _ = thread.join();
        }
    }
}

/// Waits while a load adds runs, until they are enough, or fjall has compacted them.
fn gather_runs(versions: &Keyspace, stop: &CancellationToken) {
    let (mut runs, mut since) = (0, Instant::now());
    while !stop.is_cancelled() && since.elapsed() < LOAD_GAP {
        let now = versions.tree.l0_run_count();
        if !(runs..LOAD_RUNS).contains(&now) {
            return;
        }
        if now > runs {
            (runs, since) = (now, Instant::now());
        }
        thread::sleep(ROOM_PAUSE);
    }
}

fn compact_while_due(
    database: &Database,
    versions: &Keyspace,
    stop: &CancellationToken,
) -> fjall::Result<()> {
    gather_runs(versions, stop);
    let files = || versions.tree.current_version().id();
    while !stop.is_cancelled() {
        let before = files();
        let strategy = versions.config.compaction_strategy.clone();
        // With a fresh number, each step deletes the files that earlier ones have replaced.
        versions.tree.compact(strategy, unread_below(database))?;
        // The next step may need the files that one of fjall's threads is compacting.
        while files() == before && database.active_compactions() > 0 && !stop.is_cancelled() {
            thread::sleep(ROOM_PAUSE);
        }
        if files() == before {
            break;
        }
    }
    Ok(())
}
