//! Detects that the near endpoints accept sessions but cannot serve them.
//!
//! A region that is cut off from the majority still greets its clients, but it can neither commit
//! nor read the present. So the client fails over to another region when calls fail one after
//! another, or when one gets no answer for long, although the session itself works.

use std::time::Duration;

use meridian_rpc::KvError;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::session::Session;

/// After this many failed calls in a row the near endpoints count as unhealthy.
const MAX_FAILURES: u32 = 3;
/// So do they when an operation gets no answer for this long and no other call succeeds. Longer
/// than another region needs to take over.
const MAX_SILENCE: Duration = Duration::from_secs(6);

/// The recent results of a client's calls. Shared by all its users.
pub(crate) struct Health {
    failures_in_a_row: watch::Sender<u32>,
    last_success: Mutex<Instant>,
}

impl Health {
    pub(crate) fn new() -> Self {
        Self {
            failures_in_a_row: watch::Sender::new(0),
            last_success: Mutex::new(Instant::now()),
        }
    }

    /// A call failed. Only errors that mean "a part of the cluster could not be reached" count.
    pub(crate) fn failed(&self, error: &KvError) {
        let counts = matches!(
            error,
            KvError::Unavailable { .. } | KvError::DeadlineExceeded { .. } | KvError::OutcomeUnknown { .. }
        );
        if counts {
            self.failures_in_a_row
                .send_modify(|count| *count = count.saturating_add(1));
        }
    }

    /// A call succeeded, or the client has moved to another endpoint.
    pub(crate) fn reset(&self) {
        self.failures_in_a_row
            .send_if_modified(|count| std::mem::take(count) > 0);
        *self.last_success.lock() = Instant::now();
    }

    /// Returns when an operation of the session has had no answer for long and no other call has
    /// succeeded.
    pub(crate) async fn silent(&self, session: &Session) {
        loop {
            let last_success = *self.last_success.lock();
            let silence = session.silent_for().min(last_success.elapsed());
            if silence >= MAX_SILENCE {
                return;
            }
            sleep(MAX_SILENCE.saturating_sub(silence)).await;
        }
    }

    /// Returns when too many calls in a row have failed.
    pub(crate) async fn failing(&self) {
        // The sender lives as long as `self`.
        let _ = self
            .failures_in_a_row
            .subscribe()
            .wait_for(|count| *count >= MAX_FAILURES)
            .await;
    }
}
