//! Clients of Meridian: its client library, used as programs use it.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::{StreamExt, stream};
use meridian_client::{
    Client, Error, Execute, Key, KeyRange, KvError, RetryBudget, ScanOptions, Watch, WatchEvent, WatchOptions,
};

use super::api::{self, ClientOptions, ComputeValues, Row, WatchedValues, wrong_values};
use crate::load::Failure;

/// Clients that share a session, or a connection of etcd.
const CLIENTS_PER_CONNECTION: usize = 32;
/// The limit of sessions, or connections.
const MAX_CONNECTIONS: usize = 32;
/// Rows that are loaded in one transaction.
const BATCH: usize = 1_000;

/// With an empty retry budget the library returns refusals immediately. Retries after conflicts do
/// not use the budget.
const NO_RETRIES: RetryBudget = RetryBudget {
    capacity: 0.0,
    per_success: 0.0,
    per_second: 0.0,
};

/// How many sessions, or connections of etcd, this number of clients shares.
pub fn connection_count(clients: usize) -> usize {
    clients.div_ceil(CLIENTS_PER_CONNECTION).clamp(1, MAX_CONNECTIONS)
}

/// A builder with the sessions and retries of `options`, when `instances` of the library share the
/// clients.
pub fn builder(options: ClientOptions, instances: usize) -> meridian_client::Builder {
    let each = options.connections_of.div_ceil(instances.max(1));
    let builder = Client::builder().sessions(connection_count(each));
    if options.retries_refusals {
        return builder;
    }
    builder.retry_budget(NO_RETRIES)
}

/// Makes `count` clients that use these instances of the library in turn.
pub fn share(instances: &[Client], count: usize) -> Vec<Arc<dyn api::Client>> {
    let each = instances.iter().cycle().take(count);
    each.map(|client| Arc::new(MeridianClient(client.clone())) as Arc<dyn api::Client>)
        .collect()
}

struct MeridianClient(Client);

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error.kv() {
            Some(KvError::Overloaded { what, .. }) => Self::Refused(what.clone()),
            // The error's own message names the transaction, so each would count as another kind.
            Some(KvError::OutcomeUnknown { .. }) => {
                Self::Failed("outcome unknown at the deadline".to_owned())
            }
            _ => Self::Failed(error.to_string()),
        }
    }
}

/// The values of the next event, and the watch again.
async fn next_values(mut watch: Watch) -> Option<(Vec<Result<Bytes, Failure>>, Watch)> {
    let mut values = Vec::new();
    match watch.next().await {
        Ok(WatchEvent::Transaction(txn)) => {
            for write in &txn.writes {
                values.extend(write.value.clone().map(Ok));
            }
        }
        Ok(_) => {}
        Err(error) => values.push(Err(Failure::from(error))),
    }
    Some((values, watch))
}

#[tonic::async_trait]
impl api::Client for MeridianClient {
    async fn get(&self, key: Bytes) -> Result<Option<Bytes>, Failure> {
        self.0.get(key).await.map_err(Failure::from)
    }

    async fn put(&self, key: Bytes, value: Bytes) -> Result<(), Failure> {
        self.0.put(key, value).await?;
        Ok(())
    }

    async fn scan(&self, from: Bytes, to: Bytes, limit: u32) -> Result<Vec<Row>, Failure> {
        let range = KeyRange {
            start: Key(from),
            end: Some(Key(to)),
        };
        let options = ScanOptions::default().limit(u64::from(limit));
        let rows = self.0.scan(range, options).await?;
        Ok(rows.into_iter().map(|row| (row.key.0, row.value)).collect())
    }

    async fn update(&self, keys: &[Bytes], compute: &ComputeValues) -> Result<u64, Failure> {
        let attempts = &AtomicU64::new(0);
        let updated = self.0.try_transact(Default::default(), |txn| async move {
            attempts.fetch_add(1, Ordering::Relaxed);
            let mut read = Vec::with_capacity(keys.len());
            for key in keys {
                read.push(txn.get(key.clone()).await?);
            }
            let values = compute(&read).ok_or_else(|| wrong_values(&read))?;
            for (key, value) in keys.iter().zip(values) {
                txn.put(key.clone(), value).await?;
            }
            Ok::<_, Failure>(())
        });
        updated.await?;
        Ok(attempts.load(Ordering::Relaxed).saturating_sub(1))
    }

    async fn load(&self, rows: Vec<Row>) -> Result<(), Failure> {
        for batch in rows.chunks(BATCH) {
            let put = |execute: Execute, (key, value): &Row| execute.put(key.clone(), value.clone());
            let execute = batch.iter().fold(Execute::new(), put);
            self.0.execute(&execute).await?;
        }
        Ok(())
    }

    async fn watch(&self, ranges: Vec<Range<Bytes>>) -> Result<Vec<WatchedValues>, Failure> {
        let mut all: Vec<WatchedValues> = Vec::new();
        for range in ranges {
            let keys = KeyRange::new(Key(range.start), Key(range.end));
            let watch = self.0.watch(keys, WatchOptions::default()).await?;
            all.push(stream::unfold(watch, next_values).flat_map(stream::iter).boxed());
        }
        Ok(all)
    }
}
