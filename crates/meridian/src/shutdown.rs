//! Ends the process after a timeout, even if a service hangs.
//!
//! Signals are handled in a separate thread with its own runtime, because the services may have
//! blocked all threads of theirs.

use std::time::Duration;
use std::{io, thread};

use tokio::runtime::Builder;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::logging;

/// Cancels `shutdown` at the first SIGTERM or SIGINT. Ends the process at the second one, or when
/// `timeout` has passed since `shutdown` was cancelled, here or elsewhere.
///
/// # Errors
/// If signals cannot be handled or the thread cannot start.
pub fn watch_signals(shutdown: &CancellationToken, timeout: Duration) -> io::Result<()> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let entered = runtime.enter();
    let signals = [signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?];
    drop(entered);
    let shutdown = shutdown.clone();
    thread::Builder::new().name("signals".to_owned()).spawn(move || {
        let why = runtime.block_on(must_exit(&shutdown, signals, timeout));
        logging::print(&format!("meridian: {why}"));
        logging::flush();
        std::process::exit(1);
    })?;
    Ok(())
}

/// Waits until the process has to end immediately, and returns the reason.
async fn must_exit(shutdown: &CancellationToken, mut signals: [Signal; 2], timeout: Duration) -> String {
    tokio::select! {
        () = next(&mut signals) => shutdown.cancel(),
        () = shutdown.cancelled() => {}
    }
    tokio::select! {
        () = next(&mut signals) => "stopped by a second signal".to_owned(),
        () = tokio::time::sleep(timeout) => format!("did not stop within {timeout:?}, exiting anyway"),
    }
}

async fn next([terminate, interrupt]: &mut [Signal; 2]) {
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
}
