//! Stops work at ^C.

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::{Code, Failure};

/// Remembers a ^C from its creation on, so that none is lost between two pieces of work.
pub(crate) struct Interrupt(Signal);

impl Interrupt {
    pub(crate) fn listen() -> Result<Self, Failure> {
        Ok(Self(signal(SignalKind::interrupt())?))
    }

    /// Runs the work until ^C. Dropping a call ends it on the server as well.
    pub(crate) async fn stops<T>(
        &mut self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        tokio::select! {
            biased;
            _ = self.0.recv() => Err(Failure::new(Code::Interrupted, "interrupted")),
            result = work => result,
        }
    }
}
