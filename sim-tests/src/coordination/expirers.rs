//! Clients that overwrite a few keys, with and without an expiry, so that their writes race with
//! the reapers. They delete nothing and revoke no lease: every deletion is an expiry.

use std::time::Duration;

use meridian_client::{Error, Execute, Expiry, LeaseId, Timestamp, TxnOptions};
use rand::RngExt;
use tokio::time::Instant;

use super::{Actor, high, low};
use crate::invariants::expiries::{EXPIRING, value_of};

/// So many names, each with a low and a high key, are shared by all clients.
const NAMES: u32 = 4;

/// A lease, and when it was last granted or renewed.
type Held = (LeaseId, Instant);

impl Actor<'_> {
    /// Writes until the run ends, and it has had a lease after the faults.
    pub(super) async fn expire(mut self) {
        let mut held: Option<Held> = None;
        let mut has_worked = false;
        while !(self.is_finishing() && has_worked) {
            let is_calm = self.is_calm();
            match self.overwrite(held.map(|(lease, _)| lease)).await {
                Ok(commit) => {
                    held = self.tend(held, commit).await;
                    has_worked |= is_calm && held.is_some();
                }
                Err(error) => tracing::debug!(client = self.name, %error, "the write has failed"),
            }
            self.think().await;
        }
    }

    /// Writes a shared key, and returns the commit timestamp.
    async fn overwrite(&mut self, lease: Option<LeaseId>) -> Result<Timestamp, Error> {
        let name = format!("{EXPIRING}{}", self.rng.random_range(0..NAMES));
        let key = self.key(&name);
        let ttl = Expiry::Ttl(Duration::from_millis(self.rng.random_range(1..1_500)));
        let expiry = match self.rng.random_range(0..5) {
            0 => None,
            1 => lease.map(Expiry::Lease),
            _ => Some(ttl),
        };
        let value = value_of(expiry);
        if self.rng.random_bool(0.7) {
            let committed = match expiry {
                Some(expiry) => self.client.put_expiring(key, value, expiry).await?,
                None => self.client.put(key, value).await?,
            };
            return Ok(committed.timestamp);
        }
        // The second write must cancel the first expiry, although both get the same timestamp.
        let txn = self.client.begin(TxnOptions::default()).await?;
        txn.put(key.clone(), "replaced").await?;
        txn.expire(key.clone(), Expiry::Ttl(Duration::from_millis(1)))
            .await?;
        txn.put(key.clone(), value).await?;
        if let Some(expiry) = expiry {
            txn.expire(key, expiry).await?;
        }
        let committed = txn.commit().await?;
        Ok(committed.timestamp)
    }

    /// Renews the lease when that is due, abandons it, or gets a new one. The new period begins
    /// after `commit`, which was acknowledged before (I1).
    async fn tend(&mut self, held: Option<Held>, commit: Timestamp) -> Option<Held> {
        let (ttl, began) = (self.notes.plan.ttl, Instant::now());
        let abandons = self.rng.random_bool(0.25);
        let lease = match held {
            Some((_, renewed)) if renewed.elapsed() < ttl / 3 => return held,
            Some(_) if abandons => return None,
            Some((lease, _)) => match self.client.renew_lease(lease).await {
                Ok(renewed) => renewed?.id,
                Err(_) => return held,
            },
            None => self.grant().await.ok()?,
        };
        if self.notes.has_good_clocks {
            let until = commit.saturating_add(ttl);
            self.notes.promised.borrow_mut().insert(lease, until);
        }
        Some((lease, began))
    }

    /// A lease with two keys that no other write touches, so that they show when it ends.
    async fn grant(&self) -> Result<LeaseId, Error> {
        let lease = self.client.grant_lease(self.notes.plan.ttl).await?;
        let (name, expiry) = (format!("{EXPIRING}{lease}"), Expiry::Lease(lease));
        let mut attach = Execute::new();
        for key in [low(&name), high(&name)] {
            attach = attach
                .put(key.clone(), value_of(Some(expiry)))
                .expire(key, expiry);
        }
        self.client.execute(&attach).await?;
        Ok(lease)
    }
}
