//! The owners and privileges of large objects.
//!
//! Their rows know roles by numbers, and each database has a key with the name for each number. So
//! renaming or removing a role rewrites a few keys, however many objects it has.
//!
//! Numbers are random, and a role may have several. So transactions that give a role its first
//! objects do not conflict.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_sql_types::random::identifier;
use meridian_sql_types::{SqlError, SqlResult};

use super::{LargeObject, MAX_TEXT_BYTES, across, damaged};
use crate::acl::{Acl, Class, DefaultGrant, PUBLIC, Protected};
use crate::catalog::owned::{Owned, REMOVED_SUFFIX};
use crate::catalog::{Extension, keys};
use crate::store::{Scan, Transaction, read_all};

/// The names of the roles that the large objects of a database have ever named.
#[derive(Clone, Debug, Default)]
pub struct RoleNames {
    names: BTreeMap<u32, String>,
    /// The database of the transaction, and theirs.
    databases: (u32, u32),
}

/// The owner and the privileges of an object, with the names of the roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rights {
    /// The OID, as errors show it.
    name: String,
    /// The owner.
    pub owner: String,
    /// The stored list.
    pub acl: Acl,
}

impl RoleNames {
    /// Those of the transaction's own database.
    pub async fn load(txn: &dyn Transaction) -> SqlResult<Self> {
        Self::read(txn, (0, 0), false).await
    }

    /// Those of the database `of`, from the database `from`. The commit fails if they change.
    pub async fn for_update(txn: &dyn Transaction, from: u32, of: u32) -> SqlResult<Self> {
        Self::read(txn, (from, of), true).await
    }

    async fn read(txn: &dyn Transaction, databases: (u32, u32), for_update: bool) -> SqlResult<Self> {
        let scan = Scan {
            for_update,
            ..across(keys::large_object_roles(), databases)
        };
        let mut names = BTreeMap::new();
        for (key, name) in read_all(txn, scan).await? {
            let number = u32::from_be_bytes(*key.last_chunk().ok_or_else(damaged)?);
            names.insert(number, String::from_utf8(name.to_vec()).map_err(|_| damaged())?);
        }
        Ok(Self { names, databases })
    }

    /// A number of a role. Without one, no object names it.
    pub fn number(&self, name: &str) -> Option<u32> {
        let mut all = self.names.iter();
        all.find_map(|(number, known)| (known == name).then_some(*number))
    }

    /// The role with a number.
    pub fn name(&self, number: u32) -> SqlResult<&str> {
        self.names.get(&number).map(String::as_str).ok_or_else(damaged)
    }

    /// Gives a role a new number.
    pub async fn add(&mut self, txn: &dyn Transaction, name: &str) -> SqlResult<u32> {
        let mut number = identifier() as u32;
        while self.names.contains_key(&number) {
            number = number.wrapping_add(1);
        }
        self.store(txn, number, name).await.map(|()| number)
    }

    /// Lets all numbers of a role stand for another name.
    pub async fn rename(&mut self, txn: &dyn Transaction, old: &str, new: &str) -> SqlResult<()> {
        let own = self.names.iter().filter(|(_, name)| *name == old);
        for number in Vec::from_iter(own.map(|(number, _)| *number)) {
            self.store(txn, number, new).await?;
        }
        Ok(())
    }

    async fn store(&mut self, txn: &dyn Transaction, number: u32, name: &str) -> SqlResult<()> {
        let (from, of) = self.databases;
        let key = keys::across(from, of, &keys::large_object_role(number));
        self.names.insert(number, name.to_owned());
        txn.put(key, Bytes::copy_from_slice(name.as_bytes())).await
    }

    /// The rights for an object. Removed roles have lost their privileges.
    pub fn rights(&self, object: &LargeObject) -> SqlResult<Rights> {
        let mut acl = match &object.acl {
            Some(text) => serde_json::from_str(text).map_err(|_| damaged())?,
            None => Acl::default(),
        };
        for role in roles_in(&mut acl) {
            *role = self.name(role.parse().map_err(|_| damaged())?)?.to_owned();
        }
        let removed = acl.0.iter().filter(|entry| entry.to.ends_with(REMOVED_SUFFIX));
        let removed = Vec::from_iter(removed.map(|entry| entry.to.clone()));
        let mut rights = Rights {
            name: object.oid.to_string(),
            owner: self.name(object.owner)?.to_owned(),
            acl,
        };
        removed.iter().for_each(|role| rights.revoke_all(role, |_| true));
        Ok(rights)
    }

    /// An object with other rights, all of whose roles have numbers.
    pub fn with_rights(&self, object: &LargeObject, rights: &Rights) -> SqlResult<LargeObject> {
        let number = |name: &str| {
            self.number(name)
                .ok_or_else(|| SqlError::internal("a role of a large object has no number"))
        };
        let mut acl = rights.acl.clone();
        for role in roles_in(&mut acl) {
            *role = number(role)?.to_string();
        }
        let text = serde_json::to_string(&acl).map_err(|error| SqlError::internal(error.to_string()))?;
        if text.len() > MAX_TEXT_BYTES {
            let what = format!("large object {} has too many privileges", object.oid);
            return Err(
                SqlError::over_limit(what).hint("Grant them to a role of which the others are members.")
            );
        }
        Ok(LargeObject {
            owner: number(&rights.owner)?,
            acl: (!acl.is_empty()).then(|| text.into()),
            ..object.clone()
        })
    }
}

fn roles_in(acl: &mut Acl) -> impl Iterator<Item = &mut String> {
    let all = acl.0.iter_mut().flat_map(|entry| [&mut entry.to, &mut entry.by]);
    all.filter(|role| role.as_str() != PUBLIC)
}

impl Owned for Rights {
    fn protected(&self) -> Protected<'_> {
        Protected {
            name: &self.name,
            ..Protected::new(Class::LargeObject, &self.owner, &self.acl)
        }
    }

    fn lists(&self) -> (&Acl, &[DefaultGrant]) {
        (&self.acl, &[])
    }

    fn lists_mut(&mut self) -> (&mut Acl, Option<&mut Vec<DefaultGrant>>) {
        (&mut self.acl, None)
    }

    fn reassign(&mut self, to: String) {
        self.acl = self.protected().given_to(&to);
        self.owner = to;
    }

    fn extensions(&self) -> &[Extension] {
        &[]
    }

    fn reassign_extensions(&mut self, _: &str, _: &str) {}
}
