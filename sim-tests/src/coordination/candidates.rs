//! Candidates of one leader election. A leader never asks whether it has lost the lock, so only the
//! guards of its writes stop it.

use std::time::Duration;

use meridian_client::{Error, Execute, Expiry, Key, KvError, Timestamp, TxnOptions};
use meridian_types::mutation::PATHS;
use rand::RngExt;
use tokio::time::{Instant, timeout};

use super::Actor;
use crate::invariants::elections::{GUARDED, lock_key};
use crate::workload::Phase;

impl Actor<'_> {
    /// Campaigns until the run ends, and some leader has written after the faults.
    pub(super) async fn campaign(mut self) {
        while !(self.is_finishing() && self.notes.has_led.get()) {
            let term = match self.rng.random_bool(0.35) {
                true => self.lead_with_pause().await,
                false => self.lead().await,
            };
            if let Err(error) = term {
                tracing::debug!(client = self.name, %error, "the campaign has failed");
            }
            self.think().await;
        }
    }

    /// One term with the library's lock, which renews its lease.
    async fn lead(&mut self) -> Result<(), Error> {
        let ttl = self.notes.plan.ttl;
        let campaign = self.client.campaign(lock_key(), self.name.clone(), ttl);
        let Ok(won) = timeout(ttl * 3, campaign).await else {
            return Ok(());
        };
        let lock = won?;
        let token = lock.token();
        let until = Instant::now() + ttl.mul_f64(self.rng.random_range(0.0..2.0));
        self.write(token, Duration::ZERO).await;
        while Instant::now() < until && !self.is_finishing() {
            self.think().await;
            self.write(token, Duration::ZERO).await;
        }
        let released = lock.release().await;
        self.write(token, Duration::ZERO).await;
        released
    }

    /// One term of a process that is paused between a guard and its commit. The library's task
    /// cannot be paused, so this takes the lock by hand, and never renews the lease.
    async fn lead_with_pause(&mut self) -> Result<(), Error> {
        let (client, ttl) = (self.client, self.notes.plan.ttl);
        if let Some(leader) = client.leader(lock_key()).await? {
            let change = client.leader_change(lock_key(), Some(leader.timestamp));
            if !matches!(timeout(ttl * 3, change).await, Ok(Ok(None))) {
                return Ok(());
            }
        }
        let lease = client.grant_lease(ttl).await?;
        let take = Execute::new()
            .if_exists(lock_key(), false)
            .put(lock_key(), self.name.clone())
            .expire(lock_key(), Expiry::Lease(lease));
        let token = client.execute(&take).await?.committed.timestamp;
        let pause = ttl.mul_f64(self.rng.random_range(1.0..3.0));
        self.write(token, pause).await;
        self.write(token, Duration::ZERO).await;
        Ok(())
    }

    /// Writes the fencing token under its guard. Each candidate has its own keys, so that no
    /// conflict between their writes hides a guard that fails to stop one.
    async fn write(&mut self, token: Timestamp, pause: Duration) {
        let is_calm = self.is_calm();
        let name = format!("{GUARDED}{}", self.name);
        let key = self.key(&name);
        let is_committed = if pause.is_zero() && self.rng.random_bool(0.5) {
            let guarded = Execute::new().if_version(lock_key(), token);
            let write = guarded.put(key, token.0.to_string());
            self.client.execute(&write).await.is_ok()
        } else {
            self.write_in_steps(key, token, pause).await.is_ok()
        };
        if is_committed && is_calm {
            self.notes.has_led.set(true);
        }
    }

    async fn write_in_steps(&self, key: Key, token: Timestamp, pause: Duration) -> Result<(), Error> {
        let txn = self.client.begin(TxnOptions::default()).await?;
        txn.check_version(lock_key(), token).await?;
        txn.put(key, token.0.to_string()).await?;
        let _ = timeout(pause, self.control.reached(Phase::Finish)).await;
        let committed = txn.commit().await;
        if matches!(&committed, Err(Error::Kv(KvError::Conflict { .. }))) {
            tracing::trace!(target: PATHS, path = "guard-conflict");
        }
        committed.map(drop)
    }
}
