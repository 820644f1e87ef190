//! Waits for the present holders of locks, and holds up nobody (R23c).

use meridian_sql_types::SqlResult;
use meridian_sql_types::random::identifier;
use meridian_types::{Lock, LockWait, LockerId};

use super::{HeldLocks, Tenure, Waiting};

impl HeldLocks {
    /// Waits until the firm locks that now conflict with these have ended. Of `waiting`, only the
    /// timeout counts. It needs cluster version 13, and may miss a holder after a fault.
    pub async fn wait_for_holders(&self, locks: Vec<Lock>, waiting: Waiting) -> SqlResult<()> {
        let id = LockerId::bystander(self.id.session, identifier());
        let bystander = Self::new(self.store.clone(), id, self.observer.clone());
        let waiting = Waiting {
            wait: LockWait::Patiently,
            // After a takeover, a firm request waits until the holders have renewed their locks.
            tenure: Tenure::Firm,
            ..waiting
        };
        bystander
            .request(&locks, Vec::new(), waiting, true)
            .await
            .map(drop)
    }
}
