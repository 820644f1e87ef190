//! Leases that rest, so that idle holders cost no writes.
//!
//! ```text
//!            all of its claims may rest              its node does not vouch for it
//! renewed ──────────────────────────────> at rest ──────────────────────────────────> challenged
//!    ^─────── a claim needs renewals ─────┘  ^──────── its node writes it again ─────────┘
//! ```
//! A lease at rest has no expiry. A challenge gives it a time again, so it is then like any lease
//! that awaits its renewal. Vouching only spares that write: a wrong answer or none takes no claim
//! from a node that reaches the cluster.

use meridian_sql_types::SqlResult;

use super::record::Lease;
use super::{Claim, Liveness};
use crate::catalog::keys;
use crate::records::try_commit;
use crate::store::{Begin, read_range};

/// A node vouches for its lease for so long after it has tended it, which is due every second.
const VOUCHED_MICROS: i64 = 3_000_000;

/// The leases of the other nodes.
#[derive(Default)]
pub struct OtherLeases {
    /// The nodes whose leases rest.
    pub resting: Vec<u64>,
    /// Whether any lease does not.
    pub has_timed: bool,
}

impl Claim {
    /// Lets the lease rest with this claim. The holder may then learn late that it is cut off, so
    /// safety must not depend on [`Self::silence`].
    pub fn allow_rest(&self) {
        if let Some(held) = self.liveness.state.lock().held.get_mut(&self.number) {
            held.may_rest = true;
        }
    }
}

impl Liveness {
    /// Must precede [`Self::renew`] if the cluster may have committed since its last call.
    pub fn note_commits(&self) {
        self.state.lock().may_be_challenged = true;
    }

    /// The number of this node, if it keeps its lease up to date.
    pub fn vouch(&self) -> Option<u64> {
        let untended = (self.clock)().saturating_sub(self.state.lock().tended_at);
        (untended <= VOUCHED_MICROS).then_some(self.node)
    }

    /// Reads the leases of the other nodes.
    pub async fn others(&self) -> SqlResult<OtherLeases> {
        let txn = self.store.begin(Begin::only_reading()).await?;
        let leases = read_range(&*txn, keys::liveness_leases()).await?;
        txn.rollback().await;
        let mut others = OtherLeases::default();
        for (key, value) in leases {
            match key.last_chunk().copied().map(u64::from_be_bytes) {
                Some(node) if node == self.node => {}
                Some(node) if Lease::decode(&value).rests() => others.resting.push(node),
                _ => others.has_timed = true,
            }
        }
        Ok(others)
    }

    /// Ends the rest of a node's lease, as if that had been renewed so long ago.
    pub async fn challenge(&self, node: u64, silence_micros: i64) -> SqlResult<()> {
        let txn = self.store.begin(Begin::default()).await?;
        let mut lease = Lease::load(&*txn, node).await?;
        if !lease.rests() {
            txn.rollback().await;
            return Ok(());
        }
        lease.renewed_at = (self.clock)().saturating_sub(silence_micros);
        lease.store(&*txn, node).await?;
        try_commit(&*txn).await.map(drop)
    }
}
