//! The stored forms of leases and claims, and the verdict on when a claim expires. All numbers have
//! eight bytes, big-endian, in the order of their fields.

use bytes::{Buf, BufMut, Bytes};
use meridian_sql_types::SqlResult;
use serde::{Deserialize, Serialize};

use crate::catalog::keys;
use crate::store::Transaction;

/// The time in a lease that rests, and so the expiry of its claims.
pub const AT_REST: i64 = i64::MAX;
/// The time in a lease that rests while its node proves that it is not challenged.
pub(super) const GUARDED: i64 = AT_REST - 1;
/// The time in such a lease between the two commits of a challenge.
pub(super) const DOUBTED: i64 = AT_REST - 2;

/// Names a claim in the lease of its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimId {
    pub(super) node: u64,
    pub(super) number: u64,
}

/// The part of a claim's record that tells whether the claim holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// Until when the claim holds without a lease.
    pub until: i64,
    /// `None`: no lease prolongs the claim.
    pub id: Option<ClaimId>,
}

/// The record of a node. A missing one lists no claim.
#[derive(Default, PartialEq, Eq)]
pub(super) struct Lease {
    pub(super) renewed_at: i64,
    /// Ascending.
    pub(super) numbers: Vec<u64>,
}

impl Lease {
    pub(super) fn decode(mut value: &[u8]) -> Self {
        Self {
            renewed_at: value.try_get_i64().unwrap_or(i64::MIN),
            numbers: std::iter::from_fn(|| value.try_get_u64().ok()).collect(),
        }
    }

    pub(super) async fn load(txn: &dyn Transaction, node: u64) -> SqlResult<Self> {
        let found = txn.get(vec![keys::liveness_lease(node)], false).await?.pop();
        Ok(Self::decode(&found.flatten().unwrap_or_default()))
    }

    pub(super) async fn store(&self, txn: &dyn Transaction, node: u64) -> SqlResult<()> {
        if self.numbers.is_empty() {
            return txn.delete(keys::liveness_lease(node)).await;
        }
        let mut value = self.renewed_at.to_be_bytes().to_vec();
        value.extend(self.numbers.iter().flat_map(|number| number.to_be_bytes()));
        txn.put(keys::liveness_lease(node), value.into()).await
    }

    pub(super) fn rests(&self) -> bool {
        self.renewed_at >= DOUBTED
    }

    pub(super) fn lists(&self, number: u64) -> bool {
        self.numbers.binary_search(&number).is_ok()
    }
}

impl Stamp {
    /// An empty value has always been expired.
    pub fn decode(mut value: &[u8]) -> Self {
        let until = value.try_get_i64().unwrap_or(i64::MIN);
        let id = value.try_get_u64().ok().zip(value.try_get_u64().ok());
        let id = id.map(|(node, number)| ClaimId { node, number });
        Self { until, id }
    }

    /// Without an id, this is the form that older nodes read.
    pub fn encode(self) -> Bytes {
        let mut value = self.until.to_be_bytes().to_vec();
        if let Some(id) = self.id {
            value.put_u64(id.node);
            value.put_u64(id.number);
        }
        value.into()
    }

    fn expiry_under(self, lease: &Lease, term_micros: i64) -> i64 {
        if self.id.is_some_and(|id| lease.lists(id.number)) {
            self.until.max(lease.renewed_at.saturating_add(term_micros))
        } else {
            self.until
        }
    }

    /// When the claim expires, unless it is renewed after the snapshot of `txn`. [`AT_REST`]: not
    /// before a further commit.
    pub async fn expiry(self, txn: &dyn Transaction, term_micros: i64) -> SqlResult<i64> {
        let lease = match self.id {
            Some(id) => Lease::load(txn, id.node).await?,
            None => Lease::default(),
        };
        Ok(self.expiry_under(&lease, term_micros))
    }

    /// Whether the claim has expired. Its first term costs no read.
    pub async fn has_expired(self, txn: &dyn Transaction, term_micros: i64, now: i64) -> SqlResult<bool> {
        Ok(self.until < now && self.expiry(txn, term_micros).await? < now)
    }

    /// Removes an expired claim from its lease. So `txn` conflicts with a concurrent renewal, and a
    /// later one tells the holder, whatever its clock says.
    pub async fn revoke(self, txn: &dyn Transaction) -> SqlResult<()> {
        let Some(id) = self.id else { return Ok(()) };
        let mut lease = Lease::load(txn, id.node).await?;
        if !lease.lists(id.number) {
            return Ok(());
        }
        lease.numbers.retain(|number| *number != id.number);
        lease.store(txn, id.node).await
    }
}
