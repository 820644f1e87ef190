//! Runs work that computes or blocks for long on a thread of its own, so that it does not delay
//! the other tasks of the process.

use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// Runs `work` with the timers and sockets of the current runtime. Dropping the returned future
/// ends the work at its next await. Fails if the thread cannot start, or panics.
pub async fn run_on_thread(name: &str, work: BoxFuture<'static, ()>) -> Result<(), String> {
    let (ended, end) = oneshot::channel();
    let runtime = Handle::current();
    // A dropped runtime drops its tasks first. The thread ends with them, before the timers are
    // gone.
    let dropped = CancellationToken::new();
    let _guard = dropped.clone().drop_guard();
    let body = move || {
        runtime.block_on(dropped.run_until_cancelled(work));
        let _ = ended.send(());
    };
    let thread = std::thread::Builder::new().name(name.to_owned());
    thread.spawn(body).map_err(|error| error.to_string())?;
    end.await.map_err(|_| "ended unexpectedly".to_owned())
}
