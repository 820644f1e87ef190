//! Runs work that computes or blocks for long on a thread of its own, so that it does not delay
//! the other tasks of the process.

use std::mem::DropGuard;
use std::sync::mpsc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// A thread that waits for a hanging disk never reaches its next await.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs `work` with the timers and sockets of the current runtime. Dropping the returned future
/// ends the work at its next await. Fails if the thread cannot start, or panics.
pub async fn run_on_thread(name: &str, work: BoxFuture<'static, ()>) -> Result<(), String> {
    let (ended, end) = oneshot::channel();
    let runtime = Handle::current();
    let dropped = CancellationToken::new();
    // Disconnects when the work has ended.
    let (working, running) = mpsc::channel::<()>();
    // Dropping this future ends the work, and waits for that. A runtime drops its tasks and then
    // its timers, and a thread that uses a timer afterwards panics.
    let _guard = DropGuard::new(dropped.clone(), move |stop| {
        stop.cancel();
        if running.recv_timeout(STOP_TIMEOUT) == Err(mpsc::RecvTimeoutError::Timeout) {
            tracing::debug!("a thread is still working after its task has ended");
        }
    });
    let body = move || {
        runtime.block_on(dropped.run_until_cancelled(work));
        drop(working);
        let _ = ended.send(());
    };
    let thread = std::thread::Builder::new().name(name.to_owned());
    thread.spawn(body).map_err(|error| error.to_string())?;
    end.await.map_err(|_| "ended unexpectedly".to_owned())
}
