//! Takes the current thread out of the runtime until the poll of its task ends.

use std::cell::Cell;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use tokio::runtime::{Builder, Handle, RuntimeFlavor};
use tokio::task::{block_in_place, yield_now};

use super::resident::address_limit;

/// The defaults of tokio.
const BLOCKING_THREADS: usize = 512;
const STACK_BYTES: u64 = 2 << 20;
/// More than a server has sessions.
const STATEMENT_THREADS: usize = 8_192;
/// One in so many bytes of a limited address space is for the stacks of statements.
pub(super) const STACK_PART: u64 = 8;
/// How long a thread may be idle in a limited address space. Until it ends, the allocator keeps
/// several times its stack mapped for it.
const LIMITED_IDLE_TIME: Duration = Duration::from_millis(100);
/// The first wait for the new worker. It doubles with each attempt.
const HANDOVER: Duration = Duration::from_micros(20);
const ATTEMPTS: u32 = 12;

thread_local! {
    /// How many blocking threads of its runtime statements may take. The rest is for files.
    static LIMIT: Cell<usize> = const { Cell::new(BLOCKING_THREADS / 4 * 3) };
}

/// A multi-thread runtime in which every session can have a thread.
pub fn runtime() -> Builder {
    let stacks = address_limit().and_then(|bytes| usize::try_from(bytes / STACK_PART / STACK_BYTES).ok());
    let limit = stacks.unwrap_or(usize::MAX).min(STATEMENT_THREADS);
    let mut builder = Builder::new_multi_thread();
    if stacks.is_some() {
        builder.thread_keep_alive(LIMITED_IDLE_TIME);
    }
    builder
        .max_blocking_threads(BLOCKING_THREADS + limit)
        .on_thread_start(move || LIMIT.set(limit));
    builder
}

/// How many threads may have left the current runtime.
pub(super) fn limit() -> usize {
    LIMIT.get()
}

/// Whether the current runtime can do without this thread.
pub(super) fn can_leave() -> bool {
    Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
}

/// Hands the other tasks of this thread to a new worker. Returns `false` if none has come.
///
/// `block_in_place` offers them to a blocking thread, and takes them back at its end only if that
/// has not taken them yet.
pub(super) fn leave() -> bool {
    for attempt in 0..ATTEMPTS {
        if !is_worker() {
            return true;
        }
        block_in_place(|| std::thread::sleep(HANDOVER * (1 << attempt)));
    }
    !is_worker()
}

/// Only a worker defers the wake-up of a task that yields. Tokio has no direct way to ask.
fn is_worker() -> bool {
    struct Flag(AtomicBool);

    impl Wake for Flag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Relaxed);
        }
    }

    let is_woken = Arc::new(Flag(AtomicBool::new(false)));
    let waker = Waker::from(is_woken.clone());
    pin!(yield_now())
        .poll(&mut Context::from_waker(&waker))
        .is_pending()
        && !is_woken.0.load(Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn the_only_worker_goes_on_while_its_former_thread_blocks() {
        let blocking = async {
            assert!(is_worker());
            assert!((0..100).any(|_| leave()));
            let (send, receive) = std::sync::mpsc::channel();
            tokio::spawn(async move { send.send(()) });
            receive.recv_timeout(Duration::from_secs(60)).unwrap();
            yield_now().await;
            assert!(is_worker());
        };
        tokio::spawn(blocking).await.unwrap();
    }
}
