//! Disk stalls: how a service notices that a write or sync does not return, and how it keeps such a
//! call from stopping the other tasks of its process.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::Instant;

use crate::carry;
use crate::v1::ServiceStatus;

/// The state of a service whose disk has stalled.
pub const STATE: &str = "disk stalled";
/// The figure that says for how many seconds. It is absent while the disk works.
pub const FIGURE: &str = "disk_stalled_s";
/// A write that takes this long has stalled. A disk that is only busy answers sooner.
const STALLED_AFTER: Duration = Duration::from_secs(5);

/// Times the writes of one writer.
#[derive(Default)]
pub struct StallDetector {
    writing_since: Mutex<Option<Instant>>,
}

impl StallDetector {
    /// Notes that a write begins.
    pub fn begin(&self) {
        *self.writing_since.lock() = Some(Instant::now());
    }

    /// Notes that it has returned.
    pub fn end(&self) {
        let took = self.writing_since.lock().take().map(|since| since.elapsed());
        if let Some(took) = took.filter(|took| *took >= STALLED_AFTER) {
            tracing::warn!(?took, "the disk had stalled, and answers again");
        }
    }

    /// For how long the disk has stalled, if it has.
    pub fn stalled_for(&self) -> Option<Duration> {
        Some(self.writing_since.lock().as_ref()?.elapsed()).filter(|waited| *waited >= STALLED_AFTER)
    }

    /// The status of the writer's service, with a stall if there is one.
    pub fn added_to(&self, mut status: ServiceStatus) -> ServiceStatus {
        if let Some(waited) = self.stalled_for() {
            STATE.clone_into(&mut status.state);
            status.figures.insert(FIGURE.to_owned(), waited.as_secs());
        }
        status
    }
}

/// Runs work that waits for a disk, after giving this thread's other tasks to another one. That is
/// too costly for each request. A runtime of one thread, as in a simulation, just runs the work.
pub fn blocking<T>(work: impl FnOnce() -> T) -> T {
    if !Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread) {
        return work();
    }
    carry::stop_carrying();
    tokio::task::block_in_place(work)
}

/// [`blocking`] for each step of a future.
pub async fn blocking_steps<T>(work: impl Future<Output = T>) -> T {
    let mut work = Box::pin(work);
    std::future::poll_fn(|cx| blocking(|| work.as_mut().poll(cx))).await
}
