//! Lets another part of the process open sessions through the gate of a server.

use std::sync::Arc;

use meridian_postgres::Gate;
use tokio::sync::watch;

/// The gate of the server that is started with [`Options::entrance`](crate::Options::entrance).
/// Clones share it.
#[derive(Clone, Default)]
pub struct Entrance(watch::Sender<Option<Arc<dyn Gate>>>);

impl std::fmt::Debug for Entrance {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Entrance")
    }
}

impl Entrance {
    pub(crate) fn open(&self, gate: Arc<dyn Gate>) {
        self.0.send_replace(Some(gate));
    }

    /// Waits until the server has started. The gate checks no password: the caller must have.
    pub async fn gate(&self) -> Arc<dyn Gate> {
        let mut changes = self.0.subscribe();
        loop {
            let current = changes.borrow_and_update().clone();
            if let Some(gate) = current {
                return gate;
            }
            // The sender lives as long as `self`.
            let _ = changes.changed().await;
        }
    }
}
