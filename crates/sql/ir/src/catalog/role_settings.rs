//! What ALTER ROLE … SET stores: one record for each role, and one for all roles.
//!
//! A name can be used again after its user was removed. So a record holds the time of the last
//! removal that its writer knew, and is void if its name was removed later. That does not depend on
//! the process that applies the removal, which may be of a release without these records.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_sql_types::SqlResult;
use meridian_sql_types::roles::Roles;
use serde::{Deserialize, Serialize};

use super::keys;
use crate::records::{decode, encode, load_range};
use crate::store::Transaction;

/// The name that stands for all roles. No role has it.
pub const ALL_ROLES: &str = "";

/// Names in lower case with their values, in the order in which they were first set.
pub type Assignments = Vec<(String, String)>;

/// The settings with which the sessions of a role begin.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleSettings {
    /// The name of the role, or [`ALL_ROLES`].
    pub role: String,
    /// [`Roles::last_removal`] when it was stored.
    as_of: u64,
    /// Those for every database.
    pub everywhere: Assignments,
    /// Those for single databases, by their numbers. Some may have been dropped.
    pub in_database: BTreeMap<u32, Assignments>,
}

impl RoleSettings {
    fn range() -> (Bytes, Bytes) {
        let start = keys::role_settings(ALL_ROLES);
        let end = keys::prefix_end(&start);
        (start, end)
    }

    /// Whether its role was removed since it was stored.
    fn is_void(&self, roles: &Roles) -> bool {
        roles.removed_after(self.as_of).contains(self.role.as_str())
    }

    /// Whether it belongs to one of these roles, or to all.
    pub fn applies(&self, roles: &Roles) -> bool {
        let exists = self.role == ALL_ROLES || roles.is_open() || roles.get(&self.role).is_some();
        exists && !self.is_void(roles)
    }

    /// The records that are stored under these names. Not all of them [apply](Self::applies).
    pub async fn find(txn: &dyn Transaction, names: &[&str], for_update: bool) -> SqlResult<Vec<Self>> {
        let keys = names.iter().map(|name| keys::role_settings(name)).collect();
        let found = txn.get(keys, for_update).await?;
        found.iter().flatten().map(|value| decode(value)).collect()
    }

    /// All records. Not all of them [apply](Self::applies).
    pub async fn load_all(txn: &dyn Transaction) -> SqlResult<Vec<Self>> {
        load_range(txn, Self::range()).await
    }

    /// The record of one of these roles, or an empty one. The commit fails if others change it.
    pub async fn for_update(txn: &dyn Transaction, role: &str, roles: &Roles) -> SqlResult<Self> {
        let found = Self::find(txn, &[role], true).await?.pop();
        Ok(Self {
            role: role.to_owned(),
            as_of: roles.last_removal(),
            ..found.filter(|found| found.applies(roles)).unwrap_or_default()
        })
    }

    /// Stores the record, or deletes it if it is empty.
    pub async fn store(mut self, txn: &dyn Transaction) -> SqlResult<()> {
        self.in_database.retain(|_, settings| !settings.is_empty());
        let key = keys::role_settings(&self.role);
        if self.everywhere.is_empty() && self.in_database.is_empty() {
            return txn.delete(key).await;
        }
        txn.put(key, encode(&self)?).await
    }

    /// Deletes the records of removed roles, because the cluster forgets old removals.
    pub async fn delete_void(txn: &dyn Transaction, roles: &Roles) -> SqlResult<()> {
        for record in Self::load_all(txn).await? {
            if record.is_void(roles) {
                txn.delete(keys::role_settings(&record.role)).await?;
            }
        }
        Ok(())
    }
}
