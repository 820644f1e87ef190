//! Reads and writes the JSON records of jobs, subscriptions and role settings.

use bytes::Bytes;
use meridian_sql_types::{SqlError, SqlResult};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::store::{Transaction, read_range};

/// Reads a record.
pub async fn load<T: DeserializeOwned>(txn: &dyn Transaction, key: Bytes) -> SqlResult<Option<T>> {
    let found = txn.get(vec![key], false).await?.pop().flatten();
    found.map(|bytes| decode(&bytes)).transpose()
}

/// Reads the records of a range.
pub async fn load_range<T: DeserializeOwned>(
    txn: &dyn Transaction,
    range: (Bytes, Bytes),
) -> SqlResult<Vec<T>> {
    let all = read_range(txn, range).await?;
    all.iter().map(|(_, value)| decode(value)).collect()
}

/// The stored form of a record.
pub fn encode(record: &impl Serialize) -> SqlResult<Bytes> {
    serde_json::to_vec(record).map(Bytes::from).map_err(damaged)
}

/// The record with this stored form.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> SqlResult<T> {
    serde_json::from_slice(bytes).map_err(damaged)
}

fn damaged(error: serde_json::Error) -> SqlError {
    SqlError::internal(format!(
        "a record of a job, a subscription or a role's settings cannot be read or written: {error}"
    ))
}

/// Commits work that any node may do. Returns `false` if another one was faster.
pub async fn try_commit(txn: &dyn Transaction) -> SqlResult<bool> {
    match txn.commit().await {
        Err(error) if error.is_refusal() => Ok(false),
        committed => committed.map(|()| true),
    }
}
