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
//!
//! A holder that must stop before its claim expires needs a *guarded* lease. Its node proves, as
//! often as it would renew it, that no challenge has committed. A challenge may commit long after
//! it has read the clock, so it takes two commits here:
//!
//! ```text
//! holder      proof ─────────────────── a term ───────────────────> stops
//! challenger          "doubted" commits   reads that, then its clock, and stores this time
//! ```
//! Every proof thus precedes the stored time, as if the lease had been renewed after it.

use meridian_sql_types::SqlResult;
use meridian_types::mutation::{PATHS, Rule, is_broken};

use super::record::{AT_REST, DOUBTED, GUARDED, Lease};
use super::{Claim, Held, Liveness};
use crate::catalog::keys;
use crate::records::try_commit;
use crate::store::{Begin, read_range};

/// A node vouches for its lease until a renewal is this late.
const VOUCHED_MICROS: i64 = 2_000_000;
/// A claim lets a guarded lease rest after this time. The other nodes follow its lease by then,
/// so they notice within a few seconds that it rests.
const GUARDED_AFTER_MICROS: i64 = 20_000_000;

/// Whether a claim lets its lease rest.
#[derive(Clone, Copy)]
pub(super) enum Rest {
    Never,
    Always,
    GuardedFrom(i64),
}

impl Held {
    /// The latest time that its lease may have.
    pub(super) fn lease_time(&self, now: i64) -> i64 {
        match self.rest {
            _ if self.stalls_at < i64::MAX => now,
            Rest::Always => AT_REST,
            Rest::GuardedFrom(time) if time <= now => GUARDED,
            Rest::GuardedFrom(_) | Rest::Never => now,
        }
    }
}

/// The leases of the other nodes.
#[derive(Default)]
pub struct OtherLeases {
    /// The nodes whose leases rest.
    pub resting: Vec<u64>,
    /// Whether one of these is guarded.
    pub has_guarded: bool,
    /// Whether any lease does not rest.
    pub has_timed: bool,
}

impl Claim {
    /// Lets the lease rest with this claim. The holder may then learn late that it is cut off, so
    /// safety must not depend on [`Self::silence`].
    pub fn allow_rest(&self) {
        self.set_rest(Rest::Always);
    }

    /// Lets a guarded lease rest with this claim, so [`Self::silence`] keeps its meaning.
    pub fn allow_guarded_rest(&self) {
        let from = (self.liveness.clock)().saturating_add(GUARDED_AFTER_MICROS);
        self.set_rest(Rest::GuardedFrom(from));
    }

    fn set_rest(&self, rest: Rest) {
        if let Some(held) = self.liveness.state.lock().held.get_mut(&self.number) {
            held.rest = rest;
        }
    }
}

impl Liveness {
    /// Must precede [`Self::renew`] if the cluster may have committed since its last call.
    pub fn note_commits(&self) {
        self.state.lock().may_be_challenged = true;
    }

    /// Whether the stored lease, which rests, need not be read again.
    pub(super) async fn is_unchallenged(&self, lease: &Lease) -> bool {
        if lease.renewed_at != GUARDED {
            return !self.state.lock().may_be_challenged;
        }
        // The commit observer may be late, so it proves nothing.
        let read_at = self.state.lock().read_at;
        let is_proven = match self.store.unwritten_since(keys::liveness_lease(self.node)).await {
            Some(since) => Some(since) <= read_at,
            None => is_broken(Rule::LeaseProof),
        };
        if is_proven {
            tracing::trace!(target: PATHS, path = "lease-proven");
        }
        is_proven
    }

    /// The number of this node, if it keeps its lease up to date.
    pub fn vouch(&self) -> Option<u64> {
        let delay = (self.clock)().saturating_sub(self.state.lock().due_at);
        (delay <= VOUCHED_MICROS).then_some(self.node)
    }

    /// Reads the leases of the other nodes.
    pub async fn others(&self) -> SqlResult<OtherLeases> {
        let txn = self.store.begin(Begin::only_reading()).await?;
        let leases = read_range(&*txn, keys::liveness_leases()).await?;
        txn.rollback().await;
        let mut others = OtherLeases::default();
        for (key, value) in leases {
            let lease = Lease::decode(&value);
            match key.last_chunk().copied().map(u64::from_be_bytes) {
                Some(node) if node == self.node => {}
                Some(node) if lease.rests() => {
                    others.resting.push(node);
                    others.has_guarded |= lease.renewed_at != AT_REST;
                }
                _ => others.has_timed = true,
            }
        }
        Ok(others)
    }

    /// Ends the rest of a node's lease, as if that had been renewed so long ago; or just now, if it
    /// is guarded. Its commits write no other key, as [`Self::is_unchallenged`] requires.
    pub async fn challenge(&self, node: u64, silence_micros: i64) -> SqlResult<()> {
        loop {
            let txn = self.store.begin(Begin::default()).await?;
            let mut lease = Lease::load(&*txn, node).await?;
            lease.renewed_at = match lease.renewed_at {
                AT_REST => (self.clock)().saturating_sub(silence_micros),
                GUARDED => DOUBTED,
                DOUBTED => {
                    tracing::trace!(target: PATHS, path = "lease-doubted");
                    (self.clock)()
                }
                _ => {
                    txn.rollback().await;
                    return Ok(());
                }
            };
            lease.store(&*txn, node).await?;
            if !try_commit(&*txn).await? || !lease.rests() {
                return Ok(());
            }
        }
    }
}
