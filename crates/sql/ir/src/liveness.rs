//! The liveness lease of a SQL node: one record that keeps all of the node's claims alive.
//!
//! A *claim* is a record that must not outlive its holder, such as a session advisory lock. Each
//! kind of claim has a *term*: for how long it outlasts a silent node.
//!
//! ```text
//! a claim's stamp   the end of its first term, the node, a number     written with the claim
//! the node's lease  the time of its renewal, the numbers it holds     written by Liveness::renew
//! ```
//! A claim expires a term after the renewal of a lease that lists it, and otherwise after its first
//! term. So a short claim needs no lease, and a dropped [`Claim`] expires even if its record stays.
//! Each process has a new random number, so nobody renews the claims in a restored archive.
//!
//! A lease whose claims allow it *rests*: it is not renewed until another node challenges it.
//!
//! Expiry relies on clocks, so each kind of claim also fences its late holders. The leases of the
//! key-value interface would not do: they have one term for all their keys.

mod old_records;
mod record;
mod rest;
mod runner;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::{BoxFuture, join};
use meridian_sql_types::SqlResult;
use meridian_sql_types::random::identifier;
use parking_lot::Mutex;

pub use self::old_records::OldRecord;
pub use self::record::{AT_REST, ClaimId, Stamp};
use self::record::{GUARDED, Lease};
pub use self::rest::OtherLeases;
use self::rest::Rest;
pub use self::runner::{JobRecord, Runner, is_vacant};
use crate::catalog::keys;
use crate::features::Feature;
use crate::records::try_commit;
use crate::store::{Attempts, Begin, KeyValue, Store, Transaction, Validation, read_range};

/// How often a claim is renewed within its term.
const RENEWALS_PER_TERM: i64 = 5;
const SECOND_MICROS: i64 = 1_000_000;
/// For how long the lease of a dead node is kept: an hour, which is longer than every term.
const KEPT_MICROS: i64 = 3_600_000_000;

/// Returns the time: microseconds since 2000-01-01 UTC.
pub type Clock = Arc<dyn Fn() -> i64 + Send + Sync>;

/// The claims of one node, in all databases.
pub struct Liveness {
    store: Arc<dyn Store>,
    clock: Clock,
    node: u64,
    wake: Box<dyn Fn() + Send + Sync>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    last_number: u64,
    held: BTreeMap<u64, Held>,
    /// The last renewal that is known to be committed.
    stored: Lease,
    /// Whether a later renewal may be committed too.
    is_in_doubt: bool,
    /// Whether a commit since the last read of the lease may have challenged it.
    may_be_challenged: bool,
    /// The last snapshot in which the lease was found at rest.
    read_at: Option<u64>,
    /// When the next renewal is due, as of the last one that has succeeded.
    due_at: i64,
    /// The outdated leases that the last garbage collection has seen.
    outdated: Vec<KeyValue>,
}

struct Held {
    term_micros: i64,
    renewed_at: i64,
    /// The longest time from the beginning of one renewal to the end of the next.
    longest_silence: i64,
    renewal: Renewal,
    /// After this time the lease no longer renews the claim, because its holder has stalled.
    stalls_at: i64,
    rest: Rest,
}

/// What keeps a claim alive. It stays the same when the cluster version is raised.
enum Renewal {
    Lease,
    OldRecord(Arc<OldRecord>),
    /// Before cluster version 10: the holder's own writes.
    Holder,
}

impl Held {
    fn is_due(&self, now: i64) -> bool {
        self.due_in(now) <= 0
    }

    /// The time until its renewal; at most one period, in case the clock is corrected meanwhile.
    fn due_in(&self, now: i64) -> i64 {
        self.term_micros / RENEWALS_PER_TERM - now.saturating_sub(self.renewed_at).max(0)
    }

    fn silence(&self, now: i64) -> i64 {
        self.longest_silence.max(now.saturating_sub(self.renewed_at))
    }
}

impl State {
    /// What the lease must be. `None`: nothing is due.
    fn due_lease(&self, now: i64) -> Option<Lease> {
        let is_leased = |held: &Held| matches!(held.renewal, Renewal::Lease) && now <= held.stalls_at;
        let leased = self.held.iter().filter(|(_, held)| is_leased(held));
        let has_ended = |number: &u64| !self.held.get(number).is_some_and(is_leased);
        let is_due = self.is_in_doubt
            || self.stored.numbers.iter().any(has_ended)
            || leased.clone().any(|(_, held)| held.is_due(now));
        let times = leased.clone().map(|(_, held)| held.lease_time(now));
        is_due.then(|| Lease {
            renewed_at: times.min().unwrap_or(AT_REST),
            numbers: leased.map(|(number, _)| *number).collect(),
        })
    }

    /// The time until a claim is due, in whole seconds, so that claims share their renewals.
    fn pause(&self, now: i64) -> Option<i64> {
        let first = self.held.values().map(|held| held.due_in(now)).min()?;
        Some((first.max(1) + SECOND_MICROS - 1) / SECOND_MICROS * SECOND_MICROS)
    }

    /// Whether this lease rests, and is the last that the node has written.
    fn rests_as(&self, lease: &Lease) -> bool {
        lease.rests() && !self.is_in_doubt && self.stored == *lease
    }

    /// Marks the claims that others have removed from the stored lease.
    fn note_revocations(&mut self, found: &Lease) {
        for number in self.stored.numbers.iter().filter(|number| !found.lists(**number)) {
            if let Some(held) = self.held.get_mut(number) {
                held.longest_silence = i64::MAX;
            }
        }
    }
}

impl Liveness {
    /// `wake` asks for a call of [`Self::renew`] within a second, when a claim begins or ends.
    pub fn new(store: Arc<dyn Store>, clock: Clock, wake: impl Fn() + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            store,
            clock,
            node: identifier(),
            wake: Box::new(wake),
            state: Mutex::default(),
        })
    }

    /// Begins a claim, whose stamp `txn` must store. Only a transaction that has read knows the
    /// cluster version.
    pub fn claim(self: &Arc<Self>, txn: &dyn Transaction, term_micros: i64) -> Claim {
        let now = (self.clock)();
        let has_lease = Feature::NodeLiveness.is_enabled(txn);
        let held = Held {
            term_micros,
            renewed_at: now,
            longest_silence: 0,
            stalls_at: i64::MAX,
            rest: Rest::Never,
            renewal: if has_lease {
                Renewal::Lease
            } else {
                Renewal::Holder
            },
        };
        let mut state = self.state.lock();
        state.last_number += 1;
        let number = state.last_number;
        state.held.insert(number, held);
        (self.wake)();
        Claim {
            liveness: self.clone(),
            number,
            stamp: Stamp {
                until: now.saturating_add(term_micros),
                id: has_lease.then_some(ClaimId {
                    node: self.node,
                    number,
                }),
            },
        }
    }

    /// How many claims the node holds.
    pub fn claim_count(&self) -> usize {
        self.state.lock().held.len()
    }

    /// Renews what is due, and deletes the lease after its last claim. Calls must not overlap.
    /// Returns the microseconds until the next call is due, if there is a claim.
    pub fn renew(&self) -> BoxFuture<'_, SqlResult<Option<i64>>> {
        Box::pin(async move {
            let (lease, old) = join(self.renew_lease(), self.renew_old_records()).await;
            lease?;
            let (now, mut state) = ((self.clock)(), self.state.lock());
            let pause = state.pause(now);
            state.due_at = now.saturating_add(pause.unwrap_or_default());
            old.map(|()| pause)
        })
    }

    async fn renew_lease(&self) -> SqlResult<()> {
        let mut attempts = Attempts::unlimited();
        loop {
            let now = (self.clock)();
            let Some(mut lease) = self.state.lock().due_lease(now) else {
                return Ok(());
            };
            // Only a challenge changes a lease that rests, so its absence counts as a renewal.
            let rests = self.state.lock().rests_as(&lease);
            if rests && self.is_unchallenged(&lease).await {
                self.note_lease(lease, now);
                return Ok(());
            }
            let txn = self.store.begin(attempts.begin).await?;
            let found = Lease::load(&*txn, self.node).await?;
            if rests && found == lease {
                self.state.lock().read_at = txn.validation().and_then(Validation::snapshot);
                txn.rollback().await;
                self.note_lease(lease, now);
                return Ok(());
            }
            let needed = match lease.renewed_at {
                GUARDED => Feature::RestingLocks,
                _ => Feature::RestingLeases,
            };
            if !needed.is_enabled(&*txn) {
                lease.renewed_at = now;
            }
            lease.store(&*txn, self.node).await?;
            self.state.lock().is_in_doubt = true;
            match txn.commit().await {
                Err(error) if attempts.retry_after(&error) => {}
                committed => {
                    // Also after an error: the commit may have listed the revoked claims again.
                    self.state.lock().note_revocations(&found);
                    return committed.map(|()| self.note_lease(lease, now));
                }
            }
        }
    }

    /// Notes that `lease` is committed, and has renewed its claims at this time.
    fn note_lease(&self, lease: Lease, renewed_at: i64) {
        for number in &lease.numbers {
            self.note_renewal(*number, renewed_at, false);
        }
        let mut state = self.state.lock();
        state.is_in_doubt = false;
        state.may_be_challenged = false;
        state.stored = lease;
    }

    fn note_renewal(&self, number: u64, renewed_at: i64, is_revoked: bool) {
        if let Some(held) = self.state.lock().held.get_mut(&number) {
            held.longest_silence = if is_revoked {
                i64::MAX
            } else {
                held.silence((self.clock)())
            };
            held.renewed_at = renewed_at;
        }
    }

    /// Deletes the leases of dead nodes. Returns the microseconds until the next may be due.
    pub async fn collect_garbage(&self) -> SqlResult<Option<i64>> {
        let txn = self.store.begin(Begin::default()).await?;
        let mut leases = read_range(&*txn, keys::liveness_leases()).await?;
        leases.retain(|(_, value)| !Lease::decode(value).rests());
        let oldest_kept = (self.clock)().saturating_sub(KEPT_MICROS);
        let time_left = |(_, value): &KeyValue| Lease::decode(value).renewed_at.saturating_sub(oldest_kept);
        let next = leases.iter().map(time_left).min();
        leases.retain(|lease| time_left(lease) < 0);
        // This node's clock may be wrong, so a lease must also be unchanged since the last call.
        let before = std::mem::replace(&mut self.state.lock().outdated, leases.clone());
        leases.retain(|lease| before.contains(lease));
        if leases.is_empty() {
            txn.rollback().await;
            return Ok(next);
        }
        for (key, _) in leases {
            txn.delete(key).await?;
        }
        try_commit(&*txn).await.map(|_| next)
    }
}

/// A claim of this node, which is renewed until it is dropped.
pub struct Claim {
    liveness: Arc<Liveness>,
    number: u64,
    /// What the claim's record must contain.
    pub stamp: Stamp,
}

impl Claim {
    /// The longest time for which the claim has ever been without a renewal, in microseconds. It is
    /// unbounded once a renewal has found the claim revoked.
    pub fn silence(&self, now: i64) -> i64 {
        let state = self.liveness.state.lock();
        state
            .held
            .get(&self.number)
            .map_or(i64::MAX, |held| held.silence(now))
    }

    /// Notes that the holder has itself committed a term that begins at this time.
    pub fn note_renewal(&self, renewed_at: i64) {
        self.liveness.note_renewal(self.number, renewed_at, false);
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.liveness.state.lock().held.remove(&self.number);
        (self.liveness.wake)();
    }
}
