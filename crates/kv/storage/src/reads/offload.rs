//! Offloading: a page whose program computes for long leaves the threads of the runtime, which also
//! serve the network, the journal and the leases.

use std::future::pending;
use std::ops::ControlFlow;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::task::JoinError;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use super::open::Reading;
use crate::shared::Shared;

/// A page is offloaded when it has taken so much time.
pub(super) const LONG: Duration = Duration::from_millis(1);
/// Further pages of a node wait in order.
const THREADS: usize = 32;

/// Repeats a step on the calling thread until it breaks, and blocks between steps while other long
/// work of the process has its turn.
pub type TakeTurns = Arc<dyn Fn(&mut dyn FnMut() -> ControlFlow<()>) + Send + Sync>;

/// The threads for the long pages of a node.
#[derive(Clone)]
pub(crate) struct Offload {
    take_turns: TakeTurns,
    threads: Arc<Semaphore>,
}

impl Offload {
    pub(crate) fn new(take_turns: TakeTurns) -> Self {
        Self {
            take_turns,
            threads: Arc::new(Semaphore::new(THREADS)),
        }
    }

    /// Whether so few pages wait for a turn that a scan may ask for several at once.
    pub(super) fn has_room(&self) -> bool {
        self.threads.available_permits() > THREADS * 2 / 3
    }

    /// Returns the read when [`Reading::step_offloaded`] breaks. The node ends only after `tasks`.
    pub(super) async fn run(self, mut reading: Reading, shared: Arc<Shared>, tasks: TaskTracker) -> Reading {
        let reader = shared.readers.token();
        // It has its own task, so that a connection whose reader stalls reserves no thread.
        let task = tasks.clone().spawn(async move {
            let thread = self.threads.acquire_owned().await;
            let work = move || {
                let _held = (thread, reader);
                let _replica = shared.read_span.enter();
                (self.take_turns)(&mut || reading.step_offloaded(&shared));
                reading
            };
            tasks.spawn_blocking(work).await
        });
        let ended = AbortOnDropHandle::new(task).await.flatten();
        match ended.map_err(JoinError::try_into_panic) {
            Ok(reading) => reading,
            Err(Ok(panic)) => resume_unwind(panic),
            // The runtime shuts down.
            Err(Err(_)) => pending().await,
        }
    }
}
