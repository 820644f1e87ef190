//! Keeps other sessions from a slot that is in use.
//!
//! A session first takes the slot's lock. The renewals of a lock keep the cluster awake, so a
//! session that stays exchanges it for a [`Claim`] in the slot's record, which may rest.
//!
//! ```text
//!       the lock is granted, and the record has no claim          the claim is stored
//! free ──────────────────────────────────────────────────> locked ───────────────────> claimed
//!   ^───────────────── the session gives the slot up, or its node is silent ──────────────┘
//! ```
//! Both can be lost unnoticed. So whoever ends a claim replaces the slot's generation, as each new
//! consumer does.

use std::sync::{Arc, OnceLock};

use futures::channel::oneshot;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::liveness::{AT_REST, Claim, Clock, Liveness, Stamp};
use meridian_sql_ir::store::{Locker, Store, Transaction};
use meridian_sql_types::{SqlResult, random};
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Key, Lock, LockMode, LockOutcome, LockRequest, LockWait, LockerId};
use parking_lot::Mutex;

use super::stored::{Decide, change, too_early};
use super::{ActiveSlot, Slot, Slots, present, unknown};

/// A session that has just ended gives its slot up within so many pauses.
const ATTEMPTS: usize = 10;
const PAUSE_MS: u64 = 100;
/// With this term, a node tends the claim every second.
const TERM_MICROS: i64 = 5_000_000;
/// For how long a claim outlasts its last renewal. A challenge dates that 4 s back, so the rest is
/// all the time that a stalled node has to answer.
const SILENCE_MICROS: i64 = 8_000_000;

/// What the sessions of a node need to hold claims, and to judge those of others.
pub struct Claimant {
    /// The node's claims.
    pub liveness: Arc<Liveness>,
    /// The node's time.
    pub clock: Clock,
    /// Asks for a prompt challenge of the leases that rest although their nodes are gone.
    pub doubt_leases: Box<dyn Fn() + Send + Sync>,
}

/// The stored form of a claim on a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotClaim {
    /// The session that uses the slot.
    pub session: u64,
    /// Tells whether the claim holds.
    pub stamp: Stamp,
}

impl SlotClaim {
    /// See [`Stamp::expiry`].
    pub(super) async fn expiry(self, txn: &dyn Transaction) -> SqlResult<i64> {
        let end_of_term = self.stamp.expiry(txn, TERM_MICROS).await?;
        Ok(end_of_term.saturating_add(SILENCE_MICROS - TERM_MICROS))
    }

    /// Removes the claim from a slot that still has it. A temporary slot ends with it.
    async fn end(self, store: &dyn Store, name: &str) -> SqlResult<()> {
        let generation = random::identifier();
        let decide = |old: Option<Slot>| -> SqlResult<Option<Slot>> {
            Ok(match old {
                Some(old) if old.claim == Some(self) => old.owner.is_none().then_some(Slot {
                    claim: None,
                    generation,
                    ..old
                }),
                other => other,
            })
        };
        change(store, name, &decide).await.map(drop)
    }
}

/// A session's use of a slot, which ends when this is dropped.
pub(super) struct Possession {
    claimant: Arc<Claimant>,
    session: u64,
    /// `None` once the claim is known to be stored.
    lock: Mutex<Option<Arc<dyn Locker>>>,
    /// Dropping the sender starts the removal of the stored claim.
    claim: OnceLock<(Claim, oneshot::Sender<()>)>,
}

impl Slots {
    /// Takes a slot, and changes its record. `None`: another session has it.
    pub(super) async fn try_take(
        &self,
        name: &str,
        waits: bool,
        decide: Decide<'_, Slot>,
    ) -> SqlResult<Option<(Arc<Possession>, Option<Slot>)>> {
        let own = self.temporary.lock().get(name).cloned();
        if let Some(own) = own {
            // The slot may have been ended while this node was silent, and its name be in use.
            let if_own = |old: Option<Slot>| match old {
                Some(old) if old.owner == Some(self.session) => decide(Some(old)),
                _ => Err(unknown(name)),
            };
            return Ok(Some((own, change(&*self.store, name, &if_own).await?)));
        }
        let Some(lock) = self.try_lock(name, waits).await? else {
            return Ok(None);
        };
        let if_unclaimed = |old: Option<Slot>| match old {
            Some(old) if old.claim.is_some() => Ok(Some(old)),
            old => decide(old),
        };
        loop {
            let slot = change(&*self.store, name, &if_unclaimed).await?;
            let Some(claim) = slot.as_ref().and_then(|slot| slot.claim) else {
                let possession = Possession {
                    claimant: self.claimant.clone(),
                    session: self.session,
                    lock: Mutex::new(Some(lock)),
                    claim: OnceLock::new(),
                };
                return Ok(Some((Arc::new(possession), slot)));
            };
            if !self.outlast(name, claim, waits).await? {
                return Ok(None);
            }
        }
    }

    /// `None`: another session has the lock.
    async fn try_lock(&self, name: &str, waits: bool) -> SqlResult<Option<Arc<dyn Locker>>> {
        let id = LockerId {
            session: self.session,
            scope: random::identifier(),
        };
        let locker = self.store.locker(id).ok_or_else(too_early)?;
        let no_wait = LockWait::Never {
            wanted: 1,
            unchanged_since: None,
        };
        let request = LockRequest {
            locks: vec![Lock {
                key: Key(keys::slot_lock(name)),
                mode: LockMode::AccessExclusive,
            }],
            watched: Vec::new(),
            wait: if waits { LockWait::Patiently } else { no_wait },
            is_firm: true,
        };
        for _ in 0..ATTEMPTS {
            let outcome = locker.lock(request.clone()).await?;
            match outcome {
                LockOutcome::Granted(grant) if waits || !grant.taken.is_empty() => return Ok(Some(locker)),
                LockOutcome::Granted(_) | LockOutcome::Deadlock { .. } => self.store.sleep(PAUSE_MS).await,
                LockOutcome::Unsupported => return Err(too_early()),
            }
        }
        Ok(None)
    }

    /// Returns whether a claim has ended. Even a session that does not wait stays while the claim
    /// runs out, so that a consumer whose node has died needs only one attempt.
    async fn outlast(&self, name: &str, claim: SlotClaim, waits: bool) -> SqlResult<bool> {
        let (mut attempts, mut earliest) = (0, AT_REST);
        loop {
            let now = (self.claimant.clock)();
            let (txn, _) = present(&*self.store).await?;
            let found = txn.get(vec![keys::slot(name)], false).await?.pop().flatten();
            let expiry = claim.expiry(&*txn).await?;
            txn.rollback().await;
            let slot = found.map(|value| Slot::decode(name, &value)).transpose()?;
            if slot.and_then(|slot| slot.claim) != Some(claim) {
                return Ok(true);
            }
            if expiry < now || is_broken(Rule::SlotClaim) {
                return claim.end(&*self.store, name).await.map(|()| true);
            }
            if attempts == 0 && expiry == AT_REST {
                (self.claimant.doubt_leases)();
            }
            attempts += 1;
            earliest = earliest.min(expiry);
            // A later expiry is that of a lease at rest, or comes from a wrong clock.
            let runs_out = expiry == earliest && expiry < now.saturating_add(2 * SILENCE_MICROS);
            if attempts >= ATTEMPTS && !runs_out && !waits {
                return Ok(false);
            }
            self.store.sleep(PAUSE_MS).await;
        }
    }
}

impl ActiveSlot {
    /// Exchanges the lock for a claim, so that the cluster can rest. The lock stays after an error,
    /// and before cluster version 23.
    pub async fn allow_rest(&self) {
        if let Err(error) = self.exchange_lock().await {
            tracing::warn!(slot = self.slot.name, %error, "a replication slot keeps the cluster awake");
        }
    }

    async fn exchange_lock(&self) -> SqlResult<()> {
        let possession = &*self.possession;
        if possession.lock.lock().is_none() {
            return Ok(());
        }
        let (txn, _) = present(&*self.store).await?;
        let claim = Feature::ClaimedSlots.is_enabled(&*txn).then(|| self.claim(&*txn));
        txn.rollback().await;
        if claim.is_some() {
            self.change(|old| Slot { claim, ..old }).await?;
            *possession.lock.lock() = None;
        }
        Ok(())
    }

    /// The claim of this possession, which the first call begins.
    fn claim(&self, txn: &dyn Transaction) -> SlotClaim {
        let (possession, session) = (&*self.possession, self.possession.session);
        let stored = |claim: &Claim| SlotClaim {
            session,
            stamp: claim.stamp,
        };
        let (claim, _) = possession.claim.get_or_init(|| {
            let claim = possession.claimant.liveness.claim(txn, TERM_MICROS);
            claim.allow_rest();
            let (is_held, dropped) = oneshot::channel();
            let (ending, store, name) = (stored(&claim), self.store.clone(), self.slot.name.clone());
            drop(self.store.spawn(Box::pin(async move {
                if dropped.await.is_err()
                    && let Err(error) = ending.end(&*store, &name).await
                {
                    tracing::debug!(slot = name, %error, "the claim of a slot is left to expire");
                }
                Ok(())
            })));
            (claim, is_held)
        });
        stored(claim)
    }
}
