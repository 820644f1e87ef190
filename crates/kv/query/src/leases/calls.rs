//! `Lease`: grants, renews, revokes and shows leases, each in a transaction of its own.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use meridian_access::Rights;
use meridian_rpc::KvError;
use meridian_rpc::error::KvResult;
use meridian_rpc::v1::lease_request::Action;
use meridian_rpc::v1::{ExpiringKey, LeaseInfo, LeaseRequest, LeaseResponse};
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Key, KeyRange, Timestamp, limits, millis};
use rand::Rng;
use tokio::time::Instant;

use super::records::{self, Queue, Record};
use super::rules::{self, Lease};
use super::{Update, VERSION, is_own};
use crate::buffer::check_bound;
use crate::client::Client;
use crate::processor::Processor;

/// Most leases of one list, and most expiries that one search examines.
const PAGE: usize = 1_000;

impl Processor {
    /// Runs the request, and again after a conflict.
    pub(crate) fn lease<'a>(
        self: &'a Arc<Self>,
        request: LeaseRequest,
        client: &'a Client,
        deadline: Instant,
    ) -> BoxFuture<'a, KvResult<LeaseResponse>> {
        Box::pin(async move {
            self.check_version("a lease", VERSION)?;
            if !matches!(request.action(), Action::FindKeys | Action::Unspecified) {
                client.rights.use_leases()?;
            }
            let (mut backoff, mut min_start) = (self.retry.backoff(), Timestamp::ZERO);
            loop {
                let call = Call {
                    update: Update::begin(self, client, min_start, deadline).await?,
                    rights: &client.rights,
                };
                let error = match call.run(&request).await {
                    Ok(answer) => return Ok(answer),
                    Err(error) => error,
                };
                min_start = match &error {
                    KvError::Conflict { with: at, .. } | KvError::SnapshotTooOld { min_start: at } => *at,
                    _ => return Err(error),
                };
                if !backoff.pause(Duration::ZERO, deadline).await {
                    // A conflict may name a key that the user may not read.
                    return Err(KvError::unavailable(
                        "the lease or its keys were changed during every attempt: try again",
                    ));
                }
            }
        })
    }
}

/// Refuses a user who may not write a key of a lease. The user may not be allowed to know the key,
/// so only the audit log names it.
pub(super) fn check_write(rights: &Rights, key: &Key, lease: u64) -> KvResult<()> {
    rights.write(key.as_ref()).map_err(|_| {
        let user = rights.user().unwrap_or_default();
        KvError::denied(format!("{user} needs write on all keys of lease {lease:016x}"))
    })
}

/// One attempt of a request.
struct Call<'a> {
    update: Update<'a>,
    rights: &'a Rights,
}

impl Call<'_> {
    async fn run(&self, request: &LeaseRequest) -> KvResult<LeaseResponse> {
        let action = request.action();
        let mut leases = match action {
            Action::Unspecified => return Err(KvError::invalid("the request has no known action")),
            Action::FindKeys => return self.find(request.keys.clone().unwrap_or_default().into()).await,
            Action::Grant => vec![self.grant(request.ttl_ms).await?],
            Action::List => self.list(request.lease).await?,
            Action::Renew | Action::Revoke | Action::Inspect => self.own(&[request.lease]).await?,
        };
        let mut keys = Vec::new();
        match (action, leases.first_mut()) {
            (Action::Renew, Some(lease)) => self.renew(lease).await?,
            (Action::Revoke, Some(lease)) => self.revoke(lease).await?,
            (Action::Inspect, Some(lease)) => keys = self.keys(lease).await?,
            _ => {}
        }
        Ok(LeaseResponse {
            leases: leases.iter().map(|lease| self.info(lease)).collect(),
            keys,
            ..LeaseResponse::default()
        })
    }

    /// Those of these leases that have not ended, and that the user may know of.
    async fn own(&self, ids: &[u64]) -> KvResult<Vec<Lease>> {
        let mut leases = self.update.stored.leases(ids).await?;
        leases.retain(|lease| {
            let grant = lease.grant.as_ref();
            grant.is_some_and(|grant| is_own(self.rights, &grant.user))
        });
        Ok(leases)
    }

    async fn grant(&self, ttl_ms: u64) -> KvResult<Lease> {
        let ttl = rules::check_ttl(ttl_ms, limits::MIN_LEASE_TTL)?;
        let (processor, stored) = (self.update.processor, &self.update.stored);
        let id = processor.retry.with_rng(|rng| rng.next_u64() >> 1).max(1);
        if !stored.leases(&[id]).await?.is_empty() {
            return Err(KvError::unavailable(
                "the id of the new lease is in use: try again",
            ));
        }
        let grant = Record {
            ttl_ms,
            user: self.rights.user().unwrap_or_default().to_owned(),
            ..Record::default()
        };
        let due = stored.at.saturating_add(ttl);
        let mut writes = rules::set_deadline(id, None, due);
        writes.push((records::grant_key(id), Some(grant.to_bytes())));
        self.update.commit(writes).await?;
        processor.reapers.wake(Queue::Leases);
        let grant = Some(grant);
        Ok(Lease { id, due, grant })
    }

    /// An overdue lease is renewed too, until the reaper has ended it.
    async fn renew(&self, lease: &mut Lease) -> KvResult<()> {
        self.check_keys(lease.id).await?;
        let ttl = Duration::from_millis(lease.grant.as_ref().map_or(0, |grant| grant.ttl_ms));
        // The snapshot is later than the request, from which the client counts.
        let due = self.update.stored.at.saturating_add(ttl).max(lease.due);
        if is_broken(Rule::LeaseRenewal) {
            return Ok(());
        }
        let writes = rules::set_deadline(lease.id, Some(lease.due), due);
        lease.due = due;
        self.update.commit(writes).await
    }

    async fn revoke(&self, lease: &mut Lease) -> KvResult<()> {
        self.check_keys(lease.id).await?;
        self.update.end_lease(lease, self.rights).await?;
        lease.due = Timestamp::ZERO;
        Ok(())
    }

    /// Refuses a user who may not write all keys that the lease holds.
    async fn check_keys(&self, lease: u64) -> KvResult<()> {
        if self.rights.user().is_none() {
            return Ok(());
        }
        let stored = &self.update.stored;
        let mut keys = stored.attached(lease, limits::MAX_BATCH_KEYS).await?;
        keys.retain(|key| !self.rights.may_write(key.as_ref()));
        let states = stored.states(keys).await?;
        let mut held = states.iter().filter(|state| state.is_held_by(lease));
        held.try_for_each(|state| check_write(self.rights, &state.key, lease))
    }

    async fn keys(&self, lease: &Lease) -> KvResult<Vec<ExpiringKey>> {
        let stored = &self.update.stored;
        let mut keys = stored.attached(lease.id, rules::KEYS_PER_ENDING).await?;
        keys.retain(|key| self.rights.may_read(key.as_ref()));
        let states = stored.states(keys).await?;
        let held = states.into_iter().filter(|state| state.is_held_by(lease.id));
        Ok(held
            .map(|state| self.expiring(state.key, lease.due, lease.id))
            .collect())
    }

    async fn list(&self, mut after: u64) -> KvResult<Vec<Lease>> {
        let mut leases = Vec::new();
        while leases.len() < PAGE {
            let rows = self
                .update
                .stored
                .list(records::grants_after(after), PAGE)
                .await?;
            let mut ids = Vec::new();
            for row in &rows {
                ids.push(records::split_number(records::after_kind(&row.key)).0);
            }
            leases.extend(self.own(&ids).await?);
            match ids.last() {
                Some(&last) if last > after => after = last,
                _ => break,
            }
        }
        leases.truncate(PAGE);
        Ok(leases)
    }

    async fn find(&self, range: KeyRange) -> KvResult<LeaseResponse> {
        check_bound(range.start.as_ref())?;
        range.end.iter().try_for_each(|end| check_bound(end.as_ref()))?;
        let (stored, range) = (&self.update.stored, self.rights.scan(range)?);
        let mut keys = Vec::new();
        for row in stored.list(records::expiries(&range), PAGE + 1).await? {
            keys.push(Key::from(records::after_kind(&row.key)));
        }
        let mut answer = LeaseResponse::default();
        if keys.len() > PAGE {
            answer.resume = keys.pop().unwrap_or_default().0;
        }
        let states = stored.states(keys).await?;
        let mut ids = Vec::new();
        for state in &states {
            ids.extend(state.current().map(|(expiry, _)| expiry.lease));
        }
        ids.retain(|id| *id != 0);
        ids.sort_unstable();
        ids.dedup();
        let leases = stored.leases(&ids).await?;
        for state in &states {
            let Some((expiry, written)) = state.current() else {
                continue;
            };
            let due = match leases.iter().find(|lease| lease.id == expiry.lease) {
                Some(lease) => lease.due,
                None => written.saturating_add(Duration::from_millis(expiry.ttl_ms)),
            };
            answer
                .keys
                .push(self.expiring(state.key.clone(), due, expiry.lease));
        }
        Ok(answer)
    }

    fn expiring(&self, key: Key, due: Timestamp, lease: u64) -> ExpiringKey {
        ExpiringKey {
            key: key.0,
            remaining_ms: millis(due.since(self.update.stored.at)),
            lease,
        }
    }

    fn info(&self, lease: &Lease) -> LeaseInfo {
        let grant = lease.grant.clone().unwrap_or_default();
        LeaseInfo {
            id: lease.id,
            ttl_ms: grant.ttl_ms,
            remaining_ms: millis(lease.due.since(self.update.stored.at)),
            user: grant.user,
        }
    }
}
