//! The records of subscriptions. All databases share them, so one scan finds all.
//!
//! | record | written by | when |
//! |---|---|---|
//! | [`Subscription`] | statements | |
//! | [`Position`], [`Copied`] | the worker | in the transactions that write the rows |
//! | [`Status`] | the worker | at most every second |
//!
//! So the work of a subscription never conflicts with a statement that changes it. All are stored
//! as JSON: new fields need a default.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_sql_types::{Oid, SqlResult};
use serde::{Deserialize, Serialize};

use super::keys;
use crate::liveness::{ClaimId, JobRecord, Runner, Stamp};
use crate::records::{load, load_range};
use crate::store::Transaction;

/// The definition of a subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    /// Its OID, which is unique among the subscriptions of all databases.
    pub oid: Oid,
    /// The number of its database.
    pub database: u32,
    /// Its name.
    pub name: String,
    /// The superuser as whom it writes.
    pub owner: String,
    /// The cluster in which it was created or last enabled. No other one may use its slot.
    pub cluster: String,
    /// The connection string, without the password.
    pub connection: String,
    /// That, encrypted.
    pub password: Option<String>,
    /// The names of its publications.
    pub publications: Vec<String>,
    /// The name of its replication slot at the publisher.
    pub slot: Option<String>,
    /// Whether it needs a worker.
    pub is_enabled: bool,
    /// `disable_on_error`
    pub disables_on_error: bool,
    /// Only shown: every commit is durable.
    pub synchronous_commit: String,
    /// The LSN of the commit that SKIP has named; 0: none.
    pub skip: u64,
    /// The tables, each with a random number for its copy. 0: it needs none.
    pub tables: Vec<(Oid, u64)>,
}

/// Up to where the publisher's changes are applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// Exactly the commits below it are applied. 0: none is, and the slot says where they begin.
    pub lsn: u64,
    /// The slot from which they came.
    pub slot: Option<String>,
    /// When it was written.
    pub time: i64,
}

/// A complete copy of a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copied {
    /// The table.
    pub table: Oid,
    /// Its number in [`Subscription::tables`].
    pub copy: u64,
    /// It has exactly the commits below this LSN.
    pub lsn: u64,
    /// How many rows it has.
    pub rows: u64,
}

/// The claim of a worker, and what it shows. Correctness depends on none of this.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// A random number for each worker. 0: there is none.
    pub worker: u64,
    /// No other worker begins before this time.
    pub until: i64,
    /// The worker's claim, which prolongs that time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<ClaimId>,
    /// The last LSN that the publisher has sent.
    pub received: u64,
    /// When it has sent its last message, and when that has arrived.
    pub message_times: Option<(i64, i64)>,
    /// The table that is being copied, and its rows so far.
    pub copying: Option<(Oid, u64)>,
    /// What has ended the last worker, until another one gets further.
    pub failure: Option<Failure>,
    /// How many workers have failed while they applied changes.
    pub apply_errors: u64,
    /// How many have failed while they copied a table.
    pub sync_errors: u64,
}

/// An error of a worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The SQLSTATE.
    pub code: String,
    /// With its details, which may show rows.
    pub message: String,
    /// When it occurred.
    pub time: i64,
    /// The LSN of the commit that was being applied; 0: none.
    pub lsn: u64,
}

/// All records of one subscription.
#[derive(Clone, Debug)]
pub struct SubscriptionState {
    /// Its definition.
    pub subscription: Subscription,
    /// Its position.
    pub position: Position,
    /// Its status, with the expiry of the claim as `until`.
    pub status: Status,
    /// Its complete copies, by their tables.
    pub copies: BTreeMap<Oid, Copied>,
}

impl Subscription {
    /// Its key.
    pub fn key(&self) -> Bytes {
        keys::subscription(self.database, &self.name)
    }

    /// Those of its copies that are complete, by their tables.
    pub async fn copies(&self, txn: &dyn Transaction) -> SqlResult<BTreeMap<Oid, Copied>> {
        let stored: Vec<Copied> = load_range(txn, keys::subscription_copies(self.oid)).await?;
        let wanted: BTreeMap<Oid, u64> = self.tables.iter().copied().collect();
        let current = stored
            .into_iter()
            .filter(|copied| wanted.get(&copied.table) == Some(&copied.copy));
        Ok(current.map(|copied| (copied.table, copied)).collect())
    }
}

impl JobRecord for Status {
    fn stamp(&self) -> Stamp {
        Stamp {
            until: self.until,
            id: self.claim,
        }
    }

    fn assign(&mut self, runner: u64, stamp: Stamp) {
        self.worker = runner;
        self.until = stamp.until;
        self.claim = stamp.id;
    }
}

impl Status {
    /// Itself, if it has a worker at this time. `until` must be the expiry of the claim.
    pub fn running(&self, now: i64) -> Option<&Self> {
        (self.worker != 0 && self.until > now).then_some(self)
    }

    /// Reads the status of a subscription.
    pub async fn load(txn: &dyn Transaction, subscription: Oid) -> SqlResult<Self> {
        let stored: Option<Self> = load(txn, keys::subscription_status(subscription)).await?;
        Ok(stored.unwrap_or_default())
    }
}

impl SubscriptionState {
    /// Those of all databases.
    pub async fn load_all(txn: &dyn Transaction) -> SqlResult<Vec<Self>> {
        let mut all = Vec::new();
        for subscription in load_range::<Subscription>(txn, keys::subscriptions(None)).await? {
            let position = load(txn, keys::subscription_position(subscription.oid)).await?;
            let mut status = Status::load(txn, subscription.oid).await?;
            status.until = status.stamp().expiry(txn, Runner::TERM_MICROS).await?;
            let copies = subscription.copies(txn).await?;
            all.push(Self {
                subscription,
                position: position.unwrap_or_default(),
                status,
                copies,
            });
        }
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::decode;

    #[test]
    fn the_first_format_is_read() -> SqlResult<()> {
        let subscription: Subscription = decode(
            br#"{"oid":7,"database":2,"name":"s","owner":"me","cluster":"c","connection":"host=h",
            "password":"AAAA","publications":["p"],"slot":"s","is_enabled":true,
            "disables_on_error":false,"synchronous_commit":"off","skip":0,"tables":[[16384,9]]}"#,
        )?;
        assert_eq!(subscription.key(), &b"\xffSd\xff\xff\xff\xfc\0\0\0\0\x02s"[..]);
        assert_eq!(subscription.tables, [(Oid(16_384), 9)]);
        let position: Position = decode(br#"{"lsn":5,"slot":"s","time":1}"#)?;
        let copied: Copied = decode(br#"{"table":16384,"copy":9,"lsn":6,"rows":3}"#)?;
        let status: Status = decode(
            br#"{"worker":1,"until":2,"received":7,"message_times":[3,4],"copying":[16384,1],
            "failure":{"code":"23505","message":"m","time":1,"lsn":8},"apply_errors":1,"sync_errors":0}"#,
        )?;
        assert_eq!((position.lsn, copied.lsn, status.received), (5, 6, 7));
        Ok(())
    }
}
