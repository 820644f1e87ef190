//! A call that passes through the router. Its two directions end together.
//!
//! ```text
//! client ── Upload ──> query processor     a broken or invalid upload ends the call
//! client <── Answer ── query processor     the end of the answer ends the upload
//!                                          the router's cut ends both
//! ```

use std::sync::{Arc, OnceLock};

use meridian_rpc::dormant::Dormant;
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// The state shared by both directions of a call.
pub(crate) struct Call {
    ended: CancellationToken,
    /// Why it ended early. Not set if the router was cut.
    why: OnceLock<Status>,
}

impl Call {
    /// Ends the call early. Only the first reason is kept.
    pub(crate) fn end(&self, why: Status) {
        // Later errors are consequences of the first.
        let _ = self.why.set(why);
        self.ended.cancel();
    }

    /// Ends the call as unavailable when `event` happens.
    pub(crate) fn end_after(
        self: &Arc<Self>,
        event: impl Future<Output = ()> + Send + 'static,
        why: &'static str,
    ) {
        let call = self.clone();
        tokio::spawn(self.ended.clone().run_until_cancelled_owned(async move {
            event.await;
            call.end(Status::unavailable(why));
        }));
    }

    /// Whether the call has ended for any reason.
    pub(crate) fn has_ended(&self) -> bool {
        self.ended.is_cancelled()
    }

    /// Returns when the call has ended.
    pub(crate) fn ended(&self) -> Dormant<'static> {
        Dormant::new(self.ended.clone().cancelled_owned())
    }

    /// Why the call ended early; `None` if the router was cut.
    pub(crate) fn why(&self) -> Option<&Status> {
        self.why.get()
    }
}

/// Ends the call when it is dropped, because the client no longer waits.
pub(crate) struct OpenCall(pub(crate) Arc<Call>);

impl OpenCall {
    /// Creates a call that also ends when `cut` is cancelled.
    pub(crate) fn new(cut: &CancellationToken) -> Self {
        Self(Arc::new(Call {
            ended: cut.child_token(),
            why: OnceLock::new(),
        }))
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.0.ended.cancel();
    }
}
