//! The databases that CREATE DATABASE has made, besides the first one.

use serde::{Deserialize, Serialize};

use super::keys;
use crate::error::state;
use crate::store::{Transaction, read_range};
use crate::{SqlError, SqlResult};

/// A database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Database {
    /// Its name.
    pub name: String,
    /// Its number in keys, which no other database gets.
    pub number: u32,
    /// The user who has created it.
    pub owner: String,
}

/// How it is stored, under its name.
#[derive(Serialize, Deserialize)]
struct Record {
    number: u32,
    owner: String,
}

impl Database {
    /// Decodes the record of a database.
    pub fn read(key: &[u8], value: &[u8]) -> SqlResult<Self> {
        let damaged = || SqlError::internal("the record of a database is damaged");
        let name = keys::database_name(key).ok_or_else(damaged)?;
        let record: Record = serde_json::from_slice(value).map_err(|_| damaged())?;
        Ok(Self {
            name: name.to_owned(),
            number: record.number,
            owner: record.owner,
        })
    }

    /// The database with this name. With `for_update`, it stays until the commit, or the commit
    /// fails.
    pub async fn find(txn: &dyn Transaction, name: &str, for_update: bool) -> SqlResult<Option<Self>> {
        let key = keys::database(name);
        let found = txn.get(vec![key.clone()], for_update).await?.pop().flatten();
        found.map(|value| Self::read(&key, &value)).transpose()
    }

    /// All databases, by name.
    pub async fn load_all(txn: &dyn Transaction) -> SqlResult<Vec<Self>> {
        let all = read_range(txn, keys::databases()).await?;
        all.iter().map(|(key, value)| Self::read(key, value)).collect()
    }

    /// Creates a database.
    pub async fn create(txn: &dyn Transaction, name: &str, owner: &str) -> SqlResult<()> {
        if Self::find(txn, name, true).await?.is_some() {
            return Err(exists(name));
        }
        let counter = txn.get(vec![keys::next_database()], true).await?.pop().flatten();
        let number = match counter {
            None => 1,
            Some(bytes) => bytes
                .as_ref()
                .try_into()
                .map(u32::from_be_bytes)
                .map_err(|_| SqlError::internal("the next number of a database is damaged"))?,
        };
        let next = number
            .checked_add(1)
            .ok_or_else(|| SqlError::new(state::PROGRAM_LIMIT_EXCEEDED, "too many databases were created"))?;
        let record = Record {
            number,
            owner: owner.to_owned(),
        };
        let record = serde_json::to_vec(&record).map_err(|error| SqlError::internal(error.to_string()))?;
        txn.put(keys::next_database(), next.to_be_bytes().to_vec().into())
            .await?;
        txn.put(keys::database(name), record.into()).await
    }

    /// Removes a database with everything in it.
    pub async fn remove(&self, txn: &dyn Transaction) -> SqlResult<()> {
        txn.delete(keys::database(&self.name)).await?;
        let start = keys::within_database(self.number);
        let end = keys::prefix_end(&start);
        match txn.clear(start.into(), end).await? {
            true => Ok(()),
            false => Err(SqlError::unsupported("DROP DATABASE in this store")),
        }
    }
}

pub(crate) fn exists(name: &str) -> SqlError {
    SqlError::new(
        state::DUPLICATE_DATABASE,
        format!("database \"{name}\" already exists"),
    )
}

pub(crate) fn unknown(name: &str) -> SqlError {
    SqlError::new(
        state::INVALID_CATALOG_NAME,
        format!("database \"{name}\" does not exist"),
    )
}
